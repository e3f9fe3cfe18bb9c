//! Public wrappers for the rules in `node::types`, each of which takes an [`Op`]. A request is planned in `write::build`.

use crate::data::mutation::Mutation;
use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply, RequestError};
use crate::data::path::Component;
use crate::node::replica::DotAllocator;
use crate::node::types::facts::Found;
pub use crate::node::types::facts::{Facts, Reach};
pub use crate::node::types::generation::{TargetGeneration, basis, beside};
pub use crate::node::types::key::{hides_some, kind};
use crate::node::types::mutations::Mutations;
use crate::node::types::needs::{Handling, Needs};
pub use crate::node::types::traces::Traces;
use crate::wire::message::Scope;

pub(crate) fn needs(op: &Op) -> Needs {
    op.operation().needs()
}

/// Returns the rows that an operation must read.
pub fn scope(op: &Op, reach: Reach) -> Scope {
    op.operation().scope(reach)
}

/// Returns the part of the key to read after `reach`, or `None` if `object` is sufficient. `more` is true if the key
/// may have rows beyond `reach`.
pub fn further(op: &Op, reach: Reach, object: &Object, more: bool, wall_ms: u64) -> Option<Reach> {
    op.operation().further(reach, object, more, wall_ms)
}

/// Computes the reply to a read. For a page of a collection, `next` is the cursor of the next page.
pub fn answer(op: &Op, key: &Key, object: &Object, next: Option<u64>, wall_ms: u64) -> Reply {
    op.operation().answer(&Found { next, ..Found::whole(key, object, wall_ms) })
}

/// Computes the mutations and the reply of a write. The list is empty if the write has no effect.
pub fn plan(op: &Op, facts: &Facts, mint: &mut DotAllocator) -> Result<(Vec<Mutation>, Reply), RequestError> {
    let mut out = Mutations::new(mint);
    op.operation().plan(&mut out, facts).map(|reply| (out.list, reply))
}

/// Returns the reply to a retry of an applied write, or `None` if the original reply cannot be reconstructed.
pub fn repeated(op: &Op, key: &Key, object: &Object, wall_ms: u64, traces: &Traces) -> Option<Reply> {
    op.operation().duplicate_reply(&Found::whole(key, object, wall_ms), traces)
}

/// Returns `WrongType` if the key has live rows of another data type and none of the operation's own. `mine` is true if
/// the key has live rows of the operation's type.
pub fn check_kind(op: &Op, mine: bool, others: &Object, wall_ms: u64) -> Result<(), RequestError> {
    needs(op).check_type(mine, others, wall_ms)
}

/// Returns true if a write must first read the key at its read level.
pub fn needs_pre_read(op: &Op) -> bool {
    needs(op).has_pre_read()
}

/// Returns true for a `SET` whose result depends on whether the key holds a value of any type.
pub fn judges_kinds(op: &Op) -> bool {
    matches!(needs(op).handling, Handling::Replaces { tests_existence: true, .. })
}

/// Returns true for a `SET` whose effect does not depend on the previous string value.
pub fn is_blind(op: &Op) -> bool {
    needs(op).replaces() && !needs_pre_read(op)
}

/// Returns the row kinds of a key that an operation works on; `None` means all kinds.
pub fn own_components(op: &Op) -> Option<&'static [Component]> {
    needs(op).rows.components()
}
