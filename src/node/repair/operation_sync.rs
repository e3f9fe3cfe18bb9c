//! Fetches the operation IDs of writes that reached this replica without their log entries.
//!
//! An ID normally travels in the write's delta or log entry. A full sync or a read repair delivers only rows, and
//! anti-entropy never sends the entry of a dot that the replica has. If the other owners then lost their disks, a retry
//! would be applied a second time. So the replica records an *ID gap* for the partition, and the shard compares its
//! stored IDs with those of every other holder.

use std::collections::BTreeMap;

use super::Repair;
use crate::data::id::{NodeId, OpId, Partition};
use crate::node::context::ShardContext;
use crate::node::fence::Fences;
use crate::node::replica::{OPERATION_BYTES, Replica, operation_digests};
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::carried_reply::{pack_operations, unpack_operations};
use crate::wire::control::{HandoverBody, HandoverState};
use crate::wire::message::Ticket;

/// A request for a page of operation IDs is sent again if it gets no answer within this time.
const TIMEOUT_US: u64 = 2_000_000;
/// The maximum number of requests for operation IDs that a shard has in flight to one peer.
const REQUESTS_MAX: usize = 8;

/// One shard's comparisons of operation IDs.
#[derive(Default)]
pub(crate) struct OperationSync {
    comparisons: BTreeMap<Partition, BTreeMap<NodeId, Comparison>>,
    /// For each bootstrapping partition that has all rows, the number of its ID gap at that moment.
    caught_up_at: BTreeMap<Partition, u64>,
    /// The monotonic time at which the shard next looks for a page to request.
    pub step_at_us: Option<u64>,
}

/// One pass over the operation IDs that one peer stores for one partition.
struct Comparison {
    /// The number of the partition's latest ID gap when the pass began. A later gap needs another pass.
    gap: u64,
    /// The value of `gap` in the last complete pass, or 0 if there was none.
    closed: u64,
    /// The start of the next page, or `None` if the pass is complete.
    next: Option<OpId>,
    /// The ticket of the request for that page. A repeated request keeps it, so that a slow answer still counts.
    ticket: Option<Ticket>,
    /// The monotonic time until which the shard waits for the answer.
    waits_until_us: u64,
}

impl Comparison {
    fn new(gap: u64) -> Self {
        Self { gap, closed: 0, next: Some(OpId([0; 16])), ticket: None, waits_until_us: 0 }
    }
}

impl OperationSync {
    /// Begins the comparisons of a partition again if one of its holders has left. That holder may have given an ID to a new
    /// owner after this replica had compared with the new owner, and can no longer be asked itself.
    pub fn change_holders(&mut self, before: &View, view: &View) {
        self.comparisons.retain(|partition, _| {
            let mut former = before.holders(*partition).filter(|holder| before.is_active(*holder));
            former.all(|holder| view.is_holder(*partition, holder) && view.is_active(holder))
        });
    }

    /// Gives each unanswered request to this peer its whole time again.
    pub(super) fn await_pages(&mut self, now_us: u64, peer: NodeId) {
        let comparisons = self.comparisons.values_mut().filter_map(|all| all.get_mut(&peer));
        for comparison in comparisons.filter(|it| it.ticket.is_some() && now_us < it.waits_until_us) {
            comparison.waits_until_us = now_us + TIMEOUT_US;
        }
    }
}

impl Repair {
    /// Returns the peers whose operation IDs this replica must still fetch to close the ID gap with the number `gap`.
    fn operation_sources(
        &self,
        (view, fences, me): (&View, &Fences, NodeId),
        partition: Partition,
        gap: u64,
    ) -> impl Iterator<Item = NodeId> {
        let comparisons = self.operation_sync.comparisons.get(&partition);
        view.holders(partition).filter(move |peer| {
            let comparison = comparisons.and_then(|comparisons| comparisons.get(peer));
            *peer != me
                && view.is_holder(partition, me)
                && view.is_active(*peer)
                && !fences.is_fenced(view, *peer)
                && comparison.is_none_or(|comparison| comparison.closed < gap)
        })
    }

