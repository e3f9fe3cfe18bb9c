//! Carries the frontends' traffic between nodes: pub/sub, wake-ups, and the causal contexts that `WAIT` compares.
//!
//! None of it is stored or resent. Anything large travels in the transfer class, whose priority is below that of
//! replication, and may fill only a part of that class's queue.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::{Semaphore, oneshot};

use super::Handle;
use super::broadcast::Broadcast;
use crate::data::context::Context;
use crate::data::id::NodeId;
use crate::data::notification::{Notice, Notified};
use crate::data::op::{Key, RequestError};
use crate::host::clock;
use crate::host::locks::lock_anyway as lock;
use crate::host::wakeups::{self, Place, Wakeups};
use crate::net::link::{Link, SendError};
use crate::ring::layout::Member;
use crate::ring::record::{Command, CommandError};
use crate::ring::slot;
use crate::ring::view::View;
use crate::wire::frame::Class;
use crate::wire::interest::Interest;
use crate::wire::peer_frame::PeerFrame;
use crate::wire::relay::{Audience, Publication, Question, RelayMessage};

/// The backlog of a congested link. Publishers wait for such a link if its peer is up; other relayed messages are dropped.
const CONGESTED: Backlog = Backlog { bytes: 16 << 20, frames: 24 << 10 };
/// The backlog at which publishing fails. It is below the link's own limit, at which the link would drop the message.
const FULL: Backlog = Backlog { bytes: 32 << 20, frames: 28 << 10 };
/// How often the first waiting publisher checks the links, which do not report when their queues shrink.
const RECHECK_INTERVAL: Duration = Duration::from_millis(2);
/// The most requests for causal contexts that a node serves at once. It ignores further ones, and their senders repeat
/// them.
const SERVED_MAX: usize = 1_024;
/// The number of causal contexts that one request reads from the lanes at once.
const READS_AT_ONCE: usize = 32;

/// An example key for each Redis hash slot, indexed by slot. Two-byte keys are enough to cover all slots.
static KEY_OF_SLOT: LazyLock<Vec<[u8; 2]>> = LazyLock::new(|| {
    let mut keys = vec![[0; 2]; 1 << 14];
    for key in (0..=u16::MAX).map(u16::to_be_bytes) {
        keys[usize::from(slot::slot(&key))] = key;
    }
    keys
});

/// An amount of data that waits on a link, as a size and as a number of frames.
#[derive(Clone, Copy)]
struct Backlog {
    bytes: usize,
    frames: usize,
}

impl Backlog {
    fn is_reached_on(self, link: &Link) -> bool {
        let (bytes, frames) = link.waiting(Class::Transfer);
        bytes >= self.bytes || frames >= self.frames
    }
}

/// The subscribers of one node.
pub(crate) trait Subscribers: Send + Sync {
    /// Answers a question, and queues its message, if any, for each matching subscriber. Must not block.
    fn answer(&self, question: &Question) -> Audience;

    /// Returns the summary of all subscriptions.
    fn interest(&self) -> Interest;
}

type Contexts = Vec<Option<Context>>;

/// The state of a node's relay.
pub(super) struct Relay {
    subscribers: Mutex<Option<Weak<dyn Subscribers>>>,
    /// The requests for causal contexts that wait for a reply, by peer and ticket.
    pending: Mutex<HashMap<(NodeId, u64), oneshot::Sender<Contexts>>>,
    serving: Arc<Semaphore>,
    /// Orders the publishers that wait for a congested link.
    publishers: tokio::sync::Mutex<()>,
    /// Held from checking the links' backlogs until the published message is queued on all links.
    broadcasting: Mutex<()>,
    unsent: AtomicU64,
}

impl Default for Relay {
    fn default() -> Self {
        Self {
            subscribers: Mutex::default(),
            pending: Mutex::default(),
            serving: Arc::new(Semaphore::new(SERVED_MAX)),
            publishers: tokio::sync::Mutex::default(),
            broadcasting: Mutex::default(),
            unsent: AtomicU64::new(0),
        }
    }
}

/// Forgets a request for causal contexts when its caller stops waiting.
struct PendingAsk<'a> {
    relay: &'a Relay,
    id: (NodeId, u64),
}

impl Drop for PendingAsk<'_> {
    fn drop(&mut self) {
        lock(&self.relay.pending).remove(&self.id);
    }
}

impl Handle {
    /// Sets the recipient of the pub/sub messages that are published on other nodes.
    pub(crate) fn set_subscribers(&self, subscribers: Weak<dyn Subscribers>) {
        *lock(&self.inner.relay.subscribers) = Some(subscribers);
    }

