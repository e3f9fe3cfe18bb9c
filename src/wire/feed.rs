//! The messages of the change feed. They are encoded by position.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::context::{Context, Interval};
use crate::data::id::{Incarnation, Namespace, Partition, mix64};

/// The most keys that one call may ask for.
pub(crate) const COUNT_MAX: u32 = 10_000;
/// The longest time for which a call waits for a change.
pub(crate) const BLOCK_MS_MAX: u64 = 30_000;
/// The pause between two attempts of a consumer that waits for a change.
pub(crate) const POLL_MS: u64 = 500;
/// The most fingerprints of one position. Dropping the oldest can only cause a reset.
pub(super) const FINGERPRINTS_MAX: usize = 16;

/// A consumer's request for the changes after its cursor.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Query {
    pub cursor: String,
    pub namespace: Namespace,
    pub prefix: Bytes,
    /// The consumer's number, and the number of consumers that share the partitions.
    pub shard: (u16, u16),
    pub count: u32,
    pub block_ms: u64,
    /// The time limit of the call, in addition to `block_ms`.
    pub timeout_us: u64,
}

impl Query {
    pub fn new(cursor: impl Into<String>, timeout_us: u64) -> Self {
        let (cursor, namespace) = (cursor.into(), Namespace::default());
        Self { cursor, namespace, prefix: Bytes::new(), shard: (0, 1), count: 1_000, block_ms: 0, timeout_us }
    }
}

/// One page of the change feed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Changes {
    /// The position after this page. Store it once the page has been processed.
    pub cursor: String,
    /// The keys that may have been written or deleted. A strict quorum read includes those changes.
    pub keys: Vec<Bytes>,
    /// The ranges of slots whose changes are unknown. The consumer must reread or drop each key that it holds in them.
    /// This page and the following ones list their current keys.
    pub resets: Vec<RangeInclusive<u16>>,
    /// True if every partition has answered, and none had further keys to list.
    pub caught_up: bool,
}

impl Changes {
    /// Returns true if the page has no key and no reset.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.resets.is_empty()
    }
}

/// A consumer's progress in one partition.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The dots whose keys have been listed, or are left to the listing after a reset.
    pub seen: Context,
    /// The key hash at which the listing after a reset continues.
    pub unlisted: Option<u64>,
    /// The owners' fingerprints of the last serial write in `seen`, newest first. Normally all owners have the same one.
    pub fingerprints: Vec<u64>,
}

impl Position {
    /// Adds the fingerprints of `other` if it ends at the same serial position. Owners must have just confirmed both.
    pub fn add_fingerprints(&mut self, other: &Self) {
        if self.seen.greatest(Incarnation::SERIAL) == other.seen.greatest(Incarnation::SERIAL) {
            for fingerprint in &other.fingerprints {
                if !self.fingerprints.contains(fingerprint) {
                    self.fingerprints.insert(0, *fingerprint);
                }
            }
            self.fingerprints.truncate(FINGERPRINTS_MAX);
        }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Question {
    pub namespace: Namespace,
    /// `None` asks for an [`Answer::Reset`].
    pub position: Option<Position>,
    /// The most log entries to read, and keys to list. With 0, the owner only counts its backlog.
    pub limit: u32,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// An owner sends no `position` for a limit of 0. `backlog` counts the log entries that remain to be listed.
    Page {
        position: Option<Position>,
        keys: Vec<Bytes>,
        backlog: u64,
    },
    /// The owner's log cannot continue from the position. A majority of the owners hold the dots of this one.
    Reset(Position),
    Declined,
}

/// Returns a 48-bit hash of some dots of a partition, in the high bits. The digest of a set of dots is the wrapping sum of its
/// intervals' digests, so the digests of several partitions and owners can be added.
pub(crate) fn digest(partition: Partition, Interval { incarnation, first, last }: Interval) -> u64 {
    [partition.0.into(), incarnation.0, first, last].into_iter().fold(u64::MAX, |hash, word| mix64(hash ^ word)) << 16
}

/// Stands for the dots that some ended incarnations have in one position.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Folded {
    pub incarnations: BTreeSet<Incarnation>,
    pub digest: u64,
}

impl Folded {
    /// Returns the dots of these incarnations in `context`, if they are exactly the folded ones.
    pub fn find_in(&self, partition: Partition, context: &Context) -> Option<Context> {
        let (mut dots, mut sum) = (Context::default(), 0_u64);
        for interval in context.intervals().filter(|interval| self.incarnations.contains(&interval.incarnation)) {
            dots.insert_interval(interval);
            sum = sum.wrapping_add(digest(partition, interval));
        }
        (sum == self.digest).then_some(dots)
    }
}

/// Describes the replicas that one or more lanes hold of a consumer's partitions.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// For each incarnation, the [`digest`] of its dots in all those replicas.
    pub digests: BTreeMap<Incarnation, u64>,
    /// The fingerprint of the last serial write of each replica that has one.
    pub fingerprints: Vec<(Partition, u64)>,
    /// The incarnations under which the lanes allocate dots.
    pub running: BTreeSet<Incarnation>,
    /// The number of hints that the lanes store. A hint may hold dots that no owner has.
    pub hints: u64,
}

impl Summary {
    pub fn add_digest(&mut self, incarnation: Incarnation, digest: u64) {
        let sum = self.digests.entry(incarnation).or_default();
        *sum = sum.wrapping_add(digest);
    }

    pub fn merge(&mut self, other: Self) {
        other.digests.into_iter().for_each(|(incarnation, digest)| self.add_digest(incarnation, digest));
        self.fingerprints.extend(other.fingerprints);
        self.running.extend(other.running);
        self.hints = self.hints.saturating_add(other.hints);
    }
}

/// A message between the consumer's node and another member.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum FeedBody {
    Ask(Question),
    Answer(Answer),
    /// Asks a lane for its summary of the partitions from `first` to before `end`. The reply goes to the lane of `first`.
    Survey {
        first: Partition,
        end: u16,
    },
    /// Answers the survey that was sent to the lane of the partition `asked`. A lane that cannot answer sends no `summary`.
    /// The lane of `first` also lists one of the surveyed partitions for each other lane of its node.
    Surveyed {
        asked: Partition,
        summary: Option<Summary>,
        other_lanes: Vec<Partition>,
    },
    /// Like `Ask`, for a position that also has the folded dots.
    AskFolded(Question, Box<Folded>),
}
