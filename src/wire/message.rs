//! Messages between nodes.
//!
//! A frame carries any number of messages. Each names its partition, so that the receiver can route it to the lane
//! (task) that runs the partition. A reply repeats the ticket (ID) of its request. A lost, late or duplicated message
//! does not corrupt data, because deltas and rows are merged under causal contexts.
//!
//! These types are encoded by position and must stay byte-identical; see `docs/compatibility.md`.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::forward::Extra;
use super::indexed::Description;
use super::indexed::group::Lookup;
use super::indexed::holdings::Survey;
use super::indexed::stretch::Stretch;
use super::indexed::window::Window;
use super::page_reply::PageReply;
use crate::data::clock::{Hlc, Stamp};
use crate::data::context::Context;
use crate::data::failure::Busy;
use crate::data::id::{Dot, Incarnation, NodeId, OpId, Partition, StoreId};
use crate::data::mutation::{Delta, Effect, Entry};
use crate::data::op::{Key, Request, RequestError, Response, ScanRequest};
use crate::data::path::{Component, PLACES, Path};
use crate::data::row::Row;
use crate::data::terms::Proof;
use crate::wire::packed_log::PackedLog;

/// The number that matches a reply to its request. Its top byte identifies the lane (a shard's task) that asked.
pub type Ticket = u64;

/// A message from one node to another about one partition.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PeerMessage {
    pub partition: Partition,
    pub body: Body,
}

/// The contents of a [`PeerMessage`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Body {
    /// Asks a replica to store a delta. If `sync` is set, the replica fsyncs before it acknowledges.
    Replicate {
        ticket: Ticket,
        /// Shared between the messages to all owners until they are encoded.
        delta: Arc<Delta>,
        role: Role,
        sync: bool,
    },
    /// The reply to `Replicate`, or to a `Repair` that has a ticket.
    ReplicateAck { ticket: Ticket, result: Result<Kept, Refusal> },
    /// Asks a replica for the rows of `key` within `scope`. Without a `shortcut`, the replica sends them all. If `op_id` is set,
    /// the replica also reports whether it has applied that operation.
    Read { ticket: Ticket, key: Key, scope: Scope, shortcut: Option<Shortcut>, op_id: Option<OpId> },
    /// The reply to `Read`.
    ReadReply { ticket: Ticket, result: Result<Reading, Refusal> },
    /// Asks an owner of the partition to coordinate a client's request.
    Forward { ticket: Ticket, request: Request, extra: Option<Box<Extra>> },
    /// The reply to `Forward`. It has a proof if the request has bounds.
    ForwardReply { ticket: Ticket, response: Box<Response>, proof: Option<Box<Proof>> },
    /// Read repair: sends merged rows to a replica that lacks them. The rows only add entries; removals travel by dot
    /// in log entries. The replica sends a `ReplicateAck` if `ticket` is set.
    Repair {
        ticket: Option<Ticket>,
        key: Key,
        rows: Vec<RepairRow>,
        /// The log entries of a retried operation. Sent if an earlier attempt was applied, but at too few replicas to
        /// satisfy the consistency level.
        entries: Vec<LogRow>,
        /// A delta, applied after the rows, that records the ID of an operation that completed without any effect.
        note: Option<Delta>,
        sync: bool,
    },
    /// Anti-entropy: the digest of the sender's causal context. If the digests differ, the two owners exchange
    /// `Report`s. If they match and `answer` is set, the receiver confirms with its own digest.
    ReportDigest { digest: u128, answer: bool },
    /// Anti-entropy: the sender's causal context.
    Report {
        seen: Context,
        /// True if the receiver must reply with its own `Report`.
        answer: bool,
    },
    /// Anti-entropy: asks for the log entries whose dots are not in `have`.
    Pull { have: Context },
    /// The reply to `Pull`. `more` means that further entries remain. `trimmed` means that the log no longer has some
    /// of the missing entries, so a full sync is needed.
    PullReply { entries: PackedLog, more: bool, trimmed: bool },
    /// Full sync: asks for the partition's rows after the row key `after`.
    SyncPull { after: Option<Bytes> },
    /// The reply to `SyncPull`: one page of rows, and the cursor `next` of the following page.
    SyncPage {
        /// The sender's causal context. A dot that is in it but not in the rows was removed. The receiver adopts the
        /// context once it has every page.
        seen: Context,
        /// The dots that were superseded before they reached the sender. The receiver records them too, so that it does
        /// not store their entries when they arrive.
        dead: Vec<Dot>,
        after: Option<Bytes>,
        rows: Vec<(Bytes, Row)>,
        next: Option<Bytes>,
    },
    /// One step of agreeing on the GC watermark, below which tombstones can be garbage-collected.
    Ask { number: Ticket, question: Question },
    /// The reply to `Ask`.
    Answered { number: Ticket, answer: Answer },
    /// Scrub: asks for the digest of the rows from `from` to `to`, provided that the receiver's causal context equals
    /// `seen`.
    Compare {
        number: Ticket,
        seen: Context,
        /// The first row key of the range; empty for the start of the partition.
        from: Bytes,
        /// The end of the range; `None` for the end of the partition.
        to: Option<Bytes>,
        /// The sender's number of rows in the range, excluding rows that await garbage collection.
        standing: u64,
        /// The sender's time, at which both sides evaluate expiry.
        wall_ms: u64,
    },
    /// The reply to `Compare`. `digest` is `None` if the contexts differ or the range has too much uncollected garbage.
    Compared { number: Ticket, digest: Option<u128> },
    /// Informs the receiver that it is fenced: it exceeded the maximum downtime, and the cluster rejects all data from
    /// `store`.
    Fenced { store: StoreId },
    /// Asks an owner for one page of the partition's keys.
    Scan { ticket: Ticket, scan: ScanRequest },
    /// The reply to `Scan`.
    ScanReply { ticket: Ticket, page: Result<ToldPage, RequestError> },
    /// Increment deduplication: asks which of these increments the receiver knows to have been added to some node's
    /// running total for a counter.
    AskTallied { ticket: Ticket, op_ids: Vec<OpId> },
    /// The reply to `AskTallied`: those operations, each with the dot that added it. `None` if the request was
    /// rejected.
    Tallied { ticket: Ticket, dots: Option<Vec<(OpId, Dot)>> },
    /// Announces the members that are fenced: excluded from the cluster for exceeding the maximum downtime.
    Fences { fences: Vec<Fence> },
    /// Asks for a sign of life. The receiver answers at once, and reads nothing for it.
    Probe { ticket: Ticket },
    /// The reply to `Probe`. A refusal is no sign of life, because a lane makes one up for each message that it cannot send.
    ProbeReply { ticket: Ticket, is_refused: bool },
}

