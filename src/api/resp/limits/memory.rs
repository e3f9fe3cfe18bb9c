//! The node-wide memory budget for the buffers of Redis clients.
//!
//! Every connection charges all its buffers to one [`ClientMemory`]: incomplete commands, read-ahead input, queued
//! commands, running scripts, subscriptions, replies being collected and unsent replies. One rule decides whether a
//! buffer may grow: it may if it is within the connection's fair share, or if the *other* holders together are below a
//! threshold. Small clients are therefore always served, and a client that is alone can use the largest command and
//! reply that the limits allow.
//!
//! | Memory held by others | Effect on a connection above its fair share |
//! |---|---|
//! | [`Threshold::Throttle`] | pipelines run one command at a time, read-ahead pauses, large commands wait |
//! | [`Threshold::Reject`] | large commands and large replies to reads fail with `OVERLOADED` |
//! | [`Threshold::Critical`] | writes that return stored values (`GETDEL`) fail before they are executed |
//!
//! A client that stalls, or is slow to complete a command or transaction, loses the memory that other clients need (see
//! `backpressure`). Subscriptions have no deadline, so they may fill only a part of the budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::data::op::RequestError;
use crate::host::resources::client_bytes_max;

/// The lower bound of the buffer size that every connection is guaranteed. Between this and `SHARE_MAX`, that size is
/// the node's client buffer budget divided by the number of connections.
const SHARE_MIN: usize = 16 << 10;
const SHARE_MAX: usize = 128 << 10;
/// The buffer size charged to the node's memory budget is rounded down to a multiple of this, so that small commands
/// never write to the budget's shared counter.
const CHARGE_UNIT: usize = 16 << 10;

/// Returns the size in bytes of the client buffer budget for a node with the given `memory` setting.
pub(in crate::api::resp) fn limit_for(memory_bytes: u64) -> usize {
    client_bytes_max(memory_bytes) as usize
}

/// Returns the error for a command that failed, without changing any data, because the node's memory budget for client
/// buffers is exhausted.
pub(in crate::api::resp) fn exhausted() -> RequestError {
    RequestError::overloaded("the node's memory for client buffers is exhausted (setting memory)")
}

/// A level of the node's client buffer use at which connections with large buffers are slowed down or refused.
#[derive(Clone, Copy, Debug)]
pub(in crate::api::resp) enum Threshold {
    /// Half of the client buffer budget. From here on, connections with large buffers are slowed down.
    Throttle,
    /// The whole client buffer budget. From here on, large commands and large replies to reads fail with `OVERLOADED`.
    Reject,
    /// Twice the client buffer budget. From here on, writes that return stored values (`GETDEL`) are refused. The reply
    /// to an applied write cannot be dropped, so such replies can overdraw the budget this far.
    Critical,
}

/// The total size of all client buffers of one RESP server, and its limit.
pub(in crate::api::resp) struct ClientMemory {
    limit: usize,
    used: AtomicUsize,
    fair_share: AtomicUsize,
    denials: AtomicU64,
}

impl ClientMemory {
    pub fn new(limit: usize) -> Self {
        Self { limit, used: AtomicUsize::new(0), fair_share: AtomicUsize::new(SHARE_MAX), denials: AtomicU64::new(0) }
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the limit on the memory of all subscriptions. It is too low for subscriptions alone to slow any client.
    pub fn subscription_bytes_max(&self) -> usize {
        self.bytes_at(Threshold::Throttle) / 2
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns the buffer size that every connection may use even when the budget is exhausted.
    pub fn fair_share(&self) -> usize {
        self.fair_share.load(Ordering::Relaxed)
    }

    /// Recomputes the buffer size that every connection is guaranteed, for `count` open connections.
    pub fn set_connections(&self, count: usize) {
        self.fair_share.store((self.limit / count.max(1)).clamp(SHARE_MIN, SHARE_MAX), Ordering::Relaxed);
    }

    /// Returns how often a buffer was not allowed to grow. An increase shows that clients are competing for memory.
    pub fn denials(&self) -> u64 {
        self.denials.load(Ordering::Relaxed)
    }

    /// Returns true if all buffers together, the caller's included, are below `threshold`.
    pub fn is_below(&self, threshold: Threshold) -> bool {
        self.used() < self.bytes_at(threshold)
    }

    fn bytes_at(&self, threshold: Threshold) -> usize {
        match threshold {
            Threshold::Throttle => self.limit / 2,
            Threshold::Reject => self.limit,
            Threshold::Critical => self.limit.saturating_mul(2),
        }
    }
}

/// The part of the client buffer budget held by one connection or command. Dropping it releases the memory.
pub(in crate::api::resp) struct Account {
    memory: Arc<ClientMemory>,
    charged: usize,
}

impl Account {
    pub fn new(memory: Arc<ClientMemory>) -> Self {
        Self { memory, charged: 0 }
    }

    pub fn memory(&self) -> &ClientMemory {
        &self.memory
    }

    pub fn charged(&self) -> usize {
        self.charged
    }

    /// Records that the buffers of this account's connection or command now total `bytes`.
    pub fn charge(&mut self, bytes: usize) {
        let bytes = bytes - bytes % CHARGE_UNIT;
        if bytes > self.charged {
            self.memory.used.fetch_add(bytes - self.charged, Ordering::Relaxed);
        } else if bytes < self.charged {
            self.memory.used.fetch_sub(self.charged - bytes, Ordering::Relaxed);
        }
        self.charged = bytes;
    }

    /// Returns true if this account's connection or command may have a buffer of `bytes`: either every connection is
    /// guaranteed that size, or the buffers of all other accounts together are below `threshold`.
    pub fn allows(&self, bytes: usize, threshold: Threshold) -> bool {
        let others = || self.memory.used().saturating_sub(self.charged);
        let allowed = bytes <= self.memory.fair_share() || others() < self.memory.bytes_at(threshold);
        if !allowed {
            self.memory.denials.fetch_add(1, Ordering::Relaxed);
        }
        allowed
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.charge(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn only_the_memory_of_others_limits_a_holder() {
        let memory = Arc::new(ClientMemory::new(8 * MIB));
        let (mut large, other) = (Account::new(memory.clone()), Account::new(memory.clone()));
        large.charge(4 * MIB);
        assert!(!other.allows(MIB, Threshold::Throttle) && other.allows(MIB, Threshold::Reject));
        large.charge(100 * MIB);
        assert!(large.allows(200 * MIB, Threshold::Throttle));
        assert!(!other.allows(MIB, Threshold::Critical) && other.allows(SHARE_MAX, Threshold::Throttle));
        assert_eq!(memory.denials(), 2);
        drop(large);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn the_budget_follows_the_memory_setting_and_is_shared_fairly() {
        assert_eq!([32 << 20, 256 << 20, 64 << 30].map(limit_for), [64 * MIB, 256 * MIB, 1024 * MIB]);
        let memory = ClientMemory::new(256 * MIB);
        for (connections, share) in [(0, SHARE_MAX), (4_096, 64 << 10), (100_000, SHARE_MIN)] {
            memory.set_connections(connections);
            assert_eq!(memory.fair_share(), share);
        }
    }
}
