//! The replica's side of a change of owners: transfers operation IDs and GC timestamps, and deletes old copies.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::data::id::{OpId, Partition};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::cache::recent_ops::Known;
use crate::node::replica::keys::{op_key, tagged, upper_bound};
use crate::node::replica::operations::decode_record;
use crate::node::replica::{Overlay, Replica, corrupt, gc, try_scan};
use crate::storage::{Space, StoreError};
use crate::wire::carried_reply::{Operation, ReplyCopy, pack_operations, unpack_operations};
use crate::wire::control::{HandoverState, OperationDigests};

/// The approximate size of one operation ID with its dot in a message.
pub(crate) const OPERATION_BYTES: usize = 40;
/// The maximum number of operation ID ranges hashed for one request. The peer returns every range that differs.
const RANGES_MAX: usize = 16;
/// A page of operation IDs ends once its replies have this many bytes.
const REPLY_BYTES_MAX: usize = 128 << 10;

type Record = (Operation, Option<ReplyCopy>);

/// Returns up to `count_max` stored operation IDs in `from..to`, and the next one if there are more.
fn operations(
    overlay: &Overlay,
    partition: Partition,
    (from, to): (OpId, Option<OpId>),
    count_max: usize,
) -> Result<(Vec<Record>, Option<OpId>), StoreError> {
    let prefix = tagged(b'o', partition);
    let to = to.map_or_else(|| upper_bound(&prefix), |to| op_key(partition, to).to_vec());
    let (mut found, mut next, mut reply_bytes) = (Vec::new(), None, 0);
    try_scan(overlay, Space::Meta, &op_key(partition, from), &to, |key, value| {
        let op_id = key[prefix.len()..].try_into().map(OpId).map_err(|_| corrupt("an operation ID's key"))?;
        let (Known { dot, tally }, reply) = decode_record(value)?;
        if found.len() >= count_max || reply_bytes >= REPLY_BYTES_MAX {
            next = Some(op_id);
        } else {
            reply_bytes += reply.as_ref().map_or(0, |(_, value)| value.len());
            found.push(((op_id, dot, tally), reply));
        }
        Ok(next.is_none())
    })?;
    Ok((found, next))
}

/// Returns the number of operation IDs in a page of about `bytes_max` bytes.
fn page_length(bytes_max: usize) -> usize {
    bytes_max / OPERATION_BYTES + 1
}

/// Hashes operation IDs without their dots, because owners may have recorded different dots of one operation.
fn digest(records: &[Record]) -> u64 {
    records.iter().fold(0, |sum, ((op_id, _, tally), reply)| {
        xxh3_64_with_seed(&op_id.0, u64::from(*tally) + 2 * u64::from(reply.is_some())).wrapping_add(sum)
    })
}

/// Reads the stored operation IDs starting at `from`, about half as many as fit in `bytes_max` bytes, splits them into
/// ranges and hashes each. Another node compares the hashes with its own in [`Replica::differing_operations`].
pub(crate) fn operation_digests(
    overlay: &Overlay,
    partition: Partition,
    from: OpId,
    bytes_max: usize,
) -> Result<OperationDigests, StoreError> {
    let range_length = page_length(bytes_max).div_ceil(2 * RANGES_MAX);
    let (own, end) = operations(overlay, partition, (from, None), range_length * RANGES_MAX)?;
    let ends = own.chunks(range_length).skip(1).map(|next| Some(next[0].0.0)).chain([end]);
    let digests = own.chunks(range_length).map(digest).chain([digest(&[])]);
    Ok(OperationDigests { from, ranges: ends.zip(digests).collect() })
}

impl Replica {
    /// Marks every loaded partition as bootstrapping, so that its replies stop counting toward strict quorums.
    pub(crate) fn restart_bootstrap(&mut self) {
        let in_sync = self.partitions_loaded().filter(|(_, state)| !state.novice).map(|(partition, _)| partition);
        in_sync.collect::<Vec<_>>().into_iter().for_each(|partition| self.restart_bootstrap_of(partition));
    }

    /// Marks one loaded partition as bootstrapping.
    pub(crate) fn restart_bootstrap_of(&mut self, partition: Partition) {
        if let Some(state) = &mut self.partitions[usize::from(partition.0)] {
            (state.novice, state.behind) = (true, true);
            self.schedule_checkpoint(partition);
        }
    }

