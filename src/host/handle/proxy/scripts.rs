//! Carries the messages between the node that has received a script and the owner that runs it.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;

use super::{Handle, send};
use crate::data::id::NodeId;
use crate::host::clock;
use crate::host::locks::lock;
use crate::net::link::Link;
use crate::ring::record::OUTCOMES_VERSION;
use crate::wire::frame::Class;
use crate::wire::proxy::{ProxyMessage, ScriptMessage};
use crate::wire::unit::ScriptId;

/// The most scripts that a node passes on or runs for other nodes at once. Further ones run where they were received.
const CHANNELS_MAX: usize = 512;
/// A link with more unsent bytes than this gets no further part of a large reply, so that replication keeps its share.
const BACKLOG_BYTES_MAX: usize = 2 << 20;

type Inboxes = Arc<Mutex<HashMap<u64, mpsc::UnboundedSender<ScriptMessage>>>>;
/// Takes up the offer of a script. It must not block.
type ScriptHost = Box<dyn Fn(Handle, ScriptChannel, ScriptId) + Send>;

#[derive(Default)]
pub(super) struct ScriptChannels {
    inboxes: Inboxes,
    host: Mutex<Option<ScriptHost>>,
}

/// One end of the exchange about one run of a script. It sends on one link, so its messages arrive in order and at most once.
pub(crate) struct ScriptChannel {
    link: Link,
    ticket: u64,
    inbox: mpsc::UnboundedReceiver<ScriptMessage>,
    inboxes: Inboxes,
}

impl ScriptChannel {
    /// Returns the random number by which both nodes know the run.
    pub fn ticket(&self) -> u64 {
        self.ticket
    }

    /// Returns false if the message was certainly not sent.
    pub fn send(&self, message: ScriptMessage) -> bool {
        send(&self.link, self.ticket, ProxyMessage::Script(message)).is_ok()
    }

    /// Returns the next message, or `None` if none arrives within `limit`.
    pub async fn receive(&mut self, limit: Duration) -> Option<ScriptMessage> {
        tokio::time::timeout(limit, self.inbox.recv()).await.ok().flatten()
    }

    /// Returns true if the other node knows [`ScriptMessage::Failed`].
    pub fn has_typed_errors(&self) -> bool {
        has_typed_errors(&self.link)
    }

    pub fn is_congested(&self) -> bool {
        self.link.end().is_none() && self.link.waiting(Class::Foreground).0 > BACKLOG_BYTES_MAX
    }
}

fn has_typed_errors(link: &Link) -> bool {
    link.protocol().version() >= OUTCOMES_VERSION
}

impl Drop for ScriptChannel {
    fn drop(&mut self) {
        lock(&self.inboxes).remove(&self.ticket);
    }
}

impl ScriptChannels {
    fn open(&self, link: Link, ticket: u64) -> Option<ScriptChannel> {
        let mut inboxes = Some(lock(&self.inboxes)).filter(|inboxes| inboxes.len() < CHANNELS_MAX)?;
        let (sender, inbox) = mpsc::unbounded_channel();
        inboxes.insert(ticket, sender);
        Some(ScriptChannel { link, ticket, inbox, inboxes: self.inboxes.clone() })
    }
}

impl Handle {
    pub(crate) fn set_script_host(&self, host: ScriptHost) {
        *lock(&self.inner.proxy.scripts.host) = Some(host);
    }

    /// Offers a script to `owner`. Returns the channel, and the round-trip time to expect. An owner of an earlier release
    /// gets no offer, because its reply would not tell the script's own errors from failures of the cluster.
    pub(crate) fn offer_script(&self, owner: NodeId, id: ScriptId) -> Option<(ScriptChannel, Duration)> {
        let peers = &self.inner.shared.peers;
        let link = peers.control_link(owner).filter(|link| has_typed_errors(link) && self.outage().is_none())?;
        let channel = self.inner.proxy.scripts.open(link, clock::random_u64())?;
        channel.send(ScriptMessage::Offer(id)).then(|| (channel, Duration::from_micros(peers.longest_round_trip_us())))
    }

    pub(super) fn receive_script_message(&self, from: NodeId, link: Option<Link>, ticket: u64, message: ScriptMessage) {
        let scripts = &self.inner.proxy.scripts;
        if let Some(inbox) = lock(&scripts.inboxes).get(&ticket) {
            // A channel leaves the map before it closes its inbox.
            return drop(inbox.send(message));
        }
        let Some(link) = link else { return };
        if let ScriptMessage::Offer(id) = message
            && self.knows_record()
            && !self.inner.shared.disk.low.load(Ordering::Relaxed)
            && self.outage().or_else(|| self.proxy_refusal(from, &link)).is_none()
            && let Some(host) = &*lock(&scripts.host)
            && let Some(channel) = scripts.open(link.clone(), ticket)
        {
            host(self.clone(), channel, id);
        } else if matches!(message, ScriptMessage::Offer(_) | ScriptMessage::Run(_)) {
            // The sender times out if the reply is lost.
            let _ = send(&link, ticket, ProxyMessage::Script(ScriptMessage::Declined));
        }
    }
}