/// A fenced member: one that exceeded the maximum downtime. The cluster accepts no more data from this store of the
/// node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Fence {
    pub node: NodeId,
    pub store: StoreId,
}

/// A question that an owner asks the members before it garbage-collects a partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Question {
    /// Asks the member to promise a GC watermark of at most `upto`: a time below which it will create no more writes in
    /// the partition. The member must also fence (exclude) the long-absent members in `without`.
    Floor { without: Vec<Fence>, upto: Hlc },
    /// Asks whether these members have been unreachable for so long that none of their messages can still be in flight.
    Away { members: Vec<Fence> },
    /// Asks whether the member may still deliver writes to the partition: it has hints or a copy from an earlier
    /// layout, is receiving a snapshot, or sees a layout change in progress. Also announces the agreed GC watermark
    /// `floor`: values that expired below it stay expired even if the member's clock later goes back.
    Hints { floor: Hlc },
    /// Asks for the owner's causal context.
    Seen,
}

/// The reply to the [`Question`] variant of the same name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The promised GC watermark. `None` if the member cannot agree to fence one of the listed members, or may still
    /// deliver writes to the partition (see [`Question::Hints`]).
    Floor(Option<Hlc>),
    Away(bool),
    Hints(bool),
    Seen(Context),
}

/// A replica's acknowledgement that it stored a delta.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Kept {
    pub fsynced: bool,
    /// The timestamp to beat, if the write lost to a later row or may have lost to a collected tombstone. The coordinator
    /// then stamps the write again, apart from the exceptions in `coordinator::write::replicate`.
    pub newer: Option<Stamp>,
    /// Set if the replica suspects that the write joined the wrong TTL generation, and so would get the wrong expiry.
    pub strays: Option<Box<PlacementReport>>,
    /// The increments that the write replaces. Set if the delta wrote a value that is now the replica's current one.
    pub counted: Option<Counted>,
}

