#!/usr/bin/env bash
# Makes every cargo command in this checkout link the library that `build.sh` builds.
#
#   packaging/rocksdb/use.sh TARGET_DIR [--development]
#
# With --development, the script tries `prebuilt.sh` first, and leaves the compilation to the first optimized build.
# `link.rs` chooses between the two libraries.
#
# The script writes `.cargo/config.toml`, which git ignores. Cargo applies its ROCKSDB_LIB_DIR only if the environment
# has none. The library is copied into `.cargo`, so that it outlives `cargo clean`.
set -euo pipefail
[ -z "${ROCKSDB_LIB_DIR:-}" ] || exit 0
here=$(realpath "$(dirname "$0")")
target=$(realpath -m "${1:?usage: use.sh TARGET_DIR}")
cd "$here/../.."

marker="# Written by make. Delete the .cargo directory to let Cargo compile RocksDB itself."
is_ours() { [ ! -s "$1" ] || [ "$(head -n 1 "$1")" = "$marker" ]; }

# Cargo merges the files in CARGO_HOME and in every parent directory. A setting in one of them is the user's own.
folders=("${CARGO_HOME:-$HOME/.cargo}")
for ((up = 0; up <= $(tr -cd / <<<"$PWD" | wc -c); up++)); do
	folders+=("${parents:-}.cargo")
	parents=${parents:-}../
done
for file in "${folders[@]/%//config.toml}" "${folders[@]/%//config}"; do
	if ! is_ours "$file" && grep -qE '^[^#]*ROCKSDB_LIB_DIR' "$file" && ! grep -qF '.cargo/rocksdb-' "$file"; then
		! is_ours .cargo/config.toml || rm -f .cargo/config.toml
		exit
	fi
done

built=$("$here/build.sh" "$target/rocksdb" --dry-run)
# The directory's name changes with the build, which makes Cargo link the programs again.
copy=.cargo/rocksdb-$(basename "$built")
if [ ! -d "$copy" ]; then
	rm -rf .cargo/rocksdb-*
	mkdir -p "$copy"
fi

has_prebuilt() {
	[ ! -d "$copy/prebuilt" ] || return 0
	libraries=$("$here/prebuilt.sh" "$target/rocksdb") &&
		printf 'ROCKSDB_LIB_DIR= "$(dirname "$0")/../../packaging/rocksdb/use.sh" %q\n' "$target" >"$copy/compile.sh" &&
		mkdir -p "$copy/prebuilt.partial" && cp -a "$libraries"/*.so* "$copy/prebuilt.partial" &&
		mv "$copy/prebuilt.partial" "$copy/prebuilt"
}

if [ ! -f "$copy/librocksdb.a" ] && ! { [ "${2:-}" = --development ] && has_prebuilt; }; then
	"$here/build.sh" "$target/rocksdb" >/dev/null
	cp "$built/librocksdb.a" "$copy/partial"
	mv "$copy/partial" "$copy/librocksdb.a"
fi
# The directory holds no shared library, so the link is static. ROCKSDB_STATIC stays unset, because it would also apply
# to a user's own ROCKSDB_LIB_DIR.
setting=$(printf '[env]\nROCKSDB_LIB_DIR = { value = "%s", relative = true }' "$copy")
if ! is_ours .cargo/config.toml; then
	grep -qF "$copy" .cargo/config.toml && exit
	printf '.cargo/config.toml is your own file, so make leaves it alone. Put this in it, and try again:\n%s\n' "$setting" >&2
	exit 1
fi
printf '%s\n# Remove the line above before you edit this file, or make overwrites your changes.\n%s\n' "$marker" "$setting" >".cargo/config.$$"
mv ".cargo/config.$$" .cargo/config.toml
