//! The data types of keys.
//!
//! Sorted sets, HyperLogLogs, lists and streams are stored as hash fields, under names that start with a reserved prefix.
//! Replication, repair, expiry and garbage collection therefore treat them exactly like hashes.
//!
//! ```text
//! field name = RESERVED (7 bytes) | 'z' | member        a member of a sorted set
//! field name = RESERVED (7 bytes) | 'h' | block u8      256 registers of a HyperLogLog
//! field name = RESERVED (7 bytes) | 'l' | ID            an element of a list
//! field name = RESERVED (7 bytes) | 't' | ...           a row of a stream (`section`)
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::op::{Op, Reply};
use super::path::{Component, Path};

/// The start of every field name that clients may not use in a hash. It is not valid UTF-8.
pub(crate) const RESERVED: &[u8] = b"\xff\x00tw\xfe\x9c\xe1";

/// The text of the error for a hash field whose name starts with [`RESERVED`].
pub(crate) const RESERVED_NAME: &str = "hash field names that start with the bytes ff 00 74 77 fe 9c e1 are reserved";

/// The components that hold hashes, sorted sets, HyperLogLogs, lists and streams.
pub(crate) const FIELD_COMPONENTS: &[Component] = &[Component::Field, Component::FieldCounter, Component::FieldRetry];

/// The data type of a key. Concurrent writes can leave one key holding several types; `TYPE` then reports the first in
/// this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Type {
    /// A last-writer-wins string, or a counter.
    String,
    /// A set in which an add wins over a concurrent removal.
    Set,
    /// A map from fields to strings or counters.
    Hash,
    /// A set whose members are ordered by their scores.
    SortedSet,
    /// An estimate of the number of distinct elements.
    HyperLogLog,
    /// A multi-value register, which keeps all concurrently written values.
    Siblings,
    /// A boolean in which enabling wins over a concurrent disabling.
    Flag,
    /// A sequence of elements that are pushed and popped at both ends.
    List,
    /// A log of entries in the order of their IDs, with its consumer groups.
    Stream,
}

impl Type {
    /// Every type, with the byte that identifies it in operations and in reserved field names.
    pub(crate) const CODES: [(Type, u8); 9] = [
        (Type::String, b's'),
        (Type::Set, b'e'),
        (Type::Hash, b'm'),
        (Type::SortedSet, b'z'),
        (Type::HyperLogLog, b'h'),
        (Type::Siblings, b'v'),
        (Type::Flag, b'f'),
        (Type::List, b'l'),
        (Type::Stream, b't'),
    ];

    /// Returns true if the type's data is stored as hash fields, so that only a row's name shows its type.
    pub(crate) fn is_stored_in_fields(self) -> bool {
        matches!(self, Type::Hash | Type::SortedSet | Type::HyperLogLog | Type::List | Type::Stream)
    }

    /// Returns the types in a reply to `Op::Kind` (at most one) or `Op::Kinds`, or `None` for any other reply.
    pub(crate) fn of_reply(reply: &Reply) -> Option<Vec<Type>> {
        match reply {
            Reply::Kind(first) => Some(Vec::from_iter(*first)),
            Reply::Kinds(types) => Some(types.clone()),
            _ => None,
        }
    }

    /// Returns the type's name in lower case, as export files and the command line show it.
    pub fn name(self) -> &'static str {
        match self {
            Type::String => "string",
            Type::Set => "set",
            Type::Hash => "hash",
            Type::SortedSet => "zset",
            Type::HyperLogLog => "hyperloglog",
            Type::Siblings => "siblings",
            Type::Flag => "flag",
            Type::List => "list",
            Type::Stream => "stream",
        }
    }

    pub(crate) fn code(self) -> u8 {
        Self::CODES.into_iter().find(|(known, _)| *known == self).map_or(0, |(_, code)| code)
    }

    /// Returns the type that the row at `path` belongs to, or `None` for an expiry row.
    pub(crate) fn of_path(path: &Path) -> Option<Self> {
        match path.component {
            Component::Deadline => None,
            Component::Register | Component::Counter | Component::Retry => Some(Type::String),
            Component::Flag => Some(Type::Flag),
            Component::Sibling => Some(Type::Siblings),
            Component::Member => Some(Type::Set),
            Component::Field => Some(Self::of_field(&path.member)),
            // The name follows its length.
            Component::FieldCounter | Component::FieldRetry => path.member.get(4..).map(Self::of_field),
        }
    }

    /// Returns the type that stores its data under the field name `field`.
    pub(crate) fn of_field(field: &[u8]) -> Self {
        match field.strip_prefix(RESERVED) {
            Some([b'z', ..]) => Type::SortedSet,
            Some([b'h', ..]) => Type::HyperLogLog,
            Some([b'l', ..]) => Type::List,
            Some([b't', ..]) => Type::Stream,
            _ => Type::Hash,
        }
    }

    /// Returns the reserved field name under which this type stores `name`, a member, a block number or an ID.
    pub(crate) fn field(self, name: &[u8]) -> Bytes {
        [RESERVED, &[self.code()][..], name].concat().into()
    }

    /// Returns the member, block number or ID inside the reserved name `field`; the inverse of [`Type::field`].
    pub(crate) fn entry(self, field: &Bytes) -> Option<Bytes> {
        let is_own = field.strip_prefix(RESERVED)?.first() == Some(&self.code());
        is_own.then(|| field.slice(RESERVED.len() + 1..))
    }
}

/// Returns true if `op` is a hash operation that names a reserved field.
pub(crate) fn names_reserved_field(op: &Op) -> bool {
    match op {
        Op::HashSet { fields, .. } => fields.iter().any(|(field, _)| field.starts_with(RESERVED)),
        Op::HashGet { fields } | Op::HashRemove { fields } => fields.iter().any(|field| field.starts_with(RESERVED)),
        Op::HashIncrement { field, .. } => field.starts_with(RESERVED),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Incarnation;
    use crate::data::row::Generation;

    #[test]
    fn reserved_names_are_part_of_the_store_format() {
        let field = Type::SortedSet.field(b"ann");
        assert_eq!(&field[..], b"\xff\x00tw\xfe\x9c\xe1zann");
        assert_eq!(&Type::HyperLogLog.field(&[63])[..], b"\xff\x00tw\xfe\x9c\xe1h\x3f");
        assert_eq!(Type::SortedSet.entry(&field), Some(Bytes::from("ann")));
        assert_eq!(Type::HyperLogLog.entry(&field), None);
        let tally = Path::tally(Some(&field), Generation(0), Incarnation(1));
        assert_eq!(Type::of_path(&tally), Some(Type::SortedSet));
        assert_eq!(Type::of_path(&Path::new(Component::Field, "zann")), Some(Type::Hash));
    }
}
