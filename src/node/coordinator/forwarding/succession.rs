//! Passes the role of the first owner on when a node begins or ceases to yield.
//!
//! Nodes learn the new order at different times, and two coordinators can pop one job. An owner that another has overtaken (the
//! *predecessor*) therefore sends further commands back, and reports the keys that it still uses. Its *successor* holds the
//! commands for those keys, and all commands until the first report. A successor that has not learned the order yet sends them back too.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{Break, Continue};

use xxhash_rust::xxh3::xxh3_64;

use super::Forwarder;
use super::lease::stated_place;
use super::route::{Affinity, UNRESPONSIVE_US};
use crate::data::bundle::{Decline, Turn};
use crate::data::failure::Overload;
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Key, Reply};
use crate::data::unit::Action;
use crate::node::coordinator::Origin;
use crate::node::coordinator::confirm::confirmation::Confirmation;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Gate, Next};
use crate::node::coordinator::node_set::NodeSet;
use crate::node::coordinator::request::{InFlightRequest, Stage};
use crate::node::coordinator::unit::lock::{Part, REPORT_AFTER_US};
use crate::node::coordinator::write::light_write::promote_light_writes;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::view::View;
use crate::storage::StoreError;

/// The interval of a predecessor's reports, and of the checks of a command that waits.
pub(in crate::node::coordinator) const POLL_MS: u64 = 5;
/// After this long, a predecessor fails the transactions and scripts that still hold their keys.
const UNITS_US_MAX: u64 = 10_000_000;
/// It fails only those that have held a key for this long. A more recent lock belongs to a unit for which this node still comes
/// first, as at `LocalQuorum`.
pub(in crate::node::coordinator) const REVOKED_AFTER_US: u64 = UNITS_US_MAX / 2;
/// A predecessor stops reporting after this long even if a key is still in use. The margin lets a failed unit's last command end.
const SUCCESSION_US_MAX: u64 = UNITS_US_MAX + 2_000_000;
/// A predecessor sends commands back for this long after its last report.
const SENDS_BACK_US: u64 = 1_500_000;
/// With more keys in use, a report covers its whole partition.
const KEYS_MAX: usize = 1_024;

struct Predecessor {
    /// The sorted hashes of the keys in use, or `None` for all keys.
    keys: Option<Vec<u64>>,
    /// The time at which this node takes over without a further report.
    until_us: u64,
}

struct Successor {
    /// The time at which it overtook this node.
    since_us: u64,
    /// The time until which this node sends commands back.
    until_us: u64,
}

/// Each collection has at most one entry for each other owner of each partition.
#[derive(Default)]
pub(in crate::node::coordinator) struct Successions {
    predecessors: BTreeMap<(Partition, NodeId), Predecessor>,
    successors: BTreeMap<(Partition, NodeId), Successor>,
    /// The successors that await a further report.
    awaiting: BTreeSet<(Partition, NodeId)>,
    report_us: u64,
    /// The time of the latest change of the order, and the time after which no entry matters.
    changed_us: u64,
    ends_us: u64,
}

impl Successions {
    #[inline]
    pub fn due_us(&self) -> Option<u64> {
        (!self.awaiting.is_empty()).then_some(self.report_us)
    }

    fn hold(&mut self, place: (Partition, NodeId), keys: Option<Vec<u64>>, until_us: u64) {
        self.ends_us = self.ends_us.max(until_us);
        self.predecessors.insert(place, Predecessor { keys, until_us });
    }
}

fn hash(key: &Key) -> u64 {
    xxh3_64(&key.bytes)
}

fn hashes(running: &InFlightRequest) -> impl Iterator<Item = u64> {
    running.bundle().into_iter().flat_map(|bundle| bundle.work.keys()).chain([&running.request.key]).map(hash)
}

/// Returns true if the request needs its key's first owner, and belongs to no unit that has its lock already.
fn seeks_first_owner(cx: &RequestContext, running: &InFlightRequest) -> bool {
    match running.bundle() {
        _ if running.unit.has_started || running.unit.part != Part::None => false,
        _ if !cx.view.is_owner(running.partition, cx.options.me) => false,
        Some(bundle) => matches!(bundle.turn, Turn::Free { .. }),
        None if running.unit.action.is_some() => running.lock_id().is_none(),
        None => !running.needs.is_read() && running.affinity(cx) != Affinity::None,
    }
}

/// Returns true if this node comes later in its own order of coordinators than in that of the request's sender.
#[inline]
fn is_overrated(cx: &RequestContext, running: &InFlightRequest) -> bool {
    let Origin::Peer { ticket, .. } = running.origin else { return false };
    let order = cx.view.coordinators(running.partition);
    stated_place(ticket).is_some_and(|place| order.take(place + 1).all(|owner| owner != cx.options.me))
}

