"""The commands that the differential test sends to collections that are too large for one request.

One request deletes up to 20,000 entries, reads a page of up to 10,000 entries or 1 MiB, searches up to 4,096 elements
of a list, and returns up to 8 MiB of them. A copy writes 1,000 entries at a time.
"""

from collections.abc import Iterator
from dataclasses import dataclass

BATCHES = 20


@dataclass(frozen=True)
class Collection:
    """The key `@a` and its commands, in which `@` stands for a hash tag. `entry` is the form of entry number `{0}`."""

    add: str
    entry: str
    size: int
    commands: str

    def fill(self, key: str) -> Iterator[list[str]]:
        """Yields the commands that give `key` its entries."""
        batch = 1 if self.add == "XADD" else self.size // BATCHES
        for first in range(0, self.size, batch):
            yield [self.add, key, *" ".join(map(self.entry.format, range(first, first + batch))).split()]


COLLECTIONS = [
    Collection(
        "RPUSH",
        "{0}",
        6_000,
        "LLEN @a; LINDEX @a 5000; LPOS @a 5900; LPOS @a 5 RANK -1; LSET @a 5200 7; LINSERT @a BEFORE 5800 7; "
        "LREM @a 1 5990; LREM @a -1 3; LREM @a 0 7; LREM @a 0 absent; LMOVE @a @a LEFT RIGHT; LTRIM @a 1100 -1100; "
        "LPOP @a 1100; LMPOP 1 @a RIGHT COUNT 1100; RENAME @a @b; LRANGE @b 0 -1",
    ),
    Collection("RPUSH", "{0:0100000}", 100, "LRANGE @a 0 -1; LREM @a 0 absent; LTRIM @a 0 0; LLEN @a"),
    Collection(
        "XADD",
        "1-{0} f {0:0100000}",
        100,
        "XRANGE @a - +; XREVRANGE @a + - COUNT 95; XREAD STREAMS @a 1-2; XADD @a MAXLEN 3 2 f v; XLEN @a",
    ),
    Collection("SADD", "m{0}", 20_100, "SCARD @a; SMEMBERS @a; SMOVE @a @b m7; SDIFF @a @b; EXPIRE @a 9000; DEL @a"),
    Collection(
        "SADD",
        "{0:01000}",
        1_200,
        "SUNION @a @b; SUNIONSTORE @b @a; SINTER @a @b; SINTERCARD 2 @a @b; SDIFFSTORE @b @a @b; UNLINK @a @b",
    ),
    Collection("HSET", "f{0} {0:01000}", 1_200, "HLEN @a; HKEYS @a; HVALS @a; COPY @a @b; HGETALL @b; DEL @a @b"),
    Collection(
        "ZADD",
        "{0} m{0}",
        5_000,
        "ZCARD @a; ZRANGE @a 0 -1 WITHSCORES; ZREVRANGEBYSCORE @a +inf 100 LIMIT 4500 5; ZCOUNT @a 5 4900; "
        "ZRANK @a m4900; ZRANGESTORE @b @a 0 1100; ZDIFF 2 @a @b; ZREMRANGEBYRANK @a 100 1200; "
        "ZREMRANGEBYSCORE @a 2000 3100; ZPOPMIN @a 1100; ZUNIONSTORE @b 1 @a; ZRANGE @b 0 -1",
    ),
]
