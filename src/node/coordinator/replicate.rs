//! The write phase: sends a write to the owners and fallback nodes, and counts their acknowledgements.

use std::sync::Arc;

use crate::data::clock::Hlc;
use crate::data::consistency::{Ack, Level};
use crate::data::id::{NodeId, Partition};
use crate::data::mutation::{Basis, Delta, Mutation};
use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply, Request, RequestError};
use crate::data::row::Row;
use crate::node::planted::Planted;
use crate::storage::StoreError;
use crate::wire::message::{BESIDE_MAX, Body, Counted, Kept, Refusal, Role, Scope, Strays, Ticket};

use super::few::{NodeMap, NodeSet};
use super::moving::{self, Move};
use super::plan::{self, Facts, Joins, Reach};
use super::quorum::{Quorum, StandIns};
use super::running::{Payload, Replicating, Running, Stage, Standing};
use super::{
    Coordinator, Desk, STAMPS_MAX, ack, is_stamped, is_too_large, owners, rebuild, refused, restamped, timeout,
};

/// How long the coordinator waits beyond the quorum for an owner whose acknowledgement could change the write. This is
/// less than [`AWAITED_US`](super::AWAITED_US), so a further round is still allowed afterwards.
const HEARS_OUT_US: u64 = 25_000;

/// Pairs each owner that is down with a fallback node. A coordinator that is not an owner comes first, because it
/// stores the write in any case.
fn stand_ins_with(desk: &Desk, partition: Partition, quorum: &Quorum) -> StandIns {
    let me = desk.options.me;
    let is_away = |node| node != me && !desk.view.is_up(node);
    let first = (!desk.view.is_owner(partition, me)).then_some(me);
    let others = desk.view.stand_ins(partition).filter(|node| *node != me && desk.view.is_up(*node));
    quorum.stand_ins(is_away, first.into_iter().chain(others).map(|node| (node, desk.view.zone_of(node))))
}

/// Returns the delta that a fallback node keeps for this write, if a fallback node can help.
fn hint_for(desk: &Desk, running: &Running, replicating: &Replicating) -> Option<Arc<Delta>> {
    let state = match &replicating.payload {
        Payload::Delta(delta) => return Some(delta.clone()),
        Payload::Standing(state) => state,
    };
    // Anti-entropy delivers stored state anyway, so the state becomes a hint only if the quorum depends on the hint.
    if running.request.consistency.owners_only || replicating.quorum.met(&replicating.acks) {
        return None;
    }
    let delta = rebuild::as_hint(&running.request.key, running.request.op_id, state)?;
    (!is_too_large(&delta, desk.options.message_bytes_max)).then(|| Arc::new(delta))
}

impl Coordinator {
    /// Checks, before anything is written, that the nodes that are up can satisfy the write level.
    pub(super) fn reach(&self, desk: &Desk, running: &Running) -> Result<(), RequestError> {
        let partition = running.partition;
        let me = desk.options.me;
        let consistency = &running.request.consistency;
        let is_there = |owner: NodeId| owner == me || desk.view.is_up(owner);
        // All owners together satisfy any level, unless the request also asks for zones or fsyncs.
        let asks_more = consistency.zones > 1 || consistency.durable.is_some();
        if !asks_more && desk.view.owners(partition).all(is_there) {
            return Ok(());
        }
        let quorum = Quorum::write(consistency, owners(desk.view, partition), running.zone(desk));
        let there = desk.view.owners(partition).filter(|owner| is_there(*owner));
        let mut hope: NodeMap<Ack> = there.map(|owner| (owner, ack(desk, owner, None, true))).collect();
        let counts_stand_ins = !consistency.owners_only || consistency.write == Level::Any;
        if counts_stand_ins {
            let stand_ins = stand_ins_with(desk, partition, &quorum);
            hope.extend(stand_ins.into_iter().map(|(owner, node)| (node, ack(desk, node, Some(owner), true))));
        }
        if quorum.met(&hope) { Ok(()) } else { Err(self.unavailable(desk, partition, quorum.needed(), &hope)) }
    }

