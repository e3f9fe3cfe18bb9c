//! Plans a write from the merged rows, builds its delta and stores the delta on the coordinator.

use super::decision::{Situation, WriteDecision};
use super::relocate::{self, previous_tally};
use crate::data::clock::Hlc;
use crate::data::failure::Overload;
use crate::data::id::{Dot, Incarnation};
use crate::data::lifetime::ExpiryCopy;
use crate::data::mutation::{Basis, Delta, Effect, Entry, Mutation};
use crate::data::object::Object;
use crate::data::op::{Access, Reply, Request, RequestError};
use crate::data::path::Component;
use crate::data::row::{Put, Row};
use crate::data::step::StepRole;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::errors::too_many_entries;
use crate::node::coordinator::life::admit::check_op_id;
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::read::finish::with_expiry;
use crate::node::coordinator::read::level::Breadth;
use crate::node::coordinator::read::merge::{self, MissedRemovals};
use crate::node::coordinator::request::{ExtraReadState, InFlightRequest, Payload};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::retry::attempts::{Marker, marker};
use crate::node::coordinator::retry::irreversible::has_outlived_its_key;
use crate::node::coordinator::retry::unseen_attempts::tag_entries;
use crate::node::coordinator::store::{existing, is_syncing, store_locally};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::DotAllocator;
use crate::node::replica::garbage::Omit;
use crate::node::replica::misplaced::EntryHeld;
use crate::node::types::check_sizes;
use crate::node::types::events::{as_part, notices};
use crate::node::types::facts::{Facts, Found};
use crate::node::types::generation::basis;
use crate::node::types::generation_pool::GenerationPool;
use crate::node::types::key::deletes_key;
use crate::node::types::mutations::Mutations;
use crate::node::types::needs::{Handling, Placement};
use crate::storage::StoreError;
use crate::wire::codec;
use crate::wire::message::{RepairRow, Scope};

/// The maximum number of times that a write repeats its pre-read because a newer write arrived meanwhile. The limit
/// ends the loop on a hot key. One repeat is too few, because the node may stall during that repeat.
const REREADS_MAX: u8 = 3;

/// The rows from which a write is planned.
#[derive(Default)]
pub(in crate::node::coordinator) struct PreRead {
    pub object: Object,
    /// The key's rows of other data types.
    pub others: Object,
    /// True if this node owns the key.
    pub owner: bool,
    /// The removals that some owner has missed.
    pub surplus: MissedRemovals,
}

/// A write that this node has stored, and has sent to no other.
pub(in crate::node::coordinator) struct StoredWrite {
    pub running: Box<InFlightRequest>,
    pub reply: Reply,
    pub change: Change,
}

pub(in crate::node::coordinator) enum Change {
    /// A new delta, and the rows that were read for it.
    New(Delta, Object),
    None(Payload),
}

impl StoredWrite {
    pub fn has_effect(&self) -> bool {
        matches!(self.change, Change::New(..))
    }

    /// Returns roughly the size of the write in a message.
    pub fn bytes(&self) -> usize {
        match &self.change {
            Change::New(delta, _) => delta.bytes(),
            Change::None(Payload::Delta(delta)) => delta.bytes(),
            Change::None(Payload::ExistingState(state)) => {
                codec::encoded_len(&state.rows) + state.note.as_ref().map_or(0, Delta::bytes)
            }
        }
    }
}

