//! What an operation requires of its coordinator. The coordinator computes this once, when it admits the request.

use crate::data::consistency::Level;
use crate::data::object::Object;
use crate::data::op::{Access, RequestError};
use crate::data::path::{Component, Path};
use crate::data::types::{FIELD_COMPONENTS, Type};

/// The properties of an operation that decide how the coordinator routes, reads and replicates it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Needs {
    pub rows: OwnRows,
    pub access: Access,
    pub pre_read: PreRead,
    pub placement: Placement,
    pub handling: Handling,
}

/// The rows of a key that an operation works on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OwnRows {
    All,
    Of(Type),
    /// The rows of all data types that are stored as hash fields.
    Fields,
}

/// The reason why a write first reads its key at the request's read level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PreRead {
    /// The operation is a read, or a write that needs only the coordinator's own copy.
    None,
    /// The write must see the entries that it removes or supersedes, but it commutes with other writes.
    Observes,
    /// The write's effect depends on the stored value, so such writes should run in sequence at the first owner.
    Conditional,
}

/// How a write finds the TTL generation (the part of a key's history that shares one expiry) for its entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Placement {
    /// The write stays in the generation that it chose, or adds no entry.
    Fixed,
    /// The coordinator chooses the generation from known rows, and moves the write if it missed a TTL or a deletion.
    Relocatable,
    /// The generation is chosen from a read at the request's read level, not from local rows. The write is never moved.
    FromPreRead,
}

/// The treatment that an operation gets beyond the ordinary read and write paths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Handling {
    Ordinary,
    /// The reply is the key's text, which the object cache may hold.
    ReturnsText,
    /// The reply is the number of a collection's entries, which the replica may keep.
    Counts,
    /// The operation continues a scan of a collection, even if the key has gained another data type meanwhile.
    ContinuesScan,
    /// The read must not return an entry without the earlier ones, which only the coordinator of the additions has for certain.
    ReadsInOrder,
    /// The write replaces the key's value of any data type.
    Replaces {
        /// True if the write fails with `WrongType` when the key holds only other data types.
        checks_type: bool,
        /// True if the result depends on whether the key holds a value of any data type.
        tests_existence: bool,
        /// True if the write also removes the entries of other data types that the owners report afterwards.
        removes_reported: bool,
    },
    /// The write adds to a counter.
    Increments,
    /// The write removes all rows of the key, which may be too many for one request.
    DeletesAll,
    /// The write is never repeated with a later timestamp, which could remove a newer value or revive a popped element.
    KeepsTimestamp,
    /// The reply is the only copy of the entries that the write removes or delivers, so it is stored whenever a retry is
    /// possible. The write keeps its timestamp too.
    HandsOut,
    /// The write changes the key's expiry. If `stores_rows` is set, the coordinator also stores the rows that it read
    /// from other replicas, so that its next addition to the key expires with them.
    SetsExpiry {
        stores_rows: bool,
    },
    /// The reply lists the write's dots, so it must be recomputed if the write is moved to another expiry.
    ReturnsDots,
}

impl Needs {
    pub fn read(rows: OwnRows) -> Self {
        Self { access: Access::Read, ..Self::write(rows, PreRead::None) }
    }

    pub fn write(rows: OwnRows, pre_read: PreRead) -> Self {
        Self { rows, access: Access::Write, pre_read, placement: Placement::Fixed, handling: Handling::Ordinary }
    }

    pub fn removal(rows: OwnRows, pre_read: PreRead) -> Self {
        Self { access: Access::Remove, ..Self::write(rows, pre_read) }
    }

    /// Returns the needs of a write like `SADD`: it reads only the local rows, and is moved if it got the wrong expiry.
    pub fn addition(rows: OwnRows) -> Self {
        Self { placement: Placement::Relocatable, ..Self::write(rows, PreRead::None) }
    }

