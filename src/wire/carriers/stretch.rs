//! Reads of a list or a stream in order, carried in the released [`Scope`] and [`Row`] types like those of a sorted set (`scope`).
//!
//! A [`Stretch`] travels as a [`Scope::Fields`] with one reserved name. The replica replies with the key's expiry rows,
//! the rows of the elements, and a row that holds an [`Outline`] and is never stored.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::indexed_read;
use crate::data::context::Context;
use crate::data::id::Dot;
use crate::data::list::End;
use crate::data::path::{Component, Path};
use crate::data::row::{Generation, Row};
use crate::data::section::Section;
use crate::data::types::RESERVED;
use crate::wire::codec::{self, MESSAGE_BYTES_MAX};
use crate::wire::message::Scope;

/// The byte after [`RESERVED`] in the name that carries a stretch, and in the name of the outline's row.
const STRETCH: &[u8] = b"x";
/// The same for a stretch of a stream, which its [`Part`] follows.
const WITH_PART: &[u8] = b"y";

/// The consecutive elements of a list that one read asks for.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Stretch {
    pub from: End,
    /// The stretch starts beyond this ID.
    pub after: Option<Bytes>,
    /// The maximum number of elements.
    pub limit: u32,
    /// True if the elements are only counted, so that the reply holds none of their rows.
    pub counts_only: bool,
    /// The TTL generations that the coordinator considers expired. Replicas use this list instead of their clocks.
    pub expired: Vec<Generation>,
    /// Asks the replica for its changes to the list that this causal context lacks.
    pub since: Option<Context>,
    #[serde(skip)]
    pub part: Part,
}

/// The additions to a [`Stretch`] of a stream. A list has the default.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The rows that count as the elements.
    pub section: Section,
    /// The stretch ends with this ID.
    pub until: Option<Bytes>,
    /// Further fields to read, sorted.
    pub names: Vec<Bytes>,
}

impl Part {
    pub fn is_named(&self, path: &Path) -> bool {
        path.component == Component::Field && self.names.binary_search(&path.member).is_ok()
    }
}

impl Stretch {
    /// Decodes the read of a list that is encoded in `scope`. Returns `None` for any other scope.
    pub fn of(scope: &Scope) -> Option<Self> {
        if let Some(both) = indexed_read::from_scope(WITH_PART, scope) {
            let (stretch, part): (Self, Part) = codec::decode_v7(both, MESSAGE_BYTES_MAX).ok()?;
            return Some(Self { part, ..stretch });
        }
        codec::decode_v7(indexed_read::from_scope(STRETCH, scope)?, MESSAGE_BYTES_MAX).ok()
    }

    pub fn scope(&self) -> Scope {
        let (code, encoded) = match self.part.section == Section::LIST {
            true => (STRETCH, codec::encode_v7(self)),
            false => (WITH_PART, codec::encode_v7(&(self, &self.part))),
        };
        indexed_read::to_scope(code, &encoded)
    }

    /// Returns true if `id` is in the stretch and not beyond `end`, the ID at which a reply stopped.
    pub fn contains(&self, id: &[u8], end: Option<&Bytes>) -> bool {
        self.after.as_ref().is_none_or(|after| self.from.precedes(after, id))
            && end.or(self.part.until.as_ref()).is_none_or(|end| !self.from.precedes(end, id))
    }
}

/// One mutation's effect on one element.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Change {
    pub dot: Dot,
    pub id: Bytes,
    /// 1 for a new element, -1 for a removed one, and 0 for a replaced value.
    pub growth: i8,
}

impl Change {
    pub fn new(dot: Dot, id: Bytes, puts: bool, removes: &[Dot]) -> Self {
        Self { dot, id, growth: i8::from(puts) - i8::from(!removes.is_empty()) }
    }
}

/// A replica's description of its whole list, and of its reply to a [`Stretch`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Outline {
    pub length: u64,
    /// A hash of the dots of all elements.
    pub digest: u64,
    /// The number of elements in the stretch.
    pub count: u64,
    /// The reply covers the list up to and including this ID; `None` if it reaches the other end.
    pub end: Option<Bytes>,
    /// The answer to [`Stretch::since`], unless the log cannot give it cheaply. The reply has these elements' rows too.
    pub changes: Option<Vec<Change>>,
}

impl Outline {
    fn path() -> Path {
        static NAME: LazyLock<Vec<u8>> = LazyLock::new(|| [RESERVED, STRETCH].concat());
        Path::new(Component::Sibling, Bytes::from_static(NAME.as_slice()))
    }

    /// Returns the row that carries this outline in a reply.
    pub fn row(&self) -> (Path, Row) {
        (Self::path(), indexed_read::to_row(codec::encode_v7(self)))
    }

    /// Returns the outline among the rows of a reply, if there is one.
    pub fn of(rows: &BTreeMap<Path, Row>) -> Option<Self> {
        codec::decode_v7(indexed_read::from_row(rows.get(&Self::path())?)?, MESSAGE_BYTES_MAX).ok()
    }
}
