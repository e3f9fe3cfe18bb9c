//! Moves Redis cluster clients away from a node that is cut off from its peers but still reachable by clients.
//!
//! Cluster clients keep their slot map until a connection breaks or they get an error code that Redis defines.
//! Tidewater's own error codes have neither effect, so a cut-off node does the following:
//!
//! - It hands out a slot map that names only the nodes it cannot reach ([`advertised_liveness`]).
//! - On the cluster port, it replies `MOVED` in place of an error (`redirect`).
//! - With `resp.retry_prefixes`, its other errors start with `CLUSTERDOWN` or `TRYAGAIN` ([`retry_prefix`]).
//! - Without that setting, it closes a connection to the RESP port in place of an error, if clients discover that port (`discovery`).

use std::sync::Mutex;

use crate::api::resp::cluster::node_info::NodeInfo;
use crate::api::resp::options::RespOptions;
use crate::api::resp::protocol::outcome::{Code, ErrorReply};
use crate::data::consistency::Consistency;
use crate::host::locks::lock_anyway as lock;
use crate::node::availability::{coverage, serves};
use crate::ring::slot;

/// Number of distinct slots sampled per connection to recognize a cluster client on a departed node without a cluster port.
const SLOTS_SAMPLED: usize = 16;
/// A cut-off node closes a connection only if it has been open, with no write applied, for at least this long. A client
/// that has just reconnected thus gets the real error, and one that resends its pipeline repeats no write.
const QUIET_MS: u64 = 1_000;
/// The least time between the redirects of two different slots on one connection.
const REDIRECT_SPACING_MS: u64 = 1_000;

/// Returns true if clients at level `consistency` should use other nodes.
///
/// That is the case if this node is misconfigured, or if it can serve at most half of the keys while the members it
/// cannot reach could serve them. The node cannot distinguish this partition from a crash of all those members.
pub(in crate::api::resp) fn is_cut_off(node: &dyn NodeInfo, consistency: &Consistency) -> bool {
    if node.is_misconfigured() {
        return true;
    }
    let (layout, up) = node.layout();
    let here = coverage(&layout, &up, node.me(), |partition| node.nodes(partition), consistency);
    if here.served > here.partitions / 2 {
        return false;
    }
    let unreachable = other_side(node);
    let Some((other, _)) = layout.members.iter().zip(&unreachable).find(|(_, is_other)| **is_other) else {
        return false;
    };
    coverage(&layout, &unreachable, other.id, |partition| node.nodes(partition), consistency).is_sufficient()
}

/// Returns true if the node does not offer itself to clients: it is cut off at `consistency` and at every fallback level.
/// A node that can still serve some keys may be the only survivor, and moves only the clients that it refuses (`referral`).
pub(in crate::api::resp) fn sends_clients_away(node: &dyn NodeInfo, consistency: &Consistency) -> bool {
    let is_cut_off_at = |level| is_cut_off(node, &consistency.lowered(level, node.layout().0.replicas));
    is_cut_off(node, consistency) && node.fallback_levels().into_iter().all(is_cut_off_at)
}

/// Returns one flag per member: true for each unreachable peer, or for every peer if this node is misconfigured.
pub(in crate::api::resp) fn other_side(node: &dyn NodeInfo) -> Vec<bool> {
    let (layout, up) = node.layout();
    let is_misconfigured = node.is_misconfigured();
    layout.members.iter().zip(up).map(|(member, up)| member.id != node.me() && (is_misconfigured || !up)).collect()
}

/// Returns one flag per member, true if the slot map should offer it to clients at level `consistency`.
///
/// A cut-off node offers the members on the other side of the partition. Replying with an error instead would also make
/// clients ask another node, but only if they already know another node.
pub(in crate::api::resp) fn advertised_liveness(node: &dyn NodeInfo, consistency: &Consistency) -> Vec<bool> {
    if sends_clients_away(node, consistency) { other_side(node) } else { node.layout().1 }
}

/// Caches [`is_cut_off`] for the default consistency, because it visits every partition and is needed for every error.
#[derive(Default)]
pub(in crate::api::resp) struct CutOffCache {
    /// The layout version and member liveness for which the result was computed, and the result.
    last: Mutex<Option<(u64, Vec<bool>, bool)>>,
}

impl CutOffCache {
    pub fn get(&self, node: &dyn NodeInfo, default: &Consistency) -> bool {
        if node.is_misconfigured() {
            return true;
        }
        let (layout, up) = node.layout();
        let mut last = lock(&self.last);
        match &*last {
            Some((version, seen, result)) if *version == layout.version && *seen == up => *result,
            _ => last.insert((layout.version, up, is_cut_off(node, default))).2,
        }
    }
}

