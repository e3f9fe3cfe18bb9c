//! The commands and working sets of the comparison.

/// `redis-benchmark` replaces these placeholders with a master's hash tag and a random number.
const TAG: &str = "{tag}";
const NUMBER: &str = "__rand_int__";
const VALUE_BYTES: usize = 100;
const PIPELINE: u64 = 16;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Verb {
    Get,
    Set,
    SetWithTtl,
    Increment,
    HashSet,
    SetAdd,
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
        }
    }

    /// Returns the command with placeholders, in the shape of `redis-benchmark`'s built-in test. Each `run` has its own
    /// hashes and sets, so that every run adds the same share of new entries.
    pub(super) fn template(self, run: u64) -> String {
        let noise = crate::each::noise("value", VALUE_BYTES);
        let value: String = noise.into_iter().map(|byte| char::from(b'a' + byte % 26)).collect();
        match self {
            Self::Get => format!("GET key:{TAG}:{NUMBER}"),
            Self::Set => format!("SET key:{TAG}:{NUMBER} {value}"),
            Self::SetWithTtl => format!("SET expiring:{TAG}:{NUMBER} {value} EX 86400"),
            Self::Increment => format!("INCR counter:{TAG}:{NUMBER}"),
            Self::HashSet => format!("HSET myhash:{TAG}:{run} element:{NUMBER} {value}"),
            Self::SetAdd => format!("SADD myset:{TAG}:{run} element:{NUMBER}"),
        }
    }

    /// The command that creates this command's keys before it is measured.
    pub(super) fn preload(self) -> Option<Self> {
        match self {
            Self::Get => Some(Self::Set),
            Self::Set | Self::SetWithTtl | Self::Increment => Some(self),
            Self::HashSet | Self::SetAdd => None,
        }
    }
}

/// Replaces the placeholders as `redis-benchmark` does.
pub(super) fn expand(template: &str, tag: &str, number: u64) -> String {
    template.replace(TAG, tag).replace(NUMBER, &format!("{number:012}"))
}

#[derive(Clone, Copy)]
pub(super) struct Case {
    pub(super) verb: Verb,
    /// The number of commands that a connection sends before it reads their replies.
    pub(super) depth: u64,
    /// The number of keys, or of entries in one collection, on each master of a cluster.
    pub(super) keys: u64,
    working_set: &'static str,
}

impl Case {
    /// Returns the cases whose name contains `only`, or else the default cases.
    pub(super) fn select(only: Option<&str>, keys: u64) -> Vec<Self> {
        use Verb::{Get, HashSet, Increment, Set, SetAdd, SetWithTtl};
        let cached = |(verb, depth)| Self { verb, depth, keys, working_set: "cached" };
        let default = [(Get, 1), (Set, 1), (Increment, 1), (HashSet, 1), (SetAdd, 1), (Get, PIPELINE), (Set, PIPELINE)];
        let mut cases = default.map(cached).to_vec();
        let Some(only) = only else { return cases };
        cases.extend([(SetWithTtl, 1), (Increment, PIPELINE)].map(cached));
        let uncached: Vec<_> =
            cases.iter().map(|case| Self { keys: keys * 7, working_set: "uncached", ..*case }).collect();
        cases.extend(uncached);
        cases.push(Self { verb: Increment, depth: PIPELINE, keys: 1, working_set: "one key" });
        cases.retain(|case| case.name().contains(only));
        cases
    }

    pub(super) fn name(self) -> String {
        let pipelined = if self.depth > 1 { format!(" by {}", self.depth) } else { String::new() };
        format!("{}{pipelined}, {}", self.verb.name(), self.working_set)
    }

    /// The number of commands in a run. Reads and pipelines are cheap, so each doubles it to keep the CPU time well
    /// above the kernel's resolution.
    pub(super) fn requests(self, base: u64) -> u64 {
        (base << (u32::from(self.verb == Verb::Get) + u32::from(self.depth > 1))).next_multiple_of(self.depth)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn only_selects_from_all_cases() {
        let names = |only| Case::select(only, 10).into_iter().map(Case::name).collect::<BTreeSet<_>>();
        assert_eq!((names(None).len(), names(Some("")).len()), (7, 19));
        assert!(names(Some("SET EX")).iter().eq(["SET EX, cached", "SET EX, uncached"]));
    }

    #[test]
    fn keys_are_spelled_as_by_redis_benchmark() {
        assert_eq!(expand(&Verb::Get.template(0), "{06S}", 42), "GET key:{06S}:000000000042");
    }
}
