//! A change feed's cursor, and its text form: URL-safe base64 of [`Encoded`] or [`Compact`], and a checksum.
//!
//! Consumers keep cursors, so a later release must still read both formats. The checksum detects damage, not forgery: a
//! cursor grants no access, and nodes keep nothing from it.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::codec;
use super::feed::{FINGERPRINTS_MAX, Folded, Position, digest};
use crate::data::context::{Context, Interval};
use crate::data::id::{Incarnation, Partition, hash64};

const TEXT_BYTES_MAX: usize = 4 << 20;
/// A position with more intervals is dropped, which resets its partition.
const INTERVALS_MAX: usize = 1 << 16;
/// The most incarnations that a cursor folds, because each question lists them. Further ones keep their dots.
const ENDED_MAX: usize = 256;
/// The start of a [`Compact`] cursor. Base64 has no full stop.
const COMPACT_PREFIX: &str = "2.";

#[derive(PartialEq, Debug, Default)]
pub(crate) struct Cursor {
    /// A hash of the cluster's origin and recoveries, the database and the prefix.
    pub source: u64,
    /// The partition that the next call serves first.
    pub first: u16,
    /// The positions, without the dots of `ended`.
    pub positions: BTreeMap<Partition, Position>,
    /// The incarnations whose dots are folded.
    pub ended: BTreeSet<Incarnation>,
    /// For each position that has dots of `ended`, their digest.
    pub folded: BTreeMap<Partition, u64>,
}

/// Each interval is an index in [`Encoded::writers`], a first counter and a last one.
type Intervals = Vec<(usize, u64, u64)>;
/// Like [`Intervals`], for intervals whose first counter is 1.
type Prefixes = Vec<(usize, u64)>;

/// The long form, which has no folded dots. A consumer may still hold a whole cursor in it.
#[derive(Serialize, Deserialize)]
struct Encoded {
    source: u64,
    first: u16,
    writers: Vec<Incarnation>,
    positions: Vec<(Partition, Option<u64>, Intervals)>,
    /// The fingerprints of the positions that have serial dots.
    fingerprints: Vec<(Partition, u64)>,
}

/// The format that nodes write. The short form of the usual position pays for the digests.
#[derive(Serialize, Deserialize)]
struct Compact {
    /// Everything but the positions in `plain`.
    rest: Encoded,
    /// The positions without a gap and a listing, each with the difference between its partition and the previous one's.
    plain: Vec<(u16, Prefixes)>,
    ended: BTreeSet<Incarnation>,
    /// The high bytes of the folded dots' digest, for every position in the order of their partitions.
    digests: Vec<[u8; 6]>,
}

impl Cursor {
    /// Returns the dots that a partition's entry in `positions` omits, if it omits any.
    pub fn folded_at(&self, partition: Partition) -> Option<Folded> {
        self.folded.get(&partition).map(|digest| Folded { incarnations: self.ended.clone(), digest: *digest })
    }

    /// Moves a partition to `position`, which has either all its dots of ended incarnations, or none if they are unchanged.
    pub fn advance(&mut self, partition: Partition, mut position: Position) {
        if let Some(sum) = take_dots(partition, &mut position.seen, &self.ended) {
            self.folded.insert(partition, sum);
        }
        self.positions.insert(partition, position);
    }

    /// Replaces a partition's position, after a reset.
    pub fn restart(&mut self, partition: Partition, position: Position) {
        self.folded.remove(&partition);
        self.advance(partition, position);
    }

    /// Drops the positions of the other partitions, which resets them.
    pub fn retain(&mut self, keeps: impl Fn(Partition) -> bool) {
        self.positions.retain(|partition, _| keeps(*partition));
        self.folded.retain(|partition, _| keeps(*partition));
        if self.folded.is_empty() {
            self.ended.clear();
        }
    }

    /// Replaces the dots of `incarnations` by their digests, as far as the limit allows.
    pub fn fold(&mut self, incarnations: impl Iterator<Item = Incarnation>) {
        let added: BTreeSet<Incarnation> = incarnations.take(ENDED_MAX - self.ended.len()).collect();
        for (&partition, position) in &mut self.positions {
            if let Some(sum) = take_dots(partition, &mut position.seen, &added) {
                let folded = self.folded.entry(partition).or_default();
                *folded = folded.wrapping_add(sum);
            }
        }
        self.ended.extend(added);
    }

