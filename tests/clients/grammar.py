"""The commands that the differential test sends, as templates.

In a template, `[a|b]` is an optional choice, `(a|b)` is a required one, `...` repeats the group before it, and `$name`
is a random entry of `WORDS`. Expiry times are either in the past or far in the future, so no key expires during a run.
"""

import re
from collections.abc import Container
from random import Random

KEYS = {"string": ["s1", "s2", "s3"], "set": ["t1", "t2", "t3"], "hash": ["h1", "h2"], "zset": ["z1", "z2"]}
# Two of the lists share a slot, because a unit within one slot runs differently.
KEYS["list"] = ["l1", "{l1}2", "l3"]
KEYS["stream"] = ["x1", "x2"]
ANY_KEY = [key for keys in KEYS.values() for key in keys]
WORDS = {
    **KEYS,
    "key": ANY_KEY,
    # In Redis a HyperLogLog is a string that string commands can read, so its keys stay apart from the others.
    "hll": ["p1", "p2", "p3"],
    "value": ["", "a", "hello world", "\x00\xff\r\n", "0", "7", "-12", "1.5", "007", "9223372036854775806"],
    "member": ["", "a", "b", "c", "d", "e", "10", "\xfe"],
    "integer": ["0", "1", "-1", "5", "-40", "1000"],
    "float": ["0", "1", "-2", "0.5", "-1.25", "1e3"],
    "score": ["0", "1", "2", "-2", "0.5", "1e3", "inf", "-inf"],
    "bound": ["-inf", "+inf", "0", "(0", "1", "(2", "1000"],
    "lex": ["-", "+", "[a", "(a", "[c", "(d"],
    "index": ["0", "1", "2", "-1", "-2", "5", "-100", "100"],
    "count": ["0", "1", "2", "10"],
    "offset": ["0", "1", "4", "20"],
    "seconds": ["10000", "20000", "30000"],
    "ms": ["15000000", "25000000"],
    "time": ["1", "4000000000", "4100000000"],
    "time_ms": ["1", "4050000000000", "4150000000000"],
    "db": ["0", "0", "1", "15"],
    "pattern": ["*", "s*", "?1", "[ab]", "[^t]2", "nothing"],
    "channel": ["a", "b", "s1", "t2"],
    "element": ["", "a", "a", "b", "\x00\xff"],
    "end": ["LEFT", "RIGHT"],
    "timeout": ["0.002", "0.005"],
    # An automatic ID depends on the server, so entries get theirs within a given millisecond.
    "new_id": ["5-*"] * 8 + ["0-0", "0-*", "3", "5-4"],
    "id": ["0", "3", "5", "5-1", "5-2", "5-3", "5-4", "5-6"],
    "low_id": ["-", "-", "5", "(5-1", "5-3", "+"],
    "high_id": ["+", "+", "5", "(5-4", "5-2", "(0-0"],
    "start": ["0", "0", "5-1", "$"],
    "cursor": [">", ">", ">", "0", "5-1"],
    "group": ["g", "g", "g", "h"],
    "consumer": ["ada", "bob"],
    "idle": ["0", "0", "0", "9000000"],
    "bit": ["0", "1", "7", "8", "13", "100"],
    "field": ["u1", "u4", "i5", "u8", "i8", "u16", "i32", "u63", "i64"],
    "field_offset": ["0", "3", "17", "#0", "#2"],
    "amount": ["0", "1", "-1", "100", "-200", "70000", "4000000000000000000"],
    "weight": ["0", "1", "2", "-1", "0.5"],
    "number": ["0", "1", "-1", "-33", "127", "128", "255", "-129", "65536", "2147483648", "-4294967297", "1.5"],
    "format": ["b", "B", ">h", "<H", ">i3", "I4", ">l", "<d", ">f", "!4xi4", "s", "c1"],
    "bit_function": "tobit tohex bnot band bor bxor lshift rshift arshift rol ror bswap".split(),
    "two_key_script": [
        "local v = redis.call('LPOP', KEYS[1]) if v then redis.call('RPUSH', KEYS[2], v) end return v",
        "return {redis.call('LPUSH', KEYS[1], ARGV[1]), redis.call('RPOPLPUSH', KEYS[1], KEYS[2])}",
        "return {redis.call('DEL', KEYS[1]), redis.call('EXISTS', KEYS[1], KEYS[2])}",
        "redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('TYPE', KEYS[2])",
        "return redis.call('LMPOP', 2, KEYS[1], KEYS[2], 'LEFT')",
        "return {redis.call('LLEN', KEYS[1]), redis.call('SADD', 't' .. 1, ARGV[1])}",
    ],
    "keyless_script": [
        "return {redis.call('RPUSH', ARGV[1], 'a', 'b'), redis.call('LRANGE', ARGV[1], 0, -1)}",
        "return redis.call('ZUNIONSTORE', 'z1', 2, 'z2', ARGV[1])",
    ],
    "bit_script": ["return bit[ARGV[1]](tonumber(ARGV[2]), tonumber(ARGV[3]))"],
    "struct_script": [
        "local s = struct.pack(ARGV[1], ARGV[2]) local v, at = struct.unpack(ARGV[1], s) return {s, tostring(v), at}",
    ],
    "msgpack_script": [
        "return cmsgpack.pack(tonumber(ARGV[1]), ARGV[2], {1, {true, false}}, {a = ARGV[2]}, {}, nil)",
        "local n, t = cmsgpack.unpack(cmsgpack.pack(tonumber(ARGV[1]), {k = {ARGV[2]}})) return {tostring(n), t.k}",
        "return {cmsgpack.unpack_one(cmsgpack.pack(string.rep(ARGV[2], 30), ARGV[1]))}",
        "return {cmsgpack.unpack_limit(cmsgpack.pack(ARGV[1], ARGV[2], 3), 2)}",
    ],
    "script": [
        "return redis.call('INCRBY', KEYS[1], ARGV[1])",
        "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
        "return {redis.pcall('SADD', KEYS[1], ARGV[1]), redis.call('TYPE', KEYS[1]), 3.9, true, false, 'x'}",
        "return cjson.encode(cjson.decode('[1,\"' .. #ARGV[1] .. '\"]'))",
        "return redis.call('HGET', KEYS[1], 'a') or redis.status_reply('NONE')",
        "return redis.error_reply('MINE failed')",
    ],
}
# Arguments that replace a valid one now and then, to compare the errors.
JUNK = ["x", "", "0", "-1", "1.5x", "9223372036854775807", "9223372036854775808"]

