//! Tells the other members which channels have subscribers here, so that a message goes only to the nodes that may want it.
//!
//! A node announces its [`Interest`] on each new link and after each change. A publisher skips a peer only if that
//! peer's latest announcement since their link came up excludes the channel, so a missing announcement causes unneeded
//! messages but loses none. `SUBSCRIBE` replies once the members have acknowledged an announcement that includes its
//! channels.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;

use super::Handle;
use crate::data::id::NodeId;
use crate::host::clock;
use crate::host::locks::lock_anyway as lock;
use crate::net::link::SendError;
use crate::wire::frame::Class;
use crate::wire::interest::{Announcement, Interest};
use crate::wire::peer_frame::PeerFrame;
use crate::wire::relay::{Publication, RelayMessage};

/// A channel stays in the interest for at least this long after its last subscription. Clients that subscribe to a new
/// channel for each job then cause few announcements.
const LINGER_US: u64 = 60_000_000;
/// The pause before an announcement is offered again to a link whose queue was full.
const RESEND_PAUSE: Duration = Duration::from_millis(100);

/// This node's interest, and the latest announcement of each member.
pub(super) struct Interests {
    own: Mutex<Own>,
    of_peers: Mutex<HashMap<NodeId, Announcement>>,
    /// Wakes the subscribers that wait for acknowledgements.
    acknowledged: Notify,
}

struct Own {
    announced: Announcement,
    /// The channels of the subscriptions since `narrowed_us`.
    recent: Interest,
    narrowed_us: u64,
    /// The number of the latest announcement that each member has acknowledged.
    known_to: HashMap<NodeId, u64>,
    /// The members for which a task repeats the announcement.
    resending: Vec<NodeId>,
}

impl Default for Interests {
    fn default() -> Self {
        let announced = Announcement { process: clock::random_u64(), number: 0, interest: Interest::default() };
        let (recent, known_to, resending) = Default::default();
        let own = Own { announced, recent, narrowed_us: clock::mono_us(), known_to, resending };
        Self { own: Mutex::new(own), of_peers: Mutex::default(), acknowledged: Notify::new() }
    }
}

impl Own {
    /// Returns true if `interest` differs from the announced one, which it replaces.
    fn change_to(&mut self, interest: Interest) -> bool {
        let differs = interest != self.announced.interest;
        self.announced.number += u64::from(differs);
        self.announced.interest = interest;
        differs
    }
}

impl Handle {
    /// Returns true if the member `by` has announced that it has no subscriber for the message.
    pub(super) fn is_unwanted(&self, publication: &Publication, by: NodeId) -> bool {
        let of_peers = lock(&self.inner.interests.of_peers);
        of_peers.get(&by).is_some_and(|known| !known.interest.covers(publication))
    }

    /// Adds the channels of new subscriptions to this node's interest. Returns the number of the announcement that their
    /// confirmation must wait for, or `None` if every member has it.
    pub(crate) fn widen_interest(&self, added: &Interest) -> Option<u64> {
        let mut own = lock(&self.inner.interests.own);
        own.recent = own.recent.union(added);
        let wider = own.announced.interest.union(added);
        if own.change_to(wider) {
            self.send_interest_to_all(&mut own);
        }
        Some(own.announced.number).filter(|number| !self.unaware_of(&own, *number).is_empty())
    }

    /// Waits until the members have acknowledged the announcement with this number, for at most `timeout`.
    pub(crate) async fn until_interest_is_known(&self, number: u64, timeout: Duration) {
        let unaware = || self.unaware_of(&lock(&self.inner.interests.own), number);
        let all = async {
            loop {
                let acknowledged = self.inner.interests.acknowledged.notified();
                if unaware().is_empty() {
                    return;
                }
                acknowledged.await;
            }
        };
        if tokio::time::timeout(timeout, all).await.is_err() {
            self.inner.broadcasts.note_silence(&unaware());
        }
    }