/// Stores a write on this node, unless its `decision` ends or restarts it.
pub(in crate::node::coordinator) fn store_write(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    rows: PreRead,
    decision: WriteDecision,
) -> Step {
    let PreRead { object, others, owner, surplus } = rows;
    if cx.view.notified().is_on() {
        let (notified, key, operation) = (cx.view.notified(), &running.request.key, running.operation());
        running.notices = match &decision {
            WriteDecision::Replicate(delta, reply) => notices(notified, key, operation, reply, Some(delta)),
            WriteDecision::Unchanged(reply) | WriteDecision::ReplicateExisting(reply) => {
                notices(notified, key, operation, reply, None)
            }
            WriteDecision::Refuse(_) | WriteDecision::WrongType(_) | WriteDecision::Restart(_) => Vec::new(),
        };
        if running.request.step_role == Some(StepRole::Part) {
            running.notices = as_part(std::mem::take(&mut running.notices), running.operation());
        }
    }
    match decision {
        WriteDecision::Refuse(error) => Ok(Next::Finish(running, Err(error))),
        WriteDecision::WrongType(error) => Ok(running.refuse_type(error)),
        WriteDecision::Restart(reason) => {
            cx.provisional.end(running.partition, &std::mem::take(&mut running.provisional.dots));
            Ok(Next::Restart(running, reason))
        }
        WriteDecision::Unchanged(reply) => {
            running.receipt.unchanged = true;
            Ok(Next::Finish(running, Ok(reply)))
        }
        WriteDecision::ReplicateExisting(reply) => replicate_existing(cx, running, object, owner, surplus, reply),
        WriteDecision::Replicate(mut delta, reply) => {
            // The earlier removals in a confirmed copy's log are only sent along. If they became part of this mutation, each
            // removal on a busy key would list all the removals before it.
            let mut surplus = surplus.effects;
            let repeats_all = running.needs.is_plain_removal() && running.confirmed.is_some();
            merge::name_superseded(&mut delta, &object, if repeats_all { &[] } else { &surplus });
            if running.needs.is_plain_removal() {
                surplus.retain(|effect| repeats_all || !object.rows.contains_key(&effect.path));
                repeat_missed_removals(&mut delta, surplus);
            }
            // The owners check the expiry of a write that states its basis, so its reply is not final yet.
            running.confirmed.take_if(|_| delta.basis.is_some());
            match check_limits(cx, &delta, &others) {
                Ok(()) => commit(cx, running, object, owner, delta, reply),
                Err(error) => Ok(Next::Finish(running, Err(error))),
            }
        }
    }
}

