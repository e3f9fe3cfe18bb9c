"""Checks that redis-py's cluster client avoids a cut-off node.

Usage: failover.py RESP_ADDRESS RESP_ADDRESS RESP_ADDRESS CUT_COMMAND...
CUT_COMMAND must cut the first node off from the others. Prints the seconds that the connected client took to recover.
"""

import subprocess
import sys
import time

from redis import RedisError
from redis.cluster import ClusterNode, RedisCluster


def connect(addresses: list[str]) -> RedisCluster:
    pairs = (address.rsplit(":", 1) for address in addresses)
    return RedisCluster(startup_nodes=[ClusterNode(host, int(port)) for host, port in pairs])


def write_all(client: RedisCluster) -> None:
    for number in range(30):
        client.set(f"failover:{number}", number)


def main() -> None:
    addresses, cut_command = sys.argv[1:4], sys.argv[4:]
    connected = connect(addresses)
    write_all(connected)
    subprocess.run(cut_command, check=True, capture_output=True)
    cut_at = time.monotonic()
    while True:
        try:
            write_all(connected)
            break
        except RedisError:
            time.sleep(0.05)
    print(f"recovered after {time.monotonic() - cut_at:.1f} s")
    # A new client must succeed at once, even if the cut-off node is the only one it knows.
    for startup_nodes in (addresses[:1], addresses, addresses):
        write_all(connect(startup_nodes))


if __name__ == "__main__":
    main()
