//! Identifies the write at a serial position, because a rollback gives the same position to another write.
//!
//! A *fingerprint* is a hash of the write's log entry. The replica stores the fingerprint of the last trimmed position. For
//! a position that has arrived without its log entry, the replica chooses a fingerprint of its own.

use super::log_entry;
use crate::data::clock::Hlc;
use crate::data::id::{Dot, Incarnation, Partition, hash64};
use crate::node::replica::keys::tagged;
use crate::node::replica::{Overlay, Replica, decode};
use crate::storage::{Space, StoreError};
use crate::wire::codec;

/// The first byte of the metadata key of a partition's last trimmed position and its fingerprint.
const TAG: u8 = b't';
/// The fingerprint of a position that an earlier release has trimmed.
const UNRECORDED: u64 = 0;

impl Replica {
    /// Returns the fingerprint of a serial position, unless the replica lacks the position or has trimmed a later one too.
    pub(crate) fn serial_fingerprint(
        &self,
        overlay: &Overlay,
        partition: Partition,
        position: u64,
    ) -> Result<Option<u64>, StoreError> {
        if self.loaded(partition).is_none_or(|state| state.log_start.greatest(Incarnation::SERIAL) != position) {
            return self.logged_fingerprint(overlay, partition, position);
        }
        let Some(bytes) = overlay.get(Space::Meta, &tagged(TAG, partition))? else { return Ok(Some(UNRECORDED)) };
        let (recorded, fingerprint): (u64, u64) = decode(&bytes, "a serial fingerprint")?;
        Ok(Some(if recorded == position { fingerprint } else { UNRECORDED }))
    }

    /// Stores the fingerprint of the position that becomes the last trimmed one. Its log entry must not be deleted yet.
    pub(in crate::node::replica) fn store_serial_fingerprint(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        position: u64,
    ) -> Result<(), StoreError> {
        let (logged, run) = (self.logged_fingerprint(overlay, partition, position)?, (self.incarnation, self.now_us));
        let state = self.state(overlay, partition)?;
        let own = (run, state.version, state.newest, state.promised);
        let fingerprint = logged.unwrap_or_else(|| hash64(&codec::encode(&own)));
        overlay.put(Space::Meta, tagged(TAG, partition), codec::encode(&(position, fingerprint)));
        Ok(())
    }

    fn logged_fingerprint(
        &self,
        overlay: &Overlay,
        partition: Partition,
        position: u64,
    ) -> Result<Option<u64>, StoreError> {
        let dot = Dot { incarnation: Incarnation::SERIAL, counter: position };
        Ok(log_entry(overlay, partition, dot)?.map(|entry| {
            // An entry from a read repair, or for a lost position, can lack both the timestamp and the operation ID.
            let own = (entry.made == Hlc(0)).then_some(self.incarnation);
            hash64(&codec::encode(&(&entry.key, entry.made, entry.op_id, own)))
        }))
    }
}
