//! The checker's model of a last-writer-wins register: a string or a map field.
//!
//! A register has one writer at a time, and each write has a sequence number that defines "newer". A write with an
//! unknown outcome may take effect at any later time, even over writes acknowledged after it, so reading it proves
//! nothing. The model never forgets such a write, because a stalled node may apply it after any delay. A register with
//! too many of them gets no more writes.
//!
//! Of two acknowledged writes, the later one is certain to win only if some owner acknowledged both, because its
//! timestamp is then later than that owner's value. Otherwise (at level `one`, or on two sides of a partition with
//! fallback nodes) the nodes' clocks decide and either write may win.

/// Maximum number of writes with an unknown outcome per register.
const UNKNOWN_MAX: usize = 4_096;
/// Number of such writes listed in a violation's description.
const LISTED_MAX: usize = 16;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Acknowledged {
        at_us: u64,
        stand_ins: bool,
        nodes: u64,
        /// Bit set of the owners among `nodes`. 0 if the owners are unknown and may not be a majority.
        owners: u64,
    },
    /// The server reported that the write was not applied.
    Refused,
    Unknown,
}

/// The acknowledged state of a key when a read began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Before {
    pub acknowledged: u64,
    pub at_us: u64,
    /// A read may legally miss the write, because fallback nodes counted toward its quorum or an earlier write may have
    /// a later timestamp.
    pub may_be_missed: bool,
    /// Bit set of the members that acknowledged the write, or 0 if unknown.
    pub nodes: u64,
}

/// The checker's verdict on a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Fresh,
    /// The read missed a write that was acknowledged before the read began.
    Stale,
    /// Undecidable, because the outcome or order of a write is unknown.
    Open,
    /// The value was never written, or its write was rejected.
    Invented,
    /// The counter exceeds the number of increments sent.
    Duplicated,
}

/// A violation found by the final check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wrong {
    Lost,
    Resurrected,
    Duplicated,
    Invented,
}

/// An acknowledged write that may still win, because it shares no owner with any later acknowledged write.
#[derive(Clone, Copy, Debug)]
struct Rival {
    sequence: u32,
    deletes: bool,
    owners: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Register {
    issued: u32,
    acknowledged: u32,
    acknowledged_at_us: u64,
    /// Sequence number of the newest delete. If that delete is rejected, `delete_before` is restored.
    newest_delete: u32,
    delete_before: u32,
    nodes: u64,
    /// Bit set of the owners among `nodes`.
    owners: u64,
    deleted: bool,
    stand_ins: bool,
    busy: bool,
    /// Earlier writes that may still win. Their owner sets are disjoint, so there are few, and usually none.
    rivals: Box<[Rival]>,
    /// Any write up to this sequence number may still win, because its owners are unknown.
    ownerless: u32,
    ownerless_deletes: bool,
    /// Sequence numbers of the writes with an unknown outcome, ascending.
    unknown_writes: Vec<u32>,
    /// True if one of the writes with an unknown outcome is a delete.
    may_be_deleted: bool,
}

impl Register {
    /// Starts a write and returns its sequence number. Returns `None` while another write is in flight or once a limit
    /// is reached.
    pub fn begin(&mut self, deletes: bool) -> Option<u32> {
        if self.busy || self.issued == u32::MAX || self.unknown_writes.len() >= UNKNOWN_MAX {
            return None;
        }
        self.busy = true;
        self.issued += 1;
        if deletes {
            self.delete_before = std::mem::replace(&mut self.newest_delete, self.issued);
        }
        Some(self.issued)
    }

    pub fn end(&mut self, sequence: u32, deletes: bool, end: End) {
        self.busy = false;
        match end {
            End::Acknowledged { at_us, stand_ins, nodes, owners } => {
                self.overwrite(owners);
                self.acknowledged = sequence;
                self.acknowledged_at_us = at_us;
                self.deleted = deletes;
                self.stand_ins = stand_ins;
                (self.nodes, self.owners) = (nodes, owners);
            }
            End::Refused if deletes => self.newest_delete = self.delete_before,
            End::Refused => {}
            End::Unknown => {
                self.unknown_writes.push(sequence);
                self.may_be_deleted |= deletes;
            }
        }
    }

