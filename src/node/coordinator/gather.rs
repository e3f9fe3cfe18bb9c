//! The read phase: chooses the replicas to read, hedges slow ones, and decides when the replies are sufficient.

use std::collections::VecDeque;

use crate::data::consistency::{Ack, Consistency, Level};
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply, Request, RequestError};
use crate::data::row::Row;
use crate::node::planted::Planted;
use crate::node::replica::packed::digest;
use crate::node::replica::read;
use crate::storage::StoreError;
use crate::wire::message::{Body, Reading, Refusal, Rows, Ticket};

use super::few::{NodeMap, NodeSet};
use super::merge::Held;
use super::patience::SILENT_US;
use super::plan::Reach;
use super::quorum::Quorum;
use super::running::{Beside, Gathering, OverdueTimes, Running, Stage};
use super::{Coordinator, Desk, ENTRIES_BYTES_MAX, ack, owners, plan};

impl Coordinator {
    pub(super) fn begin(&mut self, desk: &mut Desk, mut running: Box<Running>) -> Result<(), StoreError> {
        let me = desk.options.me;
        let partition = running.partition;
        let request = &running.request;
        let owner = desk.view.is_owner(partition, me);
        let quorum = self.quorum_read(desk, &running, &NodeSet::default());
        let asks_beside = matches!(running.beside, Beside::Asked(_));
        let needs_rows = request.op.is_read() || plan::gathers(&request.op);
        // Any owner may know of an earlier attempt, whatever the consistency level.
        let seeks = !request.fresh && !request.op.is_read();
        let asks_others = needs_rows || seeks || asks_beside || running.doubts_itself;
        if asks_others && !request.op.is_read() && running.began.is_none() {
            running.began = Some(desk.replica.clock.tick(desk.now, running.above));
        }
        // Determine whether the pre-read intersects every write at this request's write level, and every majority
        // write.
        let (meets, meets_quorums) = if asks_others && !request.op.is_read() {
            let members = owners(desk.view, partition);
            let most = members.len();
            let write = Quorum::write(&request.consistency, members, running.zone(desk));
            let meets = |least: usize| usize::from(quorum.needed()) + least > most;
            (meets(write.least().into()), meets(most / 2 + 1))
        } else {
            (false, false)
        };
        let passing = !needs_rows && (!meets || running.glances && !seeks);
        running.looks = seeks && meets && meets_quorums && desk.options.planted != Planted::StampedAgainLate;
        let (mut acks, mut novices) = (NodeMap::default(), NodeMap::default());
        if owner {
            let novice = desk.replica.is_novice(desk.turn, partition)?;
            let own = if novice { &mut novices } else { &mut acks };
            own.insert(me, ack(desk, me, None, false));
        }
        let alone = !asks_others || (owner && quorum.met(&acks) && !seeks);
        let is_get = matches!(request.op, Op::Get) && !asks_beside;
        let as_of = desk.as_of(partition)?;
        if is_get
            && alone
            && let Some(rows) = desk.replica.plain_text(desk.turn, &request.key)
        {
            let text = read::text(rows, as_of)?;
            desk.replica.objects.hits += 1;
            running.receipt.needed = quorum.needed();
            running.receipt.acks = acks.values().cloned().collect();
            return self.finish(desk, running, Ok(Reply::Value(text)));
        }
        if owner && alone && self.is_blind(desk, &running)? {
            // The key holds at most a register, so a timestamp later than every row of the partition replaces it.
            running.above = running.above.max(desk.replica.state(desk.turn, partition)?.newest);
            running.receipt.needed = quorum.needed();
            running.receipt.acks = acks.values().cloned().collect();
            return match self.reach(desk, &running) {
                Ok(()) => self.mutate(desk, running, Object::default(), Object::default(), owner, Vec::new()),
                Err(error) => self.finish(desk, running, Err(error)),
            };
        }
        if owner && matches!(request.op, Op::Delete) && has_too_much(desk, &request.key)? {
            if request.fresh && !request.op_id.is_some_and(|op_id| desk.replica.knows_recent(op_id)) {
                return self.finish(desk, running, Err(too_much(desk)));
            }
            // An earlier attempt may have deleted the key before it was filled again. If no replica knows of such an
            // attempt, the request is refused after the pre-read.
            running.reach = Reach::Rest;
        }
        let scope = match &running.beside {
            Beside::Asked(scope) => scope.clone(),
            _ => plan::scope(&running.request.op, running.reach),
        };
        let strict = request.consistency.owners_only;
        let write_quorum = (asks_others && !needs_rows && !strict).then(|| {
            let consistency = Consistency { read: request.consistency.write, ..request.consistency };
            Quorum::read(&consistency, owners(desk.view, partition), running.zone(desk))
        });
        let mut gathering = Box::new(Gathering {
            quorum,
            write_quorum,
            strict: strict && desk.options.planted != Planted::BootstrappingOwnersCount,
            counts_empty: desk.options.planted != Planted::EmptyFallbacksIgnored,
            has_own_hints: false,
            overdue: NodeSet::default(),
            overdue_at: OverdueTimes::default(),
            local: None,
            plain: None,
            local_version: 0,
            local_digest: None,
            local_forgotten: 0,
            same: NodeSet::default(),
            replies: NodeMap::default(),
            hinted: Vec::new(),
            acks,
            novices,
            asked: NodeMap::default(),
            failed: NodeSet::default(),
            empty: NodeMap::default(),
            silent: NodeSet::default(),
            op_known: None,
            mixed: false,
            hedged: false,
            passing,
            seeks,
            doubted: NodeSet::default(),
            doubts: false,
            scope,
        });
        if !alone && !request.op.is_read() && !running.holds_key {
            if let Some(queue) = self.busy.get_mut(&request.key) {
                let ticket = self.next;
                self.next += 1;
                queue.push_back(ticket);
                if running.glances {
                    // The local replica may have an anchor by the time that this request gets the lock.
                    running.beside = Beside::Here;
                }
                running.stage = Stage::Queued;
                running.wake_us = running.deadline_us;
                self.park(ticket, running);
                return Ok(());
            }
            self.busy.insert(request.key.clone(), VecDeque::new());
            running.holds_key = true;
        }
        if owner {
            // A read that needs no other replica has already tried the cache above.
            if is_get
                && !alone
                && let Some(rows) = desk.replica.plain_text(desk.turn, &running.request.key)
            {
                gathering.local_digest = Some(rows.digest());
                gathering.plain = Some(rows.clone());
                desk.replica.objects.hits += 1;
            }
            let rows = if gathering.plain.is_some() {
                Vec::new()
            } else {
                desk.replica.read(desk.turn, &running.request.key, &gathering.scope)?
            };
            if !alone && gathering.plain.is_none() {
                gathering.local_digest = desk.replica.held_digest(desk.turn, &running.request.key, &gathering.scope);
            }
            gathering.local = Some(Held::new(rows, Default::default()));
            gathering.local_version = desk.replica.rows_version(desk.turn, partition)?;
            gathering.local_forgotten = desk.replica.state(desk.turn, partition)?.forgotten;
        } else {
            gathering.hinted = desk.hints.of_key(desk.turn, partition, &running.request.key)?;
            gathering.has_own_hints = !gathering.hinted.is_empty();
        }
        gathering.trust_complete_replies();
        running.receipt.needed = gathering.quorum.needed();
        if alone {
            return self.decide(desk, running, gathering);
        }
        let ticket = self.ticket();
        self.ask(desk, ticket, running, gathering)
    }

