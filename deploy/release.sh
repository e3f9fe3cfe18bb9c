#!/usr/bin/env bash
# Builds production binaries with profile-guided optimisation: build with instrumentation, run a load, and build again
# with the profile. This takes about an hour on two cores.
#
#   deploy/release.sh [TARGET_DIR]      leaves tidewater and tidewater-bench in TARGET_DIR/dist
#
# `make release` runs this script after it has built RocksDB. The profiled cluster uses loopback ports 18101 to 18303.
set -euo pipefail
target=$(realpath "${1:-${CARGO_TARGET_DIR:-$(dirname "$0")/../target}}")
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR="$target/guided"
host=$(rustc -vV | sed -n 's/^host: //p')
programs="$CARGO_TARGET_DIR/$host/release"
work="$CARGO_TARGET_DIR/work"

# The profile format changes between LLVM versions, so prefer the tool that ships with rustc.
merge="$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata"
[ -x "$merge" ] || rustup component add llvm-tools || true
[ -x "$merge" ] || merge=$(command -v llvm-profdata) || { echo "llvm-profdata is missing: rustup component add llvm-tools"; exit 1; }

# ARM kernels use pages of 4 to 64 KiB, and jemalloc must be built for the largest page size it may meet.
[[ $host != aarch64-* ]] || export JEMALLOC_SYS_WITH_LG_PAGE=16

# With --target, RUSTFLAGS does not apply to build scripts and procedural macros.
build() { RUSTFLAGS="$1 -Lnative=$work/runtime" cargo build --locked --release --target "$host" --features bench "${@:2}"; }

rm -rf "$work"
mkdir -p "$work"
# The C++ runtime is linked statically, because that of RHEL 9 is older than the build machine's.
packaging/release/static-runtime.sh "$work/runtime"
echo "1 of 3: building instrumented binaries"
build "-Cprofile-generate=$work/counts" --bin tidewater --bin tidewater-bench

echo "2 of 3: profiling a three-node cluster under load, for several minutes"
"$programs/tidewater" dev --data "$work/data" --resp-port 18101 --quic-port 18201 --http-port 18301 >"$work/dev.log" 2>&1 &
cluster=$!
trap 'kill -INT $cluster 2>/dev/null; wait $cluster || true' EXIT
tls="$work/data/tls"
nodes() { echo "$1://127.0.0.1:${2}1,127.0.0.1:${2}2,127.0.0.1:${2}3"; }
for _ in $(seq 60); do
	"$programs/tidewater" status --connect 127.0.0.1:18203 --tls-dir "$tls" >/dev/null 2>&1 && break
	kill -0 $cluster 2>/dev/null || { cat "$work/dev.log"; exit 1; }
	sleep 1
done
load() {
	"$programs/tidewater-bench" run --warm-up 1s --verify-keys 1000 --out "$work/run" "$@" >"$work/load.log" 2>&1 || { cat "$work/load.log"; exit 1; }
	grep throughput "$work/load.log"
}
resp() { load --target "$(nodes resp 1810)" "$@"; }
quic() { load --target "$(nodes quic 1820)" --tls-dir "$tls" "$@"; }
resp --duration 15s
resp --duration 8s --rate 30% --warm-up 5s
resp --duration 8s --read-share 1 --read-level one
resp --duration 4s --read-share 1
resp --duration 4s --workload counter
resp --duration 4s --workload set
resp --duration 4s --workload map
quic --duration 8s
quic --duration 4s --workload siblings
# The cases of `make bench-commands` add lists, sorted sets, MGET, MSET, transactions and scripts.
"$programs/tidewater-bench" compare-commands --train 127.0.0.1:18101,127.0.0.1:18102,127.0.0.1:18103 \
	--rounds 1 --keys 3000 --requests 10000
# A node writes its profile only when it exits cleanly.
trap - EXIT
kill -INT $cluster
wait $cluster
grep -q "All are stopped" "$work/dev.log" || { cat "$work/dev.log"; echo "a node was killed, so its profile is missing: try again"; exit 1; }
"$merge" merge -o "$work/profile" "$work/counts"

echo "3 of 3: building optimised binaries"
build "-Cprofile-use=$work/profile" --bin tidewater --bin tidewater-bench
install -D -t "$target/dist" "$programs/tidewater" "$programs/tidewater-bench"
rm -rf "$work"
echo "The binaries are in $target/dist."
