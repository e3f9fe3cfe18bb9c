//! Merges the replies of the read phase, then answers a read or passes a write on to be built.

use std::borrow::Cow;
use std::sync::Arc;

use crate::data::clock::{AsOf, Hlc};
use crate::data::context::Context;
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::mutation::{Delta, Effect, Entry, Mutation};
use crate::data::object::Object;
use crate::data::op::{Op, Reply, Request, RequestError};
use crate::data::path::Component;
use crate::data::row::Row;
use crate::node::planted::Planted;
use crate::node::repair::Lack;
use crate::storage::StoreError;
use crate::wire::message::{LogRow, Refusal, RepairRow, Scope};

use super::super::replica::objects::Mask;
use super::super::replica::straying::EntryHeld;
use super::super::replica::{Mint, read};
use super::gather::{has_too_much, too_much};
use super::merge::Held;
use super::moving;
use super::plan::{Facts, Reach};
use super::running::{Beside, Gathering, Payload, Running, Standing};
use super::{
    Coordinator, Desk, LOOKS_AGAIN_MAX, STAMPS_MAX, check_op_id, is_too_large, largest_payload, merge, own_visible,
    plan, refused,
};

/// Returns true if a random pick or a bounded probe must read more rows, and sets the part to read next. `is_short` is
/// true if the probe was cut short.
fn looks_on(running: &mut Running, object: &mut Object, is_short: bool, as_of: AsOf) -> bool {
    object.rows.append(&mut running.kept.rows);
    let more = running.next.is_some() || is_short;
    let further = plan::further(&running.request.op, running.reach, &judged(object, as_of), more, as_of.wall_ms);
    let Some(reach) = further else { return false };
    if matches!(reach, Reach::Around { .. }) {
        running.kept = std::mem::take(object);
    }
    running.reach = reach;
    true
}

/// Returns true if a full sync in progress will deliver one of `dots`, so this owner must not apply them now.
fn is_syncing(desk: &mut Desk, partition: Partition, dots: impl Iterator<Item = Dot>) -> Result<bool, StoreError> {
    let seen = &desk.replica.state(desk.turn, partition)?.seen;
    Ok(desk.options.planted != Planted::WritesAmidSync && desk.exchange.is_to_bring(partition, seen, dots))
}

/// Returns true if the error is about the stored value not being a suitable number.
fn is_of_numbers(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::NotInteger
            | RequestError::NotFloat
            | RequestError::HashNotInteger
            | RequestError::HashNotFloat
            | RequestError::Overflow
    )
}