    pub(super) fn unavailable(
        &self,
        desk: &Desk,
        partition: Partition,
        needed: u8,
        hope: &NodeMap<Ack>,
    ) -> RequestError {
        let missing = desk
            .view
            .owners(partition)
            .filter(|owner| !hope.contains(*owner))
            .map(|owner| desk.view.name_of(owner).to_string())
            .collect();
        RequestError::Unavailable { needed, reachable: hope.len() as u8, missing }
    }

    pub(super) fn replicate(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        payload: Payload,
        reply: Reply,
        stamps: u8,
    ) -> Result<(), StoreError> {
        let me = desk.options.me;
        let partition = running.partition;
        let consistency = running.request.consistency;
        let sync = consistency.durable.is_some();
        desk.out.sync |= sync;
        let quorum = Quorum::write(&consistency, owners(desk.view, partition), running.zone(desk));
        running.receipt.needed = quorum.needed();
        let owner = desk.view.is_owner(partition, me);
        let mut replicating = Box::new(Replicating {
            quorum,
            payload,
            reply,
            acks: NodeMap::default(),
            pending: NodeMap::default(),
            stood_in: NodeSet::default(),
            refused: None,
            refusers: NodeSet::default(),
            stamps,
            sync,
            hears_until_us: None,
        });
        // The coordinator counts itself only if it stored the write.
        let stands = matches!(&replicating.payload, Payload::Standing(Standing { note: None, .. }));
        let keeps = if owner { !running.abstains } else { !stands };
        if keeps && owner {
            replicating.acks.insert(me, ack(desk, me, None, sync));
        } else if keeps {
            let mut stand_ins = stand_ins_with(desk, partition, &replicating.quorum).into_iter();
            let my_place = stand_ins.find(|(_, node)| *node == me).map(|(owner, _)| owner);
            replicating.stood_in.extend(my_place);
            // The coordinator keeps a hint for every owner, so it counts for one even if other fallback nodes were
            // chosen.
            let counts = |owner: &NodeId| !desk.view.is_up(*owner) || consistency.write == Level::Any;
            let place = my_place.or_else(|| desk.view.owners(partition).find(counts));
            replicating.acks.extend(place.map(|owner| (me, ack(desk, me, Some(owner), sync))));
        }
        let ticket = self.ticket();
        let others = desk.view.owners(partition).filter(|node| *node != me);
        let (others, away): (Vec<NodeId>, Vec<NodeId>) = others.partition(|node| desk.view.is_up(*node));
        for node in others {
            self.send_payload(desk, ticket, partition, &running.request.key, &replicating, node);
            replicating.pending.insert(node, None);
        }
        self.stand_in(desk, ticket, &running, &mut replicating, &away)?;
        if replicating.quorum.met(&replicating.acks) {
            return self.written(desk, running, replicating);
        }
        running.asked_us = desk.now.mono_us;
        self.stand_in_for_silent(desk, ticket, &running, &mut replicating)?;
        if replicating.quorum.met(&replicating.acks) {
            return self.acknowledged(desk, ticket, running, replicating);
        }
        running.wake_us = running.deadline_us.min(desk.now.mono_us + running.fallback_after_us(desk));
        running.stage = Stage::Replicating(replicating);
        self.park(ticket, running);
        Ok(())
    }

    /// Lists the nodes that may serve as fallback nodes, with their zones, in the order in which to try them: this node if
    /// it is not an owner, then the responsive nodes in preference order, then the unresponsive ones.
    pub(super) fn fallback_candidates(
        &self,
        desk: &Desk,
        partition: Partition,
        is_free: impl Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, u16)> {
        let me = desk.options.me;
        let free =
            desk.view.stand_ins(partition).filter(|node| (*node == me || desk.view.is_up(*node)) && is_free(*node));
        let mut free: Vec<(NodeId, u16)> = free.map(|node| (node, desk.view.zone_of(node))).collect();
        free.sort_by_key(|(node, _)| (*node != me, self.patience.is_silent(*node, desk.now.mono_us)));
        free
    }

