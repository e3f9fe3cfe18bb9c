//! Finds the writes that a confirmed copy has and the confirming owners lack, where a new write depends on them.
//!
//! A read phase shows such a difference in its replies. A confirmation shows only the dots, so the log supplies the rest. For
//! example, n1 has just removed `a`, and a second `LTRIM` finds nothing to remove. That `LTRIM` must not be acknowledged before
//! a quorum has lost `a`, so it sends the removal again.

use std::collections::{BTreeMap, BTreeSet};

use super::RequestContext;
use super::request::InFlightRequest;
use super::restart::Restart;
use super::write_decision::WriteDecision;
use crate::data::context::Interval;
use crate::data::id::Dot;
use crate::data::mutation::Effect;
use crate::data::object::Object;
use crate::data::path::{Component, Path, key_prefix, row_key};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::{LogEntry, Replica};
use crate::storage::StoreError;

/// The most removed dots that one write sends along. The log does not record which row each was in, so a removal lists every
/// dot for every row.
const NAMED_MAX: usize = 16_384;

/// The effects of unshared writes that must accompany a new write.
#[derive(Default)]
struct Unshared {
    removed: BTreeMap<Path, BTreeSet<Dot>>,
    named: usize,
    /// The rows whose current state must be replicated.
    written: BTreeSet<Path>,
}

impl Unshared {
    fn name_removed(&mut self, entry: &LogEntry, path: &Path) {
        self.named += entry.removes.len();
        if self.named <= NAMED_MAX && !entry.removes.is_empty() && path.component != Component::Register {
            self.removed.entry(path.clone()).or_default().extend(&entry.removes);
        }
    }

    /// Notes an entry for a write that has no effect on the rows in `read`. The addition of any other member is irrelevant.
    fn note_for_no_effect(&mut self, entry: &LogEntry, read: &Object) {
        for path in &entry.paths {
            self.name_removed(entry, path);
            let adds_member =
                entry.removes.is_empty() && matches!(path.component, Component::Field | Component::Member);
            if entry.puts && (!adds_member || read.rows.contains_key(path)) {
                self.written.insert(path.clone());
            }
        }
    }
}

/// Revises the `decision` of a write that has run on a confirmed copy. Extends `object` and `surplus`, the rows that it
/// has read and the removals that some owner has missed.
pub(super) fn revise(
    cx: &mut RequestContext,
    running: &InFlightRequest,
    decision: WriteDecision,
    (object, surplus): (&mut Object, &mut Vec<Effect>),
) -> Result<WriteDecision, StoreError> {
    let Some(shared) = running.confirmed.as_ref().and_then(|confirmed| confirmed.shared.as_ref()) else {
        return Ok(decision);
    };
    let removed: Option<BTreeSet<&Path>> = match &decision {
        WriteDecision::Unchanged(_) | WriteDecision::Confirm(_) => None,
        WriteDecision::Replicate(delta, _) => {
            let effects = delta.mutations.iter().flat_map(|mutation| &mutation.effects);
            Some(effects.filter(|effect| effect.put.is_none()).map(|effect| &effect.path).collect())
        }
        _ => return Ok(decision),
    };
    if removed.as_ref().is_some_and(BTreeSet::is_empty) || cx.options.planted == InjectedBug::UnsharedWritesIgnored {
        return Ok(decision);
    }
    let (key, partition, mut unshared) = (&running.request.key, running.partition, Unshared::default());
    // A transaction or script succeeds only if its own earlier writes do.
    let before_unit = |one: Interval| match running.unit.before_hold {
        Some(Dot { incarnation, counter }) if incarnation == one.incarnation => {
            Interval { last: one.last.min(counter), ..one }
        }
        _ => one,
    };
    let dots = shared.missing(&cx.replica.state(cx.overlay, partition)?.seen).map(before_unit);
    let dots: Vec<Interval> = dots.filter(|one| one.first <= one.last).collect();
    let (mut entries, mut without_effect) = (Vec::new(), BTreeSet::new());
    let is_complete = Replica::visit_log(cx.overlay, partition, &dots, |entry, dot| {
        let write = (dot.incarnation, entry.made);
        without_effect.extend(entry.paths.is_empty().then_some(write));
        entries.extend((entry.key == *key).then_some((write, entry)));
        true
    })?;
    // The removals of a write without effect are themselves repetitions. Repeating those would never end on a busy key.
    for (_, entry) in entries.iter().filter(|(write, _)| !without_effect.contains(write)) {
        match &removed {
            Some(removed) => {
                let paths = entry.paths.iter().filter(|path| removed.contains(path));
                paths.for_each(|path| unshared.name_removed(entry, path));
            }
            None => unshared.note_for_no_effect(entry, object),
        }
    }
    if !is_complete || unshared.named > NAMED_MAX {
        return Ok(WriteDecision::Restart(Restart::Unconfirmed));
    }
    let (prefix, differs) = (key_prefix(partition, key), !unshared.removed.is_empty() || !unshared.written.is_empty());
    for path in unshared.written {
        let row = cx.replica.row(cx.overlay, &row_key(&prefix, &path))?;
        object.rows.extend(row.map(|row| (path, row)));
    }
    let removals = unshared.removed.into_iter();
    *surplus = removals.map(|(path, dots)| Effect { path, removes: dots.into_iter().collect(), put: None }).collect();
    Ok(match decision {
        WriteDecision::Unchanged(reply) if differs => WriteDecision::Confirm(reply),
        decision => decision,
    })
}
