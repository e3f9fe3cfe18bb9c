//! The soak's access patterns. Each step of a pattern adds to a key's history and leaves its size unchanged.

use std::ops::Range;
use std::time::Duration;

use tidewater::data::id::{hash64, mix64};

/// The TTL of the keys that must outlive the longest run.
const LONG_TTL_S: u64 = 2 * 86_400;
/// The TTL of the keys that are left to expire.
pub(super) const SHORT_TTL: Duration = Duration::from_secs(1);
/// The window of a fixed-window limiter. At the default rate, the key expires between any two of its steps.
const WINDOW_MS: u64 = 5;
/// The most commands that a step has.
pub(super) const STEP_COMMANDS_MAX: u64 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    Limiter,
    CacheString,
    CacheHash,
    CacheSet,
    CacheExpiring,
    QueueSorted,
    QueueSet,
    QueueHash,
    Leaderboard,
    CounterTotal,
    CounterReset,
    CounterHash,
    CounterUnique,
    CounterWindow,
}

impl Pattern {
    pub(super) const ALL: [Self; 14] = [
        Self::Limiter,
        Self::CacheString,
        Self::CacheHash,
        Self::CacheSet,
        Self::CacheExpiring,
        Self::QueueSorted,
        Self::QueueSet,
        Self::QueueHash,
        Self::Leaderboard,
        Self::CounterTotal,
        Self::CounterReset,
        Self::CounterHash,
        Self::CounterUnique,
        Self::CounterWindow,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Limiter => "limiter",
            Self::CacheString => "cache-string",
            Self::CacheHash => "cache-hash",
            Self::CacheSet => "cache-set",
            Self::CacheExpiring => "cache-expiring",
            Self::QueueSorted => "queue-sorted",
            Self::QueueSet => "queue-set",
            Self::QueueHash => "queue-hash",
            Self::Leaderboard => "leaderboard",
            Self::CounterTotal => "counter-total",
            Self::CounterReset => "counter-reset",
            Self::CounterHash => "counter-hash",
            Self::CounterUnique => "counter-unique",
            Self::CounterWindow => "counter-window",
        }
    }

    /// Returns true if `word` is the name of this pattern or of its family, such as `cache`.
    pub(super) fn is_named(self, word: &str) -> bool {
        self.name() == word || self.name().split('-').next() == Some(word)
    }

    /// Most patterns have few keys, so that each key gets a long history within minutes.
    pub(super) fn key_count(self) -> usize {
        match self {
            Self::CacheString => 512,
            Self::CounterTotal => 64,
            _ => 8,
        }
    }
}

/// Builds a list of commands from format strings. Spaces separate a command's arguments.
macro_rules! commands {
    ($($text:literal),+ $(,)?) => { vec![$(format!($text)),+] };
}

/// One key of a pattern, and the position in its history.
pub(super) struct Key {
    pattern: Pattern,
    name: String,
    /// The bytes of a string or the entries of a collection.
    size: u64,
    steps: u64,
    /// True if a command failed, so that the key's content is unknown.
    pub(super) uncertain: bool,
}

impl Key {
    pub(super) fn new(pattern: Pattern, number: usize) -> Self {
        // Every eighth cache entry is large, because nodes store and cache large keys differently.
        let large = number % 8 == 7;
        let size = match pattern {
            Pattern::CacheString if large => 8_192,
            Pattern::CacheString => 512,
            Pattern::CacheHash | Pattern::CacheSet if large => 80,
            Pattern::CacheHash | Pattern::CacheSet | Pattern::CounterHash | Pattern::CounterUnique => 10,
            Pattern::QueueSorted | Pattern::QueueSet | Pattern::QueueHash | Pattern::Leaderboard => 100,
            Pattern::Limiter
            | Pattern::CounterTotal
            | Pattern::CounterReset
            | Pattern::CounterWindow
            | Pattern::CacheExpiring => 1,
        };
        Self { pattern, name: format!("{}:{number}", pattern.name()), size, steps: 0, uncertain: false }
    }

    /// Returns the commands that replace the key with the content that it should have after its steps so far.
    pub(super) fn refill(&self) -> Vec<String> {
        let Self { name: key, size, steps, .. } = self;
        let window = *steps..steps + size;
        let write = match self.pattern {
            Pattern::CacheExpiring | Pattern::CounterWindow => return Vec::new(),
            Pattern::CacheString => format!("SET {key} {} EX {LONG_TTL_S}", self.value(0, *size)),
            Pattern::CacheHash => format!("HSET {key} {}", list(0..*size, |n| format!("m{n} {}", self.value(n, 32)))),
            Pattern::CacheSet => format!("SADD {key} {}", self.members(*steps)),
            Pattern::Limiter | Pattern::QueueSorted | Pattern::Leaderboard => {
                format!("ZADD {key} {}", list(window, |n| format!("{n} m{n}")))
            }
            Pattern::QueueSet => format!("SADD {key} {}", list(window, |n| format!("m{n}"))),
            Pattern::QueueHash | Pattern::CounterHash => format!("HSET {key} {}", list(window, |n| format!("m{n} 1"))),
            Pattern::CounterTotal => format!("INCRBY {key} {}", steps + 1),
            Pattern::CounterReset => format!("INCR {key}"),
            Pattern::CounterUnique => format!("PFADD {key} {}", self.members(0)),
        };
        vec![format!("DEL {key}"), write]
    }