    /// Returns a partition's causal context and garbage-collection timestamps, for another node that stores the
    /// partition during a change of owners. If `operations_from` is set, also returns about `bytes_max` bytes of stored
    /// operation IDs, starting at that ID. A full sync carries neither the timestamps nor the IDs.
    pub(crate) fn handover_state(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        operations_from: Option<OpId>,
        bytes_max: usize,
    ) -> Result<HandoverState, StoreError> {
        let agreed = gc::agreed(overlay, partition)?;
        let state = self.state(overlay, partition)?;
        let mut handover = HandoverState {
            seen: state.seen.clone(),
            promised: state.promised,
            agreed,
            dropped: state.dropped,
            operations: Vec::new(),
            next_operation: None,
        };
        if let Some(from) = operations_from {
            let (records, next) = operations(overlay, partition, (from, None), page_length(bytes_max))?;
            (handover.operations, handover.next_operation) = (pack_operations(&records), next);
        }
        Ok(handover)
    }

    /// Like [`Replica::handover_state`], but omits each range of operation IDs whose digest equals the other node's.
    pub(crate) fn differing_operations(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        theirs: &OperationDigests,
        bytes_max: usize,
    ) -> Result<HandoverState, StoreError> {
        let mut handover = self.handover_state(overlay, partition, None, bytes_max)?;
        let end = theirs.ranges.last().and_then(|(end, _)| *end);
        let (own, next) = operations(overlay, partition, (theirs.from, end), page_length(bytes_max))?;
        let mut rest = own.as_slice();
        for (end, their_digest) in &theirs.ranges {
            let range;
            (range, rest) = rest.split_at(rest.partition_point(|((op_id, ..), _)| end.is_none_or(|end| *op_id < end)));
            if digest(range) != *their_digest {
                handover.operations.extend(pack_operations(range));
            }
        }
        handover.next_operation = next.or(end);
        Ok(handover)
    }

    /// Merges the garbage-collection timestamps and operation IDs from another node's copy of the partition into this
    /// replica, during a change of owners.
    pub(crate) fn take_handover_state(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        handover: &HandoverState,
    ) -> Result<(), StoreError> {
        self.agree(overlay, partition, handover.agreed)?;
        let state = self.state(overlay, partition)?;
        state.promised = state.promised.max(handover.promised);
        state.dropped = state.dropped.max(handover.dropped);
        self.schedule_checkpoint(partition);
        self.store_operations(overlay, partition, &handover.operations)
    }

    /// Adds another node's stored operation IDs to this replica's.
    pub(crate) fn store_operations(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        operations: &[Operation],
    ) -> Result<(), StoreError> {
        for ((op_id, dot, tally), reply) in unpack_operations(operations) {
            let stored = overlay.get(Space::Meta, &op_key(partition, op_id))?.map(|bytes| decode_record(&bytes));
            let (stored, theirs) = (stored.transpose()?, Known { dot, tally });
            let reply = reply.filter(|reply| stored.as_ref().is_none_or(|(_, kept)| Some(reply) > kept.as_ref()));
            // The record that a running total contains the operation prevents a retry from counting again.
            if stored.is_none_or(|(known, _)| !known.tally && (tally || reply.is_some())) {
                self.store_op_id(overlay, partition, op_id, theirs)?;
            }
            if let Some(reply) = reply {
                self.store_reply(overlay, partition, (op_id, theirs), reply)?;
            }
        }
        Ok(())
    }

    /// Deletes the copy of a partition that this node no longer holds.
    ///
    /// The highest allocated dot is kept, so the node can keep its incarnation without reusing a dot. A new incarnation
    /// for each deleted partition would enlarge every causal context.
    pub(crate) fn discard_partition(&mut self, overlay: &mut Overlay, partition: Partition) -> Result<(), StoreError> {
        let had_lost_data = self.amnesia;
        self.forget_partition(overlay, partition)?;
        self.amnesia = had_lost_data;
        let reuses_dots = self.planted == InjectedBug::DiscardReusesDots;
        let state = self.state(overlay, partition)?;
        state.op_first_ms = u64::MAX;
        if reuses_dots {
            state.spent = 0;
        }
        let operations = tagged(b'o', partition);
        overlay.delete_range(Space::Meta, operations.clone(), upper_bound(&operations));
        Ok(())
    }
}
