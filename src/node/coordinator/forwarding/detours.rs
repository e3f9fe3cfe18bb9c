//! Sends the requests for a first owner through a relay while the direct link to that owner is slow.
//!
//! An owner that is slow for all nodes yields instead. A sender cannot tell the two cases apart, so it measures the relays.

use std::collections::BTreeMap;

use super::reach::ask_on_all_ways;
use super::{Forwarder, Way};
use crate::data::id::{NodeId, Partition};
use crate::node::coordinator::context::RequestContext;
use crate::ring::view::View;

/// A relayed request carries no voucher, so it may cost a further round trip. A sender therefore uses a relay only if the direct
/// round trip is `FACTOR` times as long as the relayed one, and at least `MARGIN_US` longer.
const FACTOR: u64 = 4;
const MARGIN_US: u64 = 50_000;
/// While a sender has requests for an owner behind a slow link, it measures the relayed round trips at this interval.
const MEASURE_US: u64 = 100_000;
/// A relay is used for this long after its latest answer.
const VALID_US: u64 = 3 * MEASURE_US;

#[derive(Default)]
struct Detour {
    measure_us: u64,
    /// The relay, and the time until which it is used.
    hop: Option<(NodeId, u64)>,
}

/// The table has at most one entry for each member that is up.
#[derive(Default)]
pub(super) struct Detours(BTreeMap<NodeId, Detour>);

impl Detours {
    #[inline]
    pub fn hop(&self, owner: NodeId, now_us: u64) -> Option<NodeId> {
        self.0.get(&owner)?.hop.filter(|(_, until_us)| now_us < *until_us).map(|(hop, _)| hop)
    }

    pub fn forget_unreachable(&mut self, view: &View) {
        self.0.retain(|owner, _| view.is_up(*owner));
    }
}

impl Forwarder {
    /// Probes `owner` through the relays, if the direct link has become slow and the next measurement is due.
    #[inline]
    pub(super) fn measure_detours(&mut self, cx: &mut RequestContext, owner: NodeId, partition: Partition) {
        if cx.peers.round_trip_us(owner) > MARGIN_US
            && cx.peers.has_slowed(owner)
            && cx.peers.is_slow(owner, cx.view.owners(partition))
        {
            let detour = self.contacts.detours.0.entry(owner).or_default();
            if cx.now.mono_us >= detour.measure_us {
                detour.measure_us = cx.now.mono_us + MEASURE_US;
                ask_on_all_ways(cx, owner, partition);
            }
        }
    }

    /// Records an owner's answer to the probe that was sent at `asked_us`. A relay stays in use for as long as it is fast.
    pub(super) fn note_detour(&mut self, cx: &RequestContext, way: Way, asked_us: u64) {
        let now_us = cx.now.mono_us;
        let (took_us, detours) = (now_us.saturating_sub(asked_us), &mut self.contacts.detours);
        if way.is_relayed()
            && cx.peers.round_trip_us(way.peer) > (FACTOR * took_us).max(took_us + MARGIN_US)
            && detours.hop(way.peer, now_us).is_none_or(|hop| hop == way.hop)
            && let Some(detour) = detours.0.get_mut(&way.peer)
        {
            detour.hop = Some((way.hop, now_us + VALID_US));
        }
    }
}
