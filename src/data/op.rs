//! Requests, replies and errors for operations on one key.
//!
//! An [`Op`] acts on a single key, so a command over several keys becomes several requests. The RESP, QUIC and HTTP
//! frontends translate their protocols to and from these types.

use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::attempt::Attempt;
use super::bundle::{Bundle, Verdict, outermost_verdict};
use super::consistency::{Consistency, Level, Receipt};
use super::decimal::Decimal;
pub use super::failure::{Busy, Invalid, Overload};
use super::flush::FlushOp;
use super::hyperloglog::SketchOp;
use super::id::{Namespace, NodeId, OpId, Partition};
use super::list::ListOp;
use super::sorted::SortedOp;
use super::step::{StepOp, StepRole};
pub use super::stream::StreamError;
use super::stream::{Head, Info, StreamOp};
use super::stream_group::{GroupOp, GroupReply};
pub use super::types::Type;
use super::unit::Action;

/// A key in a namespace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Key {
    /// The key's namespace.
    pub namespace: Namespace,
    /// The key itself, an arbitrary byte string.
    pub bytes: Bytes,
}

impl Key {
    /// Creates a key in the default namespace.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self { namespace: Namespace::default(), bytes: bytes.into() }
    }
}

/// The expiry that [`Op::Set`] gives the new value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SetExpiry {
    /// The new value never expires.
    Never,
    /// The new value keeps the expiry of the old one (`KEEPTTL`).
    Keep,
    /// The new value expires at this Unix time in milliseconds.
    At(u64),
}

/// A precondition of [`Op::Set`]. It is best effort: the coordinator evaluates it on a read before it writes, so two
/// concurrent coordinators may both find that it holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Condition {
    /// Write unconditionally.
    Always,
    /// Write only if the key does not exist (`NX`).
    Absent,
    /// Write only if the key exists (`XX`).
    Present,
}

/// A precondition on a key's current expiry, as in `EXPIRE key seconds NX|XX|GT|LT`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DeadlineCondition {
    /// Set the expiry unconditionally.
    Always,
    /// Only if the key has no expiry (`NX`).
    None,
    /// Only if the key has an expiry (`XX`).
    Some,
    /// Only if the new expiry is later than the current one (`GT`).
    Greater,
    /// Only if the new expiry is earlier than the current one (`LT`).
    Less,
}

/// An operation on one key. Each variant names the [`Reply`] that it returns.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(private_interfaces, reason = "the hidden variants are not part of the public API")]
pub enum Op {
    // Any type.
    /// Returns the key's type as [`Reply::Kind`].
    Kind,
    /// Returns every type that the key holds as [`Reply::Kinds`].
    Kinds,
    /// Returns [`Reply::Bool`]: true if the key holds a live value.
    Exists,
    /// Returns the key's expiry as [`Reply::Deadline`].
    Deadline,
    /// Sets or clears the key's expiry. Returns [`Reply::Bool`]: false if the key is absent or the condition does not
    /// hold.
    SetDeadline {
        /// The expiry as Unix time in milliseconds. `None` clears the expiry; a time in the past deletes the key.
        at_ms: Option<u64>,
        /// The precondition on the current expiry.
        condition: DeadlineCondition,
    },
    /// Removes the values of every type that the coordinator observed. Returns [`Reply::Bool`]: true if the key
    /// existed.
    Delete,

    // Strings. A string is a last-writer-wins register combined with a counter. It reads as the register's text or, if
    // there are live increments, as the register's number plus the counter.
    /// Returns the string as [`Reply::Value`].
    Get,
    /// Writes the string, replacing values of other types as Redis does. Returns [`Reply::Bool`], which is false if the
    /// condition did not hold, or [`Reply::Old`] if `old` is set.
    Set {
        /// The new value.
        value: Bytes,
        /// The expiry of the new value.
        expiry: SetExpiry,
        /// The precondition on the key's existence.
        condition: Condition,
        /// Also return the previous value. The write then fails with `WrongType` if the key is not a string.
        old: bool,
    },
    /// Deletes the string and returns it as [`Reply::Value`].
    GetDelete,
    /// Returns the string as [`Reply::Value`] and optionally changes its expiry.
    GetExpire {
        /// `None` keeps the expiry, `Some(None)` clears it, and `Some(Some(t))` sets it to Unix milliseconds `t`.
        at_ms: Option<Option<u64>>,
    },
    /// Appends to the string. Returns the new length as [`Reply::Integer`].
    Append {
        /// The bytes to append.
        value: Bytes,
    },
    /// Adds to the key's counter. Returns the counter's new value as the coordinator sees it.
    Increment {
        /// The amount to add, which may be negative.
        by: Decimal,
        /// If true, the counter's value must be an integer, and the reply is [`Reply::Integer`] instead of
        /// [`Reply::Decimal`].
        integer: bool,
    },

