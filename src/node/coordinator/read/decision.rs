//! Merges the replies of a read phase, and decides what the request does next. It sends nothing and writes nothing.

use super::emptying;
use super::finish::with_expiry;
use super::merge::{self, ReplicaRows};
use super::phase::{LocalRead, ReadPhase};
use crate::data::clock::AsOf;
use crate::data::consistency::Level;
use crate::data::context::Context;
use crate::data::id::NodeId;
use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::op::Reply;
use crate::data::path::Component;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::{ExtraReadState, InFlightRequest};
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::retry::duplicate::EarlierAttempt;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::read;
use crate::node::types::facts::Reach;
use crate::node::types::generation::rows_worth_reading;
use crate::node::types::needs::Handling;
use crate::storage::StoreError;
use crate::wire::message::{PAGE_BYTES, Scope};

/// The next step of a request whose read phase has ended.
pub(in crate::node::coordinator) enum ReadDecision {
    Restart(Restart),
    /// The owners that replied hold the same string.
    Reply(Reply),
    /// The phase was a probe for other data types, or for a live entry.
    Probed(Object, AsOf),
    /// The owners that replied hold these rows.
    Agreed(Object),
    Merged(Merged),
}

/// The join of the replies, and the replies themselves.
pub(in crate::node::coordinator) struct Merged {
    pub object: Object,
    pub held: Vec<(NodeId, ReplicaRows)>,
    pub hinted: Vec<Delta>,
    /// The rows that every reply covers.
    pub scope: Scope,
    pub op_known: Option<EarlierAttempt>,
    /// True if a replica has rows of several data types.
    pub mixed: bool,
    /// True if the request's session asked for writes that the local replica lacks.
    pub has_demand: bool,
    pub owner: bool,
    pub as_of: AsOf,
}

impl Merged {
    /// Returns true if only fallback nodes have answered, and the request's result would claim that data is absent.
    pub(super) fn needs_owner(&self, running: &InFlightRequest) -> bool {
        self.held.is_empty() && running.operation().relies_on_absence(&self.object, self.as_of.wall_ms)
    }
}

