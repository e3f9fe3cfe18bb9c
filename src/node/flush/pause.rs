//! Pauses a database while a flush reads its cutoffs, so that each command runs wholly before or after the flush.
//!
//! A write between that read and the arrival of the record would carry old content beyond the cutoff. Each member therefore
//!
//! 1. closes its `barrier`, and waits for its compound commands;
//! 2. holds its clients' new requests, and waits for their earlier ones;
//! 3. reports that it has drained, and resumes when the record arrives.
//!
//! Requests from peers are never held, because their senders wait for them. A pause is not stored.

use std::collections::{BTreeMap, BTreeSet};

use super::barrier::{Databases, Guard};
use super::{FLUSHES_MAX, Flushes, JobId, peers, send};
use crate::data::collect::CollectTree;
use crate::data::id::{Namespace, NodeId, Partition};
use crate::data::op::{Key, RequestError};
use crate::node::context::ShardContext;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::RequestTicket;
use crate::ring::view::View;
use crate::wire::flush::{FlushNews, PauseRequest};
use crate::wire::page_reply::PageReply;

/// A flush waits for the members' reports for a quarter of its timeout, within these bounds.
const WAIT_US_MIN: u64 = 500_000;
const WAIT_US_MAX: u64 = 15_000_000;
/// The longest pause in multiples of that wait. The peers allow more than the flush's node, whose records must reach them.
const OWN_WAITS: u64 = 6;
const PEER_WAITS: u64 = 8;
/// The interval at which a busy member checks whether it has drained.
const POLL_US: u64 = 1_000;
/// The most pauses of one shard. It reports further ones as busy.
const PAUSES_MAX: usize = 1_024;

/// One shard's pause for one flush.
pub(super) struct Pause {
    /// The flush's node.
    origin: NodeId,
    pub namespace: Option<Namespace>,
    until_us: u64,
    /// True once this node's compound commands have ended.
    holds_requests: bool,
    /// The paused partitions, each with its latest report.
    partitions: BTreeMap<Partition, Option<FlushNews>>,
    _closed: Guard,
}

impl Pause {
    fn is_drained(&self) -> bool {
        self.partitions.values().all(|report| *report == Some(FlushNews::Drained))
    }
}

/// A flush of this node that waits for the members' reports.
pub(super) struct Drain {
    pub ticket: RequestTicket,
    until_us: u64,
    missing: BTreeSet<(NodeId, Partition)>,
    /// The members that have sent any report. The others count as unreachable when the wait ends.
    responsive: BTreeSet<NodeId>,
}

/// The partitions and databases in which this node's clients have requests in flight.
type InFlight = BTreeSet<(Partition, Namespace)>;

fn wait_us(request: PauseRequest) -> u64 {
    (request.timeout_us / 4).clamp(WAIT_US_MIN, WAIT_US_MAX)
}

fn partitions(cx: &ShardContext) -> Vec<Partition> {
    (0..cx.view.layout.partitions).map(Partition).filter(|partition| cx.replica.share.contains(*partition)).collect()
}

impl Flushes {
    /// Pauses this shard's partitions on every member that is up.
    pub(super) fn pause_members(
        &mut self,
        cx: &mut ShardContext,
        ticket: RequestTicket,
        flush: u64,
        request: PauseRequest,
    ) {
        let (me, partitions) = (cx.options.me, partitions(cx));
        let starting = self.pauses.values().filter(|pause| pause.origin == me).count();
        if partitions.iter().any(|partition| starting + self.records(*partition).count() >= FLUSHES_MAX) {
            return cx.out.pages.push((ticket, Err(RequestError::overloaded("too many flushes are running"))));
        }
        let members: Vec<NodeId> = peers(cx).into_iter().filter(|peer| cx.view.is_up(*peer)).chain([me]).collect();
        let missing = members.iter().flat_map(|node| partitions.iter().map(move |at| (*node, *at))).collect_tree();
        let until_us = cx.now.mono_us + wait_us(request);
        self.drains.insert(flush, Drain { ticket, until_us, missing, responsive: BTreeSet::new() });
        for member in members {
            for partition in &partitions {
                self.notify(cx, member, (*partition, flush), FlushNews::Pause(request));
            }
        }
        self.due_us = 0;
    }

    /// Ends this node's pause for a flush, and its peers' pauses of the partitions that get no record.
    pub(super) fn resume_members(&mut self, cx: &mut ShardContext, flush: u64) {
        let peers = peers(cx);
        for id in partitions(cx).into_iter().map(|partition| (partition, flush)) {
            self.end_pause(cx, id);
            if !self.jobs.contains_key(&id) {
                send(cx.out, &peers, id, &FlushNews::Finished);
            }
        }
    }

    fn notify(&mut self, cx: &mut ShardContext, member: NodeId, id: JobId, news: FlushNews) {
        if member == cx.options.me {
            self.handle_news(cx, member, id, news)
        } else {
            send(cx.out, &[member], id, &news)
        }
    }

