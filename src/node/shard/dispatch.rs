//! Handles messages from peers: serves reads and writes as a replica, and routes all other messages to their component.

use crate::data::clock::Now;
use crate::data::failure::Busy;
use crate::data::id::{Dot, NodeId, OpId, Partition, StoreId};
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::Key;
use crate::node::effects::Effects;
use crate::node::handover::withholds_state;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::Traffic;
use crate::node::replica::garbage::{Abridgement, Omit};
use crate::node::replica::{Overlay, Replica};
use crate::node::replies::{REPLIES, ReplyRow};
use crate::node::scrub::scrubber::read_once;
use crate::storage::StoreError;
use crate::wire::codec;
use crate::wire::control::{HandoverBody, HandoverMessage};
use crate::wire::increments::Increments;
use crate::wire::message::{
    Body, Fence, Kept, LogRow, PeerMessage, Reading, Refusal, RepairRow, Role, Rows, Scope, Shortcut,
};
use crate::wire::row_digests::SyncPage;

use super::{Background, Shard, reply};
use crate::node::replica::read::reply_digest;
use crate::wire::forward::Forward;

/// The contents of a [`Body::Repair`] message.
struct RepairRows {
    /// True if a coordinator waits for the acknowledgement, because it is completing a retried write.
    awaited: bool,
    key: Key,
    rows: Vec<RepairRow>,
    entries: Vec<LogRow>,
    note: Option<Delta>,
    sync: bool,
}

/// Returns what a coordinator asks an owner to leave out.
pub(super) fn requested_abridgement(shortcut: Option<Shortcut>) -> Option<Abridgement> {
    let Shortcut::Abridged { omits_expired, wall_ms } = shortcut? else { return None };
    Some((if omits_expired { Omit::Expired } else { Omit::Removed }, wall_ms))
}

