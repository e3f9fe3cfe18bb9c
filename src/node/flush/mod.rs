//! Runs accepted flushes to their end, and keeps commands from seeing the data that they have yet to remove.
//!
//! Every member stores the cutoff of each flushed partition (`store`), and applies it to a key before it starts a client's
//! request for that key (`gate`). The node that accepted the flush removes the other keys (`sweep`). If that node falls silent,
//! the members take over in layout order. A `removal` spares all later writes, so any node may repeat it at any time.
//! The members `pause` the database while the cutoffs are read.

pub(crate) mod barrier;
mod gate;
mod handover;
mod pause;
mod removal;
pub(super) mod store;
mod sweep;

use std::collections::{BTreeMap, BTreeSet};

use super::context::ShardContext;
use super::effects::{Effects, Fsync};
use super::event::ClientRequest;
use super::injected_bugs::InjectedBug;
use super::io::RequestTicket;
use crate::data::clock::Now;
use crate::data::flush::Cutoff;
use crate::data::id::{Namespace, NodeId, OpId, Partition, mix64};
use crate::data::op::{Outcome, RequestError, Response, ScanRequest};
use crate::storage::StoreError;
use crate::wire::flush::{FlushNews, FlushRecord, PauseRequest};
use crate::wire::levels::LevelBody;
use crate::wire::page_reply::PageReply;
use barrier::Barrier;
use gate::{Gate, QueueId};
use pause::{Drain, Pause};
use removal::{Options, Removal};
use sweep::Sweep;

/// A node accepts no flush of a partition that has this many unfinished ones. It stores twice as many for its peers.
const FLUSHES_MAX: usize = 32;
/// The most removals that the sweeps of one node run at once, and about the most keys that one shard lists ahead.
const REMOVALS_MAX: usize = 128;
const LISTED_MAX: usize = 4_096;
/// The interval at which a sweeping node repeats its record.
const ANNOUNCE_US: u64 = 2_000_000;
/// The first member takes over after twice this long without a record, and each further member this much later.
const TAKEOVER_US: u64 = 3_000_000;
/// The sweep of an asynchronous flush starts after this time, so that its scans do not delay the reply.
const HEAD_START_US: u64 = 500_000;
/// The least timeout of a sweep's requests once no client waits.
const TIMEOUT_US_MIN: u64 = 2_000_000;
/// No host gives a client's request a ticket in the range that starts here.
const FIRST_TICKET: RequestTicket = 1 << 61;

/// The point at which a flush replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FlushMode {
    /// The keys are removed.
    Sync,
    /// Every member has stored the cutoffs, or the keys are removed.
    Async,
}

/// One stage of a client's flush. Each shard runs its own partitions, and replies with an empty page.
#[derive(Debug)]
pub(crate) enum FlushOrder {
    /// The reply means that the cutoffs may be read. One of the other orders must follow, also after an error.
    Pause { id: u64, request: PauseRequest },
    /// An error has an unknown outcome if the flush is sure to continue. After any other error the client must repeat the flush.
    Run { id: u64, mode: FlushMode, records: Vec<(Partition, FlushRecord)> },
    /// Ends the pause, and removes nothing.
    Cancel { id: u64 },
}

/// A partition and the ID of a flush.
type JobId = (Partition, u64);

/// One unfinished flush of one partition.
struct Job {
    record: FlushRecord,
    /// `None` while another node sweeps.
    sweep: Option<Sweep>,
    /// The monotonic time at which this node repeats the record if it sweeps, and otherwise takes over.
    due_us: u64,
    /// The peers that have reported storing the record.
    informed: BTreeSet<NodeId>,
    /// The monotonic time from which a layout change may send the record again.
    handover_us: u64,
}

/// A client that waits for the reply to its flush.
struct Client {
    ticket: RequestTicket,
    mode: FlushMode,
    /// Until this monotonic time, the reply to a failure waits for peers to store the records.
    patient_until_us: u64,
    failure: Option<RequestError>,
    skipped: Option<RequestError>,
}

enum Purpose {
    Sweep(JobId),
    /// The number is the gate's revision at the start of the removal.
    Gate(QueueId, u64),
}

/// The requests that the shard must start.
#[derive(Default)]
pub(super) struct Ready {
    pub calls: Vec<ClientRequest>,
    pub scans: Vec<(RequestTicket, ScanRequest)>,
}