    // Sets.
    /// Adds members. Returns [`Reply::Integer`]: the number of members that were new to the coordinator.
    SetAdd {
        /// The members to add.
        members: Vec<Bytes>,
    },
    /// Removes members. Returns [`Reply::Integer`]: the number of members that were present.
    SetRemove {
        /// The members to remove.
        members: Vec<Bytes>,
    },
    /// Returns all members, sorted, as [`Reply::Members`].
    SetMembers,
    /// Returns one page of members, in the order of their hashes, as [`Reply::MemberPage`].
    SetPage {
        /// The cursor: 0 for the first page, then the `next` field of the previous [`Reply::MemberPage`].
        from: u64,
        /// The page size, clamped to between 1 and 10,000.
        limit: u32,
    },
    /// Tests membership. Returns [`Reply::Bools`] in the order of `members`.
    SetContains {
        /// The members to look for.
        members: Vec<Bytes>,
    },
    /// Returns the number of members as [`Reply::Integer`].
    SetLength,
    /// Returns pseudo-randomly chosen members as [`Reply::Members`] (`SRANDMEMBER`, `SPOP`).
    SetPick {
        /// The number of members to choose.
        count: u32,
        /// Allow the same member to be chosen more than once.
        repeat: bool,
        /// Also remove the chosen members.
        remove: bool,
        /// The seed of the random choice.
        seed: u64,
    },

    // Hashes. Like a string, each field is a last-writer-wins register combined with a counter.
    /// Writes fields. Returns [`Reply::Integer`]: the number of fields that were new to the coordinator.
    HashSet {
        /// The pairs of field and value.
        fields: Vec<(Bytes, Bytes)>,
        /// Leave existing fields unchanged (`HSETNX`).
        absent_only: bool,
    },
    /// Returns the values of fields as [`Reply::Values`], in the order of `fields`.
    HashGet {
        /// The fields to read.
        fields: Vec<Bytes>,
    },
    /// Returns all fields and values, sorted by field, as [`Reply::Pairs`].
    HashAll,
    /// Returns one page of fields and values as [`Reply::PairPage`].
    HashPage {
        /// The cursor: 0 for the first page, then the `next` field of the previous [`Reply::PairPage`].
        from: u64,
        /// The page size, clamped to between 1 and 10,000.
        limit: u32,
    },
    /// Removes fields. Returns [`Reply::Integer`]: the number of fields that were present.
    HashRemove {
        /// The fields to remove.
        fields: Vec<Bytes>,
    },
    /// Returns the number of fields as [`Reply::Integer`].
    HashLength,
    /// Adds to the counter in a hash field. Returns the field's new value as the coordinator sees it.
    HashIncrement {
        /// The field to increment.
        field: Bytes,
        /// The amount to add, which may be negative.
        by: Decimal,
        /// If true, the field's value must be an integer, and the reply is [`Reply::Integer`] instead of
        /// [`Reply::Decimal`].
        integer: bool,
    },

    // Siblings: a multi-value register.
    /// Returns all concurrent values as [`Reply::Siblings`].
    SiblingsGet,
    /// Writes one value that replaces exactly the siblings in `context`. Returns [`Reply::Siblings`]: the state after
    /// the write as the coordinator sees it.
    SiblingsPut {
        /// The new value.
        value: Bytes,
        /// The context of an earlier [`Reply::Siblings`] for this key. `None` replaces nothing and adds a sibling.
        context: Option<Bytes>,
    },

    // Flags.
    /// Returns the flag as [`Reply::Bool`].
    FlagGet,
    /// Sets the flag; enabling wins over a concurrent disabling. Returns the previous state as [`Reply::Bool`].
    FlagSet {
        /// True to enable the flag, false to disable it.
        on: bool,
    },

    // The steps of deleting a key that is too large to delete in one message.
    /// Removes the members that [`Op::SetPage`] would return, and returns them as [`Reply::MemberPage`].
    SetPageRemove {
        /// The cursor: 0 for the first page, then the `next` field of the previous [`Reply::MemberPage`].
        from: u64,
        /// The page size, clamped to between 1 and 10,000.
        limit: u32,
    },
    /// Removes the fields that [`Op::HashPage`] would return, and returns them as [`Reply::PairPage`].
    HashPageRemove {
        /// The cursor: 0 for the first page, then the `next` field of the previous [`Reply::PairPage`].
        from: u64,
        /// The page size, clamped to between 1 and 10,000.
        limit: u32,
    },
    /// Removes all of the key except set members and hash fields. Returns [`Reply::Bool`]: true if a value was removed.
    DeleteRest,

    // The operations that the client's typed methods and the frontends build. The large ones are boxed to keep `Op` small.
    #[doc(hidden)]
    Sorted(Box<SortedOp>),
    #[doc(hidden)]
    HyperLogLog(SketchOp),
    #[doc(hidden)]
    List(ListOp),
    #[doc(hidden)]
    Stream(Box<StreamOp>),
    #[doc(hidden)]
    Group(Box<GroupOp>),
    #[doc(hidden)]
    Flush(FlushOp),
    #[doc(hidden)]
    Step(StepOp),
    /// Ends a deletion whose earlier steps have removed entries. It acts like `DeleteRest`, but always replies true,
    /// because a retry of the whole deletion gets this step's stored reply.
    #[doc(hidden)]
    FinishDelete,
    /// Like `SetLength`, but replies with no value if it would have to read more than one page.
    #[doc(hidden)]
    SetQuickLength,
    /// Like `HashLength`, but replies with no value if it would have to read more than one page.
    #[doc(hidden)]
    HashQuickLength,
}

