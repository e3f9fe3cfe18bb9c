//! The row that describes the reply to an indexed read.

use bytes::Bytes;

use crate::data::id::{Dot, Incarnation};
use crate::data::row::{Generation, Row, Sibling};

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