/// An owner's report of the entries that a newly written value replaces: earlier increments and, if the value is a
/// string, the key's data of other types. The coordinator may not have known of these entries. It must remove them, but
/// keep any increments made after the value.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Counted {
    /// The reporting owner's writer ID. For increments that this owner coordinated, its report overrides all others.
    pub incarnation: Incarnation,
    pub counts: Vec<Count>,
    /// True if the list was truncated at its size limit.
    pub more: bool,
}

impl Counted {
    pub fn nothing(incarnation: Incarnation) -> Self {
        Self { incarnation, counts: Vec::new(), more: false }
    }

    pub fn is_nothing(&self) -> bool {
        self.counts.is_empty() && !self.more
    }

    /// Drops the string's increments from the report, keeping the entries of other types.
    pub fn leave_counts(&mut self) {
        self.counts.retain(|count| !matches!(count.floor.path.component, Component::Counter | Component::Retry));
        self.more &= !self.counts.is_empty();
    }

    /// Drops the entries of other types from the report, keeping the string's increments, which are listed first.
    pub fn leave_kinds(&mut self) {
        let reported = self.counts.len();
        self.counts.retain(|count| matches!(count.floor.path.component, Component::Counter | Component::Retry));
        self.more &= self.counts.len() == reported;
    }
}

/// One owner's page of a key scan.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ToldPage {
    pub page: PageReply,
    /// True if the owner is still bootstrapping, so a key's absence from the page proves nothing.
    pub novice: bool,
}

/// One entry in a [`Counted`] report: a counter row, or data of another type, that a newly written value replaces.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Count {
    /// The last mutation that added to the row.
    pub dot: Dot,
    /// True if `dot` comes from a writer other than the reporting owner and was built later than the new value's delta.
    /// That writer may already have seen the new value, in which case the entry must not be removed.
    pub later: bool,
    /// The effect that removes the entry.
    pub floor: Effect,
}

/// The limits on the number of entries in one [`Counted`], and on their approximate bytes. A counter has many rows only
/// if many retried increments had to be stored separately instead of in a node's sum of increments.
pub const COUNTED_MAX: usize = 20_000;
pub const COUNTED_BYTES_MAX: usize = 1 << 20;

/// The maximum number of live entries that an owner lists in [`PlacementReport::beside`].
pub const BESIDE_MAX: usize = 16;

/// An owner's evidence that a write may have joined the wrong TTL generation (a part of a key's history that shares one
/// expiry). Either the owner or the coordinator is out of date, and the coordinator uses this report to find out which.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct PlacementReport {
    /// Set if the owner has a newer expiry for the write's TTL generation than the coordinator knew of. Holds the
    /// timestamp of the write that set this expiry.
    pub news: Option<Stamp>,
    /// True if `news` is set and, by that newer expiry, the write's TTL generation has already expired.
    pub ended: bool,
    /// The key's other live entries, latest expiry first, up to [`BESIDE_MAX`].
    pub beside: Vec<Entry>,
    /// True if the first entry in `beside` has a different expiry than the write's TTL generation.
    pub apart: bool,
    /// True if the owner has removed the anchor, the entry whose TTL generation the write joined.
    pub gone: bool,
    /// The owner's causal context, plus the dots that were superseded before they reached the owner.
    pub seen: Context,
    /// The counter rows that the owner has reset, each with the last covered dot counter of the row's writer.
    pub resets: Vec<(Path, u64)>,
}

impl PlacementReport {
    /// Returns true if the owner has reset the counter row at `path` up to its writer's dot `counter`, or further.
    pub(crate) fn has_reset(&self, path: &Path, counter: u64) -> bool {
        self.resets.iter().any(|(reset, upto)| reset == path && counter <= *upto)
    }
}

