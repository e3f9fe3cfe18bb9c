//! The inputs that the coordinator passes to the rules of a data type.

use super::generation::TargetGeneration;
use crate::data::id::OpId;
use crate::data::mutation::Entry;
use crate::data::object::Object;
use crate::data::op::Key;
use crate::node::injected_bugs::InjectedBug;

/// The part of a key that a request reads next. A random pick from a large set reads only one range of the set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Reach {
    /// Read the key's first rows, which may be all of them.
    #[default]
    Beginning,
    /// Read a range of the set that starts at a random position, for `SPOP` or `SRANDMEMBER`.
    Somewhere,
    /// Wrap around to the start of the set, because the random range for `SPOP` or `SRANDMEMBER` reached its end. Read
    /// the members of up to `places` more distinct member hashes.
    Around {
        places: u32,
    },
    Whole,
    /// Read all rows except set members and hash fields, for deleting a key that has too many of those.
    Rest,
}

/// The result of a read phase, from which a reply is computed.
pub(crate) struct Found<'a> {
    pub key: &'a Key,
    /// The key's rows within the operation's scope, merged from the replicas that were read.
    pub object: &'a Object,
    /// The cursor of the next page, if the operation read one page of a collection and more follow.
    pub next: Option<u64>,
    /// The number of entries that a walk has only counted, and that are therefore not in `object`.
    pub skipped: u64,
    pub wall_ms: u64,
}

impl<'a> Found<'a> {
    /// Describes a read that returned all of the operation's rows.
    pub fn whole(key: &'a Key, object: &'a Object, wall_ms: u64) -> Self {
        Self { key, object, next: None, skipped: 0, wall_ms }
    }
}

/// The inputs for planning one write.
pub struct Facts<'a> {
    pub key: &'a Key,
    /// The key's rows within the operation's scope, merged from the replicas that were read.
    pub object: &'a Object,
    /// The key's rows of the data types that the operation does not work on: all of them for `SET`, which replaces
    /// them, otherwise at most the first few.
    pub others: &'a Object,
    /// The live entry whose expiry the write adopts, if that entry is not in `object`; of several, the last to expire.
    /// Set only if `object` has no live entry and the key has a pending TTL.
    pub beside: Option<&'a Entry>,
    /// The TTL generation (the part of a key's history that shares one expiry) to write to. Set only when a write is
    /// repeated because it first went to the wrong one.
    pub joins: Option<TargetGeneration>,
    /// True if the coordinator is an owner of the key.
    pub owner: bool,
    /// True if the coordinator may have missed a TTL on the value that a `SET` replaces, or the value that a `DEL` deletes.
    pub lags: bool,
    /// True if only the key's first rows were read and the key may have more.
    pub is_short: bool,
    /// The cursor of the next page, if the operation read one page of a set or hash and more follow.
    pub next: Option<u64>,
    /// True if the write may coexist with values of other data types under the same key.
    pub mixes: bool,
    pub wall_ms: u64,
    pub siblings_max: u64,
    pub op_id: Option<OpId>,
    /// True if the request was never sent before with this operation ID, so it cannot be a retry.
    pub fresh: bool,
    /// True if no attempt of this increment can have been added to another node's counter total. Even a retry can then
    /// go into this node's total, without a separate row for deduplication.
    pub counts_alone: bool,
    /// True if the coordinator's rows contain all of its own earlier increments, so it may add this increment to their
    /// stored sum.
    pub counts_on: bool,
    /// The bug that the simulator has injected, if any.
    pub planted: InjectedBug,
}

impl Facts<'_> {
    pub(super) fn found(&self) -> Found<'_> {
        Found { next: self.next, ..Found::whole(self.key, self.object, self.wall_ms) }
    }
}
