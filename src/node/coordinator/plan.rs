//! Applies the rules in `node::types` to an [`Op`] and a whole key. A request is planned in `write::build`.

use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply};
use crate::node::types::facts::Found;
pub use crate::node::types::key::kind;
use crate::node::types::needs::Needs;

pub(crate) fn needs(op: &Op) -> Needs {
    op.operation().needs()
}

/// Computes the reply to a read. For a page of a collection, `next` is the cursor of the next page.
pub fn answer(op: &Op, key: &Key, object: &Object, next: Option<u64>, wall_ms: u64) -> Reply {
    op.operation().answer(&Found { next, ..Found::whole(key, object, wall_ms) })
}

/// Returns true if a write must first read the key at its read level.
pub fn needs_pre_read(op: &Op) -> bool {
    needs(op).has_pre_read()
}
