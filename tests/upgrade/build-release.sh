#!/usr/bin/env bash
# Builds a release from git history, unless it is cached, and prints the path of its binary.
# Usage: build-release.sh TARGET_DIR COMMIT
#
# The build shares the target directory and the profiles of this checkout, so that it reuses the compiled dependencies.
set -euo pipefail

usage="usage: build-release.sh TARGET_DIR COMMIT"
target=$(realpath -m "${1:?$usage}")
revision=${2:?$usage}
# Cargo finds RocksDB through `.cargo/config.toml` in its working directory.
cd "$(dirname "$0")/../.."
commit=$(git rev-parse --quiet --verify "$revision^{commit}") || {
	echo "commit $revision is not in this checkout; in a shallow clone, run 'git fetch --unshallow'" >&2
	exit 1
}
name=released-${commit:0:7}
binary=$target/$name/tidewater

has_only_prebuilt_rocksdb() {
	local directory=${ROCKSDB_LIB_DIR:-$(grep -som 1 '\.cargo/rocksdb-[0-9a-f]*' .cargo/config.toml)}
	[ -n "$directory" ] && [ -d "$directory/prebuilt" ] && [ ! -f "$directory/librocksdb.a" ]
}

mkdir -p "$target/$name"
exec 9>"$target/$name/lock"
flock 9
if [ ! -x "$binary" ]; then
	# Cargo identifies a package's artifacts by its name, its version and its path within the workspace. Some releases
	# have the same name and version, so each one is built in a folder of its own within a new workspace.
	workspace=$target/$name/workspace
	source=$workspace/$name
	rm -rf "$workspace" && mkdir -p "$source"
	git archive "$commit" | tar -x -m -C "$source"
	mv "$source/Cargo.lock" "$workspace"
	{
		printf '[workspace]\nresolver = "3"\nmembers = ["%s", "%s/bench"]\n\n' "$name" "$name"
		awk '/^\[/ { keep = /^\[profile\./ } keep' Cargo.toml
	} >"$workspace/Cargo.toml"
	# Under its own name, the program would replace the current one in the target directory.
	{
		git show "$commit:Cargo.toml" | awk '/^\[/ { skip = /^\[(profile\.|workspace\])/ } !skip && !/^default-run = /'
		printf '\n[[bin]]\nname = "tidewater-%s"\npath = "src/main.rs"\n' "$name"
	} >"$source/Cargo.toml"
	# The test needs no speed, and an unoptimized build is several times shorter. Releases have no debug assertions.
	settings=()
	for setting in opt-level=0 debug=false debug-assertions=false incremental=false; do
		settings+=(--config "profile.dev.package.tidewater.$setting")
	done
	# A release's build script does not look for the prebuilt RocksDB. The program links the copy in the target directory,
	# because the cached binary outlives this checkout.
	link=()
	if has_only_prebuilt_rocksdb; then
		libraries=$(packaging/rocksdb/prebuilt.sh "$target/rocksdb" 9>&-)
		link=(-L "native=$libraries" -C "link-arg=-Wl,-rpath,$libraries")
	fi
	cargo rustc --manifest-path "$source/Cargo.toml" --target-dir "$target" --locked --bin "tidewater-$name" \
		"${settings[@]}" -- "${link[@]}" >&2 9>&-
	mv "$target/debug/tidewater-$name" "$binary"
	rm -rf "$workspace" "$target/debug/tidewater-$name.d"
fi
echo "$binary"