    /// Asks a fallback node to keep the write for each of `owners` that has no fallback node yet.
    pub(super) fn stand_in(
        &mut self,
        desk: &mut Desk,
        ticket: Ticket,
        running: &Running,
        replicating: &mut Replicating,
        owners: &[NodeId],
    ) -> Result<(), StoreError> {
        if owners.is_empty() {
            return Ok(());
        }
        let (me, partition, sync) = (desk.options.me, running.partition, replicating.sync);
        let is_open = |owner| owners.contains(&owner) && !replicating.stood_in.contains(owner);
        let is_free = |node| {
            !replicating.pending.contains(node)
                && !replicating.acks.contains(node)
                && !replicating.refusers.contains(node)
        };
        let free = self.fallback_candidates(desk, partition, is_free);
        let stand_ins = replicating.quorum.stand_ins(is_open, free.into_iter());
        replicating.stood_in.extend(owners.iter().copied());
        if stand_ins.is_empty() {
            return Ok(());
        }
        let Some(delta) = hint_for(desk, running, replicating) else { return Ok(()) };
        for (owner, node) in stand_ins {
            desk.stats.add("stand_ins_asked_total", 1);
            if node != me {
                let body = Body::Replicate { ticket, delta: delta.clone(), role: Role::StandInFor(owner), sync };
                self.send(desk, node, partition, body);
                replicating.pending.insert(node, Some(owner));
                continue;
            }
            // A coordinator that is not an owner has kept a new delta for every owner from the start.
            let is_kept = matches!(replicating.payload, Payload::Delta(_))
                || desk.hints.keep(desk.turn, partition, [owner].into_iter(), &delta, desk.options.hint_bytes_max)?;
            if is_kept {
                desk.out.sync |= sync;
                replicating.acks.insert(me, ack(desk, me, Some(owner), sync));
            }
        }
        Ok(())
    }

    /// Asks fallback nodes in place of the owners that have not acknowledged in time, and in place of earlier fallback
    /// nodes that are unresponsive.
    pub(super) fn replace_slow_nodes(
        &mut self,
        desk: &mut Desk,
        ticket: Ticket,
        mut running: Box<Running>,
        mut replicating: Box<Replicating>,
    ) -> Result<(), StoreError> {
        let now_us = desk.now.mono_us;
        let pending = replicating.pending.clone();
        let is_silent = |node| self.patience.is_silent(node, now_us);
        let is_covered = |owner| {
            replicating.acks.values().any(|ack| ack.stand_in_for.unwrap_or(ack.node) == owner)
                || pending.iter().any(|(node, place)| *place == Some(owner) && !is_silent(node))
        };
        let places = pending.iter().map(|(node, place)| place.unwrap_or(node));
        let slow: Vec<NodeId> = places.filter(|owner| !is_covered(*owner)).collect();
        for owner in &slow {
            replicating.stood_in.remove(*owner);
        }
        self.stand_in(desk, ticket, &running, &mut replicating, &slow)?;
        if replicating.quorum.met(&replicating.acks) {
            return self.acknowledged(desk, ticket, running, replicating);
        }
        running.wake_us = running.deadline_us;
        if replicating.pending.len() > pending.len() && !running.request.consistency.owners_only {
            running.asked_us = now_us;
            running.wake_us = running.wake_us.min(now_us + running.fallback_after_us(desk));
        }
        running.stage = Stage::Replicating(replicating);
        self.park(ticket, running);
        Ok(())
    }

    /// Asks fallback nodes at once for owners that are already unresponsive, if the quorum cannot be met without them.
    fn stand_in_for_silent(
        &mut self,
        desk: &mut Desk,
        ticket: Ticket,
        running: &Running,
        replicating: &mut Replicating,
    ) -> Result<(), StoreError> {
        let is_silent = |node: NodeId| self.patience.is_silent(node, desk.now.mono_us);
        let asked = replicating.pending.iter();
        let silent: Vec<NodeId> =
            asked.filter(|(node, place)| place.is_none() && is_silent(*node)).map(|(node, _)| node).collect();
        if silent.is_empty() {
            return Ok(());
        }
        let mut hope = replicating.acks.clone();
        let others = replicating.pending.iter().filter(|(node, _)| !silent.contains(node));
        hope.extend(others.map(|(node, place)| (node, ack(desk, node, *place, replicating.sync))));
        if !replicating.quorum.met(&hope) {
            self.stand_in(desk, ticket, running, replicating, &silent)?;
        }
        Ok(())
    }

