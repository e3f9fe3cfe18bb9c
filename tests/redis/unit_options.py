"""Sends every command with every option, and prints each wrong result.

The commands take turns at the places where an option can stand. With `EVERY_PLACE=1`, each is sent in all of them.

The arguments are the addresses of n1 to n3, the part to run, the address of n4, and the command line with its options.
n1 and n4 share a zone, and the other two nodes have one each.
"""

import itertools
import os
import re
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import redis

N1, N2, N3, PART, N4, PROGRAM, *CONNECT = sys.argv[1:]
# `@name` is a key of its own for each run. These keys exist beforehand.
DATA = {
    "@text": "SET @text 1",
    "@timed": "SET @timed 1 EX 9000",
    "@set": "SADD @set a",
    "@hash": "HSET @hash a 1",
    "@zset": "ZADD @zset 1 a",
    "@list": "RPUSH @list a",
    "@hll": "PFADD @hll a",
    "@stream": "XADD @stream 1 a 1",
    "@grouped": "XADD @grouped 1 a 1",
}
# These commands give `@grouped` a group with a pending entry and a new one.
GROUP = ["XGROUP CREATE @grouped g 0", "XREADGROUP GROUP g c STREAMS @grouped >", "XADD @grouped 2 a 1"]
READS = {
    "GET MGET STRLEN BITCOUNT EXISTS TOUCH TYPE TTL PTTL EXPIRETIME PEXPIRETIME": "@text",
    "GETRANGE SUBSTR": "@text 0 1",
    "GETBIT BITPOS": "@text 1",
    "BITFIELD_RO": "@text GET u8 0",
    "SMEMBERS SCARD SRANDMEMBER SUNION SINTER SDIFF DUMP": "@set",
    "SISMEMBER SMISMEMBER SSCAN": "@set 0",
    "SINTERCARD": "1 @set",
    "HGETALL HLEN HKEYS HVALS HRANDFIELD": "@hash",
    "HGET HMGET HEXISTS HSTRLEN HSCAN": "@hash 0",
    "ZCARD ZRANDMEMBER": "@zset",
    "ZSCORE ZMSCORE ZRANK ZREVRANK ZSCAN": "@zset 0",
    "ZCOUNT ZRANGE ZREVRANGE ZRANGEBYSCORE": "@zset 0 1",
    "ZREVRANGEBYSCORE": "@zset 1 0",
    "ZLEXCOUNT ZRANGEBYLEX ZREVRANGEBYLEX": "@zset [a [a",
    "ZUNION ZINTER ZDIFF ZINTERCARD": "1 @zset",
    "LLEN": "@list",
    "LINDEX LPOS": "@list 0",
    "LRANGE": "@list 0 -1",
    "XLEN": "@stream",
    "XRANGE XREVRANGE": "@stream 1 1",
    "XREAD": "STREAMS @stream 0",
    "XINFO": "STREAM @stream",
    "XPENDING": "@grouped g",
    "PFCOUNT": "@hll",
    "TW.GET TW.FLAG": "@new",
    "MEMORY": "USAGE @set",
    "OBJECT": "ENCODING @text",
}
WRITES = {
    "SET SETNX MSET GETSET APPEND INCRBY DECRBY INCRBYFLOAT SADD LPUSH RPUSH PFADD TW.PUT": "@new 2",
    "INCR DECR": "@new",
    "SETEX PSETEX": "@new 900000 1",
    "SETRANGE SETBIT HSET HMSET HSETNX HINCRBY HINCRBYFLOAT ZADD ZINCRBY": "@new 1 1",
    "GETDEL DEL UNLINK": "@text",
    "GETEX": "@text EX 9000",
    "EXPIRE PEXPIRE EXPIREAT": "@text 4000000000",
    "PEXPIREAT": "@text 4000000000000",
    "PERSIST": "@timed",
    "BITFIELD": "@new SET u8 0 1",
    "BITOP": "OR @new @text",
    "RENAME RENAMENX COPY": "@set @new",
    "RESTORE": '@new 0 TWDUMP:1:d8a2755118c52883:{"key":"","set":["a"]}',
    "MOVE": "@text 1",
    "SREM": "@set a",
    "SPOP": "@set",
    "SMOVE": "@set @new a",
    "SUNIONSTORE SINTERSTORE SDIFFSTORE": "@new @set",
    "HDEL": "@hash a",
    "ZREM": "@zset a",
    "ZPOPMIN ZPOPMAX BZPOPMIN BZPOPMAX": "@zset 1",
    "ZMPOP": "1 @zset MIN",
    "BZMPOP": "1 1 @zset MIN",
    "ZREMRANGEBYRANK ZREMRANGEBYSCORE": "@zset 0 1",
    "ZREMRANGEBYLEX": "@zset - +",
    "ZUNIONSTORE ZINTERSTORE ZDIFFSTORE": "@new 1 @zset",
    "ZRANGESTORE": "@new @zset 0 1",
    "LPUSHX RPUSHX LPOP RPOP BLPOP BRPOP": "@list 1",
    "LSET": "@list 0 b",
    "LREM": "@list 0 a",
    "LTRIM": "@list 1 0",
    "LINSERT": "@list AFTER a b",
    "LMOVE": "@list @new LEFT LEFT",
    "BLMOVE": "@list @new LEFT LEFT 1",
    "RPOPLPUSH": "@list @new",
    "BRPOPLPUSH": "@list @new 1",
    "LMPOP": "1 @list LEFT",
    "BLMPOP": "1 1 @list LEFT",
    "XADD": "@new * a 1",
    "XDEL": "@stream 1",
    "XTRIM": "@stream MAXLEN 0",
    "XSETID": "@stream 2",
    "XGROUP": "CREATE @stream g 0",
    "XREADGROUP": "GROUP g c STREAMS @grouped >",
    "XACK": "@grouped g 1",
    "XCLAIM XAUTOCLAIM": "@grouped g d 0 1",
    "PFMERGE": "@new @hll",
    "TW.FLAG": "@new ON",
}
READS, WRITES = ([f"{name} {rest}" for names, rest in of.items() for name in names.split()] for of in (READS, WRITES))
SERIAL_ONLY = ["MSETNX @new 1", "SET @text 2 IFEQ 1"]
BLOCKING = "B[LRZ]"
WITHOUT_ID = rf"{BLOCKING}|BITFIELD|SETBIT|SETRANGE|L?MOVE|RPOPLPUSH|RENAME|RESTORE|Z\w+STORE"
SCANS = ["SCAN 0", "KEYS none", "DBSIZE", "RANDOMKEY", "FLUSHDB", "FLUSHALL", "TW.CHANGES 0"]
OTHER_EFFECTS = ["PUBLISH a b", "SPUBLISH a b", "SCRIPT LOAD return", "SCRIPT FLUSH", "ACL SETUSER a", "ACL DELUSER a"]
SCRIPT = "EVAL return(redis.call(unpack(ARGV))) 1 @new"
# The places for the prefix `{0}` of the command `{1}`.
PLACES = {
    "alone": ["{0} -- {1}"],
    "multi": ["{0} -- MULTI", "{1}", "EXEC"],
    "queued": ["MULTI", "{0} -- {1}", "EXEC"],
    "exec": ["MULTI", "{1}", "{0} -- EXEC"],
    "eval": ["{0} -- " + SCRIPT + " {1}"],
}
TURNS = itertools.count()