    /// Records that `owners` acknowledged a new write, which supersedes every earlier write that any of them holds.
    fn overwrite(&mut self, owners: u64) {
        let last = Rival { sequence: self.acknowledged, deletes: self.deleted, owners: self.owners };
        if last.owners == 0 {
            self.ownerless = last.sequence;
            self.ownerless_deletes |= last.deletes;
        }
        let before = self.rivals.iter().copied().chain((last.owners != 0).then_some(last));
        self.rivals = before.filter(|rival| rival.owners & owners == 0).collect();
    }

    pub fn is_written(&self) -> bool {
        self.issued > 0
    }

    pub fn before(&self) -> Before {
        Before {
            acknowledged: u64::from(self.acknowledged),
            at_us: self.acknowledged_at_us,
            may_be_missed: self.stand_ins || self.ownerless > 0 || !self.rivals.is_empty(),
            nodes: self.nodes,
        }
    }

    /// Checks a read that began at `before` and returned the value with sequence number `seen`, or no value.
    pub fn judge(&self, before: Before, seen: Option<u32>) -> Verdict {
        match seen {
            Some(sequence) if sequence > self.issued => Verdict::Invented,
            Some(sequence) => self.judge_value(before, sequence),
            None => self.judge_nothing(before),
        }
    }

    fn judge_value(&self, before: Before, sequence: u32) -> Verdict {
        let unknown_writes = self.unknown_writes.binary_search(&sequence).is_ok();
        let in_flight = self.busy && sequence == self.issued;
        match u64::from(sequence) >= before.acknowledged {
            true if sequence <= self.acknowledged || unknown_writes || in_flight => Verdict::Fresh,
            true => Verdict::Invented,
            false if unknown_writes => Verdict::Open,
            false => Verdict::Stale,
        }
    }

    fn judge_nothing(&self, before: Before) -> Verdict {
        // Absence is correct if the write acknowledged at the read's start, or any later write, is a delete.
        let fresh = before.acknowledged == 0 || u64::from(self.newest_delete) >= before.acknowledged;
        match fresh {
            true => Verdict::Fresh,
            false if self.may_be_deleted => Verdict::Open,
            false => Verdict::Stale,
        }
    }

    /// Checks the final read from all owners.
    pub fn verdict_last(&self, seen: Option<u32>) -> Verdict {
        match self.judge(self.before(), seen) {
            Verdict::Stale if self.may_win(seen) => Verdict::Open,
            verdict => verdict,
        }
    }

    /// Returns true if `seen` may legally have won over a newer acknowledged write.
    fn may_win(&self, seen: Option<u32>) -> bool {
        match seen {
            Some(sequence) => sequence <= self.ownerless || self.rivals.iter().any(|rival| rival.sequence == sequence),
            None => self.ownerless_deletes || self.rivals.iter().any(|rival| rival.deletes),
        }
    }

    /// Like [`Self::verdict_last`], but returns the kind of violation, or `None` if the value may be correct.
    pub fn judge_last(&self, seen: Option<u32>) -> Option<Wrong> {
        match self.verdict_last(seen) {
            Verdict::Stale if self.deleted => Some(Wrong::Resurrected),
            Verdict::Stale => Some(Wrong::Lost),
            Verdict::Invented => Some(Wrong::Invented),
            _ => None,
        }
    }