impl Coordinator {
    pub(super) fn decide(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        gathering: Box<Gathering>,
    ) -> Result<(), StoreError> {
        let me = desk.options.me;
        if self.is_doubtful(desk, running.partition, &gathering)? {
            self.ask_again(desk, running, gathering);
            return Ok(());
        }
        let Gathering {
            mut scope,
            local,
            plain,
            local_version,
            local_forgotten,
            same,
            mut replies,
            hinted,
            acks,
            op_known,
            mixed,
            asked: asked_others,
            ..
        } = *gathering;
        running.receipt.acks = acks.values().cloned().collect();
        // A pre-read that fallback nodes made up may have missed an acknowledged write.
        running.looks &= !running.receipt.is_degraded();
        let as_of = desk.as_of(running.partition)?;
        let owner = local.is_some();
        let mut held: Vec<(NodeId, Held)> = Vec::with_capacity(1 + same.len() + replies.len());
        if let Some(mut local) = local {
            let state = desk.replica.state(desk.turn, running.partition)?;
            if state.forgotten != local_forgotten {
                // The partition was reset since the local read, so the local rows no longer match the causal context.
                return self.begin(desk, running);
            }
            let alone = same.is_empty() && replies.is_empty() && hinted.is_empty();
            // If all replies agree, a read returns the agreed rows. A row that arrived here since may be one that the
            // other owners know to be removed.
            let agreed = running.request.op.is_read() && replies.is_empty() && hinted.is_empty();
            if let Some(rows) = plain {
                if agreed {
                    let text = read::text(&rows, as_of)?;
                    return self.finish(desk, running, Ok(Reply::Value(text)));
                }
                local.rows = read::unpack_all(&rows)?.into_iter().collect();
            }
            let mut asked = Object { rows: std::mem::take(&mut local.rows) };
            // The local rows may have changed since the other replicas were asked, even if none has replied.
            let overtaken = !agreed
                && !asked_others.is_empty()
                && !desk.replica.is_unchanged(desk.turn, &running.request.key, local_version)?;
            let mut now = if overtaken {
                let end = scope.end(asked.rows.iter());
                scope.up_to(end);
                Object::new(desk.replica.read(desk.turn, &running.request.key, &scope)?)
            } else {
                std::mem::take(&mut asked)
            };
            // If no increment can be counted twice, the replies need not be distinguished.
            if agreed && now.counted_beside().is_empty() {
                if matches!(running.beside, Beside::Asked(_)) {
                    return self.learn_beside(desk, running, now, as_of);
                }
                running.next = scope.end(now.rows.iter());
                let is_short = scope == Scope::Glance && merge::is_short(&now.rows);
                if looks_on(&mut running, &mut now, is_short, as_of) {
                    return self.begin(desk, running);
                }
                return self.answer(desk, running, now, owner);
            }
            // These owners hold the rows that were read here at the start, and the local causal context covers theirs.
            let equal = || if overtaken { asked.rows.clone() } else { now.rows.clone() };
            replies.extend(same.iter().map(|node| (node, Held { rows: equal(), context: Context::default() })));
            if !alone {
                local.context = desk.replica.state(desk.turn, running.partition)?.knowledge();
            }
            local.rows = now.rows;
            held.push((me, local));
        }
        held.extend(replies);
        // A merged page ends where the shortest reply ends.
        running.next = held.iter().filter_map(|(_, held)| scope.end(held.rows.iter())).min();
        if running.next.is_some() {
            scope.up_to(running.next);
            held.iter_mut().for_each(|(_, held)| held.rows.retain(|path, _| scope.covers(path)));
        }
        // Likewise, a row beyond another replica's probe must not count as removed there.
        let is_short = scope == Scope::Glance && merge::cut_to_common(&mut held);
        running.is_short = is_short;
        let mut object = if held.len() == 1 && hinted.is_empty() {
            Object { rows: held[0].1.rows.clone() }
        } else {
            merge::join(&held, &hinted, &scope)
        };
        if matches!(running.beside, Beside::Asked(_)) {
            return self.learn_beside(desk, running, object, as_of);
        }
        // An operation that was already applied needs no further rows.
        if op_known.is_none() && looks_on(&mut running, &mut object, is_short, as_of) {
            return self.begin(desk, running);
        }
        if held.len() > 1 && scope != Scope::Glance {
            self.note_lacks(desk, &mut running, owner, &held, &object);
        }
        let needs_owner = held.is_empty() && plan::relies_on_absence(&running.request.op, &object, as_of.wall_ms);
        if running.request.op.is_read() {
            if needs_owner {
                return self.fail_without_owner(desk, running);
            }
            // A probe returns no counter value, so it needs no deduplication.
            if scope == Scope::Glance {
                return self.answer(desk, running, object, owner);
            }
            return self.name(desk, running, object, owner, &held, &hinted);
        }
        if let Err(error) = self.reach(desk, &running) {
            return self.finish(desk, running, Err(error));
        }
        let mut effects = hinted.iter().flat_map(|delta| &delta.mutations).flat_map(|mutation| &mutation.effects);
        let mixed = mixed || effects.any(|effect| Mask::of(effect.path.component).is_mixed());
        if let Some(op_id) = running.request.op_id {
            // Even a request that claims to be a first attempt may have been forwarded twice.
            let mut known = op_known;
            if desk.replica.knows_recent(op_id) || !running.request.fresh {
                let here = desk.replica.op_rows(desk.turn, running.partition, op_id)?;
                if let Some(rows) = here {
                    known.get_or_insert_default().extend(rows);
                }
            }
            // Of several hints for the operation, the one from the latest round has the most mutations.
            let rounds = |delta: &Delta| delta.mutations.len();
            let hinted = hinted
                .into_iter()
                .filter(|delta| delta.op_id == Some(op_id))
                .reduce(|one, other| if rounds(&other) > rounds(&one) { other } else { one });
            if known.is_some() || hinted.is_some() {
                let known = known.unwrap_or_default();
                let is_told = !known.is_empty() || hinted.is_some();
                let surplus = if is_told { Vec::new() } else { merge::surplus(&held, &object) };
                return self.repeat(desk, running, object, owner, known, hinted, surplus);
            }
        }
        if needs_owner {
            return self.fail_without_owner(desk, running);
        }
        if matches!(running.request.op, Op::Delete) && scope == Scope::Rest {
            // No earlier attempt exists, and the entries to delete are too many to read.
            return self.finish(desk, running, Err(too_much(desk)));
        }
        if plan::judges_kinds(&running.request.op) && matches!(running.beside, Beside::Here) {
            // A replica without rows of another type may have missed their creation; a replica with them, their
            // removal.
            if mixed || owner && desk.replica.mask(desk.turn, &running.request.key)?.is_mixed() {
                running.beside = Beside::Asked(Scope::Glance);
                return self.begin(desk, running);
            }
        }
        let is_sure = running.request.fresh && running.receipt.disagreed.is_empty();
        let surplus = if is_sure { Vec::new() } else { merge::surplus(&held, &object) };
        let others = self.others(desk, &running, &judged(&object, as_of), owner)?;
        self.mutate(desk, running, object, others, owner, surplus)
    }

