//! Decides which node coordinates a client's request.
//!
//! [`Case::target`] is the rule. [`Forwarder::route`] describes a request to it, and picks a reachable node of the kind that it names.

use super::Forwarder;
use crate::data::consistency::Level;
use crate::data::id::{NodeId, Partition, mix64};
use crate::data::rerun::Rerun;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::lower_level::expects_lower_level;
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;

/// A request that relies on the first owner skips an owner that is up only after the owner has been unresponsive for
/// this long. Other requests skip it sooner, but two owners could grant the same lock or hand out the same member.
pub(in crate::node::coordinator) const UNRESPONSIVE_US: u64 = 500_000;

/// How much a request depends on its key's first owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::node::coordinator) enum Affinity {
    None,
    /// The request is a majority write, which waits for no takeover. At a second coordinator, its reply can be inexact, and a
    /// transaction at the first owner can delete it unread.
    Preferred,
    /// A second coordinator could grant the same lock, or hand out the same entry.
    Required,
}

/// The role of the node that has received a request, for the request's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    FirstOwner,
    OtherOwner,
    OtherNode,
}

/// Everything about a request that decides its route.
#[derive(Clone, Copy, Debug)]
struct Case {
    role: Role,
    affinity: Affinity,
    /// True if any owner may run the request, and this one is replaying its log.
    avoids_replay: bool,
    /// True for a plain read at `one`.
    reads_one_replica: bool,
    /// True for a removal that reads one replica.
    removes_from_one_replica: bool,
    /// True for a write that has already waited for the first owner, or that only this node can let settle for its fallback level.
    is_hurried: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Target {
    ThisNode,
    /// The next owner that is up, other than this node.
    OtherOwner,
    /// The owner that serves this node's reads at `one`.
    UsualOwner,
    AnyOwner,
    FirstOwner,
}

impl Case {
    #[inline]
    fn target(self) -> Target {
        match (self.role, self.affinity) {
            _ if self.avoids_replay => Target::OtherOwner,
            (Role::FirstOwner, _) | (Role::OtherOwner, Affinity::None) => Target::ThisNode,
            (Role::OtherOwner, _) if self.removes_from_one_replica => Target::ThisNode,
            (Role::OtherOwner, Affinity::Preferred) if self.is_hurried => Target::ThisNode,
            (Role::OtherNode, _) if self.reads_one_replica => Target::UsualOwner,
            (Role::OtherNode, Affinity::None) => Target::AnyOwner,
            (_, Affinity::Preferred | Affinity::Required) => Target::FirstOwner,
        }
    }

    #[inline]
    fn of(cx: &mut RequestContext, running: &InFlightRequest) -> Result<Self, StoreError> {
        let role = match cx.view.coordinators(running.partition).position(|owner| owner == cx.options.me) {
            Some(0) => Role::FirstOwner,
            Some(_) => Role::OtherOwner,
            None => Role::OtherNode,
        };
        let avoids_replay = cx.replica.is_replaying(running.partition)
            && running.unit.action.is_none()
            && !running.prefers_first_owner(cx);
        Ok(Self {
            role,
            affinity: running.affinity(cx),
            avoids_replay,
            reads_one_replica: reads_one_replica(running),
            removes_from_one_replica: removes_what_one_owner_has(running),
            is_hurried: running.is_repeated_by_sender() || expects_lower_level(cx, running),
        })
    }
}

impl Forwarder {
    /// Returns the node to which a client's request goes after those in `tried`, or `None` if this node coordinates it.
    pub(in crate::node::coordinator) fn route(
        &self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        tried: &NodeSet,
    ) -> Result<Option<NodeId>, StoreError> {
        let me = cx.options.me;
        // The requests of a transaction or script go to the node that has its lock, or that is going to grant it.
        let grantor = running.lock_id().map(|lock_id| lock_id.node).or_else(|| self.other_grantor(cx, running, tried));
        let node = if grantor.is_some() {
            grantor
        } else {
            let case = Case::of(cx, running)?;
            let is_other = |node: &NodeId| *node != me && cx.view.is_up(*node) && !tried.contains(*node);
            match case.target() {
                Target::ThisNode => None,
                Target::OtherOwner => cx.view.owners(running.partition).find(is_other),
                Target::UsualOwner => usual_owner(cx, running, tried).or_else(|| any_owner(cx, running, tried)),
                Target::AnyOwner => any_owner(cx, running, tried),
                Target::FirstOwner => self.first_owner(cx, running, case.affinity, tried),
            }
        };
        Ok(node.filter(|node| *node != me).or_else(|| other_coordinator(cx, running, tried)))
    }

