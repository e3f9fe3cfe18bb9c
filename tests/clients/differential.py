"""Sends the same random commands to redis-server and to a Tidewater cluster, and compares the replies.

Each seed is one sequence, in one protocol version. Its subscriber, its waiting client and the writer of watched keys
use another node than its other commands. A difference fails the test unless `KNOWN` allows it and the command's row in
the manual's command table has a note. The commands of `large` follow the seeds.
`make test-differential` runs this program.
"""

import argparse
import contextlib
import hashlib
import math
import re
import sys
import time
from collections import Counter
from collections.abc import Container, Iterator
from pathlib import Path
from random import Random

import grammar
import large
import servers
from resp import Connection, Reply

MANUAL = Path(__file__).parents[2] / "docs/redis-commands.md"
# The commands whose array replies have no defined order, with the number of elements that belong together.
UNORDERED = {"SMEMBERS": 1, "SUNION": 1, "SINTER": 1, "SDIFF": 1, "HKEYS": 1, "HVALS": 1, "KEYS": 1, "HGETALL": 2}
SCANS = {"SCAN": 1, "SSCAN": 1, "HSCAN": 2, "ZSCAN": 2}
# The commands that pick entries at random, each with a command that lists the candidates.
PICKS = {"SPOP": "SMEMBERS", "SRANDMEMBER": "SMEMBERS", "HRANDFIELD": "HGETALL", "ZRANDMEMBER": "ZRANGE"}
# The commands that return times, each with the difference that the time between the two servers' calls may cause.
TIMES = {"TTL": 60, "EXPIRETIME": 60, "PTTL": 60_000, "PEXPIRETIME": 60_000}
SUBSCRIPTIONS = {"SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE"}
NOT_IN_TRANSACTIONS = {*SCANS, *PICKS, *SUBSCRIPTIONS, "RANDOMKEY", "DBSIZE", "FLUSHDB", "FLUSHALL", "MSETNX", "XSETID"}
# Redis checks these commands more strictly than Tidewater when it queues them in a transaction.
CHECKED_LATER = {"PUBSUB", "ZRANK", "ZREVRANK", "XGROUP", "XINFO"}
# The commands whose results Redis rounds to binary floats.
ROUNDED = {"INCRBYFLOAT", "HINCRBYFLOAT"}
# If one of these commands leaves a watched key as it was, only one of the servers may count it as a write.
IDLE_WRITES = {"SADD", "SMOVE", "SETBIT", "BITFIELD", "LTRIM"}
IDLE_WRITES |= {"XGROUP", "XREADGROUP", "XACK", "XCLAIM", "XAUTOCLAIM"}
# Redis 7.0 lacks this check of later versions. It comes after the checks of the arguments, and before all others.
BELOW_DELETED = Reply("-", "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
# These fields of `XINFO` describe Redis's storage, depend on the clock, or differ as the manual says.
UNCOMPARED_FIELDS = {"radix-tree-keys", "radix-tree-nodes", "idle", "consumers", "entries-read", "lag"}
# The manual lets `EXEC` return null although no watched key has changed. This share of the watches may end so.
NEEDLESS_ABORTS_MAX = 0.01
READERS = {"string": ["GET"], "set": ["SMEMBERS"], "hash": ["HGETALL"], "list": ["LRANGE", "0", "-1"]}
READERS["zset"] = ["ZRANGE", "0", "-1", "WITHSCORES"]
READERS["stream"] = ["XRANGE", "-", "+"]
PLACES = ["alone", "transaction", "script"]
# A development build needs more than the default limit for a script on a large collection.
SETTINGS = ["--set", "resp.script_timeout=60s"]
BAD_OPTION = "syntax error|value is not an integer|invalid expire time"
# The allowed differences: the commands, and a pattern for the replies of Redis and of Tidewater on two lines.
KNOWN = [
    ("SETRANGE", r"-'ERR string exceeds maximum allowed size.*\n-'ERR .*limits.value_size_max.*"),
    ("EVAL EVAL_RO EVALSHA EVALSHA_RO", r"(-.*), on @user_script:\d+\.(.)\n\1\2"),
    ("EVAL EVAL_RO EVALSHA EVALSHA_RO", r":-9223372036854775808\n:9223372036854775807"),
    ("SSCAN HSCAN ZSCAN GETEX", rf"(\*\[\]|.None|-'WRONGTYPE .*)\n-.ERR ({BAD_OPTION}).*"),
    ("SSCAN HSCAN ZSCAN", r"-'WRONGTYPE .*\n\*\[\]"),
    ("SELECT COPY MOVE", r"-'ERR value is out of range, .*\n-'ERR DB index is out of range'"),
    ("SCAN", r"\*\[\]\n-.ERR unknown type name .*"),
    ("PUBSUB", r"-.ERR unknown subcommand or wrong number of arguments .*\n-.ERR wrong number of arguments .*"),
    # In Redis 7.0, a huge timeout overflows.
    ("BLPOP BRPOP BLMOVE BRPOPLPUSH BZPOPMIN BZPOPMAX", r"-'ERR timeout is negative'\n-'ERR timeout is out of range'"),
    ("ZRANK ZREVRANK", r"-.ERR wrong number of arguments .*\n-'ERR syntax error'"),
]


class Difference(Exception):
    """The two servers have given different replies."""


class Rounded(Exception):
    """Redis has rounded a sum, so the servers hold different data and the sequence cannot continue."""


def sort_elements(reply: Reply, width: int) -> Reply:
    if not isinstance(reply.value, tuple):
        return reply
    groups = sorted((reply.value[at : at + width] for at in range(0, len(reply.value), width)), key=repr)
    return Reply(reply.kind, tuple(element for group in groups for element in group))


def leaves(reply: Reply) -> list[str]:
    if isinstance(reply.value, tuple):
        return [leaf for element in reply.value for leaf in leaves(element)]
    return [] if reply.value is None else [reply.value]


def shape(reply: Reply) -> Reply:
    """Returns the reply without its strings and scores."""
    if isinstance(reply.value, tuple):
        return Reply(reply.kind, tuple(map(shape, reply.value)))
    return Reply(reply.kind, "...") if reply.kind in "$," and reply.value is not None else reply


def stream_id(text: str) -> tuple[int, int]:
    ms, _, sequence = text.partition("-")
    return int(ms), int(sequence or 0)


def comparable_fields(reply: Reply) -> Reply:
    pairs = zip(reply.value[::2], reply.value[1::2], strict=True)
    # Redis 7.0 lacks this field.
    pairs = [(name, value) for name, value in pairs if name.value != "inactive"]
    return Reply(reply.kind, tuple((name, None if name.value in UNCOMPARED_FIELDS else value) for name, value in pairs))


def normalize(words: list[str], reply: Reply) -> Reply:
    name = words[0]
    if name == "XINFO" and isinstance(reply.value, tuple):
        if words[1] == "STREAM":
            return comparable_fields(reply)
        # Redis 7.0 may lack a consumer that has no pending entry, because an empty read does not create one.
        rows = [row for row in reply.value if words[1] == "GROUPS" or row.value[3].value > 0]
        return Reply(reply.kind, tuple(map(comparable_fields, rows)))
    if name == "XPENDING" and len(words) > 3 and isinstance(reply.value, tuple):
        # The third element is the idle time.
        return Reply(reply.kind, tuple(Reply(row.kind, row.value[:2] + row.value[3:]) for row in reply.value))
    if name in UNORDERED or (name == "PUBSUB" and words[1:2] in (["CHANNELS"], ["SHARDCHANNELS"])):
        return sort_elements(reply, UNORDERED.get(name, 1))
    return reply


def agree(words: list[str], expected: Reply, actual: Reply) -> bool:
    if words[0] in TIMES and expected.kind == actual.kind == ":" and min(expected.value, actual.value) > 0:
        return abs(expected.value - actual.value) <= TIMES[words[0]]
    return normalize(words, expected) == normalize(words, actual)


def scan_to_the_end(connection: Connection, words: list[str]) -> Reply:
    """Returns all elements of a scan, sorted. A repeated element stays repeated."""
    reply, found, at = connection.call(*words), [], 1 if words[0] == "SCAN" else 2
    while not reply.is_error:
        cursor, page = reply.value
        found += page.value
        if cursor.value == "0":
            return sort_elements(Reply("*", tuple(found)), SCANS[words[0]])
        reply = connection.call(*words[:at], cursor.value, *words[at + 1 :])
    return reply


def replies_until_pong(connection: Connection, words: list[str]) -> Reply:
    """Returns the messages that were waiting and the replies to `words`. Redis defines no order for most of them."""
    connection.send(*words)
    connection.send("PING", "end")
    replies = []
    while "end" not in leaves(reply := connection.read()):
        replies.append(reply)
    if len(words) == 1:
        # A command that ends all subscriptions counts them down in any order.
        replies = [part for reply in replies for part in (reply.value if reply.kind in "*>" else [reply])]
    return Reply("*", (*sorted(replies, key=repr), reply))


def call_in(place: str, key: str, connection: Connection, words: list[str]) -> Reply:
    """Returns the reply to a command. In a transaction, the command stands between two writes to `key`."""
    if place == "alone":
        return connection.call(*words)
    if place == "script":
        return connection.call("EVAL", "return redis.call(unpack(ARGV))", "1", key, *words)
    for queued in (["MULTI"], ["SET", key, "1"], words, ["DEL", key]):
        connection.call(*queued)
    reply = connection.call("EXEC")
    return reply.value[1] if reply.kind == "*" and reply.value[2] == Reply(":", 1) else reply


class Sequence:
    """One seed's commands, sent to both servers."""

    def __init__(self, seed: int, redis_port: int, nodes: list[int], sent: Counter[str]) -> None:
        self.random, self.sent, self.history = Random(seed), sent, []
        self.needless_aborts = 0
        protocol = 2 + seed % 2
        node, other_node = nodes[seed % len(nodes)], nodes[(seed + 1) % len(nodes)]
        self.redis, self.tidewater = (Connection(port, protocol) for port in (redis_port, node))
        self.subscribers = [Connection(port, protocol) for port in (redis_port, other_node)]
        self.others = [Connection(port, protocol) for port in (redis_port, other_node)]

    def close(self) -> None:
        for connection in (self.redis, self.tidewater, *self.subscribers, *self.others):
            with contextlib.suppress(OSError):
                # The next sequence must not find these subscriptions.
                replies_until_pong(connection, ["RESET"])
            connection.close()

    def run(self, length: int) -> None:
        self.both(["FLUSHALL"])
        for script in grammar.WORDS["script"]:
            self.both(["SCRIPT", "LOAD", script])
        for _ in range(length):
            draw = self.random.random()
            if draw < 0.04:
                self.transaction()
            elif draw < 0.06:
                self.watched_transaction()
            elif draw < 0.07:
                self.wake_waiter()
            elif draw < 0.08:
                # A group has pending entries only after several commands on its stream.
                for _ in range(40):
                    self.step(grammar.command(self.random, among=grammar.STREAMS))
            else:
                self.step(self.command())
        self.compare_data()

    def run_large(self, place: str) -> None:
        """Sends the commands for large collections, each in the same one of the `PLACES`."""
        self.tidewater.call("TW.CONSISTENCY", "TIMEOUT", "10000")
        for number, collection in enumerate(large.COLLECTIONS):
            tag = f"{{{place}{number}}}"
            for words in collection.fill(f"{tag}a"):
                self.both(words)
            for line in collection.commands.split(";"):
                words = line.replace("@", tag).split()
                self.record(words)
                self.check(words, *(call_in(place, tag, server, words) for server in (self.redis, self.tidewater)))
                self.both(["EXISTS", f"{tag}a", f"{tag}b"])

    def command(self, always_valid: Container[str] = ()) -> list[str]:
        words = grammar.command(self.random, always_valid)
        if words[0].startswith("EVALSHA"):
            words[1] = hashlib.sha1(words[1].encode()).hexdigest()
        return words

    def record(self, words: list[str]) -> None:
        self.history.append(words)
        self.sent[words[0]] += 1

    def check(self, words: list[str], expected: Reply, actual: Reply) -> None:
        if agree(words, expected, actual):
            return
        if words[0] in ROUNDED and expected.kind == actual.kind == "$":
            if math.isclose(float(expected.value), float(actual.value), rel_tol=1e-15):
                raise Rounded
        for names, pattern in KNOWN:
            if words[0] in names.split() and re.fullmatch(pattern, f"{expected}\n{actual}"):
                return
        raise Difference(f"{words}\n    Redis:     {expected}\n    Tidewater: {actual}")

    def both(self, words: list[str]) -> Reply:
        self.record(words)
        expected = self.redis.call(*words)
        self.check(words, expected, self.tidewater.call(*words))
        return expected

    def step(self, words: list[str]) -> None:
        name = words[0]
        if name in SUBSCRIPTIONS:
            self.record(words)
            self.check(words, *(replies_until_pong(connection, words) for connection in self.subscribers))
        elif name == "MSETNX":
            self.record(words)
            serial = "TW.WITH SERIAL yes WRITE all --".split()
            self.check(words, self.redis.call(*words), self.tidewater.call(*serial, *words))
        elif name == "XSETID":
            self.set_id(words)
        elif name in SCANS:
            self.record(words)
            self.check(words, scan_to_the_end(self.redis, words), scan_to_the_end(self.tidewater, words))
        elif name == "RANDOMKEY" or (name in PICKS and len(words) > 1):
            self.pick(words)
        else:
            if name == "DBSIZE":
                # Redis counts an expired key until a command touches it. `SET ... EXAT 1` creates such a key.
                self.redis.call("EXISTS", *grammar.ANY_KEY, *grammar.WORDS["hll"], *grammar.JUNK)
            self.both(words)

    def set_id(self, words: list[str]) -> None:
        """Compares an `XSETID`, and makes the check for `BELOW_DELETED` in Redis's place."""
        self.record(words)
        arguments_are_valid = self.redis.call("XSETID", "absent", *words[2:]).value == "ERR no such key"
        if arguments_are_valid and not (info := self.redis.call("XINFO", "STREAM", words[1])).is_error:
            deleted = info.value[info.value.index(Reply("$", "max-deleted-entry-id")) + 1].value
            if stream_id(words[2]) < stream_id(deleted):
                self.check(words, BELOW_DELETED, self.tidewater.call(*words))
                return
        self.check(words, self.redis.call(*words), self.tidewater.call(*words))

    def pick(self, words: list[str]) -> None:
        """Checks that a random pick has Redis's form and consists of existing entries."""
        self.record(words)
        name = words[0]
        listing = [PICKS[name], words[1]] if name in PICKS else ["KEYS", "*"]
        candidates = leaves(self.redis.call(*listing, *(["0", "-1", "WITHSCORES"] if name == "ZRANDMEMBER" else [])))
        actual = self.tidewater.call(*words)
        if name == "SPOP":
            # Redis pops from a copy, and then removes the members that Tidewater has picked.
            self.redis.call("COPY", words[1], "copy")
            expected = self.redis.call(name, "copy", *words[2:])
            self.redis.call("DEL", "copy")
            if not actual.is_error and leaves(actual):
                self.redis.call("SREM", words[1], *leaves(actual))
        else:
            expected = self.redis.call(*words)
        self.check(words, shape(expected), shape(actual))
        if not actual.is_error and not set(leaves(actual)) <= set(candidates):
            raise Difference(f"{words}\n    Candidates: {candidates}\n    Tidewater:  {actual}")

    def wake_waiter(self) -> None:
        """Blocks a client on an empty key, and then adds to the key through another node."""
        add, wait = (grammar.expand(template, self.random) for template in self.random.choice([*grammar.WAITS.items()]))
        self.both(["SELECT", "0"])
        self.record(wait)
        for connection in self.others:
            connection.send(*wait)
        # The replies are the same if the waiter is late, so this pause cannot fail the test.
        time.sleep(0.005)
        self.both(add)
        self.check(wait, *(connection.read() for connection in self.others))
        for key in ("awaited", "moved"):
            self.both(["ZRANGE" if add[0] == "ZADD" else "LRANGE", key, "0", "-1"])
            self.both(["DEL", key])

    def contents(self, key: str) -> Reply:
        """Returns the value that Redis holds."""
        name, *rest = READERS.get(self.redis.call("TYPE", key).value, ["GET"])
        return normalize([name], self.redis.call(name, key, *rest))

    def watched_transaction(self) -> None:
        """Runs a transaction after another client has sent a command, which may write a watched key."""
        self.both(["SELECT", "0"])
        while (words := self.command())[0] in {*NOT_IN_TRANSACTIONS, "SELECT"}:
            pass
        used = [word for word in words if word in grammar.ANY_KEY]
        watched = [self.random.choice(used or grammar.ANY_KEY), *grammar.expand("[$key]", self.random)]
        self.both(["WATCH", *watched])
        before = [self.contents(key) for key in watched]
        self.record(words)
        self.check(words, *(connection.call(*words) for connection in self.others))
        is_idle = words[0] in IDLE_WRITES and before == [self.contents(key) for key in watched]
        if self.random.random() < 0.1 or is_idle:
            self.both(["UNWATCH"])
            self.transaction()
        else:
            self.transaction(is_watching=True)

    def transaction(self, is_watching: bool = False) -> None:
        self.both(["MULTI"])
        commands = [self.command(CHECKED_LATER) for _ in range(self.random.randint(0, 5))]
        allowed = [words for words in commands if words[0] not in NOT_IN_TRANSACTIONS]
        # Tidewater refuses a transaction that changes the database after using it.
        allowed = [words for at, words in enumerate(allowed) if at == 0 or words[0] != "SELECT"]
        queued = [words for words in allowed if not self.both(words).is_error]
        if self.random.random() < 0.2:
            self.both(["DISCARD"])
            return
        self.record(["EXEC"])
        expected, actual = self.redis.call("EXEC"), self.tidewater.call("EXEC")
        if is_watching and actual.value is None and isinstance(expected.value, tuple):
            self.needless_aborts += 1
            print("only Tidewater aborted:", *self.history[-len(allowed) - 4 :][:2])
            for words in (["MULTI"], *queued, ["EXEC"]):
                actual = self.tidewater.call(*words)
        if expected.kind == actual.kind == "*" and expected.value and len(expected.value) == len(actual.value or ()):
            for words, of_redis, of_tidewater in zip(queued, expected.value, actual.value, strict=True):
                self.check(words, of_redis, of_tidewater)
        else:
            self.check(["EXEC"], expected, actual)

    def compare_data(self) -> None:
        for db in sorted(set(grammar.WORDS["db"])):
            self.both(["SELECT", db])
            for key in [*grammar.ANY_KEY, *grammar.WORDS["hll"], "lex"]:
                if not self.both(["EXISTS", key]).value:
                    continue
                name, *rest = ["PFCOUNT"] if key in grammar.WORDS["hll"] else READERS[self.both(["TYPE", key]).value]
                self.both([name, key, *rest])
                self.both(["PTTL", key])


def check_coverage(port: int) -> Iterator[str]:
    """Yields the commands that the test does not send, and the allowed differences that the manual does not list."""
    with contextlib.closing(Connection(port, 2)) as connection:
        offered = {name.upper() for name in leaves(connection.call("COMMAND", "LIST")) if not name.startswith("tw.")}
    for name in sorted(offered - grammar.GENERATED - grammar.NOT_COMPARED):
        yield f"{name} has no template in grammar.py"
    with_notes = set(re.findall(r"^\| `(\w+)` \|[^|]+\| \S.* \|$", MANUAL.read_text(), re.MULTILINE))
    differing = {name for names, _ in KNOWN for name in names.split()} | CHECKED_LATER | ROUNDED
    for name in sorted(differing - with_notes):
        yield f"{name} differs from Redis, but its row in {MANUAL.name} has no note"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tidewater", type=Path, help="the tidewater program")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=50, help="the number of seeds")
    parser.add_argument("--length", type=int, default=1000, help="the number of steps of each seed")
    parser.add_argument("--history", type=int, default=10, help="the number of commands to print before a difference")
    parser.add_argument("--large", nargs="*", choices=PLACES, default=PLACES, help="where to use large collections")
    options = parser.parse_args()
    sent: Counter[str] = Counter()
    rounded = needless_aborts = 0
    with servers.redis_server() as redis_port, servers.tidewater_dev(options.tidewater, *SETTINGS) as ports:
        failures = list(check_coverage(ports[0]))
        print(*failures, sep="\n", end="\n" if failures else "")
        for seed in range(options.first, options.first + options.seeds):
            with contextlib.closing(Sequence(seed, redis_port, ports, sent)) as sequence:
                try:
                    sequence.run(options.length)
                except Rounded:
                    rounded += 1
                except Difference as difference:
                    before = "".join(f"  {words}\n" for words in sequence.history[-1 - options.history : -1])
                    failures.append(f"seed {seed}:\n{before}  {difference}")
                    print(failures[-1], flush=True)
                needless_aborts += sequence.needless_aborts
        for place in options.large:
            with contextlib.closing(Sequence(PLACES.index(place), redis_port, ports, sent)) as sequence:
                try:
                    sequence.run_large(place)
                except Difference as difference:
                    failures.append(f"large, {place}: " + "\n".join(line[:300] for line in str(difference).split("\n")))
                    print(failures[-1], flush=True)
    print(f"{needless_aborts} of {sent['WATCH']} watches aborted their transaction needlessly")
    if needless_aborts > math.ceil(NEEDLESS_ABORTS_MAX * sent["WATCH"]):
        failures.append("too many needless aborts")
    print(f"{options.seeds} seeds, {sent.total()} commands of {len(sent)} kinds, {len(failures)} failures")
    print(f"{rounded} seeds ended early because Redis rounded a sum")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