    pub fn encode(&self) -> String {
        let (mut rest, mut plain, mut previous) = (self.to_encoded(), Vec::new(), 0);
        rest.positions.retain(|(partition, unlisted, intervals)| {
            let is_plain = unlisted.is_none() && intervals.iter().all(|(_, first, _)| *first == 1);
            if is_plain {
                let prefixes: Prefixes = intervals.iter().map(|(index, _, last)| (*index, *last)).collect();
                plain.push((partition.0 - std::mem::replace(&mut previous, partition.0), prefixes));
            }
            !is_plain
        });
        let high_bytes = |partition: &Partition| {
            let [high @ .., _, _] = self.folded.get(partition).copied().unwrap_or(0).to_be_bytes();
            high
        };
        let digests = self.positions.keys().map(high_bytes).collect();
        format!("{COMPACT_PREFIX}{}", seal(&Compact { rest, plain, ended: self.ended.clone(), digests }))
    }

    fn to_encoded(&self) -> Encoded {
        let (mut writers, mut indexes, mut positions) = (Vec::new(), BTreeMap::new(), Vec::new());
        let mut fingerprints = Vec::new();
        for (partition, Position { seen, unlisted, fingerprints: own }) in &self.positions {
            fingerprints.extend(own.iter().map(|fingerprint| (*partition, *fingerprint)));
            let mut intervals = Intervals::new();
            for Interval { incarnation, first, last } in seen.intervals() {
                let index = *indexes.entry(incarnation).or_insert(writers.len());
                if index == writers.len() {
                    writers.push(incarnation);
                }
                intervals.push((index, first, last));
            }
            positions.push((*partition, *unlisted, intervals));
        }
        Encoded { source: self.source, first: self.first, writers, positions, fingerprints }
    }

    pub fn decode(text: &str) -> Option<Self> {
        let Some(text) = text.strip_prefix(COMPACT_PREFIX) else { return Self::from_encoded(unseal(text)?) };
        let Compact { mut rest, plain, ended, digests } = unseal(text)?;
        let mut partition = 0_u16;
        for (difference, prefixes) in plain {
            partition = partition.checked_add(difference)?;
            let intervals = prefixes.into_iter().map(|(index, last)| (index, 1, last)).collect();
            rest.positions.push((Partition(partition), None, intervals));
        }
        if digests.len() != rest.positions.len()
            || ended.len() > ENDED_MAX
            || rest.writers.iter().chain([&Incarnation::SERIAL]).any(|writer| ended.contains(writer))
        {
            return None;
        }
        rest.positions.sort_by_key(|(partition, ..)| *partition);
        let widen = |[a, b, c, d, e, f]: [u8; 6]| u64::from_be_bytes([a, b, c, d, e, f, 0, 0]);
        let sums = rest.positions.iter().map(|(partition, ..)| *partition).zip(digests.into_iter().map(widen));
        let mut folded: BTreeMap<Partition, u64> = sums.filter(|(_, sum)| *sum != 0).collect();
        let cursor = Self::from_encoded(rest)?;
        folded.retain(|partition, _| cursor.positions.contains_key(partition));
        Some(Self { ended, folded, ..cursor })
    }

    fn from_encoded(Encoded { source, first, writers, positions, fingerprints }: Encoded) -> Option<Self> {
        let mut cursor = Self { source, first, ..Self::default() };
        for (partition, unlisted, intervals) in positions.into_iter().filter(|it| it.2.len() <= INTERVALS_MAX) {
            let mut seen = Context::default();
            for (index, first, last) in intervals {
                let incarnation = *writers.get(index).filter(|_| (1..=last).contains(&first) && last < u64::MAX)?;
                seen.insert_interval(Interval { incarnation, first, last });
            }
            cursor.positions.insert(partition, Position { seen, unlisted, fingerprints: Vec::new() });
        }
        for (partition, fingerprint) in fingerprints {
            if let Some(position) =
                cursor.positions.get_mut(&partition).filter(|it| it.fingerprints.len() < FINGERPRINTS_MAX)
            {
                position.fingerprints.push(fingerprint);
            }
        }
        Some(cursor)
    }
}

