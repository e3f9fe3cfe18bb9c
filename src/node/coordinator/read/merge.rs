//! Merges the replicas' replies into one object, and finds the rows that each replica lacks or should have removed.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{Dot, NodeId};
use crate::data::mutation::{Delta, Effect, apply};
use crate::data::object::Object;
use crate::data::path::{Component, Path};
use crate::data::row;
use crate::data::row::Row;
use crate::node::replica::read::DescribedRows;
use crate::wire::indexed::Description;
use crate::wire::message::{GLANCE, RepairRow, Scope};

/// One owner's reply to a read: its rows in the requested scope, and its causal context for the partition.
#[derive(Clone, Debug, Default)]
pub struct ReplicaRows {
    pub rows: BTreeMap<Path, Row>,
    pub context: Context,
    /// Set in the reply to an indexed read.
    pub(crate) description: Option<Box<Description>>,
}

impl ReplicaRows {
    pub(crate) fn new((rows, description): DescribedRows, context: Context) -> Self {
        Self { rows: rows.into_iter().collect(), context, description }
    }
}

/// Merges the owners' rows, then applies the hinted mutations that no owner has seen.
pub fn join(held: &[(NodeId, ReplicaRows)], hinted: &[Delta], scope: &Scope) -> Object {
    let mut parts = held.iter().map(|(_, held)| held);
    let mut sum = parts.next().cloned().unwrap_or_default();
    for part in parts {
        if part.rows == sum.rows {
            sum.context.join(&part.context);
            continue;
        }
        let mut rows = BTreeMap::new();
        let paths: Vec<Path> = sum.rows.keys().chain(part.rows.keys()).cloned().collect();
        for path in paths {
            if rows.contains_key(&path) {
                continue;
            }
            let mine = sum.rows.get(&path).cloned();
            let theirs = part.rows.get(&path).cloned();
            if let Some(row) = row::merge(mine, &sum.context, theirs, &part.context) {
                rows.insert(path, row);
            }
        }
        sum.rows = rows;
        sum.context.join(&part.context);
    }
    for mutation in hinted.iter().flat_map(|delta| &delta.mutations) {
        if sum.context.contains(mutation.dot) {
            continue;
        }
        for removed in mutation.effects.iter().flat_map(Effect::removed) {
            sum.context.insert(*removed);
        }
        for effect in mutation.effects.iter().filter(|effect| scope.covers(&effect.path)) {
            let row = sum.rows.remove(&effect.path);
            if let Some(row) = apply(effect, mutation.dot, row, false).row {
                sum.rows.insert(effect.path.clone(), row);
            }
        }
    }
    Object { rows: sum.rows }
}

/// Returns the rows of `merged` that read repair must send to the owner whose reply was `held`. Read repair only adds;
/// anti-entropy delivers removals.
pub fn repair(held: &ReplicaRows, merged: &Object) -> Vec<RepairRow> {
    let adds = |path: &Path, row: &Row| match held.rows.get(path) {
        None => true,
        Some(had) if had == row => false,
        Some(had) => {
            let dots = had.dots();
            row.dots().iter().any(|dot| !dots.contains(dot)) || row.removable().is_empty()
        }
    };
    merged
        .rows
        .iter()
        .filter(|(path, row)| adds(path, row))
        .map(|(path, row)| RepairRow { path: path.clone(), row: row.clone() })
        .collect()
}

/// Returns removals, sorted by path, for the entries that one owner still stores although another knows that they were
/// removed.
pub fn surplus(held: &[(NodeId, ReplicaRows)], merged: &Object) -> Vec<Effect> {
    let mut gone: BTreeMap<&Path, Vec<Dot>> = BTreeMap::new();
    for (path, row) in held.iter().filter(|(_, held)| held.rows != merged.rows).flat_map(|(_, held)| &held.rows) {
        let kept = merged.rows.get(path).map(Row::removable).unwrap_or_default();
        if path.component == Component::Register {
            continue;
        }
        for dot in row.removable().into_iter().filter(|dot| !kept.contains(dot)) {
            gone.entry(path).or_default().push(dot);
        }
    }
    gone.into_iter()
        .map(|(path, mut removes)| {
            removes.sort_unstable();
            removes.dedup();
            Effect { path: path.clone(), removes, put: None }
        })
        .collect()
}

