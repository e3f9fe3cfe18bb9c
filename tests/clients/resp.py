"""A minimal RESP client that keeps the type of every reply, which client libraries hide."""

import socket
from dataclasses import dataclass
from typing import Any

from servers import HOST

TIMEOUT_SECONDS = 60


@dataclass(frozen=True)
class Reply:
    """One reply. `kind` is its RESP type byte, and `value` is text, a number, `None` or a tuple of replies.

    The value of a map holds its keys and values in turn.
    """

    kind: str
    value: Any

    def __repr__(self) -> str:
        return f"{self.kind}{list(self.value) if isinstance(self.value, tuple) else self.value!r}"

    @property
    def is_error(self) -> bool:
        return self.kind == "-"


class Connection:
    """A connection on which text stands for bytes, one character per byte."""

    def __init__(self, port: int, protocol: int) -> None:
        self.socket = socket.create_connection((HOST, port), TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.call("HELLO", str(protocol))

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, *words: str) -> None:
        text = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        self.socket.sendall(text.encode("latin-1"))

    def call(self, *words: str) -> Reply:
        self.send(*words)
        return self.read()

    def read(self) -> Reply:
        line = self.input.readline().decode("latin-1")
        if not line:
            raise ConnectionError("the server closed the connection")
        kind, text = line[0], line[1:-2]
        if kind in "$*" and text == "-1":
            return Reply(kind, None)
        if kind in "$=":
            return Reply(kind, self.input.read(int(text) + 2)[:-2].decode("latin-1"))
        if kind in "*~>%":
            return Reply(kind, tuple(self.read() for _ in range(int(text) * (2 if kind == "%" else 1))))
        if kind == "_":
            return Reply(kind, None)
        return Reply(kind, int(text) if kind == ":" else text)
