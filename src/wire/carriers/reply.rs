//! Encodes replies that name a key's types. Sorted sets and HyperLogLogs have no variant in the released `Kind` enum,
//! so a reply that names one is sent as an extended reply (`data::extended`) with one byte per type. So is a stream's reply
//! that no variant of `Reply` fits.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::data::extended::{self, Tag};
use crate::data::op::Reply;
use crate::data::types::Type;
use crate::wire::codec::{self, MESSAGE_BYTES_MAX};

/// Encodes the reply to an operation on a stream. The operation determines the type of `value`.
pub(crate) fn stream_reply<T: Serialize>(value: &T) -> Reply {
    extended::reply(Tag::STREAM, codec::encode_v7(value))
}

/// The inverse of [`stream_reply`].
pub(crate) fn of_stream_reply<T: DeserializeOwned>(reply: &Reply) -> Option<T> {
    let (Tag::STREAM, payload) = extended::reply_payload(reply)? else { return None };
    codec::decode_v7(payload, MESSAGE_BYTES_MAX).ok()
}

impl Type {
    /// Returns the reply to `Op::Kinds` for a key that holds `types`, or to `Op::Kind` if `first_only` is set. The
    /// reply is an extended one only if the released form cannot express it.
    pub(crate) fn reply(mut types: Vec<Type>, first_only: bool) -> Reply {
        if first_only {
            types.truncate(1);
        }
        if types.iter().any(|one| Type::from(one.kind()) != *one) {
            return extended::reply(Tag::TYPED, types.into_iter().map(Type::code).collect());
        }
        let mut kinds = types.into_iter().map(Type::kind);
        if first_only { Reply::Kind(kinds.next()) } else { Reply::Kinds(kinds.collect()) }
    }

    /// Returns the types in a reply to `Op::Kind` (at most one) or `Op::Kinds`, or `None` for any other reply.
    pub(crate) fn of_reply(reply: &Reply) -> Option<Vec<Type>> {
        match (reply, extended::reply_payload(reply)) {
            (Reply::Kind(kind), _) => Some(kind.iter().copied().map(Type::from).collect()),
            (Reply::Kinds(kinds), _) => Some(kinds.iter().copied().map(Type::from).collect()),
            (_, Some((Tag::TYPED, codes))) => codes.iter().copied().map(Type::from_code).collect(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::Kind;

    #[test]
    fn released_types_keep_their_released_replies() {
        assert_eq!(Type::reply(vec![Type::Hash, Type::SortedSet], true), Reply::Kind(Some(Kind::Hash)));
        assert_eq!(Type::reply(vec![], false), Reply::Kinds(vec![]));
        let all: Vec<Type> = Type::CODES.into_iter().map(|(one, _)| one).collect();
        assert_eq!(Type::of_reply(&Type::reply(all.clone(), false)), Some(all));
    }
}
