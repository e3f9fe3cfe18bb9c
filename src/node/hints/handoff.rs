//! Hinted handoff: delivers stored hints to their intended owners, or offloads them to the other owners when the
//! intended owner is gone or hint storage is nearly full.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::data::clock::Now;
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, Partition};
use crate::data::mutation::Delta;
use crate::node::backup::HintLease;
use crate::node::context::ShardContext;
use crate::node::injected_bugs::InjectedBug;
use crate::node::repair::Repair;
use crate::node::replica::upper_bound;
use crate::storage::StoreError;
use crate::wire::message::{Body, Role, Ticket};

/// A hint is sent again if it is not acknowledged, and has made no progress for this long.
const HINT_RETRY_US: u64 = 3_000_000;
/// Maximum number of hint pages (one per partition) in flight to one owner. It is small, so that even a busy owner can
/// acknowledge them all within [`HINT_RETRY_US`].
const HINT_PAGES_MAX: usize = 4;
/// A page of hints holds about `page_bytes` divided by this, so that reading it delays requests only briefly.
const HINT_PAGE_DIVISOR: usize = 4;
/// Approximate limit on the in-flight bytes of offloaded hints (those sent to a partition's other owners instead of the
/// intended one). It bounds the work of one batch, so that requests are not delayed.
const OFFLOAD_BYTES_MAX: usize = 512 << 10;

/// Hints, each with its storage key.
type HintPage = Vec<(Vec<u8>, Delta)>;

/// A hint that was sent to its intended owner and is not acknowledged yet.
struct Delivery {
    pub owner: NodeId,
    pub partition: Partition,
    /// The hint's storage key.
    pub at: Vec<u8>,
    deadline_us: u64,
}

/// A hint that is being offloaded: sent to the partition's other owners because its intended owner cannot accept it.
/// Anti-entropy later carries the write from those owners to the intended one.
struct Offload {
    /// Owners that have not acknowledged the hint yet.
    waiting: BTreeSet<NodeId>,
    pub deadline_us: u64,
}

/// Tracks in-flight hints, which are sent in pages of one owner and one partition.
#[derive(Default)]
struct Deliveries {
    in_flight: BTreeMap<Ticket, Delivery>,
    /// Number of unacknowledged hints in each in-flight page of hints, by intended owner and partition.
    pages: BTreeMap<(NodeId, Partition), usize>,
    /// Size in bytes of each page of hints that is being offloaded (sent to the partition's other owners instead of the
    /// intended one), by intended owner and partition.
    offloading: BTreeMap<(NodeId, Partition), usize>,
    /// The intended owner and partition whose hints were most recently sent to the other owners instead. Round-robin
    /// selection resumes after this pair.
    last_offloaded: Option<(NodeId, Partition)>,
    /// The owner and partition whose hints were delivered most recently. Round-robin selection resumes after this pair.
    last_delivered: Option<(NodeId, Partition)>,
    /// The (owner, partition) pairs with a hint refused in this anti-entropy round. They are retried in the next round.
    pub refused: BTreeSet<(NodeId, Partition)>,
    /// The monotonic time at which the shard was asked to look for hints to send; `None` if no such check is pending.
    pub due_us: Option<u64>,
}

impl Deliveries {
    /// Makes the shard look for hints to send.
    pub fn schedule(&mut self, now: Now) {
        self.due_us.get_or_insert(now.mono_us);
    }

    /// Records whether an owner accepted a hint. If no other hint of its page is in flight, schedules the next page.
    pub fn finish(&mut self, now: Now, delivery: &Delivery, is_taken: bool) {
        let page = (delivery.owner, delivery.partition);
        self.refused.extend((!is_taken).then_some(page));
        if !self.pages.contains_key(&page) {
            self.schedule(now);
        }
    }

