//! The reads of a consumer group that no stretch can express.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation};
use crate::data::stream::StreamId;
use crate::wire::message::Scope;

/// The entries that a group has passed. This type is also part of the store format.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub dots: Context,
    pub start: StreamId,
}

impl Cursor {
    pub fn is_new(&self, dot: Dot, id: StreamId) -> bool {
        id > self.start && !self.dots.contains(dot)
    }
}

/// Asks for the rows of a group and a consumer, and either for the rows of `ids` or for new entries.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Lookup {
    pub group: Bytes,
    pub consumer: Option<Bytes>,
    /// The IDs whose entries and pending entries are read.
    pub ids: Vec<StreamId>,
    /// The most new entries to list.
    pub limit: u64,
    /// Decides which entries are new. By default, the replica takes it from its own row of the group.
    pub cursor: Option<Cursor>,
}

impl Lookup {
    pub fn scope(&self) -> Scope {
        Scope::Lookup(Box::new(self.clone()))
    }
}

/// A replica's description of its reply to a [`Lookup`].
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The replica's causal context at the moment of the read.
    pub seen: Context,
    /// The writers that have entries in the stream.
    pub writers: Vec<Incarnation>,
    /// The reply covers this many of the lookup's IDs.
    pub answered: u64,
    /// The cursor by which the replica has listed new entries, if it has.
    pub cursor: Option<Cursor>,
    /// The first unlisted entry of each writer that has one.
    pub next: Vec<(Dot, StreamId)>,
    /// The number of entries that were listed, or passed over because of their IDs.
    pub examined: u64,
}

impl Report {
    /// Returns true if `dot` precedes its writer's first unlisted entry.
    pub fn reaches(&self, dot: Dot) -> bool {
        self.next.iter().all(|(next, _)| next.incarnation != dot.incarnation || dot < *next)
    }

    /// Ends the listing of each writer before the earliest of its entries in `unlisted`.
    pub fn end_before(&mut self, unlisted: impl IntoIterator<Item = (Dot, StreamId)>) {
        self.next.extend(unlisted);
        self.next.sort_unstable();
        self.next.dedup_by_key(|(dot, _)| dot.incarnation);
    }

    /// Describes the part that two replies both cover.
    pub fn joined(mut self, other: Self) -> Self {
        self.seen.join(&other.seen);
        self.writers.extend(other.writers);
        self.end_before(other.next);
        let cursor = other.cursor.filter(|cursor| self.cursor.as_ref() == Some(cursor));
        Self {
            cursor,
            answered: self.answered.min(other.answered),
            examined: self.examined.max(other.examined),
            ..self
        }
    }
}
