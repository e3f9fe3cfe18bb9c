//! The carriers that `scope`, `stretch`, `group` and `holdings` share: a reserved name for a read, and a row that describes its reply.

use bytes::Bytes;

use crate::data::id::{Dot, Incarnation};
use crate::data::row::{Generation, Row, Sibling};
use crate::data::types::RESERVED;
use crate::wire::message::Scope;

/// Returns the scope that carries an encoded read. `code` identifies the read's type.
pub(super) fn to_scope(code: &[u8], encoded: &[u8]) -> Scope {
    Scope::Fields(vec![[RESERVED, code, encoded].concat().into()])
}

/// Returns the encoded read in `scope`, if it has one of the type `code`.
pub(super) fn from_scope<'a>(code: &[u8], scope: &'a Scope) -> Option<&'a [u8]> {
    let Scope::Fields(fields) = scope else { return None };
    let [name] = &fields[..] else { return None };
    name.strip_prefix(RESERVED)?.strip_prefix(code)
}

/// Returns the row that carries the encoded description of a reply. It is never stored.
pub(super) fn to_row(payload: Bytes) -> Row {
    let dot = Dot { incarnation: Incarnation(0), counter: 0 };
    Row::Sibling(Sibling { dot, life: Generation(0), payload })
}

/// Returns the encoded description in a row from [`to_row`].
pub(super) fn from_row(row: &Row) -> Option<&[u8]> {
    let Row::Sibling(sibling) = row else { return None };
    Some(&sibling.payload[..])
}
