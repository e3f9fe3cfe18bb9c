//! Takes a forwarded request to its owner and back, from cluster version 9. `docs/design/forwarding.md` describes the rules.
//!
//! | Module | Side | Job |
//! |---|---|---|
//! | `attempt` | sender | sends a request, renews its lease, and decides when to leave the owner |
//! | `clocks` | sender | reads the peers' clocks, on which it states the leases |
//! | `reach` | sender | looks for a relay to a silent first owner, and decides on the takeover |
//! | `detours` | sender | looks for a relay around a slow link |
//! | `inquiry` | sender | asks a silent owner for the outcome of a write that the next coordinator has rejected |
//! | `lease` | owner | knows until when each sender waits |
//! | `copies` | owner | runs a request once although it arrives on two paths, and answers on both |

pub(super) mod attempt;
mod client;
pub(super) mod clocks;
pub(super) mod copies;
mod detours;
pub(super) mod inquiry;
pub(super) mod lease;
pub(super) mod reach;

use super::{Coordinator, Origin, RequestContext};
use crate::data::id::{NodeId, Partition};
use crate::node::effects::Effects;
use crate::node::io::Traffic;
use crate::ring::capability::Capability;
use crate::storage::StoreError;
use crate::wire::forwarding::{Forwarding, ForwardingBody, Leg};
use crate::wire::levels::{LevelBody, LevelMessage};

/// The interval at which a sender checks on an owner that owes an answer.
const CHECK_US: u64 = 25_000;

#[inline]
pub(super) fn has_leases(cx: &RequestContext) -> bool {
    cx.view.has(Capability::Leases)
}

/// The way to a peer's shard. `hop` is the peer itself or a relay.
#[derive(Clone, Copy)]
struct Way {
    peer: NodeId,
    hop: NodeId,
    partition: Partition,
}

impl Way {
    fn direct(peer: NodeId, partition: Partition) -> Self {
        Self { peer, hop: peer, partition }
    }

    fn is_relayed(self) -> bool {
        self.hop != self.peer
    }

    fn send(self, out: &mut Effects, body: ForwardingBody) {
        self.send_as(out, Traffic::Foreground, body);
    }

    fn send_as(self, out: &mut Effects, traffic: Traffic, body: ForwardingBody) {
        let leg = if self.is_relayed() { Leg::To(self.peer) } else { Leg::Direct };
        let body = LevelBody::Forwarding(Forwarding { leg, body });
        out.send(self.hop, traffic, LevelMessage { partition: self.partition, body });
    }

    fn ask_clock(self, cx: &mut RequestContext) {
        self.send(cx.out, ForwardingBody::AskClock { asked_us: cx.now.mono_us, is_urgent: true });
    }
}

impl Coordinator {
    /// Sends a predecessor's report, through a relay if the link to its successor is cut.
    pub(super) fn send_keys_in_use(
        &self,
        cx: &mut RequestContext,
        (partition, peer): (Partition, NodeId),
        keys: Option<Vec<u64>>,
    ) {
        match self.reach(cx, peer) {
            reach::Reach::Through(hop) if hop != peer => {
                Way { peer, hop, partition }.send(cx.out, ForwardingBody::KeysInUse(keys));
            }
            _ => cx.out.send_level(peer, partition, LevelBody::KeysInUse(keys)),
        }
    }

    /// Handles a message that `hop` has sent or relayed. `undecided` is as in [`Coordinator::start`].
    pub(crate) fn handle_forwarding(
        &mut self,
        cx: &mut RequestContext,
        (hop, partition): (NodeId, Partition),
        Forwarding { leg, body }: Forwarding,
        undecided: Option<u64>,
    ) -> Result<(), StoreError> {
        let now_us = cx.now.mono_us;
        let peer = match leg {
            Leg::Direct => hop,
            Leg::To(peer) | Leg::From(peer) => peer,
        };
        // The relay may soon take over, and the owner must coordinate without the sender. Both thus learn of the fault early.
        if leg != Leg::Direct && matches!(body, ForwardingBody::AskClock { .. }) {
            self.peers.expect(peer, partition, now_us);
        }
        if matches!(leg, Leg::To(_)) {
            cx.out.send_level(peer, partition, LevelBody::Forwarding(Forwarding { leg: Leg::From(hop), body }));
            return Ok(());
        }
        let way = Way { peer, hop, partition };
        match body {
            ForwardingBody::AskClock { asked_us, is_urgent } => {
                let traffic = if is_urgent { Traffic::Foreground } else { Traffic::Background };
                let answer = ForwardingBody::Clock { asked_us, mono_us: now_us, wall_ms: cx.now.wall_ms };
                way.send_as(cx.out, traffic, answer);
            }
            ForwardingBody::Clock { asked_us, mono_us, wall_ms } => {
                self.clocks.record(peer, (asked_us, cx.now), mono_us, wall_ms);
                self.note_reached(way, now_us);
                self.note_detour(way, asked_us, now_us);
            }
            ForwardingBody::Renew { ticket, until_us } => {
                self.extend_lease(Origin::Peer { node: peer, ticket }, until_us);
            }
            ForwardingBody::Request(relayed) => self.take_relayed(cx, way, *relayed, undecided)?,
            ForwardingBody::Reply { ticket, response, proof } => {
                self.take_forward_reply(cx, peer, ticket, *response, proof)?;
            }
            ForwardingBody::ReplyLost { ticket } => self.handle_reply_lost(cx, way, ticket)?,
            ForwardingBody::KeysInUse(keys) if cx.view.is_owner(partition, peer) => {
                self.take_keys_in_use(now_us, (partition, peer), keys);
            }
            ForwardingBody::KeysInUse(_) => {}
        }
        Ok(())
    }
}
