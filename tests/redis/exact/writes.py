"""The writes of every data type, each with the command that creates its key.

The second run of each write gets a different reply, which shows that it has seen the first run.
"""

COUNTER, TEXT, SET, HASH = "INCRBY @ 10", "SET @ old", "SADD @ old", "HSET @ old 1"
SORTED, LIST, STREAM = "ZADD @ 1 old 2 older", "RPUSH @ old older", "XADD @ 1-1 f v"

# These writes create a missing key, and keep the TTL of an existing one.
ADDITIONS = [
    (COUNTER, "INCR @"),
    (COUNTER, "DECR @"),
    (COUNTER, "INCRBY @ 2"),
    (COUNTER, "DECRBY @ 2"),
    (COUNTER, "INCRBYFLOAT @ 0.5"),
    ("SET @ 10", "INCR @"),
    (TEXT, "APPEND @ x"),
    (SET, "SADD @ new"),
    (HASH, "HSET @ new 1"),
    (HASH, "HSETNX @ new 1"),
    (HASH, "HINCRBY @ new 1"),
    (HASH, "HINCRBYFLOAT @ new 0.5"),
    (SORTED, "ZADD @ 3 new"),
    (SORTED, "ZINCRBY @ 3 new"),
    (LIST, "LPUSH @ new"),
    (LIST, "RPUSH @ new"),
    (STREAM, "XADD @ 2-* f v"),
    ("PFADD @ old", "PFADD @ new"),
]
# These writes read their key in a request of their own, and run as one unit.
COMPUTED = [("SETBIT @ 0 1", "SETBIT @ 1 1"), ("SETBIT @ 0 1", "BITFIELD @ INCRBY u8 8 1")]
OTHERS = [
    (TEXT, "SET @ new GET"),
    (TEXT, "GETSET @ new"),
    (TEXT, "SET @:lock 1 NX"),
    (TEXT, "SETNX @:lock 1"),
    (TEXT, "GETDEL @"),
    (TEXT, "DEL @"),
    (TEXT, "EXPIRE @ 3600 NX"),
    ("SET @ old EX 3600", "PERSIST @"),
    (SET, "SREM @ old"),
    (SET, "SPOP @"),
    (HASH, "HDEL @ old"),
    (SORTED, "ZREM @ old"),
    (SORTED, "ZPOPMIN @"),
    (SORTED, "ZPOPMAX @"),
    (SORTED, "ZREMRANGEBYSCORE @ 1 1"),
    (SORTED, "ZREMRANGEBYRANK @ 0 -1"),
    (LIST, "LPOP @"),
    (LIST, "RPOP @"),
    (LIST, "LREM @ 0 old"),
    (LIST, "LINSERT @ AFTER old new"),
    (STREAM, "XDEL @ 1-1"),
    (STREAM, "XTRIM @ MAXLEN 0"),
    ("TW.FLAG @ OFF", "TW.FLAG @ ON"),
    ("TW.FLAG @ ON", "TW.FLAG @ OFF"),
]
WRITES = ADDITIONS + COMPUTED + OTHERS
