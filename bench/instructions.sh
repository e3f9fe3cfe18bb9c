#!/usr/bin/env bash
# Compares the user-space instructions per request of two tidewater binaries, with tracing off.
#
#   bench/instructions.sh OLD_BINARY NEW_BINARY
#
# Each binary runs a three-node cluster on loopback under callgrind, which needs no hardware counters and is hardly
# affected by other load. The count covers all three nodes. It leaves out the kernel, so a change in it overstates the
# change in CPU time. Use optimized binaries. Needs valgrind, strip, redis-cli and redis-benchmark.
#
# Background work only adds to a count, so each workload runs three times and the lowest count is reported. To see the
# noise that remains, compare a binary with itself.
#
# REQUESTS (default 2400) is the number of requests per run, and PORT (default 23700) the first of six ports.
set -euo pipefail

[ $# = 2 ] || { echo "usage: $0 OLD_BINARY NEW_BINARY" >&2; exit 2; }
for program in valgrind vgdb strip redis-cli redis-benchmark "$1" "$2"; do
    command -v "$program" >/dev/null || { echo "$program is missing (Debian: valgrind, binutils, redis-tools)" >&2; exit 2; }
done
requests=${REQUESTS:-2400}
port=${PORT:-23700}
work=$(mktemp -d)
pids=()

# Each workload is "name|pipeline depth|command". One connection keeps the size of batches, and so their cost, steady.
workloads=(
    "SET quorum, pipeline 16|16|SET key:__rand_int__ 0123456789abcdef"
    "GET quorum, pipeline 16|16|GET key:__rand_int__"
    "GET one, pipeline 16|16|TW.WITH READ one -- GET key:__rand_int__"
    "GET one, no pipeline|1|TW.WITH READ one -- GET key:__rand_int__"
)

stop_nodes() {
    [ ${#pids[@]} = 0 ] || { kill -KILL "${pids[@]}" || true; wait "${pids[@]}" || true; } 2>/dev/null
    pids=()
}
trap 'stop_nodes; rm -rf "$work"' EXIT

# Prints the settings of node $1. Timers are slow, so that background work adds little to the count.
settings() {
    cat <<END
cluster = "count"
name = "n$1"
data = "n$1"
threads = 1
fsync_interval = "10s"
exchange_interval = "10m"
clock_ahead_max = "30s"
tls = { authority = "../tls/ca.crt", certificate = "../tls/n$1.crt", key = "../tls/n$1.key" }
quic.listen = "127.0.0.1:$((port + $1 - 1))"
resp.listen = "127.0.0.1:$((port + $1 - 1))"
http.listen = "127.0.0.1:$((port + $1 + 2))"
consistency.timeout = "20s"
swim = { probe_period = "5s", probe_rtt = "2s", suspect = "60s", gossip_period = "2s" }
layout.partitions = 16
END
    for member in 1 2 3; do
        printf '[[layout.members]]\nname = "n%s"\nquic = "127.0.0.1:%s"\nresp = "127.0.0.1:%s"\nhttp = "127.0.0.1:%s"\n' \
            "$member" $((port + member - 1)) $((port + member - 1)) $((port + member + 2))
    done
}

# Starts the nodes of binary $1 in the directory $2, and waits until a request reaches all of them.
start_nodes() {
    mkdir "$2"
    for node in 1 2 3; do
        settings $node > "$2/n$node.toml"
        # Under callgrind ordinary requests would count as slow. A binary without this setting only warns about it.
        TIDEWATER_LOG__SLOW_THRESHOLD=1m valgrind --quiet --tool=callgrind --instr-atstart=no \
            --callgrind-out-file="$2/n$node.out" "$1" node --config "$2/n$node.toml" 2> "$2/n$node.log" &
        pids+=($!)
    done
    for _ in $(seq 120); do
        kill -0 "${pids[@]}" || break
        if grep -qs ready "$2/n1.log" && [ "$(redis-cli -p "$port" TW.WITH WRITE all OWNERS yes -- SET ready 1)" = OK ]; then
            return
        fi
        sleep 0.5
    done
    echo "the cluster did not start:" >&2
    tail -n 5 "$2"/*.log >&2
    exit 1
}

# Sends a command to the callgrind of every node, and prints the replies.
control() {
    local node senders=()
    for node in 0 1 2; do
        vgdb --pid="${pids[node]}" "$@" > "$work/reply$node" 2>&1 &
        senders+=($!)
    done
    wait "${senders[@]}"
    cat "$work"/reply?
}

# Sends $1 requests of the workload $2.
load() {
    local pipeline command
    IFS='|' read -r _ pipeline command <<< "$2"
    read -r -a command <<< "$command"
    redis-benchmark -p "$port" -q -c 1 -r 200 -n "$1" -P "$pipeline" "${command[@]}" > "$work/load.log" 2>&1 \
        || { cat "$work/load.log" >&2; exit 1; }
}

# Writes the instructions per request of binary $1 for each workload to the file $2/result.
measure() {
    # Valgrind would take long to read the debug information.
    strip -o "$2.bin" "$(command -v "$1")"
    start_nodes "$2.bin" "$2"
    load 2000 "${workloads[0]}"
    control instrumentation on > /dev/null
    for workload in "${workloads[@]}"; do
        for _ in 1 2 3; do
            control zero > /dev/null
            load "$requests" "$workload"
            # The status has one line of events for each thread.
            control status internal \
                | awk -v requests="$requests" '/^events-[0-9]+:/ { sum += $2 } END { printf "%.0f\n", sum / requests }'
        done | sort -n | sed -n 1p >> "$2/result"
        echo "$SECONDS s: $1, ${workload%%|*}: $(tail -n 1 "$2/result")" >&2
    done
    stop_nodes
}

"$1" tls init --dir "$work/tls" --cluster count > /dev/null 2>&1
for node in 1 2 3; do
    "$1" tls issue --dir "$work/tls" --name n$node --role node > /dev/null 2>&1
done
measure "$1" "$work/old"
measure "$2" "$work/new"

printf '%-26s %9s %9s %8s\n' "instructions per request" old new change
printf '%s\n' "${workloads[@]%%|*}" | paste -d '|' - "$work/old/result" "$work/new/result" \
    | awk -F '|' '{ printf "%-26s %9d %9d %+7.1f%%\n", $1, $2, $3, 100 * ($3 - $2) / $2 }'