/// The reason why a replica rejected a message. The replica's data is unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Refusal {
    /// The replica does not own the partition in its layout version.
    NotOwner { layout: u64 },
    /// The delta's timestamp is more than `bound_ms` ahead of the replica's clock.
    ClockAhead { bound_ms: u64 },
    /// The fallback node has no capacity for another hint.
    HintsFull,
    /// The replica is in the middle of a full sync of the partition and cannot apply the delta between its pages.
    Syncing,
    /// The write joins a TTL generation that has already expired, because the coordinator missed a change of expiry.
    Ended(Box<PlacementReport>),
    /// The replica's storage engine has failed.
    StoreFailed { cause: String },
    /// The replica cannot handle the message now, for example because its queue or its disk is full.
    Busy { cause: Busy },
    /// The reply would exceed the message size limit.
    TooLarge { bytes_max: u64 },
}

impl Refusal {
    /// Converts the refusal to the error for a forwarded request or a scan that `node` rejected.
    pub(crate) fn error(&self, node: &str) -> RequestError {
        match self {
            Refusal::StoreFailed { cause } => {
                RequestError::StoreFailed { node: node.to_owned(), cause: cause.clone(), mutation: false }
            }
            Refusal::Busy { cause } => cause.clone().at(node),
            Refusal::TooLarge { bytes_max } => RequestError::CollectionTooLarge { entries: 0, bytes: *bytes_max },
            Refusal::NotOwner { .. }
            | Refusal::ClockAhead { .. }
            | Refusal::HintsFull
            | Refusal::Syncing
            | Refusal::Ended(_) => RequestError::Protocol(format!("{node} rejected the request: {self:?}")),
        }
    }
}

impl Body {
    /// Returns true if the message is a page of a full sync or of the replication log.
    pub(crate) fn is_page(&self) -> bool {
        matches!(self, Body::PullReply { .. } | Body::SyncPage { .. })
    }

    /// Returns true if handling the message may add data to the store.
    pub fn grows(&self) -> bool {
        match self {
            Body::Replicate { delta, .. } => !delta.only_removes(),
            Body::Repair { .. } | Body::PullReply { .. } | Body::SyncPage { .. } => true,
            Body::Forward { request, .. } => request.asks_for_room(),
            _ => false,
        }
    }
}

impl PeerMessage {
    /// Returns the error reply to send instead of this reply when it exceeds `bytes_max`. Returns `None` if this kind
    /// of message has no such substitute.
    pub fn too_large(&self, bytes_max: usize) -> Option<PeerMessage> {
        let bytes_max = bytes_max as u64;
        let body = match &self.body {
            Body::ReadReply { ticket, .. } => {
                Body::ReadReply { ticket: *ticket, result: Err(Refusal::TooLarge { bytes_max }) }
            }
            Body::ForwardReply { ticket, response, proof } => Body::ForwardReply {
                ticket: *ticket,
                response: Box::new(response.too_large(bytes_max)),
                proof: proof.clone(),
            },
            _ => return None,
        };
        Some(PeerMessage { partition: self.partition, body })
    }

    /// Returns the reply with which the node called `name` rejects this message, or `None` if the sender expects no
    /// reply.
    pub fn refused(self, name: &str, refusal: Refusal) -> Option<PeerMessage> {
        let body = match self.body {
            Body::Replicate { ticket, .. } | Body::Repair { ticket: Some(ticket), .. } => {
                Body::ReplicateAck { ticket, result: Err(refusal) }
            }
            Body::Read { ticket, .. } => Body::ReadReply { ticket, result: Err(refusal) },
            Body::Forward { ticket, extra, .. } => {
                let proof = extra.as_deref().and_then(Extra::bounds).map(|_| Box::default());
                let response = Response { result: Err(refusal.error(name)), receipt: Default::default() };
                Body::ForwardReply { ticket, response: Box::new(response), proof }
            }
            Body::AskTallied { ticket, .. } => Body::Tallied { ticket, dots: None },
            Body::Probe { ticket } => Body::ProbeReply { ticket, is_refused: true },
            Body::Scan { ticket, .. } => Body::ScanReply { ticket, page: Err(refusal.error(name)) },
            _ => return None,
        };
        Some(PeerMessage { partition: self.partition, body })
    }
}

/// The role in which a node is asked to store a delta.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Role {
    /// As an owner, for a write that has not been acknowledged to the client yet.
    Owner,
    /// As a fallback node, which stores the delta as a hint for this owner.
    StandInFor(NodeId),
    /// As an owner that receives a hinted handoff. The write may already be acknowledged, so, as in anti-entropy, the
    /// owner never rejects it for its timestamp.
    OwnerOfHint,
}