    /// Sends the write to an owner.
    fn send_payload(
        &self,
        desk: &mut Desk,
        ticket: Ticket,
        partition: Partition,
        key: &Key,
        replicating: &Replicating,
        to: NodeId,
    ) {
        let body = match &replicating.payload {
            Payload::Delta(delta) => {
                Body::Replicate { ticket, delta: delta.clone(), role: Role::Owner, sync: replicating.sync }
            }
            Payload::Standing(standing) => Body::Repair {
                ticket: Some(ticket),
                key: key.clone(),
                rows: standing.rows.clone(),
                entries: standing.entries.clone(),
                note: standing.note.clone(),
                sync: replicating.sync,
            },
        };
        self.send(desk, to, partition, body);
    }

    pub fn handle_ack(
        &mut self,
        desk: &mut Desk,
        from: NodeId,
        ticket: Ticket,
        mut result: Result<Kept, Refusal>,
    ) -> Result<(), StoreError> {
        let Some(mut running) = self.unpark(ticket) else { return Ok(()) };
        let Stage::Replicating(mut replicating) = std::mem::replace(&mut running.stage, Stage::Starting) else {
            self.park(ticket, running);
            return Ok(());
        };
        let Some(place) = replicating.pending.remove(from) else {
            running.stage = Stage::Replicating(replicating);
            self.park(ticket, running);
            return Ok(());
        };
        if let Ok(kept) = &mut result
            && let Some(mut counted) = kept.counted.take()
        {
            let all = running.takes_counts_out() || matches!(replicating.payload, Payload::Standing(_));
            if !all {
                counted.leave_counts();
            }
            if running.request.mixes && matches!(running.request.op, Op::Set { .. }) {
                counted.leave_kinds();
            }
            if all || running.replaces_all() {
                running.counts.hear(counted);
            }
        }
        // The newer write may be the client's next one. Relocating this write would give it a later timestamp.
        let overwritten = matches!(&result, Ok(Kept { newer: Some(_), .. })) && running.may_have_gone_on(desk);
        if !overwritten
            && let Ok(Kept { strays: Some(strays), .. }) | Err(Refusal::Ended(strays)) = &result
            && let Some(there) = self.strayed(desk, &running, &replicating, strays)?
        {
            let above = match &result {
                Ok(Kept { newer: Some(stamp), .. }) => stamp.hlc,
                _ => Hlc(0),
            };
            match self.move_over(desk, &mut running, &mut replicating, there, above)? {
                Moved::Nothing => {}
                Moved::Over => {
                    let Replicating { payload, reply, stamps, .. } = *replicating;
                    return self.replicate(desk, running, payload, reply, stamps + 1);
                }
                Moved::TooLate => {
                    let error = timeout(desk, &running, replicating.quorum.needed(), &replicating.acks, true);
                    return self.finish(desk, running, Err(error));
                }
            }
        }
        match result {
            Ok(Kept { newer: Some(stamp), .. })
                if replicating.stamps < STAMPS_MAX
                    && !running.looks
                    // `GETDEL` removes only the value that it returns; a newer write comes after it.
                    && !matches!(running.request.op, Op::GetDelete)
                    && desk.options.planted != Planted::NotStampedAgain
                    // If the quorum is already met, a late report of a newer write must not fail the request.
                    && (replicating.hears_until_us.is_none() || running.is_waited_for(desk))
                    && replicating.payload.is_stamped(&running.request.op) =>
            {
                if running.is_waited_for(desk) {
                    return self.stamp_again(desk, running, replicating, stamp.hlc);
                }
                let error = timeout(desk, &running, replicating.quorum.needed(), &replicating.acks, true);
                return self.finish(desk, running, Err(error));
            }
            Ok(kept) => {
                let place = place.filter(|_| desk.options.planted != Planted::StandInsCountAsOwners);
                replicating.acks.insert(from, ack(desk, from, place, kept.fsynced));
                if desk.options.planted == Planted::AnswersCountTwice
                    && let Some(other) = replicating.pending.nodes().next()
                {
                    replicating.acks.insert(other, ack(desk, other, None, kept.fsynced));
                }
            }
            Err(refusal) => {
                replicating.refused = Some(refused(desk, from, refusal.clone()));
                replicating.refusers.insert(from);
                if !matches!(refusal, Refusal::ClockAhead { .. }) {
                    let owner = place.unwrap_or(from);
                    replicating.stood_in.remove(owner);
                    self.stand_in(desk, ticket, &running, &mut replicating, &[owner])?;
                }
            }
        }
        if replicating.quorum.met(&replicating.acks) {
            return self.acknowledged(desk, ticket, running, replicating);
        }
        if replicating.pending.is_empty() {
            return self.fell_short(desk, running, replicating);
        }
        running.stage = Stage::Replicating(replicating);
        self.park(ticket, running);
        Ok(())
    }

