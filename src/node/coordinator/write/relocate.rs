//! Moves a write to the right TTL generation (the part of a key's history that shares one expiry) after its coordinator
//! missed a TTL change or a deletion.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::Dot;
use crate::data::mutation::{Delta, Effect, Entry, Mutation};
use crate::data::object::Object;
use crate::data::op::Reply;
use crate::data::operation::Operation;
use crate::data::path::{Component, Path};
use crate::data::provenance::Provenance;
use crate::data::row::{Deadline, Generation, Put, Row, Tally};
use crate::node::replica::DotAllocator;
use crate::node::replica::misplaced::without_write;
use crate::node::types::facts::Facts;
use crate::node::types::generation::TargetGeneration;
use crate::node::types::mutations::Mutations;
use crate::wire::message::{BESIDE_MAX, PlacementReport};

/// A decision to move a write to the TTL generation `joins` (a group of a key's entries that expire together).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Move {
    pub joins: TargetGeneration,
    /// True if the expiry that the write adopted at first has already passed.
    pub ended: bool,
    /// True if the write may expire if it is not moved: its current generation has a TTL, or the owner that reported
    /// the mismatch knows of a TTL change that the coordinator had missed.
    pub ends: bool,
}

/// An entry from which the coordinator concluded that a generation is live.
struct Witness {
    dot: Dot,
    /// True for a counter's total that the reporting owner has reset, whether or not it has received that total.
    is_reset: bool,
}