impl Forwarder {
    /// Returns the number of successors that wait for commands of this shard.
    pub(crate) fn waiting_successors(&self) -> usize {
        self.successions.awaiting.len()
    }

    /// Returns true if this node comes first among the partition's coordinators, and no succession could make a write wait.
    #[inline]
    pub(in crate::node::coordinator) fn leads(&self, cx: &RequestContext, partition: Partition) -> bool {
        cx.now.mono_us >= self.successions.ends_us && cx.view.coordinators(partition).next() == Some(cx.options.me)
    }

    /// Starts a succession with each owner whose order relative to this node differs from that in `before`. Returns false if
    /// no node has begun or ceased to yield.
    pub(in crate::node::coordinator) fn follow_order(&mut self, cx: &mut RequestContext, before: &View) -> bool {
        let (view, me, now_us, all) = (cx.view, cx.options.me, cx.now.mono_us, &mut self.successions);
        all.predecessors.retain(|(_, node), predecessor| view.is_up(*node) && now_us < predecessor.until_us);
        if view.members().all(|member| view.yields(member.id) == before.yields(member.id)) {
            return false;
        }
        all.successors.retain(|_, successor| now_us < successor.until_us);
        (all.changed_us, all.report_us) = (now_us, now_us);
        for partition in cx.replica.share.partitions(view.layout.partitions) {
            let stays = |node: NodeId| view.is_owner(partition, node) && before.is_owner(partition, node);
            for node in view.owners(partition).filter(|node| *node != me && stays(me) && stays(*node)) {
                let leads = |view: &View| view.coordinators(partition).find(|it| [me, node].contains(it)) == Some(me);
                let place = (partition, node);
                match (leads(before), leads(view)) {
                    (true, false) => {
                        all.predecessors.remove(&place);
                        all.successors.insert(place, Successor { since_us: now_us, until_us: now_us });
                        all.awaiting.insert(place);
                    }
                    (false, true) => {
                        all.successors.remove(&place);
                        // The report may have arrived before the view.
                        if before.is_up(node) && view.is_up(node) && !all.predecessors.contains_key(&place) {
                            all.hold(place, None, now_us + UNRESPONSIVE_US + cx.peers.round_trip_us(node));
                        }
                    }
                    _ => {}
                }
            }
        }
        true
    }

    /// Repeats the reports for `node` on a new link. After a restart, its peers await a report, but this process has yielded
    /// since before it had a link. Returns false if this node does not yield.
    pub(in crate::node::coordinator) fn repeat_reports(&mut self, cx: &mut RequestContext, node: NodeId) -> bool {
        let (view, me) = (cx.view, cx.options.me);
        if !view.yields(me) {
            return false;
        }
        for partition in cx.replica.share.partitions(view.layout.partitions) {
            if view.coordinators(partition).skip_while(|owner| *owner != node).any(|owner| owner == me) {
                self.successions.awaiting.insert((partition, node));
            }
        }
        self.successions.report_us = cx.now.mono_us;
        true
    }