    pub(super) fn pause(&mut self, cx: &mut ShardContext, origin: NodeId, id: JobId, request: PauseRequest) {
        if self.pauses.len() >= PAUSES_MAX && !self.pauses.contains_key(&id.1) {
            return self.notify(cx, origin, id, FlushNews::Busy);
        }
        let waits = if origin == cx.options.me { OWN_WAITS } else { PEER_WAITS };
        let pause = self.pauses.entry(id.1).or_insert_with(|| Pause {
            origin,
            namespace: request.namespace,
            until_us: cx.now.mono_us + waits * wait_us(request),
            holds_requests: false,
            partitions: BTreeMap::new(),
            _closed: self.barrier.close(Databases::flushed(request.namespace)),
        });
        pause.partitions.insert(id.0, None);
        self.due_us = 0;
    }

    pub(super) fn end_pause(&mut self, cx: &mut ShardContext, (partition, flush): JobId) {
        let Some(pause) = self.pauses.get_mut(&flush) else { return };
        pause.partitions.remove(&partition);
        if pause.partitions.is_empty() {
            self.pauses.remove(&flush);
        }
        self.resume(cx, partition);
    }

    pub(super) fn is_paused_for(&self, flush: u64, now_us: u64) -> bool {
        self.pauses.get(&flush).is_some_and(|pause| now_us < pause.until_us)
    }

    pub(super) fn holds_requests(&self, partition: Partition, namespace: Namespace) -> bool {
        self.pauses.values().any(|pause| {
            pause.holds_requests
                && Databases::flushed(pause.namespace).contains(namespace)
                && pause.partitions.contains_key(&partition)
        })
    }

    pub(super) fn take_report(&mut self, from: NodeId, (partition, flush): JobId, report: &FlushNews) {
        let Some(drain) = self.drains.get_mut(&flush) else { return };
        drain.responsive.insert(from);
        if *report == FlushNews::Drained && drain.missing.remove(&(from, partition)) && drain.missing.is_empty() {
            self.due_us = 0;
        }
    }

    /// Returns the places of the requests for which a pause must wait. `running` lists the shard's requests for local clients.
    pub fn in_flight<'a>(&self, view: &View, running: impl Iterator<Item = (RequestTicket, &'a Key)>) -> InFlight {
        if self.pauses.values().all(Pause::is_drained) {
            return InFlight::new();
        }
        let place = |key: &Key| (view.partition_of(&key.bytes), key.namespace);
        let of_clients = running.filter(|(ticket, _)| !self.requests.removals.contains_key(ticket));
        of_clients.map(|(_, key)| place(key)).chain(self.gate.queued_keys().map(place)).collect_tree()
    }

    /// Must run before the step starts any request, because `in_flight` would lack that request.
    pub(super) fn step_pauses(&mut self, cx: &mut ShardContext, in_flight: &InFlight) {
        let (mut reports, mut abandoned) = (Vec::new(), Vec::new());
        for (flush, pause) in &mut self.pauses {
            let has_origin = pause.origin == cx.options.me || cx.view.is_up(pause.origin);
            if !has_origin || pause.until_us <= cx.now.mono_us {
                abandoned.extend(pause.partitions.keys().map(|partition| (*partition, *flush)));
                continue;
            }
            let databases = Databases::flushed(pause.namespace);
            pause.holds_requests |=
                !self.barrier.has_commands(databases) || cx.options.planted == InjectedBug::FlushesSplitCommands;
            for (partition, reported) in &mut pause.partitions {
                let mut used = in_flight.range((*partition, Namespace(0))..=(*partition, Namespace(u16::MAX)));
                let is_busy = !pause.holds_requests || used.any(|(_, namespace)| databases.contains(*namespace));
                let report = match (&*reported, is_busy) {
                    (None, true) => FlushNews::Busy,
                    (None | Some(FlushNews::Busy), false) => FlushNews::Drained,
                    _ => continue,
                };
                *reported = Some(report.clone());
                reports.push((pause.origin, (*partition, *flush), report));
            }
        }
        reports.into_iter().for_each(|(origin, id, report)| self.notify(cx, origin, id, report));
        abandoned.into_iter().for_each(|id| self.end_pause(cx, id));
        self.answer_drains(cx);
    }

    fn answer_drains(&mut self, cx: &mut ShardContext) {
        self.drains.retain(|_, drain| {
            if !drain.missing.is_empty() && cx.now.mono_us < drain.until_us {
                return true;
            }
            let result = match drain.missing.iter().find(|(node, _)| drain.responsive.contains(node)) {
                Some((node, _)) => Err(RequestError::overloaded(format!(
                    "{} is still running commands that began before the flush",
                    cx.view.name_of(*node)
                ))),
                None => Ok(PageReply::Flushed),
            };
            cx.out.pages.push((drain.ticket, result));
            false
        });
    }

    pub(super) fn pauses_due_us(&self, now_us: u64) -> Option<u64> {
        let pauses = self.pauses.values().map(|it| if it.is_drained() { it.until_us } else { now_us + POLL_US });
        pauses.chain(self.drains.values().map(|drain| drain.until_us)).min()
    }
}