    /// Returns the read quorum. If no owner in the client's zone responds, `LocalQuorum` uses this node's zone instead.
    /// `failed` holds the nodes that have already failed this read.
    fn quorum_read(&self, desk: &Desk, running: &Running, failed: &NodeSet) -> Quorum {
        let Request { consistency, .. } = &running.request;
        let at = |zone| Quorum::read(consistency, owners(desk.view, running.partition), zone);
        let (zone, mine) = (running.zone(desk), desk.view.zone_of(desk.options.me));
        let quorum = at(zone);
        let answers =
            |node| desk.view.is_up(node) && !failed.contains(node) && !self.patience.is_silent(node, desk.now.mono_us);
        let is_near = |node| !quorum.is_far(node) && answers(node);
        let stays = zone == mine || consistency.owners_only || desk.view.owners(running.partition).any(is_near);
        if stays { quorum } else { at(mine) }
    }

    /// Recomputes the quorum of a `LocalQuorum` read that came from another zone, whose owners may have stopped
    /// responding. Returns `None` for other requests.
    pub(super) fn nearer(&self, desk: &Desk, running: &Running, failed: &NodeSet) -> Option<Quorum> {
        let Request { op, consistency, .. } = &running.request;
        let is_local = op.is_read() && consistency.read == Level::LocalQuorum;
        let is_from_afar = || running.zone(desk) != desk.view.zone_of(desk.options.me);
        (is_local && is_from_afar()).then(|| self.quorum_read(desk, running, failed))
    }

