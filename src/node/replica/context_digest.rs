//! Digests of causal contexts, with which an owner confirms a read without looking up its rows.
//!
//! Owners with equal causal contexts hold equal live rows. For example, if n1 and n2 have both applied exactly `A1` to
//! `A9`, then n2 would return for any key what n1 has just read, and a lookup on n2 would add nothing.

use std::sync::Arc;

use super::Replica;
use crate::data::context::Context;
use crate::data::id::Partition;
use crate::node::injected_bugs::InjectedBug;

/// The last digest that was computed for each partition.
#[derive(Default)]
pub(super) struct ContextDigests(Vec<Option<Digested>>);

#[derive(Clone)]
struct Digested {
    version: u64,
    digest: u64,
    /// A copy of the context, once a round has needed one.
    copy: Option<Arc<Context>>,
}

impl Replica {
    /// Returns true if the partition's context shows every write that this replica has acknowledged, and no row is ahead of it.
    pub(crate) fn may_vouch(&self, partition: Partition) -> bool {
        let is_careless = self.planted == InjectedBug::SameWhileUnsure;
        self.loaded(partition).is_some_and(|state| !(state.novice || state.tail_lost || state.unsure) || is_careless)
            && !self.is_replaying(partition)
    }

    /// Returns the digest of a partition's causal context, or `None` if that context does not determine the rows: a
    /// full sync or a snapshot may have brought rows ahead of it, or a removal has arrived before its write.
    pub(crate) fn context_digest(&mut self, partition: Partition) -> Option<u64> {
        self.digested(partition).map(|(digested, _)| digested.digest)
    }

    /// Like [`Replica::context_digest`], with a copy of the context that is shared until the partition's next write.
    pub(crate) fn context_snapshot(&mut self, partition: Partition) -> Option<(u64, Arc<Context>)> {
        let (digested, seen) = self.digested(partition)?;
        Some((digested.digest, digested.copy.get_or_insert_with(|| Arc::new(seen.clone())).clone()))
    }

    fn digested(&mut self, partition: Partition) -> Option<(&mut Digested, &Context)> {
        let at = usize::from(partition.0);
        let state = self.partitions.get(at)?.as_deref()?;
        let may_have_more_rows = (state.unsure || state.novice) && self.planted != InjectedBug::SameWhileUnsure;
        if may_have_more_rows || !state.dead.is_empty() {
            return None;
        }
        let digests = &mut self.context_digests.0;
        digests.resize(self.partitions.len(), None);
        digests[at].take_if(|last| last.version != state.version && self.planted != InjectedBug::StaleContextDigest);
        let digest = || Digested { version: state.version, digest: state.seen.digest() as u64, copy: None };
        Some((digests[at].get_or_insert_with(digest), &state.seen))
    }
}
