"""Sends the writes of every type around one fault, and prints each result that one Redis could not have given.

n1 is the first owner of every key.
"""

import contextlib
import itertools
import time
from collections.abc import Iterator

import redis
from nodes import FORMS, UNITS, Client, at_once, find_tag, operate, run_part, settle, until
from writes import ADDITIONS, COMPUTED, WRITES

OLD_TTL_SECONDS = 10
BACKLOG = 4_000
ROUNDS = 40
# The command that adds element `#` to a queue, the command that takes one element, and the read of the queue's length.
QUEUES = [
    ("RPUSH @queue #", "LPOP @queue", "LLEN @queue"),
    ("RPUSH @queue #", "RPOP @queue", "LLEN @queue"),
    ("RPUSH @queue #", "LMOVE @queue @other LEFT LEFT", "LLEN @queue"),
    ("RPUSH @queue #", "LREM @queue 1 #", "LLEN @queue"),
    ("SADD @queue #", "SPOP @queue", "SCARD @queue"),
    ("SADD @queue #", "SREM @queue #", "SCARD @queue"),
    ("HSET @queue # 1", "HDEL @queue #", "HLEN @queue"),
    ("ZADD @queue # #", "ZPOPMIN @queue", "ZCARD @queue"),
    ("ZADD @queue # #", "ZPOPMAX @queue", "ZCARD @queue"),
    ("XADD @queue 1-# f v", "XDEL @queue 1-#", "XLEN @queue"),
]

# The start of a case's keys, the command that creates them, a write, and the form in which the write is sent.
Case = tuple[str, str, str, str]


def cases(name: str, writes: list[tuple[str, str]], forms: list[str] = FORMS) -> list[Case]:
    rows = enumerate(itertools.product(writes, forms))
    return [(f"{name}:{TAG}{number}", create, write, form) for number, ((create, write), form) in rows]


def create_keys() -> list[str]:
    at_once(lambda case: Client(1, case[0]).ask(f"TW.WITH WRITE all -- {case[1]}"), cases("old", WRITES))
    return []


def write_without_n1() -> list[str]:
    """Runs each write once, after a backlog that keeps n1 behind for a while when it returns."""
    client = Client(2, f"backlog:{TAG}")
    for first in range(0, BACKLOG, 200):
        client.ask("MSET " + " ".join(f"@{first + step} {'x' * 100}" for step in range(200)))
    at_once(lambda case: Client(2, case[0]).ask(case[2]), cases("old", WRITES))
    return []


def answers(node: int) -> bool:
    with contextlib.suppress(redis.ResponseError):
        return Client(node).ask(f"TW.WITH TIMEOUT 500 -- EXISTS {TAG}") == 0
    return False


def second_reply(case: Case) -> object:
    stem, create, write, _ = case
    client = Client(2, stem)
    _, first, second = (client.ask(line) for line in (create, write, write))
    assert first != second, f"{write} cannot show an old copy"
    return second


def write_again() -> Iterator[str]:
    """The second run of each write, through n1, gets the reply that it would get without a fault."""
    until(lambda: answers(1))
    rows = cases("old", WRITES)
    replies = at_once(lambda case: Client(1, case[0]).run(case[3], case[2])[0], rows)
    expected = dict(zip(WRITES, at_once(second_reply, cases("reference", WRITES, ["alone"])), strict=True))
    for (_, create, write, form), reply in zip(rows, replies, strict=True):
        if reply != (second := expected[create, write]):
            yield f"{write} ({form}) after {create}: {reply} instead of {second}"


def heal() -> Iterator[str]:
    """After a network partition, n1 uses neither its old copy nor a TTL that the other owners have extended."""
    sessions = cases("session", ADDITIONS + COMPUTED)
    create_keys()
    at_once(lambda case: Client(1, case[0]).ask(case[1]), sessions)
    Client(1).ask(*(f"TW.WITH WRITE all -- EXPIRE {stem} {OLD_TTL_SECONDS}" for stem, *_ in sessions))
    expired_at = time.monotonic() + OLD_TTL_SECONDS + 1
    operate("faults cut n1 n2,n3,n4")
    assert all(Client(2).run("alone", *(f"EXPIRE {stem} 3600" for stem, *_ in sessions))), "a key has expired early"
    write_without_n1()
    time.sleep(max(0, expired_at - time.monotonic()))
    operate("faults heal")
    until(lambda: answers(1))
    awaited = [Client(1, stem).send(form, write) for stem, _, write, form in sessions]
    yield from write_again()
    for receive in awaited:
        receive()
    settle()
    for stem, _, write, form in sessions:
        if (ttl := Client(2).ask(f"TTL {stem}")) < 0:
            yield f"{write} ({form}) left the TTL {ttl}"


def unheard_additions() -> Iterator[str]:
    """n1 stores additions that n2 then repeats elsewhere. Their keys expire, and must not return with the heal."""
    rows = cases("window", ADDITIONS, ["alone"])
    early, late = ([(Client(2, stem), write) for stem, _, write, _ in rows] for _ in range(2))
    for is_cut in (False, True):
        if is_cut:
            operate("faults cut n1 n2,n3,n4 --one-way")
        awaited = [client.send("alone", write) for client, write in early]
        # These additions reach n1 before n2 has given up on it.
        time.sleep(0.3)
        for receive in awaited + [client.send("alone", write) for client, write in late]:
            receive()
        assert all(Client(2).run("alone", *(f"PEXPIRE {stem} 1000" for stem, *_ in rows)))
        until(lambda: Client(2).ask(f"EXISTS {' '.join(stem for stem, *_ in rows)}") == 0)
    operate("faults heal")
    settle()
    for stem, _, write, _ in rows:
        if Client(2).ask(f"TW.WITH READ all -- EXISTS {stem}"):
            yield f"the expired key of {write} has returned"


def killed_driver() -> Iterator[str]:
    """n3 dies while it runs units, also under a policy with a fallback level. Each of them is whole or absent."""
    operate("policy add --prefix fallback: --fallback one")
    rows = itertools.product(["plain", "fallback"], UNITS, QUEUES)
    units = [(f"{prefix}:{TAG}{number}:", form, queue) for number, (prefix, form, queue) in enumerate(rows)]
    steps = [str(step) for step in range(1, ROUNDS + 1)]
    for stem, _, (add, _, _) in units:
        Client(1, stem).ask(*(add.replace("#", step) for step in steps))
    operate("faults delay n3 n1,n2 50ms --jitter 40ms")
    clients = [Client(3, stem) for stem, *_ in units]
    for client, (_, form, (_, take, _)) in zip(clients, units, strict=True):
        for step in steps:
            client.send(form, take.replace("#", step), "INCR @taken", f"EXPIRE @taken {step}000")
    until(lambda: all(Client(1).run("alone", *(f"EXISTS {stem}taken" for stem, *_ in units))))
    operate("faults kill n3")
    states = [Client(1, stem).run("transaction", queue[2], "GET @taken", "TTL @taken") for stem, _, queue in units]
    assert any(left for left, *_ in states), "n3 had finished before it died"
    for (stem, form, (_, take, _)), (left, taken, ttl) in zip(units, states, strict=True):
        if left + int(taken) != ROUNDS or round(ttl / 1000) != int(taken):
            yield f"{take} in a {form} on {stem} left {left} of {ROUNDS} elements, the count {taken} and the TTL {ttl}"


TAG = find_tag()
run_part(create_keys, write_without_n1, write_again, heal, unheard_additions, killed_driver)