    fn may_send(&self, owner: NodeId, partition: Partition) -> bool {
        let of_owner = self.pages.range((owner, Partition(0))..=(owner, Partition(u16::MAX)));
        let page = (owner, partition);
        !self.pages.contains_key(&page) && !self.refused.contains(&page) && of_owner.count() < HINT_PAGES_MAX
    }

    fn insert(&mut self, ticket: Ticket, delivery: Delivery) {
        *self.pages.entry((delivery.owner, delivery.partition)).or_default() += 1;
        self.in_flight.insert(ticket, delivery);
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<Delivery> {
        let delivery = self.in_flight.remove(&ticket)?;
        let page = (delivery.owner, delivery.partition);
        if let Some(left) = self.pages.get_mut(&page) {
            *left -= 1;
            if *left == 0 {
                self.pages.remove(&page);
            }
        }
        Some(delivery)
    }

    /// Stops tracking the in-flight hints for which `gone` returns true, after a link failure or a timeout. The hints
    /// stay on disk and are sent again later.
    pub fn abandon(&mut self, gone: impl Fn(&Delivery) -> bool) {
        let gone: Vec<Ticket> = self.in_flight.iter().filter(|(_, one)| gone(one)).map(|(ticket, _)| *ticket).collect();
        for ticket in gone {
            self.remove(ticket);
        }
    }

    pub fn abandon_overdue(&mut self, now_us: u64) {
        self.abandon(|delivery| delivery.deadline_us <= now_us);
    }
}

/// One shard's deliveries and offloads of hints.
#[derive(Default)]
pub(crate) struct Handoff {
    /// While a backup holds this lease, the shard neither sends nor deletes hints.
    pub hint_lease: HintLease,
    deliveries: Deliveries,
    /// Hints being sent to a partition's other owners in place of the intended one, by the hint's storage key.
    offloads: BTreeMap<Vec<u8>, Offload>,
    /// The storage key of the hint that each message of an offload carries, by the message's ticket.
    offload_tickets: BTreeMap<Ticket, Vec<u8>>,
}

impl Handoff {
    pub fn due_us(&self) -> Option<u64> {
        self.deliveries.due_us
    }

    pub fn handle_peer_up(&mut self, now: Now) {
        self.deliveries.schedule(now);
    }

    pub fn handle_link_down(&mut self, peer: NodeId) {
        self.deliveries.abandon(|delivery| delivery.owner == peer);
    }

    /// Gives each hint that this peer has yet to acknowledge its whole time again.
    pub fn await_transfers(&mut self, now: Now, peer: NodeId) {
        let deliveries =
            self.deliveries.in_flight.values_mut().filter(|it| it.owner == peer).map(|it| &mut it.deadline_us);
        let offloads = self.offloads.values_mut().filter(|it| it.waiting.contains(&peer)).map(|it| &mut it.deadline_us);
        deliveries.chain(offloads).for_each(|deadline_us| *deadline_us = now.mono_us + HINT_RETRY_US);
    }

    /// Returns true if the write acknowledgement with this ticket is for a hint.
    pub fn awaits(&self, ticket: Ticket) -> bool {
        self.deliveries.in_flight.contains_key(&ticket) || self.offload_tickets.contains_key(&ticket)
    }

    /// Lets the hints be sent again that were refused or not acknowledged in time.
    pub fn retry(&mut self, cx: &mut ShardContext) {
        self.deliveries.abandon_overdue(cx.now.mono_us);
        self.offloads.retain(|_, offload| offload.deadline_us > cx.now.mono_us);
        self.offload_tickets.retain(|_, at| self.offloads.contains_key(at));
        self.deliveries.refused.clear();
        if cx.hints.count > 0 {
            self.deliveries.schedule(cx.now);
        }
    }