/// The flushes' own requests, which the shard runs like those of a client.
#[derive(Default)]
struct Requests {
    seed: u64,
    issued: u64,
    ready: Ready,
    removals: BTreeMap<RequestTicket, (Purpose, Removal)>,
    scans: BTreeMap<RequestTicket, JobId>,
    responses: Vec<(RequestTicket, Response)>,
    pages: Vec<(RequestTicket, Result<PageReply, RequestError>)>,
}

impl Requests {
    fn ticket(&mut self) -> RequestTicket {
        self.issued += 1;
        FIRST_TICKET + self.issued
    }

    fn remove(&mut self, now: Now, purpose: Purpose, removal: Removal) {
        let (ticket, mut random) = (self.ticket(), [0; 10]);
        random[2..].copy_from_slice(&mix64(self.seed ^ ticket).to_be_bytes());
        self.ready.calls.push(removal.request(ticket, OpId::new(now.wall_ms, random)));
        self.removals.insert(ticket, (purpose, removal));
    }

    fn scan(&mut self, job: JobId, scan: ScanRequest) {
        let ticket = self.ticket();
        self.ready.scans.push((ticket, scan));
        self.scans.insert(ticket, job);
    }
}

/// The unfinished flushes of one shard's partitions.
pub(super) struct Flushes {
    jobs: BTreeMap<JobId, Job>,
    /// By the ID of the flush.
    clients: BTreeMap<u64, Client>,
    drains: BTreeMap<u64, Drain>,
    pauses: BTreeMap<u64, Pause>,
    pub barrier: Barrier,
    /// The client requests that a pause has begun to hold in this batch.
    pub began_waiting: Vec<RequestTicket>,
    /// The records that a new or wiped node has received before the cluster record, with their senders.
    pub early: BTreeMap<JobId, (NodeId, FlushNews)>,
    gate: Gate,
    requests: Requests,
    /// The monotonic time at which [`Self::step`] is due.
    pub due_us: u64,
}

impl Flushes {
    /// `seed` must differ for each shard and process.
    pub fn new(seed: u64) -> Self {
        let (jobs, clients, drains, pauses, barrier, began_waiting, early, gate) = Default::default();
        let requests = Requests { seed: mix64(seed), ..Requests::default() };
        Self { jobs, clients, drains, pauses, barrier, began_waiting, early, gate, requests, due_us: u64::MAX }
    }

    pub fn load(&mut self, cx: &ShardContext) -> Result<(), StoreError> {
        for (id, record) in store::load(cx.overlay)?.into_iter().filter(|(id, _)| cx.replica.share.contains(id.0)) {
            self.add(id, record, None, takeover_us(cx));
        }
        Ok(())
    }