/// Implements `From` for the operations that have a type of their own.
macro_rules! op_from {
    ($($variant:ident($operation:ty)),+) => {$(
        impl From<$operation> for Op {
            fn from(op: $operation) -> Self {
                Self::$variant(op.into())
            }
        }
    )+};
}

op_from!(
    Sorted(SortedOp),
    HyperLogLog(SketchOp),
    List(ListOp),
    Stream(StreamOp),
    Group(GroupOp),
    Flush(FlushOp),
    Step(StepOp)
);

/// What an operation may do to its key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Access {
    /// The operation never modifies the key.
    Read,
    /// The operation removes data and never adds any.
    Remove,
    /// The operation may add data.
    Write,
}

/// The reads of one key that have the same class probably have replies of the same size.
pub(crate) type SizeClass = Option<Discriminant<Op>>;

impl Op {
    /// Returns the expiry that the operation sets, in Unix milliseconds.
    pub(crate) fn expiry_mut(&mut self) -> Option<&mut u64> {
        match self {
            Op::Set { expiry: SetExpiry::At(at_ms), .. }
            | Op::SetDeadline { at_ms: Some(at_ms), .. }
            | Op::GetExpire { at_ms: Some(Some(at_ms)) } => Some(at_ms),
            _ => None,
        }
    }

    pub(crate) fn access(&self) -> Access {
        match self {
            Op::Kind
            | Op::Kinds
            | Op::Exists
            | Op::Deadline
            | Op::Get
            | Op::SetMembers
            | Op::SetPage { .. }
            | Op::SetContains { .. }
            | Op::SetLength
            | Op::SetQuickLength
            | Op::SetPick { remove: false, .. }
            | Op::HashGet { .. }
            | Op::HashAll
            | Op::HashPage { .. }
            | Op::HashLength
            | Op::HashQuickLength
            | Op::SiblingsGet
            | Op::FlagGet => Access::Read,
            Op::Delete
            | Op::GetDelete
            | Op::SetRemove { .. }
            | Op::SetPick { remove: true, .. }
            | Op::HashRemove { .. }
            | Op::SetPageRemove { .. }
            | Op::HashPageRemove { .. }
            | Op::DeleteRest
            | Op::FinishDelete
            | Op::Flush(_)
            | Op::Step(_) => Access::Remove,
            Op::SetDeadline { .. }
            | Op::Set { .. }
            | Op::GetExpire { .. }
            | Op::Append { .. }
            | Op::Increment { .. }
            | Op::SetAdd { .. }
            | Op::HashSet { .. }
            | Op::HashIncrement { .. }
            | Op::SiblingsPut { .. }
            | Op::FlagSet { .. } => Access::Write,
            Op::Sorted(op) => op.access(),
            Op::HyperLogLog(op) => op.access(),
            Op::List(op) => op.access(),
            Op::Stream(op) => op.access(),
            Op::Group(op) => op.access(),
        }
    }

    /// Returns true if the operation never modifies the key.
    pub fn is_read(&self) -> bool {
        self.access() == Access::Read
    }

    /// Returns true if the operation removes data and never adds any.
    pub fn only_removes(&self) -> bool {
        self.access() == Access::Remove
    }

    /// Returns true for an operation on a sorted set, a HyperLogLog, a list or a stream.
    pub(crate) fn has_typed_operation(&self) -> bool {
        matches!(self, Op::Sorted(_) | Op::HyperLogLog(_) | Op::List(_) | Op::Stream(_) | Op::Group(_))
    }

    /// Returns the part of the operation that all attempts of one write have in common.
    ///
    /// For example, each attempt of `SET k v EX 10` computes another expiry, and each attempt of `SPOP` draws another seed.
    /// A delete may also run in pages.
    pub(crate) fn common_to_attempts(&self) -> Op {
        let mut op = self.clone();
        op.expiry_mut().into_iter().for_each(|at_ms| *at_ms = 0);
        match &mut op {
            Op::SetPick { seed, .. } => *seed = 0,
            Op::DeleteRest | Op::FinishDelete | Op::Step(StepOp::RemoveLast { .. }) => return Op::Delete,
            _ => {}
        }
        op
    }

    /// Returns true if the operation must be rejected when disk space is low. Removals are always allowed, because they
    /// are how an operator frees space.
    pub fn asks_for_room(&self) -> bool {
        self.access() == Access::Write
    }
}

