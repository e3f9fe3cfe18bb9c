//! The rules of each data type, as pure functions: what an operation reads, replies and writes.
//!
//! The coordinator sees an operation only through [`DataType`] and [`Needs`]. Each data type implements the trait in
//! its own module; `facts`, `generation`, `mutations` and `traces` hold what the types share.
//!
//! A removal removes exactly the entries that were read. An addition supersedes the entries that it read in its own
//! row. If a key has a TTL but no live entries, an addition does not inherit that TTL: it starts a new *TTL
//! generation*, a group of entries that expire together.

mod counter;
pub(crate) mod emptying;
pub(crate) mod events;
pub(crate) mod facts;
mod flag;
mod flush;
pub(crate) mod generation;
pub(crate) mod generation_pool;
pub(crate) mod group;
mod hash;
mod hyperloglog;
pub(crate) mod key;
mod list;
pub(crate) mod mutations;
pub(crate) mod needs;
mod set;
mod siblings;
pub(crate) mod sorted;
mod step;
pub(crate) mod stream;
mod string;
pub(crate) mod traces;
pub(crate) mod walk;

use std::collections::BTreeSet;
use std::ops::Deref;

use crate::data::decimal::Decimal;
use crate::data::mutation::ENTRY_BYTES_MIN;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::operation::Operation;
use crate::data::path::Path;
use crate::node::io::ShardOptions;
use crate::wire::message::{Collection, PAGE_PLACES, Scope};
use facts::{Facts, Found, Reach};
use mutations::Mutations;
use needs::Needs;
use traces::Traces;
use walk::{Walk, WalkLimits};

/// The behaviour of the operations on one data type. An [`Operation`] dereferences to this trait.
pub(crate) trait DataType {
    /// Returns how the coordinator must route, read and replicate the operation.
    fn needs(&self) -> Needs;

    /// Refuses invalid or oversized input when the request is admitted.
    fn check(&self, _options: &ShardOptions) -> Result<(), RequestError> {
        Ok(())
    }

    /// Returns the rows that the operation must read.
    fn scope(&self, reach: Reach) -> Scope;

    /// Returns the part of the key to read next, or `None` if `object` is sufficient. `reach` is the part that was just
    /// read, and `more` is true if the key may have rows beyond it.
    fn further(&self, _reach: Reach, _object: &Object, _more: bool, _wall_ms: u64) -> Option<Reach> {
        None
    }

    /// For an operation on an ordered collection, returns a state machine that reads fewer rows than [`DataType::scope`].
    fn walk(&self, _limits: WalkLimits) -> Option<Walk> {
        None
    }

    /// Returns true if the result depends on the absence of the key, a member or a field from `object`. Only an owner
    /// can establish absence: a fallback node holds just the writes that were handed to it.
    fn relies_on_absence(&self, object: &Object, wall_ms: u64) -> bool {
        self.needs().finds_nothing(object, wall_ms)
    }

    /// Computes the reply to a read.
    fn answer(&self, found: &Found) -> Reply;

    /// Adds the mutations of a write to `out` and returns the reply. A write that has no effect adds none.
    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError>;

    /// Returns the reply to a retry of an applied write, or `None` if the original reply cannot be reconstructed.
    /// A reply that the replicas have kept (`node::replies`) takes precedence.
    fn duplicate_reply(&self, found: &Found, traces: &Traces) -> Option<Reply>;

    /// Plans a write again, after it adopted the wrong expiry of its key. Only the rows in `live` are written: those
    /// from which the original write has not been removed or replaced since.
    fn plan_again(&self, out: &mut Mutations, facts: &Facts, _live: &BTreeSet<Path>) -> Result<Reply, RequestError> {
        self.plan(out, facts)
    }

    /// Returns the reply that an addition (such as `INCR` or `SADD`) gives on an empty key, or `None` if its reply does
    /// not show whether the key was empty.
    fn reply_if_empty(&self) -> Option<Reply> {
        None
    }

    /// Returns the amount of an increment, which is subtracted again if the increment must move to another expiry.
    fn amount(&self) -> Option<Decimal> {
        None
    }
}

impl<'a> Deref for Operation<'a> {
    type Target = dyn DataType + 'a;

    fn deref(&self) -> &Self::Target {
        match self {
            Operation::Key(op) => op,
            Operation::String(op) => op,
            Operation::Counter(op) => op,
            Operation::Set(op) => op,
            Operation::Hash(op) => op,
            Operation::Sorted(op) => *op,
            Operation::HyperLogLog(op) => *op,
            Operation::List(op) => *op,
            Operation::Stream(op) => *op,
            Operation::Group(op) => *op,
            Operation::Siblings(op) => op,
            Operation::Flag(op) => op,
            Operation::Flush(op) => *op,
            Operation::Step(op) => *op,
        }
    }
}

/// Refuses a request if the largest of its values, members or fields, whose lengths are `sizes`, exceeds the limit.
pub(crate) fn check_sizes(sizes: impl IntoIterator<Item = usize>, options: &ShardOptions) -> Result<(), RequestError> {
    let (size, limit) = (sizes.into_iter().max().unwrap_or(0) as u64, options.value_size_max);
    if size > limit { Err(RequestError::ValueTooLarge { size, limit }) } else { Ok(()) }
}

/// Refuses a write if its `entries` are more than one delta can hold, whatever their sizes. It examines no further entry, so
/// the refusal costs no more for a longer request.
pub(crate) fn check_count(mut entries: impl Iterator, message_bytes_max: usize) -> Result<(), RequestError> {
    let bytes = message_bytes_max / 2;
    let most = (bytes / ENTRY_BYTES_MIN).max(1);
    let may_exceed = entries.size_hint().1.is_none_or(|count| count > most);
    if may_exceed && entries.nth(most).is_some() {
        return Err(RequestError::CollectionTooLarge { entries: most as u64, bytes: bytes as u64 });
    }
    Ok(())
}

fn page(of: Collection, from: u64, limit: u32) -> Scope {
    Scope::Page { of, from, upto: None, limit: limit.clamp(1, PAGE_PLACES) }
}

/// Returns the items without duplicates, in order of first occurrence.
fn distinct<'a, T: Ord + 'a>(items: impl IntoIterator<Item = &'a T>) -> impl Iterator<Item = &'a T> {
    let mut met = BTreeSet::new();
    items.into_iter().filter(move |one| met.insert(*one))
}
