//! The text form of a change feed's cursor: URL-safe base64 of [`Encoded`] and a checksum.
//!
//! Consumers keep cursors, so a later release must still read this format. The checksum detects damage, not forgery: a
//! cursor grants no access, and nodes keep nothing from it.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};

use super::codec;
use super::feed::{FINGERPRINTS_MAX, Position};
use crate::data::context::{Context, Interval};
use crate::data::id::{Incarnation, Partition, hash64};

const TEXT_BYTES_MAX: usize = 4 << 20;
/// A position with more intervals is dropped, which resets its partition.
const INTERVALS_MAX: usize = 1 << 16;

#[derive(PartialEq, Debug, Default)]
pub(crate) struct Cursor {
    /// A hash of the cluster's origin and recoveries, the database and the prefix.
    pub source: u64,
    /// The partition that the next call serves first.
    pub first: u16,
    pub positions: BTreeMap<Partition, Position>,
}

/// Each interval is an index in [`Encoded::writers`], a first counter and a last one.
type Intervals = Vec<(usize, u64, u64)>;

#[derive(Serialize, Deserialize)]
struct Encoded {
    source: u64,
    first: u16,
    writers: Vec<Incarnation>,
    positions: Vec<(Partition, Option<u64>, Intervals)>,
    /// The fingerprints of the positions that have serial dots.
    fingerprints: Vec<(Partition, u64)>,
}

impl Cursor {
    pub fn encode(&self) -> String {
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
        let body = codec::encode(&Encoded { source: self.source, first: self.first, writers, positions, fingerprints });
        BASE64_URL_SAFE_NO_PAD.encode([&body[..], &hash64(&body).to_le_bytes()[..]].concat())
    }

    pub fn decode(text: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode((text.len() <= TEXT_BYTES_MAX).then_some(text)?).ok()?;
        let (body, _) = bytes.split_last_chunk::<8>().filter(|(body, sum)| hash64(body).to_le_bytes() == **sum)?;
        let Encoded { source, first, writers, positions, fingerprints } = codec::decode(body, TEXT_BYTES_MAX).ok()?;
        let mut cursor = Self { source, first, positions: BTreeMap::new() };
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
        let cursor = Cursor { source: 2, first: 3, positions: [(Partition(4), position)].into() };
        let text = |interval: [u8; 3]| {
            sealed(&[&[5, 2, 3, 1, 21, 1, 4, 1, 6, 2, 0, 1, 1][..], &interval[..], &[1, 4, 7][..]].concat())
        };
        let good = text([0, 8, 9]);
        assert_eq!(cursor.encode(), good);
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
        assert!(Cursor { source: 1, first: 0, positions }.encode().len() < 28_000);
    }
}
