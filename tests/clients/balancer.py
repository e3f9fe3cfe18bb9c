"""One address for several nodes, as a Kubernetes Service or a TCP load balancer provides it."""

import contextlib
import itertools
import socket
import socketserver
import threading
from collections.abc import Iterator

from relay import Server
from servers import HOST


def forward(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def balancer(ports: list[int]) -> Iterator[tuple[int, set[int]]]:
    """Yields a port whose connections go to each of `ports` in turn, and the set of those that have had one."""
    turns, used = itertools.cycle(ports), set[int]()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            used.add(port := next(turns))
            with socket.create_connection((HOST, port)) as node:
                threading.Thread(target=forward, args=(node, self.request), daemon=True).start()
                forward(self.request, node)

    with Server((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1], used
        finally:
            server.shutdown()
