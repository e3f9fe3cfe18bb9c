//! The commands of each data type.

use super::trial::Expectation;

pub struct Type {
    /// Creates the key, with the entry `old` if the type has named entries.
    pub create: &'static str,
    /// Each of these writes a fresh value, whether or not the key exists.
    pub writes: &'static [&'static str],
    /// Each of these writes the fresh value only after `create`.
    pub updates: &'static [&'static str],
    /// Each of these removes the fresh value.
    pub removals: &'static [&'static str],
    pub read: &'static str,
    /// The endings by which an item in the reply to `read` shows that one write has taken effect once.
    endings: &'static [&'static str],
}

impl Type {
    pub fn count_fresh(&self, reply: &[String]) -> usize {
        reply.iter().filter(|item| self.endings.iter().any(|ending| item.ends_with(ending))).count()
    }

    pub fn expect_fresh(&'static self, count: usize) -> Expectation {
        Expectation::new(self.read, move |reply| self.count_fresh(reply) == count)
    }

    pub fn writes_to(&self, key_exists: bool) -> impl Iterator<Item = &'static str> {
        self.writes.iter().chain(self.updates.iter().filter(move |_| key_exists)).copied()
    }
}

pub static TYPES: [Type; 11] = [
    Type {
        create: "SET @ old",
        writes: &["SET @ fresh", "SET @ fresh KEEPTTL", "APPEND @ fresh"],
        updates: &[],
        removals: &["GETDEL @"],
        read: "GET @",
        endings: &["fresh"],
    },
    Type {
        create: "INCR @",
        writes: &["INCRBY @ 700"],
        updates: &[],
        removals: &["SET @ 0"],
        read: "GET @",
        endings: &["700", "701"],
    },
    Type {
        create: "SADD @ old",
        writes: &["SADD @ fresh"],
        updates: &[],
        removals: &["SREM @ fresh", "SPOP @ 9", "SMOVE @ @:moved fresh"],
        read: "SMEMBERS @",
        endings: &["fresh"],
    },
    Type {
        create: "HSET @ old 1",
        writes: &["HSET @ fresh 1", "HSETNX @ fresh 1"],
        updates: &[],
        removals: &["HDEL @ fresh"],
        read: "HKEYS @",
        endings: &["fresh"],
    },
    Type {
        create: "HSET @ old 1",
        writes: &["HINCRBY @ count 700"],
        updates: &[],
        removals: &["HDEL @ count"],
        read: "HGETALL @",
        endings: &["700"],
    },
    Type {
        create: "ZADD @ 1 old",
        writes: &["ZADD @ 2 fresh"],
        updates: &[],
        removals: &["ZREM @ fresh", "ZREMRANGEBYSCORE @ 2 2", "ZREMRANGEBYRANK @ 1 1", "ZPOPMAX @ 9"],
        read: "ZRANGE @ 0 -1",
        endings: &["fresh"],
    },
    Type {
        create: "ZADD @ 1 old",
        writes: &["ZINCRBY @ 700 count"],
        updates: &[],
        removals: &["ZREM @ count"],
        read: "ZRANGE @ 0 -1 WITHSCORES",
        endings: &["700"],
    },
    Type {
        create: "RPUSH @ old",
        writes: &["RPUSH @ fresh", "LPUSH @ fresh"],
        updates: &["LINSERT @ AFTER old fresh", "LSET @ 0 fresh"],
        removals: &["LREM @ 0 fresh", "LTRIM @ 1 0", "RPOP @ 9"],
        read: "LRANGE @ 0 -1",
        endings: &["fresh"],
    },
    Type {
        create: "PFADD @ old",
        writes: &["PFADD @ a b c"],
        updates: &[],
        removals: &["UNLINK @"],
        read: "PFCOUNT @",
        endings: &[":3", ":4"],
    },
    Type {
        create: "TW.PUT @ old",
        writes: &["TW.PUT @ fresh"],
        updates: &[],
        removals: &["UNLINK @"],
        read: "TW.GET @",
        endings: &["fresh"],
    },
    Type {
        create: "TW.FLAG @ ON",
        writes: &["TW.FLAG @ ON"],
        updates: &[],
        removals: &["TW.FLAG @ OFF"],
        read: "TW.FLAG @",
        endings: &[":1"],
    },
];