    /// Advances the key by one step, and returns the step's commands.
    pub(super) fn step(&mut self) -> Vec<String> {
        let (old, new) = (self.steps, self.steps + self.size);
        self.steps += 1;
        let (key, previous) = (&self.name, new - 1);
        let expire = format!("EXPIRE {key} {LONG_TTL_S}");
        let refill_and = |rest: Vec<String>| [self.refill(), rest].concat();
        match self.pattern {
            Pattern::CacheExpiring => self.expiring_key(),
            Pattern::CounterWindow => {
                vec!["MULTI".to_owned(), format!("INCR {key}"), format!("PEXPIRE {key} {WINDOW_MS}"), "EXEC".to_owned()]
            }
            _ if self.uncertain => self.refill(),
            Pattern::Limiter => vec![
                "MULTI".to_owned(),
                format!("ZREMRANGEBYSCORE {key} -inf {old}"),
                format!("ZADD {key} {new} m{new}"),
                format!("ZCARD {key}"),
                expire,
                "EXEC".to_owned(),
            ],
            Pattern::CacheString => refill_and(commands!["GET {key}"]),
            Pattern::CacheHash => refill_and(commands!["{expire}", "HGETALL {key}"]),
            Pattern::CacheSet => {
                let (removed, added) = (self.members(old), self.members(self.steps));
                commands!["SREM {key} {removed}", "SADD {key} {added}", "{expire}", "SMEMBERS {key}"]
            }
            Pattern::QueueSorted => commands!["ZADD {key} {new} m{new}", "ZPOPMIN {key}"],
            Pattern::QueueSet => commands!["SADD {key} m{new}", "SPOP {key}"],
            Pattern::QueueHash => commands!["HSET {key} m{new} 1", "HDEL {key} m{old}", "HLEN {key}"],
            Pattern::Leaderboard => {
                let surplus = self.size + 1;
                commands![
                    "ZINCRBY {key} {new} m{new}",
                    "ZINCRBY {key} 1 m{previous}",
                    "ZREMRANGEBYRANK {key} 0 -{surplus}",
                    "{expire}",
                    "ZREVRANGE {key} 0 9 WITHSCORES",
                ]
            }
            Pattern::CounterTotal => commands!["INCR {key}", "GET {key}"],
            Pattern::CounterReset => refill_and(commands!["{expire}", "GET {key}"]),
            Pattern::CounterHash => commands!["HINCRBY {key} m{new} 1", "HDEL {key} m{old}", "HGETALL {key}"],
            Pattern::CounterUnique => refill_and(commands!["{expire}", "PFCOUNT {key}"]),
        }
    }

    /// Returns a command that reads the key's size or count, and the right reply. Returns `None` for keys that expire.
    pub(super) fn check(&self) -> Option<(String, u64)> {
        let (command, expected) = match self.pattern {
            Pattern::CacheExpiring | Pattern::CounterWindow => return None,
            Pattern::CacheString => ("STRLEN", self.size),
            Pattern::CacheHash | Pattern::QueueHash | Pattern::CounterHash => ("HLEN", self.size),
            Pattern::CacheSet | Pattern::QueueSet => ("SCARD", self.size),
            Pattern::Limiter | Pattern::QueueSorted | Pattern::Leaderboard => ("ZCARD", self.size),
            Pattern::CounterTotal => ("GET", self.steps + 1),
            Pattern::CounterReset => ("GET", 1),
            Pattern::CounterUnique => ("PFCOUNT", self.size),
        };
        Some((format!("{command} {}", self.name), expected))
    }

    /// Writes a key with a new name and a short TTL. The type changes from step to step.
    fn expiring_key(&self) -> Vec<String> {
        let (key, value, ttl) = (format!("{}:{}", self.name, self.steps), self.value(0, 96), SHORT_TTL.as_secs());
        let write = match self.steps % 5 {
            0 => format!("SET {key} {value}"),
            1 => format!("HSET {key} field {value}"),
            2 => format!("SADD {key} {value}"),
            3 => format!("ZADD {key} 1 {value}"),
            _ => format!("INCR {key}"),
        };
        let mut commands = vec![write, format!("EXPIRE {key} {ttl}")];
        if self.uncertain {
            // The previous step may have left its key without a TTL.
            commands.push(format!("DEL {}:{}", self.name, self.steps - 1));
        }
        commands
    }

    /// Returns members that no other step uses.
    fn members(&self, step: u64) -> String {
        list(step * self.size..(step + 1) * self.size, |n| format!("m{n}"))
    }

    /// Returns random hexadecimal digits. `bytes` must be a multiple of 16.
    fn value(&self, entry: u64, bytes: u64) -> String {
        let seed = mix64(hash64(self.name.as_bytes()) ^ (self.steps << 16) ^ entry);
        (0..bytes / 16).map(|at| format!("{:016x}", mix64(seed ^ at))).collect::<Vec<_>>().concat()
    }
}

fn list(numbers: Range<u64>, entry: impl Fn(u64) -> String) -> String {
    numbers.map(entry).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_step_exceeds_the_shortest_turn() {
        for pattern in Pattern::ALL {
            assert!((1..=STEP_COMMANDS_MAX).contains(&(Key::new(pattern, 7).step().len() as u64)), "{pattern:?}");
        }
    }

    #[test]
    fn the_step_after_a_failure_restores_the_expected_content() {
        let mut key = Key::new(Pattern::CounterTotal, 0);
        key.step();
        key.uncertain = true;
        assert_eq!(key.step(), ["DEL counter-total:0", "INCRBY counter-total:0 3"]);
        assert_eq!(key.check(), Some(("GET counter-total:0".to_owned(), 3)));
    }
}
