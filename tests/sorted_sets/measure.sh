#!/usr/bin/env bash
# Measures commands on one large sorted set in a three-node local cluster, with one client at the default consistency.
#
#   tests/sorted_sets/measure.sh BINARY [MEMBERS]
#
# MEMBERS is a million by default. The script needs redis-benchmark, and uses nine ports from MEASURE_PORT (default:
# 31200) on.
set -euo pipefail

[ $# -ge 1 ] || { echo "usage: $0 BINARY [MEMBERS]" >&2; exit 2; }
tidewater=$(realpath "$1")
members=${2:-1000000}
port=${MEASURE_PORT:-31200}
folder=$(mktemp -d)
cd "$folder"
export TIDEWATER_CONNECT="127.0.0.1:$((port + 3))" TIDEWATER_TLS="$folder/data/tls" TIDEWATER_TIMEOUT=20s

"$tidewater" dev --data data --resp-port "$port" --quic-port $((port + 3)) --http-port $((port + 6)) >dev.log 2>&1 &
dev=$!
trap 'kill -TERM "$dev" 2>/dev/null || true; wait "$dev" || true; rm -rf "$folder"' EXIT
until grep -q 'Ctrl-C stops all nodes' dev.log; do
    kill -0 "$dev" 2>/dev/null || { cat dev.log >&2; exit 1; }
    sleep 0.2
done

# Member N has the score N. The names have the form that redis-benchmark gives to __rand_int__.
seq 0 $((members - 1)) | awk '
    { printf "%s\"m%012d\":%d", (NR % 1000 == 1 ? "{\"key\":\"board\",\"zset\":{" : ","), $1, $1 }
    NR % 1000 == 0 { print "}}" }
    END { if (NR % 1000 != 0) print "}}" }' >board.ndjson
began=$SECONDS
"$tidewater" import board.ndjson --quiet >&2
"$tidewater" status --wait in-sync --timeout 120s >/dev/null
echo "loaded $members members in $((SECONDS - began)) s"

# Runs a command COUNT times and prints its median and 99th percentile.
measure() {
    local count=$1
    shift
    redis-benchmark -p "$port" -c 1 -n "$count" -r "$members" --csv "$@" 2>/dev/null | tail -n 1 | tr -d '"' |
        awk -F, '{ printf "%-60s median %9.3f ms   p99 %9.3f ms\n", $1, $5, $7 }'
}

measure 1000 ZREVRANGE board 0 9 WITHSCORES
measure 1000 ZRANGEBYSCORE board __rand_int__ +inf LIMIT 0 10
measure 1000 ZSCORE board m__rand_int__
measure 10 ZREVRANK board m__rand_int__
measure 5 ZCARD board
measure 1000 ZADD board __rand_int__ m__rand_int__
measure 1000 ZINCRBY board 1 m__rand_int__
measure 1000 ZPOPMIN board
measure 1000 PFADD visitors v__rand_int__
measure 1000 PFCOUNT visitors