    /// Handles an owner's reply to a hint. `is_stored` is false if the owner has refused it.
    pub fn handle_ack(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        ticket: Ticket,
        is_stored: bool,
    ) -> Result<(), StoreError> {
        // During a backup the hint stays, because the owner's checkpoint may be older than this delivery.
        let is_taken = is_stored && !self.hint_lease.is_held(cx.now.mono_us);
        if let Some(delivery) = self.deliveries.remove(ticket) {
            if is_taken {
                cx.hints.drop_one(cx.overlay, &delivery.at)?;
                cx.stats.add("hints_delivered_total", 1);
            }
            self.deliveries.finish(cx.now, &delivery, is_taken);
        } else if let Some(at) = self.offload_tickets.remove(&ticket) {
            self.handle_offload_ack(cx, from, at, is_taken)?;
            if is_taken && self.offloads.is_empty() {
                self.deliveries.schedule(cx.now);
            }
        }
        Ok(())
    }

    /// Returns true if hints use more than three quarters of their size limit. The shard then frees space by sending
    /// hints to the partition's other owners instead of waiting for the intended one.
    fn hints_nearly_full(&self, cx: &ShardContext) -> bool {
        cx.hints.bytes > cx.options.hint_bytes_max / 4 * 3
    }

    /// Returns true if `owner` will never accept its hints for the partition: it is fenced (excluded for being down too
    /// long), or a layout change has taken the partition from it. A node that must get rid of its hints cannot wait for an owner
    /// that is absent or refuses them either.
    fn is_gone(&self, cx: &ShardContext, owner: NodeId, partition: Partition) -> bool {
        let is_unable = cx.view.is_absent(owner) || self.deliveries.refused.contains(&(owner, partition));
        cx.fences.is_fenced(cx.view, owner)
            || is_unable && cx.is_handing_over() && cx.has_left_circle(partition)
            || !cx.view.is_holder(partition, owner) && cx.options.planted != InjectedBug::OrphanHintsKept
    }

    /// Starts sending hints to each partition's other owners instead of the intended one, up to the in-flight limit.
    /// Hints whose intended owner is excluded from the cluster or no longer owns the partition are always eligible.
    /// When hint storage is nearly full all hints are, because even a live owner may refuse writes (for example with a
    /// full disk).
    fn offload_next(&mut self, cx: &mut ShardContext, repair: &mut Repair) -> Result<(), StoreError> {
        let offloads = &self.offloads;
        self.deliveries.offloading.retain(|(owner, partition), _| {
            let from = page_start(*owner, *partition);
            let to = upper_bound(&from);
            offloads.range(from..to).next().is_some()
        });
        let mut bytes: usize = self.deliveries.offloading.values().sum();
        if bytes >= OFFLOAD_BYTES_MAX || self.hint_lease.is_held(cx.now.mono_us) {
            return Ok(());
        }
        let is_short = self.hints_nearly_full(cx);
        let is_due = |page: &(NodeId, Partition)| {
            (is_short || self.is_gone(cx, page.0, page.1)) && !self.deliveries.offloading.contains_key(page)
        };
        let mut due: Vec<(NodeId, Partition)> = cx.hints.owed().filter(is_due).collect();
        // Go round-robin, so that a page that keeps being refused does not starve the others.
        let next = due.partition_point(|page| Some(*page) <= self.deliveries.last_offloaded);
        due.rotate_left(next);
        for (owner, partition) in due {
            if bytes >= OFFLOAD_BYTES_MAX {
                break;
            }
            bytes += self.offload_hints(cx, repair, owner, partition)?;
        }
        Ok(())
    }

