//! The checker's model of a set. It tracks the last 64 members ever added.
//!
//! Members are numbers. Each is added once and removed once, so a read cannot confuse two additions of one member. An
//! add-wins set removes only the additions it has observed, so a member must be absent only if the removal reported
//! that it was present. A set has one writer at a time.

use super::register::{Before, End, Verdict, Wrong};

/// Number of most recent members that are tracked exactly.
const WINDOW: u32 = 64;
/// Maximum size of a set. At this size the writer removes a member instead of adding one.
const LIVE_MAX: u32 = 32;
/// Limit on older members whose presence is unknown. A set at this limit gets no more writes.
const OPEN_MAX: usize = 4_096;

/// The addition or removal of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub member: u32,
    pub adds: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Members {
    /// The number of the next member.
    next: u32,
    /// Bit `member % WINDOW` is set if the member's addition was acknowledged and the member was not removed.
    present: u64,
    /// Bit set of members with a change in flight or of unknown outcome.
    unsure: u64,
    /// Bit set of members that a retry may have added twice. A removal may have observed only one of the additions.
    doubled: u64,
    /// Members older than the window that may still be present.
    open: Vec<u32>,
    busy: bool,
    acknowledged_at_us: u64,
    stand_ins: bool,
}

/// The state of a set's model when a read began.
#[derive(Clone, Copy, Debug, Default)]
pub struct MembersBefore {
    pub before: Before,
    next: u32,
    present: u64,
    unsure: u64,
}

impl Members {
    /// Starts an addition if `adds` is true and a removal otherwise, or the opposite if the set is full or empty.
    /// Returns `None` while another change is in flight or once a limit is reached.
    pub fn begin(&mut self, adds: bool) -> Option<Change> {
        if self.busy || self.next == u32::MAX || self.open.len() >= OPEN_MAX {
            return None;
        }
        let oldest = self.oldest();
        let adds = match oldest {
            None => true,
            Some(_) if self.present.count_ones() >= LIVE_MAX => false,
            // Do not reuse the bit of a member that is still present.
            Some(_) if self.present & bit(self.next) != 0 => false,
            Some(_) => adds,
        };
        let member = if adds { self.add_next() } else { oldest? };
        self.busy = true;
        self.unsure |= bit(member);
        Some(Change { member, adds })
    }

    fn add_next(&mut self) -> u32 {
        let member = self.next;
        // The new member takes the bit of the member that now leaves the window.
        if self.unsure & bit(member) != 0 {
            self.open.push(member - WINDOW);
        }
        self.doubled &= !bit(member);
        self.next += 1;
        member
    }

    /// Returns the oldest member that is certainly present.
    fn oldest(&self) -> Option<u32> {
        self.window().find(|member| self.present & bit(*member) != 0 && self.unsure & bit(*member) == 0)
    }

    fn window(&self) -> impl Iterator<Item = u32> + use<> {
        self.next.saturating_sub(WINDOW)..self.next
    }

    /// Records the outcome of `change`. `certain` means that an addition was applied exactly once, or that a removal
    /// found the member.
    pub fn end(&mut self, change: Change, end: End, certain: bool) {
        self.busy = false;
        let bit = bit(change.member);
        match end {
            End::Acknowledged { at_us, stand_ins, .. } => {
                self.acknowledged_at_us = at_us;
                self.stand_ins |= stand_ins;
                if change.adds {
                    // The member is present however often the addition was sent.
                    (self.present, self.unsure) = (self.present | bit, self.unsure & !bit);
                    self.doubled |= if certain { 0 } else { bit };
                } else {
                    self.present &= !bit;
                    if certain && self.doubled & bit == 0 {
                        self.unsure &= !bit;
                    }
                }
            }
            // A rejected change leaves the member as it was.
            End::Refused => self.unsure &= !bit,
            End::Unknown => self.present &= !bit,
        }
    }

    pub fn is_written(&self) -> bool {
        self.next > 0
    }

    pub fn before(&self) -> MembersBefore {
        let acknowledged = u64::from(self.present.count_ones());
        let before = Before { acknowledged, at_us: self.acknowledged_at_us, may_be_missed: self.stand_ins, nodes: 0 };
        MembersBefore { before, next: self.next, present: self.present, unsure: self.unsure }
    }

    /// Checks the members returned by a read that began at `before`.
    pub fn judge(&self, before: MembersBefore, got: &[u32]) -> Verdict {
        if got.iter().any(|member| *member >= self.next) {
            return Verdict::Invented;
        }
        let wrong = self.expected(before).any(|(member, there)| got.contains(&member) != there);
        if wrong { Verdict::Stale } else { Verdict::Fresh }
    }

    /// Checks the result of a membership test that began at `before`.
    pub fn judge_one(&self, before: MembersBefore, member: u32, there: bool) -> Verdict {
        match self.expected(before).find(|(expected, _)| *expected == member) {
            Some((_, expected)) if expected == there => Verdict::Fresh,
            Some(_) => Verdict::Stale,
            None => Verdict::Open,
        }
    }