    /// Returns true if a live peer may store operation IDs of the partition that this replica has yet to fetch.
    pub fn awaits_operations(
        &self,
        view: &View,
        fences: &Fences,
        replica: &Replica,
        me: NodeId,
        partition: Partition,
    ) -> bool {
        let has_source =
            |gap: &u64| self.operation_sources((view, fences, me), partition, *gap).any(|peer| view.is_up(peer));
        replica.id_gaps.get(&partition).is_some_and(has_source)
    }

    /// Returns true if a replica that has caught up on a partition's rows also has their operation IDs. Later gaps do
    /// not count, or read repairs of a hot key could keep the replica bootstrapping forever.
    pub fn has_caught_up_on_operations(&mut self, cx: &mut ShardContext, partition: Partition) -> bool {
        let Some(latest) = cx.replica.id_gaps.get(&partition).copied() else { return true };
        let gap = self.operation_sync.caught_up_at.remove(&partition).unwrap_or(latest);
        let waits =
            self.operation_sources((cx.view, cx.fences, cx.options.me), partition, gap).any(|peer| cx.view.is_up(peer));
        self.operation_sync.caught_up_at.extend(waits.then_some((partition, gap)));
        !waits
    }

    /// Closes the ID gaps that have no source left, and schedules the requests for the others. A guessed layout does not show
    /// the sources, so gaps stay open until the node has its cluster record.
    pub fn review_id_gaps(&mut self, cx: &mut ShardContext) {
        if cx.replica.id_gaps.is_empty() || !cx.view.is_founded() {
            return;
        }
        let gaps = cx.replica.id_gaps.iter();
        let closed = gaps.filter(|(partition, gap)| {
            self.operation_sources((cx.view, cx.fences, cx.options.me), **partition, **gap).next().is_none()
        });
        for partition in closed.map(|(partition, _)| *partition).collect::<Vec<_>>() {
            cx.replica.close_id_gap(partition);
            self.operation_sync.comparisons.remove(&partition);
            // On a busy partition, the next round would find a new gap, and would wait for that one too.
            let was_awaited = self.operation_sync.caught_up_at.remove(&partition).is_some();
            let state =
                cx.replica.loaded(partition).filter(|_| was_awaited && cx.view.is_holder(partition, cx.options.me));
            if state.is_some_and(|state| self.has_caught_up(cx, partition, state, false)) {
                let awaits_vote = cx.bootstrap_awaits_vote(partition);
                cx.replica.mark_in_sync(partition, !awaits_vote);
            }
        }
        self.operation_sync.step_at_us.get_or_insert(cx.now.mono_us);
    }

    /// Returns a partition, its latest ID gap and a peer from which a page of operation IDs may be requested now.
    fn next_operation_source(&self, cx: &ShardContext) -> Option<(Partition, u64, NodeId)> {
        let mut in_flight: BTreeMap<NodeId, Vec<Partition>> = BTreeMap::new();
        for (partition, comparisons) in &self.operation_sync.comparisons {
            for (peer, _) in comparisons.iter().filter(|(_, comparison)| cx.now.mono_us < comparison.waits_until_us) {
                in_flight.entry(*peer).or_default().push(*partition);
            }
        }
        // Until its pulls end, the replica would fetch the IDs of all the writes that it lacks, and then have to discard them.
        let mut gaps =
            cx.replica.id_gaps.iter().filter(|(partition, _)| !self.anti_entropy.expects_writes(**partition));
        gaps.find_map(|(partition, gap)| {
            let has_capacity = |asked: &Vec<Partition>| asked.len() < REQUESTS_MAX && !asked.contains(partition);
            let is_ready = |peer: &NodeId| cx.view.is_up(*peer) && in_flight.get(peer).is_none_or(has_capacity);
            Some((
                *partition,
                *gap,
                self.operation_sources((cx.view, cx.fences, cx.options.me), *partition, *gap).find(is_ready)?,
            ))
        })
    }