#[inline]
pub(super) fn merge_replies(
    cx: &mut RequestContext,
    running: &mut InFlightRequest,
    reads: ReadPhase,
) -> Result<ReadDecision, StoreError> {
    let ReadPhase {
        mut scope,
        local,
        same,
        mut replies,
        hinted,
        acks,
        op_known,
        mixed,
        asked: asked_others,
        demand,
        ..
    } = reads;
    running.receipt.acks = acks.values().cloned().collect();
    // A pre-read whose quorum needed fallback nodes may have missed an acknowledged write. A majority of the owners
    // misses no write at `quorum` or `all`, even if the read level asked for more.
    let owners = acks.values().filter(|ack| ack.stand_in_for.is_none()).count();
    let intersects =
        matches!(running.request.consistency.write, Level::Quorum | Level::All) && owners > cx.view.owner_count() / 2;
    running.timestamping.retry_read_is_quorum &= intersects || !running.receipt.is_degraded();
    let as_of = cx.as_of(running.partition)?;
    let owner = local.is_some();
    let mut held: Vec<(NodeId, ReplicaRows)> = Vec::with_capacity(1 + same.len() + replies.len());
    if let Some(LocalRead { held: mut local, plain, seen, version, resets, is_abridged, .. }) = local {
        let state = cx.replica.state(cx.overlay, running.partition)?;
        if state.forgotten != resets {
            // The partition was reset since the local read, so the local rows no longer match the causal context.
            return Ok(ReadDecision::Restart(Restart::PartitionReset));
        }
        let alone = same.is_empty() && replies.is_empty() && hinted.is_empty();
        // If all replies agree, a read returns the agreed rows. A row that arrived here since may be one that the
        // other owners know to be removed.
        let agreed = running.needs.is_read() && replies.is_empty() && hinted.is_empty();
        if let Some(rows) = plain {
            if agreed {
                let text = read::text(&rows, as_of)?;
                return Ok(ReadDecision::Reply(Reply::Value(text)));
            }
            local.rows = read::unpack_all(&rows)?.into_iter().collect();
        }
        let mut asked = Object { rows: std::mem::take(&mut local.rows) };
        // The local rows may have changed since the other replicas were asked, even if none has replied.
        // Abridged rows have just been read again.
        let overtaken = !agreed
            && !is_abridged
            && !asked_others.is_empty()
            && cx.options.planted != InjectedBug::OvertakingWritesMissed
            && !cx.replica.is_unchanged(cx.overlay, &running.request.key, version)?;
        let mut asked_description = None;
        let mut now = if overtaken {
            let end = scope.end(asked.rows.iter());
            scope.up_to(end);
            let (rows, description) = cx.replica.read_described(cx.overlay, &running.request.key, &scope, None)?;
            asked_description = std::mem::replace(&mut local.description, description);
            Object::new(rows)
        } else {
            std::mem::take(&mut asked)
        };
        if overtaken && !same.is_empty() && seen.is_some_and(|seen| has_late_entries(cx, &now, &seen)) {
            return Ok(ReadDecision::Restart(Restart::DigestsInsufficient));
        }
        // If no increment can be counted twice, the replies need not be distinguished.
        if agreed && now.counted_beside().is_empty() {
            if matches!(running.extra_read.state, ExtraReadState::Reading(_)) {
                return Ok(ReadDecision::Probed(now, as_of));
            }
            running.paging.next_cursor = scope.end(now.rows.iter());
            let is_short = scope == Scope::Glance && merge::is_short(&now.rows);
            if let Some(reach) = next_reach(running, &mut now, is_short, as_of) {
                return Ok(ReadDecision::Restart(Restart::ReadMore(reach)));
            }
            if let Some(walk) = &mut running.paging.walk {
                walk.agree(local.description);
            }
            return Ok(ReadDecision::Agreed(now));
        }
        if agreed && running.confirmed.is_some() {
            return Ok(ReadDecision::Restart(Restart::Unconfirmed));
        }
        // These owners hold the rows that were read here at the start, and the local causal context covers theirs.
        let (rows, description) =
            if overtaken { (&asked.rows, &asked_description) } else { (&now.rows, &local.description) };
        let equal =
            || ReplicaRows { rows: rows.clone(), context: Context::default(), description: description.clone() };
        replies.extend(same.iter().map(|node| (node, equal())));
        if !alone {
            local.context = cx.replica.state(cx.overlay, running.partition)?.knowledge();
        }
        local.rows = now.rows;
        held.push((cx.options.me, local));
    }
    held.extend(replies);
    running.paging.names_all_entries = false;
    if emptying::is_widened(running, &scope) {
        match emptying::narrow(running, &scope, &mut held, &hinted, as_of) {
            Some(own) => scope = own,
            None => return Ok(ReadDecision::Restart(Restart::ReadMore(Reach::Whole))),
        }
    }
    if let Some(walk) = &mut running.paging.walk {
        let replies =
            held.iter_mut().map(|(_, held)| (&mut held.rows, &held.context, held.description.as_deref())).collect();
        scope = walk.align(replies, &hinted).unwrap_or(scope);
    }
    // A merged page ends where the shortest reply ends.
    running.paging.next_cursor = held.iter().filter_map(|(_, held)| scope.end(held.rows.iter())).min();
    if running.paging.next_cursor.is_some() {
        scope.up_to(running.paging.next_cursor);
        held.iter_mut().for_each(|(_, held)| held.rows.retain(|path, _| scope.covers(path)));
    }
    // Likewise, a row beyond another replica's probe must not count as removed there.
    let is_short = scope == Scope::Glance && merge::cut_to_common(&mut held);
    running.paging.truncated = is_short;
    let mut object = if held.len() == 1 && hinted.is_empty() {
        // A write uses the replies only to find their differences.
        let rows = &mut held[0].1.rows;
        let is_needed = running.needs.is_read() || running.confirmed.is_none();
        Object { rows: if is_needed { rows.clone() } else { std::mem::take(rows) } }
    } else {
        merge::join(&held, &hinted, &scope)
    };
    if matches!(running.extra_read.state, ExtraReadState::Reading(_)) {
        return Ok(ReadDecision::Probed(object, as_of));
    }
    // An operation that was already applied needs no further rows.
    if op_known.is_none()
        && let Some(reach) = next_reach(running, &mut object, is_short, as_of)
    {
        return Ok(ReadDecision::Restart(Restart::ReadMore(reach)));
    }
    if owner
        && is_short
        && matches!(running.needs.handling, Handling::SetsExpiry { .. })
        && let Some(rows) = rows_worth_reading(&object, as_of.wall_ms)
        && !cx.replica.has_more_entries(cx.overlay, &running.request.key, rows, PAGE_BYTES)?
    {
        return Ok(ReadDecision::Restart(Restart::ReadMore(Reach::Whole)));
    }
    let has_demand = demand.is_some();
    Ok(ReadDecision::Merged(Merged { object, held, hinted, scope, op_known, mixed, has_demand, owner, as_of }))
}

/// Returns true if `object` has an entry of another coordinator that arrived after the local replica had the context `seen`.
///
/// An owner with a matching digest may have removed that entry long ago. For example, n1 misses a push and the pop of its
/// element, so its list equals that of n2. A hint then delivers the push to n1, whose next pop must not return the element.
fn has_late_entries(cx: &RequestContext, object: &Object, seen: &Context) -> bool {
    let entries = object.rows.iter().filter(|(path, _)| path.component != Component::Register);
    let mut dots = entries.flat_map(|(_, row)| row.removable());
    dots.any(|dot| dot.incarnation != cx.replica.incarnation && !seen.contains(dot))
        && cx.options.planted != InjectedBug::LateEntriesTrusted
}

/// Returns the part of the key to read next for an operation that reads only some rows (such as `SPOP` or `EXISTS`), or
/// `None` if `object` is sufficient. `is_short` is true if a read of the key's first rows reached its row limit.
fn next_reach(running: &mut InFlightRequest, object: &mut Object, is_short: bool, as_of: AsOf) -> Option<Reach> {
    object.rows.append(&mut running.paging.sampled_rows.rows);
    let more = running.paging.next_cursor.is_some() || is_short;
    let reach = running.operation().further(running.paging.reach, &with_expiry(object, as_of), more, as_of.wall_ms)?;
    if matches!(reach, Reach::Around { .. }) {
        running.paging.sampled_rows = std::mem::take(object);
    }
    Some(reach)
}