    /// Returns true if the write needs neither the stored value nor a search for an earlier attempt.
    fn is_blind(&self, desk: &mut Desk, running: &Running) -> Result<bool, StoreError> {
        let Request { key, op, op_id, fresh, .. } = &running.request;
        if !fresh || !plan::is_blind(op) {
            return Ok(false);
        }
        // Loading the partition state also loads its recent operation IDs.
        let newest = desk.replica.state(desk.turn, running.partition)?.newest;
        // A clock that ran far ahead can leave such a timestamp. Writes to other keys must not inherit it.
        let latest_ms = desk.now.wall_ms.saturating_add(desk.options.clock_ahead_max_ms);
        Ok(newest.wall_ms() <= latest_ms
            && !op_id.is_some_and(|op_id| desk.replica.knows_recent(op_id))
            && desk.replica.is_plain_text(desk.turn, key)?)
    }

    /// Sends reads to as many further nodes as the quorum needs, then waits, decides or fails. Nodes that were asked
    /// earlier reply under the same `ticket`.
    pub(super) fn ask(
        &mut self,
        desk: &mut Desk,
        ticket: Ticket,
        mut running: Box<Running>,
        mut gathering: Box<Gathering>,
    ) -> Result<(), StoreError> {
        let now_us = desk.now.mono_us;
        let silence_us = running.fallback_after_us(desk);
        let all_nodes_us = now_us + silence_us.max(running.remaining_us(desk) / 2);
        gathering.overdue_at = OverdueTimes { silence_us, silent_nodes_us: now_us + silence_us, all_nodes_us };
        let mut targets = self.choose_owners(desk, &running, &mut gathering);
        if !running.request.consistency.owners_only {
            targets.extend(self.choose_fallbacks(desk, &running, &mut gathering));
        }
        if gathering.expected().next().is_none() {
            gathering.settle();
        }
        if targets.is_empty() && (gathering.passing || gathering.is_enough()) {
            return self.decide(desk, running, gathering);
        }
        let possible = gathering.with_replies_from(desk, gathering.awaited());
        if !gathering.passing && !gathering.could_be_met_by(&possible) {
            let mut error = self.unavailable(desk, running.partition, gathering.quorum.needed(), &possible);
            if let RequestError::Unavailable { missing, .. } = &mut error {
                let is_novice = |name: &str| gathering.novices.nodes().any(|node| desk.view.name_of(node) == name);
                missing.iter_mut().filter(|name| is_novice(name)).for_each(|name| *name += " (still catching up)");
            }
            running.receipt.acks = gathering.acks.values().cloned().collect();
            return self.finish(desk, running, Err(error));
        }
        let digest = gathering.local_digest();
        for node in targets {
            // The owner that left this very request unanswered is the most likely to have applied it.
            if self.patience.is_silent(node, now_us) && running.silent != Some(node) {
                gathering.silent.insert(node);
                desk.stats.add("silent_asked_total", 1);
            }
            let body = Body::Read {
                ticket,
                key: running.request.key.clone(),
                scope: gathering.scope.clone(),
                digest,
                op_id: asked_about(&running.request),
            };
            self.send(desk, node, running.partition, body);
        }
        if gathering.is_enough() {
            return self.decide(desk, running, gathering);
        }
        running.asked_us = now_us;
        let hedge = self.patience.hedge_us(gathering.asked.nodes());
        running.wake_us = running.deadline_us.min(if gathering.hedged {
            gathering.next_check_us(now_us)
        } else if gathering.seeks {
            // A fruitless search must leave time for the write.
            now_us + hedge.min(running.remaining_us(desk) / 2)
        } else {
            now_us + hedge
        });
        running.stage = Stage::Gathering(gathering);
        self.park(ticket, running);
        Ok(())
    }