/// The subset of a key's rows that a read covers. Every scope includes the key's expiry rows.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[allow(private_interfaces, reason = "only the engine reads through an index")]
pub enum Scope {
    /// The string's register and increments.
    Text,
    Flag,
    Siblings,
    Fields(Vec<Bytes>),
    AllFields,
    Members(Vec<Bytes>),
    AllMembers,
    /// One page of a set or hash. Rows are ordered by cursor position ([`Path::place`], a hash of the member or field).
    /// The page covers `from..upto`, but ends after `limit` members or fields (by position) or at [`PAGE_BYTES`].
    Page {
        of: Collection,
        from: u64,
        upto: Option<u64>,
        limit: u32,
    },
    /// A bounded probe: the first [`GLANCE`] rows of each component, enough to determine the key's type and expiry.
    Glance,
    Everything,
    /// Every row except set members and hash fields.
    Rest,
    /// A range of a sorted set.
    Window(Box<Window>),
    /// A part of a list or a stream.
    Stretch(Box<Stretch>),
    /// The new or pending entries of a consumer group.
    Lookup(Box<Lookup>),
    /// The pending entries of a consumer group, by consumer.
    Survey(Box<Survey>),
}

impl Scope {
    /// Returns true for a read through an index, which does not name its rows.
    #[inline]
    pub(crate) fn is_indexed(&self) -> bool {
        matches!(self, Scope::Window(_) | Scope::Stretch(_) | Scope::Lookup(_) | Scope::Survey(_))
    }

    /// Returns true if the scope includes the row at `path`, ignoring its limits on the number of rows.
    pub fn covers(&self, path: &Path) -> bool {
        match self {
            Scope::Everything | Scope::Glance => true,
            _ if path.component == Component::Deadline => true,
            Scope::Text => matches!(path.component, Component::Register | Component::Counter | Component::Retry),
            Scope::Window(_) | Scope::Stretch(_) | Scope::Lookup(_) | Scope::Survey(_) => false,
            Scope::Flag => path.component == Component::Flag,
            Scope::Siblings => path.component == Component::Sibling,
            Scope::Members(members) => path.component == Component::Member && members.contains(&path.member),
            Scope::AllMembers => path.component == Component::Member,
            Scope::AllFields => path.field().is_some(),
            Scope::Rest => path.component < Component::Field,
            Scope::Fields(fields) => path.field().is_some_and(|field| fields.contains(&field)),
            Scope::Page { of, from, upto, .. } => {
                of.components().contains(&path.component)
                    && path.place().is_some_and(|place| place >= *from && upto.is_none_or(|upto| place < upto))
            }
        }
    }

    /// Drops the rows beyond the end of a page. `rows` must include every row of the page. Does nothing for other
    /// scopes.
    pub fn cut(&self, rows: &mut Vec<(Path, Row)>) {
        if let Some(end) = self.end(rows.iter().map(|(path, row)| (path, row))) {
            // Expiry rows have no position (`None`), so they stay in every page.
            rows.retain(|(path, _)| path.place() < Some(end));
        }
    }

    /// Lowers a page's upper bound to the cursor position `end`, unless it is already lower.
    pub fn up_to(&mut self, end: Option<u64>) {
        if let Scope::Page { upto, .. } = self {
            *upto = (*upto).into_iter().chain(end).min();
        }
    }

    /// Returns the exclusive cursor position at which this page ends, given its `rows`. The page says nothing about
    /// rows from there on. Returns `None` if the page reaches the end of the collection, or if this scope is not a
    /// page.
    pub fn end<'a>(&self, rows: impl Iterator<Item = (&'a Path, &'a Row)>) -> Option<u64> {
        let Scope::Page { upto, limit, .. } = self else { return None };
        let rows = rows.filter_map(|(path, row)| Some((path.place()?, row_bytes(path, row))));
        let mut rows: Vec<(u64, usize)> = rows.collect();
        rows.sort_unstable();
        let (mut bytes, mut places) = (0, 0);
        for same in rows.chunk_by(|(one, _), (two, _)| one == two) {
            bytes += same.iter().map(|(_, bytes)| bytes).sum::<usize>();
            places += 1;
            if places >= *limit || bytes >= PAGE_BYTES {
                return same.first().map(|(place, _)| place + 1).filter(|end| *end < PLACES).or(*upto);
            }
        }
        *upto
    }
}

