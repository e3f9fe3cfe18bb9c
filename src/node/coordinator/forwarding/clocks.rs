//! The readings of the peers' clocks, with which a sender states a lease on its receiver's clock.
//!
//! A peer has read its clock before its answer arrives, so that clock shows at least the reading plus the time since. A lease
//! therefore ends at the receiver no later than at the sender, however long any message was delayed.

use std::collections::BTreeMap;

use super::{Forwarder, Way};
use crate::data::clock::Now;
use crate::data::id::{NodeId, Partition};
use crate::node::coordinator::context::RequestContext;
use crate::node::io::Traffic;
use crate::wire::forwarding::ForwardingBody;
use crate::wire::transit::DRIFT_DIVISOR;

/// A reading is repeated after this long.
const REFRESH_US: u64 = 10_000_000;
/// An older reading is not used, because the allowance for drift would take too much from a lease.
const AGE_MAX_US: u64 = 60_000_000;

struct Reading {
    asked_us: u64,
    answered_us: u64,
    /// The least that the peer's monotonic clock showed at `answered_us`.
    mono_us: u64,
    /// The least and the most by which the peer's wall clock is ahead of this node's.
    ahead_ms: (i64, i64),
}

impl Reading {
    fn at(&self, own_us: u64) -> u64 {
        let drift_us = own_us.abs_diff(self.answered_us) / DRIFT_DIVISOR;
        self.mono_us.saturating_add(own_us).saturating_sub(self.answered_us + drift_us)
    }
}

/// At most one reading for each member.
#[derive(Default)]
pub(in crate::node::coordinator) struct PeerClocks(BTreeMap<NodeId, Reading>);

impl PeerClocks {
    /// Records the answer to a question that was sent at `asked_us`.
    pub(super) fn record(&mut self, node: NodeId, (asked_us, now): (u64, Now), mono_us: u64, wall_ms: u64) {
        let earlier = self.0.get(&node);
        if asked_us > now.mono_us || earlier.is_some_and(|earlier| earlier.asked_us > asked_us) {
            return;
        }
        // A delayed answer keeps a better reading, unless it shows that the peer has restarted.
        let kept = earlier.filter(|earlier| earlier.at(asked_us) <= mono_us);
        let mono_us = kept.map_or(mono_us, |earlier| earlier.at(now.mono_us).max(mono_us));
        let least_ms = wall_ms.wrapping_sub(now.wall_ms + 1).cast_signed();
        let ahead_ms = (least_ms, least_ms.saturating_add_unsigned((now.mono_us - asked_us) / 1_000 + 3));
        self.0.insert(node, Reading { asked_us, answered_us: now.mono_us, mono_us, ahead_ms });
    }

    /// Returns a time that the peer's clock has certainly reached when this node's shows `own_us`.
    pub(super) fn translate(&self, node: NodeId, own_us: u64) -> Option<u64> {
        self.0.get(&node).filter(|reading| own_us < reading.answered_us + AGE_MAX_US).map(|it| it.at(own_us))
    }

    /// Returns the time by which the wall clocks of this node and the partition's owners certainly differ.
    pub(super) fn spread_us(&self, cx: &RequestContext, partition: Partition) -> u64 {
        let offsets = cx.view.owners(partition).filter_map(|node| self.0.get(&node)).map(|it| it.ahead_ms);
        let (fastest, slowest) = offsets.fold((0, 0), |(fast, slow), (least, most)| (least.max(fast), most.min(slow)));
        i64::abs_diff(fastest, slowest).min(cx.options.clock_ahead_max_ms) * 1_000
    }
}

impl Forwarder {
    /// Drops the reading of a peer that has a new link, and may thus be a new process with a new clock.
    pub(crate) fn forget_clock(&mut self, node: NodeId) {
        self.clocks.0.remove(&node);
    }

    /// Asks for the clocks whose readings are missing or old, so that no request has to wait for one.
    pub(crate) fn read_clocks(&mut self, cx: &mut RequestContext) {
        let (view, asked_us) = (cx.view, cx.now.mono_us);
        self.clocks.0.retain(|node, _| view.is_up(*node));
        self.contacts.forget_unreachable(view);
        let address = cx.replica.share.partitions(view.layout.partitions).next();
        // A node that has no cluster record yet would drop the answers.
        let Some(address) = address.filter(|_| view.is_founded()) else { return };
        for node in view.up_members().map(|member| member.id) {
            let is_due = self.clocks.0.get(&node).is_none_or(|reading| asked_us >= reading.answered_us + REFRESH_US);
            if is_due && node != cx.options.me {
                let question = ForwardingBody::AskClock { asked_us, is_urgent: false };
                Way::direct(node, address).send_as(cx.out, Traffic::Background, question);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_survives_a_delayed_answer_but_not_a_restart() {
        let (mut clocks, node) = (PeerClocks::default(), NodeId(1));
        let mut read = |asked_us, mono_us, theirs_us| {
            clocks.record(node, (asked_us, Now { mono_us, wall_ms: 0 }), theirs_us, 0);
            clocks.translate(node, mono_us).unwrap()
        };
        // The peer's clock is 7 s ahead.
        assert_eq!(read(998_000, 1_000_000, 7_999_000), 7_999_000);
        assert_eq!(read(1_500_000, 2_000_000, 8_501_000), 8_998_800);
        assert_eq!(read(2_998_000, 3_000_000, 5_000), 5_000);
        assert_eq!(read(2_500_000, 3_000_000, 9_501_000), 5_000, "the earlier process has sent this answer");
        assert_eq!(clocks.translate(node, 3_000_000 + AGE_MAX_US), None);
    }
}
