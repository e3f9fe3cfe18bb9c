//! Decodes the replies that earlier releases have stored, so that a retry across the upgrade gets its first reply.
//!
//! Such a reply starts with the byte 5. It may lie in a row, the record of an operation ID, a delta, a hint or a serial vote, and
//! it expires with its operation ID. The types and texts in this file are those of the earlier releases, and must not change.

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::contexts::ListedContext;
use crate::data::context::Context;
use crate::data::decimal::Decimal;
use crate::data::failure::Invalid;
use crate::data::op::{Reply, Request, RequestError};
use crate::data::path::key_hash;
use crate::data::stream::StreamError;
use crate::data::stream_group::GroupReply;
use crate::data::types::Type;
use crate::node::replies::{ReplyRow, StoredReply, reserved_key};
use crate::ring::slot::slot;
use crate::wire::codec;
use crate::wire::serial::Place;

/// Decodes the reply of an earlier release, and the `T` that follows it.
pub(crate) fn decode_with<T: DeserializeOwned>(value: &[u8]) -> Option<(StoredReply, T)> {
    let (OldStoredReply { result, unchanged, place }, rest) = codec::decode(value, codec::MESSAGE_BYTES_MAX).ok()?;
    let result = result.map(OldReply::convert).map_err(OldError::convert);
    let place = place.map(|(position, time_ms)| Place { position, time_ms });
    Some((StoredReply { result, unchanged, place }, rest))
}

/// Decodes the reply that a serial write of an earlier release has carried, and the causal context that may follow it.
pub(crate) fn decode_serial(value: &[u8]) -> Option<(StoredReply, Option<Context>)> {
    decode_with::<Option<ListedContext>>(value).map(|(reply, context)| (reply, context.map(Context::from)))
}

/// Returns the row in which a cluster of version 7 has stored the reply to `request`.
pub(crate) fn row_of_version_7(Request { key, op_id, .. }: &Request) -> Option<ReplyRow> {
    let key = reserved_key(slot(&key.bytes), &[&(*op_id)?.0, &key_hash(key).to_be_bytes()]);
    Some(ReplyRow { key, fingerprint: None })
}

#[derive(Deserialize)]
struct OldStoredReply {
    result: Result<OldReply, OldError>,
    unchanged: bool,
    place: Option<(u64, u64)>,
}

#[derive(Deserialize)]
enum OldKind {
    String,
    Set,
    Hash,
    Siblings,
    Flag,
}

#[derive(Deserialize)]
enum OldReply {
    Bool(bool),
    Integer(i64),
    Decimal(Decimal),
    Value(Option<Bytes>),
    Old { written: bool, value: Option<Bytes> },
    Values(Vec<Option<Bytes>>),
    Members(Vec<Bytes>),
    Bools(Vec<bool>),
    Pairs(Vec<(Bytes, Bytes)>),
    MemberPage { members: Vec<Bytes>, next: Option<u64> },
    PairPage { pairs: Vec<(Bytes, Bytes)>, next: Option<u64> },
    Siblings { values: Vec<Bytes>, context: Bytes },
    Kind(Option<OldKind>),
    Kinds(Vec<OldKind>),
    Deadline(Option<Option<u64>>),
}

#[derive(Deserialize)]
enum OldError {
    WrongType,
    NotInteger,
    NotFloat,
    HashNotInteger,
    HashNotFloat,
    Overflow,
    KeyTooLarge { size: u64, limit: u64 },
    ValueTooLarge { size: u64, limit: u64 },
    TooManySiblings { count: u64, limit: u64 },
    CollectionTooLarge { entries: u64, bytes: u64 },
    BadContext,
    BadConsistency(String),
    OpIdExpired { window_ms: u64 },
    Unavailable { needed: u8, reachable: u8, missing: Vec<String> },
    Timeout { needed: u8, got: u8, missing: Vec<String>, mutation: bool },
    Overloaded(String),
    StoreFailed { node: String, cause: String, mutation: bool },
    ClockAhead { bound_ms: u64 },
    Disconnected { node: String, mutation: bool },
    Stopping { node: String },
    OutOfService { node: String, why: String },
    Protocol(String),
    FaultRefused(String),
}

impl OldKind {
    fn convert(self) -> Type {
        match self {
            Self::String => Type::String,
            Self::Set => Type::Set,
            Self::Hash => Type::Hash,
            Self::Siblings => Type::Siblings,
            Self::Flag => Type::Flag,
        }
    }
}