    /// Chooses further owners to read from, responsive and nearby ones first, and records them as asked.
    fn choose_owners(&self, desk: &Desk, running: &Running, gathering: &mut Gathering) -> Vec<NodeId> {
        let now_us = desk.now.mono_us;
        let is_free =
            |node: &NodeId| *node != desk.options.me && desk.view.is_up(*node) && !gathering.asked.contains(*node);
        let mut candidates: Vec<NodeId> = desk.view.owners(running.partition).filter(is_free).collect();
        candidates.sort_by_key(|node| (self.patience.is_silent(*node, now_us), gathering.quorum.is_far(*node)));
        let mut hope = gathering.acks.clone();
        hope.extend(gathering.expected().map(|node| (node, gathering.ack_of(desk, node))));
        let mut chosen = Vec::new();
        for node in candidates {
            if gathering.quorum.met(&hope) && !gathering.hedged && !gathering.seeks {
                break;
            }
            chosen.push(node);
            gathering.asked.insert(node, None);
            // The owner that left this very request unanswered may have applied it, so it always gets a chance to reply.
            let is_unreachable = running.silent != Some(node)
                && self.patience.is_silent_for(node, now_us, gathering.overdue_at.silence_us);
            if is_unreachable && !gathering.strict {
                gathering.overdue.insert(node);
            } else {
                hope.insert(node, ack(desk, node, None, false));
            }
        }
        chosen
    }

    /// Chooses a fallback node for each owner that is not expected to reply, if the quorum needs them, and records them as
    /// asked. A coordinator that is not an owner comes first; it has already read its own hints.
    fn choose_fallbacks(&self, desk: &Desk, running: &Running, gathering: &mut Gathering) -> Vec<NodeId> {
        let me = desk.options.me;
        let hope = gathering.with_replies_from(desk, gathering.expected());
        // Writes go to the first fallback nodes in the preference list, so a longer search for hints would find none.
        let has_searched = gathering.empty.len() >= desk.view.owner_count() && !gathering.accepts_empty(&hope);
        if gathering.quorum.met(&hope) || has_searched {
            return Vec::new();
        }
        let is_free = |node: NodeId| !gathering.asked.contains(node);
        let free = self.fallback_candidates(desk, running.partition, is_free);
        let is_open = |owner| !hope.values().any(|ack| ack.stand_in_for.unwrap_or(ack.node) == owner);
        let mut chosen = Vec::new();
        for (owner, node) in gathering.quorum.stand_ins(is_open, free.into_iter()) {
            gathering.asked.insert(node, Some(owner));
            if node != me {
                chosen.push(node);
                continue;
            }
            let replies = if gathering.has_own_hints { &mut gathering.acks } else { &mut gathering.empty };
            replies.insert(me, ack(desk, me, Some(owner), false));
            // This node's reply is known at once. If the reply is empty, another node may have to fill the place.
            chosen.extend(self.choose_fallbacks(desk, running, gathering));
            break;
        }
        chosen
    }

    /// Stops expecting replies from nodes that are unresponsive or too slow. Returns true if there were any.
    pub(super) fn mark_overdue(&self, desk: &Desk, gathering: &mut Gathering) -> bool {
        let (now_us, times) = (desk.now.mono_us, gathering.overdue_at);
        let is_overdue = |node: &NodeId| {
            now_us >= times.all_nodes_us || self.patience.is_silent_for(*node, now_us, times.silence_us)
        };
        let overdue: Vec<NodeId> = gathering.expected().filter(|node| !gathering.strict && is_overdue(node)).collect();
        gathering.overdue.extend(overdue.iter().copied());
        !overdue.is_empty()
    }