/// Returns true for the errors with which a cut-off node rejects a command without applying it.
pub(in crate::api::resp) fn is_unavailable(error: &ErrorReply) -> bool {
    matches!(error.code_if_not_applied(), Some(Code::NoReplicas | Code::OutOfService))
}

/// Returns the Redis error code to put before `error` so that cluster clients retry: `CLUSTERDOWN` if they should also
/// reload the slot map, otherwise `TRYAGAIN`. Returns `None` if a retry is useless or could apply a write twice.
pub(in crate::api::resp) fn retry_prefix(
    error: &ErrorReply,
    is_cut_off: impl FnOnce() -> bool,
) -> Option<&'static str> {
    match error.code_if_not_applied()? {
        Code::Overloaded => Some("TRYAGAIN"),
        Code::NoReplicas | Code::Behind => Some(if is_cut_off() { "CLUSTERDOWN" } else { "TRYAGAIN" }),
        Code::Stopping | Code::OutOfService | Code::StoreFailed => Some("CLUSTERDOWN"),
        _ => None,
    }
}

/// Adds the [`retry_prefix`] if `resp.retry_prefixes` is set.
pub(in crate::api::resp) fn with_retry_prefix(
    error: ErrorReply,
    options: &RespOptions,
    is_cut_off: impl FnOnce() -> bool,
) -> ErrorReply {
    match options.retry_prefixes.then(|| retry_prefix(&error, is_cut_off)).flatten() {
        Some(prefix) => error.prefixed(prefix),
        None => error,
    }
}

/// Returns true if the client gets `error` with a word on which some libraries send their whole pipeline again.
pub(in crate::api::resp) fn invites_resend(error: &ErrorReply, options: &RespOptions) -> bool {
    error.code_if_not_applied() == Some(Code::NoReplicas)
        || options.retry_prefixes && retry_prefix(error, || false).is_some()
}

/// Returns true if the members that are down may make a command on `slot` fail with `NOREPLICAS`. A serial command also
/// depends on the votes of the remaining owners, which only the request itself can find out.
pub(in crate::api::resp) fn may_be_unavailable(
    node: &dyn NodeInfo,
    slot: u16,
    consistency: &Consistency,
    is_serial: bool,
) -> bool {
    let (layout, up) = node.layout();
    let nodes = node.nodes(slot::partition_of_slot(slot, layout.partitions));
    nodes.owners.iter().any(|owner| up.get(*owner) != Some(&true))
        && (is_serial || !serves(&layout, &up, node.me(), nodes, consistency))
}

/// The history of one connection that decides whether it may be redirected or closed.
pub(in crate::api::resp) struct ClusterClient {
    /// The first distinct slots that the connection used.
    slots: Vec<u16>,
    /// Time at which the connection was opened or last answered a write that may have been applied.
    quiet_since_ms: u64,
    /// The slot and the time of the latest `MOVED` for an outdated slot map.
    redirected: Option<(u16, u64)>,
}

impl ClusterClient {
    pub fn new(opened_ms: u64) -> Self {
        Self { slots: Vec::new(), quiet_since_ms: opened_ms, redirected: None }
    }

    pub fn slots(&self) -> &[u16] {
        &self.slots
    }

    /// Samples the slot of a command's first key.
    pub fn record_command(&mut self, slot: Option<u16>) {
        if let Some(slot) = slot.filter(|slot| self.slots.len() < SLOTS_SAMPLED && !self.slots.contains(slot)) {
            self.slots.push(slot);
        }
    }

    /// Records a command for another master's slot, and returns true if it gets `MOVED`. One slot is enough to renew the
    /// client's map. All commands on that slot are redirected, so that none overtakes an earlier one.
    pub fn record_misrouted(&mut self, slot: u16, now_ms: u64) -> bool {
        let is_due =
            self.redirected.is_none_or(|(last, at_ms)| last == slot || now_ms.abs_diff(at_ms) >= REDIRECT_SPACING_MS);
        if is_due {
            self.redirected = Some((slot, now_ms));
        }
        is_due
    }

    /// Records the reply to a write that may have been applied.
    pub fn record_write(&mut self, now_ms: u64) {
        self.quiet_since_ms = now_ms;
    }

    /// Returns true if the connection is old enough to be closed in place of an error, and has applied no recent write.
    pub fn is_quiet(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.quiet_since_ms) >= QUIET_MS
    }
}
