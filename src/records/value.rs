//! The whole value of one key, and its conversion to and from export records.

use bytes::Bytes;

use super::ndjson::{Item, Part};
use super::ndjson_types::Stored;
use super::record::{ListPart, Record};
use crate::data::hyperloglog::Sketch;
use crate::data::sorted::{MEMBER_BYTES_MAX, Scored};
use crate::data::stream_group::NAME_BYTES_MAX;
use crate::node::stream_copy::Piece;

/// The value of a key that holds one type, without its expiry.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Value {
    String(Bytes),
    Set(Vec<Bytes>),
    Hash(Vec<(Bytes, Bytes)>),
    SortedSet(Vec<Scored>),
    /// The elements, and their IDs in the key from which they were read. A record has no IDs.
    List {
        elements: Vec<Bytes>,
        ids: Vec<Bytes>,
    },
    Stream(Vec<Piece>),
    HyperLogLog(Sketch),
    Siblings(Vec<Bytes>),
    /// A flag that is on.
    Flag,
}

impl Value {
    /// Returns true for a collection without entries, which no key can hold.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Set(items) | Self::Siblings(items) | Self::List { elements: items, .. } => items.is_empty(),
            Self::Hash(pairs) => pairs.is_empty(),
            Self::SortedSet(members) => members.is_empty(),
            Self::Stream(pieces) => pieces.is_empty(),
            Self::String(_) | Self::HyperLogLog(_) | Self::Flag => false,
        }
    }

    /// Returns the number of bytes in the value's strings, members, fields and entries. Its records are no smaller.
    pub fn content_bytes(&self) -> usize {
        let of_piece = |piece: &Piece| -> usize {
            match piece {
                Piece::Entries(entries) => entries.iter().flat_map(|it| it.fields()).map(|part| part.len()).sum(),
                Piece::Group(group) => group.pending.iter().map(|it| it.consumer.len()).sum(),
                Piece::Head(_) => 0,
            }
        };
        match self {
            Self::String(string) => string.len(),
            Self::Set(items) | Self::Siblings(items) | Self::List { elements: items, .. } => {
                items.iter().map(Bytes::len).sum()
            }
            Self::Hash(pairs) => pairs.iter().map(|(field, value)| field.len() + value.len()).sum(),
            Self::SortedSet(members) => members.iter().map(|(member, _)| member.len()).sum(),
            Self::Stream(pieces) => pieces.iter().map(of_piece).sum(),
            Self::HyperLogLog(_) | Self::Flag => 0,
        }
    }

    /// Returns the value's records, which have an empty key and no expiry. Only a stream has several.
    pub(super) fn into_records(self) -> Vec<Record> {
        let record =
            |parts: Vec<Part>| Record::from(Item { key: Bytes::new(), parts, mixes: false, expire_at_ms: None });
        let part = match self {
            Self::String(string) => Part::String(string),
            Self::Set(members) => Part::Set(members),
            Self::Hash(pairs) => Part::Hash(pairs),
            Self::SortedSet(members) => Part::sorted_set(members),
            Self::HyperLogLog(sketch) => Part::hyperloglog(&sketch),
            Self::Siblings(values) => Part::Siblings(values),
            Self::Flag => Part::Flag(true),
            Self::List { elements, .. } => {
                return vec![Record { list: Some(ListPart { elements, offset: Some(0) }), ..record(Vec::new()) }];
            }
            Self::Stream(pieces) => {
                return pieces.into_iter().map(|piece| Record { stream: Some(piece), ..record(Vec::new()) }).collect();
            }
        };
        vec![record(vec![part])]
    }

    /// Returns true if no name or member exceeds its limit. Otherwise a write would fail after the old value was deleted.
    fn is_storable(&self) -> bool {
        let has_short_names = |piece: &Piece| {
            let Piece::Group(group) = piece else { return true };
            let consumers =
                group.consumers.iter().map(|it| &it.name).chain(group.pending.iter().map(|it| &it.consumer));
            consumers.chain([&group.name]).all(|name| name.len() <= NAME_BYTES_MAX)
        };
        match self {
            Self::SortedSet(members) => members.iter().all(|(member, _)| member.len() <= MEMBER_BYTES_MAX),
            Self::Stream(pieces) => pieces.iter().all(has_short_names),
            _ => true,
        }
    }

    /// Reverses [`Self::into_records`]. Returns `None` unless the records hold exactly one value. It stops at the first
    /// record that is missing or wrong, because a short line can take far more memory once it is parsed.
    pub(super) fn from_records(records: impl Iterator<Item = Option<Record>>) -> Option<Self> {
        let mut records = records.map(|record| record.filter(|it| !it.item.mixes && it.item.parts.len() <= 1));
        let Record { mut item, list, stream, .. } = records.next()??;
        if let Some(head @ Piece::Head(_)) = stream {
            let pieces = [Some(head)].into_iter().chain(records.map(|record| record?.stream));
            return pieces.collect::<Option<Vec<Piece>>>().map(Self::Stream).filter(Self::is_storable);
        } else if records.next().is_some() {
            return None;
        }
        let value = match item.parts.pop() {
            None => Self::List { elements: list?.elements, ids: Vec::new() },
            Some(Part::String(string)) => Self::String(string),
            Some(Part::Set(members)) => Self::Set(members),
            Some(Part::Hash(pairs)) => match Stored::of(&pairs) {
                Some(Stored::SortedSet(members)) => Self::SortedSet(members),
                Some(Stored::HyperLogLog(sketch)) => Self::HyperLogLog(sketch),
                None => Self::Hash(pairs),
            },
            Some(Part::Siblings(values)) => Self::Siblings(values),
            Some(Part::Flag(true)) => Self::Flag,
            Some(Part::Flag(false) | Part::Counter(_)) => return None,
        };
        (!value.is_empty() && value.is_storable()).then_some(value)
    }
}