/// Decides what a write does, and builds its delta. This stores no row and sends no message.
#[inline]
pub(in crate::node::coordinator) fn plan_write(
    cx: &mut RequestContext,
    running: &mut InFlightRequest,
    rows: &mut PreRead,
    marker: Option<Marker>,
) -> Result<WriteDecision, StoreError> {
    let (object, others, owner) = (&rows.object, &mut rows.others, rows.owner);
    let (request, needs) = (&running.request, running.needs);
    debug_assert!(!needs.is_read(), "a read must not build a delta");
    let (as_of, wall_ms) = (cx.as_of(running.partition)?, cx.now.wall_ms);
    let mut with_expiry = with_expiry(object, as_of);
    if let Some(marker) = marker {
        marker.anticipate(with_expiry.to_mut());
    }
    others.end_by(as_of);
    let counts_on = owner && cx.replica.holds_its_own(cx.overlay, running.partition)?;
    let promised = cx.replica.state(cx.overlay, running.partition)?.promised;
    // Operation IDs below the GC watermark may be forgotten, which matters only for a retry.
    let aged_ms = if request.is_first_attempt() { wall_ms } else { wall_ms.max(as_of.floor.wall_ms()) };
    if let Err(error) = check_op_id(cx.options, request, aged_ms) {
        return Ok(WriteDecision::Refuse(error));
    }
    if has_outlived_its_key(cx, running, object) {
        return Ok(WriteDecision::Refuse(RequestError::ReplyLost));
    }
    // Live entries may be on a later page.
    let mine = running.paging.next_cursor.is_some() || needs.rows.has_live(&with_expiry, wall_ms);
    if let Err(error) = needs.check_type(mine || request.mixes, others, wall_ms) {
        return Ok(WriteDecision::WrongType(error));
    }
    let above = object.rows.values().filter_map(Row::stamp).map(|stamp| stamp.hlc).max();
    let mut above = above.unwrap_or(Hlc(0)).max(running.timestamping.min);
    // No entry that an `EXPIRE` finds may survive it, whatever the clock of that entry's coordinator has shown.
    let sets_expiry = matches!(needs.handling, Handling::SetsExpiry { .. });
    if sets_expiry {
        above = object.rows.iter().map(|(path, row)| row.latest(path)).fold(above, Hlc::max);
    }
    if !owner {
        // This node's earlier hints may have been handed off, so their timestamps are not among the rows.
        above = above.max(cx.replica.state(cx.overlay, running.partition)?.newest);
    }
    // A newer write arrived during the pre-read. It may be the client's next write, issued after another node
    // answered this request; a repeated pre-read then finds that node's attempt. The same applies if this node has
    // promised a GC watermark meanwhile, because the timestamp must be later than the watermark.
    let overtaken = running.timestamping.start.is_some_and(|began| began <= above.max(promised));
    if overtaken && running.timestamping.rereads < REREADS_MAX && running.client_may_have_moved_on(cx) {
        return Ok(WriteDecision::Restart(Restart::NewerWrite(above)));
    }
    if sets_expiry && running.paging.truncated {
        above = above.max(cx.replica.state(cx.overlay, running.partition)?.newest);
    }
    let reads_first = needs.placement == Placement::FromPreRead;
    let mut beside = if owner && !reads_first { find_anchor(cx, request, &with_expiry)? } else { None };
    // The key has a pending TTL but no live entry here. The entries were either deleted or have not arrived yet.
    let adds = needs.is_relocatable() && !needs.replaces();
    let adds = owner && adds || reads_first && needs.access == Access::Write;
    // An entry of a closed generation does not count, because this node may have missed that it is open again.
    let is_open = |entry: &Entry| !with_expiry.is_closed(entry.life);
    if adds
        && !beside.as_ref().is_some_and(is_open)
        && with_expiry.will_end(wall_ms)
        && !with_expiry.visible_entries(wall_ms).any(|entry| is_open(&entry))
    {
        match &running.extra_read.state {
            ExtraReadState::Local => return Ok(WriteDecision::Restart(Restart::FindAnchor)),
            ExtraReadState::Done(gathered) => {
                let mut gathered = gathered.clone();
                gathered.end_by(as_of);
                beside = gathered.last_visible(wall_ms);
            }
            ExtraReadState::Reading(_) => {}
        }
    }
    if running.may_doubt_copy(cx)
        && !running.extra_read.doubts_copy
        && running.confirmed.is_none()
        && with_expiry.deadlines().any(|(_, at_ms)| at_ms.is_some_and(|at_ms| at_ms <= wall_ms))
        && beside.is_none()
        && !with_expiry.is_visible(wall_ms)
    {
        return Ok(WriteDecision::Restart(Restart::DoubtExpiry));
    }
    // The probe took so long that the client may have retried elsewhere and issued a later write.
    if (running.extra_read.for_anchor || running.extra_read.doubts_copy && running.confirmed.is_none())
        && request.is_first_attempt()
        && !running.is_waited_for(cx)
    {
        return Ok(WriteDecision::Restart(Restart::TreatAsRetry));
    }
    let found = Found { next: running.paging.next_cursor, ..Found::whole(&request.key, &with_expiry, wall_ms) };
    let deletes =
        deletes_key(running.operation(), &with_expiry, wall_ms) || owner && running.empties_expiring_key(cx, &found)?;
    // An owner that is or was unreachable may have put a TTL on the old value. The new value must not inherit that
    // TTL. Below a majority, no owner that knows of a TTL need answer before the write is acknowledged.
    let is_level = owner && !cx.replica.state(cx.overlay, running.partition)?.behind;
    let knows_all = || is_level && cx.view.owners(running.partition).all(|owner| cx.hears(owner));
    let is_checked =
        cx.replica.incarnation == Incarnation::SERIAL || running.writes_to_majority(cx) && !running.may_lower_level();
    let lags = match needs.handling {
        Handling::Replaces { .. } => !(knows_all() && is_checked),
        Handling::DeletesAll => running.may_miss_string(cx),
        _ => false,
    };
    let has_tombstone = lags && needs.handling == Handling::DeletesAll;
    let is_idle = has_tombstone && running.is_idle_deletion(cx, object);
    let beside_tombstone = if has_tombstone { running.beside_tombstone(cx, object) } else { Vec::new() };
    let expiry_copy = (needs.handling == Handling::Increments && running.provenance(cx).is_some())
        .then(|| with_expiry.register(None, wall_ms).and_then(ExpiryCopy::of))
        .flatten()
        .filter(|copy| object.expiry(copy.generation).is_none());
    let pool = (owner && with_expiry.will_end(wall_ms)).then(|| {
        let probed = if let ExtraReadState::Done(probed) = &running.extra_read.state { Some(probed) } else { None };
        // An owner is often unreachable before the view shows it, and each such outage gets its own pool of TTL
        // generations.
        let silence = if knows_all() { 0 } else { cx.peers.silences_ended + 1 };
        GenerationPool::new([cx.replica.incarnation.0, cx.view_number, silence], probed)
    });
    let facts = Facts {
        key: &request.key,
        object: &with_expiry,
        others,
        beside: beside.as_ref(),
        joins: None,
        owner,
        lags,
        is_short: running.paging.truncated,
        next: running.paging.next_cursor,
        mixes: request.mixes,
        wall_ms,
        siblings_max: cx.options.siblings_max,
        op_id: request.op_id,
        fresh: request.is_first_attempt() || cx.options.planted == InjectedBug::RetriesCountedAgain,
        counts_alone: running.counts_alone(cx),
        counts_on,
        planted: cx.options.planted,
    };
    let (operation, narrowed) = (request.op.operation(), &running.paging.narrowed);
    let closures =
        (deletes && running.provenance(cx).is_some()).then(|| with_expiry.closures(wall_ms, || !knows_all()));
    let repeats_in = marker.and_then(|marker| marker.generation(cx, request, promised));
    let mut planned = Ok(Reply::Bool(false));
    let make = |mint: &mut DotAllocator| {
        let mut out = Mutations { pool, repeats_in, ..Mutations::new(mint) };
        out.list.extend(marker.map(|marker| marker.mutation(out.mint)));
        if is_idle {
            out.push(Vec::new());
        }
        for effect in &beside_tombstone {
            out.push(vec![effect.clone()]);
        }
        out.list.extend(expiry_copy.map(|copy| copy.mutation(out.mint.dot())));
        out.list.extend(closures.iter().flatten().map(|closure| closure.mutation(out.mint.dot())));
        planned = match narrowed {
            Some(narrowed) => narrowed.plan(&mut out, &facts),
            None => operation.plan(&mut out, &facts),
        };
        if planned.is_ok() && out.list.len() > usize::from(marker.is_some()) { out.list } else { Vec::new() }
    };
    // Use the timestamp from the start of the pre-read. Another attempt may have been answered since, and this
    // write must stay earlier than the client's next one.
    let (began, op_id, remember) = (running.timestamping.start.take(), request.op_id, request.remember);
    let mut delta = cx.replica.build_delta_at(cx.overlay, cx.now, began, &request.key, op_id, remember, above, make)?;
    running.secure_id(&mut delta);
    if let Some(provenance) = running.provenance(cx) {
        provenance.record(&mut delta.mutations);
        if marker.is_some() {
            tag_entries(cx, &mut delta, promised);
        }
    }
    if needs.handling == Handling::Increments {
        running.provisional.tally_before = previous_tally(&delta, object).and_then(|tally| tally.provenance());
    }
    // A confirmation shows which writes exist, but not whether their coordinators will still relocate them.
    let needs_check = |basis: &Basis| {
        let is_doubtful = |anchor: &Entry| cx.provisional.is_doubtful(running.partition, anchor.dot);
        running.confirmed.is_none()
            || basis.beside.as_deref().is_some_and(is_doubtful)
                && cx.options.planted != InjectedBug::DoubtfulAnchorsTrusted
    };
    if let Some(mut basis) = (owner && needs.is_relocatable()).then(|| basis(&facts, &delta)).filter(needs_check) {
        if let Some(beside) = &mut basis.beside {
            running.provisional.await_all_owners = matches!(running.extra_read.state, ExtraReadState::Done(_))
                || cx.provisional.was_told(running.partition, beside.dot);
            // An anchor that is itself provisional proves nothing, so use its own anchor while that one is live.
            if let Some(first) = cx.provisional.first(running.partition, beside)
                && cx.replica.held(cx.overlay, &request.key, first, as_of)? == EntryHeld::Stands
            {
                **beside = first.clone();
            }
            running.provisional.dots = delta.mutations.iter().map(|mutation| mutation.dot).collect();
            cx.provisional.begin(running.partition, &running.provisional.dots, beside);
        }
        let seen = &cx.replica.state(cx.overlay, running.partition)?.seen;
        running.provisional.removed_before = relocate::removed_before(&delta, object, seen);
        delta.basis = Some(basis);
    }
    let finds_nothing =
        || delta.mutations.is_empty() || needs.is_plain_removal() && needs.finds_nothing(&with_expiry, wall_ms);
    if planned.is_ok() && running.may_read_too_few(cx) && finds_nothing() {
        return Ok(WriteDecision::Restart(Restart::Widen(Breadth::WriteLevel)));
    }
    let needs_fsync =
        running.request.consistency.durable.is_some() && cx.options.planted != InjectedBug::UnchangedWritesSkipLevel;
    let situation = Situation {
        is_first_attempt: running.request.is_first_attempt(),
        meets_level: running.receipt.disagreed.is_empty() && !needs_fsync,
        may_recheck: !needs.has_pre_read() && !running.extra_read.numeric_recheck,
    };
    Ok(WriteDecision::of(planned, delta, situation))
}

