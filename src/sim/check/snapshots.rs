//! Checks that a snapshot's causal context describes its rows: every dot in a row of any chunk is in the context sent
//! with the first chunk. The receiver would otherwise hold writes that anti-entropy never spreads or removes.

use std::collections::BTreeMap;

use crate::data::context::Context;
use crate::data::row::Row;
use crate::node::replica::snapshot::Head;
use crate::storage::{Pairs, Space, StoreError};
use crate::wire::codec;
use crate::wire::snapshot::Chunk;

/// The causal context of each snapshot that has more than one chunk, by its sender and its ID.
#[derive(Default)]
pub(crate) struct Snapshots(BTreeMap<(usize, u64), Context>);

impl Snapshots {
    /// Checks a chunk that node `at` is sending.
    pub(crate) fn sent(&mut self, at: usize, chunk: &Chunk) -> Result<(), String> {
        let seen = match (&chunk.head, &chunk.from) {
            (Some(head), _) => Head::decode(head).map(|head| head.seen),
            (None, from) => from.as_ref().and_then(|from| self.0.get(&(at, from.snapshot))).cloned(),
        };
        let Some(seen) = seen else { return Ok(()) };
        let checked = Pairs::visit(&chunk.pairs, &mut |space, key, value| {
            let row = codec::decode::<Row>(value, 1 << 20).ok().filter(|_| space == Space::Rows);
            match row.iter().flat_map(Row::dots).find(|dot| !seen.contains(*dot)) {
                Some(dot) => Err(StoreError::Invalid { what: format!("{key:?} has {dot:?}, which {seen:?} lacks") }),
                None => Ok(()),
            }
        });
        self.0.extend(chunk.next.as_ref().map(|next| ((at, next.snapshot), seen)));
        checked.map_err(|error| format!("node {at} sends a snapshot whose context does not describe it: {error}"))
    }
}
