//! Finds the writes that a confirmed copy has and the confirming owners lack, where a new write depends on them.
//!
//! A read phase shows such a difference in its replies. A confirmation shows only the dots, so the log supplies the
//! rest. For example, n1 has just removed `a`, and a second `LTRIM` finds nothing to remove. That `LTRIM` must not be
//! acknowledged before a quorum has removed `a`, so it sends the removal again.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::collect::CollectTree;
use crate::data::context::{Context, Interval};
use crate::data::id::Dot;
use crate::data::mutation::Effect;
use crate::data::object::Object;
use crate::data::path::{Component, Path, key_prefix, row_key};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::restart::Restart;
use crate::node::coordinator::write::decision::WriteDecision;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::{LogEntry, Replica};
use crate::node::types::facts::Reach;
use crate::storage::StoreError;
use crate::wire::codec;

/// The most log entries that one write examines.
const ENTRIES_MAX: u64 = 4_096;
/// The most bytes that one write sends along.
const BYTES_MAX: usize = 256 << 10;

/// The effects of unshared writes that must accompany a new write.
#[derive(Default)]
struct Unshared {
    removed: BTreeMap<Path, BTreeSet<Dot>>,
    /// The rows whose current state must be replicated.
    written: BTreeSet<Path>,
    bytes: usize,
}

impl Unshared {
    /// The log does not record which row each removed dot was in, so a removal lists every dot for every row.
    fn note_removal(&mut self, entry: &LogEntry, path: &Path) {
        if !entry.removes.is_empty() && path.component != Component::Register && self.bytes <= BYTES_MAX {
            self.bytes += path.member.len() + size_of_val(&entry.removes[..]);
            self.removed.entry(path.clone()).or_default().extend(&entry.removes);
        }
    }

    /// Notes a row for a write that has no effect on the rows in `read`. The addition of any other member is irrelevant.
    fn note_row(&mut self, entry: &LogEntry, path: &Path, read: &Object) {
        let adds_member = entry.removes.is_empty() && matches!(path.component, Component::Field | Component::Member);
        if entry.puts && (!adds_member || read.rows.contains_key(path)) {
            self.written.insert(path.clone());
        }
    }
}

/// Returns the key's log entries that a confirming owner may lack, or `None` if the log cannot list them all.
fn entries(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    shared: &Context,
) -> Result<Option<Vec<LogEntry>>, StoreError> {
    // A transaction or script succeeds only if its own earlier writes do.
    let before_unit = |one: Interval| match running.unit.before_lock {
        Some(Dot { incarnation, counter }) if incarnation == one.incarnation => {
            Interval { last: one.last.min(counter), ..one }
        }
        _ => one,
    };
    let dots = shared.missing(&cx.replica.state(cx.overlay, running.partition)?.seen).map(before_unit);
    let dots: Vec<Interval> = dots.filter(|one| one.first <= one.last).collect();
    let mut entries: Vec<(Dot, LogEntry)> = Vec::new();
    let visit = |entry: LogEntry, dot: Dot| {
        // An empty mutation marks the one before it as a repetition of earlier removals. This write skips such
        // repetitions, because on a busy key each would otherwise cause another.
        let is_before = |(at, before): &mut (Dot, LogEntry)| {
            before.made == entry.made && Dot { counter: at.counter + 1, ..*at } == dot
        };
        if entry.paths.is_empty() {
            entries.pop_if(is_before);
        } else if entry.key == running.request.key {
            entries.push((dot, entry));
        }
        true
    };
    let is_complete = dots.iter().map(|one| one.count()).sum::<u64>() <= ENTRIES_MAX
        && Replica::visit_log(cx.overlay, running.partition, &dots, visit)?;
    Ok(is_complete.then(|| entries.into_iter().map(|(_, entry)| entry).collect()))
}

/// Lists the confirming owners in the receipt of a read as disagreeing, if they may lack a write to its key.
pub(in crate::node::coordinator) fn note_disagreement(
    cx: &mut RequestContext,
    running: &mut InFlightRequest,
) -> Result<(), StoreError> {
    if let Some(shared) = running.confirmed.as_ref().and_then(|confirmed| confirmed.shared.as_ref())
        && entries(cx, running, shared)?.is_none_or(|entries| !entries.is_empty())
    {
        let others = running.receipt.acks.iter().map(|ack| ack.node).filter(|node| *node != cx.options.me);
        running.receipt.disagreed = others.collect();
    }
    Ok(())
}

/// Revises the `decision` of a write that has run on a confirmed copy. Extends `object` and `surplus`, the rows that it has
/// read and the removals that some owner has missed.
pub(in crate::node::coordinator) fn revise(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    decision: WriteDecision,
    (object, surplus): (&mut Object, &mut Vec<Effect>),
) -> Result<WriteDecision, StoreError> {
    let Some(shared) = running.confirmed.as_ref().and_then(|confirmed| confirmed.shared.as_ref()) else {
        return Ok(decision);
    };
    let removed: Option<BTreeSet<&Path>> = match &decision {
        WriteDecision::Unchanged(_) | WriteDecision::ReplicateExisting(_) => None,
        WriteDecision::Replicate(delta, _) => {
            let effects = delta.mutations.iter().flat_map(|mutation| &mutation.effects);
            Some(effects.filter(|effect| effect.put.is_none()).map(|effect| &effect.path).collect_tree())
        }
        _ => return Ok(decision),
    };
    let is_plain_removal = running.needs.is_plain_removal();
    let only_adds = !is_plain_removal && removed.as_ref().is_some_and(BTreeSet::is_empty);
    if only_adds || cx.options.planted == InjectedBug::UnsharedWritesIgnored {
        return Ok(decision);
    }
    let Some(entries) = entries(cx, running, shared)? else { return Ok(WriteDecision::Restart(Restart::Unconfirmed)) };
    if entries.is_empty() {
        return Ok(decision);
    }
    let (scope, mut unshared) = (running.operation().scope(Reach::Whole), Unshared::default());
    for (entry, path) in entries.iter().flat_map(|entry| entry.paths.iter().map(move |path| (entry, path))) {
        match &removed {
            // An overwrite of a row that this write leaves in place is no removal.
            Some(removed) if removed.contains(path) || is_plain_removal && !entry.puts && scope.covers(path) => {
                unshared.note_removal(entry, path);
            }
            None if !is_plain_removal || scope.covers(path) => {
                unshared.note_removal(entry, path);
                unshared.note_row(entry, path, object);
            }
            _ => {}
        }
    }
    let (prefix, mut rows) = (key_prefix(running.partition, &running.request.key), Vec::new());
    let differs = !unshared.removed.is_empty() || !unshared.written.is_empty();
    while let Some(path) = unshared.written.pop_first().filter(|_| unshared.bytes <= BYTES_MAX) {
        let row = cx.replica.row(cx.overlay, &row_key(&prefix, &path))?;
        unshared.bytes += row.as_ref().map_or(0, |row| codec::encode(row).len());
        rows.extend(row.map(|row| (path, row)));
    }
    if unshared.bytes > BYTES_MAX {
        return Ok(WriteDecision::Restart(Restart::Unconfirmed));
    }
    object.rows.extend(rows);
    let removals = unshared.removed.into_iter();
    *surplus = removals.map(|(path, dots)| Effect { path, removes: dots.into_iter().collect(), put: None }).collect();
    Ok(match decision {
        WriteDecision::Unchanged(reply) if differs => WriteDecision::ReplicateExisting(reply),
        decision => decision,
    })
}