/// Replicates the rows on which a write had no effect, before it replies.
fn replicate_existing(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    object: Object,
    owner: bool,
    surplus: MissedRemovals,
    reply: Reply,
) -> Step {
    running.skip_local_apply = owner && is_syncing(cx, running.partition, object.rows.values().flat_map(Row::dots))?;
    // An earlier attempt may have produced this state on too few replicas, so replicate the state at the write
    // level. Also record the operation ID: a later attempt in flight must not act on data that arrives after
    // this reply.
    let Request { ref key, op_id, remember, .. } = running.request;
    let surplus = running.removals_to_note(surplus, owner);
    let marker = marker(cx, &running, &object).ok().flatten();
    let above = object.markers().map(|(_, marker)| marker.stamp.hlc).max().unwrap_or_default();
    let note = cx.replica.build_delta(cx.overlay, cx.now, key, op_id, remember, above, |mint| {
        let marker = marker.map(|marker| marker.mutation(mint));
        // The last, empty mutation records that the operation had no effect. The removals before it only repair
        // replicas.
        let surplus = Some(surplus).filter(|surplus| !surplus.is_empty());
        let effects = surplus.into_iter().chain([Vec::new()]);
        marker.into_iter().chain(effects.map(|effects| Mutation { dot: mint.dot(), effects })).collect()
    })?;
    let Some(payload) = existing(cx, &running, object, owner, Some(note))? else {
        return Ok(Next::Finish(running, Err(Overload::HintsFull.into())));
    };
    // An owner that was not read may still hold an entry that the others have removed, so its fsync proves nothing.
    if running.request.consistency.durable.is_some() && running.needs.removes_observed() {
        running.uncounted = running.unheard_owners(cx);
    }
    // A transaction that repeats its commands must know which of them have certainly run before, and which change nothing now.
    running.receipt.duplicate = !running.request.is_first_attempt() && running.unit.action.is_none();
    running.receipt.unchanged |= !running.request.is_first_attempt() && running.unit.action.is_some();
    Ok(Next::Stored(StoredWrite { running, reply, change: Change::None(payload) }))
}