    /// Describes this register's state for a violation report.
    pub fn told(&self) -> String {
        let what = if self.deleted { "a delete" } else { "a write" };
        let last = &self.unknown_writes[self.unknown_writes.len().saturating_sub(LISTED_MAX)..];
        let unknown_writes = match self.unknown_writes.len() {
            0 => String::new(),
            number => format!("; of unknown outcome: {number}, the last of them {last:?}"),
        };
        format!("acknowledged last: {what}, number {}, of {} begun{unknown_writes}", self.acknowledged, self.issued)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DONE: End = End::Acknowledged { at_us: 10, stand_ins: false, nodes: 7, owners: 7 };

    /// Returns a register after these writes, each given as (is a delete, outcome).
    fn after(writes: &[(bool, End)]) -> Register {
        let mut register = Register::default();
        for (deletes, end) in writes {
            let sequence = register.begin(*deletes).expect("one at a time");
            register.end(sequence, *deletes, *end);
        }
        register
    }

    #[test]
    fn an_older_value_is_stale_and_lost_at_the_end() {
        let register = after(&[(false, DONE), (false, DONE)]);
        assert_eq!(register.judge(register.before(), Some(2)), Verdict::Fresh);
        assert_eq!(register.judge(register.before(), Some(1)), Verdict::Stale);
        assert_eq!(register.judge(register.before(), None), Verdict::Stale);
        assert_eq!(register.judge_last(Some(2)), None);
        assert_eq!(register.judge_last(Some(1)), Some(Wrong::Lost));
        assert_eq!(register.judge_last(None), Some(Wrong::Lost));
    }

    #[test]
    fn read_may_miss_only_writes_acknowledged_after_it_began() {
        let mut register = after(&[(false, DONE)]);
        let before = register.before();
        let second = register.begin(false).expect("idle");
        assert_eq!(register.judge(before, Some(2)), Verdict::Fresh, "in flight");
        register.end(second, false, DONE);
        assert_eq!(register.judge(before, Some(1)), Verdict::Fresh);
        assert_eq!(register.judge(register.before(), Some(1)), Verdict::Stale);
    }

    #[test]
    fn deleted_value_must_not_return() {
        let register = after(&[(false, DONE), (true, DONE)]);
        assert_eq!(register.judge(register.before(), None), Verdict::Fresh);
        assert_eq!(register.judge(register.before(), Some(1)), Verdict::Stale);
        assert_eq!(register.judge_last(Some(1)), Some(Wrong::Resurrected));
        assert_eq!(register.judge_last(None), None);
        let written_again = after(&[(false, DONE), (true, DONE), (false, DONE)]);
        assert_eq!(written_again.judge_last(None), Some(Wrong::Lost));
        assert_eq!(written_again.judge_last(Some(1)), Some(Wrong::Lost));
    }

    #[test]
    fn an_unknown_outcome_may_come_late_and_may_not_come() {
        let register = after(&[(false, DONE), (false, End::Unknown), (false, DONE)]);
        assert_eq!(register.judge(register.before(), Some(3)), Verdict::Fresh);
        assert_eq!(register.judge(register.before(), Some(2)), Verdict::Open);
        assert_eq!(register.judge(register.before(), Some(1)), Verdict::Stale);
        assert_eq!(register.judge_last(Some(2)), None);
        let deleted = after(&[(false, DONE), (true, End::Unknown), (false, DONE)]);
        assert_eq!(deleted.judge_last(None), None);
        let newest = after(&[(false, DONE), (false, End::Unknown)]);
        assert_eq!((newest.judge_last(Some(1)), newest.judge_last(Some(2))), (None, None));
    }

    fn by(owners: u64) -> End {
        End::Acknowledged { at_us: 10, stand_ins: owners.count_ones() < 2, nodes: owners, owners }
    }

    #[test]
    fn write_sharing_no_owner_with_the_next_may_win() {
        // One side of the partition has an owner and a fallback node; the other has two owners.
        let parted = after(&[(false, by(0b011)), (false, by(0b001)), (false, by(0b110))]);
        assert_eq!(
            [3, 2, 1].map(|seen| parted.verdict_last(Some(seen))),
            [Verdict::Fresh, Verdict::Open, Verdict::Stale]
        );
        assert_eq!((parted.judge_last(Some(2)), parted.judge_last(Some(1))), (None, Some(Wrong::Lost)));
        assert_eq!(parted.judge_last(None), Some(Wrong::Lost), "no delete was sent");
        assert!(parted.before().may_be_missed, "a read may miss the last write until the replicas converge");
        let healed = after(&[(false, by(0b001)), (false, by(0b110)), (false, by(0b011))]);
        assert_eq!([1, 2].map(|seen| healed.judge_last(Some(seen))), [Some(Wrong::Lost); 2], "it shares one with both");
        assert!(!healed.before().may_be_missed);
    }

    #[test]
    fn delete_sharing_no_owner_with_the_next_write_may_win() {
        let parted = after(&[(false, by(0b011)), (true, by(0b001)), (false, by(0b110))]);
        assert_eq!((parted.verdict_last(None), parted.verdict_last(Some(3))), (Verdict::Open, Verdict::Fresh));
        let below = after(&[(false, by(0b001)), (true, by(0b110))]);
        assert_eq!((below.verdict_last(Some(1)), below.verdict_last(None)), (Verdict::Open, Verdict::Fresh));
        let healed = after(&[(true, by(0b001)), (false, by(0b110)), (false, by(0b011))]);
        assert_eq!(healed.judge_last(None), Some(Wrong::Lost));
    }

    #[test]
    fn any_write_with_unknown_owners_may_win() {
        // This happens at level `one` over RESP, which has no receipts.
        let mut register = after(&[(false, by(0)); 1_000]);
        assert_eq!((register.judge_last(Some(1)), register.judge_last(Some(999))), (None, None));
        assert_eq!((register.judge_last(None), register.rivals.len()), (Some(Wrong::Lost), 0));
        for owners in [u64::MAX; 2] {
            let sequence = register.begin(false).expect("idle");
            register.end(sequence, false, by(owners));
        }
        assert_eq!((register.judge_last(Some(1_000)), register.judge_last(Some(1_001))), (None, Some(Wrong::Lost)));
    }

    #[test]
    fn register_state_is_small() {
        assert!(size_of::<std::sync::Mutex<Register>>() <= 104, "{}", size_of::<std::sync::Mutex<Register>>());
    }

    #[test]
    fn rejected_or_unwritten_value_is_invented() {
        let register = after(&[(false, DONE), (false, End::Refused)]);
        assert_eq!(register.judge(register.before(), Some(2)), Verdict::Invented);
        assert_eq!(register.judge(register.before(), Some(3)), Verdict::Invented);
        assert_eq!(register.judge_last(Some(2)), Some(Wrong::Invented));
        assert_eq!(register.judge(register.before(), Some(1)), Verdict::Fresh);
    }

    #[test]
    fn a_delete_that_was_refused_excuses_no_loss() {
        let register = after(&[(false, DONE), (true, End::Refused)]);
        assert_eq!(register.judge(register.before(), None), Verdict::Stale);
        assert_eq!(register.judge_last(None), Some(Wrong::Lost));
        let again = after(&[(false, DONE), (true, DONE), (true, End::Refused), (true, End::Refused)]);
        assert_eq!((again.judge_last(None), again.judge_last(Some(1))), (None, Some(Wrong::Resurrected)));
        let unknown = after(&[(false, DONE), (true, End::Unknown), (true, End::Refused)]);
        assert_eq!(unknown.judge_last(None), None, "the first may have happened");
    }

    #[test]
    fn absence_is_correct_before_the_first_acknowledgement() {
        assert_eq!(Register::default().judge(Before::default(), None), Verdict::Fresh);
        let unknown = after(&[(false, End::Unknown)]);
        assert_eq!(unknown.judge_last(None), None);
        assert_eq!(unknown.judge_last(Some(1)), None);
    }

    #[test]
    fn one_writer_at_a_time_and_none_when_too_much_is_unknown() {
        let mut register = Register::default();
        assert_eq!(register.begin(false), Some(1));
        assert_eq!(register.begin(false), None);
        register.end(1, false, DONE);
        for _ in 0..UNKNOWN_MAX {
            let sequence = register.begin(false).expect("idle");
            register.end(sequence, false, End::Unknown);
        }
        assert_eq!(register.begin(false), None, "one more could not be remembered");
        assert_eq!(register.judge_last(None), Some(Wrong::Lost), "and it is still judged");
        assert_eq!((register.judge_last(Some(2)), register.judge_last(Some(1))), (None, None));
        assert!(register.told().len() < 300, "{}", register.told());
    }
}
