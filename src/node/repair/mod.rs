//! Repair: finds the writes that this replica or a peer lacks, and fetches or sends them.
//!
//! `node::anti_entropy` and `node::read_repair` keep the records from which this module chooses its next step.

mod operation_sync;
pub(super) mod pulls;
mod rounds;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};

use super::anti_entropy::AntiEntropy;
use super::io::ShardOptions;
use super::last_stop::LastStop;
use super::read_repair::RepairQueue;
use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::node::context::ShardContext;
use crate::ring::view::View;
use operation_sync::OperationSync;
use rounds::ROUND_PARTS;
use snapshots::Snapshots;
pub(crate) use snapshots::{Job, Outcome, ReplayPace};

/// Once a node's replication log exceeds this many bytes, entries that only unreachable owners lack may be trimmed.
const LOG_BYTES_MAX: u64 = 2 << 30;
/// Transfers may use the part of `sync_rate` that they left unused for this long. Without that, each page that arrives
/// would delay all requests, however slow the transfers are.
const RATE_CREDIT_US: u64 = 50_000;

/// One shard's anti-entropy, read repairs, snapshot transfers and log trimming.
pub(super) struct Repair {
    pub anti_entropy: AntiEntropy,
    pub read_repairs: RepairQueue,
    pub snapshots: Snapshots,
    pub operation_sync: OperationSync,
    /// Partitions with rows left by an unfinished full sync, whose dots are being added to the causal context. The
    /// value is the last row key processed.
    adopting: BTreeMap<Partition, Option<bytes::Bytes>>,
    pub adopt_at_us: u64,
    /// The peers whose logs have turned out to start too late, since the partition's last useful page or full sync.
    short_logs: BTreeMap<Partition, Vec<NodeId>>,
    /// Earliest monotonic time at which the next page of any transfer may be requested. Enforces the sync rate limit.
    pub transfer_at_us: u64,
    /// This shard's share of [`LOG_BYTES_MAX`].
    pub log_bytes_max: u64,
    /// Per partition, a causal context that all owners had applied, and the time at which that was known. The
    /// replication log is trimmed up to this context once `ShardOptions::log_keep_us` has passed.
    trim_frontiers: BTreeMap<Partition, (Context, u64)>,
    /// Partitions whose log is ready to be trimmed.
    trims: BTreeSet<Partition>,
    pub trim_at_us: u64,
    /// Monotonic time at which the next part of the anti-entropy round runs.
    pub round_at_us: u64,
    /// Index of the next part of the anti-entropy round, below [`ROUND_PARTS`].
    part: u16,
    /// Minimum number of parts to run when the round's timer next fires. Set to a whole round at start-up and when a peer
    /// returns.
    parts_due: u16,
    pub last_stop: LastStop,
    /// The monotonic time at which a replica first caught up with a majority after an orderly stop, while an owner was down.
    majority_at_us: BTreeMap<Partition, u64>,
}

impl Repair {
    pub fn new(options: &ShardOptions, view: &View, now: Now) -> Self {
        let mut anti_entropy = AntiEntropy::default();
        for peer in view.peers_of(options.me).map(|member| member.id).filter(|peer| view.is_up(*peer)) {
            anti_entropy.peer_returned(peer);
        }
        Self {
            anti_entropy,
            read_repairs: RepairQueue::default(),
            snapshots: Snapshots::default(),
            operation_sync: OperationSync::default(),
            adopting: BTreeMap::new(),
            adopt_at_us: u64::MAX,
            short_logs: BTreeMap::new(),
            transfer_at_us: 0,
            log_bytes_max: LOG_BYTES_MAX / u64::from(options.lanes),
            trim_frontiers: BTreeMap::new(),
            trims: BTreeSet::new(),
            trim_at_us: u64::MAX,
            round_at_us: now.mono_us,
            part: 0,
            parts_due: ROUND_PARTS,
            last_stop: LastStop::Unclean,
            majority_at_us: BTreeMap::new(),
        }
    }

    /// Starts a whole round at once, which pulls the missing dots from a peer that has returned.
    pub fn handle_peer_up(&mut self, now: Now, peer: NodeId) {
        self.anti_entropy.peer_returned(peer);
        (self.round_at_us, self.parts_due) = (now.mono_us, ROUND_PARTS);
    }

    /// Starts the timers of all transfers from a peer again, because the link is busy and their answers may be on the way.
    pub fn await_transfers(&mut self, now: Now, peer: NodeId) {
        self.anti_entropy.await_pulls(now.mono_us, peer);
        self.operation_sync.await_pages(now.mono_us, peer);
        self.await_chunks(now.mono_us, peer);
    }

    /// Ends all transfers with a peer that is down or has lost its connection.
    pub fn handle_link_down(&mut self, cx: &mut ShardContext, peer: NodeId) {
        self.anti_entropy.peer_left(peer);
        self.abandon_snapshots(cx, |_, other| other == peer);
    }

    /// Forgets the reports of a peer that has lost its disk, and the trim frontiers that rest on them.
    pub fn forget_peer(&mut self, cx: &mut ShardContext, peer: NodeId) {
        self.anti_entropy.forget_peer(peer);
        self.abandon_snapshots(cx, |_, other| other == peer);
        self.trim_frontiers.clear();
        self.trims.clear();
    }

    /// Keeps only the state of the partitions and peers that the previous view, `before`, shares with the current one.
    pub fn change_epoch(&mut self, cx: &mut ShardContext, before: &View) {
        let (view, me) = (cx.view, cx.options.me);
        self.trim_frontiers.clear();
        self.trims.clear();
        let shares = |view: &View, partition, peer| view.is_holder(partition, me) && view.is_holder(partition, peer);
        self.anti_entropy.retain(|partition, peer| {
            shares(before, partition, peer) && shares(view, partition, peer) && view.is_active(peer)
        });
        self.operation_sync.change_holders(before, view);
        self.adopting.retain(|partition, _| view.is_holder(*partition, me));
        self.abandon_snapshots(cx, |partition, peer| !shares(view, partition, peer) || !view.is_active(peer));
    }

    /// Counts transferred bytes against `sync_rate`, which delays the next request for any kind of transfer.
    pub fn limit_rate(&mut self, cx: &mut ShardContext, bytes: usize) {
        if let Some(wait_us) = (bytes as u64 * 1_000_000).checked_div(cx.options.sync_bytes_per_second) {
            self.transfer_at_us = self.transfer_at_us.max(cx.now.mono_us.saturating_sub(RATE_CREDIT_US)) + wait_us;
            self.anti_entropy.rest(cx.now.mono_us, wait_us);
        }
    }
}