EXPIRY = "EX $seconds|PX $ms|EXAT $time|PXAT $time_ms"
LIMIT = "[LIMIT $count $index]"
ZSETS = "(1 $zset|2 $zset $zset|3 $zset $set $zset)"
WEIGHTED_ZSETS = "(1 $zset|2 $zset $set|2 $zset $zset|2 $zset $zset WEIGHTS $weight $weight)"
AGGREGATE = "[AGGREGATE SUM|AGGREGATE MIN|AGGREGATE MAX]"
FIELD = "$field $field_offset"
TRIM = "MAXLEN $count|MAXLEN = 10|MAXLEN ~ $count|MAXLEN ~ 10 LIMIT 5|MAXLEN 1 LIMIT 5|MINID $id"
STREAM_TEMPLATES = {
    "XADD": f"($stream|ungrouped) [NOMKSTREAM] [{TRIM}] $new_id ($member $value)...",
    "XADD XADD XADD": "$stream $new_id $member $value",
    "XLEN": "$stream",
    "XRANGE": "$stream $low_id $high_id [COUNT $count]",
    "XREVRANGE": "$stream $high_id $low_id [COUNT $count]",
    "XREAD": "[COUNT $count] [BLOCK 2] STREAMS ($stream $start|$stream $stream $start $start)",
    "XDEL": "($stream|ungrouped) ($id)...",
    "XTRIM": f"$stream ({TRIM})",
    # If the last ID falls behind a group, only Tidewater delivers the next entries.
    "XSETID": "ungrouped $id [ENTRIESADDED $count] [MAXDELETEDID $id]",
    "XGROUP XGROUP": "CREATE $stream $group $start [MKSTREAM] [ENTRIESREAD $count]",
    "XGROUP": "(SETID $stream $group $start|DESTROY $stream $group|CREATECONSUMER $stream $group eve"
    "|DELCONSUMER $stream $group $consumer)",
    "XREADGROUP XREADGROUP": "GROUP $group $consumer [COUNT $count] [BLOCK 2|NOACK] STREAMS "
    "($stream $cursor|x1 x2 $cursor $cursor)",
    "XACK": "$stream $group ($id)...",
    "XPENDING": "$stream $group [$low_id $high_id $count|- + 10 $consumer|IDLE $idle - + 10]",
    "XCLAIM": "$stream $group $consumer $idle ($id)... [FORCE|IDLE 5 FORCE|JUSTID|RETRYCOUNT 3 JUSTID]",
    "XAUTOCLAIM": "$stream $group $consumer $idle $low_id [COUNT $count] [JUSTID]",
    "XINFO": "(STREAM $stream|STREAM ungrouped|GROUPS $stream|CONSUMERS $stream $group)",
}
TEMPLATES = {
    **STREAM_TEMPLATES,
    "GET STRLEN GETDEL INCR DECR": "$string",
    "SET": f"$string $value [NX|XX] [GET] [{EXPIRY}|KEEPTTL]",
    "SETNX GETSET APPEND": "$string $value",
    "SETEX": "$string $seconds $value",
    "PSETEX": "$string $ms $value",
    "GETEX": f"$string [{EXPIRY}|PERSIST]",
    "GETRANGE SUBSTR": "$string $index $index",
    "SETRANGE": "$string $offset $value",
    "MGET": "($string)...",
    "MSET": "($string $value)...",
    "MSETNX": "s1 $value [{s1}2 $value]",
    "INCRBY DECRBY": "$string $integer",
    "INCRBYFLOAT": "$string $float",
    "SADD SREM SMISMEMBER": "$set ($member)...",
    "SMEMBERS SCARD": "$set",
    "SISMEMBER": "$set $member",
    "SPOP": "$set [$count]",
    "SRANDMEMBER": "$set [$index]",
    "SSCAN": "$set 0 [MATCH $pattern] [COUNT 2]",
    "SUNION SINTER SDIFF": "($set)...",
    "SUNIONSTORE SINTERSTORE SDIFFSTORE": "$set ($set)...",
    "SINTERCARD": "(1 $set|2 $set $set) [LIMIT $count]",
    "SMOVE": "$set $set $member",
    "HSET HMSET": "$hash ($member $value)...",
    "HSETNX": "$hash $member $value",
    "HGET HEXISTS HSTRLEN": "$hash $member",
    "HMGET HDEL": "$hash ($member)...",
    "HGETALL HLEN HKEYS HVALS": "$hash",
    "HINCRBY": "$hash $member $integer",
    "HINCRBYFLOAT": "$hash $member $float",
    "HSCAN": "$hash 0 [MATCH $pattern] [COUNT 2]",
    "HRANDFIELD": "$hash [$index|$index WITHVALUES]",
    "ZADD": "$zset [NX|XX] [GT|LT] [CH] (INCR $score $member|$score $member|$score $member $score $member)",
    "ZINCRBY": "$zset $score $member",
    "ZREM ZMSCORE": "$zset ($member)...",
    "ZSCORE ZRANK ZREVRANK": "$zset $member",
    "ZCARD": "$zset",
    "ZCOUNT ZREMRANGEBYSCORE": "$zset $bound $bound",
    "ZREMRANGEBYRANK": "$zset $index $index",
    "ZRANGE": f"$zset ($index $index|$bound $bound BYSCORE) [REV] {LIMIT} [WITHSCORES]",
    "ZREVRANGE": "$zset $index $index [WITHSCORES]",
    "ZRANGEBYSCORE ZREVRANGEBYSCORE": f"$zset $bound $bound [WITHSCORES] {LIMIT}",
    # Ranges of members are defined only if all scores are equal.
    "ZADD ZADD": "lex (0 $member)...",
    "ZRANGEBYLEX ZREVRANGEBYLEX": f"lex $lex $lex {LIMIT}",
    "ZLEXCOUNT ZREMRANGEBYLEX": "lex $lex $lex",
    "ZPOPMIN ZPOPMAX": "$zset [$count]",
    "ZMPOP": "(1 $zset|2 $zset $zset) (MIN|MAX) [COUNT $count]",
    "BZPOPMIN BZPOPMAX": "($zset)... $timeout",
    "BZMPOP": "$timeout (1 $zset|2 $zset $zset) (MIN|MAX) [COUNT $count]",
    "ZUNION ZINTER": f"{WEIGHTED_ZSETS} {AGGREGATE} [WITHSCORES]",
    "ZUNIONSTORE ZINTERSTORE": f"$zset {WEIGHTED_ZSETS} {AGGREGATE}",
    "ZDIFF": f"{ZSETS} [WITHSCORES]",
    "ZDIFFSTORE": f"$zset {ZSETS}",
    "ZINTERCARD": f"{ZSETS} [LIMIT $count]",
    "ZRANGESTORE": f"$zset ($zset $index $index|$zset $bound $bound BYSCORE|lex $lex $lex BYLEX) [REV] {LIMIT}",
    "ZRANDMEMBER": "$zset [$index|$index WITHSCORES]",
    "ZSCAN": "$zset 0 [MATCH $pattern] [COUNT 2]",
    "LPUSH RPUSH LPUSHX RPUSHX": "$list ($element)...",
    "LPOP RPOP": "$list [$count]",
    "LLEN": "$list",
    "LRANGE LTRIM": "$list $index $index",
    "LINDEX": "$list $index",
    "LSET LREM": "$list $index $element",
    "LINSERT": "$list (BEFORE|AFTER) $element $element",
    "LPOS": "$list $element [RANK $index] [COUNT $count] [MAXLEN $count]",
    "LMOVE": "$list $list $end $end",
    "RPOPLPUSH": "$list $list",
    "LMPOP": "(1 $list|2 $list $list) $end [COUNT $count]",
    "BLPOP BRPOP": "($list)... $timeout",
    "BLMOVE": "$list $list $end $end $timeout",
    "BRPOPLPUSH": "$list $list $timeout",
    "BLMPOP": "$timeout (1 $list|2 $list $list) $end [COUNT $count]",
    "SETBIT": "$string $bit (0|1)",
    "GETBIT": "$string $bit",
    "BITCOUNT": "$string [$index $index|$index $index BYTE|$index $index BIT]",
    "BITPOS": "$string (0|1) [$index|$index $index|$index $index BYTE|$index $index BIT]",
    "BITOP": "(AND|OR|XOR|NOT) $string ($string)...",
    "BITFIELD": "$string [OVERFLOW WRAP|OVERFLOW SAT|OVERFLOW FAIL] "
    f"[GET {FIELD}|SET {FIELD} $amount|INCRBY {FIELD} $amount]...",
    "BITFIELD_RO": f"$string [GET {FIELD}]...",
    "PFADD": "$hll [$member]...",
    "PFCOUNT PFMERGE": "($hll)...",
    "DEL UNLINK EXISTS TOUCH": "($key|$key|$hll)...",
    "TYPE PERSIST TTL PTTL EXPIRETIME PEXPIRETIME": "($key|$key|$key|$hll)",
    "EXPIRE": "($key|$key|$hll) $seconds [NX|XX]",
    "PEXPIRE": "$key $ms [NX|XX]",
    "EXPIREAT": "$key $time [NX|XX] [GT|LT]",
    "PEXPIREAT": "$key $time_ms [NX|XX] [GT|LT]",
    "RENAME RENAMENX": "($key $key|$key $key|$hll $hll)",
    "COPY": "($key $key|$key $key|$hll $hll) [DB $db] [REPLACE]",
    "MOVE": "$key $db",
    "SELECT": "$db",
    "ECHO": "$value",
    "PING": "[$value]",
    "EVAL EVAL_RO EVALSHA EVALSHA_RO": "$script 1 $key $integer",
    "EVAL EVAL": "($two_key_script 2 $list $list $member|$keyless_script 0 $key)",
    "EVAL EVAL_RO": "($bit_script 0 $bit_function $number $number|$struct_script 0 $format $number"
    "|$msgpack_script 0 $number $value)",
    "SCRIPT": "LOAD $script",
    "PUBLISH SPUBLISH": "$channel $value",
    "PUBSUB": "(CHANNELS|CHANNELS $pattern|NUMSUB $channel $channel|NUMPAT|SHARDCHANNELS|SHARDNUMSUB $channel)",
    "SUBSCRIBE": "($channel)...",
    "PSUBSCRIBE": "($pattern)...",
    "SSUBSCRIBE": "$channel",
    "UNSUBSCRIBE SUNSUBSCRIBE": "[$channel]",
    "PUNSUBSCRIBE": "[$pattern]",
}
# These commands visit every partition, so they are sent less often.
RARE_TEMPLATES = {
    "SCAN": "0 [MATCH $pattern] [COUNT 2] [TYPE set|TYPE hash|TYPE string|TYPE zset|TYPE list|TYPE stream]",
    "KEYS": "$pattern",
    "DBSIZE RANDOMKEY": "",
    "FLUSHDB FLUSHALL": "[SYNC|ASYNC]",
}
# The differential test composes these itself.
TRANSACTION_COMMANDS = {"MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH"}
# Commands that wait for the empty key `awaited`, by the commands that end their wait.
WAITS = {
    "(LPUSH|RPUSH) awaited ($element)...": "(BLPOP absent awaited 0|BRPOP awaited 0|BRPOPLPUSH awaited awaited 0"
    "|BLMOVE awaited moved $end $end 0|BLMPOP 0 2 absent awaited $end COUNT 2)",
    "XADD awaited 5-* $member $value": "XREAD BLOCK 0 STREAMS absent awaited $start 0",
    "ZADD awaited ($score $member)...": "(BZPOPMIN absent awaited 0|BZPOPMAX awaited 0|BZMPOP 0 1 awaited MIN COUNT 2)",
}
# The replies of these commands describe the server, the connection or a value's encoding, so they differ by design.
NOT_COMPARED = {
    *"ACL ASKING AUTH CLIENT CLUSTER COMMAND CONFIG HELLO INFO LOLWUT OBJECT QUIT READONLY READWRITE RESET".split(),
    *"DUMP MEMORY RESTORE ROLE SENTINEL SLOWLOG TIME WAIT".split(),
}