    /// Requests one page of operation IDs, if one is due.
    pub fn request_operations(&mut self, cx: &mut ShardContext) -> Result<(), StoreError> {
        let source = self.next_operation_source(cx);
        self.operation_sync.step_at_us = source.map(|_| cx.now.mono_us);
        let Some((partition, gap, peer)) = source else { return Ok(()) };
        let comparisons = self.operation_sync.comparisons.entry(partition).or_default();
        let comparison = comparisons.entry(peer).or_insert_with(|| Comparison::new(gap));
        if comparison.next.is_none() {
            *comparison = Comparison { closed: comparison.closed, ..Comparison::new(gap) };
        }
        comparison.waits_until_us = cx.now.mono_us + TIMEOUT_US;
        let ticket = *comparison.ticket.get_or_insert(cx.tickets.issue());
        let body = match comparison.next {
            Some(from) => HandoverBody::Compare(operation_digests(cx.overlay, partition, from, cx.options.page_bytes)?),
            None => HandoverBody::Ask { durable: false, operations_from: None },
        };
        cx.out.send_handover(peer, partition, ticket, body);
        Ok(())
    }

    /// Stores a page of operation IDs, if it answers a request of [`Self::request_operations`].
    pub fn handle_operations(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        partition: Partition,
        ticket: Ticket,
        page: HandoverState,
    ) -> Result<(), StoreError> {
        let comparison = self.operation_sync.comparisons.get_mut(&partition).and_then(|all| all.get_mut(&from));
        let Some(comparison) = comparison.filter(|comparison| comparison.ticket == Some(ticket)) else { return Ok(()) };
        // With the ID of a write that it lacks, even in part, the replica would acknowledge a retry without holding its effect.
        let (mut whole, mut is_complete) = (Vec::new(), true);
        for ((op_id, dot, tally), reply) in unpack_operations(&page.operations) {
            if !tally && cx.replica.may_hold_part(cx.overlay, partition, (op_id, dot), &page.seen)? {
                is_complete = false;
            } else if cx.replica.state(cx.overlay, partition)?.seen.contains(dot) {
                whole.push(((op_id, dot, tally), reply));
            }
        }
        if is_complete {
            let closed = if page.next_operation.is_none() { comparison.gap } else { comparison.closed };
            *comparison = Comparison { closed, next: page.next_operation, ..Comparison::new(comparison.gap) };
        } else {
            // Anti-entropy brings the rest, and the shard then requests this page again.
            comparison.ticket = None;
            comparison.waits_until_us = cx.now.mono_us + cx.options.exchange_interval_us;
        }
        self.operation_sync.step_at_us.get_or_insert(cx.now.mono_us);
        self.limit_rate(cx, page.operations.len() * OPERATION_BYTES);
        cx.replica.store_operations(cx.overlay, partition, &pack_operations(&whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::Layout;
    use crate::ring::record::tests::{finalized, layout};
    use crate::ring::record::{Command, Phase, Record};

    #[test]
    fn a_finished_comparison_counts_until_a_holder_leaves() {
        let first = finalized(3, &["a", "b", "c"]);
        let next = Layout { members: layout(3, &["b", "c", "d"]).members, ..first.layout.successor() };
        let copying = first.after(&Command::Apply(next), |_| true).expect("all are up");
        let views: Vec<View> =
            std::iter::successors(Some(copying), Record::advanced).map(|it| View::of_record(&it)).collect();
        let (mut sync, newcomer) = (OperationSync::default(), NodeId::from_name("d"));
        let finished = Comparison { closed: 1, next: None, ..Comparison::new(1) };
        sync.comparisons.entry(Partition(0)).or_default().insert(newcomer, finished);

        let forgotten_in = views.windows(2).find(|pair| {
            sync.change_holders(&pair[0], &pair[1]);
            sync.comparisons.is_empty()
        });

        assert_eq!(forgotten_in.map(|pair| pair[1].phase()), Some(Some(Phase::Release)));
    }
}
