//! The hash that tells the retries of a write from other writes under its operation ID.
//!
//! Stored replies contain the hash, so the bytes that it covers are part of the store format. A command of several steps relies on
//! it to follow the branch of its first attempt (`api::resp::retry`). For example, an `SMOVE` that has found no member stores a
//! placeholder, and its retry must not take the placeholder's reply for that of an addition.

use bytes::Bytes;
use serde::Serialize;

use crate::data::id::hash64;
use crate::data::op::{Access, Op, Request};
use crate::data::types::Type;
use crate::wire::codec;

/// Returns the fingerprint of `request`. `if_equal` is the argument of `SET ... IFEQ`.
pub(super) fn of(request: &Request, if_equal: Option<&Bytes>) -> u64 {
    hash64(&codec::encode(&(&request.key, hashed_form(request.op.common_to_attempts()), if_equal)))
}

/// Returns the operation that the hash covers in place of `op`. The variants after `Op::DeleteRest` have no number in the store format.
fn hashed_form(op: Op) -> Op {
    let access = op.access();
    match &op {
        Op::Sorted(inner) => tagged(1, access, Some(Type::SortedSet), inner),
        Op::HyperLogLog(inner) => tagged(1, access, Some(Type::HyperLogLog), inner),
        Op::List(inner) => tagged(1, access, Some(Type::List), inner),
        Op::Stream(inner) => tagged(1, access, Some(Type::Stream), inner),
        Op::Flush(inner) => tagged(5, access, None, inner),
        Op::Step(inner) => tagged(6, access, None, inner),
        Op::Group(inner) => tagged(7, access, Some(Type::Stream), inner),
        _ => op,
    }
}

/// Encodes `inner` as a sibling context that no read returns: `ff 74 77 78 | tag | access | type code, if any | 6 | inner`.
fn tagged(tag: u8, access: Access, of: Option<Type>, inner: &impl Serialize) -> Op {
    let access = match access {
        Access::Read => 0,
        Access::Remove => 1,
        Access::Write => 2,
    };
    let context =
        [&b"\xfftwx"[..], &[tag, access], of.map(Type::code).as_slice(), &codec::encode_after(6, inner)].concat();
    Op::SiblingsPut { value: Bytes::new(), context: Some(context.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::stream::{StreamId, StreamOp};
    use crate::data::stream_group::{GroupAction, GroupOp};

    /// `make test-upgrade` checks the hashes themselves against the replies that a release has stored.
    #[test]
    fn the_hashed_bytes_keep_their_encoding() {
        let hashed = |op: Op| hex::encode(codec::encode(&hashed_form(op)));
        assert_eq!(hashed(Op::Delete), "0505");
        assert_eq!(hashed(Op::SetAdd { members: vec!["m".into()] }), "050c01016d");
        assert_eq!(
            hashed(StreamOp::Delete { ids: vec![StreamId { ms: 1, seq: 2 }] }.into()),
            "051b00010cff7477780101740604010102"
        );
        assert_eq!(
            hashed(GroupOp { group: "g".into(), action: GroupAction::Destroy }.into()),
            "051b00010bff74777807017406016702"
        );
    }
}
