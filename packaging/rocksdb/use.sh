#!/usr/bin/env bash
# Makes every cargo command in this checkout link the library that `build.sh` builds.
#
#   packaging/rocksdb/use.sh TARGET_DIR
#
# The script writes `.cargo/config.toml`, which git ignores. Cargo applies its ROCKSDB_LIB_DIR only if the environment
# has none. The library is copied into `.cargo`, so that it outlives `cargo clean`.
set -euo pipefail
[ -z "${ROCKSDB_LIB_DIR:-}" ] || exit 0
here=$(realpath "$(dirname "$0")")
target=$(realpath -m "${1:?usage: use.sh TARGET_DIR}")
cd "$here/../.."

marker="# Written by make. Delete the .cargo directory to let Cargo compile RocksDB itself."
if [ -e .cargo/config.toml ] && [ "$(head -n 1 .cargo/config.toml)" != "$marker" ]; then
	grep -q ROCKSDB_LIB_DIR .cargo/config.toml && exit
	echo ".cargo/config.toml is your own file, so make leaves it alone. Add this to it, and try again:" >&2
	printf '[env]\nROCKSDB_LIB_DIR = "%s"\n' "$("$here/build.sh" "$target/rocksdb")" >&2
	exit 1
fi

built=$("$here/build.sh" "$target/rocksdb")
# The directory's name changes with the build, which makes Cargo link the programs again.
copy=.cargo/rocksdb-$(basename "$built")
if [ ! -f "$copy/librocksdb.a" ]; then
	rm -rf .cargo/rocksdb-*
	mkdir -p "$copy"
	cp "$built/librocksdb.a" "$copy/partial"
	mv "$copy/partial" "$copy/librocksdb.a"
fi
# The directory holds no shared library, so the link is static. ROCKSDB_STATIC stays unset, because it would also apply
# to a user's own ROCKSDB_LIB_DIR.
printf '%s\n[env]\nROCKSDB_LIB_DIR = { value = "%s", relative = true }\n' "$marker" "$copy" >.cargo/config.toml
