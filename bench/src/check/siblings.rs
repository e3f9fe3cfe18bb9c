//! The checker's model of a key with siblings, where each write replaces only the values that its writer had read.
//!
//! Any number of writers may write concurrently. An acknowledged value must be present until a write that read it
//! begins (and is not rejected). Once such a write is acknowledged, the value must be absent, provided that it was
//! applied exactly once: a retried write may exist twice, and the writer may have read only one copy. A write with an
//! unknown outcome proves nothing about itself or the values it read.

use super::register::{Before, End, Verdict, Wrong};

/// Maximum number of values tracked per key. A key with this many unreplaced values accepts no write until one is
/// replaced.
const VALUES_MAX: usize = 128;
/// Limit on values whose presence is unknown. A key at this limit gets no more writes.
const OPEN_MAX: usize = 4_096;

#[derive(Clone, Debug)]
struct Value {
    sequence: u32,
    /// Time of the acknowledgement, or `None` while the write is in flight.
    acknowledged_at_us: Option<u64>,
    /// Writes that read this value and were not rejected.
    replacers: Vec<u32>,
    /// Time at which the first of `replacers` was acknowledged.
    gone_at_us: Option<u64>,
    done_once: bool,
}

impl Value {
    /// Returns true if the value must have been present ever since `since_us`.
    fn is_required(&self, since_us: u64) -> bool {
        self.replacers.is_empty() && self.acknowledged_at_us.is_some_and(|at_us| at_us <= since_us)
    }

