"""Measures the rate of each kind of write while many clients use one key, the nodes are far apart, and one may be down.

`make bench-busy-key` runs this program, and docs/design/benchmark.md describes the method.
"""

import argparse
import itertools
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import servers
from resp import Connection, Reply

# The failure detector and the estimates of round trips need this long after a change of the network.
SETTLE_SECONDS = 6
FILLED = 20_000


@dataclass(frozen=True)
class Load:
    """`KEY` stands for the key, and `N` for a number that no other command has. `fill` adds one entry beforehand."""

    commands: str
    fill: str = ""
    has_distinct_replies: bool = False


LOADS = {
    "SADD": Load("SADD KEY N"),
    "SET": Load("SET KEY N"),
    "INCR": Load("INCR KEY"),
    "HSET": Load("HSET KEY N N"),
    "HSETNX": Load("HSETNX KEY N N"),
    "ZADD": Load("ZADD KEY N N"),
    "RPUSH": Load("RPUSH KEY N", has_distinct_replies=True),
    "SREM": Load("SREM KEY N", "SADD KEY N"),
    "ZREM": Load("ZREM KEY N", "ZADD KEY N N"),
    "EXPIRE": Load("EXPIRE KEY 1000", "SET KEY N"),
    "LPOP": Load("LPOP KEY", "RPUSH KEY N", has_distinct_replies=True),
    "SPOP": Load("SPOP KEY", "SADD KEY N", has_distinct_replies=True),
    "ZPOPMIN": Load("ZPOPMIN KEY", "ZADD KEY N N", has_distinct_replies=True),
    "MULTI": Load("MULTI;INCR KEY;EXPIRE KEY 1000;EXEC", has_distinct_replies=True),
    "MULTI, two slots": Load("MULTI;INCR KEY:b;INCR KEY:a;EXEC", has_distinct_replies=True),
}


def words(command: str, key: str, number: int) -> list[str]:
    return [str(number) if word == "N" else word.replace("KEY", key) for word in command.split()]


def fill(port: int, key: str, command: str) -> None:
    """Runs `command` for the first numbers, with many of them in each request if its key is a collection."""
    with closing(Connection(port, 2)) as connection:
        for first in range(0, FILLED, 1000):
            entries = [words(command, key, number) for number in range(first, first + 1000)]
            request = entries[0] + [word for entry in entries[1:] for word in entry[2:] if entry[0] != "SET"]
            if (reply := connection.call(*request)).is_error:
                raise RuntimeError(f"{command} failed: {reply}")


def run_client(port: int, key: str, load: Load, numbers: Iterator[int], until: float) -> list[Reply]:
    replies, commands = [], load.commands.split(";")
    with closing(Connection(port, 2)) as connection:
        while time.monotonic() < until:
            number = next(numbers)
            for command in commands:
                connection.send(*words(command, key, number))
            replies.append([connection.read() for _ in commands][-1])
    return replies


def has_error(reply: Reply) -> bool:
    return reply.is_error or isinstance(reply.value, tuple) and any(map(has_error, reply.value))


def measure(ports: list[int], key: str, load: Load, clients: int, seconds: float) -> tuple[float, int, int]:
    """Returns the successful commands per second, the number of errors, and that of wrongly repeated replies."""
    if load.fill:
        fill(ports[0], key, load.fill)
    began, numbers = time.monotonic(), itertools.count()
    with ThreadPoolExecutor(clients) as pool:
        homes = itertools.islice(itertools.cycle(ports), clients)
        runs = [pool.submit(run_client, port, key, load, numbers, began + seconds) for port in homes]
        replies = [reply for run in runs for reply in run.result()]
    took = time.monotonic() - began
    successes = [reply for reply in replies if not has_error(reply)]
    repeated = len(successes) - len(set(successes)) if load.has_distinct_replies else 0
    return len(successes) / took, len(replies) - len(successes), repeated


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tidewater", type=Path, help="the tidewater program")
    parser.add_argument("--clients", type=int, default=100, help="the number of clients, spread over the nodes")
    parser.add_argument("--delay", default="15ms", help="the delay between two nodes in each direction")
    parser.add_argument("--seconds", type=float, default=3, help="the duration of each load")
    parser.add_argument("--load", action="append", choices=LOADS, help="run only this load and SADD; may be repeated")
    options = parser.parse_args()
    names, wrong = dict.fromkeys(["SADD", *(options.load or LOADS)]), 0
    with servers.tidewater_cluster(options.tidewater, servers.NODES, "--allow-faults") as cluster:
        cluster.cli("faults", "delay", "n1", "n2,n3", options.delay)
        cluster.cli("faults", "delay", "n2", "n3", options.delay)
        for state, ports in ("healthy", cluster.ports), ("n3 cut off", cluster.ports[:2]):
            if ports != cluster.ports:
                cluster.cli("faults", "cut", "n1,n2", "n3")
            time.sleep(SETTLE_SECONDS)
            rates: dict[str, float] = {}
            for number, name in enumerate(names):
                key = f"busy:{len(ports)}:{number}"
                rate, errors, repeated = measure(ports, key, LOADS[name], options.clients, options.seconds)
                rates[name], wrong = rate, wrong + repeated
                share = f"{rate / rates['SADD']:.3f} of SADD"
                print(f"{state:<11} {name:<17} {rate:>6.0f}/s  {share}  {errors} errors  {repeated} repeated")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