    /// Waits until no link to a member that is up is congested, or until `timeout` has passed.
    pub(crate) async fn wait_to_broadcast(&self, timeout: Duration) {
        let is_congested = || self.peer_with_backlog(&self.view(), CONGESTED).is_some();
        if is_congested() {
            let drained = async {
                let _turn = self.inner.relay.publishers.lock().await;
                while is_congested() {
                    tokio::time::sleep(RECHECK_INTERVAL).await;
                }
            };
            let _ = tokio::time::timeout(timeout, drained).await;
        }
    }

    /// Sends a question to every other member, or a message to those that may have subscribers for it, at most once. Fails,
    /// without sending it to any member, if the link to a member that is up has no capacity for it.
    pub(crate) fn broadcast(&self, question: Question) -> Result<Broadcast, RequestError> {
        let (view, mut broadcast) = (self.view(), Broadcast::new(self));
        let publication = if let Question::Deliver(publication) = &question { Some(publication.clone()) } else { None };
        let publishes = publication.is_some();
        let frame = PeerFrame::Relay(RelayMessage::Ask { ticket: broadcast.ticket, question }).encode();
        let _broadcasting = lock(&self.inner.relay.broadcasting);
        if let Some(member) = self.peer_with_backlog(&view, FULL) {
            let cause = format!("the link to {} is congested; nothing was published", member.name);
            return Err(RequestError::overloaded(cause));
        }
        for member in view.peers_of(self.me()) {
            let link = self.inner.shared.peers.control_link(member.id);
            if link.is_some() && publication.as_ref().is_some_and(|it| self.is_unwanted(it, member.id)) {
                continue;
            }
            let link = link.filter(|link| view.is_up(member.id) || !CONGESTED.is_reached_on(link));
            if link.is_none_or(|link| link.send(Class::Transfer, &frame).is_err()) {
                self.inner.relay.unsent.fetch_add(publishes.into(), Ordering::Relaxed);
            } else if view.is_up(member.id) && (!publishes || self.inner.broadcasts.is_responsive(member.id)) {
                broadcast.awaited.push(member.id);
            }
        }
        Ok(broadcast)
    }

    /// Selects the keyspace events of the whole cluster.
    pub(crate) async fn set_notified(&self, notified: Notified) -> Result<(), CommandError> {
        self.control().run(Command::SetNotified(notified)).await
    }

    /// Publishes keyspace events. A write never waits for a subscriber, so a congested link drops them.
    pub(in crate::host) fn publish_notices(&self, notices: Vec<Notice>) {
        let view = self.view();
        for (channel, payload) in notices.into_iter().flat_map(|notice| view.notified().messages(notice)) {
            let (publication, mut frame) = (Publication { is_sharded: false, channel, payload }, None);
            for node in view.peers_of(self.me()).map(|member| member.id) {
                let link = self.inner.shared.peers.control_link(node);
                let encode = || PeerFrame::Relay(RelayMessage::Publish(publication.clone())).encode();
                if link.is_none_or(|_| !self.is_unwanted(&publication, node))
                    && !self.send_relayed(node, frame.get_or_insert_with(encode))
                {
                    self.inner.relay.unsent.fetch_add(1, Ordering::Relaxed);
                }
            }
            self.ask_subscribers(&Question::Deliver(publication));
        }
    }

    fn ask_subscribers(&self, question: &Question) -> Audience {
        let subscribers = lock(&self.inner.relay.subscribers).as_ref().and_then(Weak::upgrade);
        let Some(subscribers) = subscribers else { return Audience::Counts(Vec::new()) };
        let audience = subscribers.answer(question);
        if matches!((question, &audience), (Question::Deliver(_), Audience::Counts(counts)) if counts == &[0]) {
            self.narrow_interest(|| subscribers.interest());
        }
        audience
    }

    fn send_answer(&self, to: NodeId, ticket: u64, audience: Audience) {
        let Some(link) = self.inner.shared.peers.control_link(to) else { return };
        let class = if matches!(audience, Audience::Names(_)) { Class::Transfer } else { Class::Foreground };
        let send = |audience| link.send(class, &PeerFrame::Relay(RelayMessage::Answer { ticket, audience }).encode());
        if let Err(SendError::Unframeable(_)) = send(audience) {
            // The peer stops waiting for an answer that is lost.
            let _ = send(Audience::Refused(format!("ERR the channels of {} do not fit in one message", self.name())));
        }
    }

    pub(crate) fn wakeups(&self) -> &Arc<Wakeups> {
        &self.inner.wakeups
    }

    /// Asks the other members to report their writes to a waiter's keys, unless this node has done so recently.
    pub(crate) fn announce(&self, place: &Place) {
        let (view, hashes) = (self.view(), self.wakeups().take_due(place, clock::mono_us()));
        if !hashes.is_empty() {
            for member in view.peers_of(self.me()).filter(|member| view.is_up(member.id)) {
                wakeups::send(&self.inner.shared.peers, member.id, RelayMessage::Await(hashes.clone()));
            }
        }
    }

