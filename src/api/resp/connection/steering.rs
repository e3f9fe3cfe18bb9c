//! Steers a client that only waits or listens, and so gets no error that would make it look for another node.
//!
//! The connection checks the node's view of the cluster periodically. It sends `+switch-master` to a Sentinel client whose
//! master has changed, and ends the waits and subscriptions that a cut-off node cannot serve.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;

use super::state::Connection;
use crate::api::resp::cluster::node_info::NodeInfo;
use crate::api::resp::cluster::ranking::{master_of, rank};
use crate::api::resp::cluster::services::DEFAULT_SERVICE;
use crate::api::resp::protocol::outcome::{Code, ErrorReply};
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime;

const SWITCH_CHANNEL: &[u8] = b"+switch-master";
/// The time between two checks for a Sentinel client, and for any other client.
const SENTINEL_INTERVAL: Duration = Duration::from_millis(250);
const INTERVAL: Duration = Duration::from_secs(1);
const CUT_OFF: &str = "NOREPLICAS this node is cut off from its peers; the command has taken nothing";

impl<S> Connection<S> {
    /// Runs the periodic check if it is due, and then returns `Ready`.
    #[inline]
    pub(super) fn poll_steering(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let is_waiting = self.wait.is_some() || self.is_subscribed();
        if !is_waiting || self.session.closing {
            return Poll::Pending;
        }
        let interval = if self.steering.candidate.is_some() { SENTINEL_INTERVAL } else { INTERVAL };
        let timer = self.steering.timer.get_or_insert_with(|| Box::pin(runtime::sleep(interval)));
        ready!(timer.as_mut().poll(context));
        self.steering.timer = None;
        self.announce_switch();
        self.leave_if_stranded();
        Poll::Ready(())
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.subscriber.as_ref().is_some_and(|subscriber| subscriber.count() > 0)
    }

    /// Returns true if the node is cut off and cannot serve the connection's blocking command or subscriptions. A Sentinel
    /// client's subscription stays, because it carries the announcements.
    fn is_stranded(&self) -> bool {
        match &self.wait {
            Some(wait) => {
                self.server.is_cut_off(&self.backend) && (wait.is_serial || wait.keys.is_stranded(&self.backend))
            }
            None => {
                self.subscriber.as_ref().is_some_and(|subscriber| !subscriber.has_channel(SWITCH_CHANNEL))
                    && self.server.sends_away(&self.backend, &self.session.consistency)
            }
        }
    }

    /// Closes a stranded connection, because clients seek another node only then, and an error stops many workers. If
    /// a reconnect would lose the session's settings or repeat a write, the connection stays, and a blocking command gets an error.
    fn leave_if_stranded(&mut self) {
        if !self.is_stranded() {
            return;
        }
        let client = &self.session.client;
        let may_repeat_write = match self.wait {
            Some(_) => self.pipeline.has_written(),
            // In RESP3, a subscriber may send any command.
            None => !self.queue.is_empty() || !self.cluster_client.is_quiet(self.backend.wall_ms()),
        };
        if !may_repeat_write && self.has_default_session() {
            tracing::debug!(peer = client.peer, "closing a waiting client's connection: node is cut off");
            self.server.referrals.record(client, None, true, self.backend.wall_ms());
            self.session.closing = true;
        } else if self.wait.is_some() {
            client.state.blocked.end(Err(ErrorReply::new(Code::NoReplicas, CUT_OFF)));
        }
    }

    /// Sends `+switch-master` if the client listens for it, and two checks in a row have found the same new master. One
    /// check is not enough, because a node that is being cut off loses its peers one by one.
    pub(super) fn announce_switch(&mut self) {
        let Some(subscriber) = &self.subscriber else { return };
        let (client, previous) = (&self.session.client, self.steering.candidate.take());
        self.steering.services = self.server.services.of(client);
        // An application that subscribes to `*` expects only its own messages.
        let listens = subscriber.has_channel(SWITCH_CHANNEL)
            || self.steering.services.is_some() && subscriber.has_pattern_for(SWITCH_CHANNEL);
        if !listens {
            return;
        }
        let sends_away = self.server.sends_away(&self.backend, &self.session.consistency);
        // A cut-off node that keeps its own clients must not attract those of the majority.
        if !sends_away && self.server.is_cut_off(&self.backend) {
            return;
        }
        let ranked = rank(&self.backend, self.server.node().as_ref(), client, sends_away);
        let Some(master) = master_of(&ranked) else { return };
        let mut named = lock(&client.state.named_master);
        let old = named.get_or_insert_with(|| master.clone());
        if *old != master && previous.as_ref() == Some(&master) {
            let change = format!(" {} {} {} {}", old.0, old.1, master.0, master.1);
            let mut names = self.steering.services.as_ref().map(|services| services.names()).unwrap_or_default();
            names.push(Bytes::from_static(DEFAULT_SERVICE));
            for name in names {
                let payload = Bytes::from([&name[..], change.as_bytes()].concat());
                subscriber.deliver(&Bytes::from_static(SWITCH_CHANNEL), &payload);
            }
            old.clone_from(&master);
        }
        self.steering.candidate = Some(master);
    }
}