    /// Sends one page of the hints for `owner` to the partition's other owners, and returns the number of bytes sent.
    ///
    /// Each hint is deleted once all recipients have fsynced it. Anti-entropy later carries the writes to `owner`.
    fn offload_hints(
        &mut self,
        cx: &mut ShardContext,
        repair: &mut Repair,
        owner: NodeId,
        partition: Partition,
    ) -> Result<usize, StoreError> {
        let view = cx.view;
        let others = || view.owners(partition).filter(|node| *node != owner && !cx.fences.is_fenced(view, *node));
        // Require a quorum of recipients, so that no acknowledged write ends up with fewer copies. With two replicas
        // there is no quorum without the intended owner.
        let needed = view.owner_count() / 2 + 1;
        if cx.options.planted == InjectedBug::OrphanHintsDropped && !view.is_holder(partition, owner) {
            for (at, _) in cx.hints.page(cx.overlay, owner, partition, usize::MAX)? {
                cx.hints.drop_one(cx.overlay, &at)?;
            }
            return Ok(0);
        }
        // An evicted owner never returns, so the remaining owners are all that a write can have.
        let needed = needed.min(view.owners(partition).filter(|node| !view.is_evicted(*node)).count()).max(1);
        let mut others: Vec<NodeId> = others().filter(|node| view.is_up(*node)).collect();
        // An absent owner that is up may have a full disk, and its refusal would keep the hint here.
        if others.iter().filter(|node| !view.is_absent(**node)).count() >= needed {
            others.retain(|node| !view.is_absent(*node));
        }
        if others.len() < needed {
            return Ok(0);
        }
        // A write may have been acknowledged because it had a copy in this zone. Give up that copy only if the intended
        // owner is gone.
        let is_here = |node: &NodeId| view.zone_of(*node) == view.zone_of(cx.options.me);
        if !self.is_gone(cx, owner, partition) && !others.iter().any(is_here) {
            return Ok(0);
        }
        let (page, bytes) = self.read_hints(cx, repair, owner, partition)?;
        self.deliveries.offloading.insert((owner, partition), bytes);
        self.deliveries.last_offloaded = Some((owner, partition));
        for (at, delta) in page {
            let waiting = others.iter().copied().filter(|node| *node != cx.options.me).collect_tree();
            let offload = Offload { waiting, deadline_us: cx.now.mono_us + HINT_RETRY_US };
            if others.contains(&cx.options.me) && !self.apply_own_hint(cx, repair, partition, &delta)? {
                continue;
            }
            let delta = Arc::new(delta);
            for to in &offload.waiting {
                let ticket = cx.tickets.issue();
                self.offload_tickets.insert(ticket, at.clone());
                let delta = delta.clone();
                cx.out.send_background(
                    *to,
                    partition,
                    Body::Replicate { ticket, delta, role: Role::OwnerOfHint, sync: true },
                );
            }
            if offload.waiting.is_empty() {
                cx.hints.drop_one(cx.overlay, &at)?;
                cx.stats.add("hints_collapsed_total", 1);
                // No acknowledgement will come that asks for the next page.
                self.deliveries.schedule(cx.now);
            } else {
                self.offloads.insert(at, offload);
            }
        }
        Ok(bytes)
    }

    /// Applies a hint to the local replica. This node has stored the hint while it was catching up, or before a layout change
    /// gave it the partition. Returns false if a running full sync will deliver the write, so that the hint must wait.
    fn apply_own_hint(
        &mut self,
        cx: &mut ShardContext,
        repair: &mut Repair,
        partition: Partition,
        delta: &Delta,
    ) -> Result<bool, StoreError> {
        if repair.conflicts_with_full_sync(cx, partition, delta.mutations.iter().map(|mutation| mutation.dot))? {
            return Ok(false);
        }
        cx.replica.apply_delta(cx.overlay, cx.now, delta, false)?;
        cx.out.sync_if(true);
        Ok(true)
    }

    /// Records one owner's reply to a hint that was sent to it in place of the intended owner. `at` is the hint's
    /// storage key, and `taken` is true if `from` accepted it. Deletes the hint once every recipient has accepted it.
    /// If one refuses, the hint stays stored for a later attempt.
    fn handle_offload_ack(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        at: Vec<u8>,
        taken: bool,
    ) -> Result<(), StoreError> {
        let Some(offload) = self.offloads.get_mut(&at) else { return Ok(()) };
        if taken {
            offload.waiting.remove(&from);
        }
        if !taken || offload.waiting.is_empty() {
            self.offloads.remove(&at);
        }
        if taken && !self.offloads.contains_key(&at) {
            cx.hints.drop_one(cx.overlay, &at)?;
            cx.stats.add("hints_collapsed_total", 1);
        }
        Ok(())
    }

