//! The checker's model of a counter. Increments commute, so any number of writers is allowed. A correct sum is at least
//! the acknowledged increments and at most those plus the ones in flight or of unknown outcome.

use super::register::{Before, End, Verdict, Wrong};

#[derive(Clone, Debug, Default)]
pub struct Counter {
    acknowledged: u64,
    unknown: u64,
    in_flight: u64,
    acknowledged_at_us: u64,
    stand_ins: bool,
}

impl Counter {
    /// Records the start of an increment by one.
    pub fn begin(&mut self) {
        self.in_flight += 1;
    }

    pub fn end(&mut self, end: End) {
        self.in_flight -= 1;
        match end {
            End::Acknowledged { at_us, stand_ins, .. } => {
                self.acknowledged += 1;
                self.acknowledged_at_us = at_us;
                // A read must include every increment, so one increment held by a fallback node lifts the freshness
                // guarantee for the rest of the run.
                self.stand_ins |= stand_ins;
            }
            End::Refused => {}
            End::Unknown => self.unknown += 1,
        }
    }

    pub fn is_written(&self) -> bool {
        self.acknowledged + self.unknown > 0
    }

    pub fn before(&self) -> Before {
        Before {
            acknowledged: self.acknowledged,
            at_us: self.acknowledged_at_us,
            may_be_missed: self.stand_ins,
            nodes: 0,
        }
    }

    /// Checks the `sum` returned by a read that began at `before`; an absent counter is 0. `doubted` is the number of
    /// increments that the receipt says may be counted twice.
    pub fn judge(&self, before: Before, sum: i64, doubted: u32) -> Verdict {
        let most = self.acknowledged + self.unknown + self.in_flight;
        match u64::try_from(sum) {
            Ok(sum) if sum > most + u64::from(doubted) => Verdict::Duplicated,
            Ok(sum) if sum > most => Verdict::Open,
            Ok(sum) if sum < before.acknowledged => Verdict::Stale,
            Ok(_) => Verdict::Fresh,
            Err(_) => Verdict::Invented,
        }
    }

    pub fn judge_last(&self, sum: i64) -> Option<Wrong> {
        match self.judge(self.before(), sum, 0) {
            Verdict::Stale => Some(Wrong::Lost),
            Verdict::Duplicated => Some(Wrong::Duplicated),
            Verdict::Invented => Some(Wrong::Invented),
            Verdict::Fresh | Verdict::Open => None,
        }
    }

    pub fn told(&self) -> String {
        let Self { acknowledged, unknown, in_flight, .. } = self;
        format!("{acknowledged} acknowledged, {in_flight} in flight, {unknown} of unknown outcome")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_is_bounded_by_acknowledged_and_possible_increments() {
        let mut counter = Counter::default();
        for end in [
            End::Acknowledged { at_us: 1, stand_ins: false, nodes: 0, owners: 0 },
            End::Acknowledged { at_us: 2, stand_ins: false, nodes: 0, owners: 0 },
            End::Unknown,
            End::Refused,
        ] {
            counter.begin();
            counter.end(end);
        }
        assert_eq!(counter.judge_last(1), Some(Wrong::Lost));
        assert_eq!(counter.judge_last(2), None);
        assert_eq!(counter.judge_last(3), None);
        assert_eq!(counter.judge_last(4), Some(Wrong::Duplicated));
        assert_eq!(counter.judge_last(-1), Some(Wrong::Invented));
        let before = counter.before();
        counter.begin();
        assert_eq!(counter.judge(before, 4, 0), Verdict::Fresh, "one is in flight");
        counter.end(End::Acknowledged { at_us: 3, stand_ins: true, nodes: 0, owners: 0 });
        assert_eq!(counter.judge(before, 2, 0), Verdict::Fresh, "acknowledged after the read began");
        assert_eq!(counter.judge(counter.before(), 2, 0), Verdict::Stale);
        assert!(counter.before().may_be_missed);
        assert_eq!(counter.judge(before, 5, 0), Verdict::Duplicated);
        assert_eq!(counter.judge(before, 5, 1), Verdict::Open, "the receipt allows for it");
        assert_eq!(counter.judge(before, 6, 1), Verdict::Duplicated);
    }
}