/// Stores a new delta and replicates it. `object` holds the rows that were read.
fn commit(
    cx: &mut RequestContext,
    running: Box<InFlightRequest>,
    object: Object,
    owner: bool,
    delta: Delta,
    reply: Reply,
) -> Step {
    if !store_locally(cx, &running, &delta, owner)? {
        return Ok(Next::Finish(running, Err(Overload::HintsFull.into())));
    }
    Ok(Next::Stored(StoredWrite { running, reply, change: Change::New(delta, object) }))
}

/// Stores the rows that have received a write's TTL but have not reached this replica yet, so that the next addition here joins
/// their generation. This comes after the delta, because storing them may allocate dots.
#[inline]
pub(in crate::node::coordinator) fn store_expiring_rows(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    mut object: Object,
) -> Result<(), StoreError> {
    if running.needs.handling == (Handling::SetsExpiry { stores_rows: true })
        && cx.view.is_owner(running.partition, cx.options.me)
    {
        let state = cx.replica.state(cx.overlay, running.partition)?;
        object.rows.retain(|_, row| row.dots().into_iter().any(|dot| !state.seen.contains(dot)));
        if !is_syncing(cx, running.partition, object.rows.values().flat_map(Row::dots))? {
            let rows = object.rows.into_iter().map(|(path, row)| RepairRow { path, row }).collect();
            cx.replica.apply_repair(cx.overlay, cx.now, &running.request.key, rows)?;
        }
    }
    Ok(())
}

