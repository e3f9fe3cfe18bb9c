#!/usr/bin/env bash
# Installs conda-forge's build of the RocksDB version in Cargo.lock, unless CACHE_DIR already has it, and prints the
# directory of its libraries. The script fails if neither micromamba nor conda is installed, or if the download fails.
#
#   packaging/rocksdb/prebuilt.sh CACHE_DIR
set -euo pipefail
cache=$(realpath -m "${1:?usage: prebuilt.sh CACHE_DIR}")
version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/.*+\(.*\)"/\1/p}' "$(dirname "$0")/../../Cargo.lock")
prefix=$cache/conda-$version

mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [ ! -f "$prefix/complete" ]; then
	installer=$(command -v micromamba || command -v conda)
	echo "installing RocksDB $version from conda-forge for development builds" >&2
	rm -rf "$prefix"
	# The other variant of the package brings its own allocator.
	"$installer" create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "rocksdb=$version=*default" >&2
	touch "$prefix/complete"
fi
echo "$prefix/lib"
