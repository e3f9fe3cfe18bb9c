//! The replica's side of a change of owners: the state that a full sync does not carry, and the deletion of a copy.

use super::keys::{op_key, tagged, upper_bound};
use super::recent_ops::Known;
use super::{Replica, Turn, corrupt, decode};
use crate::data::id::{OpId, Partition};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::{Space, StoreError};
use crate::wire::codec;
use crate::wire::control::HandoverState;

/// The approximate size of one operation ID with its dot in a message.
const OPERATION_BYTES: usize = 40;

impl Replica {
    /// Marks every partition as not caught up with its other owners, so that its replies stop counting toward strict quorums.
    pub(crate) fn restart_bootstrap(&mut self) {
        let in_sync = self.partitions_loaded().filter(|(_, state)| !state.novice).map(|(partition, _)| partition);
        for partition in in_sync.collect::<Vec<_>>() {
            if let Some(state) = &mut self.partitions[usize::from(partition.0)] {
                (state.novice, state.behind) = (true, true);
            }
            self.schedule_checkpoint(partition);
        }
    }

    /// Returns the state of a partition that a full sync does not carry, for another node that stores the partition
    /// during a change of owners. If `operations_from` is set, the state includes about `bytes_max` bytes of the stored
    /// operation IDs from that one on.
    pub(crate) fn handover_state(
        &mut self,
        turn: &Turn,
        partition: Partition,
        operations_from: Option<OpId>,
        bytes_max: usize,
    ) -> Result<HandoverState, StoreError> {
        let agreed = self.agreed_watermark(turn, partition)?;
        let state = self.state(turn, partition)?;
        let mut handover = HandoverState {
            seen: state.seen.clone(),
            promised: state.promised,
            agreed,
            dropped: state.dropped,
            operations: Vec::new(),
            next_operation: None,
        };
        let Some(from) = operations_from else { return Ok(handover) };
        let (prefix, mut result) = (tagged(b'o', partition), Ok(()));
        turn.scan(Space::Meta, &op_key(partition, from), &upper_bound(&prefix), &mut |key, value| {
            let op_id = key[prefix.len()..].try_into().map(OpId).map_err(|_| corrupt("an operation ID's key"));
            match op_id.and_then(|op_id| Ok((op_id, decode::<Known>(value, "an operation id")?))) {
                Ok((op_id, _)) if handover.operations.len() * OPERATION_BYTES > bytes_max => {
                    handover.next_operation = Some(op_id);
                }
                Ok((op_id, Known { dot, tally })) => handover.operations.push((op_id, dot, tally)),
                Err(error) => result = Err(error),
            }
            result.is_ok() && handover.next_operation.is_none()
        })?;
        result.map(|()| handover)
    }

    /// Merges the garbage-collection timestamps and operation IDs from another node's copy of the partition into this
    /// replica, during a change of owners.
    pub(crate) fn take_handover_state(
        &mut self,
        turn: &mut Turn,
        partition: Partition,
        handover: &HandoverState,
    ) -> Result<(), StoreError> {
        self.agree(turn, partition, handover.agreed)?;
        let state = self.state(turn, partition)?;
        state.promised = state.promised.max(handover.promised);
        state.dropped = state.dropped.max(handover.dropped);
        for (op_id, dot, tally) in handover.operations.iter().copied() {
            let key = op_key(partition, op_id);
            let stored = turn.get(Space::Meta, &key)?.map(|bytes| decode::<Known>(&bytes, "an operation id"));
            // The record that a running total contains the operation prevents a retry from counting again.
            if stored.transpose()?.is_none_or(|stored| tally && !stored.tally) {
                turn.put(Space::Meta, key, codec::encode(&Known { dot, tally }));
                state.op_first_ms = state.op_first_ms.min(op_id.wall_ms());
            }
        }
        self.schedule_checkpoint(partition);
        Ok(())
    }

    /// Deletes the copy of a partition that this node no longer holds.
    ///
    /// The highest allocated dot is kept, so the node can go on under its incarnation. A new incarnation for each
    /// deleted partition would enlarge every causal context.
    pub(crate) fn discard_partition(&mut self, turn: &mut Turn, partition: Partition) -> Result<(), StoreError> {
        let had_lost_data = self.amnesia;
        self.forget_partition(turn, partition)?;
        self.amnesia = had_lost_data;
        let reuses_dots = self.planted == InjectedBug::DiscardReusesDots;
        let state = self.state(turn, partition)?;
        state.op_first_ms = u64::MAX;
        if reuses_dots {
            state.spent = 0;
        }
        let operations = tagged(b'o', partition);
        turn.delete_range(Space::Meta, operations.clone(), upper_bound(&operations));
        Ok(())
    }
}