/// A request as a frontend (the RESP, QUIC or HTTP server) submits it to the coordinator.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[allow(private_interfaces, reason = "the hidden fields are not part of the public API")]
pub struct Request {
    /// The key to operate on.
    pub key: Key,
    /// The operation.
    pub op: Op,
    /// The replicas that must answer.
    pub consistency: Consistency,
    /// Microseconds left until the client stops waiting. Each hop subtracts the time that it used.
    pub timeout_us: u64,
    /// For writes: the operation ID that deduplicates retries. The node that receives the request generates one if the
    /// client gave none.
    pub op_id: Option<OpId>,
    /// What the sender knows about earlier attempts with this operation ID.
    pub attempt: Attempt,
    /// True if the client chose the operation ID, which replicas then store for the whole deduplication window (setting
    /// `op_id_window`). An ID generated by a node is kept only briefly, because no client can retry with it.
    pub remember: bool,
    /// Allows mixed types: the write neither fails with `WrongType` nor replaces values of other types. Import uses
    /// this to restore a key that concurrent writes left holding several types.
    pub mixes: bool,
    /// The step of a transaction or script that the request performs. Only a node's own frontends may set it.
    #[doc(hidden)]
    pub action: Option<Arc<Action>>,
    #[doc(hidden)]
    pub step_role: Option<StepRole>,
}

impl Request {
    /// Creates a request that is marked as never sent before, with the default consistency and a timeout of two
    /// seconds.
    pub fn new(key: Key, op: Op) -> Self {
        Self {
            key,
            op,
            consistency: Consistency::default(),
            timeout_us: 2_000_000,
            op_id: None,
            attempt: Attempt::First,
            remember: false,
            mixes: false,
            action: None,
            step_role: None,
        }
    }

    pub(crate) fn with_action(self, action: Action) -> Self {
        Self { action: Some(Arc::new(action)), ..self }
    }

    /// Returns true if the request has neither an action nor a step role, so that its operation describes it.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.action.is_none() && self.step_role.is_none()
    }

    #[inline]
    pub(crate) fn bundle(&self) -> Option<&Bundle> {
        if let Action::Bundle(bundle) = self.action.as_deref()? { Some(bundle) } else { None }
    }

    /// Returns the access of the request's bundle, or else that of its operation.
    #[inline]
    fn access(&self) -> Access {
        self.bundle().map_or_else(|| self.op.access(), Bundle::access)
    }

    /// Returns true if the request modifies no key. Unlike [`Op::is_read`], this also covers the commands of a bundle.
    #[inline]
    pub fn is_read(&self) -> bool {
        self.access() == Access::Read
    }

    /// Like [`Op::only_removes`], and also covers the commands of a bundle.
    pub(crate) fn only_removes(&self) -> bool {
        self.access() == Access::Remove
    }

    /// Like [`Op::asks_for_room`], and also covers the commands of a bundle.
    #[inline]
    pub(crate) fn asks_for_room(&self) -> bool {
        self.access() == Access::Write
    }

    /// Returns true for a step of a transaction or script that has already begun.
    #[inline]
    pub(crate) fn continues_unit(&self) -> bool {
        self.action.as_deref().and_then(Action::lock_id).is_some()
    }

    /// The reads with an action or a typed operation share one class, because their variant says little about their replies.
    pub(crate) fn size_class(&self) -> SizeClass {
        (self.action.is_none() && !self.op.has_typed_operation()).then(|| discriminant(&self.op))
    }

    /// Refuses a request whose action or step role does not fit its operation.
    pub(crate) fn check_form(&self) -> Result<(), RequestError> {
        if self.action.as_deref().is_some_and(|action| !action.is_command() && self.op != Op::Exists) {
            return Err(RequestError::BadContext);
        }
        let takes_role =
            || !self.op.is_read() && !matches!(self.op, Op::Group(_) | Op::Flush(_) | Op::Step(_) | Op::FinishDelete);
        if self.step_role.is_some() && !takes_role() {
            return Err(Invalid::Malformed.into());
        }
        Ok(())
    }
}

