//! The expired TTL generations that a read of a sorted set or a list tells the replicas to skip.

use serde::{Deserialize, Serialize};

use crate::data::id::Dot;
use crate::data::object::Object;
use crate::data::row::Generation;

/// Each generation is listed with the dot of its expiry row. A replica that lacks that row still indexes the survivors under the
/// generation, so it must not skip it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Expired(Vec<(Generation, Dot)>);

impl Expired {
    /// Lists the generations that have expired according to `rows`, and for which `is_wanted` holds.
    pub fn of(rows: &Object, wall_ms: u64, is_wanted: impl Fn(Generation) -> bool) -> Self {
        let expired = rows
            .deadlines()
            .filter(|(generation, at_ms)| at_ms.is_some_and(|at_ms| at_ms <= wall_ms) && is_wanted(*generation));
        Self(expired.filter_map(|(generation, _)| Some((generation, rows.expiry(generation)?.dot))).collect())
    }

    pub fn joined(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self.0.sort_unstable();
        self
    }

    pub fn generations(&self) -> impl Iterator<Item = &Generation> {
        self.0.iter().map(|(generation, _)| generation)
    }

    pub fn contains(&self, generation: &Generation) -> bool {
        self.generations().any(|listed| listed == generation)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the generations that a replica with the expiry rows `own` may skip.
    pub fn skipped_by(&self, own: &Object) -> Self {
        let mut listed = self.0.clone();
        listed.sort_unstable();
        let rows = own.deadlines().filter_map(|(generation, _)| Some((generation, own.expiry(generation)?.dot)));
        let (mut skipped, mut read): (Vec<_>, Vec<_>) = rows.partition(|row| listed.binary_search(row).is_ok());
        // If this replica's expiry row is outdated, the entries that it takes for survivors may be none.
        while let Some((generation, _)) = read.pop() {
            let successor = skipped.binary_search_by_key(&generation.successor(), |(generation, _)| *generation);
            read.extend(successor.map(|at| skipped.remove(at)));
        }
        Self(skipped)
    }
}