impl OldReply {
    fn convert(self) -> Reply {
        match self {
            Self::Bool(value) => Reply::Bool(value),
            Self::Integer(number) => Reply::Integer(number),
            Self::Decimal(number) => Reply::Decimal(number),
            Self::Value(value) => Reply::Value(value),
            Self::Old { written, value } => Reply::Old { written, value },
            Self::Values(values) => Reply::Values(values),
            Self::Members(members) => Reply::Members(members),
            Self::Bools(values) => Reply::Bools(values),
            Self::Pairs(pairs) => Reply::Pairs(pairs),
            Self::MemberPage { members, next } => Reply::MemberPage { members, next },
            Self::PairPage { pairs, next } => Reply::PairPage { pairs, next },
            Self::Siblings { values, context } => {
                group_reply_in(&values, &context).map_or(Reply::Siblings { values, context }, Reply::from)
            }
            Self::Kind(kind) => Reply::Kind(kind.map(OldKind::convert)),
            Self::Kinds(kinds) => Reply::Kinds(kinds.into_iter().map(OldKind::convert).collect()),
            Self::Deadline(at_ms) => Reply::Deadline(at_ms),
        }
    }
}

/// Returns the reply of a consumer group, which an earlier release has stored as the only sibling under a reserved context. No other
/// write had such a reply.
fn group_reply_in(values: &[Bytes], context: &[u8]) -> Option<GroupReply> {
    let ([encoded], b"\xfftwx\x07") = (values, context) else { return None };
    codec::decode_revised(encoded, codec::MESSAGE_BYTES_MAX).ok()
}

impl OldError {
    fn convert(self) -> RequestError {
        use RequestError as E;
        match self {
            Self::WrongType => E::WrongType,
            Self::NotInteger => E::NotInteger,
            Self::NotFloat => E::NotFloat,
            Self::HashNotInteger => E::HashNotInteger,
            Self::HashNotFloat => E::HashNotFloat,
            Self::Overflow => E::Overflow,
            Self::KeyTooLarge { size, limit } => E::KeyTooLarge { size, limit },
            Self::ValueTooLarge { size, limit } => E::ValueTooLarge { size, limit },
            Self::TooManySiblings { count, limit } => E::TooManySiblings { count, limit },
            Self::CollectionTooLarge { entries, bytes } => E::CollectionTooLarge { entries, bytes },
            Self::BadContext => E::BadContext,
            Self::BadConsistency(text) => rejection_in(&text).unwrap_or(E::BadConsistency(text)),
            Self::OpIdExpired { window_ms } => E::OpIdExpired { window_ms },
            Self::Unavailable { needed, reachable, missing } => E::Unavailable { needed, reachable, missing },
            Self::Timeout { needed, got, missing, mutation } => {
                loss_in(&missing).unwrap_or(E::Timeout { needed, got, missing, mutation })
            }
            // A stored reply is final, so no retry is steered by the cause of its overload.
            Self::Overloaded(text) => E::overloaded(text),
            Self::StoreFailed { node, cause, mutation } => E::StoreFailed { node, cause, mutation },
            Self::ClockAhead { bound_ms } => E::ClockAhead { bound_ms },
            Self::Disconnected { node, mutation } => E::Disconnected { node, mutation },
            Self::Stopping { node } => E::Stopping { node },
            Self::OutOfService { node, why } => E::OutOfService { node, why },
            Self::Protocol(text) => E::Protocol(text),
            Self::FaultRefused(text) => E::FaultRefused(text),
        }
    }
}

/// Returns the error that an earlier release has stored as a timeout, with a text in place of the missing nodes.
fn loss_in(missing: &[String]) -> Option<RequestError> {
    let [text] = missing else { return None };
    Some(match text.as_str() {
        "the reply to the first attempt" => RequestError::ReplyLost,
        "the list of the entries that the first attempt removed" => RequestError::RemovalsLost,
        "the list of the entries that the first attempt changed" => RequestError::ChangesLost,
        "the outcome of an earlier attempt at an owner that does not answer" => RequestError::AttemptUnknown,
        _ => return None,
    })
}

/// Returns the denial or the mistake that an earlier release has stored as the text of `BadConsistency`.
fn rejection_in(text: &str) -> Option<RequestError> {
    if let Some(reason) = text.strip_prefix("NOPERM ") {
        return Some(RequestError::Denied(reason.into()));
    }
    if let Some(numbers) = text.strip_prefix("the member has ") {
        let (size, limit) = numbers.split_once(" bytes; a sorted set allows at most ")?;
        return Some(Invalid::MemberTooLarge { size: size.parse().ok()?, limit: limit.parse().ok()? }.into());
    }
    MISTAKES.into_iter().find(|(_, known)| *known == text).map(|(mistake, _)| mistake.into())
}