    /// Returns the needs of a read of one page of a collection, or of its removal. `from` is the page's cursor.
    pub fn page(rows: OwnRows, from: u64, remove: bool) -> Self {
        let needs = if remove { Self::removal(rows, PreRead::Observes) } else { Self::read(rows) };
        if from > 0 { needs.with(Handling::ContinuesScan) } else { needs }
    }

    pub fn with(self, handling: Handling) -> Self {
        Self { handling, ..self }
    }

    pub fn is_read(self) -> bool {
        self.access == Access::Read
    }

    pub fn has_pre_read(self) -> bool {
        self.pre_read != PreRead::None
    }

    /// Returns true if the write only removes entries that it has read. Turning a flag off does, like `SREM`.
    pub fn removes_observed(self) -> bool {
        self.access == Access::Remove || self.pre_read == PreRead::Observes && self.rows == OwnRows::Of(Type::Flag)
    }

    pub fn is_conditional(self) -> bool {
        self.pre_read == PreRead::Conditional
    }

    pub fn is_relocatable(self) -> bool {
        self.placement == Placement::Relocatable
    }

    /// Returns true if the write replaces the key's value of any data type, as `SET` does.
    pub fn replaces(self) -> bool {
        matches!(self.handling, Handling::Replaces { .. })
    }

    /// Returns true for a write that needs no stored value, and loses to any with a later timestamp, as `SET` and `HSET` do.
    pub fn is_last_writer_wins(self) -> bool {
        let sets_fields = self.handling == Handling::Ordinary && self.rows == OwnRows::Of(Type::Hash);
        self.access == Access::Write && !self.has_pre_read() && (self.replaces() || sets_fields)
    }

    /// Returns true if the write can remove entries without leaving a row that names them.
    pub fn may_remove_unnamed(self) -> bool {
        self.access == Access::Remove
            || self.has_pre_read()
            || self.replaces()
            || self.handling == Handling::ReturnsDots
    }

    /// Returns true if two attempts of the request that know nothing of each other act as one. Two pops can take different
    /// elements, and two pushes can choose different places.
    pub fn may_run_twice(self) -> bool {
        self.is_read() || !self.is_conditional() && self.rows != OwnRows::Of(Type::List)
    }

    /// Returns true for a removal without a condition, such as `DEL` or `ZREM`.
    pub fn is_plain_removal(self) -> bool {
        self.access == Access::Remove && self.pre_read == PreRead::Observes
    }

    /// Returns true if the request should go to the key's first reachable owner, even from another owner. With one
    /// coordinator, conditional writes run in sequence, only one client is told that it removed an entry, and
    /// increments with client-chosen IDs all go into one counter total. `is_unmarked` is true if the client marks no attempt
    /// as its first, so any may be a retry (`Attempt::Unmarked`).
    pub fn prefers_first_owner(self, is_unmarked: bool) -> bool {
        self.is_conditional() || self.is_plain_removal() || is_unmarked && self.handling == Handling::Increments
    }

    /// Returns true if a read at `level` goes to the first owner. The other levels have chosen speed over order.
    pub fn reads_at_first_owner(self, level: Level) -> bool {
        self.handling == Handling::ReadsInOrder && !matches!(level, Level::Count(1) | Level::LocalQuorum)
    }

    /// Returns true if the write could take an entry, or an ID, that a write in the middle of its read phases has selected.
    pub fn competes_for_entries(self) -> bool {
        self.is_conditional() && (self.access == Access::Remove || self.rows == OwnRows::Of(Type::Stream))
    }

    /// Returns true if an owner tries to confirm its copy even after that has recently failed. This pays for a
    /// count, and for a conditional write to a collection, which may need several read phases to select its entries.
    pub fn seeks_confirmation(self) -> bool {
        let selects = matches!(self.rows, OwnRows::Of(Type::List | Type::SortedSet | Type::Set | Type::Stream));
        self.handling == Handling::Counts || self.is_conditional() && selects
    }