class Client:
    def __init__(self, address):
        host, port = address.rsplit(":", 1)
        self.connection = redis.Connection(host=host, port=port, protocol=2, socket_timeout=60, decode_responses=True)
        self.ask("TW.CONSISTENCY TIMEOUT 10000")

    def ask(self, *lines):
        """Sends a pipeline and returns its replies."""
        self.connection.send_packed_command(self.connection.pack_commands([line.split() for line in lines]))
        return [self.read() for _ in lines]

    def read(self):
        try:
            return readable(self.connection.read_response())
        except redis.ResponseError as error:
            return readable(error)

    def nodes(self, key):
        return [fields(node) for node in fields(self.ask(f"TW.WHERE {key}")[0])["nodes"]]


class Run:
    """One command in one place, with keys of its own."""

    def __init__(self, client, place, command):
        self.client, self.place, self.command = client, place, command
        self.stem = f"{TAG}{os.urandom(6).hex()}"

    def data(self):
        lines = [DATA[word] for word in self.command.split() if word in DATA]
        return [line.replace("@", self.stem) for line in lines + GROUP * ("@grouped" in self.command)]

    def send(self, prefix):
        lines = [line.format(prefix, self.command).replace("@", self.stem) for line in PLACES[self.place]]
        *_, self.reply, receipt = self.client.ask(*lines, "TW.RECEIPT")
        self.receipt = fields(receipt or [])
        return self

    def has_failed(self, pattern=""):
        return bool(re.search(f"Error\\(.*({pattern})", repr(self.reply)))


