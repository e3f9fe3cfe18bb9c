//! The stored records of unfinished flushes.

use super::JobId;
use crate::data::id::Incarnation;
use crate::node::replica::{Overlay, decode, try_scan};
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::flush::FlushRecord;

const TAG: u8 = b'X';

fn key((partition, id): JobId) -> Vec<u8> {
    [&[TAG][..], &partition.0.to_be_bytes(), &id.to_be_bytes()].concat()
}

pub(super) fn put(overlay: &mut Overlay, job: JobId, record: &FlushRecord) {
    overlay.put(Space::Meta, key(job), codec::encode(&(job, record)));
}

pub(super) fn delete(overlay: &mut Overlay, job: JobId) {
    overlay.delete(Space::Meta, key(job));
}

pub(super) fn load(overlay: &Overlay) -> Result<Vec<(JobId, FlushRecord)>, StoreError> {
    let mut records = Vec::new();
    try_scan(overlay, Space::Meta, &[TAG], &[TAG + 1], |_, value| {
        records.push(decode(value, "the record of a flush")?);
        Ok(true)
    })?;
    Ok(records)
}

/// Makes the flushes in a restored store spare serial writes. A restored cluster may use a position again that a cutoff covers.
pub(in crate::node) fn spare_serial_writes(store: &dyn Storage, batch: &mut Batch) -> Result<(), StoreError> {
    for (job, mut record) in load(&Overlay::new(store))? {
        record.cutoff.spare(Incarnation::SERIAL);
        batch.put(Space::Meta, key(job), codec::encode(&(job, record)));
    }
    Ok(())
}
