//! Carries operations and replies that the released [`Op`] and [`Reply`] enums have no variant for.
//!
//! Those enums are public and cannot gain variants. An extended operation therefore travels as an [`Op::SiblingsPut`]
//! whose context no read ever returns, so a node of the first release answers `BADCONTEXT` and writes nothing.
//!
//! ```text
//! operation: value = empty,      context = marker (4 bytes) | tag u8 | access u8 | payload
//! reply:     values = [payload], context = marker (4 bytes) | tag u8
//! ```
//!
//! The tag identifies the kind of payload, which is encoded with `wire::codec`. The access byte (read, remove or write)
//! is only the sender's claim, so the coordinator must check it against the decoded payload before it runs it.

use bytes::Bytes;

use super::op::{Op, Reply};

/// The prefix that marks a sibling context as an extended operation or reply. A real context starts with the byte 1.
const MARKER: [u8; 4] = *b"\xfftwx";

/// Identifies the kind of payload. The numbers are part of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Tag(pub u8);

impl Tag {
    /// An operation on a sorted set, a HyperLogLog, a list or a stream.
    pub const TYPED: Self = Self(1);
    /// A step of a transaction or script (`wire::unit`).
    pub const TRANSACTION: Self = Self(2);
    /// The last step of the deletion of a large collection. It has no payload.
    pub const FINISH_DELETE: Self = Self(3);
    /// The count of a set or hash within one request. The payload is `s` or `h`.
    pub const QUICK_LENGTH: Self = Self(4);
    /// The removal of the entries that precede a flush (`data::flush`).
    pub const FLUSH: Self = Self(5);
    /// A step of a longer command (`data::step`).
    pub const STEP: Self = Self(6);
    /// An operation on a consumer group, or a stream's reply that has several parts.
    pub const STREAM: Self = Self(7);
    /// A removal that may run in steps, or one of those steps (`wire::carriers::step_role`).
    pub const STEP_ROLE: Self = Self(8);
}

/// What an extended operation may do to its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    /// The operation never modifies the key.
    Read = 0,
    /// The operation removes data and never adds any.
    Remove = 1,
    /// The operation may add data.
    Write = 2,
}

/// An extended operation whose payload has not been decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extended<'a> {
    pub tag: Tag,
    pub access: Access,
    pub payload: &'a [u8],
}

impl<'a> Extended<'a> {
    /// Returns the extended operation that `op` carries, or `None` if `op` is an ordinary operation.
    pub fn of(op: &'a Op) -> Option<Self> {
        let Op::SiblingsPut { context: Some(context), .. } = op else { return None };
        let [tag, access, payload @ ..] = context.strip_prefix(&MARKER[..])? else { return None };
        let access = [Access::Read, Access::Remove, Access::Write].into_iter().find(|known| *known as u8 == *access)?;
        Some(Self { tag: Tag(*tag), access, payload })
    }

    /// Encodes this operation as an [`Op::SiblingsPut`] with a reserved context.
    pub fn into_op(self) -> Op {
        self.into_op_with(&[])
    }

    /// Like [`Self::into_op`], and appends `rest` to the payload.
    pub fn into_op_with(self, rest: &[u8]) -> Op {
        let context = [&MARKER[..], &[self.tag.0, self.access as u8][..], self.payload, rest].concat();
        Op::SiblingsPut { value: Bytes::new(), context: Some(context.into()) }
    }
}

/// Returns true if `context` would make an [`Op::SiblingsPut`] an extended operation. A frontend must answer
/// `BadContext` when a user supplies such a context.
pub(crate) fn is_reserved_context(context: &[u8]) -> bool {
    context.starts_with(&MARKER)
}

/// Encodes `tag` and `payload` as a [`Reply::Siblings`] with a reserved context.
pub(crate) fn reply(tag: Tag, payload: Bytes) -> Reply {
    Reply::Siblings { values: vec![payload], context: [&MARKER[..], &[tag.0][..]].concat().into() }
}

/// Returns the tag and the payload that `reply` carries, or `None` if `reply` is an ordinary reply.
pub(crate) fn reply_payload(reply: &Reply) -> Option<(Tag, &Bytes)> {
    let Reply::Siblings { values, context } = reply else { return None };
    match (context.strip_prefix(&MARKER[..])?, &values[..]) {
        ([tag], [payload]) => Some((Tag(*tag), payload)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::mutation::{context_token, parse_context_token};
    use crate::data::op::Key;

    #[test]
    fn an_operation_reports_its_access_and_size() {
        for access in [Access::Read, Access::Remove, Access::Write] {
            let extended = Extended { tag: Tag::TYPED, access, payload: b"payload" };
            let op = extended.into_op();
            assert_eq!(Extended::of(&op), Some(extended));
            assert_eq!((op.is_read(), op.only_removes()), (access == Access::Read, access == Access::Remove));
            assert_eq!(op.payload_bytes(), 7);
        }
    }

    #[test]
    fn extended_contexts_and_sibling_contexts_are_disjoint() {
        let key = Key::new("key");
        let op = Extended { tag: Tag::TRANSACTION, access: Access::Write, payload: b"p" }.into_op();
        let Op::SiblingsPut { context: Some(context), .. } = op else { panic!("the carrier is a SiblingsPut") };
        assert_eq!(&context[..], b"\xfftwx\x02\x02p");
        assert_eq!(parse_context_token(&key, &context), None);
        assert!(is_reserved_context(&context) && !is_reserved_context(&context_token(&key, &[])));
    }

    #[test]
    fn a_reply_round_trips() {
        let payload = Bytes::from("payload");
        assert_eq!(reply_payload(&reply(Tag::TYPED, payload.clone())), Some((Tag::TYPED, &payload)));
        let siblings = Reply::Siblings { values: vec![payload], context: context_token(&Key::new("key"), &[]) };
        assert_eq!(reply_payload(&siblings), None);
    }
}
