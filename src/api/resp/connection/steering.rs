//! Steers a client that only listens, and so gets no error that would make it look for another node.
//!
//! The connection checks the node's view of the cluster periodically. It sends `+switch-master` to a Sentinel client whose
//! master has changed.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;

use super::state::Connection;
use crate::api::resp::cluster::ranking::{master_of, rank};
use crate::api::resp::cluster::services::{DEFAULT_SERVICE, HostServices};
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime::{self, Sleep};

const SWITCH_CHANNEL: &[u8] = b"+switch-master";
/// The time between two checks for a Sentinel client, and for any other client.
const SENTINEL_INTERVAL: Duration = Duration::from_millis(250);
const INTERVAL: Duration = Duration::from_secs(1);

/// The state of a connection's periodic check.
#[derive(Default)]
pub(super) struct Steering {
    timer: Option<Pin<Box<Sleep>>>,
    /// Set if the client's host has asked this node for a master.
    services: Option<Arc<HostServices>>,
    /// The master at the latest check, if the client listens for a change.
    candidate: Option<(String, u16)>,
}

impl<S> Connection<S> {
    /// Runs the periodic check if it is due, and then returns `Ready`.
    #[inline]
    pub(super) fn poll_steering(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.is_subscribed() || self.session.closing {
            return Poll::Pending;
        }
        let interval = if self.steering.candidate.is_some() { SENTINEL_INTERVAL } else { INTERVAL };
        let timer = self.steering.timer.get_or_insert_with(|| Box::pin(runtime::sleep(interval)));
        ready!(timer.as_mut().poll(context));
        self.steering.timer = None;
        self.announce_switch();
        Poll::Ready(())
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.subscriber.as_ref().is_some_and(|subscriber| subscriber.count() > 0)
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
