//! Proves how recently an owner had every write that a majority of the owners held.
//!
//! An owner notes its own time and *probes* the other owners for their causal contexts. Once it has applied the contexts
//! of a majority, itself included, it is fresh as of that time: every majority write from before then is in one of those
//! contexts. No two clocks are compared. `docs/design/sessions.md` has an example.

use std::collections::{BTreeMap, VecDeque};

use super::injected_bugs::InjectedBug;
use super::io::ShardOptions;
use super::probes::{self, PeerLanes};
use super::replica::{PartitionState, Replica};
use super::serial::Serial;
use crate::data::clock::Now;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::ring::view::View;
use crate::wire::levels::{LevelBody, LevelMessage, Probe, ProbeReply};
use crate::wire::message::Ticket;

/// A partition is probed for this long after a read has asked for its age.
pub(crate) const WATCH_US: u64 = 10_000_000;
const INTERVAL_US_MIN: u64 = 100_000;
/// The number of rounds whose replies are still accepted.
const ROUNDS_MAX: usize = 32;
/// A shard with this many watched partitions probes all that it owns. Reads of random keys would otherwise start with
/// one quorum read for each partition.
const WATCHES_FOR_ALL: usize = 16;

/// One shard's probes and proofs.
pub(crate) struct Freshness {
    /// For each partition whose age a read has asked for, the smallest recent bound and the time of that read.
    watches: BTreeMap<Partition, Watch>,
    evidence: BTreeMap<Partition, Evidence>,
    /// The latest rounds of probes, each with the time before it was sent.
    rounds: VecDeque<(Ticket, Now)>,
    next_round: Ticket,
    peer_lanes: PeerLanes,
    due_us: Option<u64>,
}

struct Watch {
    interval_us: u64,
    until_us: u64,
}

/// What the other owners have reported about one partition since the local copy was last replaced.
struct Evidence {
    /// The value of `PartitionState::forgotten` for which the evidence holds.
    resets: u64,
    first_round: Ticket,
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Default)]
struct Peer {
    /// The local replica has all that the peer had at this time.
    covered: Option<Now>,
    /// The oldest and the newest context that the local replica does not cover yet. A replica that always lags behind
    /// a busy partition reaches the oldest. The newest helps if a dot of the oldest was lost with a disk.
    targets: Vec<(Now, Context)>,
}

impl Peer {
    fn cover(&mut self, asked: Now) {
        if self.covered.is_none_or(|covered| covered.mono_us < asked.mono_us) {
            self.covered = Some(asked);
        }
        self.targets.retain(|(at, _)| at.mono_us > asked.mono_us);
    }

    fn advance(&mut self, seen: &Context) {
        while let Some((asked, _)) = self.targets.iter().rfind(|(_, target)| seen.covers(target)) {
            self.cover(*asked);
        }
    }
}

impl Freshness {
    /// Each process must choose a different `first_round`, so that no reply to an earlier process is accepted.
    pub fn new(first_round: Ticket) -> Self {
        Self {
            watches: BTreeMap::new(),
            evidence: BTreeMap::new(),
            rounds: VecDeque::new(),
            next_round: first_round,
            peer_lanes: PeerLanes::default(),
            due_us: None,
        }
    }

    /// Returns the monotonic time at which [`Freshness::probe`] should next be called.
    pub fn due_us(&self) -> u64 {
        self.due_us.unwrap_or(u64::MAX)
    }

    /// Drops all proofs, because the owners may have changed.
    pub fn change_epoch(&mut self) {
        self.evidence.clear();
        self.rounds.clear();
        self.peer_lanes = PeerLanes::default();
        self.due_us = self.due_us.map(|_| 0);
    }

    /// Returns the age of this owner's copy of the partition, if it has a proof.
    pub fn age_ms(&mut self, now: Now, view: &View, partition: Partition, state: &PartitionState) -> Option<u64> {
        let evidence = self.evidence.get_mut(&partition).filter(|evidence| evidence.resets == state.forgotten)?;
        evidence.peers.values_mut().for_each(|peer| peer.advance(&state.seen));
        let ages = || evidence.peers.values().filter_map(|peer| Some(elapsed_ms(peer.covered?, now)));
        let has_majority = |age_ms: &u64| ages().filter(|other| other <= age_ms).count() >= view.owner_count() / 2;
        ages().filter(has_majority).min().filter(|_| !is_bootstrapping(state))
    }

    /// Keeps the partition's age below `bound_ms` for the next [`WATCH_US`], as far as probes can.
    pub fn watch(&mut self, now: Now, partition: Partition, bound_ms: u64) {
        let interval_us = bound_ms.saturating_mul(500).clamp(INTERVAL_US_MIN, WATCH_US / 2);
        let known = self.watches.get(&partition).filter(|known| known.until_us > now.mono_us);
        if known.is_some_and(|known| known.interval_us < interval_us) {
            return;
        }
        let is_probed = known.is_some() || self.watches.len() >= WATCHES_FOR_ALL;
        let pause_us = if is_probed { interval_us } else { INTERVAL_US_MIN };
        let due_us = self.rounds.back().map_or(0, |(_, sent)| sent.mono_us + pause_us).max(now.mono_us);
        self.due_us = Some(self.due_us().min(due_us));
        self.watches.insert(partition, Watch { interval_us, until_us: now.mono_us + WATCH_US });
    }