    /// Fails a request that only fallback nodes answered, and whose result would claim that data is absent.
    fn fail_without_owner(&mut self, desk: &mut Desk, running: Box<Running>) -> Result<(), StoreError> {
        let error = self.unavailable(desk, running.partition, 1, &Default::default());
        self.finish(desk, running, Err(error))
    }

    /// Replies to a read from the merged rows, after checking the key's type.
    pub(super) fn answer(
        &mut self,
        desk: &mut Desk,
        running: Box<Running>,
        mut object: Object,
        owner: bool,
    ) -> Result<(), StoreError> {
        let (as_of, wall_ms) = (desk.as_of(running.partition)?, desk.now.wall_ms);
        object.end_by(as_of);
        let mut others = self.others(desk, &running, &object, owner)?;
        others.end_by(as_of);
        // Live entries may be on a later page.
        let mine = running.next.is_some() || own_visible(&running.request.op, &object, wall_ms);
        if let Err(error) = plan::check_kind(&running.request.op, mine, &others, wall_ms) {
            return self.refuse_kind(desk, running, error);
        }
        let reply = plan::answer(&running.request.op, &running.request.key, &object, running.next, wall_ms);
        self.finish(desk, running, Ok(reply))
    }

    /// Schedules read repair for the owners whose replies lacked part of the merged rows. A coordinator that is not an
    /// owner schedules none, because it cannot see their progress. Anti-entropy repairs the local replica.
    pub(super) fn note_lacks(
        &mut self,
        desk: &mut Desk,
        running: &mut Running,
        owner: bool,
        held: &[(NodeId, Held)],
        object: &Object,
    ) {
        let me = desk.options.me;
        let due_us = desk.now.mono_us + 2 * desk.options.exchange_interval_us;
        for (node, part) in held {
            if part.rows != object.rows {
                running.receipt.disagreed.push(*node);
            }
            if *node == me || !owner {
                continue;
            }
            let rows: Vec<_> = merge::repair(part, object).into_iter().map(|row| (row.path, row.row.dots())).collect();
            if rows.is_empty() {
                continue;
            }
            let lack = Lack { node: *node, key: running.request.key.clone(), rows };
            if desk.repairs.remember(due_us, lack) {
                running.receipt.repaired.push(*node);
            } else {
                desk.stats.add("read_repairs_left_total", 1);
            }
        }
    }

