//! The commands and working sets of the comparison.

use std::sync::LazyLock;

use crate::tools::pipeline::words;

const VALUE_BYTES: usize = 100;
const LARGE_VALUE_BYTES: usize = 10 << 10;
const PIPELINE: u64 = 16;
/// The number of keys of an `MGET` or `MSET`, and of entries in the reply to `HGETALL` or `ZRANGE`.
const FEW: u64 = 10;
/// The number of entries in a list, sorted set or stream that is read, and the most in a collection that is written.
const MANY: u64 = 100;
const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) \
    if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return n";

static NOISE: LazyLock<String> = LazyLock::new(|| {
    crate::each::noise("value", LARGE_VALUE_BYTES).into_iter().map(|byte| char::from(b'a' + byte % 26)).collect()
});

/// The words of one command.
pub(super) type Words = Vec<String>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Verb {
    Get,
    Set,
    SetWithTtl,
    Increment,
    HashSet,
    SetAdd,
    SortedAdd,
    Push,
    Pop,
    ListRange,
    SortedRange,
    HashAll,
    GetMany,
    SetMany,
    Transaction,
    Limiter,
    GetLarge,
    SetLarge,
    StreamAdd,
    StreamRange,
    GroupRead,
}

impl Verb {
    fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Set => "SET",
            Self::SetWithTtl => "SET EX",
            Self::Increment => "INCR",
            Self::HashSet => "HSET",
            Self::SetAdd => "SADD",
            Self::SortedAdd => "ZADD",
            Self::Push => "LPUSH",
            Self::Pop => "LPOP",
            Self::ListRange => "LRANGE of 100",
            Self::SortedRange => "ZRANGE of 10",
            Self::HashAll => "HGETALL of 10",
            Self::GetMany => "MGET of 10",
            Self::SetMany => "MSET of 10",
            Self::Transaction => "MULTI",
            Self::Limiter => "limiter script",
            Self::GetLarge => "GET of 10 KiB",
            Self::SetLarge => "SET of 10 KiB",
            Self::StreamAdd => "XADD",
            Self::StreamRange => "XRANGE of 100",
            Self::GroupRead => "XREADGROUP",
        }
    }

    pub(super) fn is_read(self) -> bool {
        use Verb::{Get, GetLarge, GetMany, HashAll, ListRange, SortedRange, StreamRange};
        matches!(self, Get | ListRange | SortedRange | HashAll | GetMany | GetLarge | StreamRange)
    }

    /// Returns true if every run has keys of its own, so that all runs add or remove the same share of entries.
    pub(super) fn has_keys_per_run(self) -> bool {
        matches!(self, Self::HashSet | Self::SetAdd | Self::SortedAdd | Self::Push | Self::StreamAdd) || self.consumes()
    }

    /// Returns true if each call needs an entry of its own.
    pub(super) fn consumes(self) -> bool {
        matches!(self, Self::Pop | Self::GroupRead)
    }

    /// The number of the working set's entries that one key, or one group of keys, stands for.
    fn entries_per_key(self) -> u64 {
        match self {
            Self::Get | Self::Set | Self::SetWithTtl | Self::Increment | Self::Transaction | Self::Limiter => 1,
            Self::HashAll | Self::GetMany | Self::SetMany => FEW,
            _ => MANY,
        }
    }
}

/// One command or transaction, with the key that determines its server.
pub(super) struct Call {
    pub(super) key: String,
    pub(super) commands: Vec<Words>,
}

#[derive(Clone, Copy)]
pub(super) struct Case {
    pub(super) verb: Verb,
    /// The number of commands that a connection sends before it reads their replies.
    pub(super) depth: u64,
    /// The number of keys, or of entries in all collections, in the whole system.
    pub(super) entries: u64,
    working_set: &'static str,
}