def readable(reply):
    if isinstance(reply, list):
        return [readable(element) for element in reply]
    return f"Error({reply})" if isinstance(reply, Exception) else reply


def fields(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def operate(line):
    subprocess.run([PROGRAM, *line.split(), *CONNECT], check=True, capture_output=True, timeout=60)


def find_tag(fits):
    """Returns a hash tag for which `fits` accepts the names of the owners."""
    client, tags = Client(N1), (f"{{{number}}}" for number in range(1000))
    return next(tag for tag in tags if fits([node["node"] for node in client.nodes(tag)[:3]]))


def new_id():
    return uuid.UUID(f"{time.time_ns() // 10**6:012x}7{uuid.uuid4().hex[13:]}")


def prepare(commands, places=PLACES):
    """Returns the runs of each place, whose keys exist by then."""
    groups, turn = [], next(TURNS)
    step = 1 if os.environ.get("EVERY_PLACE") or len(commands) < 10 else len(places)
    for at, place in enumerate(sorted(places)):
        client, share = Client(N1), commands[(at + turn) % step :: step]
        # A script stays in its database.
        groups.append([Run(client, place, it) for it in share if place != "eval" or not it.startswith("MOVE")])
        replies = client.ask(*(f"TW.WITH WRITE all -- {line}" for run in groups[-1] for line in run.data()))
        assert "Error" not in repr(replies), replies
    return groups


def check(groups, prefix, is_right):
    def check_group(runs):
        for run in runs:
            run.prefix = prefix.replace("ID", f"ID {new_id()}")
            if not is_right(run.send(run.prefix)):
                print(f"{prefix} -- {run.command} ({run.place}): {run.reply!r}, {run.receipt}\n", end="")

    with ThreadPoolExecutor(len(groups)) as threads:
        list(threads.map(check_group, groups))


def succeeds(commands, options, has_proof, places=PLACES):
    check(prepare(commands, places), f"TW.WITH {options}", lambda run: not run.has_failed() and has_proof(run))


def fails(commands, options, pattern, places=PLACES):
    check(prepare(commands, places), f"TW.WITH {options}", lambda run: run.has_failed(pattern))


def levels():
    tested = {command.split()[0].lower() for command in READS + WRITES + SERIAL_ONLY + SCANS} | {"tw.where", "lolwut"}
    for name, _, flags, *_ in Client(N1).ask("COMMAND")[0]:
        assert name in tested or name.startswith("eval") or not {"readonly", "write"} & set(flags), f"add {name}"

    def is_durable(run):
        # The receipt of several requests may be that of a read.
        fsyncs = sum(fields(ack)["fsynced"] for ack in run.receipt["acks"])
        return run.receipt["needed"] == 3 and (fsyncs >= 3 or run.receipt["requests"] > 1)

    succeeds(READS, "READ all", lambda run: run.receipt["needed"] == 3)
    succeeds(WRITES, "READ all WRITE all DURABLE all", is_durable)
    for option in ["WRITE all", "DURABLE one", "ZONES 2"]:
        succeeds(OTHER_EFFECTS, option, lambda run: True, ["alone"])
    for option in ["SERIAL yes", "MAXAGE 5", "SESSION new"]:
        fails(OTHER_EFFECTS, option, "does not apply", ["alone"])


def guarantees():
    succeeds(READS + WRITES + SERIAL_ONLY, "SERIAL yes", lambda run: "position" in run.receipt)
    succeeds(READS, "MAXAGE 500", lambda run: "age-ms" in run.receipt)
    fails(WRITES, "MAXAGE 500", "only to reads|previous errors", ["alone", "queued"])
    empty = Client(N1).ask("TW.WITH SESSION new -- MULTI", "EXEC")[1][1]
    succeeds(READS + WRITES, "SESSION new", lambda run: run.reply[1] != empty, PLACES.keys() - {"queued"})
    fails(READS + WRITES, "SESSION new", "previous errors", ["queued"])
    for option in ["SERIAL yes", "MAXAGE 5", "SESSION new"]:
        fails(SCANS, option, "cannot cover", ["alone"])


def retries():
    def takes_effect_once(run):
        keys = [word.replace("@", run.stem) for word in run.command.split() if word.startswith("@")]
        if run.has_failed():
            is_untouched = run.client.ask(f"EXISTS {' '.join(keys)}") == [len(run.data())]
            takes_none = run.place == "eval" or re.match(WITHOUT_ID, run.command)
            return takes_none and run.has_failed("operation ID|TW.ID") and is_untouched
        first = run.reply
        return run.send(run.prefix).reply == first and (run.receipt["duplicate"] or run.receipt["requests"] > 1)

    check(prepare(WRITES, PLACES.keys() - {"eval"}), "TW.ID", takes_effect_once)
    check(prepare(["INCR @new"], ["eval"]), "TW.ID", takes_effect_once)
    queueable = [command for command in OTHER_EFFECTS if not command.startswith("ACL")]
    runs = prepare(OTHER_EFFECTS, ["alone"]) + prepare(queueable, ["multi", "queued", "exec"])
    check(runs, "TW.ID", lambda run: not run.has_failed())
    for serial in ["auto", "yes"]:
        client, key = Client(N2), f"once:{new_id()}"
        lines = [f"TW.WITH SERIAL {serial} -- TW.ID {new_id()} -- MULTI", f"DEL {key}", *[f"RPUSH {key} a"] * 2, "EXEC"]
        replies = [client.ask(*lines)[-1], Client(N3).ask(*lines)[-1], *client.ask(f"LLEN {key}")]
        assert replies == [[0, 1, 2], [0, 1, 2], 2], replies


def own_writes():
    """n4 writes through n2, and would read from n1, which is in its zone and gets the writes late."""
    stem, client = "aged:" + find_tag(lambda owners: owners[0] == "n2" and "n1" in owners), Client(N4)
    operate("policy add --prefix aged: --max-age 60s")
    operate("faults delay n2 n1 150ms --one-way --for 120s")
    # The last two transactions hold no keys.
    for filler in [[], ["PING"] * 300, ["SCAN 0 COUNT 1"]]:
        until(lambda: fields(client.ask(f"EXISTS {stem}", "TW.RECEIPT")[1])["age-ms"] > 0)
        lines = [line.replace("@", f"{stem}{len(filler)}") for key in DATA for line in (DATA[key], f"EXISTS {key}")]
        replies = client.ask("MULTI", *lines, *filler, "EXEC")[-1][1 : len(lines) : 2]
        assert replies == [1] * len(DATA), (filler[:1], replies)
    operate("faults heal")


def timeouts():
    """Every command would succeed within the timeout of its connection. A blocking command has its own."""
    groups = prepare([command for command in READS + WRITES if not re.match(BLOCKING, command)])
    operate("faults delay n2,n3,n4 n1 200ms --one-way --for 120s")
    late = "TIMEOUT|NOREPLICAS|INCOMPLETE|OVERLOADED"
    # If n1 stalls for the whole delay, it still counts the answers that have arrived.
    check(groups, "TW.WITH TIMEOUT 5", lambda run: run.has_failed(late) or run.send(run.prefix).has_failed(late))
    operate("faults heal")


def cut():
    """n4 stands in for n3, so `all` is met unless the command asks for owners or zones."""
    operate("faults cut n3 n1,n2,n4 --for 120s")
    client = Client(N1)
    until(lambda: [node["node"] for node in client.nodes(TAG) if not node["up"]] == ["n3"])
    succeeds(["GET @text", "DEL @text"], "READ all WRITE all", lambda run: run.receipt["needed"] == 3)
    fails(READS, "READ all OWNERS yes", "NOREPLICAS")

    def is_refused(run):
        # A blocking command waits for its level, and then reports that it has taken nothing.
        has_waited = run.place == "alone" and re.match(BLOCKING, run.command) and run.reply is None
        return has_waited or run.has_failed("NOREPLICAS")

    for option in ["OWNERS yes", "ZONES 3"]:
        check(prepare(WRITES), f"TW.WITH WRITE all {option}", is_refused)
    fails(SCANS[:4], "READ all OWNERS yes", "NOREPLICAS", PLACES.keys() - {"eval"})
    succeeds(READS + WRITES, "READ all WRITE all OWNERS yes FALLBACK one", lambda run: run.receipt["degraded"])
    operate("faults heal")


def until(condition):
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end, "the condition was not met within a minute"
        time.sleep(0.05)


TAG = find_tag(lambda owners: owners[0] == "n1")
{part.__name__: part for part in (levels, guarantees, retries, own_writes, timeouts, cut)}[PART]()