/// Removes the dots of `incarnations` from `seen`, and returns their digest if there were any.
fn take_dots(partition: Partition, seen: &mut Context, incarnations: &BTreeSet<Incarnation>) -> Option<u64> {
    let is_taken = |interval: &Interval| incarnations.contains(&interval.incarnation);
    let sum =
        seen.intervals().filter(is_taken).map(|interval| digest(partition, interval)).reduce(u64::wrapping_add)?;
    let mut kept = Context::default();
    seen.intervals().filter(|interval| !is_taken(interval)).for_each(|interval| kept.insert_interval(interval));
    *seen = kept;
    Some(sum)
}

fn seal(format: &impl Serialize) -> String {
    let body = codec::encode(format);
    BASE64_URL_SAFE_NO_PAD.encode([&body[..], &hash64(&body).to_le_bytes()[..]].concat())
}

fn unseal<T: DeserializeOwned>(text: &str) -> Option<T> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode((text.len() <= TEXT_BYTES_MAX).then_some(text)?).ok()?;
    let (body, _) = bytes.split_last_chunk::<8>().filter(|(body, sum)| hash64(body).to_le_bytes() == **sum)?;
    codec::decode(body, TEXT_BYTES_MAX).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Dot;

    fn sealed(body: &[u8]) -> String {
        BASE64_URL_SAFE_NO_PAD.encode([body, &hash64(body).to_le_bytes()[..]].concat())
    }

    #[test]
    fn the_format_is_fixed_and_damage_is_refused() {
        let seen = Context::from_iter([1, 8, 9].map(|counter| Dot { incarnation: Incarnation(21), counter }));
        let position = Position { seen, unlisted: Some(6), fingerprints: vec![7] };
        let cursor = Cursor { source: 2, first: 3, positions: [(Partition(4), position)].into(), ..Cursor::default() };
        let text = |interval: [u8; 3]| {
            sealed(&[&[5, 2, 3, 1, 21, 1, 4, 1, 6, 2, 0, 1, 1][..], &interval[..], &[1, 4, 7][..]].concat())
        };
        let good = text([0, 8, 9]);
        assert_eq!(Cursor::decode(&good), Some(cursor));
        assert!((0..good.len()).all(|end| Cursor::decode(&good[..end]).is_none()));
        for interval in [[1, 8, 9], [0, 0, 9], [0, 9, 8]] {
            assert_eq!(Cursor::decode(&text(interval)), None);
        }
    }

    #[test]
    fn the_cursor_of_a_default_cluster_fits_in_a_url() {
        let mut position = Position { seen: Context::default(), unlisted: None, fingerprints: Vec::new() };
        (0..3).for_each(|writer| position.seen.insert_upto(Incarnation(u64::MAX - writer), 50_000));
        let positions = (0..1_024).map(|number| (Partition(number), position.clone())).collect();
        let cursor = Cursor { source: 1, positions, ..Cursor::default() };
        assert!(cursor.encode().len() < 28_000);
    }

    #[test]
    fn the_compact_format_and_its_digest_are_fixed() {
        let (running, ended) = (Incarnation(21), Incarnation(22));
        let mut seen = Context::default();
        seen.insert_upto(running, 9);
        let listed = Position { seen: seen.clone(), unlisted: Some(6), fingerprints: Vec::new() };
        seen.insert_upto(ended, 5);
        let plain = Position { seen: seen.clone(), unlisted: None, fingerprints: Vec::new() };
        let positions = [(Partition(4), plain), (Partition(7), listed)].into();
        let mut cursor = Cursor { source: 2, first: 3, positions, ..Cursor::default() };
        cursor.fold([ended].into_iter());
        let text = |ended: u8| {
            let start = [5, 2, 3, 1, 21, 1, 7, 1, 6, 1, 0, 1, 9, 0, 1, 4, 1, 0, 9, 1, ended, 2];
            format!("2.{}", sealed(&[&start[..], &[83, 97, 17, 4, 223, 201][..], &[0; 6][..]].concat()))
        };
        assert_eq!(cursor.encode(), text(22));
        assert_eq!(Cursor::decode(&text(21)), None);

        let folded = cursor.folded_at(Partition(4)).unwrap();
        assert_eq!(folded.find_in(Partition(4), &seen).map(|dots| dots.upto(ended)), Some(5));
        seen.insert_upto(ended, 6);
        assert_eq!(folded.find_in(Partition(4), &seen), None);
        assert_eq!(Cursor::decode(&text(22)), Some(cursor));
    }
}