impl Case {
    /// Returns the cases whose name contains `only`, or else the default cases.
    pub(super) fn select(only: Option<&str>, entries: u64) -> Vec<Self> {
        use Verb::*;
        let cached = |depth| move |verb| Self { verb, depth, entries, working_set: "cached" };
        let mut cases = [Get, Set, Increment, HashSet, SetAdd, SortedAdd, Push, Pop].map(cached(1)).to_vec();
        cases.extend([ListRange, SortedRange, HashAll, GetMany, SetMany, Transaction, Limiter].map(cached(1)));
        cases.extend([StreamAdd, StreamRange, GroupRead, GetLarge, SetLarge].map(cached(1)));
        cases.extend([Get, Set].map(cached(PIPELINE)));
        let Some(only) = only else { return cases };
        cases.extend([cached(1)(SetWithTtl), cached(PIPELINE)(Increment)]);
        let uncached: Vec<_> =
            cases.iter().map(|case| Self { entries: entries * 7, working_set: "uncached", ..*case }).collect();
        cases.extend(uncached);
        cases.push(Self { verb: Increment, depth: PIPELINE, entries: 1, working_set: "one key" });
        cases.retain(|case| case.name().contains(only));
        cases
    }

    pub(super) fn name(self) -> String {
        let pipelined = if self.depth > 1 { format!(" by {}", self.depth) } else { String::new() };
        format!("{}{pipelined}, {}", self.verb.name(), self.working_set)
    }

    /// The number of calls in a run. Cheap calls come more often, to keep the CPU time well above the kernel's resolution.
    pub(super) fn requests(self, base: u64) -> u64 {
        match self.verb {
            Verb::ListRange | Verb::StreamRange | Verb::SetMany | Verb::SetLarge => base / 4,
            verb => (base << (u32::from(verb == Verb::Get) + u32::from(self.depth > 1))).next_multiple_of(self.depth),
        }
    }

    /// The pipeline depth of calls that are not measured. Deep pipelines of whole collections would outlast the servers' timeout.
    pub(super) fn preload_depth(self) -> u64 {
        if self.verb.has_keys_per_run() { PIPELINE } else { PIPELINE.div_ceil(self.verb.entries_per_key()) }
    }

    pub(super) fn key_count(self) -> u64 {
        self.entries.div_ceil(self.verb.entries_per_key())
    }

    /// Returns the call that a run makes for the entry `number`. No hash tag is shared between calls, so the keys spread
    /// over all slots.
    pub(super) fn call(self, run: u64, number: u64) -> Call {
        let (at, value) = (format!("{:012}", number % self.key_count()), &NOISE[..VALUE_BYTES]);
        let key = match self.verb {
            Verb::Get | Verb::Set => format!("key:{at}"),
            Verb::GetMany | Verb::SetMany => format!("{{group:{at}}}"),
            Verb::GetLarge | Verb::SetLarge => format!("large:{at}"),
            verb if verb.has_keys_per_run() => format!("{verb:?}:{run}:{at}"),
            verb => format!("{verb:?}:{at}"),
        };
        let text = match self.verb {
            Verb::Get | Verb::GetLarge => format!("GET {key}"),
            Verb::Set => format!("SET {key} {value}"),
            Verb::SetLarge => format!("SET {key} {}", *NOISE),
            Verb::SetWithTtl => format!("SET {key} {value} EX 86400"),
            Verb::Increment => format!("INCR {key}"),
            Verb::HashSet => format!("HSET {key} element:{number:012} {value}"),
            Verb::SetAdd => format!("SADD {key} element:{number:012}"),
            Verb::SortedAdd => format!("ZADD {key} {number} element:{number:012}"),
            Verb::Push => format!("LPUSH {key} {value}"),
            Verb::Pop => format!("LPOP {key}"),
            Verb::ListRange => format!("LRANGE {key} 0 {}", MANY - 1),
            Verb::SortedRange => format!("ZRANGE {key} 0 {}", FEW - 1),
            Verb::HashAll => format!("HGETALL {key}"),
            Verb::GetMany => format!("MGET{}", repeated(FEW, |at| format!("{key}:{at}"))),
            Verb::SetMany => format!("MSET{}", repeated(FEW, |at| format!("{key}:{at} {value}"))),
            Verb::Transaction => format!("MULTI\nINCR {key}\nEXPIRE {key} 86400\nEXEC"),
            Verb::StreamAdd => format!("XADD {key} * field {value}"),
            Verb::StreamRange => format!("XRANGE {key} - + COUNT {MANY}"),
            Verb::GroupRead => format!("XREADGROUP GROUP group consumer COUNT 1 STREAMS {key} >"),
            Verb::Limiter => {
                let commands = vec![["EVAL", LIMITER, "1", &key, "86400"].map(String::from).to_vec()];
                return Call { key, commands };
            }
        };
        Call { key, commands: text.lines().map(words).collect() }
    }