    /// Returns true if a reply or hint contains a dot unknown to this replica while other owners replied only that
    /// their digest matches. Those owners may know that the dot was removed, so they must be read again in full.
    pub(super) fn is_doubtful(
        &self,
        desk: &mut Desk,
        partition: Partition,
        gathering: &Gathering,
    ) -> Result<bool, StoreError> {
        let agreed = gathering.replies.is_empty() && gathering.hinted.is_empty();
        if gathering.same.is_empty() || agreed || gathering.doubts {
            return Ok(false);
        }
        let state = desk.replica.state(desk.turn, partition)?;
        let rows = gathering.replies.values().flat_map(|held| held.rows.values());
        let hinted = gathering.hinted.iter().flat_map(|delta| &delta.mutations);
        let mut told = rows.flat_map(Row::dots).chain(hinted.map(|mutation| mutation.dot));
        Ok(told.any(|dot| !state.knows(dot)))
    }

    /// Reads the owners that replied with a matching digest again, this time with their rows and causal context.
    pub(super) fn ask_again(&mut self, desk: &mut Desk, mut running: Box<Running>, mut gathering: Box<Gathering>) {
        desk.stats.add("reads_doubted_total", 1);
        // Outstanding replies carry the old ticket and will be ignored.
        let late: Vec<NodeId> = gathering.awaited().collect();
        for node in late {
            gathering.asked.remove(node);
        }
        gathering.doubted = gathering.same.clone();
        gathering.doubts = true;
        let ticket = self.ticket();
        for node in gathering.doubted.iter() {
            let (key, scope) = (running.request.key.clone(), gathering.scope.clone());
            let body = Body::Read { ticket, key, scope, digest: None, op_id: asked_about(&running.request) };
            self.send(desk, node, running.partition, body);
        }
        running.asked_us = desk.now.mono_us;
        // Wait longer than a hedge delay: these owners have just replied, and a removed value must not be returned.
        let left_us = running.deadline_us.saturating_sub(desk.now.mono_us);
        running.wake_us = desk.now.mono_us + left_us / 2;
        running.stage = Stage::Gathering(gathering);
        self.park(ticket, running);
    }

    pub fn handle_read_reply(
        &mut self,
        desk: &mut Desk,
        from: NodeId,
        ticket: Ticket,
        result: Result<Reading, Refusal>,
    ) -> Result<(), StoreError> {
        let Some(mut running) = self.unpark(ticket) else { return Ok(()) };
        let Stage::Gathering(mut gathering) = std::mem::replace(&mut running.stage, Stage::Starting) else {
            self.park(ticket, running);
            return Ok(());
        };
        if result.is_ok() {
            self.patience.answered(from, desk.now.mono_us.saturating_sub(running.asked_us));
        }
        let Some(place) = gathering.asked.get(from).copied() else {
            running.stage = Stage::Gathering(gathering);
            self.park(ticket, running);
            return Ok(());
        };
        let doubted = gathering.doubted.remove(from);
        match result {
            Ok(reading) => {
                gathering.mixed |= reading.mixed;
                if let Some(rows) = reading.op_known {
                    gathering.op_known.get_or_insert_default().extend(rows);
                }
                match reading.rows {
                    Rows::Same => {
                        gathering.same.insert(from);
                        gathering.hear(from, ack(desk, from, None, false), reading.novice);
                    }
                    Rows::Held { rows, context } => {
                        if desk.options.planted == Planted::PeersSeenFromOneKey && gathering.local.is_some() {
                            desk.replica.state(desk.turn, running.partition)?.seen.join(&context);
                        }
                        gathering.same.remove(from);
                        gathering.replies.insert(from, Held::new(rows, context));
                        gathering.hear(from, ack(desk, from, None, false), reading.novice);
                    }
                    Rows::Hinted { deltas } => {
                        if deltas.is_empty() {
                            gathering.empty.insert(from, ack(desk, from, place, false));
                        } else {
                            gathering.hinted.extend(deltas);
                            gathering.acks.insert(from, ack(desk, from, place, false));
                        }
                    }
                }
            }
            Err(_) if doubted => {}
            // Handle this like a key that is too large on the local replica.
            Err(Refusal::TooLarge { .. })
                if matches!(running.request.op, Op::Delete)
                    && !running.request.fresh
                    && running.reach != Reach::Rest =>
            {
                running.reach = Reach::Rest;
                return self.begin(desk, running);
            }
            // A probe for an anchor is optional, so an oversized probe counts as a failed reply.
            Err(Refusal::TooLarge { bytes_max }) if !running.glances => {
                let error = RequestError::CollectionTooLarge { entries: 0, bytes: bytes_max };
                return self.finish(desk, running, Err(error));
            }
            Err(_) => {
                gathering.failed.insert(from);
            }
        }
        self.ask_or_wait(desk, ticket, running, gathering)
    }

