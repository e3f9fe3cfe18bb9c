//! Converts between the engine's own types and their *carriers*: the types of earlier releases in which they are sent.
//!
//! The released types cannot gain variants or fields, so newer features travel in values that no earlier release
//! produces. Only this module knows those encodings, apart from the stored rows in `data::provenance`.
//!
//! | Module | Meaning | Travels as |
//! |---|---|---|
//! | `first_reply` | the reply to a write, for its retries | a delta's anchor, a log entry's row, or further operation IDs |

pub(crate) mod first_reply;