    #[inline]
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.requests.removals.is_empty() && self.pauses.is_empty()
    }

    pub fn records(&self, partition: Partition) -> impl Iterator<Item = &FlushRecord> {
        self.jobs.range((partition, 0)..=(partition, u64::MAX)).map(|(_, job)| &job.record)
    }

    pub fn namespaces(&self) -> impl Iterator<Item = Option<Namespace>> {
        self.jobs.values().map(|job| job.record.namespace).chain(self.pauses.values().map(|pause| pause.namespace))
    }

    pub fn take_ready(&mut self) -> Ready {
        std::mem::take(&mut self.requests.ready)
    }

    fn add(&mut self, id: JobId, record: FlushRecord, sweep: Option<Sweep>, due_us: u64) {
        self.jobs.insert(id, Job { record, sweep, due_us, informed: BTreeSet::new(), handover_us: 0 });
        self.gate.reset();
        self.due_us = self.due_us.min(due_us);
    }

    /// Accepts this shard's part of a client's flush.
    pub fn accept(&mut self, cx: &mut ShardContext, ticket: RequestTicket, order: &FlushOrder) {
        match order {
            FlushOrder::Pause { id, request } => self.pause_members(cx, ticket, *id, *request),
            FlushOrder::Run { id, mode, records } => {
                self.start_jobs(cx, ticket, *id, *mode, records);
                self.resume_members(cx, *id);
            }
            FlushOrder::Cancel { id } => {
                self.resume_members(cx, *id);
                cx.out.pages.push((ticket, Ok(PageReply::Flushed)));
            }
        }
    }

    fn start_jobs(
        &mut self,
        cx: &mut ShardContext,
        ticket: RequestTicket,
        flush: u64,
        mode: FlushMode,
        records: &[(Partition, FlushRecord)],
    ) {
        let now_us = cx.now.mono_us;
        let own: Vec<_> = records.iter().filter(|(partition, _)| cx.replica.share.contains(*partition)).collect();
        if !own.is_empty() && !self.is_paused_for(flush, now_us) {
            let missing = vec!["the start of the flush".into()];
            let error = RequestError::Timeout { needed: 0, got: 0, missing, mutation: false };
            return cx.out.pages.push((ticket, Err(error)));
        }
        let replies_early = mode == FlushMode::Async && peers(cx).iter().all(|peer| cx.view.is_up(*peer));
        let start_us = now_us + if replies_early { HEAD_START_US } else { 0 };
        // The records leave after the fsync, so a peer's acknowledgement implies it.
        let fsync = if peers(cx).is_empty() { Fsync::BeforeAll } else { Fsync::BeforeClaims };
        let patient_until_us = now_us + own.first().map_or(0, |(_, record)| record.timeout_us);
        for (partition, record) in own {
            store::put(cx.overlay, (*partition, flush), record);
            cx.out.fsync = cx.out.fsync.max(fsync);
            self.add((*partition, flush), record.clone(), Some(Sweep::starting_at(start_us)), now_us);
        }
        self.clients.insert(flush, Client { ticket, mode, patient_until_us, failure: None, skipped: None });
        self.due_us = 0;
    }

    /// Keeps a record in memory until the node has its cluster record. Its next repeat would follow the first clients.
    pub fn keep_early(&mut self, from: NodeId, id: JobId, news: FlushNews) {
        let has_room = self.early.range((id.0, 0)..=(id.0, u64::MAX)).count() < 2 * FLUSHES_MAX;
        match news {
            FlushNews::Running(_) if has_room => _ = self.early.insert(id, (from, news)),
            FlushNews::Finished => _ = self.early.remove(&id),
            _ => {}
        }
    }

    pub fn handle_news(&mut self, cx: &mut ShardContext, from: NodeId, id: JobId, news: FlushNews) {
        let has_room = self.records(id.0).count() < 2 * FLUSHES_MAX;
        let ends_pause = matches!(news, FlushNews::Running(_) | FlushNews::Finished);
        match (news, self.jobs.get_mut(&id)) {
            (FlushNews::Pause(request), None) => self.pause(cx, from, id, request),
            (report @ (FlushNews::Busy | FlushNews::Drained), _) => self.take_report(from, id, &report),
            (FlushNews::Running(record), None) if has_room => {
                store::put(cx.overlay, id, &record);
                cx.out.sync_if(true);
                self.add(id, *record, None, takeover_us(cx));
                send(cx.out, &[from], id, &FlushNews::Stored);
            }
            (FlushNews::Running(_), Some(job)) => {
                if job.sweep.is_none() {
                    job.due_us = takeover_us(cx);
                }
                send(cx.out, &[from], id, &FlushNews::Stored);
            }
            (FlushNews::Stored, Some(job)) => {
                job.informed.insert(from);
                if self.clients.contains_key(&id.1) {
                    self.due_us = 0;
                }
            }
            (FlushNews::Finished, Some(Job { sweep: None, .. })) => {
                self.jobs.remove(&id);
                store::delete(cx.overlay, id);
            }
            _ => {}
        }
        if ends_pause {
            self.end_pause(cx, id);
        }
    }

    /// Repeats the records and the failed pages at once, because a member may have joined or returned.
    pub fn hurry(&mut self) {
        // The node that has asked for a pause may be down.
        if !self.pauses.is_empty() {
            self.due_us = 0;
        }
        for job in self.jobs.values_mut() {
            if let Some(sweep) = &mut job.sweep {
                sweep.end_pause();
                (job.due_us, self.due_us) = (0, 0);
            }
        }
    }

    pub fn handle_left(&mut self, tickets: &BTreeSet<RequestTicket>, out: &mut Effects) {
        self.gate.cancel(tickets, out);
    }

    /// Takes the replies to the flushes' own requests out of a batch's output, and keeps them for the next step.
    #[inline]
    pub fn collect(&mut self, out: &mut Effects) {
        if self.is_idle() {
            return;
        }
        let Requests { removals, scans, responses, pages, .. } = &mut self.requests;
        let replies = out.replies.extract_if(.., |reply| removals.contains_key(&reply.ticket));
        responses.extend(replies.map(|reply| (reply.ticket, reply.response)));
        pages.extend(out.pages.extract_if(.., |(ticket, _)| scans.contains_key(ticket)));
        if !responses.is_empty() || !pages.is_empty() {
            self.due_us = 0;
        }
    }

    /// Fails the waiting clients, after the shard has failed its requests in flight.
    pub fn fail_all(&mut self, out: &mut Effects, error: &RequestError) {
        self.collect(out);
        self.gate.fail_all(error, out);
        self.pauses.clear();
        out.pages.extend(std::mem::take(&mut self.drains).into_values().map(|it| (it.ticket, Err(error.clone()))));
        out.pages
            .extend(std::mem::take(&mut self.clients).into_values().map(|client| (client.ticket, Err(error.clone()))));
    }

    /// Acts on the collected replies and the timers. `in_flight` comes from [`Self::in_flight`].
    pub fn step(&mut self, cx: &mut ShardContext, in_flight: &BTreeSet<(Partition, Namespace)>) {
        let (now_us, peers) = (cx.now.mono_us, peers(cx));
        self.gate.expire(now_us, cx.out);
        self.step_pauses(cx, in_flight);
        self.take_replies(cx);
        self.finish_jobs(cx, &peers);
        self.run_job_timers(cx, &peers);
        self.continue_sweeps(cx);
        self.answer_clients(cx.out, now_us, &peers);
        // A page that is overdue waits for capacity, which only a reply can free.
        let pages = self.jobs.values().filter_map(|job| job.sweep.as_ref()?.due_us());
        let clients = self.clients.values().map(|client| client.patient_until_us);
        let timers = self.jobs.values().map(|job| job.due_us).chain(pages).chain(clients).chain(self.gate.due_us());
        self.due_us =
            timers.chain(self.pauses_due_us(now_us)).filter(|at_us| *at_us > now_us).min().unwrap_or(u64::MAX);
        if self.jobs.is_empty() {
            self.gate.reset();
        }
    }

    fn take_replies(&mut self, cx: &mut ShardContext) {
        let now_us = cx.now.mono_us;
        for (ticket, page) in std::mem::take(&mut self.requests.pages) {
            let Some(id) = self.requests.scans.remove(&ticket) else { continue };
            self.update_sweep(id, |sweep| sweep.take_page(page.and_then(PageReply::into_keys), now_us));
        }
        for (ticket, response) in std::mem::take(&mut self.requests.responses) {
            let Some((purpose, mut removal)) = self.requests.removals.remove(&ticket) else { continue };
            match (removal.advance(response), purpose) {
                (None, purpose) => self.requests.remove(cx.now, purpose, removal),
                (Some(result), Purpose::Sweep(id)) => self.update_sweep(id, |sweep| sweep.take_removal(result, now_us)),
                (Some(result), Purpose::Gate(queue, revision)) => self.release(cx, (queue, revision), &removal, result),
            }
        }
    }

    /// Calls `update`, and keeps the error that it returns for the flush's client.
    fn update_sweep(&mut self, id: JobId, update: impl FnOnce(&mut Sweep) -> Option<RequestError>) {
        if let Some(error) = self.jobs.get_mut(&id).and_then(|job| job.sweep.as_mut()).and_then(update)
            && let Some(client) = self.clients.get_mut(&id.1)
        {
            client.failure = Some(error);
        }
    }

    fn finish_jobs(&mut self, cx: &mut ShardContext, peers: &[NodeId]) {
        self.jobs.retain(|id, job| {
            let Some(sweep) = &mut job.sweep else { return true };
            let client = self.clients.get_mut(&id.1);
            let gives_up =
                cx.options.planted == InjectedBug::FlushesEndWithReply && client.is_none() && sweep.is_paused();
            if !sweep.is_finished() && !gives_up {
                return true;
            }
            if let Some(error) = sweep.skipped.take() {
                cx.alarms.push(format!("a flush has left a key of partition {}: {error}", id.0));
                if let Some(client) = client {
                    client.skipped = Some(error);
                }
            }
            store::delete(cx.overlay, *id);
            send(cx.out, peers, *id, &FlushNews::Finished);
            false
        });
    }

    /// A node that takes over stays silent at first. If it has only missed the end of the flush, it thus finishes without
    /// giving the record back to the others.
    fn run_job_timers(&mut self, cx: &mut ShardContext, peers: &[NodeId]) {
        let (now_us, serves) = (cx.now.mono_us, cx.view.takes_requests(cx.options.me));
        for (id, job) in self.jobs.iter_mut().filter(|(_, job)| job.due_us <= now_us) {
            job.due_us = now_us + ANNOUNCE_US;
            match job.sweep {
                _ if !serves => {}
                Some(_) => send(cx.out, peers, *id, &FlushNews::Running(Box::new(job.record.clone()))),
                None => job.sweep = Some(Sweep::starting_at(now_us)),
            }
        }
    }

    /// Starts as many removals and pages as the limits allow.
    fn continue_sweeps(&mut self, cx: &ShardContext) {
        let mut listed: usize = self.jobs.values().filter_map(|job| job.sweep.as_ref()).map(Sweep::listed).sum();
        let running =
            self.requests.removals.values().filter(|(purpose, _)| matches!(purpose, Purpose::Sweep(_))).count();
        let mut free = REMOVALS_MAX.div_ceil(cx.options.lanes.into()).saturating_sub(running);
        for (id, Job { record, sweep, .. }) in &mut self.jobs {
            let Some(sweep) = sweep else { continue };
            let timeout_us = record.timeout_us.max(if self.clients.contains_key(&id.1) { 0 } else { TIMEOUT_US_MIN });
            while free > 0
                && let Some((key, parts)) = sweep.next_key()
            {
                let renewed =
                    cx.replica.loaded(id.0).filter(|_| cx.options.planted == InjectedBug::FlushCutoffsRenewed);
                let cutoff = renewed.map_or_else(|| record.cutoff.clone(), |state| Cutoff::of(&state.seen));
                let options = Options { consistency: sweep.consistency(id.0, record, cx.view), ..Options::default() };
                self.requests.remove(
                    cx.now,
                    Purpose::Sweep(*id),
                    Removal::new(key, parts, cutoff, options, timeout_us),
                );
                free -= 1;
            }
            if listed < LISTED_MAX && sweep.due_us().is_some_and(|due_us| due_us <= cx.now.mono_us) {
                self.requests.scan(*id, sweep.list(id.0, record, cx.view, timeout_us));
                listed += sweep.listed();
            }
        }
    }

    fn answer_clients(&mut self, out: &mut Effects, now_us: u64, peers: &[NodeId]) {
        self.clients.retain(|flush, client| {
            let informed = |job: &Job| peers.iter().filter(|peer| job.informed.contains(peer)).count();
            let jobs = || self.jobs.iter().filter(|(id, _)| id.1 == *flush).map(|(_, job)| job);
            let has_informed = |needed: usize| jobs().all(|job| informed(job) >= needed);
            let (is_async, is_late) = (client.mode == FlushMode::Async, now_us >= client.patient_until_us);
            let result = match &client.failure {
                _ if jobs().next().is_none() || is_async && has_informed(peers.len()) => {
                    client.skipped.take().map(not_applied).map_or(Ok(()), Err)
                }
                // With this node, half of the peers are a majority.
                Some(error) if (is_late || !is_async) && has_informed(peers.len().div_ceil(2)) => {
                    Err(error.clone().in_part())
                }
                Some(error) if is_late => Err(not_applied(error.clone())),
                _ => return true,
            };
            out.pages.push((client.ticket, result.map(|()| PageReply::Flushed)));
            false
        });
    }
}