    /// Returns the responsive members that have not acknowledged announcement `number`, and so may still skip this node
    /// because of an older one.
    fn unaware_of(&self, own: &Own, number: u64) -> Vec<NodeId> {
        let view = self.view();
        let is_awaited = |node: &NodeId| {
            own.known_to.get(node).is_none_or(|known| *known < number)
                && view.is_up(*node)
                && self.inner.broadcasts.is_responsive(*node)
                && self.inner.shared.peers.control_link(*node).is_some()
        };
        view.peers_of(self.me()).map(|member| member.id).filter(is_awaited).collect()
    }

    /// Drops the channels that have no subscriber now and have had no new subscription since the previous narrowing.
    /// This runs at most once per [`LINGER_US`]. Call it when a message has found no subscriber.
    pub(super) fn narrow_interest(&self, current: impl FnOnce() -> Interest) {
        let (mut own, now_us) = (lock(&self.inner.interests.own), clock::mono_us());
        if own.narrowed_us + LINGER_US <= now_us {
            let narrower = std::mem::take(&mut own.recent).union(&current());
            own.narrowed_us = now_us;
            if own.change_to(narrower) {
                self.send_interest_to_all(&mut own);
            }
        }
    }

    /// Announces this node's interest to a member whose link is new, or to all members.
    pub(in crate::host) fn announce_interest(&self, to: Option<NodeId>) {
        let mut own = lock(&self.inner.interests.own);
        match to {
            Some(node) => self.send_interest(&mut own, node),
            None => self.send_interest_to_all(&mut own),
        }
    }

    /// A joining node may be linked before this node's view lists it, so the recipients of earlier announcements count too.
    fn send_interest_to_all(&self, own: &mut Own) {
        let view = self.view();
        let mut nodes: Vec<NodeId> = view.peers_of(self.me()).map(|member| member.id).collect();
        nodes.extend(own.known_to.keys().filter(|node| view.member(**node).is_none()));
        nodes.into_iter().for_each(|node| self.send_interest(own, node));
    }

    fn send_interest(&self, own: &mut Own, to: NodeId) {
        let Some(link) = self.inner.shared.peers.control_link(to) else { return };
        own.known_to.entry(to).or_default();
        let asks = !lock(&self.inner.interests.of_peers).contains_key(&to);
        let frame = PeerFrame::Relay(RelayMessage::Interest { announcement: own.announced.clone(), asks }).encode();
        // A link that has closed is followed by a new one, which gets an announcement of its own.
        if !matches!(link.send(Class::Foreground, &frame), Ok(()) | Err(SendError::Closed))
            && !own.resending.contains(&to)
        {
            own.resending.push(to);
            let node = self.downgrade();
            tokio::spawn(async move {
                tokio::time::sleep(RESEND_PAUSE).await;
                let Some(node) = node.upgrade() else { return };
                let mut own = lock(&node.inner.interests.own);
                own.resending.retain(|other| *other != to);
                node.send_interest(&mut own, to);
            });
        }
    }

    /// Forgets the interest of a member whose link has closed, because its subscribers no longer wait for this node.
    pub(in crate::host) fn forget_interest(&self, of: NodeId) {
        lock(&self.inner.interests.of_peers).remove(&of);
    }

    /// Records and acknowledges a member's announcement. `asks` is true if that member lacks this node's.
    pub(super) fn take_interest(&self, from: NodeId, new: Announcement, asks: bool) {
        let acknowledgement = RelayMessage::InterestKnown { process: new.process, number: new.number };
        let mut of_peers = lock(&self.inner.interests.of_peers);
        let known = of_peers.get(&from).filter(|known| known.process == new.process).map(|known| known.number);
        if known <= Some(new.number) {
            of_peers.insert(from, new);
        }
        drop(of_peers);
        if let Some(link) = self.inner.shared.peers.control_link(from) {
            // The member stops waiting for an acknowledgement that is lost.
            let _ = link.send(Class::Foreground, &PeerFrame::Relay(acknowledgement).encode());
        }
        if asks {
            self.announce_interest(Some(from));
        }
    }

    pub(super) fn take_interest_acknowledgement(&self, from: NodeId, process: u64, number: u64) {
        let mut own = lock(&self.inner.interests.own);
        if process == own.announced.process {
            own.known_to.entry(from).and_modify(|known| *known = number.max(*known));
            self.inner.broadcasts.note_answer(from);
            self.inner.interests.acknowledged.notify_waiters();
        }
    }
}
