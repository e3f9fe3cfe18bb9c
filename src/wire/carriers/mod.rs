//! Converts between the engine's own types and their *carriers*: the types of earlier releases in which they are sent.
//!
//! The released types cannot gain variants or fields, so newer features travel in values that no earlier release
//! produces. Only this module knows those encodings, apart from the stored rows in `data::provenance`.
//!
//! | Module | Meaning | Travels as |
//! |---|---|---|
//! | `scope` | a range of a sorted set, and its summary | a reserved name in `Scope::Fields`, and a sibling row |
//! | `stretch` | a part of a list or a stream, and its outline | the same |
//! | `expired` | the expiry rows by which those two reads skip entries | further TTL generations in their lists |
//! | `group` | the new or pending entries of a consumer group, and their report | a reserved name in `Scope::Fields`, and a sibling row |
//! | `holdings` | the pending entries of a group by consumer | the same |
//! | `abridged` | a read without the key's garbage | a reserved digest in `Body::Read` |
//! | `first_reply` | the reply to a write, for its retries | a delta's anchor, a log entry's row, or further operation IDs |
//! | `resets` | the increments that an owner has reset | further incarnations in `PlacementReport::seen` |
//! | `scan` | the namespace of a key scan | the top bytes of the limit |
//! | `scan` | a result of the change feed | the only key of a `ScanPage` |
//! | `probe` | a probe of a peer's health | `Body::AskTallied` without operation IDs |

pub(crate) mod abridged;
pub(crate) mod expired;
pub(crate) mod first_reply;
pub(crate) mod group;
pub(crate) mod holdings;
mod indexed_read;
pub(crate) mod probe;
mod resets;
pub(crate) mod scan;
pub(crate) mod scope;
pub(crate) mod stretch;

/// Returns true if `scope` carries a read through an index, instead of naming its rows.
pub(crate) fn is_indexed(scope: &super::message::Scope) -> bool {
    scope::Window::of(scope).is_some()
        || stretch::Stretch::of(scope).is_some()
        || group::Lookup::of(scope).is_some()
        || holdings::Survey::of(scope).is_some()
}