    /// Continues the read phase after a reply, a refusal or a broken link: decides, asks further nodes, or keeps
    /// waiting.
    pub(super) fn ask_or_wait(
        &mut self,
        desk: &mut Desk,
        ticket: Ticket,
        mut running: Box<Running>,
        gathering: Box<Gathering>,
    ) -> Result<(), StoreError> {
        if gathering.is_enough() {
            return self.decide(desk, running, gathering);
        }
        if !gathering.doubted.is_empty() {
            running.stage = Stage::Gathering(gathering);
            self.park(ticket, running);
            return Ok(());
        }
        let open = gathering.expected().next().is_some();
        let me = desk.options.me;
        let more = desk
            .view
            .owners(running.partition)
            .any(|node| node != me && desk.view.is_up(node) && !gathering.asked.contains(node));
        if open && (gathering.failed.is_empty() || !more) {
            self.wait_on(desk, ticket, running, gathering);
            return Ok(());
        }
        self.ask(desk, ticket, running, gathering)
    }

    /// Waits for more replies. If weak replies have arrived, the coordinator soon checks whether a better one can still
    /// come.
    pub(super) fn wait_on(
        &mut self,
        desk: &Desk,
        ticket: Ticket,
        mut running: Box<Running>,
        gathering: Box<Gathering>,
    ) {
        let has_weak_replies = !gathering.novices.is_empty() || !gathering.empty.is_empty();
        if has_weak_replies && !gathering.strict && gathering.expected().next().is_some() {
            running.wake_us = running.wake_us.min(desk.now.mono_us + SILENT_US);
        }
        running.stage = Stage::Gathering(gathering);
        self.park(ticket, running);
    }
}

/// Returns true if the local replica holds more entries of the key than one request may delete or replace.
pub(super) fn has_too_much(desk: &mut Desk, key: &Key) -> Result<bool, StoreError> {
    Ok(!desk.replica.is_plain_text(desk.turn, key)?
        && desk.replica.has_more_entries(desk.turn, key, desk.options.entries_max, ENTRIES_BYTES_MAX)?)
}

/// The error for a key with too many entries; nothing was written.
pub(super) fn too_much(desk: &Desk) -> RequestError {
    RequestError::CollectionTooLarge { entries: desk.options.entries_max as u64, bytes: 0 }
}

/// Returns true if an owner sent this reply, whether or not it has caught up.
fn is_owner(ack: &Ack) -> bool {
    ack.stand_in_for.is_none_or(|owner| owner == ack.node)
}

impl Gathering {
    /// Records the reply of an owner.
    fn hear(&mut self, from: NodeId, ack: Ack, novice: bool) {
        let heard = if novice { &mut self.novices } else { &mut self.acks };
        heard.insert(from, ack);
        self.trust_complete_replies();
    }

    /// Counts owners that are catching up as ordinary owners once every owner has replied. Any write that one of them
    /// lost is then in another reply, if it survives at all.
    fn trust_complete_replies(&mut self) {
        let is_catching_up = |ack: &Ack| ack.stand_in_for == Some(ack.node);
        if self.novices.is_empty() && !self.acks.values().any(is_catching_up) {
            return;
        }
        let replies = self.acks.values().chain(self.novices.values());
        let owners: NodeMap<Ack> =
            replies.filter(|ack| is_owner(ack)).map(|ack| (ack.node, Ack { stand_in_for: None, ..*ack })).collect();
        if owners.len() == self.quorum.owner_count() {
            self.novices = NodeMap::default();
            self.acks.extend(owners);
        }
    }

    /// Counts the weak replies toward a sloppy quorum, because no better reply is expected.
    ///
    /// An owner that is catching up counts as its own fallback node, so the receipt shows a degraded quorum. A fallback
    /// node without hints counts under [`Self::accepts_empty`]. A strict read counts neither.
    pub(super) fn settle(&mut self) {
        if self.strict {
            return;
        }
        for (node, ack) in std::mem::take(&mut self.novices) {
            // A read that asks for owners only gets here under an injected bug.
            let stand_in_for = Some(node).filter(|_| !self.quorum.is_owners_only());
            self.acks.insert(node, Ack { stand_in_for, ..ack });
        }
        if self.accepts_empty(&self.acks) {
            self.acks.extend(std::mem::take(&mut self.empty));
        }
    }