impl Shard {
    /// Processes one message from a peer. Messages from fenced peers (excluded for being down too long) are refused.
    pub(super) fn handle_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: Box<PeerMessage>,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let partition = message.partition;
        self.coordinator.note_message(from, now.mono_us);
        self.serial.heard(from, now.mono_us);
        // A member can return and fetch the values of its outage before the view shows it as up.
        if matches!(message.body, Body::Pull { .. }) && !self.view.is_up(from) {
            self.background.gc.change_view(&self.options);
        }
        if partition.0 >= self.view.layout.partitions {
            self.stats.add("messages_refused_total", 1);
            return Ok(());
        }
        if let Body::Fenced { store } = message.body {
            // Never reply to this message: two nodes that have fenced each other would reply forever.
            if store == self.options.store {
                self.fence_out(now, Some(from), out);
            }
            return Ok(());
        }
        if self.fences.refuses(&self.view, from) {
            self.stats.add("fenced_messages_total", 1);
            let store = self.view.store_of(from);
            if store != StoreId::default() {
                out.send_background(from, partition, Body::Fenced { store });
            }
            let name = self.view.name_of(self.options.me);
            let refusal = Refusal::Busy { cause: Busy::Fenced };
            let refused = message.refused(name, refusal);
            refused.into_iter().for_each(|message| out.send(from, Traffic::Foreground, message));
            return Ok(());
        }
        let Some(message) = self.pass_message(now, from, message) else { return Ok(()) };
        self.dispatch(now, from, partition, message.body, overlay, out)
    }

    /// Keeps the increments that accompany a message: a holder to link their retries, and any other node to pass them on.
    pub(super) fn handle_increments(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        increments: &Increments,
        overlay: &mut Overlay,
    ) -> Result<(), StoreError> {
        if partition.0 >= self.view.layout.partitions || self.fences.refuses(&self.view, from) {
            return Ok(());
        }
        if self.view.is_holder(partition, self.options.me) {
            return self.replica.accept_increments(overlay, now, partition, increments);
        }
        self.replica.unshared.relay(from, partition, increments);
        Ok(())
    }

    /// Passes an accepted peer message to the component that handles it.
    pub(super) fn dispatch(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        body: Body,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if let Body::ReplicateAck { ticket, result: Ok(_) } = &body {
            self.replica.unshared.acknowledge(from, partition, *ticket, || self.view.is_owner(partition, from));
        } else if let Body::ReplicateAck { ticket, .. } = &body {
            self.replica.unshared.refuse(partition, *ticket);
        }
        let (Background { repair, handoff, gc, scrubber, .. }, cx) = &mut self.split_background(now, overlay, out);
        match body {
            Body::Replicate { ticket, delta, role, sync } => {
                let result = self.replicate(now, partition, &delta, role, overlay, out)?;
                out.sync_if(sync && result.is_ok() && self.options.planted != InjectedBug::FsyncClaimed);
                let result = result.map(|kept| Kept { fsynced: sync, ..kept });
                reply(out, from, partition, Body::ReplicateAck { ticket, result });
                self.pass_early_reply(now, partition, &delta, overlay, out)?;
            }
            Body::ReplicateAck { ticket, result } if handoff.awaits(ticket) => {
                handoff.handle_ack(cx, from, ticket, result.is_ok())?
            }
            Body::ReplicateAck { ticket, result } => {
                let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                coordinator.take_write_ack(&mut cx, from, ticket, result)?;
            }
            Body::Read { ticket, key, scope, shortcut, op_id } => {
                if let Some(op_id) = op_id {
                    self.coordinator.lifecycle.retries.note_foreign_attempt(op_id, now.mono_us);
                }
                let result = Ok(self.serve_read(partition, key, scope, shortcut, op_id, overlay)?);
                reply(out, from, partition, Body::ReadReply { ticket, result });
            }
            Body::ReadReply { ticket, result } => {
                if let Ok(reading) = &result {
                    self.keep_hinted_writes(now, (from, partition, ticket), reading, overlay, out)?;
                }
                let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                coordinator.take_read_reply(&mut cx, from, ticket, result)?;
            }
            Body::Probe { ticket } => reply(out, from, partition, Body::ProbeReply { ticket, is_refused: false }),
            // The arrival of the reply has already counted for its sender's health.
            Body::ProbeReply { .. } => {}
            Body::AskTallied { ticket, op_ids } => {
                let (mut dots, mut announced) = (Vec::new(), Vec::new());
                for op_id in op_ids {
                    match self.replica.known_op(overlay, partition, op_id)?.filter(|known| known.tally) {
                        Some(known) => {
                            // The peer suspects a second attempt, which may arrive after the ID has left the cache.
                            if self.view.is_holder(partition, self.options.me) {
                                self.replica.store_op_id(overlay, partition, op_id, known)?;
                            }
                            dots.push((op_id, known.dot));
                        }
                        None => announced.extend(self.replica.announced(partition, op_id).map(|it| (op_id, it.dot))),
                    }
                }
                dots.extend(announced);
                reply(out, from, partition, Body::Tallied { ticket, dots: Some(dots) });
            }
            Body::Tallied { ticket, dots } => {
                let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                coordinator.take_tallied(&mut cx, from, ticket, dots)?;
            }
            Body::Forward { ticket, request, extra } => {
                self.take_forward(now, from, Forward { ticket, request, extra }, overlay, out)?;
            }
            Body::ForwardReply { ticket, response, proof } => {
                let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
                coordinator.take_forward_reply(&mut cx, from, ticket, *response, proof)?;
            }
            // The pull brings these writes with their operation IDs. Rows alone would force a comparison of all IDs.
            Body::Repair { ticket: None, .. } if repair.anti_entropy.expects_writes(partition) => {}
            Body::Repair { ticket, key, rows, entries, note, sync } => {
                let repair = RepairRows { awaited: ticket.is_some(), key, rows, entries, note, sync };
                let result = self.apply_repair(now, partition, repair, overlay, out)?;
                if let Some(ticket) = ticket {
                    reply(out, from, partition, Body::ReplicateAck { ticket, result });
                }
            }
            Body::ReportDigest { digest, answer } => repair.handle_digest(cx, from, partition, digest, answer)?,
            Body::Report { seen, answer } => repair.handle_report(cx, from, partition, seen, answer)?,
            Body::Pull { have } => repair.serve_pull(cx, from, partition, &have)?,
            Body::PullReply { entries, more, trimmed } => {
                repair.handle_log_page(cx, from, partition, entries, more, trimmed)?
            }
            Body::SyncPull { after } => repair.serve_sync_page(cx, from, partition, after)?,
            Body::SyncPage { seen, dead, after, rows, next } => {
                let page = SyncPage { seen, dead, after, rows, next, equal: Vec::new() };
                repair.handle_sync_page(cx, (from, partition, None), page)?
            }
            Body::Ask { number, question } => {
                gc.follow(cx, (from, partition, number), &question);
                let answer = gc.answer_gc_question(cx, repair, partition, question)?;
                out.send_background(from, partition, Body::Answered { number, answer });
            }
            Body::Answered { number, answer } => gc.handle_answer(cx, repair, from, partition, number, answer)?,
            Body::Compare { number, seen, from: first, to, standing, wall_ms } => {
                let is_behind = self.replica.as_of(overlay, now, partition)?.is_behind();
                let mine = &self.replica.state(overlay, partition)?.seen;
                let digest = if *mine == seen && !is_behind && self.view.is_holder(partition, self.options.me) {
                    let sum = |overlay: &Overlay| {
                        Replica::sum_between(overlay, partition, first, to.as_ref(), standing, wall_ms)
                    };
                    read_once(overlay, partition, sum)?
                } else {
                    None
                };
                out.send_background(from, partition, Body::Compared { number, digest });
            }
            Body::Compared { number, digest } => scrubber.handle_digest(cx, from, number, digest)?,
            // The sender would also refuse this node's next message, but two nodes without a common partition exchange few.
            Body::Fences { fences } if fences.contains(&Fence { node: self.options.me, store: self.options.store }) => {
                self.fence_out(now, Some(from), out)
            }
            Body::Fences { fences } => {
                // A node that restarted with an empty disk has forgotten its fences and must refuse the same stores as
                // its peers.
                for fence in fences.into_iter().filter(|fence| fence.node != self.options.me) {
                    self.fences.adopt(overlay, fence);
                }
            }
            // Handled in `handle_message`.
            Body::Fenced { .. } => {}
            Body::Scan { ticket, scan } => {
                let page = self.serve_scan_page(now, &scan, overlay)?;
                reply(out, from, partition, Body::ScanReply { ticket, page });
            }
            Body::ScanReply { ticket, page } => {
                self.handle_scan_page(now, from, ticket, page, overlay, out)?;
            }
        }
        Ok(())
    }

    /// Passes a peer's message about its copy of a partition to the component that handles it.
    pub(super) fn dispatch_handover(
        &mut self,
        now: Now,
        from: NodeId,
        HandoverMessage { partition, ticket, body }: HandoverMessage,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (Background { handover, repair, gc, .. }, cx) = &mut self.split_background(now, overlay, out);
        if partition.0 >= cx.view.layout.partitions || cx.fences.refuses(cx.view, from) {
            return Ok(());
        }
        let (origin, page_bytes) = ((from, partition, ticket), cx.options.page_bytes);
        match body {
            HandoverBody::Ask { durable: false, .. } | HandoverBody::Compare(_)
                if withholds_state(cx, partition, from) => {}
            HandoverBody::Ask { durable, operations_from } => {
                cx.out.sync_if(durable);
                if durable {
                    handover.note_offer(cx, repair, from, partition);
                }
                let state = cx.replica.handover_state(cx.overlay, partition, operations_from, page_bytes)?;
                cx.out.send_handover(from, partition, ticket, HandoverBody::State(Box::new(state)));
            }
            HandoverBody::Compare(digests) => {
                let state = cx.replica.differing_operations(cx.overlay, partition, &digests, page_bytes)?;
                cx.out.send_handover(from, partition, ticket, HandoverBody::State(Box::new(state)));
            }
            HandoverBody::State(state) => handover.handle_state(cx, repair, origin, *state)?,
            HandoverBody::Snapshot(body) => repair.handle_snapshot(cx, origin, body),
            HandoverBody::CompareRows(digests) => repair.serve_comparison(cx, origin, *digests)?,
            HandoverBody::DifferingRows(page) => repair.handle_sync_page(cx, (from, partition, Some(ticket)), *page)?,
            HandoverBody::RoundResult(result) => gc.handle_result(cx, origin, *result),
        }
        Ok(())
    }

    /// Answers a forwarded request whose reply has arrived before its write, `delta`.
    pub(super) fn pass_early_reply(
        &mut self,
        now: Now,
        partition: Partition,
        delta: &Delta,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let Some((sender, early)) = self.coordinator.lifecycle.confirmer.early_reply_to(partition, delta) else {
            return Ok(());
        };
        let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
        coordinator.take_early_reply(&mut cx, (sender, partition), early)
    }

    /// Handles a coordinator's write: applies it as an owner, or stores it as a hint for an unreachable owner.
    pub(super) fn replicate(
        &mut self,
        now: Now,
        partition: Partition,
        delta: &Delta,
        role: Role,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<Result<Kept, Refusal>, StoreError> {
        let bound_ms = self.options.clock_ahead_max_ms;
        let plausible = self.replica.accepts_timestamp(overlay, now, partition, delta.made, bound_ms)?;
        let checks_clock = role != Role::OwnerOfHint || self.options.planted == InjectedBug::HintsDoubted;
        if !plausible && checks_clock {
            self.stats.add("clock_ahead_refused_total", 1);
            return Ok(Err(Refusal::ClockAhead { bound_ms }));
        }
        if let Role::StandInFor(owner) = role {
            // A member that leaves the cluster or the partition's circle must get rid of its hints.
            if !self.view.takes_requests(self.options.me) || self.view.is_outside_circle(partition, self.options.me) {
                return Ok(Err(Refusal::NotOwner { layout: self.view.layout.version }));
            }
            if !delta.remember {
                self.replica.keep_carried_reply(overlay, now, partition, delta)?;
            }
            let limit = self.options.hint_bytes_max;
            let kept = self.options.planted == InjectedBug::HintsNotKept
                || self.hints.keep(overlay, partition, std::iter::once(owner), delta, limit)?;
            self.stats.add(if kept { "hints_kept_total" } else { "hints_refused_total" }, 1);
            return Ok(if kept {
                Ok(Kept { fsynced: false, newer: None, strays: None, counted: None })
            } else {
                Err(Refusal::HintsFull)
            });
        }
        if !self.view.is_holder(partition, self.options.me) {
            return Ok(Err(Refusal::NotOwner { layout: self.view.layout.version }));
        }
        let (Background { repair, handover, .. }, cx) = &mut self.split_background(now, overlay, out);
        if handover.awaits_copy(cx, repair, partition) && role == Role::Owner {
            return Ok(Err(Refusal::Syncing));
        }
        if repair.conflicts_with_full_sync(cx, partition, delta.mutations.iter().map(|mutation| mutation.dot))? {
            self.stats.add("syncing_refused_total", 1);
            return Ok(Err(Refusal::Syncing));
        }
        let at = self.replica.locate(&delta.key);
        let is_moving = |dot| {
            self.coordinator.leaning.is_moving(partition, dot, delta, now.mono_us)
                && self.options.planted != InjectedBug::DoubtfulAnchorsTrusted
        };
        let strays = if role == Role::Owner {
            self.replica.check_placement_without(overlay, now, &at, delta, is_moving)?
        } else {
            None
        };
        // Refuse before applying, so that a retry does not find the operation recorded as done.
        if let Some(strays) = strays.as_ref().filter(|strays| strays.ended) {
            return Ok(Err(Refusal::Ended(strays.clone())));
        }
        if let Some(strays) = &strays {
            self.coordinator.leaning.tell_at(partition, delta, strays, now.mono_us);
        }
        let may_report = role == Role::Owner && self.replica.may_report_entries(overlay, &at, delta)?;
        let anew = may_report && self.replica.is_first_arrival(overlay, delta)?;
        let taken = self.replica.apply_delta_at(overlay, now, &at, delta, false)?;
        // The acknowledgement could not report the saved writes that this one replaces or loses to.
        if role == Role::Owner && self.replica.is_replaying(partition) {
            return Ok(Err(Refusal::Syncing));
        }
        let counted = match may_report {
            true => self.replica.replaced_entries(overlay, now, delta, anew)?,
            false => self.replica.empty_report(delta).filter(|_| role == Role::Owner),
        };
        Ok(Ok(Kept { fsynced: false, newer: taken.newer, strays, counted }))
    }

    /// Answers a coordinator's read. An owner returns its rows, or `Rows::Same` if they match the digest in
    /// `shortcut`. A fallback node returns its hints for the key, or else the recorded reply that the key stands for. If `op_id` is set, the
    /// reply also reports whether this node already knows that operation.
    fn serve_read(
        &mut self,
        partition: Partition,
        key: Key,
        scope: Scope,
        shortcut: Option<Shortcut>,
        op_id: Option<OpId>,
        overlay: &mut Overlay,
    ) -> Result<Reading, StoreError> {
        let owner = self.view.is_holder(partition, self.options.me);
        // A retry that reads its reply's string also gets the reply in the record of its ID.
        let (op_id, recorded) = match op_id.filter(|_| key.namespace == REPLIES) {
            Some(op_id) => (None, self.replica.kept_reply(overlay, partition, op_id)?.map(ReplyRow::of_record)),
            None => (op_id, None),
        };
        let mut op_known = match op_id {
            Some(op_id) => self.replica.earlier_attempt(overlay, partition, op_id, owner)?,
            None => None,
        };
        let rows = if owner {
            let theirs = if let Some(Shortcut::Digest(digest)) = shortcut { Some(digest) } else { None };
            if theirs.is_some() && theirs == self.replica.held_digest(overlay, &key, &scope) {
                self.replica.objects.count_hit();
                Rows::Same
            } else {
                let (rows, description) =
                    self.replica.read_described(overlay, &key, &scope, requested_abridgement(shortcut))?;
                let object = Object::new(rows);
                if theirs.is_some_and(|theirs| theirs == reply_digest(&object.rows, description.as_deref())) {
                    Rows::Same
                } else {
                    let context = self.replica.state(overlay, partition)?.knowledge();
                    Rows::Held { rows: object.rows.into_iter().chain(recorded).collect(), context, description }
                }
            }
        } else {
            let deltas = self.hints.of_key(overlay, partition, &key)?;
            match recorded.filter(|_| deltas.is_empty()) {
                // A record in memory outlasts the handoff of its write.
                Some(row) => Rows::Held { rows: vec![row], context: Default::default(), description: None },
                None => Rows::Hinted { deltas },
            }
        };
        // Log entries repeat the values in the rows. Those that do not fit beside them count as trimmed.
        if let Some(entries) = op_known.as_mut().filter(|_| owner)
            && codec::encoded_len(&(&rows, &*entries)) > self.options.message_bytes_max
        {
            entries.clear();
        }
        let is_bootstrapping = owner && self.replica.is_bootstrapping(overlay, partition)?;
        let mixed = owner && op_id.is_some() && scope == Scope::Text && self.replica.mask(overlay, &key)?.is_mixed();
        Ok(Reading { rows, op_known, novice: is_bootstrapping, mixed })
    }

    /// Applies the rows of a read repair, or the log entries of a retried write that has not reached this owner yet.
    fn apply_repair(
        &mut self,
        now: Now,
        partition: Partition,
        repair: RepairRows,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<Result<Kept, Refusal>, StoreError> {
        let RepairRows { awaited, key, rows, entries, note, sync } = repair;
        let noted = note.iter().flat_map(|note| &note.mutations).map(|mutation| mutation.dot);
        let entered = entries.iter().flat_map(|entry| entry.dots());
        let dots: Vec<Dot> = rows.iter().flat_map(|row| row.row.dots()).chain(noted).chain(entered).collect();
        let op_id = entries.iter().find_map(|entry| entry.op_id).filter(|_| awaited);
        let (Background { repair, .. }, cx) = &mut self.split_background(now, overlay, out);
        let result = if repair.conflicts_with_full_sync(cx, partition, dots.into_iter())? {
            self.stats.add("syncing_refused_total", 1);
            Err(Refusal::Syncing)
        } else if !self.view.is_holder(partition, self.options.me) {
            Err(Refusal::NotOwner { layout: self.view.layout.version })
        } else if awaited && self.replica.came_too_late(overlay, now, &entries)? {
            Err(Refusal::Ended(Box::default()))
        } else {
            self.replica.apply_repair(overlay, now, &key, rows)?;
            self.replica.apply_log_page(overlay, now, partition, entries)?;
            if let Some(note) = &note {
                self.replica.apply_delta(overlay, now, note, false)?;
            }
            self.stats.add("repairs_taken_total", 1);
            out.sync_if(sync);
            let counted = self.replica.counts_left(overlay, &key, op_id)?;
            Ok(Kept { fsynced: sync, newer: None, strays: None, counted })
        };
        Ok(result)
    }
}
