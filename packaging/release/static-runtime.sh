#!/usr/bin/env bash
# Puts a static C++ runtime into DIR. A program that is linked with `-L DIR` needs no libstdc++.so, because the linker
# takes `-lstdc++` from the first directory that has it. `deploy/release.sh` runs this script.
#
#   packaging/release/static-runtime.sh DIR
#
# `-static-libstdc++` would have no effect, because `librocksdb-sys` names the library itself.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
dir=$(realpath -m "${1:?usage: static-runtime.sh DIR}")
# A compiler may have several words, such as `ccache g++`.
read -ra cxx <<<"${CXX:-$(command -v g++ || command -v clang++ || echo c++)}"
read -ra cc <<<"${CC:-cc}"

runtime=$("${cxx[@]}" -print-file-name=libstdc++.a)
[ -f "$runtime" ] || { echo "${cxx[*]} has no libstdc++.a: install libstdc++-dev or libstdc++-static" >&2; exit 1; }

mkdir -p "$dir"
# RocksDB uses `std::random_device`, for which Debian 12's runtime calls `arc4random` of glibc 2.36. RHEL 9 has glibc 2.34.
objcopy --redefine-sym arc4random=tidewater_arc4random "$runtime" "$dir/libstdc++.a"
"${cc[@]}" -O2 -fPIC -c "$here/arc4random.c" -o "$dir/arc4random.o"
ar rs "$dir/libstdc++.a" "$dir/arc4random.o"
rm "$dir/arc4random.o"
