"""Clients of the four nodes of a test. In their commands, `@` stands for the start of the keys of one case.

A program's arguments are the addresses of n1 to n3, the part to run, the address of n4, the four HTTP addresses with
commas between them, and the command line with its options.
"""

import re
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

import redis

*FIRST_THREE, PART, N4, HTTP, PROGRAM = sys.argv[1:8]
ADDRESSES, CONNECT = dict(enumerate([*FIRST_THREE, N4], 1)), sys.argv[8:]
NODES = list(ADDRESSES)
UNITS = ["transaction", "script"]
FORMS = ["alone", *UNITS]
# Runs each command in `ARGV`, and returns all replies.
SCRIPT = """local replies = {} for at, line in ipairs(ARGV) do local words = {}
for word in line:gmatch('%S+') do table.insert(words, word) end
replies[at] = redis.call(unpack(words)) end return replies"""

Item = TypeVar("Item")
Result = TypeVar("Result")


class Client:
    """A connection to one node. An error reply raises an exception."""

    def __init__(self, node: int, stem: str = "") -> None:
        host, port = ADDRESSES[node].rsplit(":", 1)
        self.stem = stem
        self.connection = redis.Connection(host=host, port=port, protocol=2, socket_timeout=60, decode_responses=True)
        self.ask("TW.CONSISTENCY TIMEOUT 10000 OWNERS yes")

    def send(self, form: str, *lines: str) -> Callable[[], list[Any]]:
        """Sends commands in one of the `FORMS`, and returns a function that awaits their replies."""
        lines = tuple(line.replace("@", self.stem) for line in lines)
        commands = [line.split() for line in lines]
        if form == "transaction":
            commands = [["MULTI"], *commands, ["EXEC"]]
        elif form == "script":
            keys = sorted({word for words in commands for word in words if word.startswith(self.stem)})
            commands = [["EVAL", SCRIPT, str(len(keys)), *keys, *lines]]
        self.connection.send_packed_command(self.connection.pack_commands(commands))

        def receive() -> list[Any]:
            replies = [self.connection.read_response() for _ in commands]
            replies = replies if form == "alone" else replies[-1]
            for line, reply in zip(lines, replies, strict=True):
                assert not isinstance(reply, Exception), f"{line} ({form}): {reply}"
            return replies

        return receive

    def run(self, form: str, *lines: str) -> list[Any]:
        return self.send(form, *lines)()

    def ask(self, *lines: str) -> Any:
        """Sends a pipeline, and returns its last reply."""
        return self.run("alone", *lines)[-1]


def find_tag() -> str:
    """Returns a hash tag whose first owner is n1, and whose other owners are n2 and n3."""
    client = Client(2)
    for tag in (f"{{{number}}}" for number in range(1000)):
        first, *others = re.findall(r"'node', '(n\d)'", repr(client.ask(f"TW.WHERE {tag}")))[:3]
        if first == "n1" and "n4" not in others:
            return tag
    raise AssertionError("n4 owns every partition whose first owner is n1")


def operate(line: str) -> None:
    subprocess.run([PROGRAM, *line.split(), *CONNECT], check=True, capture_output=True, timeout=70)


def settle() -> None:
    operate("status --wait in-sync --timeout 60s")
    until(lambda: all(metric(node, "yielding") == 0 for node in NODES))


def metric(node: int, name: str) -> int:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{HTTP.split(',')[node - 1]}/metrics", timeout=60) as page:
        values = dict(line.rsplit(" ", 1) for line in page.read().decode().splitlines() if line)
    return int(values[f"tidewater_{name}"])


def at_once(work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    with ThreadPoolExecutor(16) as threads:
        return list(threads.map(work, items))


def beside(write: Callable[[], object], read: Callable[[int], Iterable[str]], nodes: list[int]) -> list[str]:
    """Repeats `read` on each of the nodes until `write` has ended, and once more. Returns the wrong results."""
    done = threading.Event()

    def work(node: int | None) -> list[str]:
        wrong: list[str] = []
        if node is None:
            try:
                write()
            finally:
                done.set()
            return wrong
        while not done.is_set():
            wrong += read(node)
        return [*wrong, *read(node)]

    return sum(at_once(work, [*nodes, None]), [])


def until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end, "the condition was not met within a minute"
        time.sleep(0.01)


def run_part(*parts: Callable[[], Iterable[str]]) -> None:
    """Runs the part that the arguments name, and prints each wrong result."""
    for wrong in {part.__name__: part for part in parts}[PART]():
        print(wrong)