/// The result of a successful [`Op`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(private_interfaces, reason = "the hidden variants are not part of the public API")]
pub enum Reply {
    /// A boolean whose meaning depends on the operation.
    Bool(bool),
    /// A count, a length or an integer counter.
    Integer(i64),
    /// The value of a decimal counter.
    Decimal(Decimal),
    /// A string, or `None` if the key is absent.
    Value(Option<Bytes>),
    /// The result of `SET` with `GET`.
    Old {
        /// False if the `NX` or `XX` condition did not hold, so that nothing was written.
        written: bool,
        /// The previous value.
        value: Option<Bytes>,
    },
    /// The values of hash fields, with `None` for an absent field.
    Values(Vec<Option<Bytes>>),
    /// Set members.
    Members(Vec<Bytes>),
    /// For each member that [`Op::SetContains`] tested, in the same order: true if it is in the set.
    Bools(Vec<bool>),
    /// Hash fields with their values.
    Pairs(Vec<(Bytes, Bytes)>),
    /// One page of a set, in hash order. A member that stays in the set for a whole scan appears in exactly one page.
    MemberPage {
        /// The members. A page may be empty without being the last.
        members: Vec<Bytes>,
        /// The cursor of the next page, or `None` after the last page.
        next: Option<u64>,
    },
    /// One page of a hash, with the same guarantees as [`Reply::MemberPage`].
    PairPage {
        /// The fields with their values.
        pairs: Vec<(Bytes, Bytes)>,
        /// The cursor of the next page, or `None` after the last page.
        next: Option<u64>,
    },
    /// The concurrent values of a multi-value register.
    Siblings {
        /// The values, sorted by the dot that wrote them.
        values: Vec<Bytes>,
        /// The token to pass to [`Op::SiblingsPut`] to replace exactly these values.
        context: Bytes,
    },
    /// The key's type, or `None` if the key is absent.
    Kind(Option<Type>),
    /// Every type that the key holds, in the order of [`Type`].
    Kinds(Vec<Type>),
    /// `None` if the key is absent, `Some(None)` if it never expires, otherwise its expiry as Unix time in
    /// milliseconds.
    Deadline(Option<Option<u64>>),
    /// The head of a stream, or `None` if the stream is absent.
    #[doc(hidden)]
    StreamHead(Option<Head>),
    /// The description of a stream, or `None` if the stream is absent.
    #[doc(hidden)]
    StreamInfo(Option<Box<Info>>),
    /// The reply to an operation on a consumer group.
    #[doc(hidden)]
    Group(Box<GroupReply>),
    /// The reply to a bundle.
    #[doc(hidden)]
    Verdict(#[serde(deserialize_with = "outermost_verdict")] Box<Verdict>),
}

/// Whether a failed request may have taken effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The request was not applied and never will be.
    NotApplied,
    /// The request may have been applied, or may still be. Retry with the same operation ID to find out.
    Unknown,
}

