"""Races clients on all nodes of a healthy cluster, and prints each result that one Redis could not have given."""

import itertools
from collections.abc import Callable, Iterator
from typing import Any

from nodes import FORMS, NODES, UNITS, Client, at_once, beside, find_tag, run_part, settle
from writes import WRITES

STEPS = 12
# The command that adds one unit to a key, the read of all units, their number in its reply, and their removal.
BUFFERS: list[tuple[str, str, Callable[[Any], int], str]] = [
    ("INCR @", "GET @", lambda reply: int(reply or 0), "DEL @"),
    ("INCRBYFLOAT @ 1", "GET @", lambda reply: int(reply or 0), "SET @ 0"),
    ("APPEND @ x", "STRLEN @", int, "UNLINK @"),
    ("SETBIT @ # 1", "BITCOUNT @", int, "DEL @"),
    ("SADD @ #", "SMEMBERS @", len, "DEL @"),
    ("HSET @ # 1", "HKEYS @", len, "DEL @"),
    ("HINCRBY @ f 1", "HGET @ f", lambda reply: int(reply or 0), "HDEL @ f"),
    ("HINCRBYFLOAT @ f 1", "HVALS @", lambda reply: sum(map(int, reply)), "DEL @"),
    ("ZADD @ # #", "ZRANGE @ 0 -1", len, "ZREMRANGEBYSCORE @ -inf +inf"),
    ("ZADD @ # #", "ZCARD @", int, "ZREMRANGEBYRANK @ 0 -1"),
    ("ZINCRBY @ 1 m", "ZSCORE @ m", lambda reply: int(reply or 0), "ZREM @ m"),
    ("RPUSH @ #", "LRANGE @ 0 -1", len, "LTRIM @ 1 0"),
    ("LPUSH @ #", "LLEN @", int, "DEL @"),
    ("XADD @ * f #", "XRANGE @ - +", len, "XTRIM @ MAXLEN 0"),
    ("PFADD @ #", "PFCOUNT @", int, "DEL @"),
]


def racing_writes() -> Iterator[str]:
    """Four clients that send one write at once get the replies of four runs in a row."""
    clients = [Client(node) for node in NODES]
    for number, (create, write) in enumerate(WRITES):
        clients[0].stem = f"row:{TAG}{number}"
        in_a_row = sorted(map(repr, [clients[0].ask(line) for line in [create, *[write] * len(NODES)]][1:]))
        for turn, forms in enumerate([["alone"], FORMS, FORMS[::-1]]):
            for client in clients:
                client.stem = f"race:{TAG}{number}:{turn}"
            clients[0].ask(create)
            sent = [client.send(form, write) for client, form in zip(clients, itertools.cycle(forms), strict=False)]
            if (raced := sorted(repr(receive()[0]) for receive in sent)) != in_a_row:
                yield f"{write} as {forms}: {raced} instead of {in_a_row}"


def flush_buffer(stem: str, buffer: tuple[str, str, Callable[[Any], int], str], form: str, node: int) -> Iterator[str]:
    (add, read, count, remove), flusher, taken = buffer, Client(node, stem), []

    def add_through(node: int) -> None:
        client = Client(node, stem)
        for step in range(STEPS):
            client.ask(add.replace("#", str(node * STEPS + step)))

    def flush(_: int) -> list[str]:
        taken.append(count(flusher.run(form, read, remove)[0]))
        return []

    beside(lambda: at_once(add_through, NODES), flush, [node])
    if sum(taken) != STEPS * len(NODES):
        yield f"{read} and {remove} in a {form} at n{node} took {sum(taken)} of {STEPS * len(NODES)} {add}"


def flushes() -> Iterator[str]:
    """A unit that reads a key and empties it returns every acknowledged addition once."""
    for number, (buffer, form) in enumerate(itertools.product(BUFFERS, UNITS)):
        yield from flush_buffer(f"buffer:{TAG}{number}", buffer, form, NODES[number // 2 % len(NODES)])


settle()
TAG = find_tag()
run_part(racing_writes, flushes)