/// Decides whether `delta` must move to another TTL generation (the part of a key's history that shares one expiry).
/// `strays` is an owner's report that its rows contradict what the coordinator assumed. Returns `None` if the write is
/// in the right generation, or if the owner knows less than the coordinator.
///
/// `here` holds the coordinator's first rows of the key. `knows` tests whether the coordinator has applied a dot or its
/// removal. `is_provisional` tests whether a dot belongs to a write whose own generation is unconfirmed or was corrected.
pub fn decide(
    strays: &PlacementReport,
    delta: &Delta,
    here: &Object,
    knows: impl Fn(Dot) -> bool,
    is_provisional: impl Fn(Dot) -> bool,
    wall_ms: u64,
) -> Option<Move> {
    let generation = delta.generation()?;
    let unknown = strays.news.is_some();
    // The coordinator may have received the reported TTL, or a newer one, in the meantime.
    let ended = match here.rows.get(&Path::deadline(generation)) {
        Some(Row::Deadline(held)) if strays.news.is_some_and(|stamp| stamp <= held.stamp) => {
            held.at_ms.is_some_and(|at_ms| at_ms <= wall_ms)
        }
        _ => strays.ended,
    };
    // No live entry justifies a write to a generation that a `DEL` has closed.
    let latest = strays.news.max(here.expiry(generation).map(|held| held.stamp));
    let closed = unknown && latest.is_some_and(|stamp| stamp.closes());
    let is_open = |other| if other == generation { !closed } else { !here.is_closed(other) };
    let stands_beside = without_write(delta, here.rows.clone());
    let effects = || delta.mutations.iter().flat_map(|one| one.effects.iter().map(move |effect| (one.dot, effect)));
    let replaced = || effects().flat_map(|(_, effect)| effect.removed().iter().copied());
    let is_gone = |entry: &Entry| {
        let mut stand = stands_beside.visible_entries(wall_ms);
        let stands = stand.any(|held| entry.is_in(&held));
        // A counter's reset baseline also removes increments that have not arrived yet.
        let floored = match here.rows.get(&entry.path) {
            Some(Row::Counter { floor: Some(floor), .. }) => floor.upto >= entry.dot.counter,
            _ => false,
        };
        (floored || knows(entry.dot) && !stands) && !replaced().any(|dot| dot == entry.dot)
    };
    // If the coordinator missed a deletion, its provisional writes are no evidence that the generation is live.
    let basis = delta.expiry_basis();
    let beside = basis.as_ref().and_then(|basis| basis.beside.as_ref());
    let is_provisional = |dot: Dot| (strays.gone || unknown && beside.is_none()) && is_provisional(dot);
    let ends = ended || unknown || here.deadline_of(generation, None).is_some();
    // An owner that reports the expiry lists its survivors only if they have a TTL of their own.
    let successor = generation.successor();
    // An owner lists no entry of another closed generation, so one that has seen this node's row has a later one.
    let is_reopened =
        |other| other != generation && here.expiry(other).is_some_and(|row| strays.seen.contains(row.dot));
    let may_join = |entry: &Entry| {
        (is_open(entry.life) || is_reopened(entry.life)) && (entry.life != successor || ended && strays.ended)
    };
    if let Some(entry) =
        strays.beside.iter().find(|entry| !is_gone(entry) && may_join(entry) && !is_provisional(entry.dot))
    {
        // An increment always expires with the string value that it adds to.
        let valued = delta.counts_a_string() && entry.path.component == Component::Register;
        let missed = ended || unknown || strays.gone || valued || !knows(entry.dot);
        let ends_ms = |generation| here.deadline_of(generation, None);
        let apart = closed || strays.apart || ends_ms(generation) != ends_ms(entry.life);
        return (missed && apart && generation != entry.life).then_some(Move {
            joins: TargetGeneration::Life(entry.life),
            ended,
            ends,
        });
    }
    // The coordinator's later writes are no evidence about the state before this write.
    let last = delta.mutations.last().map(|mutation| mutation.dot);
    let since = |dot: Dot| last.is_some_and(|last| dot.incarnation == last.incarnation && dot.counter > last.counter);
    // A recent relocation may have started a generation that the owner has not seen yet.
    let joins = || {
        let news = stands_beside.visible_entries(wall_ms).filter(|entry| !strays.seen.contains(entry.dot));
        let generations = news.map(|entry| entry.life).filter(|other| ![generation, successor].contains(other));
        generations.filter(|other| is_open(*other)).max().map_or(TargetGeneration::New, TargetGeneration::Life)
    };
    if ended {
        return Some(Move { joins: joins(), ended, ends });
    }
    // The witnesses are the entries that showed the generation to be live, and those that the delta replaced.
    let own = |dot: Dot| delta.mutations.iter().any(|mutation| mutation.dot == dot);
    let known = stands_beside.visible_entries(wall_ms).filter(|entry| entry.life == generation);
    let known = known
        .filter(|entry| !own(entry.dot) && !since(entry.dot))
        .map(|entry| Witness { dot: entry.dot, is_reset: strays.has_reset(&entry.path, entry.dot.counter) });
    // The first increment names a total that the delta has extended, but a reset must also cover the last one.
    let previous = delta.basis.as_ref().and_then(|basis| basis.added).unwrap_or(0);
    let counted = effects().filter_map(|(dot, effect)| match effect.put {
        Some(Put::Tally { run, .. }) if run + 1 != dot.counter => {
            let is_reset = strays.has_reset(&effect.path, previous.max(run + 1));
            Some(Witness { dot: Dot { counter: run + 1, ..dot }, is_reset })
        }
        _ => None,
    });
    // A string value needs no witness.
    let alone = effects().any(|(_, effect)| matches!(effect.put, Some(Put::Register { .. })));
    let gone = beside.map(|entry| entry.dot).filter(|_| strays.gone);
    let mut witnesses = known
        .chain(replaced().map(|dot| Witness { dot, is_reset: false }))
        .chain(counted)
        .filter(|it| !alone && Some(it.dot) != gone && !is_provisional(it.dot))
        .peekable();
    let missed = match witnesses.peek() {
        None => unknown || strays.gone,
        // The owner's report is truncated, so a witness may be live there without being listed.
        Some(_)
            if strays.beside.len() >= BESIDE_MAX && !strays.beside.iter().any(|entry| is_provisional(entry.dot)) =>
        {
            false
        }
        Some(_) => witnesses.all(|it| it.is_reset || strays.seen.contains(it.dot)),
    };
    (missed || closed).then(|| Move { joins: if alone { TargetGeneration::New } else { joins() }, ended, ends })
}

/// Returns the dots that `delta` removes from rows which `object` lacks, although the causal context `seen` has those dots.
pub(super) fn removed_before(delta: &Delta, object: &Object, seen: &Context) -> Vec<Dot> {
    let effects = delta.mutations.iter().flat_map(|one| &one.effects);
    let of_missing_rows =
        effects.filter(|effect| !effect.removed().is_empty() && !object.rows.contains_key(&effect.path));
    of_missing_rows.flat_map(Effect::removed).copied().filter(|dot| seen.contains(*dot)).collect()
}

