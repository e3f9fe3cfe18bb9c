//! Records whether clients discover the RESP port, through Sentinel or through a slot map that has no cluster port.
//!
//! Such a client looks for another node only when its connection closes, and nothing marks that connection. The node that it
//! asks is often not the node that it uses, so every answer is reported to all members.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::host::handle::Handle;
use crate::wire::relay::Question;

/// The interval at which a node repeats its report.
pub(in crate::api::resp) const REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(in crate::api::resp) struct Discovery {
    is_used: AtomicBool,
}

impl Discovery {
    /// Records that this node has named RESP ports to a client. `node` is `None` if the node is a mock.
    pub fn record_answer(&self, node: Option<Handle>) {
        self.is_used.store(true, Ordering::Relaxed);
        self.report(node);
    }

    /// Tells the other members what this node knows. A member forgets that when it restarts, and a congested link may refuse it.
    pub fn report(&self, node: Option<Handle>) {
        if let Some(node) = node.filter(|_| self.is_used()) {
            drop(node.broadcast(Question::Discovered));
        }
    }

    /// Records another member's report.
    pub fn receive(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }
}
