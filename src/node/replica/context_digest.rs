//! Digests of causal contexts, with which an owner confirms a read without looking up its rows.
//!
//! Owners with equal causal contexts hold equal live rows. For example, if n1 and n2 have both applied exactly `A1` to
//! `A9`, then n2 would return for any key what n1 has just read, and a lookup on n2 would add nothing.

use super::Replica;
use crate::data::id::Partition;
use crate::node::injected_bugs::InjectedBug;

/// The last digest that was computed for each partition, with the context's version at that time.
#[derive(Default)]
pub(super) struct ContextDigests(Vec<Option<(u64, u128)>>);

impl Replica {
    /// Returns the digest of a partition's causal context, or `None` if that context does not determine the rows: a
    /// full sync or a snapshot may have brought rows ahead of it, or a removal has arrived before its write.
    pub(crate) fn context_digest(&mut self, partition: Partition) -> Option<u128> {
        let at = usize::from(partition.0);
        let state = self.partitions.get(at)?.as_deref()?;
        let may_have_more_rows = (state.unsure || state.novice) && self.planted != InjectedBug::SameWhileUnsure;
        if may_have_more_rows || !state.dead.is_empty() {
            return None;
        }
        let digests = &mut self.context_digests.0;
        digests.resize(self.partitions.len(), None);
        digests[at]
            .take_if(|(version, _)| *version != state.version && self.planted != InjectedBug::StaleContextDigest);
        Some(digests[at].get_or_insert_with(|| (state.version, state.seen.digest_of_intervals())).1)
    }
}
