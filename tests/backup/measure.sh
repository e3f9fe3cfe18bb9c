#!/usr/bin/env bash
# Measures backups of a three-node local cluster with a directory target.
#
#   tests/backup/measure.sh BINARY [KEYS]
#
# It loads KEYS strings (default: a million) of 100 random characters, backs them up, overwrites 1 % of them, backs up
# again, destroys the cluster, and restores the second backup with `dev --restore`. It reads a sample of the restored
# keys, because reading all of them takes longer than everything else. It uses nine ports from MEASURE_PORT (default:
# 31100) on.
set -euo pipefail

[ $# -ge 1 ] || { echo "usage: $0 BINARY [KEYS]" >&2; exit 2; }
tidewater=$(realpath "$1")
keys=${2:-1000000}
port=${MEASURE_PORT:-31100}
folder=$(mktemp -d)
dev=""

stop_cluster() {
    if [ -n "$dev" ]; then
        kill -TERM "$dev" 2>/dev/null || true
        wait "$dev" || true
        dev=""
    fi
}
trap 'stop_cluster; rm -rf "$folder"' EXIT
cd "$folder"
export TIDEWATER_CONNECT="127.0.0.1:$((port + 3))" TIDEWATER_TLS="$folder/data/tls" TIDEWATER_TIMEOUT=10s

# Writes every STEP-th key with a value that depends on SEED, and waits until all replicas have it.
write_keys() {
    python3 - "$keys" "$1" "$2" >keys.ndjson <<'PYTHON'
import base64, random, sys
keys, step, seed = map(int, sys.argv[1:])
random.seed(seed)
for number in range(0, keys, step):
    print(f'{{"key":"key:{number}","string":"{base64.b64encode(random.randbytes(75)).decode()}"}}')
PYTHON
    "$tidewater" import keys.ndjson --concurrency 128 --quiet --afresh >&2
    "$tidewater" status --wait in-sync --timeout 120s >/dev/null
    # The nodes trim their replication logs ten seconds after all owners have applied them.
    sleep 15
}

start_cluster() {
    : >dev.log
    "$tidewater" dev --data data --resp-port "$port" --quic-port $((port + 3)) --http-port $((port + 6)) \
        --set feed.retain=10s "$@" >dev.log 2>&1 &
    dev=$!
    until grep -q 'Ctrl-C stops all nodes' dev.log; do
        kill -0 "$dev" 2>/dev/null || { cat dev.log >&2; exit 1; }
        sleep 0.1
    done
}

# Prints the values of twenty keys, half of which change between the backups.
sample() {
    for tenth in $(seq 0 9); do
        for offset in 0 1; do
            "$tidewater" get "key:$((keys * tenth / 1000 * 100 + offset))" --read all
        done
    done
}

start_cluster
write_keys 1 1
"$tidewater" backup create --output json >first.json
write_keys 100 2
"$tidewater" backup create --output json >second.json
sample >before.txt
stop_cluster
mv data/backups backups
rm -rf data

began_ms=$(date +%s%3N)
start_cluster --restore backups
"$tidewater" status --wait in-sync --timeout 120s >/dev/null
restore_ms=$(($(date +%s%3N) - began_ms))
sample >after.txt
cmp before.txt after.txt

python3 - "$keys" "$restore_ms" "$SECONDS" <<'PYTHON'
import json, sys
keys, restore_ms, seconds = map(int, sys.argv[1:])
first, second = (json.load(open(f"{name}.json")) for name in ("first", "second"))
print(f"{keys:,} keys of 100 bytes, 3 nodes, 3 replicas, directory target")
for label, backup in (("first backup", first), ("after 1 % changed", second)):
    uploaded, size = backup["uploaded_bytes"] / 2**20, backup["bytes"] / 2**20
    print(f"{label:18} {backup['duration_ms'] / 1e3:5.1f} s, uploaded {uploaded:.1f} of {size:.1f} MiB ({uploaded / size:.1%})")
print(f"{'restore':18} {restore_ms / 1e3:5.1f} s until all three nodes were in sync")
print(f"The sampled keys have their old values. The measurement took {seconds} s.")
PYTHON