    /// Fails a request with a type error, but first probes the other replicas: this node may have missed a deletion.
    fn refuse_kind(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        error: RequestError,
    ) -> Result<(), StoreError> {
        if !matches!(running.beside, Beside::Here) {
            return self.finish(desk, running, Err(error));
        }
        running.beside = Beside::Asked(Scope::Glance);
        self.begin(desk, running)
    }

    /// Records the result of the probe for other data types, and restarts the request with it.
    fn learn_beside(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        object: Object,
        as_of: AsOf,
    ) -> Result<(), StoreError> {
        let at_a_glance = matches!(running.beside, Beside::Asked(Scope::Glance));
        running.beside = match at_a_glance && plan::hides_some(&judged(&object, as_of), as_of.wall_ms) {
            true => Beside::Asked(Scope::Everything),
            false => Beside::Gathered(object),
        };
        self.begin(desk, running)
    }

    /// Returns the key's rows of the data types that the operation does not work on, as far as the operation needs
    /// them.
    pub(super) fn others(
        &mut self,
        desk: &mut Desk,
        running: &Running,
        object: &Object,
        owner: bool,
    ) -> Result<Object, StoreError> {
        let request = &running.request;
        let Some(own) = plan::own_components(&request.op) else { return Ok(Object::default()) };
        let replaces = matches!(request.op, Op::Set { .. });
        let mut gathered = Object::default();
        if let Beside::Gathered(object) = &running.beside {
            let others = object.rows.iter().filter(|(path, _)| !own.contains(&path.component));
            gathered = Object::new(others.map(|(path, row)| (path.clone(), row.clone())));
            let mut judged = gathered.clone();
            judged.end_by(desk.as_of(running.partition)?);
            // If the probe found nothing live, the local rows of other types need not be replaced.
            if !replaces || !judged.is_visible(desk.now.wall_ms) {
                return Ok(gathered);
            }
        }
        if !owner {
            return Ok(gathered);
        }
        if !replaces && own_visible(&request.op, object, desk.now.wall_ms) {
            return Ok(Object::default());
        }
        let mask = desk.replica.mask(desk.turn, &request.key)?;
        let foreign: Vec<Component> = Component::ALL
            .into_iter()
            .filter(|component| !own.contains(component) && *component != Component::Deadline)
            .collect();
        if !mask.has_any(&foreign) {
            return Ok(gathered);
        }
        let scope = if replaces { Scope::Everything } else { Scope::Glance };
        let mut rows = if replaces && has_too_much(desk, &request.key)? {
            desk.replica.read_visible(desk.turn, &request.key, desk.now.wall_ms, desk.options.entries_max + 1)?
        } else {
            desk.replica.read(desk.turn, &request.key, &scope)?
        };
        rows.retain(|(path, _)| !own.contains(&path.component));
        for (path, row) in rows {
            // The removal must cover the dots that either side knows.
            let row = match gathered.rows.remove(&path) {
                Some(other) => row.joined(other),
                None => row,
            };
            gathered.rows.insert(path, row);
        }
        Ok(gathered)
    }

    /// Finds the local anchor for an addition: the live entry, in any member or field, whose TTL generation the
    /// addition joins. Only keys with a pending TTL need one.
    fn beside(&self, desk: &mut Desk, request: &Request, object: &Object) -> Result<Option<Entry>, StoreError> {
        let as_of = desk.as_of(desk.view.partition_of(&request.key.bytes))?;
        let wall_ms = as_of.wall_ms;
        if object.deadlines().next().is_none() || object.is_visible(wall_ms) {
            return Ok(None);
        }
        // An expired generation has no live entries, and a generation without a TTL can be joined without an anchor.
        if !object.will_end(wall_ms) {
            return Ok(None);
        }
        // The first rows usually suffice. If they have all expired, read the rest.
        for scope in [Scope::Glance, Scope::Everything] {
            let rows = desk.replica.read(desk.turn, &request.key, &scope)?;
            let mut object = Object::new(rows);
            object.end_by(as_of);
            let entry = object.last_visible(wall_ms);
            if entry.is_some() {
                return Ok(entry);
            }
        }
        Ok(None)
    }