/// The reason why a request failed. [`RequestError::outcome`] says whether it may still have taken effect.
// Stored replies contain this enum, so it grows only at its end.
#[derive(Clone, PartialEq, Debug, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RequestError {
    /// The key holds a different data type than the operation needs.
    #[error("Operation against a key holding the wrong kind of value")]
    WrongType,
    /// An integer increment found a string that is not a 64-bit integer.
    #[error("value is not an integer or out of range")]
    NotInteger,
    /// A decimal increment found a string that is not a number.
    #[error("value is not a valid float")]
    NotFloat,
    /// An integer increment found a hash field that is not a 64-bit integer.
    #[error("hash value is not an integer")]
    HashNotInteger,
    /// A decimal increment found a hash field that is not a number.
    #[error("hash value is not a float")]
    HashNotFloat,
    /// The increment would take the counter out of range.
    #[error("increment or decrement would overflow")]
    Overflow,
    /// The key is longer than `limits.key_size_max`.
    #[error("the key has {size} bytes; at most {limit} are allowed (setting limits.key_size_max)")]
    KeyTooLarge {
        /// The key's length in bytes.
        size: u64,
        /// The maximum length in bytes.
        limit: u64,
    },
    /// A value, member or field is longer than `limits.value_size_max`, or does not fit in a message.
    #[error("the value has {size} bytes; at most {limit} are allowed (setting limits.value_size_max)")]
    ValueTooLarge {
        /// The value's length in bytes.
        size: u64,
        /// The maximum length in bytes.
        limit: u64,
    },
    /// The write would add a sibling beyond `limits.siblings_max`.
    #[error(
        "the key has {count} siblings and the limit is {limit}: read the key and write with its context to merge them"
    )]
    TooManySiblings {
        /// The key's current number of siblings.
        count: u64,
        /// The maximum number of siblings.
        limit: u64,
    },
    /// The request or its reply covers too much of a collection at once. The request was not applied.
    #[error("{}: use smaller batches, or work through the collection in pages; to replace a large collection, delete it first", at_once(*.entries, *.bytes))]
    CollectionTooLarge {
        /// The limit on set members or hash fields per request, or 0 if none applies.
        entries: u64,
        /// The limit on the bytes of the request or its reply, or 0 if none applies.
        bytes: u64,
    },
    /// The sibling context is damaged or belongs to another key.
    #[error("the context is not one that was given out for this key: read the key and use the context it returns")]
    BadContext,
    /// The cluster can never satisfy the requested consistency. The text says which option is at fault.
    #[error("{0}")]
    BadConsistency(String),
    /// The operation ID's timestamp is outside the deduplication window, so a duplicate could not be detected.
    #[error(
        "the operation id is older than the window of {window_ms} ms (or was generated by a clock that is ahead), so a duplicate cannot be detected"
    )]
    OpIdExpired {
        /// The time for which operation IDs are remembered (setting `op_id_window`), in milliseconds.
        window_ms: u64,
    },
    /// Too few replicas are reachable. The coordinator detected this before it wrote anything.
    #[error("{}", unavailable(*.needed, *.reachable, .missing))]
    Unavailable {
        /// The number of replicas that the consistency level requires.
        needed: u8,
        /// The number of replicas that are reachable.
        reachable: u8,
        /// The names of the unreachable nodes.
        missing: Vec<String>,
    },
    /// The deadline passed before enough replicas answered.
    #[error("{}", timed_out(*.needed, *.got, .missing))]
    Timeout {
        /// The number of replies required, or 0 if the request was waiting for another reason.
        needed: u8,
        /// The number of replies received.
        got: u8,
        /// The names of the nodes that did not answer.
        missing: Vec<String>,
        /// True for a write, whose outcome is then unknown.
        mutation: bool,
    },
    /// The node cannot run the request now, for example because a queue, buffer or disk is full. It was not applied.
    #[error("overloaded: {0}; retry after a pause")]
    Overloaded(Overload),
    /// A node's storage engine failed. The node serves no data until it is repaired and restarted.
    #[error("the store of {node} failed and is out of use until the node is repaired and restarted: {cause}")]
    StoreFailed {
        /// The node's name.
        node: String,
        /// The text of the storage engine's error.
        cause: String,
        /// True if a write was in progress, whose outcome is then unknown.
        mutation: bool,
    },
    /// Replicas rejected the write because the coordinator's clock is too far ahead of theirs.
    #[error(
        "the coordinator's clock is more than {bound_ms} ms ahead of the replicas' clocks; correct its system time"
    )]
    ClockAhead {
        /// How far a coordinator's clock may be ahead of a replica's (setting `clock_ahead_max`), in milliseconds.
        bound_ms: u64,
    },
    /// The connection to the coordinator broke before its reply arrived.
    #[error("the connection to {node} broke before the reply arrived")]
    Disconnected {
        /// The coordinator's name.
        node: String,
        /// True for a write, whose outcome is then unknown.
        mutation: bool,
    },
    /// The node is shutting down and did not apply the request.
    #[error("{node} is stopping")]
    Stopping {
        /// The node's name.
        node: String,
    },
    /// The node rejects all requests until an operator intervenes. Other nodes may still answer.
    #[error("{node} is out of service: {why}")]
    OutOfService {
        /// The node's name.
        node: String,
        /// The reason why the node is out of service.
        why: String,
    },
    /// An unexpected condition, such as a bug, a peer of another version or a partly applied command.
    #[error("protocol error: {0}")]
    Protocol(String),
    /// The node does not allow fault injection, or cannot inject the requested fault.
    #[error("no fault was injected: {0}")]
    FaultRefused(String),
    /// The access rules refused the request. The text gives the reason.
    #[error("NOPERM {0}")]
    Denied(String),
    /// The request itself is invalid, and was not applied.
    #[error("{0}")]
    Invalid(Invalid),
    /// No reachable node has all that the session has read or written. The text says which nodes did not answer.
    #[error("the reachable replicas are behind this session: {0}")]
    Behind(String),
    /// The session token is damaged, or belongs to another cluster.
    #[error("the session token is invalid: {0}")]
    BadSession(String),
    /// The serial, age or session options contradict each other, the operation or the key's policy.
    #[error("{0}")]
    Conflict(String),
    /// A retry is not applied, because an earlier attempt has or may have been, and that attempt's reply is not known.
    #[error("the write was not repeated, and no reachable node has the reply to its first attempt")]
    ReplyLost,
    /// A retry cannot tell the other owners which entries its first attempt has removed.
    #[error("the write was not repeated, and no reachable node knows which entries its first attempt removed")]
    RemovalsLost,
    /// A retry cannot replicate its first attempt, which has left the log and has changed a large collection.
    #[error("the write was not repeated, and no reachable node knows which entries its first attempt changed")]
    ChangesLost,
    /// A write is not repeated, because an earlier attempt may have run and cannot be undone.
    #[error("the write was not repeated, because an earlier attempt may have run at an owner that does not answer")]
    AttemptUnknown,
}

fn at_once(entries: u64, bytes: u64) -> String {
    match (entries, bytes) {
        (0, bytes) => format!("the request covers over {bytes} bytes at once"),
        (entries, 0) => format!("the request covers over {entries} entries at once"),
        (entries, bytes) => format!("the request covers over {entries} entries or {bytes} bytes at once"),
    }
}

fn unavailable(needed: u8, reachable: u8, missing: &[String]) -> String {
    let missing = names(missing);
    let (cause, enough) = match reachable < needed {
        true => (format!("needs {needed} replicas and only {reachable} can be reached"), reachable),
        false => (format!("needs other replicas than the {reachable} that can be reached"), reachable.min(1)),
    };
    match enough {
        0 => format!("{cause}; missing: {missing}"),
        count => {
            let level = Level::Count(count);
            format!("{cause}; missing: {missing}; level {level} would have worked, unless the command is serial")
        }
    }
}

/// Formats a timeout. `needed` is 0 if the coordinator had not started counting replies or was not waiting for them.
fn timed_out(needed: u8, got: u8, missing: &[String]) -> String {
    match (needed, missing.is_empty()) {
        (0, true) => "the request did not complete before its deadline".into(),
        (0, false) => format!("the request did not complete before its deadline; missing: {}", names(missing)),
        _ => format!("{got} of {needed} replicas answered in time; missing: {}", names(missing)),
    }
}

fn names(missing: &[String]) -> String {
    if missing.is_empty() { "none".into() } else { missing.join(", ") }
}

