//! The state of a connection that other tasks read: its namespace, its subscriptions and the size of its buffers.

use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};

use crate::api::resp::key_scan::Scope;
use crate::api::resp::session::Client;
use crate::api::resp::unit::scripts::ScriptTurns;
use crate::data::id::Namespace;

/// Only the connection's own task changes this state.
#[derive(Default)]
pub(super) struct ClientState {
    namespace: AtomicU16,
    /// True if the client is known to ask every master, so that scans must cover only this node's slots.
    asks_every_master: AtomicBool,
    /// The number of subscriptions, indexed by [`Topic`](crate::api::resp::pubsub::Topic).
    pub subscriptions: [AtomicUsize; 3],
    /// The bytes of input that have been received and not yet parsed.
    pub input_bytes: AtomicUsize,
    /// The bytes of replies and messages that have not been sent yet.
    pub output_bytes: AtomicUsize,
    /// The bytes of all buffers of the connection.
    pub total_bytes: AtomicUsize,
    pub script_turns: ScriptTurns,
}

impl Client {
    /// Returns the namespace that the connection has chosen with `SELECT`.
    pub(crate) fn namespace(&self) -> Namespace {
        Namespace(self.state.namespace.load(Ordering::Relaxed))
    }

    pub(super) fn select(&self, namespace: Namespace) {
        self.state.namespace.store(namespace.0, Ordering::Relaxed);
    }

    /// Restricts the connection's key scans to the slots of which this node is the master.
    pub(super) fn scan_own_slots(&self) {
        self.state.asks_every_master.store(true, Ordering::Relaxed);
    }

    /// Returns the keys that the connection's key scans cover.
    pub(super) fn scope(&self) -> Scope {
        let has_own_slots_only = self.state.asks_every_master.load(Ordering::Relaxed);
        Scope { namespace: Some(self.namespace()), has_own_slots_only }
    }
}