    /// Returns a member that is up and whose link has reached `backlog`, if there is one.
    fn peer_with_backlog<'a>(&self, view: &'a View, backlog: Backlog) -> Option<&'a Member> {
        view.peers_of(self.me()).find(|member| {
            let link = self.inner.shared.peers.control_link(member.id);
            link.is_some_and(|link| backlog.is_reached_on(&link)) && view.is_up(member.id)
        })
    }

    /// Returns how often a published message was not sent to a member, because the member was down or its link could not take it.
    pub(crate) fn unsent_publications(&self) -> u64 {
        self.inner.relay.unsent.load(Ordering::Relaxed)
    }

    fn send_relayed(&self, to: NodeId, frame: &Bytes) -> bool {
        let link = self.inner.shared.peers.control_link(to);
        link.is_some_and(|link| !CONGESTED.is_reached_on(&link) && link.send(Class::Transfer, frame).is_ok())
    }

    /// Returns the causal contexts that `node` has for the partitions that contain `slots`, in the same order. The
    /// result is empty if the node does not answer within `timeout`.
    pub(crate) async fn contexts_at(&self, node: NodeId, slots: Vec<u16>, timeout: Duration) -> Vec<Option<Context>> {
        if node == self.me() {
            return tokio::time::timeout(timeout, self.own_contexts(slots)).await.unwrap_or_default();
        }
        let (reply, answer) = oneshot::channel();
        let ticket = clock::random_u64();
        let pending = PendingAsk { relay: &self.inner.relay, id: (node, ticket) };
        lock(&pending.relay.pending).insert(pending.id, reply);
        if !self.send_relayed(node, &PeerFrame::Relay(RelayMessage::AskContexts { ticket, slots }).encode()) {
            return Vec::new();
        }
        tokio::time::timeout(timeout, answer).await.ok().and_then(Result::ok).unwrap_or_default()
    }

    async fn own_contexts(&self, slots: Vec<u16>) -> Contexts {
        let mut contexts = Vec::with_capacity(slots.len());
        for slots in slots.chunks(READS_AT_ONCE) {
            let reads: Vec<_> = slots.iter().map(|slot| self.own_context(*slot)).collect();
            contexts.extend(join_all(reads).await);
        }
        contexts
    }

    async fn own_context(&self, slot: u16) -> Option<Context> {
        let key = Key::new(Bytes::copy_from_slice(KEY_OF_SLOT.get(usize::from(slot))?));
        self.explain(key).await.ok().map(|status| status.seen)
    }

    /// Handles a message from a peer's relay. This runs on a network task.
    pub(in crate::host) fn receive_relayed(&self, from: NodeId, message: RelayMessage) {
        let relay = &self.inner.relay;
        match message {
            RelayMessage::Publish(publication) => drop(self.ask_subscribers(&Question::Deliver(publication))),
            RelayMessage::Ask { ticket, question } => self.send_answer(from, ticket, self.ask_subscribers(&question)),
            RelayMessage::Answer { ticket, audience } => self.inner.broadcasts.receive(from, ticket, audience),
            RelayMessage::Interest { announcement, asks } => self.take_interest(from, announcement, asks),
            RelayMessage::InterestKnown { process, number } => {
                self.take_interest_acknowledgement(from, process, number)
            }
            RelayMessage::Await(hashes) => {
                let new = self.wakeups().record_interest(from, hashes, clock::mono_us());
                if !new.is_empty() {
                    wakeups::send(&self.inner.shared.peers, from, RelayMessage::Wake(new));
                }
            }
            RelayMessage::Wake(hashes) => self.wakeups().wake(&hashes),
            RelayMessage::WakeInTurn(wake_ups) => self.wakeups().wake_in_turn(&wake_ups),
            RelayMessage::AskContexts { ticket, mut slots } => {
                let Ok(permit) = relay.serving.clone().try_acquire_owned() else { return };
                slots.truncate(KEY_OF_SLOT.len());
                let handle = self.clone();
                tokio::spawn(async move {
                    let contexts = handle.own_contexts(slots).await;
                    let reply = PeerFrame::Relay(RelayMessage::Contexts { ticket, contexts });
                    handle.send_relayed(from, &reply.encode());
                    drop(permit);
                });
            }
            RelayMessage::Proxy { ticket, message } => self.receive_proxied(from, ticket, *message),
            RelayMessage::Contexts { ticket, contexts } => {
                if let Some(reply) = lock(&relay.pending).remove(&(from, ticket)) {
                    // The caller may have stopped waiting.
                    drop(reply.send(contexts));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_key() {
        assert!(KEY_OF_SLOT.iter().enumerate().all(|(at, key)| usize::from(slot::slot(key)) == at));
    }
}