    /// Builds the delta of a write, stores it locally and starts replication. `others` holds the key's rows of other
    /// types.
    pub(super) fn mutate(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        mut object: Object,
        mut others: Object,
        owner: bool,
        surplus: Vec<Effect>,
    ) -> Result<(), StoreError> {
        if running.left {
            return self.finish(desk, running, Err(RequestError::given_up()));
        }
        if running.has_expired(desk) {
            return self.reject_expired(desk, running);
        }
        let request = &running.request;
        let (as_of, wall_ms) = (desk.as_of(running.partition)?, desk.now.wall_ms);
        let judged = judged(&object, as_of);
        others.end_by(as_of);
        let counts_on = owner && desk.replica.holds_its_own(desk.turn, running.partition)?;
        let promised = desk.replica.state(desk.turn, running.partition)?.promised;
        // Operation IDs below the GC watermark may be forgotten, which matters only for a retry.
        let aged_ms = if request.fresh { wall_ms } else { wall_ms.max(as_of.floor.wall_ms()) };
        if let Err(error) = check_op_id(desk.options, request, aged_ms) {
            return self.finish(desk, running, Err(error));
        }
        // Live entries may be on a later page.
        let mine = running.next.is_some() || own_visible(&request.op, &judged, wall_ms);
        if let Err(error) = plan::check_kind(&request.op, mine || request.mixes, &others, wall_ms) {
            return self.refuse_kind(desk, running, error);
        }
        let above = object.rows.values().filter_map(Row::stamp).map(|stamp| stamp.hlc).max();
        let mut above = above.unwrap_or(Hlc(0)).max(running.above);
        if !owner {
            // This node's earlier hints may have been handed off, so their timestamps are not among the rows.
            above = above.max(desk.replica.state(desk.turn, running.partition)?.newest);
        }
        // A newer write arrived during the pre-read. It may be the client's next write, issued after another node
        // answered this request; a repeated pre-read then finds that node's attempt. The same applies if this node has
        // promised a GC watermark meanwhile, because the timestamp must be later than the watermark.
        let overtaken = running.began.is_some_and(|began| began <= above.max(promised));
        if overtaken && running.looked_again < LOOKS_AGAIN_MAX && running.may_have_gone_on(desk) {
            running.looked_again += 1;
            running.began = None;
            // The replica that reported the newer write may not reply again, and this node's clock may be behind.
            running.above = running.above.max(above);
            return self.begin(desk, running);
        }
        let mut beside = if owner { self.beside(desk, request, &judged)? } else { None };
        // The key has a pending TTL but no live entry here. The entries were either deleted or have not arrived yet.
        let adds = moving::may_stray(&request.op) && !matches!(request.op, Op::Set { .. });
        if owner && adds && beside.is_none() && judged.will_end(wall_ms) && !judged.is_visible(wall_ms) {
            match &running.beside {
                Beside::Here => {
                    running.beside = Beside::Asked(Scope::Glance);
                    running.glances = true;
                    return self.begin(desk, running);
                }
                Beside::Gathered(gathered) => {
                    let mut gathered = gathered.clone();
                    gathered.end_by(as_of);
                    beside = gathered.last_visible(wall_ms);
                }
                Beside::Asked(_) => {}
            }
        }
        // The probe took so long that the client may have retried elsewhere and issued a later write.
        if running.glances && request.fresh && !running.is_waited_for(desk) {
            running.request.fresh = false;
            return self.begin(desk, running);
        }
        // An owner that is or was unreachable may have put a TTL on the old value. The new value must not inherit that
        // TTL.
        let is_level = owner && !desk.replica.state(desk.turn, running.partition)?.behind;
        let hears = |owner| desk.view.is_up(owner) && !self.patience.is_silent(owner, desk.now.mono_us);
        let knows_all = || is_level && desk.view.owners(running.partition).all(hears);
        let lags = matches!(request.op, Op::Set { .. }) && !knows_all();
        let facts = Facts {
            key: &request.key,
            object: &judged,
            others: &others,
            beside: beside.as_ref(),
            joins: None,
            owner,
            lags,
            is_short: running.is_short,
            next: running.next,
            mixes: request.mixes,
            wall_ms,
            siblings_max: desk.options.siblings_max,
            op_id: request.op_id,
            fresh: request.fresh || desk.options.planted == Planted::RetriesCountedAgain,
            counts_alone: running.counts_alone(desk),
            counts_on,
            planted: desk.options.planted,
        };
        let mut planned = Ok(Reply::Bool(false));
        let make = |mint: &mut Mint| match plan::plan(&request.op, &facts, mint) {
            Ok((mutations, reply)) => {
                planned = Ok(reply);
                mutations
            }
            Err(error) => {
                planned = Err(error);
                Vec::new()
            }
        };
        // Use the timestamp from the start of the pre-read. Another attempt may have been answered since, and this
        // write must stay earlier than the client's next one.
        let (began, op_id, remember) = (running.began.take(), request.op_id, request.remember);
        let mut delta =
            desk.replica.draw_as_of(desk.turn, desk.now, began, &request.key, op_id, remember, above, make)?;
        if owner && moving::may_stray(&request.op) {
            let mut basis = plan::basis(&facts, &delta);
            if let Some(beside) = &mut basis.beside {
                running.hears_all = matches!(running.beside, Beside::Gathered(_))
                    || self.leaning.was_told(running.partition, beside.dot);
                // An anchor that is itself provisional proves nothing, so use its own anchor while that one is live.
                if let Some(first) = self.leaning.first(running.partition, beside)
                    && desk.replica.held(desk.turn, &request.key, first, as_of)? == EntryHeld::Stands
                {
                    **beside = first.clone();
                }
                running.leaning = delta.mutations.iter().map(|mutation| mutation.dot).collect();
                self.leaning.begin(running.partition, &running.leaning, beside);
            }
            delta.basis = Some(basis);
        }
        let reply = match planned {
            Ok(reply) => reply,
            // This node may have missed a write that replaced the value.
            Err(error) if is_of_numbers(&error) && !plan::gathers(&request.op) && !running.doubts_itself => {
                running.doubts_itself = true;
                return self.begin(desk, running);
            }
            Err(error) => return self.finish(desk, running, Err(error)),
        };
        if delta.mutations.is_empty() {
            // If the replicas disagreed, the observed state may exist on one replica only, and must be replicated
            // first.
            if running.request.fresh && running.receipt.disagreed.is_empty() {
                running.receipt.unchanged = true;
                return self.finish(desk, running, Ok(reply));
            }
            running.abstains = owner && is_syncing(desk, running.partition, object.rows.values().flat_map(Row::dots))?;
            // An earlier attempt may have produced this state on too few replicas, so replicate the state at the write
            // level. Also record the operation ID: a later attempt in flight must not act on data that arrives after
            // this reply.
            let (op_id, remember) = (request.op_id, request.remember);
            let note = desk.replica.draw(desk.turn, desk.now, &request.key, op_id, remember, Hlc(0), |mint| {
                // The last, empty mutation records that the operation had no effect. The removals before it only repair
                // replicas.
                let surplus = Some(surplus).filter(|surplus| !surplus.is_empty());
                let effects = surplus.into_iter().chain([Vec::new()]);
                effects.map(|effects| Mutation { dot: mint.dot(), effects }).collect()
            })?;
            let Some(payload) = self.standing(desk, &running, object, owner, Some(note))? else {
                let error = RequestError::Overloaded("no room for another hint".into());
                return self.finish(desk, running, Err(error));
            };
            running.receipt.duplicate = !running.request.fresh;
            self.release_key(desk, &mut running)?;
            return self.replicate(desk, running, payload, reply, 0);
        }
        merge::name_superseded(&mut delta, &object, &surplus);
        let size = largest_payload(&delta);
        if size > desk.options.value_size_max {
            let error = RequestError::ValueTooLarge { size, limit: desk.options.value_size_max };
            return self.finish(desk, running, Err(error));
        }
        // The value to replace has more entries than were read.
        let entries = || others.rows.keys().filter(|path| path.component >= Component::Field).count();
        let entries_max = desk.options.entries_max;
        if others.rows.len() > entries_max && entries() > entries_max {
            return self.finish(desk, running, Err(too_much(desk)));
        }
        if is_too_large(&delta, desk.options.message_bytes_max) {
            let bytes = desk.options.message_bytes_max as u64 / 2;
            return self.finish(desk, running, Err(RequestError::CollectionTooLarge { entries: 0, bytes }));
        }
        if !self.keep_here(desk, &running, &delta, owner)? {
            let error = RequestError::Overloaded("no room for another hint".into());
            return self.finish(desk, running, Err(error));
        }
        // Store the rows that received the TTL but have not reached this replica yet, so that the next addition here
        // joins their generation. This comes after the delta, because storing them may allocate dots.
        if owner && matches!(running.request.op, Op::SetDeadline { .. }) {
            let state = desk.replica.state(desk.turn, running.partition)?;
            object.rows.retain(|_, row| row.dots().into_iter().any(|dot| !state.seen.contains(dot)));
            if !is_syncing(desk, running.partition, object.rows.values().flat_map(Row::dots))? {
                let rows = object.rows.into_iter().map(|(path, row)| RepairRow { path, row }).collect();
                desk.replica.take_repair(desk.turn, desk.now, &running.request.key, rows)?;
            }
        }
        self.release_key(desk, &mut running)?;
        self.replicate(desk, running, Payload::Delta(Arc::new(delta)), reply, 0)
    }