    /// Returns the first untried owner that is reachable, for a request that needs one coordinator per key.
    fn first_owner(
        &self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        affinity: Affinity,
        tried: &NodeSet,
    ) -> Option<NodeId> {
        let mut owners = running.owners_in_order(cx);
        owners.retain(|node| *node == cx.options.me || cx.view.is_up(*node) && !tried.contains(*node));
        let place = owners.iter().position(|node| !self.skips(cx, running, affinity, *node))?;
        cx.stats.add("silent_passed_over_total", u64::from(place > 0 && affinity == Affinity::Preferred));
        Some(owners[place])
    }

    /// Returns true if the request goes on to the owner after `node`.
    pub(in crate::node::coordinator) fn skips(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        affinity: Affinity,
        node: NodeId,
    ) -> bool {
        if node == cx.options.me {
            return false;
        } else if affinity == Affinity::Required {
            return self.is_replaced(cx, node);
        }
        // After one unanswered attempt, this node may be the one that is cut off. It must not wait for each owner in turn.
        let is_doubtful = running.unanswered_forward.is_some() && cx.peers.is_late(node);
        self.known_hop(cx, node).is_none_or(|hop| hop == node && is_doubtful)
    }
}

impl InFlightRequest {
    pub(in crate::node::coordinator) fn affinity(&self, cx: &RequestContext) -> Affinity {
        let is_ordered = self.is_ordered_write(cx);
        // No other owner could repeat an unanswered `PFADD`, so it must not leave a first owner that is only slow.
        let runs_once = is_ordered && self.operation().rerun() == Rerun::Irreversible;
        if self.unit.action.is_some() || self.prefers_first_owner(cx) || runs_once {
            Affinity::Required
        } else if is_ordered {
            Affinity::Preferred
        } else {
            Affinity::None
        }
    }