    /// Repeats the write with a timestamp later than `above`, the timestamp of a write that a replica reported. This
    /// request began after that write, so it must win.
    pub(super) fn stamp_again(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        replicating: Box<Replicating>,
        above: Hlc,
    ) -> Result<(), StoreError> {
        let Payload::Delta(delta) = replicating.payload else { return Ok(()) };
        desk.stats.add("stamped_again_total", 1);
        running.receipt.stamped_again = true;
        let owner = desk.view.is_owner(running.partition, desk.options.me);
        let again = desk.replica.draw(desk.turn, desk.now, &delta.key, delta.op_id, delta.remember, above, |mint| {
            restamped(&running.request.op, &delta, mint)
        })?;
        if !self.keep_here(desk, &running, &again, owner)? {
            // The first round was already sent, so the outcome is unknown.
            let error = timeout(desk, &running, replicating.quorum.needed(), &replicating.acks, true);
            return self.finish(desk, running, Err(error));
        }
        // The new round also repeats the mutations without timestamps, because acknowledgements are counted per round.
        let mut whole = Arc::unwrap_or_clone(delta);
        whole.mutations.retain(|mutation| !is_stamped(&running.request.op, mutation));
        whole.mutations.extend(again.mutations);
        whole.made = again.made;
        self.replicate(desk, running, Payload::Delta(Arc::new(whole)), replicating.reply, replicating.stamps + 1)
    }

    /// Continues a write whose quorum is met. Before the reply, a further round removes any increments that the owners
    /// held when the new value arrived, so that the client reads exactly the value that it set.
    pub(super) fn acknowledged(
        &mut self,
        desk: &mut Desk,
        ticket: Ticket,
        mut running: Box<Running>,
        mut replicating: Box<Replicating>,
    ) -> Result<(), StoreError> {
        let owner = desk.view.is_owner(running.partition, desk.options.me);
        match &replicating.payload {
            // This node's own increments were reset when the delta was built; any increments since then must stay.
            Payload::Delta(_) if owner && !running.counts.is_empty() => {
                running.counts.hear(Counted::nothing(desk.replica.incarnation));
            }
            Payload::Standing(_) if owner => {
                let Request { key, op_id, .. } = &running.request;
                let left = desk.replica.counts_left(desk.turn, key, *op_id)?;
                left.into_iter().for_each(|left| running.counts.hear(left));
            }
            _ => {}
        }
        // Fallback nodes report nothing. A remaining owner may report a newer write, increments, or a misplaced write.
        let stood_in = matches!(replicating.payload, Payload::Delta(_))
            && replicating.acks.values().any(|ack| ack.stand_in_for.is_some());
        let again = replicating.stamps > 0;
        if running.counts.is_hearsay(again) || stood_in || running.hears_all {
            let is_silent = |node: NodeId| self.patience.is_silent(node, desk.now.mono_us);
            let may_tell = replicating.pending.iter().any(|(node, place)| place.is_none() && !is_silent(node));
            let until_us = *replicating.hears_until_us.get_or_insert(desk.now.mono_us + HEARS_OUT_US);
            if may_tell && desk.now.mono_us < until_us && until_us < running.deadline_us {
                running.wake_us = until_us;
                running.stage = Stage::Replicating(replicating);
                self.park(ticket, running);
                return Ok(());
            }
        }
        // An owner that has not replied may know of a TTL on the shared generation, so the value gets its own
        // generation.
        if stood_in
            && matches!(&replicating.payload, Payload::Delta(delta) if delta.basis.is_some() && delta.shares_life())
            && matches!(running.request.op, Op::Set { .. })
            && desk.replica.state(desk.turn, running.partition)?.ends
            && !running.may_have_gone_on(desk)
            && replicating.stamps < STAMPS_MAX
            && owner
        {
            let there = Move { joins: Joins::New, ended: false, ends: false };
            if self.move_over(desk, &mut running, &mut replicating, there, Hlc(0))? == Moved::Over {
                let Replicating { payload, reply, stamps, .. } = *replicating;
                return self.replicate(desk, running, payload, reply, stamps + 1);
            }
        }
        if running.counts.is_empty() {
            return self.written(desk, running, replicating);
        }
        let delta = match &replicating.payload {
            Payload::Delta(delta)
                if !running.counts.has_more() && !running.counts.is_hearsay(again) && running.is_waited_for(desk) =>
            {
                delta
            }
            _ => return self.not_reset(desk, running),
        };
        desk.stats.add("counts_reset_total", 1);
        running.has_reset = true;
        let floors = running.counts.take();
        let again =
            desk.replica.draw(desk.turn, desk.now, &delta.key, delta.op_id, delta.remember, Hlc(0), |mint| {
                floors.into_iter().map(|floor| Mutation { dot: mint.dot(), effects: vec![floor] }).collect()
            })?;
        if !self.keep_here(desk, &running, &again, owner)? {
            let error = timeout(desk, &running, replicating.quorum.needed(), &replicating.acks, true);
            return self.finish(desk, running, Err(error));
        }
        let mut whole = Delta::clone(delta);
        whole.mutations.extend(again.mutations);
        whole.made = again.made;
        whole.basis = None;
        // The value keeps its timestamp: any newer write came after it.
        self.replicate(desk, running, Payload::Delta(Arc::new(whole)), replicating.reply, STAMPS_MAX)
    }

