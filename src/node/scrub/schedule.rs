//! Stores the position of a shard's scrub and the time of its next one. Without them, a node that restarts often would
//! never finish a scrub, or never begin one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::RowRange;
use super::scrubber::Scrubber;
use crate::data::clock::Now;
use crate::data::id::{Partition, mix64};
use crate::node::context::ShardContext;
use crate::node::io::ShardOptions;
use crate::node::replica::{Overlay, decode};
use crate::ring::lanes::LaneShare;
use crate::ring::view::View;
use crate::storage::{Space, StoreError};
use crate::wire::codec;
use crate::wire::status::ScrubStatus;

/// The first byte of the record's key in [`Space::Meta`]. The lane's number follows.
const TAG: u8 = b'S';
/// A scrub waits this long after a start, because it skips the partitions whose owners are not in sync.
const START_DELAY_US: u64 = 10_000_000;

#[derive(Serialize, Deserialize)]
struct Record {
    /// The fingerprint of the node's division into lanes, which determines the partitions that `position` refers to.
    lanes: u16,
    /// The Unix millisecond at which the next scrub starts.
    next_ms: u64,
    position: Option<(Partition, Bytes)>,
    report: ScrubStatus,
}

fn record_key(options: &ShardOptions) -> Vec<u8> {
    [&[TAG][..], &options.lane.to_be_bytes()].concat()
}

impl Scrubber {
    /// Sets the monotonic time at which the next background scrub starts; `u64::MAX` means never.
    pub(super) fn schedule(&mut self, now: Now, at_us: u64) {
        self.at_us = at_us;
        self.scrub.next_pass_ms = now.wall_ms.saturating_add(at_us.saturating_sub(now.mono_us) / 1_000);
        self.scrub.is_unsaved |= at_us != u64::MAX;
    }

    /// Adds the record to the batch if it has changed, unless the node has only guessed its partitions.
    pub fn save(&mut self, options: &ShardOptions, share: &LaneShare, view: &View, overlay: &mut Overlay) {
        if self.scrub.is_unsaved && view.is_founded() {
            self.scrub.is_unsaved = false;
            let record = Record {
                lanes: share.fingerprint(),
                next_ms: self.scrub.next_pass_ms,
                position: self.scrub.position().map(|range| (range.partition, range.from.clone())),
                report: self.scrub.report(),
            };
            overlay.put(Space::Meta, record_key(options), codec::encode(&record));
        }
    }

    /// Continues the scrub and the schedule of the previous process.
    pub fn load(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        // Stagger the first scrub, so that nodes neither scrub at the same time nor right after starting.
        let mut at_us = match cx.options.scrub_interval_us {
            0 => u64::MAX,
            interval_us => cx.now.mono_us + interval_us / 2 + mix64(cx.replica.incarnation.0) % (interval_us / 2 + 1),
        };
        let earliest_us = cx.now.mono_us + START_DELAY_US;
        if let Some(bytes) = cx.overlay.get(Space::Meta, &record_key(cx.options))? {
            let Record { lanes, next_ms, position, report } = decode(&bytes, "the position of the scrub")?;
            let wait_us = next_ms.saturating_sub(cx.now.wall_ms).saturating_mul(1_000);
            // A longer wait means that the interval was shortened or that the clock went back.
            if wait_us < cx.options.scrub_interval_us {
                at_us = earliest_us.max(cx.now.mono_us + wait_us);
            }
            if let Some((partition, from)) = position {
                self.begin(cx, earliest_us);
                if lanes == cx.replica.share.fingerprint() {
                    self.scrub.skip_to(RowRange { partition, from }, report);
                }
            }
        }
        self.schedule(cx.now, at_us);
        Ok(())
    }
}
