//! Simulator events and their order: by time, with ties broken randomly so that different seeds explore different
//! orders.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::background::Background;
use super::network::Packet;
use crate::data::id::NodeId;
use crate::data::op::Response;
use crate::node::event::Event as Input;
use crate::wire::control::ControlMessage;

pub(super) enum Event {
    Deliver(Box<Packet>),
    /// A link of limited bandwidth is free for its next segment.
    Transmit {
        from: usize,
        to: usize,
    },
    DeliverControl {
        to: usize,
        process: u64,
        from: usize,
        message: Box<ControlMessage>,
    },
    ControlTick {
        node: usize,
        process: u64,
    },
    /// A shard asks its control plane to compare cluster records with a peer.
    Greet {
        node: usize,
        process: u64,
        peer: NodeId,
    },
    /// The operator's next action is due.
    Operate,
    Input {
        to: usize,
        process: u64,
        input: Input,
    },
    Batch {
        node: usize,
        lane: usize,
        process: u64,
    },
    Wake {
        node: usize,
        lane: usize,
        process: u64,
    },
    Sync {
        node: usize,
        process: u64,
    },
    /// A worker-thread job or an fsync, started by one shard's background work, makes progress.
    Background {
        node: usize,
        lane: usize,
        process: u64,
        what: Background,
    },
    Resume {
        node: usize,
        process: u64,
    },
    Start {
        node: usize,
    },
    /// Node `at` learns whether node `of` is up. If `forced` is set, it gets that value instead of the truth.
    Notice {
        at: usize,
        of: usize,
        forced: Option<bool>,
    },
    GossipTick {
        node: usize,
        process: u64,
    },
    /// A datagram about the members that yield arrives.
    YieldNotices {
        to: usize,
        from: usize,
        datagram: Bytes,
    },
    Fault(usize),
    /// A stopping node has yielded, and exits.
    Exit {
        node: usize,
        process: u64,
        down_us: u64,
    },
    /// One crash of a crash loop.
    Crash {
        node: usize,
        down_us: u64,
    },
    /// A stored row is damaged.
    Rot {
        draw: u64,
    },
    /// A failing disk starts working again, and its node restarts if the failure stopped it.
    RepairDisk {
        node: usize,
        down_us: u64,
    },
    /// A node's disk is replaced by an old backup.
    Restore {
        node: usize,
        down_us: u64,
    },
    /// A clock that jumped is corrected.
    SetClock {
        node: usize,
        skew_ms: i64,
    },
    Reopen {
        from: usize,
        to: usize,
    },
    Client {
        client: usize,
    },
    /// A frontend or one of its clients has something to do.
    Frontends,
    /// The next key-scan request is due.
    Scan,
    Try {
        call: usize,
    },
    Answer {
        ticket: u64,
        response: Response,
    },
    /// A native write of a timed plan is due, on a key with this hash tag.
    TimedCall {
        tag: u64,
    },
    /// The client of a leased attempt may leave its node.
    LeaseOver {
        node: usize,
        ticket: u64,
    },
    GiveUp {
        ticket: u64,
    },
}

/// The pending events, ordered by their time, then by a random number, then by a unique serial number.
pub(super) type Queue = BTreeMap<(u64, u64, u64), Event>;
