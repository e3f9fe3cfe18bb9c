//! The causal context: a version vector plus the intervals of dots received after a gap.
//!
//! Each replica keeps one causal context per partition, following DottedDB (Gonçalves et al., SRDS 2017). A dot that is
//! in the context but not in the rows was superseded or removed at that replica. Removing an entry therefore needs no
//! tombstone, and a context must never contain a dot whose effects were not applied.

mod encoding;

use std::collections::BTreeMap;

use crdts::{CmRDT, CvRDT, VClock};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_128;

use super::id::{Dot, Incarnation};

/// A set of dots, stored as a version vector of each writer's (incarnation's) gap-free prefix, plus the intervals of
/// dots after gaps. Its size and the cost of its operations depend on the number of gaps, not on the number of dots.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Context {
    clock: VClock<Incarnation>,
    /// Maps the first dot of each interval to its last counter. An interval touches neither another interval nor the
    /// prefix, so equal sets have equal representations.
    intervals: BTreeMap<Dot, u64>,
}

/// The consecutive dots of one incarnation from counter `first` to counter `last`, both included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Interval {
    pub incarnation: Incarnation,
    pub first: u64,
    pub last: u64,
}

impl Interval {
    fn dot(self, counter: u64) -> Dot {
        Dot { incarnation: self.incarnation, counter }
    }

    pub(crate) fn count(self) -> u64 {
        self.last - self.first + 1
    }
}

impl Context {
    /// Returns true if the set contains `dot`.
    pub fn contains(&self, dot: Dot) -> bool {
        dot.counter <= self.clock.get(&dot.incarnation)
            || self.interval_from_below(dot).is_some_and(|interval| dot.counter <= interval.last)
    }

    /// Returns the last interval of the dot's incarnation that starts at or before the dot.
    fn interval_from_below(&self, dot: Dot) -> Option<Interval> {
        let (first, last) = self.intervals.range(..=dot).next_back()?;
        let Dot { incarnation, counter: first } = *first;
        (incarnation == dot.incarnation).then_some(Interval { incarnation, first, last: *last })
    }

    /// Adds one dot. Returns false if it was already present.
    pub fn insert(&mut self, dot: Dot) -> bool {
        let is_new = !self.contains(dot);
        if is_new {
            self.insert_interval(Interval { incarnation: dot.incarnation, first: dot.counter, last: dot.counter });
        }
        is_new
    }

    /// Adds every dot of `incarnation` up to and including `counter`.
    pub fn insert_upto(&mut self, incarnation: Incarnation, counter: u64) {
        self.insert_interval(Interval { incarnation, first: 1, last: counter });
    }

    pub(crate) fn insert_interval(&mut self, mut new: Interval) {
        let upto = self.clock.get(&new.incarnation);
        if new.last <= upto {
            return;
        }
        // Absorb every interval that overlaps or touches the new one, from the highest down.
        while let Some(old) = self.interval_from_below(new.dot(new.last.saturating_add(1)))
            && old.last.saturating_add(1) >= new.first
        {
            self.intervals.remove(&old.dot(old.first));
            (new.first, new.last) = (new.first.min(old.first), new.last.max(old.last));
        }
        if new.first <= upto + 1 {
            self.clock.apply(crdts::Dot::new(new.incarnation, new.last));
        } else {
            self.intervals.insert(new.dot(new.first), new.last);
        }
    }

    /// Returns the greatest n such that the set contains dots 1 to n of `incarnation`.
    pub fn upto(&self, incarnation: Incarnation) -> u64 {
        self.clock.get(&incarnation)
    }

    /// Returns the greatest counter of `incarnation` in the set, even if there are gaps below it.
    pub fn greatest(&self, incarnation: Incarnation) -> u64 {
        let highest = self.interval_from_below(Dot { incarnation, counter: u64::MAX });
        highest.map_or_else(|| self.upto(incarnation), |interval| interval.last)
    }