    /// Fails a write whose value is stored but whose earlier increments can no longer be removed safely: the client may
    /// have been answered by another node and have incremented again.
    fn not_reset(&mut self, desk: &mut Desk, running: Box<Running>) -> Result<(), StoreError> {
        let missing = vec!["the removal of what had been counted there before".to_string()];
        self.finish(desk, running, Err(RequestError::Timeout { needed: 0, got: 0, missing, mutation: true }))
    }

    /// Evaluates an owner's placement report. Returns the relocation to make, if the write is in the wrong TTL
    /// generation.
    fn strayed(
        &self,
        desk: &mut Desk,
        running: &Running,
        replicating: &Replicating,
        strays: &Strays,
    ) -> Result<Option<Move>, StoreError> {
        let Payload::Delta(delta) = &replicating.payload else { return Ok(None) };
        if delta.basis.is_none()
            || replicating.stamps >= STAMPS_MAX
            || strays.beside.len() > BESIDE_MAX
            || !desk.view.is_owner(running.partition, desk.options.me)
        {
            return Ok(None);
        }
        let here = Object::new(desk.replica.read(desk.turn, &running.request.key, &Scope::Glance)?);
        let wall_ms = desk.now.wall_ms;
        let state = desk.replica.state(desk.turn, running.partition)?;
        let knows = |dot| state.seen.contains(dot) || state.dead.contains(&dot);
        let leans = |dot| self.leaning.holds(running.partition, dot);
        Ok(moving::strayed(strays, delta, &here, knows, leans, wall_ms))
    }

