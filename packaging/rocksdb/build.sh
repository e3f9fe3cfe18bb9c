#!/usr/bin/env bash
# Builds RocksDB as a static library from the sources that Cargo downloaded, unless CACHE_DIR already has that build,
# and prints the directory of the library. With --dry-run, the script only prints that directory.
#
#   packaging/rocksdb/build.sh CACHE_DIR [--dry-run]
#
# The build script of `librocksdb-sys` compiles 343 files one by one, and spends most of its time on the headers that
# they share. This script includes the same files in a few large ones, as RocksDB's own unity build does.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
cache=$(realpath -m "${1:?usage: build.sh CACHE_DIR}")
# A compiler may have several words, such as `ccache g++`.
read -ra cxx <<<"${CXX:-$(command -v g++ || command -v clang++)}"
read -ra cc <<<"${CC:-cc}"
# Each part needs about 2 GiB of memory to compile.
parts=8

host=$(rustc -vV | sed -n 's/^host: //p')
manifests=$(cargo metadata --format-version 1 --locked --filter-platform "$host" --manifest-path "$here/../../Cargo.toml" |
	grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4)
crate_dir() { dirname "$(grep "/$1-[0-9][^/]*/Cargo.toml$" <<<"$manifests")"; }
crate=$(crate_dir librocksdb-sys)
lz4=$(crate_dir lz4-sys)/liblz4/lib

inputs=$({ basename "$crate"; echo "$lz4" | grep -o 'lz4-sys-[^/]*'; "${cxx[@]}" --version; echo "$host"; cat "$here"/{build.sh,*.cc}; } | sha256sum)
library=$cache/${inputs:0:16}
mkdir -p "$cache"
# Checkouts that share a target directory may start this script at the same time.
exec 9>"$cache/lock"
flock 9
if [ -f "$library/librocksdb.a" ] || [ "${2:-}" = --dry-run ]; then
	echo "$library"
	exit
fi

echo "compiling $(basename "$crate") once; this takes a few minutes" >&2
work=$cache/work
rm -rf "$work" && mkdir -p "$work" "$library"
cd "$work"

# The definitions are those that the build script of `librocksdb-sys` uses on Linux with the `lz4` feature.
flags=(-std=c++20 -O2 -fPIC -ffunction-sections -fdata-sections -w -include cstdint
	-I"$crate" -I"$crate/rocksdb" -I"$crate/rocksdb/include" -I"$crate/rocksdb/third-party/gtest-1.8.1/fused-src" -I"$lz4"
	-DNDEBUG=1 -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX
	-DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)

# Each job is a script that compiles one object file.
job() { printf '%q ' "${@:2}" -c -o "$1.o" >"$1.job"; }

grep -v -e '^util/build_version.cc' -e '^util/crc32c' -e '^$' "$crate/rocksdb_lib_sources.txt" | sed 's/.*/#include "&"/' >sources
split --number="l/$parts" --numeric-suffixes --additional-suffix=.cc sources part
for part in part*.cc; do
	job "${part%.cc}" "${cxx[@]}" "${flags[@]}" "$part"
done
job version "${cxx[@]}" "${flags[@]}" "$crate/build_version.cc"

crc=$crate/rocksdb/util/crc32c
case $host in
x86_64-*)
	job util_crc "${cxx[@]}" "${flags[@]}" "$here/crc32c_dispatch.cc"
	job util_crc_portable "${cxx[@]}" "${flags[@]}" -Dcrc32c=crc32c_portable "$crc.cc"
	job util_crc_sse "${cxx[@]}" "${flags[@]}" -Dcrc32c=crc32c_hardware -msse4.2 -mpclmul "$crc.cc"
	;;
aarch64-*)
	# On ARM, RocksDB itself asks the kernel whether the processor has the instructions.
	job util_crc "${cxx[@]}" "${flags[@]}" -march=armv8-a+crc+crypto "$crc.cc"
	job util_crc_arm "${cxx[@]}" "${flags[@]}" -march=armv8-a+crc+crypto "${crc}_arm64.cc"
	;;
*)
	job util_crc "${cxx[@]}" "${flags[@]}" "$crc.cc"
	;;
esac

# The linker reads this archive after that of `lz4-sys`. GNU ld does not go back, so the archive needs its own LZ4.
job zlz4 "${cc[@]}" -O3 -fPIC "$lz4/lz4.c"
job zlz4hc "${cc[@]}" -O3 -fPIC "$lz4/lz4hc.c"

memory_gib=$(awk '/^MemAvailable:/ { print int($2 / 1048576) }' /proc/meminfo)
# In a container, /proc/meminfo describes the host.
limit=$(cat /sys/fs/cgroup/memory.max 2>/dev/null || true)
if [[ $limit =~ ^[0-9]+$ ]] && ((limit >> 30 < memory_gib)); then memory_gib=$((limit >> 30)); fi
jobs=$(nproc)
if [[ ${CARGO_BUILD_JOBS:-} =~ ^[1-9][0-9]*$ ]]; then jobs=$CARGO_BUILD_JOBS; fi
((jobs * 2 <= memory_gib)) || jobs=$((memory_gib < 4 ? 1 : memory_gib / 2))
printf '%s\n' ./*.job | xargs --max-procs="$jobs" --max-args=1 bash >&2

ar crs librocksdb.a ./*.o
mv librocksdb.a "$library"
rm -rf "$work"
echo "$library"