    /// Returns the call that stores the data which [`Self::call`] reads or removes for the entry `number`.
    pub(super) fn preload(self, run: u64, number: u64) -> Option<Call> {
        let (key, value) = (self.call(run, number).key, &NOISE[..VALUE_BYTES]);
        let text = match self.verb {
            Verb::HashSet | Verb::SetAdd | Verb::SortedAdd | Verb::Push | Verb::StreamAdd => return None,
            Verb::Get => return Self { verb: Verb::Set, ..self }.preload(run, number),
            Verb::GetMany => return Self { verb: Verb::SetMany, ..self }.preload(run, number),
            Verb::GetLarge => return Self { verb: Verb::SetLarge, ..self }.preload(run, number),
            Verb::Pop => format!("RPUSH {key} {value}"),
            Verb::ListRange => format!("RPUSH {key}{}", repeated(MANY, |_| value.to_owned())),
            Verb::SortedRange => format!("ZADD {key}{}", repeated(MANY, |at| format!("{at} element:{at:012}"))),
            Verb::HashAll => format!("HSET {key}{}", repeated(FEW, |at| format!("element:{at:012} {value}"))),
            Verb::StreamRange => format!("XADD {key} * field {value}\n").repeat(MANY as usize),
            Verb::GroupRead => format!("XADD {key} * field {value}"),
            _ => return Some(self.call(run, number)),
        };
        Some(Call { key, commands: text.lines().map(words).collect() })
    }

    /// Returns the call that a run makes once for the key `number`, before it stores the entries that it consumes.
    pub(super) fn setup(self, run: u64, number: u64) -> Option<Call> {
        let key = (self.verb == Verb::GroupRead).then(|| self.call(run, number).key)?;
        let commands = vec![words(&format!("XGROUP CREATE {key} group 0 MKSTREAM"))];
        Some(Call { key, commands })
    }
}

/// Returns `count` parts, each after a space.
fn repeated(count: u64, part: impl Fn(u64) -> String) -> String {
    (0..count).flat_map(|at| [" ".to_owned(), part(at)]).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tidewater::ring::slot::slot;

    use super::*;

    #[test]
    fn only_selects_from_all_cases() {
        let names = |only| Case::select(only, 10).into_iter().map(Case::name).collect::<BTreeSet<_>>();
        assert_eq!((names(None).len(), names(Some("")).len()), (22, 49));
        assert!(names(Some("SET EX")).iter().eq(["SET EX, cached", "SET EX, uncached"]));
    }

    #[test]
    fn every_case_spreads_over_all_ranges_of_slots_and_preloads_its_own_keys() {
        for case in Case::select(None, 90_000) {
            let ranges: BTreeSet<u16> = (0..900).map(|at| slot(case.call(1, at).key.as_bytes()) / 512).collect();
            assert_eq!(ranges.len(), 32, "{}", case.name());
            assert!(case.preload(1, 7).is_none_or(|preload| preload.key == case.call(1, 7).key), "{}", case.name());
        }
    }
}
