//! Ends the empty TTL generations that no coordinator reuses.
//!
//! A coordinator reuses only the generations that it has started since its view last changed (`types::generation_pool`). Each
//! restart in the cluster therefore leaves a refilled key with a few more expiry rows, which every read examines until their
//! TTL has passed. One owner lets such a generation expire, if it finds the generation empty before and after a whole GC round.
//! All owners have then applied its last removal. An addition joins only a generation with a live entry, or sets its expiry again.
//!
//! The check starts from the note that a refill leaves in the GC index when it starts or reuses a generation.

use crate::data::clock::{Hlc, Now, Stamp};
use crate::data::id::Incarnation;
use crate::data::mutation::{Effect, Mutation};
use crate::data::op::Key;
use crate::data::path::{Path, key_prefix, row_key};
use crate::data::row::{Generation, Put, Row};
use crate::node::gc_watermark::GcBounds;
use crate::node::replica::rules::stored_rules;
use crate::node::replica::{Overlay, Replica, get_row};
use crate::storage::{Space, StoreError};

/// A key may keep this many unexpired expiry rows: that of generation 0, and the two between which a coordinator alternates.
const KEPT_MAX: usize = 3;

/// Returns true if the key with this row-key prefix has more expiry rows than it needs, so that `generation` is worth a scan.
pub(super) fn may_be(
    overlay: &Overlay,
    prefix: &[u8],
    generation: Generation,
    floor_ms: u64,
) -> Result<bool, StoreError> {
    if generation == Generation(0) {
        return Ok(false);
    }
    Ok(stored_rules(overlay, prefix)?.deadlines().filter(|(_, at_ms)| *at_ms >= Some(floor_ms)).count() > KEPT_MAX)
}

impl Replica {
    /// Handles a generation that a scan has found empty. The `note` in the GC index has as its `mark` the time at which an
    /// earlier scan found that.
    pub(super) fn retire(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        cut: &GcBounds,
        (note, mark): (Vec<u8>, Option<Hlc>),
        key: &Key,
        generation: Generation,
    ) -> Result<(), StoreError> {
        let (partition, path) = (self.partition_of(key), Path::deadline(generation));
        let Some(Row::Deadline(held)) = get_row(overlay, &row_key(&key_prefix(partition, key), &path))? else {
            return Ok(());
        };
        // A mark counts neither if the generation was used after it, nor if it was set while the clock was ahead.
        let Some(mark) = mark.filter(|mark| held.stamp.hlc < *mark && *mark <= self.clock.last()) else {
            let mark = self.clock.tick(now, Hlc(0));
            overlay.put(Space::Meta, note, mark.0.to_be_bytes().to_vec());
            return Ok(());
        };
        if mark >= cut.began || !cut.target.contains(held.dot) {
            return Ok(());
        }
        // The new expiry row gets a note, which may have the same storage key as this one.
        self.delete_note(overlay, partition, note)?;
        // No timestamp lies between the two, so a concurrent reuse of the generation wins.
        let Some(next) = held.stamp.incarnation.0.checked_add(1) else { return Ok(()) };
        let stamp = Stamp { incarnation: Incarnation(next), ..held.stamp };
        let put = Some(Put::Deadline { stamp, at_ms: Some(stamp.hlc.wall_ms()) });
        let effects = vec![Effect { path, removes: Vec::new(), put }];
        self.build_and_apply(overlay, now, key, None, false, Hlc(0), |mint| {
            vec![Mutation { dot: mint.dot(), effects }]
        })?;
        Ok(())
    }
}