    /// Returns true if fallback nodes without hints may count beside `replies`. Having no hints proves nothing about a
    /// key, so they count only together with an owner, or if the request does not depend on the rows.
    fn accepts_empty(&self, replies: &NodeMap<Ack>) -> bool {
        self.counts_empty && (self.write_quorum.is_some() || replies.values().any(is_owner))
    }

    /// Returns the replies that would count, weak ones included, if `nodes` replied too.
    fn with_replies_from(&self, desk: &Desk, nodes: impl Iterator<Item = NodeId>) -> NodeMap<Ack> {
        let mut replies = self.acks.clone();
        replies.extend(nodes.map(|node| (node, self.ack_of(desk, node))));
        let owners = replies.values().filter(|ack| is_owner(ack)).count() + self.novices.len();
        if !self.strict || owners == self.quorum.owner_count() {
            replies.extend(self.novices.clone());
        }
        if self.accepts_empty(&replies) {
            replies.extend(self.empty.clone());
        }
        replies
    }

    fn ack_of(&self, desk: &Desk, node: NodeId) -> Ack {
        ack(desk, node, self.asked.get(node).copied().flatten(), false)
    }

    fn could_be_met_by(&self, replies: &NodeMap<Ack>) -> bool {
        self.quorum.met(replies) || self.write_quorum.as_ref().is_some_and(|quorum| quorum.met(replies))
    }

    /// Returns true if the replies satisfy the consistency level. Replies from fallback nodes alone, or from only as many
    /// nodes as the write level needs, are sufficient only when no further reply is expected.
    pub(super) fn is_met(&self) -> bool {
        self.quorum.met(&self.acks) && self.acks.values().any(is_owner)
            || self.expected().next().is_none() && self.could_be_met_by(&self.acks)
    }

    /// Returns true if the level is satisfied and no expected reply could still reveal an earlier attempt or a removal.
    pub(super) fn is_enough(&self) -> bool {
        self.is_met()
            && self.doubted.is_empty()
            && !(self.seeks && self.expected().any(|node| !self.silent.contains(node)))
    }

    /// The nodes that were asked, have not replied and are not overdue.
    pub(super) fn expected(&self) -> impl Iterator<Item = NodeId> {
        self.awaited().filter(|node| !self.overdue.contains(*node))
    }

    /// The next time at which a node may become overdue; `u64::MAX` if there is none.
    pub(super) fn next_check_us(&self, now_us: u64) -> u64 {
        let times = [self.overdue_at.silent_nodes_us, self.overdue_at.all_nodes_us];
        times.into_iter().filter(|at_us| *at_us > now_us && !self.strict).min().unwrap_or(u64::MAX)
    }

    /// Gives the asked nodes more time, because this node was stalled for `by_us`.
    pub(super) fn postpone(&mut self, by_us: u64) {
        self.overdue_at.silent_nodes_us += by_us;
        self.overdue_at.all_nodes_us += by_us;
    }

    /// Returns the digest of the local rows to offer to other owners, or `None` if they must send their rows.
    pub(super) fn local_digest(&self) -> Option<u128> {
        if self.doubts {
            return None;
        }
        self.local_digest.or_else(|| self.local.as_ref().map(|held| digest(&held.rows)))
    }

    /// Returns the nodes that were asked and have neither replied nor failed.
    pub(super) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        let answered =
            |node: NodeId| self.acks.contains(node) || self.novices.contains(node) || self.empty.contains(node);
        self.asked.nodes().filter(move |node| !self.failed.contains(*node) && !answered(*node))
    }
}

/// Returns the operation ID that a pre-read asks about. Even a first attempt asks: a read may be answered after the
/// forwarding node has had the request applied elsewhere, and a removal would then see entries that it must not remove.
pub(super) fn asked_about(request: &Request) -> Option<OpId> {
    request.op_id.filter(|_| !request.op.is_read())
}
