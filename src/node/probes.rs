//! Asks other owners for their causal contexts, and answers them. A batch's round and the proofs of freshness both do so.
//!
//! A probe lists partitions with the digests of the sender's contexts, so the reply carries only the contexts that differ.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::io::ShardOptions;
use super::replica::Replica;
use crate::data::id::{NodeId, Partition};
use crate::ring::view::View;
use crate::wire::levels::{Probe, ProbeReply};

/// The most partitions in one message.
const PARTITIONS_MAX: usize = 128;

/// A partition, and the digest of its context if the sender has one.
pub(crate) type Probed = (Partition, Option<u64>);

/// Each peer's `ProbeReply::lanes`. One message can only list partitions of one of its receiver's shards.
#[derive(Default)]
pub(crate) struct PeerLanes(BTreeMap<NodeId, u16>);

impl PeerLanes {
    /// A refusal reports no lanes.
    pub fn learn(&mut self, from: NodeId, reply: &ProbeReply) {
        if reply.lanes > 0 {
            self.0.insert(from, reply.lanes);
        }
    }

    /// Divides `all` into the lists of the probes for `peer`. A peer that has never replied is assumed to have `own_lanes`.
    pub fn divide<'a>(
        &self,
        peer: NodeId,
        own_lanes: u16,
        all: &'a mut [Probed],
    ) -> impl Iterator<Item = &'a [Probed]> + use<'a> {
        let lanes = self.0.get(&peer).copied().unwrap_or(own_lanes).max(1);
        all.sort_unstable_by_key(|(partition, _)| (partition.0 % lanes, *partition));
        all.chunk_by(move |one, other| one.0.0 % lanes == other.0.0 % lanes)
            .flat_map(|lane| lane.chunks(PARTITIONS_MAX))
    }
}

/// Answers a probe for the partitions that this shard owns, and that `may_report` allows.
pub(crate) fn answer(
    probe: &Probe,
    view: &View,
    options: &ShardOptions,
    replica: &mut Replica,
    may_report: impl Fn(&Replica, Partition) -> bool,
) -> ProbeReply {
    let mut contexts = SmallVec::<[_; 1]>::with_capacity(probe.digests.len());
    for &(partition, theirs) in &probe.digests {
        let is_served = partition.0 < view.layout.partitions && replica.share.contains(partition);
        if is_served && view.is_owner(partition, options.me) && may_report(replica, partition) {
            let differs = theirs.is_none() || theirs != replica.context_digest(partition);
            contexts.extend(replica.loaded(partition).map(|state| (partition, differs.then(|| state.seen.clone()))));
        }
    }
    ProbeReply { round: probe.round, lanes: replica.share.modulus(), contexts }
}
