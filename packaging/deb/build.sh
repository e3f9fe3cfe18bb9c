#!/usr/bin/env bash
# Builds the Debian package from programs that are already built, and prints its path. `make deb` runs this script.
#
#   packaging/deb/build.sh PROGRAMS_DIR OUTPUT_DIR [OPTION_OF_CARGO_DEB]...
#
# `[package.metadata.deb]` in Cargo.toml lists the contents of the package.
set -euo pipefail
usage="usage: build.sh PROGRAMS_DIR OUTPUT_DIR [OPTION_OF_CARGO_DEB]..."
programs=$(realpath -m "${1:?$usage}")
output=$(realpath -m "${2:?$usage}")
cd "$(dirname "$0")/../.."

# cargo-deb reads the assets named target/release/... from the target directory, so a temporary one holds them.
mkdir -p "$output"
work=$(mktemp -d "$output/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
stage=$work/release
mkdir -p "$stage"/{bash,zsh,fish}

# The order matters: the full page of `tidewater-bench` replaces the short one of the subcommand `tidewater bench`.
for program in tidewater tidewater-bench; do
	[ -x "$programs/$program" ] || { echo "$programs/$program is missing: build both programs first" >&2; exit 1; }
	cp "$programs/$program" "$stage"
	"$stage/$program" man-pages "$stage/man"
	"$stage/$program" completions bash >"$stage/bash/$program"
	"$stage/$program" completions zsh >"$stage/zsh/_$program"
	"$stage/$program" completions fish >"$stage/fish/$program.fish"
done
# The text under EXTRA has examples and tables, whose lines must not be joined.
sed -i -e '/^\.SH /i .fi' -e '/^\.SH EXTRA$/a .nf' "$stage"/man/*.1
gzip -9 --no-name "$stage"/man/*.1
sed 's|/usr/local/bin/|/usr/bin/|' deploy/tidewater.service >"$stage/tidewater.service"

CARGO_TARGET_DIR=$work cargo deb --no-build --strip --locked --output "$output/" "${@:3}"