/// The removals that some owner has missed.
#[derive(Default)]
pub(in crate::node::coordinator) struct MissedRemovals {
    /// The result of [`surplus`].
    pub effects: Vec<Effect>,
    /// The removed entries that the merged state of their own row hides.
    overwritten: BTreeSet<Dot>,
}

impl MissedRemovals {
    pub fn new(held: &[(NodeId, ReplicaRows)], merged: &Object) -> Self {
        let (effects, mut overwritten) = (surplus(held, merged), BTreeSet::new());
        for Effect { path, .. } in &effects {
            let Some(kept) = merged.rows.get(path) else { continue };
            for row in held.iter().filter_map(|(_, held)| held.rows.get(path)) {
                match row {
                    Row::Field(entries) => overwritten
                        .extend(entries.iter().filter(|entry| Some(entry.stamp) < kept.stamp()).map(|entry| entry.dot)),
                    Row::Births(_) => overwritten.extend(row.removable()),
                    _ => {}
                }
            }
        }
        Self { effects, overwritten }
    }

    /// Returns the removals that a coordinator may store without the merged rows.
    ///
    /// An overwritten entry must stay until its successor arrives. For example, n1 has `f = 1`, and has missed `HSET k f 2`.
    /// If n1 stored only the removal of `f = 1`, it would report that a field is absent which was never deleted.
    pub fn without_overwritten(mut self) -> Vec<Effect> {
        self.effects.retain_mut(|effect| {
            effect.removes.retain(|dot| !self.overwritten.contains(dot));
            !effect.removes.is_empty()
        });
        self.effects
    }
}

/// Extends each removal in `delta` to the older entries that the removed entries had superseded. Otherwise an owner
/// that missed the newer entry would acknowledge the removal and keep returning the older one. The older entries are
/// found in the rows of `merged`, and in `surplus`: the removals that some owner has missed.
pub fn name_superseded(delta: &mut Delta, merged: &Object, surplus: &[Effect]) {
    let effects = delta.mutations.iter_mut().flat_map(|mutation| &mut mutation.effects);
    for Effect { path, removes, .. } in effects.filter(|effect| effect.put.is_none()) {
        let Some(row) = merged.rows.get(path) else { continue };
        let told = removes.iter().flat_map(|dot| row.removed_by(*dot));
        let held = surplus.binary_search_by(|one| one.path.cmp(path)).map_or(&[][..], |at| &surplus[at].removes);
        let superseded: BTreeSet<Dot> = told.chain(held).copied().filter(|dot| !removes.contains(dot)).collect_tree();
        removes.extend(superseded);
    }
}

/// Returns the row kinds that a bounded probe (`Scope::Glance`) limits to a few rows each: all but expiry rows.
fn glanced() -> impl Iterator<Item = Component> {
    Component::ALL.into_iter().filter(|component| *component != Component::Deadline)
}

/// Returns true if a read of only a key's first rows (`Scope::Glance`) hit its row limit, so the key may have more.
pub fn is_short(rows: &BTreeMap<Path, Row>) -> bool {
    let count = |component| rows.keys().filter(|path| path.component == component).count();
    glanced().any(|component| count(component) >= GLANCE)
}

/// Trims the owners' replies to a bounded probe (`Scope::Glance`, which reads a key's first rows) so that they all
/// cover the same range of rows. Returns true if any reply had reached the row limit.
pub fn cut_to_common(held: &mut [(NodeId, ReplicaRows)]) -> bool {
    let mut is_short = false;
    for component in glanced() {
        let end = held
            .iter()
            .filter_map(|(_, part)| {
                let mut paths: Vec<&Path> = part.rows.keys().filter(|path| path.component == component).collect();
                paths.sort_by_cached_key(|path| path.name_hash());
                paths.get(GLANCE - 1).map(|path| (*path).clone())
            })
            .min_by(|one, two| one.order().cmp(&two.order()));
        if let Some(end) = end {
            is_short = true;
            for (_, part) in held.iter_mut() {
                part.rows.retain(|path, _| path.component != component || path.order() <= end.order());
            }
        }
    }
    is_short
}
