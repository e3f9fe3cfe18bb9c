"""Checks that redis-py's cluster client follows a layout change without an error.

Usage: resize.py RESP_ADDRESS RESP_ADDRESS RESP_ADDRESS
Connects through the first node only. Creates the file "loaded", and increments counters until the file "resized" exists.
Prints the ports of the nodes to which the client then sends those keys.
"""

import sys
from pathlib import Path

from redis.cluster import RedisCluster

KEYS = [f"resize:{number}" for number in range(40)]


def main() -> None:
    host, port = sys.argv[1].rsplit(":", 1)
    client = RedisCluster(host=host, port=int(port))
    rounds, is_last = 0, False
    while not is_last:
        is_last = Path("resized").exists()
        for key in KEYS:
            client.incr(key)
        rounds += 1
        Path("loaded").touch()
    counts = [int(client.get(key)) for key in KEYS]
    assert counts == [rounds] * len(KEYS), f"{rounds} rounds gave {counts}"
    print(*{client.get_node_from_key(key).port for key in KEYS})


if __name__ == "__main__":
    main()
