//! Checks that a snapshot's causal context describes its rows: every dot in a row of any chunk is in the context sent
//! with the first chunk. The receiver would otherwise hold writes that anti-entropy never spreads or removes.
//! The context has no dot that was applied after the snapshot was requested, because the rows would lack that write.

use std::collections::BTreeMap;

use crate::data::context::Context;
use crate::data::row::Row;
use crate::node::replica::sync::snapshot::Head;
use crate::storage::{Pairs, Space, StoreError};
use crate::wire::codec;
use crate::wire::message::Ticket;
use crate::wire::snapshot::Chunk;

#[derive(Default)]
pub(crate) struct Snapshots {
    /// The causal context of each snapshot that has more than one chunk, by its sender and its ID.
    open: BTreeMap<(usize, u64), Context>,
    /// The sender's causal context at the requests for a first chunk, by the sender and the transfer's ticket.
    asked: BTreeMap<(usize, Ticket), Context>,
}

impl Snapshots {
    /// Records that node `at`, whose causal context is `seen`, is asked for a first chunk.
    pub(crate) fn asked(&mut self, at: usize, ticket: Ticket, seen: &Context) {
        self.asked.entry((at, ticket)).or_default().join(seen);
    }

    /// Checks a chunk that node `at` is sending.
    pub(crate) fn sent(&mut self, at: usize, ticket: Ticket, chunk: &Chunk) -> Result<(), String> {
        let seen = match (&chunk.head, &chunk.from) {
            (Some(head), _) => Head::decode(head).map(|head| head.seen),
            (None, from) => from.as_ref().and_then(|from| self.open.get(&(at, from.snapshot))).cloned(),
        };
        let Some(seen) = seen else { return Ok(()) };
        if let Some(asked) = self.asked.get(&(at, ticket)).filter(|asked| !asked.covers(&seen)) {
            return Err(format!("node {at} took a snapshot at {asked:?}, and sends it with the context {seen:?}"));
        }
        let checked = Pairs::visit(&chunk.pairs, &mut |space, key, value| {
            let row = codec::decode::<Row>(value, 1 << 20).ok().filter(|_| space == Space::Rows);
            match row.iter().flat_map(Row::dots).find(|dot| !seen.contains(*dot)) {
                Some(dot) => Err(StoreError::Invalid { what: format!("{key:?} has {dot:?}, which {seen:?} lacks") }),
                None => Ok(()),
            }
        });
        self.open.extend(chunk.next.as_ref().map(|next| ((at, next.snapshot), seen)));
        checked.map_err(|error| format!("node {at} sends a snapshot whose context does not describe it: {error}"))
    }
}