    /// Returns true if the result depends on the stored rows, and `object` has no live row that the operation works on.
    pub fn finds_nothing(self, object: &Object, wall_ms: u64) -> bool {
        (self.is_read() || self.has_pre_read()) && !self.rows.has_live(object, wall_ms)
    }

    /// Returns `WrongType` if `others` has a live row of another data type, unless `mine` reports that the key has live
    /// rows of the operation's own type too.
    pub fn check_type(self, mine: bool, others: &Object, wall_ms: u64) -> Result<(), RequestError> {
        let is_exempt =
            matches!(self.handling, Handling::ContinuesScan | Handling::Replaces { checks_type: false, .. });
        if mine || is_exempt || !self.rows.has_foreign(others, wall_ms) { Ok(()) } else { Err(RequestError::WrongType) }
    }
}

impl OwnRows {
    /// Returns the kinds of these rows; `None` means all kinds.
    pub fn components(self) -> Option<&'static [Component]> {
        let own = match self {
            OwnRows::All => return None,
            OwnRows::Of(own) => own,
            OwnRows::Fields => Type::Hash,
        };
        Some(match own {
            Type::String => &[Component::Register, Component::Counter, Component::Retry],
            Type::Set => &[Component::Member],
            Type::Hash | Type::SortedSet | Type::HyperLogLog | Type::List | Type::Stream => FIELD_COMPONENTS,
            Type::Siblings => &[Component::Sibling],
            Type::Flag => &[Component::Flag],
        })
    }

    /// Returns true if other data types use the same kinds of rows, so that only a row's name shows its type.
    pub fn shares_fields(self) -> bool {
        matches!(self, OwnRows::Of(own) if own.is_stored_in_fields())
    }

    /// Returns true if a command of several steps can decline although it finds such rows, as `COPY` and `SMOVE` do.
    #[inline]
    pub fn may_decline_command(self) -> bool {
        matches!(self, OwnRows::All | OwnRows::Of(Type::Set))
    }

    /// Returns true if these rows are the hash fields without a reserved name.
    pub fn are_unreserved_fields(self) -> bool {
        self == OwnRows::Of(Type::Hash)
    }

    /// Returns true if the value that a write returns is the name of its new row, as for `XADD`.
    pub fn are_named_in_replies(self) -> bool {
        self == OwnRows::Of(Type::Stream)
    }

    /// Returns true if the score index lists these rows.
    pub fn are_scored(self) -> bool {
        self == OwnRows::Of(Type::SortedSet)
    }

    fn contains(self, path: &Path) -> bool {
        match self {
            OwnRows::All => true,
            OwnRows::Of(own) => Type::of_path(path) == Some(own),
            OwnRows::Fields => FIELD_COMPONENTS.contains(&path.component),
        }
    }

    /// Returns true if one of these rows is live in `object`.
    pub fn has_live(self, object: &Object, wall_ms: u64) -> bool {
        object.rows.iter().any(|(path, row)| self.contains(path) && object.path_is_visible(path, row, wall_ms))
    }

    /// Returns true if `object` has a live row of another data type.
    pub fn has_foreign(self, object: &Object, wall_ms: u64) -> bool {
        object.rows.iter().any(|(path, row)| !self.contains(path) && object.path_is_visible(path, row, wall_ms))
    }

    /// Returns the rows of `object` that belong to other data types. Hashes, sorted sets and HyperLogLogs are all
    /// stored as fields: if the operation's type is one of these and has a live row, no field counts as foreign.
    pub fn foreign(self, object: &Object, wall_ms: u64) -> Object {
        let keeps_fields = self.shares_fields() && self.has_live(object, wall_ms);
        let is_foreign = |path: &Path| !(self.contains(path) || keeps_fields && path.field().is_some());
        let rows = object.rows.iter().filter(|(path, _)| is_foreign(path));
        Object::new(rows.map(|(path, row)| (path.clone(), row.clone())))
    }
}
