//! The rules for a write whose client has granted a lease, and so has another node to try.

use super::Forwarder;
use super::lease::Lease;
use crate::data::id::Partition;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::{Origin, write_quorum};

impl Lease {
    #[inline]
    pub fn is_from_client(self, origin: Origin) -> bool {
        self != Self::NONE && matches!(origin, Origin::Door { .. })
    }
}

impl Forwarder {
    /// Returns the lease of a request that starts now. A client does not wait for the spread of the owners' wall clocks, as a
    /// forwarding node does, so its lease ends that much earlier.
    #[inline]
    pub(in crate::node::coordinator) fn first_lease(
        &self,
        cx: &mut RequestContext,
        origin: Origin,
        partition: Partition,
    ) -> Lease {
        let mut lease = cx.requests.lease_of(origin, cx.now.mono_us);
        if lease.is_from_client(origin) {
            lease.ends_us = lease.ends_us.saturating_sub(self.clocks.spread_us(cx, partition));
        }
        lease
    }
}

/// Returns the number of owners that answer this node if they are no majority, although further owners are up.
pub(in crate::node::coordinator) fn responsive_minority(cx: &RequestContext, partition: Partition) -> Option<u8> {
    let mut owners = cx.view.owners(partition);
    let heard = owners.clone().filter(|node| cx.hears(*node)).count();
    (heard * 2 <= owners.len() && owners.any(|node| cx.view.is_up(node) && !cx.hears(node))).then_some(heard as u8)
}

/// Returns true if a write should fail now, because this node seems cut off and the client can retry elsewhere.
#[inline]
pub(in crate::node::coordinator) fn releases_client(cx: &RequestContext, running: &InFlightRequest) -> bool {
    if !running.lease.is_from_client(running.origin) || running.may_lower_level() {
        return false;
    }
    // The owner of a forwarded write may create it until the lease ends.
    let may_end = running.lease.has_ended(cx) || !matches!(running.stage, Stage::Forwarded { .. });
    let heard = responsive_minority(cx, running.partition);
    may_end && heard.is_some_and(|heard| heard < write_quorum(cx, running).least())
}
