"""Reads keys on all nodes while a command moves data within their slot, and prints each partial result."""

import itertools
from collections.abc import Iterator

from nodes import NODES, Client, beside, find_tag, operate, run_part, settle

STEPS = 12
# The command that creates version `#` of a value, and the read of that value.
VALUES = [
    ("SET @ #", "GET @"),
    ("INCRBY @ 1#", "GET @"),
    ("SADD @ kept a# b#", "SMEMBERS @"),
    ("HSET @ kept # a# 1", "HGETALL @"),
    ("ZADD @ # kept 99 a#", "ZRANGE @ 0 -1 WITHSCORES"),
    ("RPUSH @ kept a# b#", "LRANGE @ 0 -1"),
    ("XADD @ 1-# f #", "XRANGE @ - +"),
]
MOVES = [
    "LMOVE @from @to LEFT RIGHT",
    "BLMOVE @from @to RIGHT RIGHT 9",
    "RPOPLPUSH @from @to",
    "BRPOPLPUSH @from @to 9",
]


def rename_versions(stem: str, create: str, read: str, node: int, reads_sources: bool) -> list[str]:
    """Renames `@1`, `@2` and so on to `@0`."""
    writer, readers, versions = Client(node, stem), {node: Client(node, stem) for node in NODES}, []
    for version in range(STEPS + 1):
        lines = [line.replace("@", f"@{version}").replace("#", str(version)) for line in (create, read)]
        versions.append(writer.ask(*lines))
    oldest = dict.fromkeys(NODES, 0)

    def check(node: int) -> Iterator[str]:
        value = readers[node].ask(read.replace("@", "@0"))
        if value not in versions[oldest[node] :]:
            yield f"n{node} read {value} in place of {versions[oldest[node]]} or a later version"
            return
        version = oldest[node] = versions.index(value)
        if not reads_sources:
            return
        if version and readers[node].ask(f"EXISTS @{version}"):
            yield f"n{node} read {value}, and then found its source"
        is_next_gone = version < STEPS and not readers[node].ask(f"EXISTS @{version + 1}")
        oldest[node] = version + is_next_gone

    return beside(lambda: [writer.ask(f"RENAME @{version} @0") for version in range(1, STEPS + 1)], check, NODES)


def rename_every_type(name: str, reads_sources: bool) -> Iterator[str]:
    for number, ((create, read), node) in enumerate(zip(VALUES, itertools.cycle(NODES), strict=False)):
        for wrong in rename_versions(f"{name}:{TAG}{number}:", create, read, node, reads_sources):
            yield f"RENAME at n{node} after {create}: {wrong}"


def destinations() -> Iterator[str]:
    """A reader on any node sees the whole old value or the whole new one."""
    return rename_every_type("destination", reads_sources=False)


def renames() -> Iterator[str]:
    """A reader on any node sees the old value and the source, or the new value and no source."""
    return rename_every_type("rename", reads_sources=True)


def move_elements(stem: str, move: str, node: int) -> list[str]:
    writer, readers = Client(node, stem), {node: Client(node, stem) for node in NODES}
    writer.ask(*(f"RPUSH @{key} {' '.join(map(str, range(STEPS)))}" for key in ("from", "ring")))

    def check(node: int) -> Iterator[str]:
        before, moved, after, ring = (readers[node].ask(f"LLEN @{key}") for key in ("from", "to", "from", "ring"))
        if not STEPS - before <= moved <= STEPS - after:
            yield f"n{node} read the lengths {before}, {moved} and {after} of the source, destination and source"
        if ring != STEPS:
            yield f"n{node} found {ring} of {STEPS} elements in a rotating list"
        if sum(lengths := readers[node].run("transaction", "LLEN @from", "LLEN @to")) != STEPS:
            yield f"a transaction at n{node} read the lengths {lengths}"

    rotate = move.replace("@from", "@ring").replace("@to", "@ring")
    return beside(lambda: [writer.ask(line) for line in [move, rotate] * STEPS], check, NODES)


def moves() -> Iterator[str]:
    """A reader on any node finds a moved element in exactly one list."""
    for number, (move, node) in enumerate(zip(MOVES, NODES, strict=True)):
        for wrong in move_elements(f"move:{TAG}{number}:", move, node):
            yield f"{move} at n{node}: {wrong}"


settle()
TAG = find_tag()
# The delay leaves time for a read between two messages of the first owner.
operate("faults delay n1 n2,n3 5ms")
run_part(destinations, renames, moves)
