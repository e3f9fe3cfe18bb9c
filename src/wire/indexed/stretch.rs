//! Reads of a list or a stream in order.
//!
//! The replica replies with the key's expiry rows, the rows of the elements in the [`Stretch`], and an [`Outline`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::expired::Expired;
use crate::data::context::Context;
use crate::data::id::Dot;
use crate::data::list::End;
use crate::data::path::{Component, Path};
use crate::data::section::Section;
use crate::wire::message::Scope;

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
    pub expired: Expired,
    /// Asks the replica for its changes to the list that this causal context lacks.
    pub since: Option<Context>,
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
    pub fn scope(&self) -> Scope {
        Scope::Stretch(Box::new(self.clone()))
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
