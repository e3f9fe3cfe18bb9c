"""Starts `tidewater dev` and `redis-server` on free loopback ports, and stops them again."""

import contextlib
import os
import random
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

HOST = "127.0.0.1"
NODES = 3
# The RESP, HTTP and cluster client ports of a cluster are consecutive blocks.
CLUSTER_PORT_OFFSET = 2 * NODES
DEV_READY = "owners of each key"
START_SECONDS = 120
STOP_SECONDS = 30


def url(port: int) -> str:
    return f"redis://{HOST}:{port}"


def free_ports(count: int) -> int:
    """Returns the first of `count` consecutive ports that are free for TCP and UDP, below the ephemeral range."""
    for _ in range(100):
        first = random.SystemRandom().randrange(10_000, 19_000)
        with contextlib.suppress(OSError), contextlib.ExitStack() as sockets:
            for port in range(first, first + count):
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    sockets.enter_context(socket.socket(type=kind)).bind((HOST, port))
            return first
    raise RuntimeError(f"found no {count} free ports")


@contextlib.contextmanager
def running(command: list[str], folder: Path, ready_text: str) -> Iterator[None]:
    """Runs `command` until the block ends. The block starts once the command has printed `ready_text`."""
    log = folder / "output.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            command,
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        deadline = time.monotonic() + START_SECONDS
        while ready_text not in log.read_text():
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{command[0]} did not start:\n{log.read_text()}")
            time.sleep(0.05)
        yield
    finally:
        process.terminate()
        try:
            process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


@dataclass(frozen=True)
class Cluster:
    """A running `tidewater dev`. Each node uses the same port number for RESP and QUIC."""

    program: Path
    folder: Path
    ports: list[int]

    def cli(self, *arguments: str) -> str:
        """Runs a subcommand against this cluster and returns its output."""
        environment = {"TIDEWATER_CONNECT": ",".join(f"{HOST}:{port}" for port in self.ports)}
        command = [self.program, *arguments]
        return subprocess.check_output(command, cwd=self.folder, env=environment, text=True, timeout=START_SECONDS)

    def total(self, metric: str) -> int:
        """Returns the sum of a metric over all nodes."""
        opener, total = urllib.request.build_opener(urllib.request.ProxyHandler({})), 0
        for port in self.ports:
            with opener.open(f"http://{HOST}:{port + len(self.ports)}/metrics", timeout=START_SECONDS) as page:
                values = dict(line.rsplit(" ", 1) for line in page.read().decode().splitlines() if line)
            total += int(values[f"tidewater_{metric}"])
        return total

    def logs(self) -> Iterator[Path]:
        return self.folder.glob("tidewater-data/*/*.log")


@contextlib.contextmanager
def tidewater_cluster(program: Path, nodes: int, *arguments: str) -> Iterator[Cluster]:
    """Runs `tidewater dev` with `arguments` in a new directory. Fails afterwards if a node has panicked."""
    first = free_ports(3 * nodes)
    ports = ["--resp-port", str(first), "--quic-port", str(first), "--http-port", str(first + nodes)]
    with tempfile.TemporaryDirectory(prefix="tidewater-") as name:
        cluster = Cluster(program.resolve(), Path(name), list(range(first, first + nodes)))
        command = [str(cluster.program), "dev", "--nodes", str(nodes), *ports, *arguments]
        with running(command, cluster.folder, DEV_READY):
            yield cluster
        for log in cluster.logs():
            if "panicked" in (text := log.read_text()):
                raise RuntimeError(f"a node panicked:\n{text}")


@contextlib.contextmanager
def tidewater_dev(program: Path, *arguments: str) -> Iterator[list[int]]:
    """Runs a new three-node cluster and yields its RESP ports."""
    with tidewater_cluster(program, NODES, *arguments) as cluster:
        yield cluster.ports


@contextlib.contextmanager
def redis_server() -> Iterator[int]:
    """Runs an empty Redis server without persistence and yields its port."""
    port = free_ports(1)
    # Redis checks the timeouts of blocking commands `hz` times a second.
    command = ["redis-server", "--bind", HOST, "--port", str(port), "--save", "", "--hz", "200"]
    with tempfile.TemporaryDirectory(prefix="redis-") as name:
        with running(command, Path(name), "Ready to accept connections"):
            yield port