    /// Returns true if the request goes to the key's first reachable owner, even from another owner.
    pub(in crate::node::coordinator) fn prefers_first_owner(&self, cx: &RequestContext) -> bool {
        self.needs.prefers_first_owner(self.request.is_unmarked())
            || self.needs.reads_at_first_owner(self.request.consistency.read)
                && !self.has_max_age()
                && cx.options.planted != InjectedBug::AnyOwnerReadsStreams
    }
}

/// Returns the next node of the key's circle to try, if this node may not coordinate the request itself.
fn other_coordinator(cx: &RequestContext, running: &InFlightRequest, tried: &NodeSet) -> Option<NodeId> {
    if !is_outsider(cx, running.partition) || running.remaining_us(cx) == 0 {
        return None;
    }
    let untried = cx.view.circle(running.partition).filter(|node| cx.view.is_up(*node) && !tried.contains(*node));
    untried.min_by_key(|node| cx.peers.is_unresponsive(*node))
}

/// Returns the untried, responsive owner whose replica this node's clients use at `READ one`: one in this zone if
/// possible. A node keeps to one owner, so that its clients' reads do not go backwards, but nodes differ in their
/// choice, so that a hot key uses all its owners.
fn usual_owner(cx: &RequestContext, running: &InFlightRequest, tried: &NodeSet) -> Option<NodeId> {
    let me = cx.options.me;
    let responds = |node| cx.view.is_up(node) && !cx.peers.is_unresponsive(node);
    let owners = cx.view.owners(running.partition).filter(|node| !tried.contains(*node) && responds(*node));
    let is_slow = |node| cx.peers.is_slow(node, owners.clone());
    owners
        .clone()
        .min_by_key(|node| (is_slow(*node), cx.view.zone_of(*node) != cx.view.zone_of(me), mix64(me.0 ^ node.0)))
}

/// Returns the first untried owner that is up, preferring a responsive and fast one. A `LocalQuorum` request, and one with
/// a session token or a maximum age, prefers an owner in this zone.
fn any_owner(cx: &mut RequestContext, running: &InFlightRequest, tried: &NodeSet) -> Option<NodeId> {
    let owners = cx.view.coordinators(running.partition);
    let mut up = owners.filter(|node| cx.view.is_up(*node) && !tried.contains(*node));
    let (consistency, needs) = (&running.request.consistency, running.needs);
    let level = if needs.is_read() { consistency.read } else { consistency.write };
    // This node cannot see whether an addition's key has a TTL, for which it would need the first owner.
    if level == Level::LocalQuorum || running.bounded.is_some() && (needs.is_read() || needs.replaces()) {
        let zone = cx.view.zone_of(cx.options.me);
        let is_near = |node: &NodeId| cx.view.zone_of(*node) == zone;
        let answers = |node: &NodeId| !cx.peers.is_unresponsive(*node);
        if let Some(near) = up.clone().find(|node| is_near(node) && answers(node)) {
            return Some(near);
        }
    }
    // A write must meet its client's earlier ones.
    if needs.is_read() && up.clone().next().is_some_and(|first| cx.peers.is_slow(first, up.clone())) {
        return up.clone().find(|node| cx.hears(*node) && !cx.peers.is_slow(*node, up.clone()));
    }
    let first = up.next()?;
    if !cx.peers.is_unresponsive(first) {
        return Some(first);
    }
    let other = up.find(|node| !cx.peers.is_unresponsive(*node));
    cx.stats.add("silent_passed_over_total", u64::from(other.is_some()));
    // If every owner is unresponsive, this node coordinates: it then tries all owners at once.
    other
}

/// Returns true if this node may only forward the partition's requests, because garbage collection does not ask it.
#[inline]
pub(in crate::node::coordinator) fn is_outsider(cx: &RequestContext, partition: Partition) -> bool {
    cx.view.is_outside_circle(partition, cx.options.me) && cx.options.planted != InjectedBug::OutsidersCoordinate
}

/// Returns true for a removal that reads one replica. That must be the replica from which its client reads, or the
/// removal could miss an entry that the client has just seen.
fn removes_what_one_owner_has(running: &InFlightRequest) -> bool {
    running.needs.is_plain_removal()
        && running.request.consistency.read == Level::Count(1)
        && running.unit.action.is_none()
}

/// Returns true for a plain read at `one`. The writes of its client stay with the first owner, so that each of them finds
/// the effects of the earlier ones.
pub(in crate::node::coordinator) fn reads_one_replica(running: &InFlightRequest) -> bool {
    running.needs.is_read()
        && running.request.consistency.read == Level::Count(1)
        && running.bounded.is_none()
        && running.unit.action.is_none()
}

#[cfg(test)]
mod tests {
    use super::Affinity::{None, Preferred, Required};
    use super::Target::{AnyOwner, FirstOwner, OtherOwner, ThisNode, UsualOwner};
    use super::{Case, Role};

    #[test]
    fn each_kind_of_request_has_its_target() {
        let case = |affinity| Case {
            role: Role::FirstOwner,
            affinity,
            avoids_replay: false,
            reads_one_replica: false,
            removes_from_one_replica: false,
            is_hurried: false,
        };
        let weak_removal = Case { removes_from_one_replica: true, ..case(Required) };
        // The targets are those at the first owner, at another owner and at any other node.
        for (request, case, targets) in [
            ("GET at quorum", case(None), [ThisNode, ThisNode, AnyOwner]),
            ("GET at one", Case { reads_one_replica: true, ..case(None) }, [ThisNode, ThisNode, UsualOwner]),
            ("GET during a replay", Case { avoids_replay: true, ..case(None) }, [OtherOwner; 3]),
            ("SET at quorum", case(Preferred), [ThisNode, FirstOwner, FirstOwner]),
            ("a repeated SET", Case { is_hurried: true, ..case(Preferred) }, [ThisNode, ThisNode, FirstOwner]),
            ("LPOP", case(Required), [ThisNode, FirstOwner, FirstOwner]),
            ("a repeated LPOP", Case { is_hurried: true, ..case(Required) }, [ThisNode, FirstOwner, FirstOwner]),
            ("SREM that reads one", weak_removal, [ThisNode, ThisNode, FirstOwner]),
        ] {
            let roles = [Role::FirstOwner, Role::OtherOwner, Role::OtherNode];
            assert_eq!(roles.map(|role| Case { role, ..case }.target()), targets, "{request}");
        }
    }
}
