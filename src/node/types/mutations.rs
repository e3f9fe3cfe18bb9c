//! A builder for the mutations of one write: each mutation is a dot and its effects.

use bytes::Bytes;

use super::generation_pool::{GenerationPool, started_at};
use crate::data::id::Dot;
use crate::data::mutation::{Effect, Mutation};
use crate::data::object::Object;
use crate::data::path::{Component, Path};
use crate::data::row::{Generation, Put, Row};
use crate::node::replica::DotAllocator;

/// The maximum number of rows in one removal mutation. A larger removal is split into several mutations.
const REMOVALS_MAX: usize = 4096;

pub(crate) struct Mutations<'a> {
    pub mint: &'a mut DotAllocator,
    pub list: Vec<Mutation>,
    /// The TTL generations that the write may reuse. Without a pool, the write reuses none.
    pub pool: Option<GenerationPool<'a>>,
    /// The generation that the write starts if it needs a new one, because it repeats an earlier attempt.
    pub repeats_in: Option<Generation>,
}

/// Returns true if `object` holds a string's value, expired or not.
pub(super) fn has_stored_string(object: &Object) -> bool {
    object.of(Component::Register).any(|(_, row)| matches!(row, Row::Register(held) if held.payload.is_some()))
}

impl<'a> Mutations<'a> {
    pub fn new(mint: &'a mut DotAllocator) -> Self {
        Self { mint, list: Vec::new(), pool: None, repeats_in: None }
    }

    pub fn push(&mut self, effects: Vec<Effect>) -> Dot {
        let dot = self.mint.dot();
        self.list.push(Mutation { dot, effects });
        dot
    }

    /// Writes an entry that supersedes the known entries of its row.
    pub fn put(&mut self, path: Path, object: &Object, put: Put) {
        let removes = match path.component {
            // These rows are last-writer-wins. Listing the overwritten dot would only cost every replica a read.
            Component::Register | Component::Deadline => Vec::new(),
            _ => object.rows.get(&path).map(Row::removable).unwrap_or_default(),
        };
        self.push(vec![Effect { path, removes, put: Some(put) }]);
    }

    /// Writes the value of a field in a TTL generation, and resets the increments that the value replaces.
    pub fn put_field(&mut self, object: &Object, field: &Bytes, generation: Generation, payload: Bytes) {
        let put = Put::Field { stamp: self.mint.stamp, life: generation, payload };
        self.put(Path::new(Component::Field, field.clone()), object, put);
        self.floors(object.counts_of(field).filter_map(|(path, row)| Effect::reset(path, row)).collect());
    }

    /// Removes the known entries of these rows, by dot.
    pub fn remove(&mut self, paths: Vec<Path>, object: &Object) {
        let effects = paths
            .into_iter()
            .filter_map(|path| {
                let removes = object.rows.get(&path)?.removable();
                (!removes.is_empty()).then_some(Effect { path, removes, put: None })
            })
            .collect();
        self.chunked(effects);
    }

    /// Adds counter resets to the write. Each gets its own dot, because read repair copies single rows, so a mutation
    /// that writes to a row must affect no other row.
    pub fn floors(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            self.push(vec![effect]);
        }
    }

    /// Adds removals to the write, grouped so that many share one dot.
    pub fn chunked(&mut self, mut effects: Vec<Effect>) {
        while effects.len() > REMOVALS_MAX {
            let rest = effects.split_off(REMOVALS_MAX);
            self.push(std::mem::replace(&mut effects, rest));
        }
        if !effects.is_empty() {
            self.push(effects);
        }
    }

    /// Removes every row of `object`: members, siblings, fields and flags by dot, counters by recording the amount seen
    /// so far as removed, and the string value with a tombstone. Expired rows are removed too, so that they need not
    /// wait for garbage collection.
    pub fn remove_all(&mut self, object: &Object) {
        let (mut effects, mut floors) = (Vec::new(), Vec::new());

        for (path, row) in &object.rows {
            match row {
                Row::Register(_) | Row::Deadline(_) => {}
                Row::Counter { .. } | Row::Retried(_) => floors.extend(Effect::reset(path, row)),
                named => {
                    effects.push(Effect { path: path.clone(), removes: named.removable(), put: None });
                }
            }
        }
        self.chunked(effects);
        self.floors(floors);
        if has_stored_string(object) {
            self.put_tombstone(object);
        }
    }

    pub fn put_tombstone(&mut self, object: &Object) {
        let stamp = self.mint.stamp;
        let put = Put::Register { stamp, life: Generation(0), deadline_ms: None, payload: None };
        self.put(Path::new(Component::Register, Bytes::new()), object, put);
    }

    /// Removes these hash fields and their counters. Each field is looked up directly, because the list may be very
    /// long.
    pub fn remove_fields(&mut self, object: &Object, fields: &[&Bytes]) {
        self.remove(fields.iter().map(|field| Path::new(Component::Field, (*field).clone())).collect(), object);
        let counts = fields.iter().flat_map(|field| object.counts_of(field));
        self.floors(counts.filter_map(|(path, row)| Effect::reset(path, row)).collect());
    }

    /// Returns a number, unique to this write, for a new TTL generation (the part of a key's history that shares one
    /// expiry).
    pub fn new_generation(&self) -> Generation {
        let generation = started_at(self.mint.stamp);
        self.pool.map_or(generation, |pool| pool.adopt(generation))
    }
}