    /// Returns the version vector: for each writer (incarnation), the counter up to which the set contains all of its
    /// dots.
    pub fn vector(&self) -> impl Iterator<Item = (Incarnation, u64)> + '_ {
        self.clock.dots.iter().map(|(incarnation, upto)| (*incarnation, *upto))
    }

    /// Returns the dots that the version vector does not cover, because an earlier dot of the same writer is missing.
    pub fn cloud(&self) -> impl Iterator<Item = Dot> + '_ {
        self.after_gaps().flat_map(|interval| (interval.first..=interval.last).map(move |at| interval.dot(at)))
    }

    /// Returns the intervals that the version vector does not cover, in order.
    fn after_gaps(&self) -> impl Iterator<Item = Interval> + '_ {
        self.intervals.iter().map(|(dot, last)| Interval {
            incarnation: dot.incarnation,
            first: dot.counter,
            last: *last,
        })
    }

    /// Returns all dots as disjoint intervals: first the prefixes, then the intervals after gaps.
    pub(crate) fn intervals(&self) -> impl Iterator<Item = Interval> + '_ {
        let prefixes = self.vector().filter(|(_, last)| *last > 0);
        prefixes.map(|(incarnation, last)| Interval { incarnation, first: 1, last }).chain(self.after_gaps())
    }

    /// Returns the gaps: the missing dots that precede a dot of the same writer in the set.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Interval> + '_ {
        self.after_gaps().map(|above| {
            let below = self.interval_from_below(above.dot(above.first - 1));
            let first = below.map_or_else(|| self.upto(above.incarnation), |below| below.last) + 1;
            Interval { incarnation: above.incarnation, first, last: above.first - 1 }
        })
    }

    /// Returns the parts of `interval` that the set does not contain, in order.
    pub(crate) fn missing_in(&self, interval: Interval) -> impl Iterator<Item = Interval> + '_ {
        let mut next = self.upto(interval.incarnation).checked_add(1).map(|above| above.max(interval.first));
        std::iter::from_fn(move || {
            let mut first = next?;
            if let Some(held) = self.interval_from_below(interval.dot(first)).filter(|held| held.last >= first) {
                first = held.last.checked_add(1)?;
            }
            if first > interval.last {
                return None;
            }
            let above = self.intervals.range(interval.dot(first)..=interval.dot(interval.last)).next();
            next = above.map(|(dot, _)| dot.counter);
            Some(Interval { first, last: next.map_or(interval.last, |above| above - 1), ..interval })
        })
    }

    /// Returns the dots that are in `other` but not in `self`.
    pub(crate) fn missing<'a>(&'a self, other: &'a Context) -> impl Iterator<Item = Interval> + 'a {
        other.intervals().flat_map(|interval| self.missing_in(interval))
    }

    /// Returns true if the set contains no dots.
    pub fn is_empty(&self) -> bool {
        self.clock.is_empty() && self.intervals.is_empty()
    }

    /// Adds every dot of `other`.
    pub fn join(&mut self, other: &Context) {
        other.intervals().for_each(|interval| self.insert_interval(interval));
    }

    /// Returns a 128-bit hash that lets two replicas compare contexts without sending them.
    pub fn digest(&self) -> u128 {
        let after_gaps = self.after_gaps().flat_map(|one| [one.incarnation.0, 0, one.first, one.last]);
        let vector = self.vector().flat_map(|(incarnation, upto)| [incarnation.0, upto]);
        let mut bytes =
            SmallVec::<[u8; 256]>::with_capacity(8 + 16 * self.clock.dots.len() + 32 * self.intervals.len());
        for word in [self.clock.dots.len() as u64].into_iter().chain(vector).chain(after_gaps) {
            bytes.extend_from_slice(&word.to_le_bytes());
        }
        xxh3_128(&bytes)
    }

    /// Returns the number of dots that are in `other` but not in `self`.
    pub fn lacks(&self, other: &Context) -> u64 {
        self.missing(other).fold(0, |count, interval| interval.count().saturating_add(count))
    }

    /// Returns true if `self` is a superset of `other`.
    pub fn covers(&self, other: &Context) -> bool {
        self.missing(other).next().is_none()
    }

    /// Returns the dots that both sets contain.
    pub(crate) fn intersection(&self, other: &Context) -> Context {
        let (mut outside, mut both) = (Context::default(), Context::default());
        other.missing(self).for_each(|interval| outside.insert_interval(interval));
        outside.missing(self).for_each(|interval| both.insert_interval(interval));
        both
    }

    /// Returns the dots that at least `copies` of `contexts` contain.
    pub(crate) fn common_to<'a>(copies: usize, contexts: impl Iterator<Item = &'a Context>) -> Context {
        // The entry at index n holds the dots that occur more than n times.
        let mut counted = vec![Context::default(); copies.max(1)];
        for context in contexts {
            for at in (1..counted.len()).rev() {
                let again = counted[at - 1].intersection(context);
                counted[at].join(&again);
            }
            counted[0].join(context);
        }
        counted.pop().unwrap_or_default()
    }

    /// Returns the pointwise minimum of the two version vectors. Dots after a gap are left out.
    pub fn meet(&self, other: &Context) -> Context {
        let mut dots = BTreeMap::new();
        for (incarnation, upto) in self.vector() {
            let both = upto.min(other.upto(incarnation));
            if both > 0 {
                dots.insert(incarnation, both);
            }
        }
        Context { clock: VClock { dots }, intervals: BTreeMap::new() }
    }
}

