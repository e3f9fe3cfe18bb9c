//! The list of expired TTL generations in a read of a sorted set or a list, which the replicas skip.
//!
//! A replica that lacks a generation's expiry row still indexes the survivors under that generation, so it must not skip
//! it. The list therefore names each generation together with a hash of its expiry row's dot.

use crate::data::id::mix64;
use crate::data::object::Object;
use crate::data::row::Generation;

fn fingerprint(rows: &Object, generation: Generation) -> Option<Generation> {
    let dot = rows.expiry(generation)?.dot;
    Some(Generation(mix64(mix64(dot.incarnation.0) ^ dot.counter)))
}

/// Returns the list for the generations that have expired according to `rows`, and for which `is_wanted` holds.
pub(crate) fn encode(rows: &Object, wall_ms: u64, is_wanted: impl Fn(Generation) -> bool) -> Vec<Generation> {
    let expired = rows
        .deadlines()
        .filter(|(generation, at_ms)| at_ms.is_some_and(|at_ms| at_ms <= wall_ms) && is_wanted(*generation));
    expired.flat_map(|(generation, _)| [Some(generation), fingerprint(rows, generation)]).flatten().collect()
}

/// Returns the generations in `list` that a replica with the expiry rows `own` may skip.
pub(crate) fn decode(list: &[Generation], own: &Object) -> Vec<Generation> {
    let mut list = list.to_vec();
    list.sort_unstable();
    let is_listed = |generation| fingerprint(own, generation).is_some_and(|hash| list.binary_search(&hash).is_ok());
    let (mut skipped, mut read): (Vec<_>, Vec<_>) =
        own.deadlines().map(|(generation, _)| generation).partition(|it| is_listed(*it));
    // If this replica's expiry row is outdated, the entries that it takes for survivors may be none.
    while let Some(generation) = read.pop() {
        read.extend(skipped.binary_search(&generation.successor()).map(|at| skipped.remove(at)));
    }
    skipped
}
