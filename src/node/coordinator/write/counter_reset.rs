//! Collects the increments, set members and hash fields that a new value replaces but its coordinator did not know of.
//!
//! Each owner reports such entries when it acknowledges the value, and the coordinator removes them before it replies.
//! Increments made after the value must stay. An owner's report about its own increments therefore overrides other
//! owners' reports about them: another owner may have received later increments before it received the value.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::data::id::Incarnation;
use crate::data::mutation::Effect;
use crate::data::path::Path;
use crate::data::row::Put;
use crate::wire::message::{Count, Counted};

#[derive(Default)]
pub struct Counts {
    reporters: SmallVec<[Incarnation; 4]>,
    counts: Vec<Count>,
    /// True if an owner's report was truncated, so the new value replaces more entries than were reported.
    more: bool,
}

impl Counts {
    /// Records an owner's report of the increments and other entries that a new value replaces. Only the first report
    /// of each owner counts; a later one may include increments made after the value.
    pub fn hear(&mut self, told: Counted) {
        if self.reporters.contains(&told.incarnation) {
            return;
        }
        self.counts.retain(|count| count.dot.incarnation != told.incarnation);
        let reporters = &self.reporters;
        self.counts.extend(told.counts.into_iter().filter(|count| !reporters.contains(&count.dot.incarnation)));
        self.reporters.push(told.incarnation);
        self.more |= told.more;
    }

    /// Returns true if no owner has reported an increment or other entry that the new value must still remove.
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty() && !self.more
    }

    pub fn has_more(&self) -> bool {
        self.more
    }

    /// Returns true if removing the reported increments is not yet safe: one of them may be newer than the value that
    /// replaces them, and the owner that made it has not reported yet. An increment may be newer if its timestamp is
    /// later than the value's. If `again` is true, the value was re-sent with a new timestamp, so any increment may be.
    pub fn has_unconfirmed_counts(&self, again: bool) -> bool {
        self.counts.iter().any(|count| (count.later || again) && !self.reporters.contains(&count.dot.incarnation))
    }

    /// Returns the effects that remove all entries that the owners reported as replaced by a new value, and forgets
    /// those entries.
    pub fn take(&mut self) -> Vec<Effect> {
        let mut floors: BTreeMap<Path, Effect> = BTreeMap::new();
        for Count { floor, .. } in std::mem::take(&mut self.counts) {
            match floors.get_mut(&floor.path) {
                // Each owner may know a different dot of the same entry.
                Some(known) if known.put.is_none() => known.removes.extend(floor.removes),
                Some(known) if upto(known) >= upto(&floor) => {}
                _ => drop(floors.insert(floor.path.clone(), floor)),
            }
        }
        let mut effects: Vec<Effect> = floors.into_values().collect();
        for effect in &mut effects {
            effect.removes.sort_unstable();
            effect.removes.dedup();
        }
        effects
    }
}

fn upto(floor: &Effect) -> u64 {
    match floor.put {
        Some(Put::Floor { upto, .. }) => upto,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::decimal::Decimal;
    use crate::data::id::Dot;
    use crate::data::row::Generation;

    /// Builds a report entry for the increments that incarnation `by` made up to dot counter `upto`. `later` is true if
    /// they are newer than the value that replaces the counter.
    fn count(by: u64, upto: u64, later: bool) -> Count {
        let incarnation = Incarnation(by);
        let put = Put::Floor { upto, total: Decimal::from_integer(1) };
        let path = Path::tally(None, Generation(0), incarnation);
        let floor = Effect { path, removes: Vec::new(), put: Some(put) };
        Count { dot: Dot { incarnation, counter: upto }, later, floor }
    }

    fn told(by: u64, counts: Vec<Count>) -> Counted {
        Counted { incarnation: Incarnation(by), counts, more: false }
    }

    #[test]
    fn an_owner_is_the_authority_on_its_own_increments() {
        let mut counts = Counts::default();
        counts.hear(told(1, vec![count(2, 9, true), count(3, 4, false)]));
        assert!(counts.has_unconfirmed_counts(false));
        counts.hear(told(2, vec![count(2, 7, false), count(1, 5, true), count(3, 6, false)]));
        assert!(!counts.has_unconfirmed_counts(false), "the third had counted before the value was made");
        assert!(counts.has_unconfirmed_counts(true), "but perhaps not before it was made for the first time");
        counts.hear(told(2, vec![count(2, 8, false)]));
        assert_eq!(counts.take(), [count(2, 7, false).floor, count(3, 6, false).floor]);
        assert!(counts.is_empty() && !counts.has_unconfirmed_counts(true));
    }

    #[test]
    fn an_empty_report_overrides_other_owners_reports() {
        let mut counts = Counts::default();
        counts.hear(told(1, vec![count(2, 9, true)]));
        counts.hear(told(2, Vec::new()));
        counts.hear(told(3, vec![count(2, 9, true)]));
        assert!(counts.is_empty());
    }
}
