//! Stores the position of a shard's scrub and the time of its next one. Without them, a node that restarts often would
//! never finish a scrub, or never begin one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Shard;
use crate::data::clock::Now;
use crate::data::id::Partition;
use crate::node::replica::{Turn, decode};
use crate::node::scrub::RowRange;
use crate::ring::record::SNAPSHOTS_VERSION;
use crate::storage::{Space, StoreError};
use crate::wire::codec;
use crate::wire::status::ScrubStatus;

/// The first byte of the record's key in [`Space::Meta`]. The lane's number follows.
const TAG: u8 = b'S';
/// A scrub waits this long after a start, because it skips the partitions whose owners are not in sync.
const START_DELAY_US: u64 = 10_000_000;

#[derive(Serialize, Deserialize)]
struct Record {
    /// The number of lanes, which determines the partitions that `position` refers to.
    lanes: u16,
    /// The Unix millisecond at which the next scrub starts.
    next_ms: u64,
    position: Option<(Partition, Bytes)>,
    report: ScrubStatus,
}

impl Shard {
    fn scrub_key(&self) -> Vec<u8> {
        [&[TAG][..], &self.options.lane.to_be_bytes()].concat()
    }

    /// Sets the monotonic time at which the next background scrub starts; `u64::MAX` means never.
    pub(super) fn schedule_scrub(&mut self, now: Now, at_us: u64) {
        self.scrub_at_us = at_us;
        self.scrub.next_pass_ms = now.wall_ms.saturating_add(at_us.saturating_sub(now.mono_us) / 1_000);
        self.scrub.is_unsaved |= at_us != u64::MAX;
    }

    /// Continues the scrub and the schedule of the previous process.
    pub(super) fn load_scrub(&mut self, now: Now, turn: &Turn) -> Result<(), StoreError> {
        let (mut at_us, earliest_us) = (self.scrub_at_us, now.mono_us + START_DELAY_US);
        if let Some(bytes) = turn.get(Space::Meta, &self.scrub_key())? {
            let Record { lanes, next_ms, position, report } = decode(&bytes, "the position of the scrub")?;
            let wait_us = next_ms.saturating_sub(now.wall_ms).saturating_mul(1_000);
            // A longer wait means that the interval was shortened or that the clock went back.
            if wait_us < self.options.scrub_interval_us {
                at_us = earliest_us.max(now.mono_us + wait_us);
            }
            if let Some((partition, from)) = position {
                self.begin_scrub(Now { mono_us: earliest_us, ..now });
                if lanes == self.options.lanes {
                    self.scrub.skip_to(RowRange { partition, from }, report);
                }
            }
        }
        self.schedule_scrub(now, at_us);
        Ok(())
    }

    /// Adds the record to the batch if it has changed.
    pub(super) fn save_scrub(&mut self, turn: &mut Turn) {
        if self.scrub.is_unsaved && self.view.version() >= SNAPSHOTS_VERSION {
            self.scrub.is_unsaved = false;
            let record = Record {
                lanes: self.options.lanes,
                next_ms: self.scrub.next_pass_ms,
                position: self.scrub.position().map(|range| (range.partition, range.from.clone())),
                report: self.scrub.report(),
            };
            turn.put(Space::Meta, self.scrub_key(), codec::encode(&record));
        }
    }
}
