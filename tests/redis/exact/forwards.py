"""Counts the forwards of the writes of every type, and prints each count that exceeds its budget."""

import itertools
from collections.abc import Iterator

from nodes import NODES, Client, find_tag, metric, run_part, settle
from writes import ADDITIONS, OTHERS

PIPELINE = 200


def count_forwards(node: int, client: Client, form: str, lines: list[str]) -> int:
    before = metric(node, "forwards_total")
    client.run(form, *lines)
    return metric(node, "forwards_total") - before


def single_forwards() -> Iterator[str]:
    """The first owner runs a write itself, and any other node forwards it once."""
    for number, ((create, write), node) in enumerate(itertools.product(ADDITIONS + OTHERS, NODES)):
        client = Client(node, f"single:{TAG}{number}")
        client.ask(create)
        if (forwards := count_forwards(node, client, "alone", [write])) != int(node != 1):
            yield f"{write} at n{node}: {forwards} forwards"


def batch_forwards() -> Iterator[str]:
    """A pipeline or a long transaction on one key takes at most one forward for ten additions."""
    for number, ((create, write), form) in enumerate(itertools.product(ADDITIONS, ["alone", "transaction"])):
        client = Client(2, f"batch:{TAG}{number}")
        client.ask(create)
        lines = [write.replace("new", f"new{step}") for step in range(PIPELINE)]
        if (forwards := count_forwards(2, client, form, lines)) > PIPELINE // 10:
            yield f"{PIPELINE} times {write} ({form}): {forwards} forwards"


settle()
TAG = find_tag()
run_part(single_forwards, batch_forwards)