/// Every error code that [`RequestError::word`] can return.
pub const WORDS: [&str; 13] = [
    "ERR",
    "WRONGTYPE",
    "NOREPLICAS",
    "TIMEOUT",
    "OVERLOADED",
    "STOREFAILED",
    "CLOCKAHEAD",
    "DISCONNECTED",
    "STOPPING",
    "OUTOFSERVICE",
    "OPIDEXPIRED",
    "BADCONTEXT",
    "SIBLINGS",
];

impl RequestError {
    /// The error for a request whose client disconnected while it was queued. The request must not run, because the
    /// client may since have retried elsewhere and issued later writes.
    pub fn given_up() -> Self {
        Self::Overloaded(Overload::Cancelled)
    }

    /// Returns the error for a request that lacks the resource which `text` names.
    pub(crate) fn overloaded(text: impl Into<String>) -> Self {
        Self::Overloaded(Overload::Resource(text.into()))
    }

    /// Returns true if a retry has failed for lack of the result of an earlier attempt.
    pub(crate) fn lacks_earlier_attempt(&self) -> bool {
        matches!(self, Self::ReplyLost | Self::RemovalsLost | Self::ChangesLost | Self::AttemptUnknown)
    }

    /// Returns true if the request has waited in vain for replies or for the result of an earlier attempt. Its error code
    /// is then `TIMEOUT`.
    pub fn is_unanswered(&self) -> bool {
        matches!(self, Self::Timeout { .. }) || self.lacks_earlier_attempt()
    }

    /// Returns true if the node cannot reach the replicas that the request needs. Its error code is then `NOREPLICAS`.
    pub fn lacks_replicas(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Behind(_))
    }

    /// Like [`Self::word`], but names the errors of a session, as the RESP and HTTP frontends do.
    pub(crate) fn exact_word(&self) -> &'static str {
        match self {
            Self::Behind(_) => "BEHIND",
            Self::BadSession(_) => "BADSESSION",
            _ => self.word(),
        }
    }

    /// Returns the error code: the label under which metrics count the error, and the first word of the Redis error
    /// reply. Only a denial and the errors of a session have a more exact word there.
    pub fn word(&self) -> &'static str {
        match self {
            RequestError::WrongType => "WRONGTYPE",
            RequestError::Unavailable { .. } | RequestError::Behind(_) => "NOREPLICAS",
            RequestError::Timeout { .. }
            | RequestError::ReplyLost
            | RequestError::RemovalsLost
            | RequestError::ChangesLost
            | RequestError::AttemptUnknown => "TIMEOUT",
            RequestError::Overloaded(_) => "OVERLOADED",
            RequestError::StoreFailed { .. } => "STOREFAILED",
            RequestError::ClockAhead { .. } => "CLOCKAHEAD",
            RequestError::Disconnected { .. } => "DISCONNECTED",
            RequestError::Stopping { .. } => "STOPPING",
            RequestError::OutOfService { .. } => "OUTOFSERVICE",
            RequestError::OpIdExpired { .. } => "OPIDEXPIRED",
            RequestError::BadContext => "BADCONTEXT",
            RequestError::TooManySiblings { .. } => "SIBLINGS",
            RequestError::NotInteger
            | RequestError::NotFloat
            | RequestError::HashNotInteger
            | RequestError::HashNotFloat
            | RequestError::Overflow
            | RequestError::KeyTooLarge { .. }
            | RequestError::ValueTooLarge { .. }
            | RequestError::CollectionTooLarge { .. }
            | RequestError::BadConsistency(_)
            | RequestError::FaultRefused(_)
            | RequestError::Denied(_)
            | RequestError::Invalid(_)
            | RequestError::BadSession(_)
            | RequestError::Conflict(_)
            | RequestError::Protocol(_) => "ERR",
        }
    }

    /// Returns whether the failed request may have taken effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            RequestError::Timeout { mutation: true, .. }
            | RequestError::StoreFailed { mutation: true, .. }
            | RequestError::Disconnected { mutation: true, .. }
            // The coordinator stored the write before the replicas rejected it, so it may still spread.
            | RequestError::ClockAhead { .. }
            | RequestError::Protocol(_) => Outcome::Unknown,
            _ if self.lacks_earlier_attempt() => Outcome::Unknown,
            _ => Outcome::NotApplied,
        }
    }

    /// Converts this error to one with an unknown outcome. Use it when another part of the same command was or may have
    /// been applied, so that reporting "not applied" would be wrong.
    pub fn in_part(self) -> Self {
        match self {
            error if error.outcome() == Outcome::Unknown => error,
            RequestError::Timeout { needed, got, missing, .. } => {
                RequestError::Timeout { needed, got, missing, mutation: true }
            }
            RequestError::Unavailable { needed, reachable, missing } => {
                RequestError::Timeout { needed, got: reachable, missing, mutation: true }
            }
            RequestError::Behind(cause) => {
                RequestError::Timeout { needed: 1, got: 0, missing: vec![cause], mutation: true }
            }
            RequestError::StoreFailed { node, cause, .. } => RequestError::StoreFailed { node, cause, mutation: true },
            RequestError::Disconnected { node, .. } | RequestError::Stopping { node } => {
                RequestError::Disconnected { node, mutation: true }
            }
            other => RequestError::Protocol(format!("the command was only partly applied: {other}")),
        }
    }

    /// Returns true if another attempt, possibly at another node, may succeed.
    pub fn retryable(&self) -> bool {
        self.lacks_replicas()
            || self.is_unanswered()
            || matches!(
                self,
                RequestError::Overloaded(_)
                    | RequestError::StoreFailed { .. }
                    | RequestError::ClockAhead { .. }
                    | RequestError::Disconnected { .. }
                    | RequestError::Stopping { .. }
                    | RequestError::OutOfService { .. }
            )
    }
}

