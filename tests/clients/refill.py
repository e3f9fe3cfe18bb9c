"""Measures how fast an empty node copies its data, and how much a full sync sends to a node that has most of it.

`make bench-refill` runs this program, and docs/design/benchmark.md describes the method.
"""

import argparse
import http.client
import random
import statistics
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import servers
from resp import Connection

PIPELINES = 4
DEPTH = 50
WAIT_SECONDS = 300


def metrics(cluster: servers.Cluster, node: int) -> dict[str, float]:
    port = cluster.ports[node - 1] + servers.NODES
    with closing(http.client.HTTPConnection(servers.HOST, port, timeout=WAIT_SECONDS)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if line.startswith("tidewater_"))
    return {name.removeprefix("tidewater_"): float(value) for name, value in samples}


def wait_for_zero(cluster: servers.Cluster, node: int, *names: str) -> dict[str, float]:
    """Returns the node's metrics once all of `names` are zero."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        values = metrics(cluster, node)
        if not (left := {name: values[name] for name in names if values[name]}):
            return values
        if time.monotonic() > deadline:
            raise RuntimeError(f"n{node} still reports {left} after {WAIT_SECONDS} s")
        time.sleep(0.1)


def wait_for_trim(cluster: servers.Cluster) -> None:
    cluster.cli("status", "--wait", "in-sync", "--timeout", "100s")
    for node in range(1, servers.NODES + 1):
        wait_for_zero(cluster, node, "log_entries")


def write(cluster: servers.Cluster, keys: Sequence[str], size: int) -> None:
    """Sets each key to `size` random bytes, through n1."""

    def pipeline(number: int) -> None:
        share = keys[number::PIPELINES]
        with closing(Connection(cluster.ports[0], 2)) as connection:
            for first in range(0, len(share), DEPTH):
                batch = share[first : first + DEPTH]
                for key in batch:
                    connection.send("SET", key, random.randbytes(size).decode("latin-1"))
                for key in batch:
                    if (reply := connection.read()).is_error:
                        raise RuntimeError(f"SET {key} failed: {reply.value}")

    with ThreadPoolExecutor(PIPELINES) as pool:
        list(pool.map(pipeline, range(PIPELINES)))


def stop(cluster: servers.Cluster, fault: str) -> None:
    """Kills or wipes n3 once the logs are trimmed."""
    wait_for_trim(cluster)
    cluster.cli("faults", fault, "n3")
    # The node replies before it dies.
    time.sleep(1)


def catch_up(cluster: servers.Cluster) -> tuple[float, float]:
    """Starts n3, and returns the seconds until it lacks nothing and the bytes that it has received."""
    began = time.monotonic()
    cluster.cli("dev", "--restart", "3")
    received = wait_for_zero(cluster, 3, "unheard", "behind", "syncing_partitions")["sync_bytes_total"]
    if not received:
        raise RuntimeError("n3 has received neither a snapshot nor a full sync")
    return time.monotonic() - began, received


def empty_node(cluster: servers.Cluster) -> None:
    write(cluster, [f"key:{number}" for number in range(75_000)], 10_000)
    refills = []
    for _ in range(3):
        stop(cluster, "wipe")
        refills.append(catch_up(cluster))
    seconds, received = statistics.median_low(refills)
    print(f"An empty node copied {received / 2**20:.0f} MiB in {seconds:.1f} s.")


def returning_node(cluster: servers.Cluster) -> None:
    keys = [f"{{one}}:{number}" for number in range(200_000)]
    write(cluster, keys, 100)
    stop(cluster, "wipe")
    _, whole = catch_up(cluster)
    stop(cluster, "kill")
    with closing(Connection(cluster.ports[0], 2)) as connection:
        for command in "SADD", "SREM":
            if (reply := connection.call(command, "{one}:set", "member")).value != 1:
                raise RuntimeError(f"{command} returned {reply}")
    changed = random.sample(keys, len(keys) // 100)
    for _ in range(11):
        write(cluster, changed, 100)
    _, received = catch_up(cluster)
    print(f"After 1 % of the keys changed, a full sync sent {100 * received / whole:.1f} % of {whole / 2**20:.0f} MiB.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tidewater", type=Path, help="the tidewater program")
    program = parser.parse_args().tidewater
    for measure in returning_node, empty_node:
        flags = ["--allow-faults", "--set", "memory=512MiB", "--set", "feed.retain=10s"]
        with servers.tidewater_cluster(program, servers.NODES, *flags) as cluster:
            measure(cluster)


if __name__ == "__main__":
    main()