/// Returns the other members that may serve clients now or later.
fn peers(cx: &ShardContext) -> Vec<NodeId> {
    cx.view.peers_of(cx.options.me).map(|member| member.id).filter(|peer| cx.view.is_active(*peer)).collect()
}

fn takeover_us(cx: &ShardContext) -> u64 {
    let rank = cx.view.members().take_while(|member| member.id != cx.options.me).count() as u64;
    cx.now.mono_us + (2 + rank) * TAKEOVER_US
}

fn send(out: &mut Effects, peers: &[NodeId], (partition, id): JobId, news: &FlushNews) {
    for peer in peers {
        out.send_level(*peer, partition, LevelBody::Flush { id, news: news.clone() });
    }
}

/// Turns the error of a removal into one with a known outcome.
fn not_applied(error: RequestError) -> RequestError {
    match error {
        RequestError::Timeout { needed, got, missing, .. } => {
            RequestError::Timeout { needed, got, missing, mutation: false }
        }
        error if error.lacks_earlier_attempt() => {
            RequestError::Timeout { needed: 0, got: 0, missing: vec![error.to_string()], mutation: false }
        }
        error if error.outcome() == Outcome::NotApplied => error,
        error => RequestError::overloaded(format!("a flush could not remove a key: {error}")),
    }
}
