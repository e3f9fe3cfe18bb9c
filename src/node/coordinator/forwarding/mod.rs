//! Takes a request to the node that coordinates it, and the reply back. `docs/design/forwarding.md` describes the rules.
//!
//! | Module | Side | Job |
//! |---|---|---|
//! | `route` | sender | chooses the coordinator |
//! | `send` | sender | forwards a request, takes the reply, and tries the next node after a refusal |
//! | `units` | sender | keeps a transaction or script at the node that has its lock |
//! | `attempt` | sender | sends a request, renews its lease, and decides when to leave the owner |
//! | `clocks` | sender | reads the peers' clocks, on which it states the leases |
//! | `reach` | sender | looks for a relay to a silent first owner, and decides on the takeover |
//! | `detours` | sender | looks for a relay around a slow link |
//! | `inquiry` | sender | asks a silent owner for the outcome of a write that the next coordinator has rejected |
//! | `lease` | owner | knows until when each sender waits |
//! | `copies` | owner | runs a request once although it arrives on two paths, and answers on both |
//! | `client` | owner | applies the lease that a Rust client has granted |
//! | `succession` | owner | passes the role of the first owner on when a node begins or ceases to yield |

pub(super) mod attempt;
pub(super) mod client;
mod clocks;
pub(super) mod copies;
mod detours;
pub(super) mod inquiry;
pub(super) mod lease;
mod reach;
pub(super) mod route;
mod send;
pub(super) mod succession;
mod units;

use std::collections::BTreeMap;

use super::Origin;
use super::context::RequestContext;
use super::next::{Next, Step};
use crate::data::id::{NodeId, Partition};
use crate::node::effects::Effects;
use crate::node::io::Traffic;
use crate::wire::forwarding::{Forwarding, ForwardingBody, Leg};
use crate::wire::levels::{LevelBody, LevelMessage};

/// The interval at which a sender checks on an owner that owes an answer.
const CHECK_US: u64 = 25_000;

/// The state of one shard as the sender and as the receiver of forwarded requests.
#[derive(Default)]
pub(crate) struct Forwarder {
    copies: copies::ForwardDedup,
    clocks: clocks::PeerClocks,
    contacts: reach::Contacts,
    successions: succession::Successions,
    /// The time of each owner's latest reply to a unit. Other messages do not show that the owner receives any.
    unit_replied_us: BTreeMap<NodeId, u64>,
}

/// The way to a peer's shard. `hop` is the peer itself or a relay.
#[derive(Clone, Copy)]
pub(super) struct Way {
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

impl Forwarder {
    /// Sends a predecessor's report, through a relay if the link to its successor is cut.
    fn send_keys_in_use(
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

    /// Returns the time of the earliest timer.
    #[inline]
    pub(super) fn due_us(&self) -> Option<u64> {
        self.contacts.due_us().into_iter().chain(self.successions.due_us()).min()
    }

    /// Handles any message but a request, which `life` starts.
    pub(super) fn receive(&mut self, cx: &mut RequestContext, way: Way, body: ForwardingBody) -> Step {
        let (Way { peer, partition, .. }, now_us) = (way, cx.now.mono_us);
        match body {
            ForwardingBody::AskClock { asked_us, is_urgent } => {
                let traffic = if is_urgent { Traffic::Foreground } else { Traffic::Background };
                let answer = ForwardingBody::Clock { asked_us, mono_us: now_us, wall_ms: cx.now.wall_ms };
                way.send_as(cx.out, traffic, answer);
            }
            ForwardingBody::Clock { asked_us, mono_us, wall_ms } => {
                self.clocks.record(peer, (asked_us, cx.now), mono_us, wall_ms);
                self.note_reached(cx, way);
                self.note_detour(cx, way, asked_us);
            }
            ForwardingBody::Renew { ticket, until_us } => {
                cx.requests.extend_lease(Origin::Peer { node: peer, ticket }, until_us);
            }
            ForwardingBody::Reply { ticket, response, proof } => {
                return self.take_forward_reply(cx, peer, ticket, *response, proof);
            }
            ForwardingBody::ReplyLost { ticket } => return self.handle_reply_lost(cx, way, ticket),
            ForwardingBody::KeysInUse(keys) if cx.view.is_owner(partition, peer) => {
                self.take_keys_in_use(cx, (partition, peer), keys);
            }
            ForwardingBody::KeysInUse(_) | ForwardingBody::Request(_) => {}
        }
        Ok(Next::Done)
    }
}

/// Returns a message that `hop` has sent or relayed, with the way back to its sender. Passes it on instead if this node is the relay.
pub(super) fn unwrap_message(
    cx: &mut RequestContext,
    (hop, partition): (NodeId, Partition),
    Forwarding { leg, body }: Forwarding,
) -> Option<(Way, ForwardingBody)> {
    let now_us = cx.now.mono_us;
    let peer = match leg {
        Leg::Direct => hop,
        Leg::To(peer) | Leg::From(peer) => peer,
    };
    // The relay may soon take over, and the owner must coordinate without the sender. Both thus learn of the fault early.
    if leg != Leg::Direct && matches!(body, ForwardingBody::AskClock { .. }) {
        cx.peers.expect(peer, partition, now_us);
    }
    if matches!(leg, Leg::To(_)) {
        cx.out.send_level(peer, partition, LevelBody::Forwarding(Forwarding { leg: Leg::From(hop), body }));
        return None;
    }
    Some((Way { peer, hop, partition }, body))
}
