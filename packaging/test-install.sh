#!/usr/bin/env bash
# Installs Tidewater outside the checkout in both documented ways, and runs the installed programs.
#
#   packaging/test-install.sh [TARGET_DIR] [git|archive]...
#
# `git` installs the last commit from a file:// URL. `archive` installs the working tree from a `cargo package` archive.
# Both use the dev profile and TARGET_DIR, so that the builds of RocksDB and of the dependencies are reused.
set -euo pipefail
checkout=$(realpath "$(dirname "$0")/..")
CARGO_TARGET_DIR=$(realpath -m "${1:-${CARGO_TARGET_DIR:-$checkout/target}}")
export CARGO_TARGET_DIR
sources=("${@:2}")
[ ${#sources[@]} -gt 0 ] || sources=(git archive)
# `make` names its build of RocksDB in the checkout's Cargo configuration, which does not apply outside the checkout.
# The path must be the same as there, or Cargo would generate the bindings and compile their dependents again.
if [ -z "${ROCKSDB_LIB_DIR:-}" ]; then
	"$checkout/packaging/rocksdb/use.sh" "$CARGO_TARGET_DIR" --development
	library=$(sed -n 's/^ROCKSDB_LIB_DIR *=[^"]*"\([^"]*\)".*/\1/p' "$checkout/.cargo/config.toml")
	[ -n "$library" ] || { echo "cannot read ROCKSDB_LIB_DIR from .cargo/config.toml: set it in the environment" >&2; exit 1; }
	[[ $library == /* ]] || library=$checkout/$library
	export ROCKSDB_LIB_DIR=$library
fi

# Each installation compiles the library again. The test needs no speed, and an unoptimized build is several times shorter.
unoptimized=(--config profile.dev.package.tidewater.opt-level=0)
export CARGO_INCREMENTAL=0

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

for source in "${sources[@]}"; do
	case $source in
	git)
		# The repository also holds the fuzz targets, so Cargo needs the package's name.
		from=(--git "file://$checkout" --rev "$(git -C "$checkout" rev-parse HEAD)" tidewater)
		;;
	archive)
		cargo package --quiet --locked --no-verify --allow-dirty --manifest-path "$checkout/Cargo.toml" --target-dir "$work"
		mkdir unpacked
		tar -xzf package/tidewater-*.crate -C unpacked --strip-components 1
		from=(--path unpacked)
		;;
	*)
		echo "unknown source '$source': use git or archive" >&2
		exit 2
		;;
	esac
	echo "== installing from $source"
	cargo install --locked --debug "${unoptimized[@]}" --root "$work/$source" "${from[@]}"
	programs=$(cd "$source/bin" && echo *)
	[ "$programs" = "tidewater tidewater-bench" ] || { echo "unexpected programs installed: $programs" >&2; exit 1; }
	"$source/bin/tidewater" bench scenarios
	"$source/bin/tidewater" bench run --duration 2s --warm-up 1s --keys 1000 --out "$source/run"
	"$source/bin/tidewater" demo
	echo "== the installation from $source works"
done
