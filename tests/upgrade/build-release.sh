#!/usr/bin/env bash
# Builds the first release from git history, unless it is cached, and prints the path of its binary.
# Usage: build-release.sh TARGET_DIR
set -euo pipefail

commit=20b9660
mkdir -p "$1"
target=$(cd "$1" && pwd)
binary=$target/released-$commit/tidewater
if [ ! -x "$binary" ]; then
	cd "$(dirname "$0")/../.."
	git cat-file -e "$commit^{commit}" 2>/dev/null || {
		echo "commit $commit is not in this checkout; in a shallow clone, run 'git fetch --unshallow'" >&2
		exit 1
	}
	source=$target/released-$commit/source
	rm -rf "$source" && mkdir -p "$source"
	# With the commit's old modification times, cargo could take another build in the target directory for this one.
	git archive "$commit" | tar -x -m -C "$source"
	# The build shares the target directory, so that RocksDB is not compiled again. Under its own name, the program
	# would replace the current one there.
	sed -i '/^default-run = /d' "$source/Cargo.toml"
	printf '\n[[bin]]\nname = "tidewater-released"\npath = "src/main.rs"\n' >>"$source/Cargo.toml"
	# The test needs no speed, and an unoptimised build is several times shorter.
	profile=profile.dev.package.tidewater
	cargo build --manifest-path "$source/Cargo.toml" --target-dir "$target" --locked --bin tidewater-released \
		--config $profile.opt-level=0 --config $profile.codegen-units=256 --config $profile.debug=false >&2
	mv "$target/debug/tidewater-released" "$binary"
	rm -rf "$source"
fi
echo "$binary"