    /// Yields (member, is present) for each member whose state was certain and unchanged from `before` until now.
    fn expected(&self, before: MembersBefore) -> impl Iterator<Item = (u32, bool)> + '_ {
        let first = self.next.saturating_sub(WINDOW);
        (first..before.next).filter_map(move |member| {
            let bit = bit(member);
            let unsure = (before.unsure | self.unsure) & bit != 0;
            let (was, is) = (before.present & bit != 0, self.present & bit != 0);
            (!unsure && was == is).then_some((member, is))
        })
    }

    /// Maps a random number to a member in the window.
    pub fn pick(&self, random: u32) -> u32 {
        let first = self.next.saturating_sub(WINDOW);
        if self.next == first { 0 } else { first + random % (self.next - first) }
    }

    pub fn judge_last(&self, got: &[u32]) -> Option<(Wrong, u32)> {
        if let Some(member) = got.iter().find(|member| **member >= self.next) {
            return Some((Wrong::Invented, *member));
        }
        let first = self.next.saturating_sub(WINDOW);
        let old = got.iter().find(|member| **member < first && !self.open.contains(member));
        if let Some(member) = old {
            return Some((Wrong::Resurrected, *member));
        }
        let (member, expected) =
            self.expected(self.before()).find(|(member, expected)| got.contains(member) != *expected)?;
        Some((if expected { Wrong::Lost } else { Wrong::Resurrected }, member))
    }

    pub fn told(&self) -> String {
        let list = |bits: u64| {
            let members: Vec<String> =
                self.window().filter(|member| bits & bit(*member) != 0).map(|member| member.to_string()).collect();
            if members.is_empty() { "none".to_owned() } else { members.join(" ") }
        };
        format!("acknowledged: {}; of unknown outcome: {}", list(self.present), list(self.unsure))
    }
}

fn bit(member: u32) -> u64 {
    1 << (member % WINDOW)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DONE: End = End::Acknowledged { at_us: 1, stand_ins: false, nodes: 0, owners: 0 };

    fn change(set: &mut Members, adds: bool, end: End, certain: bool) -> Change {
        let change = set.begin(adds).expect("one at a time");
        set.end(change, end, certain);
        change
    }

    #[test]
    fn members_must_be_present_until_removed() {
        let mut set = Members::default();
        assert_eq!(change(&mut set, false, DONE, true), Change { member: 0, adds: true }, "nothing to remove");
        change(&mut set, true, DONE, true);
        assert_eq!(set.judge_last(&[0, 1]), None);
        assert_eq!(set.judge_last(&[0]), Some((Wrong::Lost, 1)));
        assert_eq!(set.judge_last(&[0, 1, 2]), Some((Wrong::Invented, 2)));
        assert_eq!(change(&mut set, false, DONE, true), Change { member: 0, adds: false });
        assert_eq!(set.judge_last(&[1]), None);
        assert_eq!(set.judge_last(&[0, 1]), Some((Wrong::Resurrected, 0)));
    }

    #[test]
    fn removal_that_missed_the_member_proves_nothing() {
        let mut set = Members::default();
        change(&mut set, true, DONE, true);
        change(&mut set, false, DONE, false);
        assert_eq!((set.judge_last(&[0]), set.judge_last(&[])), (None, None));
    }

    #[test]
    fn retried_addition_may_survive_one_removal() {
        let mut set = Members::default();
        change(&mut set, true, DONE, false);
        assert_eq!(set.judge_last(&[]), Some((Wrong::Lost, 0)));
        assert_eq!(change(&mut set, false, DONE, true), Change { member: 0, adds: false });
        assert_eq!((set.judge_last(&[0]), set.judge_last(&[])), (None, None), "the second may have come late");
        for member in 1..=70 {
            assert_eq!(change(&mut set, true, DONE, true), Change { member, adds: true });
            assert_eq!(change(&mut set, false, DONE, true), Change { member, adds: false });
        }
        assert_eq!(set.judge_last(&[0]), None, "nor is it known later");
        assert_eq!(set.judge_last(&[1]), Some((Wrong::Resurrected, 1)), "of others it is");
        assert_eq!(set.judge_last(&[64]), Some((Wrong::Resurrected, 64)), "also of the one in its place");
    }

    #[test]
    fn unknown_outcomes_are_open_and_refusals_are_not() {
        let mut set = Members::default();
        change(&mut set, true, End::Unknown, true);
        assert_eq!((set.judge_last(&[0]), set.judge_last(&[])), (None, None));
        change(&mut set, true, End::Refused, true);
        assert_eq!(set.judge_last(&[1]), Some((Wrong::Resurrected, 1)));
        assert_eq!(change(&mut set, true, DONE, true).member, 2);
        assert_eq!(change(&mut set, false, End::Refused, false), Change { member: 2, adds: false });
        assert_eq!(set.judge_last(&[]), Some((Wrong::Lost, 2)), "it stays when its removal was refused");
    }

    #[test]
    fn reads_are_checked_against_unchanged_members_only() {
        let mut set = Members::default();
        change(&mut set, true, DONE, true);
        let before = set.before();
        let adding = set.begin(true).expect("idle");
        assert_eq!(set.judge_one(before, 0, false), Verdict::Stale);
        assert_eq!(set.judge(before, &[]), Verdict::Stale);
        assert_eq!(set.judge(before, &[0]), Verdict::Fresh);
        assert_eq!(set.judge_one(before, adding.member, true), Verdict::Open, "in flight");
        set.end(adding, DONE, true);
        assert_eq!(set.judge(before, &[0]), Verdict::Fresh, "added after the read began");
        assert_eq!(set.judge(set.before(), &[0]), Verdict::Stale);
        assert_eq!(set.judge(before, &[0, 2]), Verdict::Invented);
    }

    #[test]
    fn a_set_stays_small_and_remembers_the_last() {
        let mut set = Members::default();
        let mut there = Vec::new();
        for _ in 0..500 {
            let change = change(&mut set, true, DONE, true);
            there.retain(|member| *member != change.member);
            if change.adds {
                there.push(change.member);
            }
            assert!(there.len() <= LIVE_MAX as usize);
            assert_eq!(set.judge_last(&there), None);
        }
        assert!(set.next > WINDOW);
        there.push(0);
        assert_eq!(set.judge_last(&there), Some((Wrong::Resurrected, 0)));
        assert!((0..200).all(|random| set.pick(random) < set.next && set.pick(random) + WINDOW >= set.next));
    }
}
