//! Streams: their operations, IDs and rows. `docs/design/streams.md` describes the design.
//!
//! A stream is stored as reserved hash fields (see [`types`](super::types)), in several [`Section`]s.
//!
//! ```text
//! entry: name = 'e' | ms u64 | sequence u64      value = ordinal u64 | (length u32 | field or value)...
//! head:  name = 'h'                              value = last ID | highest deleted ID | entries added u64
//! ```

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::id::{Dot, mix64};
use super::list::End;
use super::object::Object;
use super::op::{Access, Reply};
use super::row::{Register, Row};
use super::section::Section;

/// Returns the sequence part of an automatic ID: a 32-bit tag of the writer, and the low 20 bits of the write's counter.
fn sequence_of(dot: Dot) -> u64 {
    ((mix64(dot.incarnation.0) >> 32) << 20) | (dot.counter & 0xf_ffff)
}

/// The ID of an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StreamId {
    pub ms: u64,
    pub seq: u64,
}

impl StreamId {
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    fn number(self) -> u128 {
        (u128::from(self.ms) << 64) | u128::from(self.seq)
    }

    fn from_number(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, seq: number as u64 }
    }

    pub fn successor(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::from_number)
    }

    pub fn predecessor(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::from_number)
    }

    /// Returns 16 bytes that sort like the IDs.
    pub fn to_bytes(self) -> Bytes {
        Bytes::from_owner(self.number().to_be_bytes())
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self::from_number(u128::from_be_bytes(bytes.try_into().ok()?)))
    }

    /// Parses the form `5-1`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (ms, seq) = std::str::from_utf8(text).ok()?.split_once('-')?;
        Some(Self { ms: ms.parse().ok()?, seq: seq.parse().ok()? })
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.ms, self.seq)
    }
}

/// The ID that an `XADD` asks for: `*`, `ms-*` or `ms-seq`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum NewId {
    Auto,
    InMs(u64),
    Exact(StreamId),
}

impl NewId {
    /// Returns the ID that follows the stream's `last` one. With the `dot` of its write, an automatic ID is one that no other
    /// write chooses. Without, it is the one that Redis chooses.
    pub fn after(self, last: StreamId, wall_ms: u64, dot: Option<Dot>) -> Result<StreamId, StreamError> {
        let lowest = last.successor().ok_or(StreamError::Exhausted)?;
        let id = match self {
            Self::Exact(id) => id,
            Self::InMs(ms) if ms == lowest.ms => lowest,
            Self::InMs(ms) => StreamId { ms, seq: 0 },
            Self::Auto => {
                let plain = lowest.max(StreamId { ms: wall_ms, seq: 0 });
                match dot.map(sequence_of) {
                    Some(seq) if plain.seq <= seq => StreamId { ms: plain.ms, seq },
                    Some(seq) if plain.ms < u64::MAX => StreamId { ms: plain.ms + 1, seq },
                    _ => plain,
                }
            }
        };
        if id > last { Ok(id) } else { Err(StreamError::IdTooSmall) }
    }
}

/// The entries that a trim keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Keep {
    MaxLen(u64),
    MinId(StreamId),
}

/// A removal of the oldest entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Trim {
    pub keep: Keep,
    /// True for `~`: the trim may leave surplus entries.
    pub is_approximate: bool,
    /// The most entries to remove, or 0 for all. An exact trim without a limit fails with `CollectionTooLarge` if one request
    /// cannot remove all. Any other trim removes fewer.
    pub limit: u64,
}

impl Trim {
    /// The most entries that one request of an approximate trim removes by default: the last multiple of 100 within a step's budget.
    pub(crate) const APPROXIMATE_PAGE: u64 = 1_000;
}

/// The entries from `low` to `high`, both included: the `count` IDs that are nearest to the end `from`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Span {
    pub low: StreamId,
    pub high: StreamId,
    pub from: End,
    pub count: u64,
}

impl Span {
    pub const ALL: Self = Self { low: StreamId::MIN, high: StreamId::MAX, from: End::Left, count: u64::MAX };

    /// Returns the rest of this span after its [`StreamOp::Page`] got `reply`, or `None` if nothing remains.
    pub fn rest(self, reply: &Reply) -> Option<Self> {
        let Reply::PairPage { pairs, next: Some(_) } = reply else { return None };
        let last = StreamId::from_bytes(&pairs.last()?.0)?;
        let count = self.count.checked_sub(pairs.len() as u64).filter(|count| *count > 0)?;
        Some(match self.from {
            End::Left => Self { low: last.successor()?, count, ..self },
            End::Right => Self { high: last.predecessor()?, count, ..self },
        })
    }

    /// Returns the name beyond which a read starts, and the last name that it includes.
    pub fn bounds(self) -> (Option<Bytes>, Option<Bytes>) {
        let (after, until, open) = match self.from {
            End::Left => (self.low.predecessor(), self.high, StreamId::MAX),
            End::Right => (self.high.successor(), self.low, StreamId::MIN),
        };
        (after.map(StreamId::to_bytes), (until != open).then(|| until.to_bytes()))
    }
}