    /// Sends one page of hints to its intended owner. If no page can be sent now, sends eligible hints to their
    /// partitions' other owners instead (see [`Self::offload_next`]).
    pub fn step(&mut self, cx: &mut ShardContext, repair: &mut Repair) -> Result<(), StoreError> {
        let may_deliver = |(owner, partition): &(NodeId, Partition)| {
            cx.view.is_up(*owner)
                && self.deliveries.may_send(*owner, *partition)
                && !cx.fences.is_fenced(cx.view, *owner)
                && cx.view.is_holder(*partition, *owner)
        };
        let is_later = |page: &(NodeId, Partition)| Some(*page) > self.deliveries.last_delivered;
        let next = cx.hints.owed().filter(is_later).chain(cx.hints.owed()).find(may_deliver);
        match next.filter(|_| !self.hint_lease.is_held(cx.now.mono_us)) {
            Some((owner, partition)) => {
                (self.deliveries.last_delivered, self.deliveries.due_us) = (next, Some(cx.now.mono_us));
                self.deliver_hints(cx, repair, owner, partition)
            }
            None => {
                self.deliveries.due_us = None;
                self.offload_next(cx, repair)
            }
        }
    }

    /// Reads the first page of an owner's hints in one partition, and returns it with its size in bytes.
    fn read_hints(
        &mut self,
        cx: &mut ShardContext,
        repair: &mut Repair,
        owner: NodeId,
        partition: Partition,
    ) -> Result<(HintPage, usize), StoreError> {
        let page = cx.hints.page(cx.overlay, owner, partition, cx.options.page_bytes / HINT_PAGE_DIVISOR)?;
        let bytes = page.iter().map(|(at, delta)| at.len() + delta.bytes()).sum();
        repair.limit_rate(cx, bytes);
        Ok((page, bytes))
    }

    /// Sends an owner the next page of its hints in one partition.
    fn deliver_hints(
        &mut self,
        cx: &mut ShardContext,
        repair: &mut Repair,
        owner: NodeId,
        partition: Partition,
    ) -> Result<(), StoreError> {
        let (page, _) = self.read_hints(cx, repair, owner, partition)?;
        if owner == cx.options.me {
            for (at, delta) in page {
                if self.apply_own_hint(cx, repair, partition, &delta)? {
                    cx.hints.drop_one(cx.overlay, &at)?;
                } else {
                    self.deliveries.refused.insert((owner, partition));
                }
            }
            return Ok(());
        }
        for (at, delta) in page {
            let ticket = cx.tickets.issue();
            let deadline_us = cx.now.mono_us + HINT_RETRY_US;
            if cx.options.planted == InjectedBug::HintsDroppedEarly {
                cx.hints.drop_one(cx.overlay, &at)?;
            }
            self.deliveries.insert(ticket, Delivery { owner, partition, at, deadline_us });
            let delta = Arc::new(delta);
            // The owner fsyncs before it acknowledges: the hint may be the only durable copy.
            cx.out.send_background(
                owner,
                partition,
                Body::Replicate { ticket, delta, role: Role::OwnerOfHint, sync: true },
            );
        }
        Ok(())
    }
}

/// Returns the storage-key prefix of one owner's hints in one partition. See `node::hints` for the key layout.
fn page_start(owner: NodeId, partition: Partition) -> Vec<u8> {
    let mut start = partition.0.to_be_bytes().to_vec();
    start.extend_from_slice(&owner.0.to_be_bytes());
    start
}