/// Returns `delta` without the removals of `dots`. An entry that a write replaces shows that its generation was live, but one that
/// was already gone does not.
pub(super) fn without_removals<'a>(delta: &'a Delta, dots: &[Dot]) -> Cow<'a, Delta> {
    let mut delta = Cow::Borrowed(delta);
    if !dots.is_empty() {
        let effects = delta.to_mut().mutations.iter_mut().flat_map(|one| &mut one.effects);
        effects.for_each(|effect| effect.removes.retain(|dot| !dots.contains(dot)));
    }
    delta
}

/// Returns true if later writes of the coordinator have overtaken `delta`, and the reporting owner knows nothing else that the
/// coordinator lacks. `here` holds the coordinator's first rows of the key, and `seen` is its causal context.
pub(super) fn is_overtaken(report: &PlacementReport, delta: &Delta, here: &Object, seen: &Context) -> bool {
    let Some(last) = delta.mutations.last().map(|mutation| mutation.dot) else { return false };
    let expiry = delta.generation().and_then(|generation| here.expiry(generation));
    report.seen.greatest(last.incarnation) > last.counter
        && seen.covers(&report.seen)
        && report.resets.iter().all(|(path, _)| here.rows.contains_key(path))
        && report.news <= expiry.map(|expiry| expiry.stamp)
}

/// Returns true if the owner has found the generation `joins` live through an entry that `delta` replaces.
pub(super) fn replaces_anchor(strays: &PlacementReport, delta: &Delta, joins: TargetGeneration) -> bool {
    let mut anchors = strays.beside.iter().filter(|entry| TargetGeneration::Life(entry.life) == joins);
    anchors.any(|entry| delta.mutations.iter().flat_map(|one| &one.effects).any(|it| it.removed().contains(&entry.dot)))
}

/// Returns true if `delta` is an increment that has left this generation by a reset of its total.
pub(super) fn has_reset_itself(delta: &Delta, generation: Generation) -> bool {
    let resets = |it: &Effect| matches!(it.put, Some(Put::Floor { .. })) && it.path.generation() == Some(generation);
    delta.counts()
        && delta.generation() != Some(generation)
        && delta.mutations.iter().flat_map(|one| &one.effects).any(resets)
}

/// Returns true if this node has added later increments to the per-node counter total that contains `delta`. `here`
/// holds the key's local rows. If `delta` were rewritten under another expiry of the key, that total would no longer
/// show whether it contains the increment.
pub fn has_later_increments(delta: &Delta, here: &Object) -> bool {
    let effects = || delta.mutations.iter().flat_map(|one| one.effects.iter().map(move |effect| (one.dot, effect)));
    effects().any(|(dot, effect)| {
        let held = match here.rows.get(&effect.path) {
            Some(Row::Counter { tally, .. }) => *tally,
            _ => None,
        };
        matches!(effect.put, Some(Put::Tally { added: None, .. }))
            && held.is_some_and(|held| held.last_increment() > dot.counter)
    })
}

/// If `delta` adds to a node's running total of its own increments, returns that total as it was before.
/// `here` holds the key's rows before `delta`.
pub fn previous_tally(delta: &Delta, here: &Object) -> Option<Tally> {
    let mut effects = delta.mutations.iter().flat_map(|one| &one.effects);
    let counted = effects.find(|effect| matches!(effect.put, Some(Put::Tally { added: None, .. })))?;
    match here.rows.get(&counted.path) {
        Some(Row::Counter { tally, .. }) => *tally,
        _ => None,
    }
}