    /// Relocates the live part of a write to the right TTL generation, after an owner reported a TTL or a deletion that
    /// this node had missed.
    fn move_over(
        &mut self,
        desk: &mut Desk,
        running: &mut Running,
        replicating: &mut Replicating,
        Move { joins, ended, ends }: Move,
        above: Hlc,
    ) -> Result<Moved, StoreError> {
        let Payload::Delta(delta) = &mut replicating.payload else { return Ok(Moved::Nothing) };
        if running.has_expired(desk) {
            return Ok(Moved::TooLate);
        }
        let request = &running.request;
        let rows = desk.replica.read(desk.turn, &request.key, &plan::scope(&request.op, Reach::Whole))?;
        let mut object = Object::new(rows);
        object.end_by(desk.as_of(running.partition)?);
        // Relocating an increment that later increments build on can hide it from the sum for a while. That is
        // acceptable only if the increment would otherwise expire.
        if !ends && running.may_have_gone_on(desk) && moving::is_counted_on(delta, &object) {
            return Ok(Moved::TooLate);
        }
        let facts = Facts {
            key: &request.key,
            object: &object,
            others: &Object::default(),
            beside: None,
            joins: Some(joins),
            owner: true,
            lags: false,
            is_short: true,
            next: None,
            mixes: request.mixes,
            wall_ms: desk.now.wall_ms,
            siblings_max: u64::MAX,
            op_id: request.op_id,
            fresh: request.fresh,
            counts_alone: running.counts_alone(desk),
            counts_on: desk.replica.holds_its_own(desk.turn, running.partition)?,
            planted: desk.options.planted,
        };
        let stamps = object.rows.values().filter_map(Row::stamp).map(|stamp| stamp.hlc);
        let above = stamps.fold(above, Hlc::max);
        let (op_id, remember) = (request.op_id, request.remember);
        let (mut whole, mut reply) = (Delta::clone(delta), None);
        let added = self.leaning.stray(running.partition, delta);
        if let Some(basis) = &mut whole.basis {
            basis.added = added;
        }
        let again = desk.replica.draw(desk.turn, desk.now, &request.key, op_id, remember, above, |mint| {
            let (mutations, told) = moving::moved(&request.op, &facts, &mut whole, ended, mint).unzip();
            reply = told;
            mutations.unwrap_or_default()
        })?;
        if again.mutations.is_empty() {
            return Ok(Moved::Nothing);
        }
        desk.stats.add("moved_over_total", 1);
        running.receipt.stamped_again = true;
        desk.replica.take(desk.turn, desk.now, &again, true)?;
        whole.basis = Some(Basis { added: moving::stands_on(&again, &object), ..Basis::default() });
        whole.mutations.extend(again.mutations);
        whole.made = again.made;
        *delta = Arc::new(whole);
        // A sibling context must list the new dots, and a counter reply must leave out the expired generation.
        if let Some(told) = reply
            && (ended || matches!(told, Reply::Siblings { .. }))
        {
            replicating.reply = told;
        }
        Ok(Moved::Over)
    }

    pub(super) fn written(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        replicating: Box<Replicating>,
    ) -> Result<(), StoreError> {
        running.receipt.acks = replicating.acks.values().cloned().collect();
        self.finish(desk, running, Ok(replicating.reply))
    }

    /// Fails a write whose quorum is not met and for which no acknowledgement is outstanding.
    pub(super) fn fell_short(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        replicating: Box<Replicating>,
    ) -> Result<(), StoreError> {
        running.receipt.acks = replicating.acks.values().cloned().collect();
        let short = timeout(desk, &running, replicating.quorum.needed(), &replicating.acks, true);
        let error = match replicating.refused {
            Some(refused) => refused_among(short, refused),
            None => short,
        };
        self.finish(desk, running, Err(error))
    }
}

/// The outcome of an attempt to relocate a write.
#[derive(PartialEq, Eq)]
enum Moved {
    /// No part of the write is live any more, so nothing was relocated.
    Nothing,
    Over,
    /// The write stays where it is, because the client may have retried it elsewhere or issued a later write.
    TooLate,
}

/// Combines a quorum failure with a replica's refusal: the error gives that replica's reason and lists the other
/// missing replicas.
fn refused_among(short: RequestError, refused: RequestError) -> RequestError {
    match (short, refused) {
        (
            RequestError::Timeout { needed, got, missing: silent, mutation },
            RequestError::Timeout { missing: mut told, .. },
        ) => {
            let is_told = |name: &String| told.iter().any(|told| told.starts_with(&format!("{name} (")));
            let others: Vec<String> = silent.into_iter().filter(|name| !is_told(name)).collect();
            told.extend(others);
            RequestError::Timeout { needed, got, missing: told, mutation }
        }
        (_, refused) => refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_refused_a_write_is_told_with_his_reason_beside_those_who_were_silent() {
        let names = |names: &[&str]| names.iter().map(|name| name.to_string()).collect();
        let short = || RequestError::Timeout { needed: 3, got: 1, missing: names(&["n1", "n10"]), mutation: true };
        let full = names(&["n10 (no room for hints)"]);
        let full = RequestError::Timeout { needed: 0, got: 0, missing: full, mutation: true };
        let told = "1 of 3 replicas answered in time; missing: n10 (no room for hints), n1";
        assert_eq!(refused_among(short(), full).to_string(), told);
        let ahead = RequestError::ClockAhead { bound_ms: 500 };
        assert_eq!(refused_among(short(), ahead.clone()), ahead);
    }
}
