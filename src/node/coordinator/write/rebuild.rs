//! Rebuilds a delta from stored state, so that a fallback node can keep it as a hint.
//!
//! A retried write that was already applied creates no new delta: the coordinator sends the owners the stored rows
//! instead ([`ExistingState`]). A fallback node stores only deltas. Without this conversion such a retry could not
//! reach its consistency level while owners are unreachable.
//!
//! Like read repair, the conversion assumes that a mutation that writes to a row has no effect on any other row.

use std::collections::BTreeMap;

use crate::data::clock::Hlc;
use crate::data::id::{Dot, OpId};
use crate::data::mutation::{Delta, Effect, Mutation};
use crate::data::op::Key;
use crate::data::path::{Component, Path};
use crate::data::row::{Put, Register, Row};
use crate::node::coordinator::request::ExistingState;
use crate::wire::carried_reply::take_latest_reply;
use crate::wire::message::LogRow;

/// The maximum size (rows multiplied by removed dots) of a removal that is rebuilt from a log entry. The log does not
/// record which row each removed dot was in, so the rebuilt removal lists every dot for every row.
const REMOVED_DOTS_MAX: usize = 1 << 16;

/// Returns a delta with the same effect as `state`, or `None` if no delta can express that state.
pub(super) fn as_hint(key: &Key, op_id: Option<OpId>, state: &ExistingState) -> Option<Delta> {
    let mut entries = state.entries.clone();
    let reply = take_latest_reply(&mut entries);
    let mut mutations = BTreeMap::new();
    let mut made = Hlc(0);
    let logged = entries.iter().flat_map(|entry| &entry.rows);
    let logged = logged.filter_map(|(path, row)| Some((path, row.as_ref()?)));
    for (path, row) in logged.chain(state.rows.iter().map(|one| (&one.path, &one.row))) {
        made = made.max(row.latest(path));
        for (dot, put) in puts(path, row)? {
            let effect = Effect { path: path.clone(), removes: row.removes_to_rebuild(path, dot), put: Some(put) };
            mutations.insert(dot, vec![effect]);
        }
    }
    for entry in &entries {
        made = made.max(entry.made);
        if !entry.puts {
            mutations.insert(entry.dot, removal(entry)?);
        }
    }
    // The note's removals repair replicas. Its last, empty mutation only records the operation ID, and stays behind.
    if let Some(note) = &state.note {
        made = made.max(note.made);
        let removals = note.mutations.iter().filter(|mutation| !mutation.effects.is_empty());
        mutations.extend(removals.map(|mutation| (mutation.dot, mutation.effects.clone())));
    }
    // If later writes have replaced none of the operation's mutations, the hint is the original delta and keeps its
    // operation ID. Otherwise the hint contains the dots of other operations, and must not claim them for this one.
    let is_own = |entry: &LogRow| entry.op_id == op_id && mutations.contains_key(&entry.dot);
    let original = entries.first().filter(|_| entries.iter().all(is_own));
    if original.is_some() {
        mutations.retain(|dot, _| entries.iter().any(|entry| entry.dot == *dot));
    }
    let mut hint = Delta {
        key: key.clone(),
        op_id: original.and(op_id),
        remember: original.is_some_and(|entry| entry.remember),
        made,
        basis: None,
        mutations: mutations.into_iter().map(|(dot, effects)| Mutation { dot, effects }).collect(),
    };
    if let Some(copy) = reply.filter(|_| hint.remember) {
        hint.carry_reply(copy);
    }
    Some(hint)
}

fn removal(entry: &LogRow) -> Option<Vec<Effect>> {
    let effect = |(path, _): &(Path, _)| Effect { path: path.clone(), removes: entry.removes.clone(), put: None };
    (entry.rows.len() * entry.removes.len() <= REMOVED_DOTS_MAX).then(|| entry.rows.iter().map(effect).collect())
}

/// Returns the write behind each dot of a row, or `None` if the row does not show which dot wrote which part.
fn puts(path: &Path, row: &Row) -> Option<Vec<(Dot, Put)>> {
    let value = |Register { dot, stamp, life: generation, deadline_ms, payload, .. }: Register| match path.component {
        Component::Field => Some((dot, Put::Field { stamp, life: generation, payload: payload? })),
        Component::Sibling => Some((dot, Put::Sibling { life: generation, payload: payload? })),
        _ => Some((dot, Put::Register { stamp, life: generation, deadline_ms, payload })),
    };
    Some(match row.clone() {
        Row::Register(register) => vec![value(register)?],
        Row::Field(entries) => entries.into_iter().map(value).collect::<Option<_>>()?,
        Row::Births(births) => births.iter().map(|birth| (birth.dot, Put::Birth { life: birth.life })).collect(),
        Row::Sibling(sibling) => vec![(sibling.dot, Put::Sibling { life: sibling.life, payload: sibling.payload })],
        Row::Deadline(expiry) => vec![(expiry.dot, Put::Deadline { stamp: expiry.stamp, at_ms: expiry.at_ms })],
        Row::Counter { tally, floor } => {
            let tally = tally.map(|tally| {
                let added = Some(tally.last_increment()).filter(|added| *added != tally.dot.counter);
                (tally.dot, Put::Tally { run: tally.run, total: tally.total, added })
            });
            let floor = floor.map(|floor| (floor.dot, Put::Floor { upto: floor.upto, total: floor.total }));
            tally.into_iter().chain(floor).collect()
        }
        // The receiver skips dots that it has already applied, so every dot must carry the whole row.
        Row::Retried(retried) if retried.has_superseded_copies() => return None,
        Row::Retried(retried) => {
            let amount = retried.amount;
            let put = match (&retried.linked().collect::<Vec<_>>()[..], retried.removed) {
                ([], false) => Put::Retried { amount },
                ([], true) => Put::RetriedRemoved { amount },
                (&[tally], false) => Put::RetriedTallied { amount, tally },
                _ => return None,
            };
            retried.dots.iter().map(|dot| (*dot, put.clone())).collect()
        }
    })
}