    /// Stores a new delta locally: in the rows on an owner, otherwise as a hint for every owner. Returns false if the
    /// hint store is full.
    pub(super) fn keep_here(
        &mut self,
        desk: &mut Desk,
        running: &Running,
        delta: &Delta,
        owner: bool,
    ) -> Result<bool, StoreError> {
        if owner {
            desk.replica.take(desk.turn, desk.now, delta, true)?;
            return Ok(true);
        }
        // Keep the hint for all owners or for none: a write reported as not applied must never be handed off.
        let away = desk.view.owners(running.partition);
        if !desk.hints.keep(desk.turn, running.partition, away, delta, desk.options.hint_bytes_max)? {
            return Ok(false);
        }
        desk.stats.add("stand_in_coordinated_total", 1);
        desk.replica.spend(desk.turn, desk.now, delta)?;
        Ok(true)
    }

    /// Builds the payload that replicates the merged rows, and stores those rows locally. `note` is a delta that
    /// travels with the rows. Returns `None` if the hint store has no capacity for `note`.
    fn standing(
        &mut self,
        desk: &mut Desk,
        running: &Running,
        object: Object,
        owner: bool,
        note: Option<Delta>,
    ) -> Result<Option<Payload>, StoreError> {
        if let Some(note) = &note
            && !self.keep_here(desk, running, note, owner)?
        {
            return Ok(None);
        }
        let rows: Vec<RepairRow> = object.rows.into_iter().map(|(path, row)| RepairRow { path, row }).collect();
        if owner && !running.abstains {
            desk.replica.take_repair(desk.turn, desk.now, &running.request.key, rows.clone())?;
        }
        Ok(Some(match note {
            // A delta alone can go to a fallback node as it is.
            Some(note) if rows.is_empty() => Payload::Delta(Arc::new(note)),
            note => Payload::Standing(Standing { rows, note, ..Standing::default() }),
        }))
    }