/// Builds the mutations that move the write `delta` from its TTL generation (a group of entries that expire together)
/// to the generation `facts.joins`. Returns them with the write's new reply, or `None` if no part of the write is live.
///
/// Entries are removed by dot, and an increment by subtracting its amount. Entries that were removed or replaced since
/// are not repeated. The function strips the old generation's entries from `delta`, which keeps only its removals.
/// `facts.object` includes the rows of `delta`. If `ended` is true, the old generation has expired and does not count
/// toward the reply. `previous` is the provenance of the increment that precedes this one in its tally.
pub fn rewrite(
    operation: Operation,
    facts: &Facts,
    delta: &mut Delta,
    ended: bool,
    previous: Option<Provenance>,
    mint: &mut DotAllocator,
) -> Option<(Vec<Mutation>, Reply)> {
    let generation = delta.generation()?;
    let rows = &facts.object.rows;
    let mut existing: Vec<(Dot, Effect)> = Vec::new();
    for mutation in &mut delta.mutations {
        for effect in &mut mutation.effects {
            let Some(put) = effect.put.take_if(|put| put.joined(&effect.path) == Some(generation)) else { continue };
            effect.removes.truncate(effect.removed().len());
            if rows.get(&effect.path).is_some_and(|row| row.holds(mutation.dot)) {
                let path = effect.path.clone();
                existing.push((mutation.dot, Effect { path, removes: Vec::new(), put: Some(put) }));
            }
        }
    }
    if existing.is_empty() {
        return None;
    }
    let live: BTreeSet<Path> = existing.iter().map(|(_, effect)| effect.path.clone()).collect_tree();
    let mut others = Vec::from_iter(without_write(delta, rows.clone()).rows);
    if operation.needs().replaces() {
        // The first round has already removed the old value.
        others.retain(|(path, _)| path.component == Component::Deadline);
    }
    // An operation's last dot shows whether the operation is an increment, so the removals come first, one dot each.
    let (mut list, mut again) = (Vec::new(), Vec::new());
    for (dot, Effect { path, put, .. }) in existing {
        let back = match put {
            Some(Put::Birth { .. } | Put::Field { .. }) => {
                again.push((path, dot));
                None
            }
            Some(Put::Sibling { .. }) => Some(Effect { path, removes: vec![dot], put: None }),
            Some(Put::Tally { .. }) => match (rows.get(&path), operation.amount()) {
                // The running total contains only this increment.
                (Some(row @ Row::Counter { tally: Some(held), .. }), _)
                    if held.dot == dot && held.holds_only(dot.counter) =>
                {
                    Effect::reset(&path, row)
                }
                // The total's other increments have already been relocated.
                (Some(row @ Row::Counter { tally: Some(held), .. }), _)
                    if held.last_increment() == dot.counter
                        && delta.basis.as_ref().is_some_and(|basis| basis.added.is_none()) =>
                {
                    Effect::reset(&path, row)
                }
                (Some(Row::Counter { tally: Some(held), .. }), Some(by)) => {
                    let total = held.total.saturating_sub(by);
                    // If no increment has followed, the previous increment is again the last one.
                    let before = delta
                        .basis
                        .as_ref()
                        .and_then(|basis| basis.added)
                        .filter(|_| held.last_increment() == dot.counter);
                    let put = Put::Tally { run: held.run, total, added: Some(before.unwrap_or(held.last_increment())) };
                    let provenance = if before.is_some() { previous } else { held.provenance() };
                    Some(Effect {
                        path,
                        removes: provenance.map(Provenance::to_dot).into_iter().collect(),
                        put: Some(put),
                    })
                }
                _ => None,
            },
            Some(Put::Retried { amount }) => {
                Some(Effect { path, removes: Vec::new(), put: Some(Put::RetriedRemoved { amount }) })
            }
            _ => None,
        };
        list.extend(back.map(|back| Mutation { dot: mint.dot(), effects: vec![back] }));
    }
    if let Some(dot) = delta.mutations.first().map(|one| one.dot).filter(|_| ended) {
        let deadline = Deadline { dot, stamp: mint.stamp, at_ms: Some(0) };
        others.push((Path::deadline(generation), Row::Deadline(deadline)));
    }
    let mut puts = Mutations::new(mint);
    let reply = operation.plan_again(&mut puts, &Facts { object: &Object::new(others), ..*facts }, &live).ok()?;
    for (path, dot) in again {
        let effects = puts.list.iter_mut().flat_map(|mutation| &mut mutation.effects);
        effects.filter(|effect| effect.path == path).for_each(|effect| effect.removes.push(dot));
    }
    list.append(&mut puts.list);
    Some((list, reply))
}