/// The mistakes that a write can have, with their texts.
const MISTAKES: [(Invalid, &str); 14] = [
    (Invalid::Namespace, "DB index is out of range: use 0 to 15"),
    (Invalid::ReservedField, "hash field names that start with the bytes ff 00 74 77 fe 9c e1 are reserved"),
    (Invalid::Malformed, "the operation is malformed"),
    (Invalid::NanScore, "resulting score is not a number (NaN)"),
    (Invalid::NoSuchKey, "no such key"),
    (Invalid::IndexOutOfRange, "index out of range"),
    (Invalid::NoPlace, "too many insertions have split this gap of the list; COPY the list to renumber its elements"),
    (
        Invalid::IdReused,
        "the operation ID belongs to a different write, so this one was not executed: make a new ID for each write",
    ),
    (
        Invalid::Stream(StreamError::IdTooSmall),
        "The ID specified in XADD is equal or smaller than the target stream top item",
    ),
    (
        Invalid::Stream(StreamError::Exhausted),
        "The stream has exhausted the last possible ID, unable to add more items",
    ),
    (
        Invalid::Stream(StreamError::BelowLastEntry),
        "The ID specified in XSETID is smaller than the target stream top item",
    ),
    (
        Invalid::Stream(StreamError::BelowDeleted),
        "The ID specified in XSETID is smaller than current max_deleted_entry_id",
    ),
    (
        Invalid::Stream(StreamError::TooFewAdded),
        "The entries_added specified in XSETID is smaller than the target stream length",
    ),
    (
        Invalid::Stream(StreamError::NameTooLong),
        "the name of a consumer group or a consumer may have at most 1024 bytes",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::NodeId;
    use crate::data::stream::{Entry, StreamId};
    use crate::data::stream_group::{GroupAction, GroupOp};
    use crate::node::io::ShardOptions;

    fn decode<T: DeserializeOwned>(hex: &str) -> T {
        codec::decode(&hex::decode(hex).unwrap(), usize::MAX).expect(hex)
    }

    /// Returns the result in a stored error whose encoding is `before`, then `text`, then `after`.
    fn stored_error(before: &[u8], text: &str, after: &[u8]) -> Result<Reply, RequestError> {
        let value = [&[5, 1][..], before, &[text.len() as u8], text.as_bytes(), after, &[1, 0]].concat();
        StoredReply::decode(&value, None).expect(text).result
    }

    #[test]
    fn every_earlier_reply_decodes() {
        let (one, two) = (|| Bytes::from_static(&[1]), || Bytes::from_static(&[2]));
        let decimal = codec::decode(&hex::decode("05fe010020c65abc8ed70a00000000000000").unwrap(), usize::MAX).unwrap();
        for (hex, reply) in [
            ("050001", Reply::Bool(true)),
            ("0501fd0100000000020000", Reply::Integer(-1_099_511_627_777)),
            ("0502fe010020c65abc8ed70a00000000000000", Reply::Decimal(decimal)),
            ("0503010101", Reply::Value(Some(one()))),
            ("050401010101", Reply::Old { written: true, value: Some(one()) }),
            ("050501010101", Reply::Values(vec![Some(one())])),
            ("0506010101", Reply::Members(vec![one()])),
            ("05070101", Reply::Bools(vec![true])),
            ("05080101010102", Reply::Pairs(vec![(one(), two())])),
            ("05090101010102", Reply::MemberPage { members: vec![one()], next: Some(2) }),
            ("050a01010101020103", Reply::PairPage { pairs: vec![(one(), two())], next: Some(3) }),
            ("050b0101010102", Reply::Siblings { values: vec![one()], context: two() }),
            ("050c0100", Reply::Kind(Some(Type::String))),
            ("050d050001020304", Reply::Kinds(vec![Type::String, Type::Set, Type::Hash, Type::Siblings, Type::Flag])),
            ("050e010101", Reply::Deadline(Some(Some(1)))),
        ] {
            assert_eq!(decode::<OldReply>(hex).convert(), reply);
        }
    }

    /// The samples also pin the encoding of `GroupReply`, which stored replies contain.
    #[test]
    fn a_groups_reply_that_was_stored_as_a_sibling_gets_its_variant() {
        let (id, group) = (StreamId { ms: 1, seq: 2 }, Bytes::from("g"));
        let entries = vec![Entry { id, value: "v".into() }];
        let rest = Box::new(GroupOp { group, action: GroupAction::Destroy });
        for (encoded, reply) in [
            (&[7, 0][..], GroupReply::NoStream),
            (&[7, 1], GroupReply::NoGroup),
            (&[7, 2, 9], GroupReply::Count(9)),
            (&[7, 3, 9, 1, b'g', 2], GroupReply::Partial { count: 9, rest }),
            (
                &[7, 4, 1, 1, 2, 1, b'v', 1, 1, 2, 1, 2, 1],
                GroupReply::Delivered { entries, deleted: vec![id], next: id, is_new_consumer: true },
            ),
        ] {
            let value = [&[5, 0, 11, 1, encoded.len() as u8][..], encoded, b"\x05\xfftwx\x07", &[0, 0]].concat();
            assert_eq!(StoredReply::decode(&value, None).map(|stored| stored.result), Some(Ok(reply.into())));
        }
    }

    #[test]
    fn every_earlier_error_decodes() {
        use RequestError as E;
        let (node, missing) = (|| "s1".to_owned(), || vec!["s3".to_owned()]);
        for (hex, error) in [
            ("0500", E::WrongType),
            ("0501", E::NotInteger),
            ("0502", E::NotFloat),
            ("0503", E::HashNotInteger),
            ("0504", E::HashNotFloat),
            ("0505", E::Overflow),
            ("05060102", E::KeyTooLarge { size: 1, limit: 2 }),
            ("05070102", E::ValueTooLarge { size: 1, limit: 2 }),
            ("05080102", E::TooManySiblings { count: 1, limit: 2 }),
            ("05090102", E::CollectionTooLarge { entries: 1, bytes: 2 }),
            ("050a", E::BadContext),
            ("050b027331", E::BadConsistency("s1".into())),
            ("050c01", E::OpIdExpired { window_ms: 1 }),
            ("050d010201027333", E::Unavailable { needed: 1, reachable: 2, missing: missing() }),
            ("050e01020102733301", E::Timeout { needed: 1, got: 2, missing: missing(), mutation: true }),
            ("050f027331", E::overloaded("s1")),
            ("051002733102733201", E::StoreFailed { node: node(), cause: "s2".into(), mutation: true }),
            ("051101", E::ClockAhead { bound_ms: 1 }),
            ("051202733101", E::Disconnected { node: node(), mutation: true }),
            ("0513027331", E::Stopping { node: node() }),
            ("0514027331027332", E::OutOfService { node: node(), why: "s2".into() }),
            ("0515027331", E::Protocol("s1".into())),
            ("0516027331", E::FaultRefused("s1".into())),
        ] {
            assert_eq!(decode::<OldError>(hex).convert(), error);
        }
    }

    #[test]
    fn a_cause_that_was_stored_as_a_text_gets_its_variant() {
        let rejection = |text: &str| stored_error(&[11], text, &[]);
        assert_eq!(rejection("index out of range"), Err(Invalid::IndexOutOfRange.into()));
        let too_large = Invalid::MemberTooLarge { size: 3, limit: 2 };
        assert_eq!(rejection("the member has 3 bytes; a sorted set allows at most 2"), Err(too_large.into()));
        assert_eq!(rejection("NOPERM no access"), Err(RequestError::Denied("no access".into())));
        for (mistake, text) in MISTAKES {
            assert_eq!((rejection(text), mistake.to_string()), (Err(mistake.into()), text.to_owned()));
        }
        let lost = stored_error(&[14, 0, 0, 1], "the reply to the first attempt", &[1]);
        assert_eq!(lost, Err(RequestError::ReplyLost));
    }

    #[test]
    fn only_a_retry_of_the_same_write_gets_an_earlier_reply() {
        // The reply, `unchanged`, the place, the fingerprint 9, and one popped element.
        const POP: &[u8] = &[5, 0, 6, 1, 1, b'a', 0, 1, 3, 4, 9, 1, 11, 12, 0];
        let (result, place) = (Ok(Reply::Members(vec!["a".into()])), Some(Place { position: 3, time_ms: 4 }));
        let reply = StoredReply { result, unchanged: false, place };
        for (length, fingerprint) in [(10, None), (11, Some(9)), (POP.len(), Some(9))] {
            assert_eq!(StoredReply::decode(&POP[..length], fingerprint).as_ref(), Some(&reply), "{length}");
        }
        assert_eq!(StoredReply::decode_whole(POP).map(|(.., popped)| popped.len()), Some(1));
        let serial = [&POP[..10], &[0]].concat();
        assert_eq!(decode_serial(&serial), Some((reply.clone(), None)));
        // This context has no version vector, and lists the dot 9 of the incarnation 8.
        let dot = crate::data::id::Dot { incarnation: crate::data::id::Incarnation(8), counter: 9 };
        let unchecked = [&POP[..10], &[1, 0, 1, 8, 9]].concat();
        assert_eq!(decode_serial(&unchecked), Some((reply.clone(), Some(Context::from_iter([dot])))));

        let current = reply.encode(Some(9), &ShardOptions::new(NodeId(1)));
        assert_eq!(StoredReply::decode(&current, Some(9)), Some(reply));
        for value in [POP, &current] {
            let refusal = StoredReply::decode(value, Some(8)).map(|refusal| refusal.result);
            assert_eq!(refusal, Some(Err(Invalid::IdReused.into())));
        }
    }
}