/// An operation on a stream's entries or head. It is encoded by position, so a later release may only append variants.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum StreamOp {
    /// Adds an entry, whose fields and values alternate in `fields`. Returns the text of its ID as [`Reply::Value`], or no
    /// value if `if_exists` finds no stream.
    Add { id: NewId, fields: Vec<Bytes>, if_exists: bool, trim: Option<Trim> },
    /// Returns the number of IDs as [`Reply::Integer`].
    Length,
    /// Returns entries as [`Reply::Pairs`], or fails with `CollectionTooLarge`. Decode the reply with [`entries_of`].
    Range(Span),
    /// Like `Range`, but stops after about 1 MiB, and returns [`Reply::PairPage`]. See [`Span::rest`].
    Page(Span),
    /// Removes entries. Returns the number that were present as [`Reply::Integer`].
    Delete { ids: Vec<StreamId> },
    /// Returns the number of removed entries as [`Reply::Integer`].
    Trim(Trim),
    /// Changes the head as `XSETID` does, and returns `Reply::Bool(true)`.
    SetId { last_id: StreamId, entries_added: Option<u64>, max_deleted_id: Option<StreamId> },
    /// Returns `Reply::StreamHead`.
    Head,
    /// Returns `Reply::StreamInfo`.
    Info,
    /// Writes the entries whose IDs the stream lacks, and returns `Reply::Bool(true)`.
    Import { entries: Vec<Entry> },
    /// Raises the head, or creates an empty stream with it. Returns `Reply::Bool(true)`.
    ImportHead(Head),
    /// Removes the head, so that a stream without entries and groups ceases to exist. Returns `Reply::Bool(true)`.
    RemoveHead,
    /// Returns whether the key holds a stream, as [`Reply::Bool`]. It reveals no more than `TYPE`.
    Exists,
}

impl StreamOp {
    /// A removal of entries may also rewrite the head, which has a fixed size.
    pub(crate) fn access(&self) -> Access {
        match self {
            Self::Add { .. } | Self::SetId { .. } | Self::Import { .. } | Self::ImportHead(_) => Access::Write,
            Self::Delete { .. } | Self::Trim(_) | Self::RemoveHead => Access::Remove,
            Self::Length | Self::Range(_) | Self::Page(_) | Self::Head | Self::Info | Self::Exists => Access::Read,
        }
    }
}

/// The reason why a stream refuses an operation. The texts are those of Redis, where it has the error.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StreamError {
    /// The ID of a new entry is not above the stream's last ID.
    #[error("The ID specified in XADD is equal or smaller than the target stream top item")]
    IdTooSmall,
    /// The stream's last ID is the highest possible one.
    #[error("The stream has exhausted the last possible ID, unable to add more items")]
    Exhausted,
    /// The ID of `XSETID` is below that of the last entry.
    #[error("The ID specified in XSETID is smaller than the target stream top item")]
    BelowLastEntry,
    /// The ID of `XSETID` is below that of a deleted entry.
    #[error("The ID specified in XSETID is smaller than current max_deleted_entry_id")]
    BelowDeleted,
    /// `XSETID` counts fewer added entries than the stream has.
    #[error("The entries_added specified in XSETID is smaller than the target stream length")]
    TooFewAdded,
    /// The name of a consumer group or a consumer is too long.
    #[error("the name of a consumer group or a consumer may have at most 1024 bytes")]
    NameTooLong,
}

/// An entry of a stream.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub id: StreamId,
    /// The value of the entry's row.
    pub value: Bytes,
}

impl Entry {
    pub fn new(id: StreamId, ordinal: u64, fields: &[Bytes]) -> Self {
        let mut value = Vec::with_capacity(Self::size(fields));
        value.extend(ordinal.to_be_bytes());
        for part in fields {
            value.extend((part.len() as u32).to_be_bytes());
            value.extend_from_slice(part);
        }
        Self { id, value: value.into() }
    }

    /// Returns the size of the value that stores `fields`.
    pub fn size(fields: &[Bytes]) -> usize {
        8 + fields.iter().map(|part| 4 + part.len()).sum::<usize>()
    }

    /// Returns the number of entries that had ever been added to the stream, including this one, as far as its writer knew.
    pub fn ordinal(&self) -> u64 {
        self.value.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }

    /// Returns the fields and their values, alternating.
    pub fn fields(&self) -> impl Iterator<Item = Bytes> {
        let mut rest = self.value.get(8..).unwrap_or_default();
        std::iter::from_fn(move || {
            let (length, tail) = rest.split_first_chunk::<4>()?;
            let (part, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            rest = tail;
            Some(self.value.slice_ref(part))
        })
    }

    /// Returns the live entries of `object` that have this ID: several if two coordinators have accepted it.
    pub fn all_at(object: &Object, id: StreamId, wall_ms: u64) -> impl Iterator<Item = Self> {
        let written = values(object, &Section::ENTRIES, &id.number().to_be_bytes(), wall_ms);
        written.filter_map(move |register| Some(Self { id, value: register.payload.clone()? }))
    }
}

/// Returns the entries in a reply to [`StreamOp::Range`] or [`StreamOp::Page`].
pub(crate) fn entries_of(reply: &Reply) -> Option<Vec<Entry>> {
    let (Reply::Pairs(pairs) | Reply::PairPage { pairs, .. }) = reply else { return None };
    pairs.iter().map(|(id, value)| Some(Entry { id: StreamId::from_bytes(id)?, value: value.clone() })).collect()
}

/// Returns all live values of one row of a stream. A row has several after concurrent writes.
pub(crate) fn values<'a>(
    object: &'a Object,
    section: &Section,
    name: &[u8],
    wall_ms: u64,
) -> impl Iterator<Item = &'a Register> + use<'a> {
    let written: &[Register] =
        if let Some(Row::Field(written)) = object.rows.get(&section.path(name)) { written } else { &[] };
    written.iter().filter(move |it| it.payload.is_some() && object.shows(it.written(), it.deadline_ms, wall_ms))
}

/// The facts about a stream that outlast its entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    pub last_id: StreamId,
    pub entries_added: u64,
    pub max_deleted_id: StreamId,
}

impl Head {
    /// Returns the head of the stream in `object`, advanced to its `last` entry, or `None` if the stream has neither.
    pub fn of(object: &Object, last: Option<&Entry>, wall_ms: u64) -> Option<Self> {
        let written = values(object, &Section::HEAD, &[], wall_ms);
        let stored = written.filter_map(|it| Self::decode(it.payload.as_deref()?)).reduce(Self::joined);
        let Some(last) = last.filter(|last| stored.is_none_or(|head| head.last_id < last.id)) else { return stored };
        Some(stored.unwrap_or_default().joined(Self {
            last_id: last.id,
            entries_added: last.ordinal(),
            ..Self::default()
        }))
    }

    pub fn joined(self, other: Self) -> Self {
        Self {
            last_id: self.last_id.max(other.last_id),
            entries_added: self.entries_added.max(other.entries_added),
            max_deleted_id: self.max_deleted_id.max(other.max_deleted_id),
        }
    }

    pub fn encode(self) -> Bytes {
        let [last, deleted] = [self.last_id, self.max_deleted_id].map(|id| id.number().to_be_bytes());
        [&last[..], &deleted[..], &self.entries_added.to_be_bytes()[..]].concat().into()
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        let id = |at: usize| StreamId::from_bytes(value.get(at..at + 16)?);
        let entries_added = u64::from_be_bytes(*value.get(32..)?.first_chunk()?);
        Some(Self { last_id: id(0)?, entries_added, max_deleted_id: id(16)? })
    }
}

/// The reply to [`StreamOp::Info`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Info {
    pub head: Head,
    pub length: u64,
    pub groups: u64,
    pub first: Option<Entry>,
    pub last: Option<Entry>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ms: u64, seq: u64) -> StreamId {
        StreamId { ms, seq }
    }

    #[test]
    fn a_new_id_is_the_lowest_that_its_writer_may_take() {
        let dot = Dot { incarnation: crate::data::id::Incarnation(3), counter: 10 };
        let own = sequence_of(dot);
        for (wanted, last, dot, expected) in [
            (NewId::Auto, id(5, 9), None, Ok(id(7, 0))),
            (NewId::Auto, id(8, 9), None, Ok(id(8, 10))),
            (NewId::Auto, id(5, u64::MAX), Some(dot), Ok(id(7, own))),
            (NewId::Auto, id(8, 9), Some(dot), Ok(id(8, own))),
            (NewId::Auto, id(8, own), Some(dot), Ok(id(9, own))),
            (NewId::Auto, id(u64::MAX, u64::MAX - 1), Some(dot), Ok(StreamId::MAX)),
            (NewId::Auto, StreamId::MAX, Some(dot), Err(StreamError::Exhausted)),
            (NewId::InMs(0), StreamId::MIN, Some(dot), Ok(id(0, 1))),
            (NewId::InMs(5), id(5, u64::MAX), None, Err(StreamError::IdTooSmall)),
            (NewId::Exact(id(5, 1)), id(5, 1), None, Err(StreamError::IdTooSmall)),
        ] {
            assert_eq!(wanted.after(last, 7, dot), expected, "{wanted:?} after {last}");
        }
    }

    #[test]
    fn the_rows_are_part_of_the_store_format() {
        let fields = [Bytes::from("f"), Bytes::new()];
        let entry = Entry::new(id(1, 2), 3, &fields);
        let name = Section::ENTRIES.field(&entry.id.to_bytes());
        assert_eq!(&name[..], b"\xff\x00tw\xfe\x9c\xe1te\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02");
        assert_eq!(&entry.value[..], b"\0\0\0\0\0\0\0\x03\0\0\0\x01f\0\0\0\0");
        assert!(entry.ordinal() == 3 && entry.fields().eq(fields));
        let head = Head { last_id: id(1, 2), max_deleted_id: id(3, 4), entries_added: 5 };
        assert_eq!(head.encode(), Bytes::from_iter((1..=5).flat_map(u64::to_be_bytes)));
        assert_eq!(Head::decode(&head.encode()), Some(head));
    }
}
