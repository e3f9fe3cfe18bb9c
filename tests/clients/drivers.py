"""Controls the Java and the Go program, each of which runs many clients of its libraries.

A program reads one JSON request from each line of its input, and prints a line with the `result` or the `error`. A request
has the `id` of a client, an `action` and a `key`. The action `open` creates the client that `client` describes, and `close`
ends it.
"""

import contextlib
import itertools
import json
import os
import select
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Protocol

from queues import WAIT_SECONDS, stop
from servers import CLUSTER_PORT_OFFSET, HOST

MODES = ["plain", "cluster", "sentinel"]
# These options shorten the start of a JVM.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]


class RequestError(Exception):
    """The library has reported an error to the application."""


class Client(Protocol):
    def __call__(self, action: str, key: str = "") -> Any: ...


def seeds(mode: str, ports: list[int]) -> list[int]:
    """Returns the ports that a client in `mode` is given, from the RESP ports of a cluster with cluster ports."""
    return {"plain": ports[:1], "cluster": [port + CLUSTER_PORT_OFFSET for port in ports], "sentinel": ports}[mode]


class Driver:
    """One program. It starts with its first client, and again after it has failed to answer."""

    def __init__(self, command: list[str]) -> None:
        self.command = command
        self.process: subprocess.Popen[str] | None = None
        self.ids = itertools.count()

    def close(self) -> None:
        if self.process:
            stop(self.process)
            self.process = None

    def send(self, **request: Any) -> Any:
        self.process = self.process or subprocess.Popen(
            self.command,
            # Other variables, such as SPRING_DATA_REDIS_URL, could point a library at another server.
            env={"PATH": os.environ["PATH"]},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        print(json.dumps(request), file=self.process.stdin, flush=True)
        ready, _, _ = select.select([self.process.stdout], [], [], WAIT_SECONDS)
        if not ready or not (line := self.process.stdout.readline()):
            self.close()
            raise RuntimeError(f"{self.command[0]} did not answer {request}")
        reply = json.loads(line)
        if "error" in reply:
            raise RequestError(reply["error"])
        return reply["result"]

    @contextlib.contextmanager
    def client(
        self, library: str, mode: str, ports: list[int], settings: Mapping[str, str] | None = None
    ) -> Iterator[Client]:
        """Yields a function that runs an action. The client has its library's defaults, apart from `settings`."""
        number, addresses = next(self.ids), [f"{HOST}:{port}" for port in ports]
        client = {"library": library, "mode": mode, "addresses": addresses, "settings": settings or {}}
        self.send(id=number, action="open", client=client)
        try:
            yield lambda action, key="": self.send(id=number, action=action, key=key)
        finally:
            if self.process:
                self.send(id=number, action="close")


def class_path(folder: Path) -> str:
    """Returns the class path of the Java build in `folder`."""
    return f"{folder}/classes:{folder}/lib/*"