    /// Answers a retry of an operation that was already applied. The operation is not applied again, but its effect is
    /// replicated at the requested level. If the log no longer has the operation, `surplus` holds removals for entries
    /// that some replicas still store although they are removed.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn repeat(
        &mut self,
        desk: &mut Desk,
        mut running: Box<Running>,
        object: Object,
        owner: bool,
        known: Vec<LogRow>,
        hinted: Option<Delta>,
        surplus: Vec<Effect>,
    ) -> Result<(), StoreError> {
        desk.stats.add("duplicates_total", 1);
        running.receipt.duplicate = true;
        let request = &running.request;
        let hinted = hinted.filter(|_| known.is_empty());
        let traces = plan::Traces::new(request.op_id, &known, hinted.as_ref());
        let judged = judged(&object, desk.as_of(running.partition)?);
        let told = plan::repeated(&request.op, &request.key, &judged, desk.now.wall_ms, &traces);
        // Apply the check that every owner applies: a write into an expired generation would never be visible.
        let late = match &hinted {
            _ if !owner => false,
            Some(delta) => desk.replica.strays(desk.turn, desk.now, delta)?.is_some_and(|strays| strays.ended),
            None => desk.replica.came_too_late(desk.turn, desk.now, &known)?,
        };
        // This node reported the write as misplaced, and has not seen its coordinator relocate it.
        let mut put = known.iter().filter(|entry| entry.puts && entry.op_id == running.request.op_id).peekable();
        let is_lost =
            owner && put.peek().is_some() && put.all(|entry| self.leaning.is_lost(running.partition, entry.dot));
        if late || is_lost {
            let error = refused(desk, desk.options.me, Refusal::Ended(Box::default()));
            return self.finish(desk, running, Err(error));
        }
        let brought = hinted.iter().flat_map(|delta| &delta.mutations).map(|mutation| mutation.dot);
        let logged = known.iter().flat_map(LogRow::dots);
        let stands = object.rows.values().filter(|_| known.is_empty() && hinted.is_none()).flat_map(Row::dots);
        running.abstains = owner && is_syncing(desk, running.partition, brought.chain(logged).chain(stands))?;
        let takes = owner && !running.abstains;
        let payload = match hinted {
            // Only a fallback node has the write so far.
            Some(delta) => {
                if takes {
                    desk.replica.take(desk.turn, desk.now, &delta, false)?;
                } else if !owner {
                    let away = desk.view.owners(running.partition);
                    if !desk.hints.keep(desk.turn, running.partition, away, &delta, desk.options.hint_bytes_max)? {
                        let error = RequestError::Overloaded("no room for another hint".into());
                        return self.finish(desk, running, Err(error));
                    }
                }
                Payload::Delta(Arc::new(delta))
            }
            // The log may have been trimmed before every owner had the write, so replicate the current rows.
            None if known.is_empty() => {
                let note = match surplus {
                    surplus if surplus.is_empty() => None,
                    effects => Some(desk.replica.draw(
                        desk.turn,
                        desk.now,
                        &running.request.key,
                        None,
                        false,
                        Hlc(0),
                        |mint| vec![Mutation { dot: mint.dot(), effects }],
                    )?),
                };
                let Some(payload) = self.standing(desk, &running, object, owner, note)? else {
                    let error = RequestError::Overloaded("no room for another hint".into());
                    return self.finish(desk, running, Err(error));
                };
                payload
            }
            None => {
                if takes {
                    desk.replica.take_log_rows(desk.turn, desk.now, running.partition, known.clone())?;
                }
                Payload::Standing(Standing { entries: known, ..Standing::default() })
            }
        };
        self.release_key(desk, &mut running)?;
        let Some(reply) = told else {
            let missing = vec!["what it was answered when it was done".to_string()];
            return self.finish(
                desk,
                running,
                Err(RequestError::Timeout { needed: 0, got: 0, missing, mutation: true }),
            );
        };
        // The write keeps its original timestamp, so that it stays earlier than the writes that followed it.
        self.replicate(desk, running, payload, reply, STAMPS_MAX)
    }
}

/// Returns the object with expiries adjusted to `as_of`. This copies the object only if the clock is behind the GC
/// watermark.
fn judged(object: &Object, as_of: AsOf) -> Cow<'_, Object> {
    let mut judged = Cow::Borrowed(object);
    if as_of.is_behind() {
        judged.to_mut().end_by(as_of);
    }
    judged
}