    /// Reports the keys of the commands that began before the order changed, if that is due. `locked` holds the keys
    /// of the units. Returns the partitions whose units have kept a successor waiting for too long.
    pub(in crate::node::coordinator) fn report_to_successors<'a>(
        &mut self,
        cx: &mut RequestContext,
        locked: impl Iterator<Item = &'a Key>,
    ) -> Vec<Partition> {
        let (now_us, mut overdue) = (cx.now.mono_us, Vec::new());
        if self.successions.due_us().is_none_or(|due_us| now_us < due_us) {
            return overdue;
        }
        promote_light_writes(cx, u64::MAX);
        let mut in_use: BTreeMap<Partition, BTreeSet<u64>> = BTreeMap::new();
        for running in cx.requests.iter().filter(|running| !matches!(running.stage, Stage::Forwarded { .. })) {
            let may_write = !running.needs.is_read() || running.unit.action.is_some();
            let is_in_unit = running.unit.part != Part::None || running.unit.has_started && running.lock_id().is_some();
            if may_write && (running.started_us <= self.successions.changed_us || is_in_unit) {
                in_use.entry(running.partition).or_default().extend(hashes(running));
            }
        }
        for key in locked {
            in_use.entry(cx.view.partition_of(&key.bytes)).or_default().insert(hash(key));
        }
        self.successions.report_us = now_us + POLL_MS * 1_000;
        self.successions.ends_us = self.successions.ends_us.max(now_us + SENDS_BACK_US);
        for (partition, node) in std::mem::take(&mut self.successions.awaiting) {
            let mut used = None;
            if let Some(successor) = self.successions.successors.get_mut(&(partition, node)) {
                successor.until_us = now_us + SENDS_BACK_US;
                let lasts = now_us < successor.since_us + SUCCESSION_US_MAX && cx.view.is_up(node);
                used = in_use.get(&partition).filter(|_| lasts);
                let is_overdue = now_us >= successor.since_us + UNITS_US_MAX;
                if is_overdue && cx.view.is_up(node) && !self.is_replaced(cx, node) {
                    overdue.push(partition);
                }
            }
            let keys: Vec<u64> = used.into_iter().flatten().copied().collect();
            self.send_keys_in_use(cx, (partition, node), (keys.len() <= KEYS_MAX).then_some(keys));
            if used.is_some() {
                // A report has no answer, so only probes can show that it needs a relay.
                cx.peers.expect(node, partition, now_us);
                self.successions.awaiting.insert((partition, node));
            }
        }
        overdue
    }

    /// Takes a predecessor's report.
    pub(crate) fn take_keys_in_use(&mut self, cx: &RequestContext, place: (Partition, NodeId), keys: Option<Vec<u64>>) {
        let until_us = cx.now.mono_us + UNRESPONSIVE_US + cx.peers.round_trip_us(place.1);
        self.successions.hold(place, keys.filter(|keys| keys.len() <= KEYS_MAX), until_us);
    }

    /// Returns the request, unless a succession makes it wait or sends it back.
    #[inline]
    pub(in crate::node::coordinator) fn pass_succession(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Result<Gate, StoreError> {
        let (all, me, now_us) = (&self.successions, cx.options.me, cx.now.mono_us);
        let orders_differ = is_overrated(cx, &running);
        if now_us >= all.ends_us && !orders_differ
            || cx.options.planted == InjectedBug::SuccessorsStartAtOnce
            || !seeks_first_owner(cx, &running)
        {
            return Ok(Continue(running));
        }
        let (partition, mut order) = (running.partition, running.owners_in_order(cx));
        let affinity = running.affinity(cx);
        order.retain(|node| !self.skips(cx, &running, affinity, *node));
        // A sender that knows the order has a reason for skipping the successor, and a plain write must not wait for that to end.
        let may_return = affinity == Affinity::Required || !running.is_forwarded();
        let has_successor = order.iter().take_while(|node| **node != me).any(|node| {
            orders_differ
                || may_return && all.successors.get(&(partition, *node)).is_some_and(|it| now_us < it.until_us)
        });
        let near = order.iter().filter(|node| !running.is_remote_owner(cx, **node));
        let is_in_use = near.filter_map(|node| all.predecessors.get(&(partition, *node))).any(|predecessor| {
            let keys = predecessor.keys.as_deref();
            now_us < predecessor.until_us
                && keys.is_none_or(|keys| hashes(&running).any(|key| keys.binary_search(&key).is_ok()))
        });
        let next =
            if has_successor && running.bundle().is_some() && (running.is_forwarded() || running.lock_id().is_some()) {
                // Its probe or its sender has bound the bundle to this node, so its driver must probe the owners again.
                running.decline(Decline::OwnerUnheard)
            } else if has_successor && running.is_forwarded() {
                // The sender may have left a failed successor, which this node must then find too.
                if let Some(first) = order.first() {
                    cx.peers.expect(*first, partition, now_us);
                }
                Next::Finish(running, Err(Overload::PassedOn.into()))
            } else if has_successor
                && !running.attempt.has_begun()
                && let Some(to) = self.route(cx, &running, &NodeSet::default())?
            {
                // The order has changed while the request waited here. One that an owner has refused must not go there again.
                running.confirmation = Confirmation::Unasked;
                self.forward_first(cx, running, to)?
            } else if is_in_use
                && matches!(running.unit.action.as_deref(), Some(Action::Lock { .. }))
                && now_us >= running.started_us + REPORT_AFTER_US
            {
                // The unit itself may hold the key at the predecessor. It releases the key there after this refusal.
                Next::Finish(running, Ok(Reply::Integer(0)))
            } else if is_in_use {
                // A voucher would not show the predecessor's last writes.
                running.confirmation = Confirmation::Unasked;
                // The request may try each owner again if the order changes meanwhile.
                if !has_successor {
                    running.attempt = Default::default();
                }
                running.delay(cx, POLL_MS)
            } else {
                return Ok(Continue(running));
            };
        Ok(Break(next))
    }
}