    /// Returns true if the value must have been absent ever since `since_us`.
    fn is_gone(&self, since_us: u64) -> bool {
        self.done_once && self.gone_at_us.is_some_and(|at_us| at_us <= since_us)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Siblings {
    issued: u32,
    /// Tracked values, ordered by sequence number.
    values: Vec<Value>,
    /// Untracked values that may be present or absent. All other untracked values were replaced or rejected.
    open: Vec<u32>,
    /// Latest time at which a value that is no longer tracked was replaced.
    forgotten_at_us: u64,
    acknowledged_at_us: u64,
    stand_ins: bool,
}

impl Siblings {
    /// Starts a write that replaces the values in `read` and returns its sequence number, or `None` at a tracking
    /// limit.
    pub fn begin(&mut self, read: &[u32]) -> Option<u32> {
        if self.open.len() >= OPEN_MAX {
            return None;
        }
        if self.values.len() >= VALUES_MAX {
            let oldest = self.values.iter().position(|value| !value.replacers.is_empty())?;
            let value = self.values.remove(oldest);
            match value.gone_at_us {
                Some(at_us) if value.done_once => self.forgotten_at_us = self.forgotten_at_us.max(at_us),
                _ => self.open.push(value.sequence),
            }
        }
        self.issued = self.issued.checked_add(1)?;
        let sequence = self.issued;
        for value in self.values.iter_mut().filter(|value| read.contains(&value.sequence)) {
            value.replacers.push(sequence);
        }
        let (acknowledged_at_us, gone_at_us) = (None, None);
        self.values.push(Value { sequence, acknowledged_at_us, replacers: Vec::new(), gone_at_us, done_once: false });
        Some(sequence)
    }

    pub fn end(&mut self, sequence: u32, end: End, done_once: bool) {
        match end {
            End::Acknowledged { at_us, stand_ins, .. } => {
                self.acknowledged_at_us = at_us;
                // A read must include every sibling, so one write held by a fallback node lifts the freshness guarantee
                // for the rest of the run.
                self.stand_ins |= stand_ins;
                for value in &mut self.values {
                    if value.sequence == sequence {
                        (value.acknowledged_at_us, value.done_once) = (Some(at_us), done_once);
                    } else if value.replacers.contains(&sequence) {
                        value.gone_at_us = value.gone_at_us.or(Some(at_us));
                    }
                }
            }
            End::Refused => {
                self.values.retain(|value| value.sequence != sequence);
                self.values.iter_mut().for_each(|value| value.replacers.retain(|replacer| *replacer != sequence));
            }
            End::Unknown => {
                self.values.retain(|value| value.sequence != sequence);
                self.open.push(sequence);
            }
        }
    }

    pub fn is_written(&self) -> bool {
        self.issued > 0
    }

    pub fn before(&self) -> Before {
        let acknowledged = self.values.iter().filter(|value| value.is_required(u64::MAX)).count() as u64;
        Before { acknowledged, at_us: self.acknowledged_at_us, may_be_missed: self.stand_ins, nodes: 0 }
    }

    /// Checks the siblings returned by a read that began at `began_us`.
    pub fn judge(&self, began_us: u64, got: &[u32]) -> Verdict {
        match self.wrong(began_us, got) {
            None => Verdict::Fresh,
            Some((Wrong::Invented, _)) => Verdict::Invented,
            Some(_) => Verdict::Stale,
        }
    }

    /// Checks the final read from all owners. Returns the violation and the sequence number of the affected value.
    pub fn judge_last(&self, got: &[u32]) -> Option<(Wrong, u32)> {
        self.wrong(u64::MAX, got)
    }

    fn wrong(&self, since_us: u64, got: &[u32]) -> Option<(Wrong, u32)> {
        if let Some(sequence) = got.iter().find(|sequence| **sequence > self.issued) {
            return Some((Wrong::Invented, *sequence));
        }
        let is_back = |sequence: &&u32| match self.values.iter().find(|value| value.sequence == **sequence) {
            Some(value) => value.is_gone(since_us),
            None => !self.open.contains(sequence) && self.forgotten_at_us <= since_us,
        };
        if let Some(sequence) = got.iter().find(is_back) {
            return Some((Wrong::Resurrected, *sequence));
        }
        let lost = self.values.iter().find(|value| value.is_required(since_us) && !got.contains(&value.sequence))?;
        Some((Wrong::Lost, lost.sequence))
    }

    /// Describes this key's state for a violation report.
    pub fn told(&self) -> String {
        let list = |wanted: fn(&Value) -> bool| {
            let values: Vec<String> =
                self.values.iter().filter(|value| wanted(value)).map(|value| value.sequence.to_string()).collect();
            if values.is_empty() { "none".to_owned() } else { values.join(" ") }
        };
        let required = list(|value| value.is_required(u64::MAX));
        let replaced = list(|value| !value.replacers.is_empty());
        let (begun, open) = (self.issued, self.open.len());
        format!("required: {required}; replaced last: {replaced}; of {begun} begun, {open} of which may be there")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a write that had read the values in `read`.
    fn put(siblings: &mut Siblings, read: &[u32], end: End) -> u32 {
        let sequence = siblings.begin(read).expect("below the limit");
        siblings.end(sequence, end, true);
        sequence
    }

    fn done(at_us: u64) -> End {
        End::Acknowledged { at_us, stand_ins: false, nodes: 0, owners: 0 }
    }

    #[test]
    fn concurrent_writes_are_both_required() {
        let mut siblings = Siblings::default();
        put(&mut siblings, &[], done(10));
        put(&mut siblings, &[1], done(20));
        put(&mut siblings, &[1], done(30));
        assert_eq!(siblings.judge_last(&[3, 2]), None);
        assert_eq!(siblings.judge_last(&[3]), Some((Wrong::Lost, 2)), "the newest alone is not enough");
        assert_eq!(siblings.judge_last(&[2, 3, 1]), Some((Wrong::Resurrected, 1)));
        assert_eq!(siblings.judge_last(&[2, 3, 4]), Some((Wrong::Invented, 4)));
        put(&mut siblings, &[2, 3], done(40));
        assert_eq!((siblings.judge_last(&[4]), siblings.judge_last(&[4, 3])), (None, Some((Wrong::Resurrected, 3))));
    }

    #[test]
    fn reads_must_return_values_that_were_live_throughout() {
        let mut siblings = Siblings::default();
        put(&mut siblings, &[], done(10));
        assert_eq!((siblings.judge(9, &[]), siblings.judge(10, &[])), (Verdict::Fresh, Verdict::Stale));
        let second = siblings.begin(&[1]).expect("below the limit");
        for got in [&[][..], &[1], &[2], &[1, 2]] {
            assert_eq!(siblings.judge(15, got), Verdict::Fresh, "{got:?} while it is replaced");
        }
        siblings.end(second, done(20), true);
        assert_eq!((siblings.judge(19, &[1]), siblings.judge(20, &[1, 2])), (Verdict::Fresh, Verdict::Stale));
        assert_eq!(siblings.judge(20, &[2]), Verdict::Fresh);
    }

    #[test]
    fn unknown_outcomes_are_open_and_refusals_are_not() {
        let mut siblings = Siblings::default();
        put(&mut siblings, &[], done(10));
        put(&mut siblings, &[1], End::Refused);
        assert_eq!(siblings.judge_last(&[]), Some((Wrong::Lost, 1)), "it was not replaced");
        assert_eq!(siblings.judge_last(&[1, 2]), Some((Wrong::Resurrected, 2)), "a rejected write must be absent");
        put(&mut siblings, &[1], End::Unknown);
        for got in [&[][..], &[1], &[3], &[1, 3]] {
            assert_eq!(siblings.judge_last(got), None, "{got:?}");
        }
        put(&mut siblings, &[1], done(20));
        assert_eq!((siblings.judge_last(&[4]), siblings.judge_last(&[3, 4])), (None, None), "it may come late");
        assert_eq!(siblings.judge_last(&[1, 4]), Some((Wrong::Resurrected, 1)));
    }

    #[test]
    fn retried_write_may_survive_one_replacement() {
        let mut siblings = Siblings::default();
        let first = siblings.begin(&[]).expect("below the limit");
        siblings.end(first, done(10), false);
        assert_eq!(siblings.judge_last(&[]), Some((Wrong::Lost, 1)));
        put(&mut siblings, &[1], done(20));
        assert_eq!((siblings.judge_last(&[2]), siblings.judge_last(&[1, 2])), (None, None));
    }

    #[test]
    fn only_replaced_values_are_evicted() {
        let mut siblings = Siblings::default();
        for at_us in 1..1_000 {
            put(&mut siblings, &[at_us as u32 - 1], done(at_us));
        }
        assert_eq!((siblings.judge_last(&[999]), siblings.values.len()), (None, VALUES_MAX));
        assert_eq!(siblings.judge_last(&[5, 999]), Some((Wrong::Resurrected, 5)), "it is not remembered");
        assert_eq!(siblings.judge(3, &[5, 999]), Verdict::Fresh, "it may have been there when the read began");
        let mut unknown = Siblings::default();
        for _ in 0..OPEN_MAX {
            put(&mut unknown, &[], End::Unknown);
        }
        assert_eq!(unknown.begin(&[]), None);
        assert_eq!((unknown.judge_last(&[]), unknown.judge_last(&[7])), (None, None));
    }
}