/// Searches all local members and fields of the key for a live entry whose expiry an addition can adopt. Returns
/// `None` if there is none, or if none is needed: the key has no pending TTL, or `object` already has a live entry.
fn find_anchor(cx: &mut RequestContext, request: &Request, object: &Object) -> Result<Option<Entry>, StoreError> {
    let as_of = cx.as_of(cx.view.partition_of(&request.key.bytes))?;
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
        let rows = cx.replica.read_live(cx.overlay, &request.key, &scope, (Omit::Expired, wall_ms))?;
        let mut object = Object::new(rows);
        object.end_by(as_of);
        let entry = object.last_visible(wall_ms);
        if entry.is_some() || !merge::is_short(&object.rows) {
            return Ok(entry);
        }
    }
    Ok(None)
}

impl InFlightRequest {
    /// Returns the removals that accompany the merged rows of a write without effect. The coordinator stores them in any case,
    /// but it stores the rows only if it owns the key (`owner`) and no full sync is about to deliver them.
    pub(in crate::node::coordinator) fn removals_to_note(&self, missed: MissedRemovals, owner: bool) -> Vec<Effect> {
        if owner && !self.skip_local_apply { missed.effects } else { missed.without_overwritten() }
    }
}

/// Makes a removal also remove the entries that were gone before it, but that an owner still has (`surplus`). For example, only
/// n1 has stored `SREM k a`. If a `DEL` then removed just `b`, the other owners would acknowledge it and keep `a`.
fn repeat_missed_removals(delta: &mut Delta, surplus: Vec<Effect>) {
    let Some(last) = delta.mutations.last().map(|mutation| mutation.dot).filter(|_| !surplus.is_empty()) else {
        return;
    };
    // As in `replicate_existing`, an empty mutation follows the repetitions.
    let mutations = [surplus, Vec::new()].into_iter().zip(last.counter + 1..);
    delta.mutations.extend(mutations.map(|(effects, counter)| Mutation { dot: Dot { counter, ..last }, effects }));
}

/// Refuses a delta that exceeds a limit. `others` holds the rows of other types that it replaces.
fn check_limits(cx: &RequestContext, delta: &Delta, others: &Object) -> Result<(), RequestError> {
    check_sizes(payload_sizes(delta), cx.options)?;
    // The value to replace has more entries than were read.
    let entries = || others.rows.keys().filter(|path| path.component >= Component::Field).count();
    if others.rows.len() > cx.options.entries_max && entries() > cx.options.entries_max {
        return Err(too_many_entries(cx));
    }
    if is_too_large(delta, cx.options.message_bytes_max) {
        return Err(RequestError::CollectionTooLarge { entries: 0, bytes: cx.options.message_bytes_max as u64 / 2 });
    }
    Ok(())
}

/// Returns true if a delta with several entries takes more than half of a message. The other half is reserved for
/// sending the write again with a corrected timestamp or expiry, which may repeat every entry. One value of any
/// allowed size passes with the small rows that accompany it, such as a retry's marker.
pub(in crate::node::coordinator) fn is_too_large(delta: &Delta, message_bytes_max: usize) -> bool {
    const COMPANIONS_BYTES_MAX: usize = 16 << 10;
    let entries = delta.mutations.iter().map(|mutation| mutation.effects.len()).sum::<usize>();
    let one_value = || delta.key.bytes.len() + payload_sizes(delta).max().unwrap_or(0) + COMPANIONS_BYTES_MAX;
    entries > 1 && delta.bytes() > message_bytes_max / 2 && delta.bytes() > one_value()
}

fn payload_sizes(delta: &Delta) -> impl Iterator<Item = usize> {
    let size = |put: &Option<Put>| match put {
        Some(
            Put::Register { payload: Some(payload), .. } | Put::Field { payload, .. } | Put::Sibling { payload, .. },
        ) => payload.len(),
        _ => 0,
    };
    let effects = delta.mutations.iter().flat_map(|mutation: &Mutation| &mutation.effects);
    effects.map(move |effect| size(&effect.put))
}