/// Returns the nominal size of a row for page limits. Every replica must compute the same size, because they compare
/// pages.
pub fn row_bytes(path: &Path, row: &Row) -> usize {
    let payload = match row {
        Row::Field(entries) => {
            entries.iter().map(|entry| 32 + entry.payload.as_ref().map_or(0, |payload| payload.len())).sum()
        }
        Row::Births(births) => births.len() * 32,
        _ => 32,
    };
    path.member.len() + payload
}

/// The kind of collection that a page is read from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Collection {
    Members,
    Fields,
}

impl Collection {
    /// Returns the components that store this kind of collection.
    pub fn components(self) -> &'static [Component] {
        match self {
            Collection::Members => &[Component::Member],
            Collection::Fields => &[Component::Field, Component::FieldCounter, Component::FieldRetry],
        }
    }
}

/// The maximum number of cursor positions, and so roughly of members or fields, in a page.
pub const PAGE_PLACES: u32 = 10_000;
/// The budget of one step of a lane: the most rows that a read phase of a walk lists, and that a step of a long removal removes.
pub(crate) const STEP_ROWS: usize = 1_024;
/// A page ends once its rows reach this size in bytes.
pub const PAGE_BYTES: usize = 1 << 20;

/// The number of rows of each component, other than expiry rows, that [`Scope::Glance`] reads. A component that returns
/// fewer rows is complete.
pub const GLANCE: usize = 64;

/// A way in which an owner may shorten its reply to a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Shortcut {
    /// The owner replies [`Rows::Same`] if its rows have this digest.
    Digest(u128),
    /// The owner leaves out the garbage of a cluttered key, as of the coordinator's time `wall_ms`.
    Abridged { omits_expired: bool, wall_ms: u64 },
}

/// A replica's reply to a read.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Reading {
    pub rows: Rows,
    /// Set if the replica has applied the operation whose ID is in the request. Holds that operation's log entries. The
    /// list is empty if they have been trimmed from the log because every owner has them.
    pub op_known: Option<Vec<LogRow>>,
    /// True if the owner started empty and has not caught up. Its rows are valid, but their absence proves nothing.
    pub novice: bool,
    /// True if the key may hold a type other than a string. Reported only in the pre-read of a write to a string.
    pub mixed: bool,
}

/// The rows in a replica's reply to a read.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[allow(private_interfaces, reason = "only the engine reads through an index")]
pub enum Rows {
    /// The replica's rows match the digest in the request.
    Same,
    /// An owner's rows with its causal context, which distinguishes a removed row from one not yet received. The reply
    /// to an indexed read also has a description.
    Held { rows: Vec<(Path, Row)>, context: Context, description: Option<Box<Description>> },
    /// A fallback node's hints for the key.
    Hinted { deltas: Vec<Delta> },
}

/// A merged row that read repair sends to a replica.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RepairRow {
    pub path: Path,
    pub row: Row,
}

/// A replication log entry, with the current state of the rows that its mutation touched.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LogRow {
    pub dot: Dot,
    pub key: Key,
    pub rows: Vec<(Path, Option<Row>)>,
    /// The dots that the mutation removed. A receiver that has not seen them yet must not store them when they arrive.
    pub removes: Vec<Dot>,
    /// True if the mutation added an entry, rather than only removing entries.
    pub puts: bool,
    /// True if the mutation added an increment to its node's sum of its own increments to a counter.
    pub tally: bool,
    pub op_id: Option<OpId>,
    /// True if the operation ID must be stored for the whole `op_id_window`.
    pub remember: bool,
    /// The coordinator's HLC time when it built the mutation.
    pub made: Hlc,
}

impl LogRow {
    /// Returns the entry's own dot and the dots in its rows: every dot that a replica receives by applying the entry.
    pub fn dots(&self) -> Vec<Dot> {
        let standing = self.rows.iter().filter_map(|(_, row)| row.as_ref()).flat_map(Row::dots);
        standing.chain([self.dot]).collect()
    }
}
