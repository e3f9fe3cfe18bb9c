"""Runs a command against a new three-node cluster on loopback, and stops the cluster afterwards.

usage: with_cluster.py PROGRAM [FLAGS OF `tidewater dev`] -- COMMAND...

In COMMAND, `{url}` stands for the address that `tidewater dev` prints for the dashboard.
"""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading

NODES = 3
START_SECONDS = 180
COMMAND_SECONDS = 1200


def is_free(port: int) -> bool:
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                return False
    return True


def free_ports(count: int) -> int:
    """Returns the first of `count` consecutive free ports, above the range that the Rust tests use."""
    starts = range(24_000 + os.getpid() % 400 * 10, 30_000, 10)
    return next(first for first in starts if all(is_free(port) for port in range(first, first + count)))


def dashboard_url(dev: subprocess.Popen[str]) -> str:
    watchdog = threading.Timer(START_SECONDS, dev.send_signal, [signal.SIGINT])
    watchdog.start()
    try:
        for line in dev.stdout or []:
            if line.startswith("Dashboard: "):
                return line.split()[1].rstrip("/")
    finally:
        watchdog.cancel()
    sys.exit("the cluster did not start")


def main() -> int:
    dashes = sys.argv.index("--")
    (program, *flags), command = sys.argv[1:dashes], sys.argv[dashes + 1 :]
    first = free_ports(2 * NODES)
    ports = [f"--resp-port={first}", f"--quic-port={first}", f"--http-port={first + NODES}"]
    with tempfile.TemporaryDirectory() as folder:
        start = [program, "dev", f"--data={folder}/data", f"--nodes={NODES}", *ports, *flags]
        with subprocess.Popen(start, stdout=subprocess.PIPE, text=True) as dev:
            try:
                url = dashboard_url(dev)
                return subprocess.call([word.replace("{url}", url) for word in command], timeout=COMMAND_SECONDS)
            finally:
                dev.send_signal(signal.SIGINT)
                dev.communicate()


if __name__ == "__main__":
    sys.exit(main())
