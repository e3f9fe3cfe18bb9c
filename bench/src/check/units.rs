//! The rules for a hash with a TTL that transactions and scripts ("units") write.
//!
//! Each unit reads the hash and its TTL, and writes its own token to two fields. The first unit after an expiry also writes
//! its token to a third field, and sets the TTL.

use super::anomalies::{Finding, INVENTED, Promise, Rule, WriteOutcome};

pub(crate) const TTL_MS: u32 = 3_000;
/// An expiry counts as early or late only beyond this margin, which covers the difference between the nodes' clocks.
const MARGIN_MS: u32 = 1_000;

const TORN: Rule = Rule { name: "transaction or script applied in part", forbidden_from: Promise::Serial };
const LOST_UPDATE: Rule = Rule { name: "two updates of the same value", forbidden_from: Promise::Serial };
const NO_TTL: Rule = Rule { name: "key without its TTL", forbidden_from: Promise::Serial };
const EARLY: Rule = Rule { name: "key missing before its expiry", forbidden_from: Promise::Serial };
const LATE: Rule = Rule { name: "key present after its expiry", forbidden_from: Promise::Serial };
pub(crate) const RULES: &[Rule] = &[INVENTED, TORN, LOST_UPDATE, NO_TTL, EARLY, LATE];

/// The state of the key as a unit read it. Each field holds a token or is absent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Snapshot {
    pub creator: Option<usize>,
    pub first: Option<usize>,
    pub second: Option<usize>,
    /// The key exists and has no TTL.
    pub is_persistent: bool,
}

/// The facts that were known when a request began.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    at_ms: u32,
    lives_until_ms: u32,
}

struct Unit {
    outcome: WriteOutcome,
    /// The time of the reply, once there is one.
    ended_ms: u32,
    is_seen: bool,
    is_replaced: bool,
}

/// The history of one key. A unit's token is its index.
#[derive(Default)]
pub(crate) struct ExpiringHash {
    units: Vec<Unit>,
    /// The key must exist until this time, because an acknowledged unit created it.
    lives_until_ms: u32,
}

impl ExpiringHash {
    pub fn begin_read(&self, now_ms: u32) -> Start {
        Start { at_ms: now_ms, lives_until_ms: self.lives_until_ms }
    }

    /// Returns the token of a new unit.
    pub fn begin_unit(&mut self, now_ms: u32) -> (usize, Start) {
        self.units.push(Unit { outcome: WriteOutcome::Unknown, ended_ms: 0, is_seen: false, is_replaced: false });
        (self.units.len() - 1, self.begin_read(now_ms))
    }

    /// Checks a read. `now_ms` is the time of its reply. Expiries are checked only if `trusts_clocks` is set.
    pub fn end_read(&mut self, start: Start, seen: Snapshot, now_ms: u32, trusts_clocks: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        let tokens = [seen.creator, seen.first, seen.second];
        let mut invented = None;
        for token in tokens.into_iter().flatten() {
            match self.units.get_mut(token) {
                Some(unit) if unit.outcome != WriteOutcome::Rejected => unit.is_seen = true,
                _ => invented = Some(token),
            }
        }
        findings.extend(invented.map(|token| (INVENTED, token)));
        let Some(token) = tokens.into_iter().flatten().max() else {
            if trusts_clocks && now_ms < start.lives_until_ms {
                findings.push((EARLY, 0));
            }
            return findings;
        };
        if seen.first != seen.second || tokens.contains(&None) {
            findings.push((TORN, token));
        }
        if seen.is_persistent {
            findings.push((NO_TTL, token));
        }
        let is_overdue = |unit: &Unit| {
            unit.outcome == WriteOutcome::Acknowledged && start.at_ms > unit.ended_ms + TTL_MS + MARGIN_MS
        };
        if trusts_clocks && seen.creator.and_then(|creator| self.units.get(creator)).is_some_and(is_overdue) {
            findings.push((LATE, token));
        }
        findings
    }

    /// Records that a unit was acknowledged after it had read `seen`. Call [`Self::end_read`] too.
    pub fn acknowledge(&mut self, token: usize, start: Start, seen: Snapshot, now_ms: u32) -> Option<Finding> {
        self.units[token].outcome = WriteOutcome::Acknowledged;
        self.units[token].ended_ms = now_ms;
        if [seen.creator, seen.first, seen.second] == [None; 3] {
            self.lives_until_ms = self.lives_until_ms.max(start.at_ms + TTL_MS - MARGIN_MS);
        }
        let replaced = seen.first?;
        std::mem::replace(&mut self.units.get_mut(replaced)?.is_replaced, true).then_some((LOST_UPDATE, replaced))
    }

    /// Records that a unit was rejected or has an unknown outcome.
    pub fn fail(&mut self, token: usize, outcome: WriteOutcome) -> Option<Finding> {
        let unit = &mut self.units[token];
        unit.outcome = outcome;
        (unit.is_seen && outcome == WriteOutcome::Rejected).then_some((INVENTED, token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Snapshot = Snapshot { creator: Some(0), first: Some(0), second: Some(0), is_persistent: false };

    /// Returns a key that unit 0 created between 0 and 10 ms.
    fn created() -> ExpiringHash {
        let mut key = ExpiringHash::default();
        let (token, start) = key.begin_unit(0);
        assert_eq!(key.acknowledge(token, start, Snapshot::default(), 10), None);
        key
    }

    #[test]
    fn each_anomaly_of_a_read_is_found_and_a_timely_expiry_is_none() {
        for (at_ms, seen, trusts_clocks, expected) in [
            (20, WHOLE, true, None),
            (20, Snapshot { second: None, ..WHOLE }, true, Some(TORN)),
            (20, Snapshot { is_persistent: true, ..WHOLE }, true, Some(NO_TTL)),
            (20, Snapshot { creator: Some(9), ..WHOLE }, true, Some(INVENTED)),
            (1_999, Snapshot::default(), true, Some(EARLY)),
            (1_999, Snapshot::default(), false, None),
            (2_000, Snapshot::default(), true, None),
            (4_010, WHOLE, true, None),
            (4_011, WHOLE, true, Some(LATE)),
            (4_011, WHOLE, false, None),
        ] {
            let mut key = created();
            let start = key.begin_read(at_ms);
            let found: Vec<Rule> = key.end_read(start, seen, at_ms, trusts_clocks).iter().map(|one| one.0).collect();
            assert_eq!(found, Vec::from_iter(expected), "at {at_ms} ms: {seen:?}");
        }
    }

    #[test]
    fn only_one_unit_may_replace_a_value() {
        let mut key = created();
        let found = [20, 30].map(|at_ms| {
            let (token, start) = key.begin_unit(at_ms);
            key.acknowledge(token, start, WHOLE, at_ms)
        });
        assert_eq!(found, [None, Some((LOST_UPDATE, 0))]);
    }

    #[test]
    fn a_unit_that_was_read_may_have_an_unknown_outcome_but_not_be_rejected() {
        for (outcome, expected) in [(WriteOutcome::Unknown, None), (WriteOutcome::Rejected, Some((INVENTED, 0)))] {
            let mut key = ExpiringHash::default();
            let (token, start) = key.begin_unit(0);
            assert!(key.end_read(start, WHOLE, 5, true).is_empty());
            assert_eq!(key.fail(token, outcome), expected);
        }
    }
}
