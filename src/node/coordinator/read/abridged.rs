//! Reads a cluttered key without its garbage (`replica::garbage`).
//!
//! The merge takes a missing row for removed, so abridged replies cannot be merged as they are. But if the local replica has
//! every dot of the replies, it can supply whatever they have left out. Otherwise the request reads all rows.

use std::collections::{BTreeMap, BTreeSet};

use super::phase::ReadPhase;
use crate::data::collect::CollectTree;
use crate::data::context::Interval;
use crate::data::object::Object;
use crate::data::path::{Component, Path, key_prefix, lookup_key};
use crate::data::provenance::OperationTag;
use crate::data::row::Row;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Replica;
use crate::node::replica::garbage::{Abridgement, Omit, may_be_omitted};
use crate::node::types::generation::named_by;
use crate::node::types::needs::Handling;
use crate::storage::StoreError;
use crate::wire::indexed::Description;
use crate::wire::message::Scope;

/// A write reads all rows if the other owners lack more dots than this.
const UNSHARED_MAX: u64 = 1_024;

/// The rows of a key, and their description if the read was indexed.
type DescribedRows = (BTreeMap<Path, Row>, Option<Box<Description>>);

/// Returns what the request's reads may leave out.
#[inline]
pub(super) fn abridgement(cx: &RequestContext, running: &InFlightRequest) -> Abridgement {
    (Omit::of(running.needs), cx.now.wall_ms)
}

/// Reads the local rows of a cluttered key, with the garbage that this request needs.
pub(super) fn read(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    scope: &Scope,
) -> Result<DescribedRows, StoreError> {
    let how = abridgement(cx, running);
    let (rows, description) = cx.replica.read_described(cx.overlay, &running.request.key, scope, Some(how))?;
    let mut rows = BTreeMap::from_iter(rows);
    // A walk starts over whenever its list of expired generations changes.
    let expired = running.paging.walk.iter().flat_map(|walk| walk.expired().generations());
    let mut paths: BTreeSet<Path> = expired.map(|generation| Path::deadline(*generation)).collect_tree();
    // A retry must not restart the generation of its first attempt, and must replace that attempt's marker.
    if let Some(op_id) = running.request.op_id {
        let operation = OperationTag::of(op_id);
        paths.extend([Path::deadline(named_by(op_id)), Path::deadline(operation.generation()), operation.marker()]);
    }
    add_stored(cx, running, &mut rows, paths)?;
    Ok((rows, description))
}

fn add_stored(
    cx: &RequestContext,
    running: &InFlightRequest,
    rows: &mut BTreeMap<Path, Row>,
    mut paths: BTreeSet<Path>,
) -> Result<(), StoreError> {
    let prefix = key_prefix(running.partition, &running.request.key);
    paths.retain(|path| !rows.contains_key(path));
    for path in paths {
        let row = cx.replica.row(cx.overlay, &lookup_key(&prefix, &path))?;
        rows.extend(row.map(|row| (path, row)));
    }
    Ok(())
}

/// Returns true for a `DEL` that has found no live entry in abridged local rows alone. It must repeat the resets that other
/// owners lack, and only their replies show which those are.
pub(super) fn needs_replies(cx: &RequestContext, running: &InFlightRequest, reads: &ReadPhase) -> bool {
    reads.local.as_ref().is_some_and(|local| {
        local.is_abridged
            && running.confirmed.is_some()
            && running.needs.handling == Handling::DeletesAll
            && !Object { rows: local.held.rows.clone() }.is_visible(cx.now.wall_ms)
    })
}

/// Makes the replies to an abridged read leave out the same rows. Returns false if the request must read all rows instead.
pub(super) fn reconcile(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    reads: &mut ReadPhase,
) -> Result<bool, StoreError> {
    let ReadPhase { local, replies, hinted, scope, asked, .. } = reads;
    let Some(local) = local.as_mut().filter(|local| local.is_abridged && !asked.is_empty()) else { return Ok(true) };
    let (key, state) = (&running.request.key, cx.replica.state(cx.overlay, running.partition)?);
    // During a full sync, an owner has rows outside its causal context.
    let listed =
        || replies.values().flat_map(|reply| reply.rows.iter()).filter(|(path, _)| may_be_omitted(path.component));
    let hinted = hinted.iter().flat_map(|delta| &delta.mutations).map(|mutation| mutation.dot);
    let has_all = !state.unsure
        && replies.values().all(|reply| state.seen.covers(&reply.context))
        && listed().flat_map(|(_, row)| row.dots()).chain(hinted).all(|dot| state.seen.contains(dot));
    // A write that finds its work done replicates the rows that it has read, so it needs the garbage that another owner lacks.
    let (mut lacking, mut unshared): (Vec<Interval>, Vec<Path>) = (Vec::new(), Vec::new());
    if !running.needs.is_read() {
        replies.values().for_each(|reply| lacking.extend(reply.context.missing(&state.seen)));
    }
    let is_usable = has_all
        && lacking.iter().map(|dots| dots.count()).sum::<u64>() <= UNSHARED_MAX
        && Replica::visit_log(cx.overlay, running.partition, &lacking, |entry, _| {
            unshared.extend(entry.paths.iter().filter(|path| entry.key == *key && scope.covers(path)).cloned());
            true
        })?;
    if !is_usable && cx.options.planted != InjectedBug::AbridgedRowsMerged {
        cx.stats.add("reads_abridged_repeated_total", 1);
        return Ok(false);
    }
    if !cx.replica.is_unchanged(cx.overlay, key, local.version)? {
        (local.held.rows, local.held.description) = read(cx, running, scope)?;
    }
    // A walk compares the entries that an index has selected in its own way.
    let is_indexed = scope.is_indexed();
    let is_supplied =
        |path: &Path| if is_indexed { path.component == Component::Deadline } else { may_be_omitted(path.component) };
    let listed = replies.values().flat_map(|reply| reply.rows.keys()).chain(&unshared).filter(|path| is_supplied(path));
    let rows = &mut local.held.rows;
    let count = rows.len();
    add_stored(cx, running, rows, listed.cloned().collect_tree())?;
    if rows.len() > count {
        cx.replica.add_dependencies(cx.overlay, key, rows)?;
    }
    for (node, mut reply) in std::mem::take(replies) {
        for (path, row) in rows.iter() {
            if is_supplied(path) && !reply.rows.contains_key(path) {
                let applied = row.clone().not_gone(None, |dot| !reply.context.contains(dot));
                reply.rows.extend(applied.map(|row| (path.clone(), row)));
            }
        }
        replies.insert(node, reply);
    }
    Ok(true)
}