/// The coordinator's answer to a [`Request`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Response {
    /// The reply, or the reason for the failure.
    pub result: Result<Reply, RequestError>,
    /// The replicas that took part. Failed requests have a receipt too.
    pub receipt: Receipt,
}

impl Response {
    /// Returns the error response that replaces this one when it exceeds the message size limit `bytes_max`.
    pub fn too_large(&self, bytes_max: u64) -> Response {
        let error = match &self.result {
            // A transaction, a script or a group's read may have written, so the error must have an unknown outcome.
            Ok(Reply::Verdict(_) | Reply::Group(_) | Reply::StreamHead(_) | Reply::StreamInfo(_)) => {
                RequestError::Protocol(format!("the reply exceeds {bytes_max} bytes (setting quic.frame_size_max)"))
            }
            // This may be the reply to a write that was applied, so the error must have an unknown outcome.
            Ok(Reply::Siblings { .. }) => RequestError::Protocol(format!(
                "the siblings exceed {bytes_max} bytes (setting quic.frame_size_max): write with the context of an earlier read to merge them"
            )),
            _ => RequestError::CollectionTooLarge { entries: 0, bytes: bytes_max },
        };
        Response { result: Err(error), receipt: self.receipt.clone() }
    }
}

/// A request for one page of a partition's keys, in the order of their hashes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScanRequest {
    /// The partition to scan.
    pub partition: Partition,
    /// The scan resumes after this key hash; `None` starts at the beginning.
    pub after: Option<u64>,
    /// The approximate number of keys in the page. Keys with equal hashes are never split across two pages.
    pub limit: u32,
    /// Microseconds left until the client stops waiting.
    pub timeout_us: u64,
    /// Fail unless a majority of the owners answer, since a minority may lack acknowledged writes. If false, one owner
    /// is enough.
    pub majority: bool,
    /// The namespace whose keys the scan lists, or `None` for all namespaces.
    pub namespace: Option<Namespace>,
    /// What the scan asks each owner for.
    pub mode: ScanMode,
    /// The number of owners that the scan's level needs. Every scan asks at least a majority.
    pub owners_min: u8,
}

/// The most keys in one page of a key scan.
const PAGE_KEYS_MAX: u32 = 10_000;
/// The size at which a short page may examine as much of the store as a full one.
pub(crate) const FULL_PAGE_KEYS: u32 = 1_000;

/// What a scan asks each owner for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ScanMode {
    /// A page of keys.
    Full,
    /// A page for which an owner examines rows only in proportion to the page's size.
    Short,
    /// The partition's cutoff for a flush, in place of its keys.
    Cutoff,
    /// A short page of the keys that any owner stores, including those that a flush has yet to remove.
    Stored,
}

impl ScanRequest {
    /// Creates the request for a partition's first page in the default namespace, with a timeout of two seconds.
    pub fn new(partition: Partition) -> Self {
        Self {
            partition,
            after: None,
            limit: FULL_PAGE_KEYS,
            timeout_us: 2_000_000,
            majority: true,
            namespace: Some(Namespace::default()),
            mode: ScanMode::Full,
            owners_min: 0,
        }
    }

    /// Returns the number of keys after which a page of this scan ends.
    pub(crate) fn page_keys(&self) -> u32 {
        self.limit.clamp(1, PAGE_KEYS_MAX)
    }

    /// Returns true if `key` is in a namespace that this scan lists.
    pub(crate) fn selects(&self, key: &Key) -> bool {
        self.namespace.is_none_or(|namespace| key.namespace == namespace)
    }
}

/// One page of a partition's keys.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScanPage {
    /// The keys with their types.
    pub keys: Vec<(Key, Type)>,
    /// The value of [`ScanRequest::after`] for the next page, or `None` at the end of the partition.
    pub next: Option<u64>,
}

/// The placement of a key, as shown by `tidewater where` and `TW.WHERE`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct KeyLocation {
    /// The key's Redis Cluster slot.
    pub slot: u16,
    /// The partition that contains the slot.
    pub partition: Partition,
    /// The version of the layout that gives this placement.
    pub layout: u64,
    /// The preference list, owners before fallback nodes, as `(ID, name, zone, is an owner, is up)`.
    pub nodes: Vec<(NodeId, String, String, bool, bool)>,
}
