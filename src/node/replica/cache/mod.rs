//! The in-memory structures with which a replica avoids reading its store.
//!
//! `lookup` finds a key's row kinds and single rows. It relies on `type_filter`, which proves that a key is a plain string,
//! on `kind_index`, which knows the kinds of the other keys, and on the `object_cache`. That cache holds a `small_object`
//! whole, in the `packed` encoding.
//!
//! `counts` keeps the sizes of large collections, and `recent_ops` the latest operation IDs. `unshared_increments` sends IDs
//! along with a counter's total, and `announced_increments` keeps them at the recipient.

pub(super) mod announced_increments;
pub(crate) mod counts;
pub(super) mod kind_index;
pub(super) mod lookup;
pub mod object_cache;
pub mod packed;
pub mod recent_ops;
pub(super) mod small_object;
pub(super) mod type_filter;
pub(crate) mod unshared_increments;