impl CvRDT for Context {
    type Validation = std::convert::Infallible;

    fn validate_merge(&self, _: &Self) -> Result<(), Self::Validation> {
        Ok(())
    }

    fn merge(&mut self, other: Self) {
        self.join(&other);
    }
}

impl FromIterator<Dot> for Context {
    fn from_iter<T: IntoIterator<Item = Dot>>(dots: T) -> Self {
        let mut context = Context::default();
        for dot in dots {
            context.insert(dot);
        }
        context
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn dots() -> impl Strategy<Value = Vec<Dot>> {
        prop::collection::vec(
            (0..3_u64, 1..12_u64).prop_map(|(actor, counter)| Dot { incarnation: Incarnation(actor), counter }),
            0..30,
        )
    }

    #[test]
    fn the_size_depends_on_the_gaps_and_not_on_the_dots() {
        let dot = |counter| Dot { incarnation: Incarnation(1), counter };
        let mut context: Context = (1..=10).chain(100_000..300_000).map(dot).collect();
        assert_eq!(context.intervals().count(), 2);
        assert_eq!(context.gaps().map(|gap| (gap.first, gap.last)).collect::<Vec<_>>(), [(11, 99_999)]);
        (11..100_000).rev().for_each(|counter| assert!(context.insert(dot(counter))));
        assert_eq!((context.intervals().count(), context.upto(Incarnation(1))), (1, 299_999));
    }

    proptest! {
        #[test]
        fn behaves_as_a_set_of_dots(left in dots(), right in dots()) {
            let set_left: BTreeSet<Dot> = left.iter().copied().collect();
            let set_right: BTreeSet<Dot> = right.iter().copied().collect();
            let one: Context = left.iter().copied().collect();
            let two: Context = right.iter().copied().collect();
            for actor in 0..3 {
                for counter in 1..12 {
                    let dot = Dot { incarnation: Incarnation(actor), counter };
                    prop_assert_eq!(one.contains(dot), set_left.contains(&dot));
                }
            }
            let mut joined = one.clone();
            joined.join(&two);
            let mut other_way = two.clone();
            other_way.join(&one);
            prop_assert_eq!(&joined, &other_way);
            let union: Context = set_left.union(&set_right).copied().collect();
            prop_assert_eq!(&joined, &union);
            prop_assert_eq!(one.lacks(&two), set_right.difference(&set_left).count() as u64);
            prop_assert_eq!(one.covers(&two), set_right.is_subset(&set_left));
            let expand = |interval: Interval| (interval.first..=interval.last).map(move |at| interval.dot(at));
            let missing: BTreeSet<Dot> = one.missing(&two).flat_map(expand).collect();
            prop_assert_eq!(missing, &set_right - &set_left);
            let below = set_left.iter().flat_map(|dot| (1..dot.counter).map(|counter| Dot { counter, ..*dot }));
            let gaps: BTreeSet<Dot> = below.filter(|dot| !set_left.contains(dot)).collect();
            prop_assert_eq!(one.gaps().flat_map(expand).collect::<BTreeSet<_>>(), gaps);
            prop_assert_eq!(one.digest() == two.digest(), set_left == set_right);
            prop_assert!(one.covers(&one.meet(&two)) && two.covers(&one.meet(&two)));
        }
    }
}