    /// Starts a round, and returns its messages.
    pub fn probe(
        &mut self,
        now: Now,
        view: &View,
        options: &ShardOptions,
        replica: &mut Replica,
    ) -> Vec<(NodeId, LevelMessage)> {
        self.watches.retain(|_, watch| watch.until_us > now.mono_us);
        self.due_us = self.watches.values().map(|watch| now.mono_us + watch.interval_us).min();
        let round = self.next_round;
        self.next_round += 1;
        if self.rounds.len() == ROUNDS_MAX {
            self.rounds.pop_front();
        }
        self.rounds.push_back((round, now));
        let mut lists: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        let is_watched = |at: &Partition| self.watches.len() >= WATCHES_FOR_ALL || self.watches.contains_key(at);
        let served = replica.share.partitions(view.layout.partitions);
        for partition in served.filter(is_watched).filter(|at| view.is_owner(*at, options.me)) {
            let Some(state) = replica.loaded(partition).filter(|state| !is_bootstrapping(state)) else { continue };
            if self.evidence.get(&partition).is_none_or(|evidence| evidence.resets != state.forgotten) {
                let evidence = Evidence { resets: state.forgotten, first_round: round, peers: BTreeMap::new() };
                self.evidence.insert(partition, evidence);
            }
            let digest = replica.context_digest(partition);
            for peer in view.owners(partition).filter(|peer| *peer != options.me && view.is_up(*peer)) {
                lists.entry(peer).or_default().push((partition, digest));
            }
        }
        let mut messages = Vec::new();
        for (peer, mut list) in lists {
            for digests in self.peer_lanes.divide(peer, options.lanes, &mut list) {
                let body = LevelBody::Probe(Probe { round, digests: digests.into() });
                messages.push((peer, LevelMessage { partition: digests[0].0, body }));
            }
        }
        messages
    }

    /// Records a reply that `from` has sent under this shard's epoch.
    pub fn handle_reply(&mut self, now: Now, from: NodeId, reply: ProbeReply, replica: &Replica, serial: &Serial) {
        let Some((_, sent)) = self.rounds.iter().find(|(round, _)| *round == reply.round) else { return };
        let asked = if replica.planted == InjectedBug::AgeFromReply { now } else { *sent };
        self.peer_lanes.learn(from, &reply);
        for (partition, context) in reply.contexts {
            let evidence = self.evidence.get_mut(&partition).filter(|evidence| evidence.first_round <= reply.round);
            let Some(peer) = evidence.map(|evidence| evidence.peers.entry(from).or_default()) else { continue };
            let Some(state) = replica.loaded(partition) else { continue };
            match with_undecided(context, serial, partition).filter(|theirs| !state.seen.covers(theirs)) {
                Some(target) if replica.planted != InjectedBug::FreshBeforeApplied => {
                    peer.advance(&state.seen);
                    peer.targets.truncate(1);
                    peer.targets.push((asked, target));
                }
                _ => peer.cover(asked),
            }
        }
    }
}

/// Answers a peer's probe for the partitions that this shard owns and has caught up on.
pub(crate) fn answer(
    probe: Probe,
    view: &View,
    options: &ShardOptions,
    replica: &mut Replica,
    serial: &Serial,
) -> ProbeReply {
    let mut reply = probes::answer(&probe, view, options, replica, |replica, partition| {
        !replica.loaded(partition).is_some_and(is_bootstrapping)
            || options.planted == InjectedBug::BootstrappingPeersVouch
    });
    for (partition, context) in &mut reply.contexts {
        *context = with_undecided(context.take(), serial, *partition);
    }
    reply
}

/// Adds the serial writes that this owner has accepted but not applied, because their leader may have acknowledged them.
fn with_undecided(mut context: Option<Context>, serial: &Serial, partition: Partition) -> Option<Context> {
    for mutation in serial.undecided(partition).iter().flat_map(|delta| &delta.mutations) {
        context.get_or_insert_default().insert(mutation.dot);
    }
    context
}

fn is_bootstrapping(state: &PartitionState) -> bool {
    state.novice || state.tail_lost
}

/// Returns the time since `then`, rounded up. The monotonic clock stops while the machine is suspended, and the wall
/// clock can be set back, so the larger of their two differences counts.
fn elapsed_ms(then: Now, now: Now) -> u64 {
    now.mono_us.saturating_sub(then.mono_us).div_ceil(1_000).max(now.wall_ms.saturating_sub(then.wall_ms))
}