def choices(templates: dict[str, str]) -> list[tuple[str, str]]:
    return [(name, template) for names, template in templates.items() for name in names.split()]


COMMON, RARE, STREAMS = choices(TEMPLATES), choices(RARE_TEMPLATES), choices(STREAM_TEMPLATES)
# Commands that add data are listed again, so that most keys exist most of the time.
ADDING = {"SET", "SADD", "HSET", "ZADD", "PFADD", "LPUSH", "RPUSH"}
WEIGHTED = COMMON + [choice for choice in COMMON if choice[0] in ADDING] * 4
GENERATED = {name for name, _ in COMMON + RARE} | TRANSACTION_COMMANDS


def expand(template: str, random: Random) -> list[str]:
    def group(match: re.Match[str]) -> str:
        bracket, alternatives, repeats = match.groups()
        count = random.randint(0 if bracket == "[" else 1, 3 if repeats else 1)
        return " ".join(random.choice(alternatives.split("|")) for _ in range(count))

    def word(token: str) -> str:
        if not token.startswith("$"):
            return token
        # Now and then a command gets a key of another type.
        is_stray = token[1:] in KEYS and random.random() < 0.1
        return random.choice(ANY_KEY if is_stray else WORDS[token[1:]])

    return [word(token) for token in re.sub(r"([\[(])(.*?)[\])](\.\.\.)?", group, template).split()]


def command(random: Random, always_valid: Container[str] = (), among: list[tuple[str, str]] = WEIGHTED) -> list[str]:
    """Returns a random command. Unless it is `always_valid`, its last argument may be wrong, missing or surplus."""
    name, template = random.choice(RARE if random.random() < 0.01 else among)
    arguments = expand(template, random)
    # Only the cursor 0 means the same to both servers.
    ends_with_cursor = name.endswith("SCAN") and len(arguments) <= 2
    is_fixed = name in always_valid or ends_with_cursor or "lex" in arguments or re.search("hll|script", template)
    if random.random() < 1 / 12 and not is_fixed:
        kept = arguments[: len(arguments) - random.randint(0, 1)]
        arguments = kept + random.choice([[], [random.choice(JUNK)], [random.choice(JUNK)]])
        if template.endswith("$timeout") and arguments[-1] == "0":
            # This timeout would wait forever.
            arguments.pop()
    return [name, *arguments]
