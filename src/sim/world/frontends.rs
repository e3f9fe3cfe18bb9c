//! Connects the world to real frontends and their clients, which `sim::redis` runs.
//!
//! Their requests are not calls in the history: their own clients check the replies, as users see them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::events::Event;
use super::{SLACK_US, World};
use crate::data::bundle::{Bundle, COMMANDS_MAX, Command, Verdict, Work};
use crate::data::clock::Now;
use crate::data::id::OpId;
use crate::data::op::{Key, Op, Request, RequestError};
use crate::data::terms::Terms;
use crate::data::unit::Action;
use crate::node::coordinator::unit::bundle::Interpreter;
use crate::node::effects::ClientReply;
use crate::node::event::{ClientRequest, Event as Input};
use crate::node::flush::barrier::Barrier;
use crate::node::health::HealthBoard;
use crate::node::injected_bugs::InjectedBug;
use crate::node::shortcuts::Shortcuts;
use crate::ring::view::View;
use crate::sim::check::units::Isolation;
use crate::sim::history::{Call, End};
use crate::sim::plan::{Fault, Kind, NetworkConditions};
use crate::sim::redis::Redis;

/// The tickets of the frontends' requests start here, above those of calls and below those of scans.
const FIRST_TICKET: u64 = 1 << 62;
/// The time within which the clients must finish, and then read the final state, once the faults have ended.
const FINISHED_WITHIN_US: u64 = 120_000_000;
/// The time after a fault within which the nodes notice its end, and exchange the writes that it has held up.
const RECOVERY_US: u64 = 4_000_000;

/// What a node's frontend can know of its node.
pub(crate) struct Process {
    /// Differs for each start of the node.
    pub number: u64,
    pub now: Now,
    pub view: Arc<View>,
    /// The simulated time until which the process is paused.
    pub paused_until_us: u64,
    pub failure: Option<RequestError>,
    pub barrier: Barrier,
    pub health: HealthBoard,
}

#[derive(Default)]
pub(super) struct Link {
    frontends: Option<Box<Redis>>,
    isolation: Isolation,
    replies: Vec<ClientReply>,
    tickets: u64,
    written: BTreeSet<Key>,
    /// The writes of the frontends, and those of each unanswered ticket with their positions in its bundle.
    writes: BTreeMap<OpId, Call>,
    unanswered: BTreeMap<u64, Vec<(usize, OpId)>>,
    /// The bundles of the scripts that may write, by the time in their operation IDs and by ticket.
    scripts: BTreeMap<(u64, u64), Call>,
    /// The number of the ledger's mutations that have been searched for those scripts' writes.
    changes_seen: usize,
    /// The time of the earliest `Event::Frontends` in the queue.
    due_us: Option<u64>,
}

pub(super) fn is_frontend_ticket(ticket: u64) -> bool {
    ticket & FIRST_TICKET != 0
}

impl World {
    /// Starts the frontends and their clients, if the plan has Redis clients.
    pub(crate) fn start_frontends(&mut self, seed: u64) {
        self.frontends.frontends = Redis::new(seed, self).map(Box::new);
        self.wake_frontends(self.now_us);
    }

    /// Returns the running process of node `at`.
    pub(crate) fn process(&self, at: usize) -> Option<Process> {
        let node = &self.nodes[at];
        let core = &node.lanes.first()?.core;
        let failure = core.failure().map(|cause| RequestError::StoreFailed {
            node: format!("n{at}"),
            cause: cause.into(),
            mutation: false,
        });
        let (now, view) = (self.now_of(at), core.shard.view().clone());
        let barrier = core.shard.flush_barrier().clone();
        Some(Process {
            number: node.process,
            now,
            view,
            paused_until_us: node.paused_until,
            failure,
            barrier,
            health: core.shard.health_board().clone(),
        })
    }

    /// Returns true if the run has no faults, no unreliable network and no layout changes, so that all nodes always
    /// agree on a key's first reachable owner.
    pub(crate) fn is_healthy(&self) -> bool {
        self.is_healthy_between(0, u64::MAX)
    }

    /// Like [`Self::is_healthy`], but ignores the faults that begin after `to_us`, and those from which the cluster has
    /// recovered by `from_us`.
    pub(crate) fn is_healthy_between(&self, from_us: u64, to_us: u64) -> bool {
        self.faults_between(from_us, to_us).is_some_and(|faults| faults.is_empty())
    }

    /// Like [`Self::is_healthy_between`], but allows one kill, restart, pause or cut. A bundle that is declined for no reason is a fault too.
    pub(crate) fn has_one_outage_at_most(&self, from_us: u64, to_us: u64) -> bool {
        use Kind::{Cut, CutOneWay, Isolate, Kill, Pause, Restart, Split};
        let faults = self.faults_between(from_us, to_us);
        match faults.as_deref() {
            Some([Kill | Restart | Pause | Cut | CutOneWay | Isolate | Split]) => {
                !Shortcuts::declines_bundles(self.shortcut_seed)
            }
            faults => faults == Some(&[]),
        }
    }

    /// Returns the planned faults that disturb this time, or `None` if something else does too.
    fn faults_between(&self, from_us: u64, to_us: u64) -> Option<Vec<Kind>> {
        let from_us = from_us.saturating_sub(RECOVERY_US);
        let end_us = |fault: &Fault| match fault.kind {
            // Timestamps stay ahead after the clock is corrected.
            Kind::ClockLeap => u64::MAX,
            // These faults end with a restart.
            Kind::DiskError | Kind::ReadError | Kind::OldDisk => fault.at_us + fault.for_us + fault.for_us / 2,
            _ => fault.at_us + fault.for_us,
        };
        let fair = NetworkConditions { delay_max_us: self.plan.weather.delay_max_us, ..NetworkConditions::FAIR };
        let faults = self.plan.faults.iter().filter(|fault| fault.at_us <= to_us && from_us <= end_us(fault));
        let has_crashes = self.plan.crash_at_turn_ppm > 0 || self.ghost.forgot_between(from_us, to_us);
        (!has_crashes && self.plan.weather == fair && !self.changes_layout())
            .then(|| faults.map(|fault| fault.kind).collect())
    }

    pub(crate) fn injected_bug(&self) -> InjectedBug {
        self.planted
    }

    /// Returns true while clients should start further commands.
    pub(crate) fn takes_load(&self) -> bool {
        !self.healed && self.now_us < self.plan.hurt_us
    }

    /// Queues a request of the frontend of node `at`, and returns its ticket.
    pub(crate) fn submit(&mut self, at: usize, request: Request, terms: Option<Box<Terms>>, sole: bool) -> u64 {
        self.frontends.tickets += 1;
        self.frontends.written.extend((!request.is_read()).then(|| request.key.clone()));
        let ticket = FIRST_TICKET | self.frontends.tickets;
        self.trace.line(|| format!("{:>10} frontend {at} submits {ticket:x} {request:?} {terms:?}", self.now_us));
        let (action, now_us) = (request.action.clone(), self.now_us);
        self.frontends.unanswered.insert(ticket, Vec::new());
        match action.as_deref() {
            Some(Action::Bundle(bundle)) => self.note_bundle(at, ticket, &request, bundle),
            _ => self.note_frontend_write((ticket, 0), Call::new(at, request.clone(), now_us)),
        }
        match action.as_deref() {
            None => self.frontends.isolation.begin(ticket, &request.key, None, now_us),
            Some(Action::Run(lock_id)) => self.frontends.isolation.begin(ticket, &request.key, Some(*lock_id), now_us),
            Some(Action::Bundle(bundle)) => self.frontends.isolation.begin_bundle(ticket, bundle, now_us),
            Some(Action::Visit { .. }) => self.count("sim_unit_visits", 1),
            Some(Action::Changed { .. }) => self.count("sim_watches_checked", 1),
            Some(_) => {}
        }
        let slow_us = if self.nodes[at].slow_until > self.now_us { 100_000 } else { 0 };
        self.nodes[at].pending_requests.insert(ticket, self.now_us + request.timeout_us + SLACK_US + slow_us);
        self.push_input(at, Input::Request(ClientRequest { ticket, request, terms, sole }));
        ticket
    }

    /// Records an attempt of a write. `index` is its position among the commands of the request with this `ticket`.
    fn note_frontend_write(&mut self, (ticket, index): (u64, usize), mut write: Call) {
        // No frontend reports that it has given a pop up.
        if matches!(write.op(), Op::SetPick { .. }) {
            write.end = End::Unknown;
        }
        let Some(op_id) = write.request.op_id.filter(|_| !write.request.is_read()) else { return };
        self.ghost.ledger.sent_us.insert(op_id, write.begun_us);
        self.frontends.written.insert(write.request.key.clone());
        self.frontends.writes.entry(op_id).or_insert(write).tries += 1;
        self.frontends.unanswered.entry(ticket).and_modify(|writes| writes.push((index, op_id)));
    }

    fn note_bundle(&mut self, at: usize, ticket: u64, request: &Request, bundle: &Bundle) {
        for (index, Command { key, op, op_id, .. }) in bundle.work.commands().iter().cloned().enumerate() {
            // The request keeps an action, which hides the operation from the checkers (`Call::op`).
            let command = Request { key, op, op_id, ..request.clone() }.with_action(Action::Visit { wait_us: 0 });
            self.note_frontend_write((ticket, index), Call::new(at, command, self.now_us));
        }
        if let (Work::Script { .. }, Some(op_id)) = (&bundle.work, request.op_id) {
            self.frontends.scripts.insert((op_id.wall_ms(), ticket), Call::new(at, request.clone(), self.now_us));
        }
    }

    /// Records the writes that scripts have made inside a lane since the previous call.
    pub(super) fn note_script_writes(&mut self) {
        while let Some(change) = self.ghost.ledger.change(self.frontends.changes_seen) {
            self.frontends.changes_seen += 1;
            let Some(op_id) = change.log.op_id.filter(|id| !self.frontends.writes.contains_key(id)) else { continue };
            let mut scripts = self.frontends.scripts.range((op_id.wall_ms(), 0)..=(op_id.wall_ms(), u64::MAX));
            let has_made = |script: &Call| (0..COMMANDS_MAX).any(|index| script.op_id().of_command(index) == op_id);
            let Some((&(_, ticket), script)) = scripts.find(|(_, script)| has_made(script)) else { continue };
            let request = Request { key: change.log.key.clone(), op_id: Some(op_id), ..script.request.clone() };
            let write = Call::new(script.client, request, script.begun_us);
            self.note_frontend_write((ticket, 0), write);
        }
    }

    /// Gives each lane of node `at` an interpreter for scripts.
    pub(crate) fn set_interpreters(&mut self, at: usize, new: impl Fn() -> Arc<dyn Interpreter>) {
        self.nodes[at].shards_mut().for_each(|shard| shard.set_interpreter(new()));
    }

    /// Tells the shards of node `at` that the clients of these requests have disconnected.
    pub(crate) fn cancel(&mut self, at: usize, tickets: BTreeSet<u64>) {
        for lane in 0..self.nodes[at].lanes.len() {
            self.nodes[at].lanes[lane].inbox.push_back(Input::Left(tickets.clone()));
            self.want_batch(at, lane);
        }
    }

    pub(crate) fn frontend_has_written(&self, key: &Key) -> bool {
        self.frontends.written.contains(key)
    }

    pub(crate) fn frontend_writes(&self) -> impl Iterator<Item = &Call> {
        self.frontends.writes.values()
    }

    pub(crate) fn take_replies(&mut self) -> Vec<ClientReply> {
        std::mem::take(&mut self.frontends.replies)
    }

    pub(super) fn answer_frontend(&mut self, at: usize, reply: ClientReply) {
        self.trace.line(|| {
            format!("{:>10} {at} answers {:x} {:?} {:?}", self.now_us, reply.ticket, reply.response, reply.proof)
        });
        self.count("sim_redis_answers", u64::from(reply.response.result.is_ok()));
        if let Err(message) = self.frontends.isolation.end(reply.ticket, &reply.response, self.now_us) {
            self.violate("units", message);
        }
        let verdict = reply.response.result.as_ref().ok().and_then(Verdict::of);
        self.count("sim_scripts_in_lanes", u64::from(matches!(verdict, Some(Verdict::Script { .. }))));
        for (index, op_id) in self.frontends.unanswered.remove(&reply.ticket).unwrap_or_default() {
            let is_acknowledged = match verdict {
                None => reply.response.result.is_ok(),
                Some(Verdict::Results(results)) => results.get(index).is_some_and(Result::is_ok),
                Some(Verdict::Script { failure, .. }) => failure.is_none(),
                Some(Verdict::Declined(_)) => false,
            };
            let Some(write) = self.frontends.writes.get_mut(&op_id).filter(|_| is_acknowledged) else { continue };
            let receipt = &reply.response.receipt;
            (write.end, write.ended_us, write.receipt) = (End::Acked, self.now_us, Some(receipt.clone()));
            // The checkers must know which members a pop has returned.
            if verdict.is_none() && matches!(write.op(), Op::SetPick { .. }) {
                write.reply = reply.response.result.clone().ok();
            }
            let is_serial = reply.proof.as_ref().is_some_and(|proof| proof.position.is_some());
            self.levels.serial_writes.extend((is_serial && !receipt.unchanged).then_some(op_id));
        }
        self.frontends.replies.push(reply);
        self.wake_frontends(self.now_us + 1);
    }

    pub(super) fn wake_frontends(&mut self, at_us: u64) {
        if self.frontends.frontends.is_some() && self.frontends.due_us.is_none_or(|due_us| at_us < due_us) {
            self.frontends.due_us = Some(at_us);
            self.after(at_us - self.now_us, Event::Frontends);
        }
    }

    pub(super) fn run_frontends(&mut self) {
        if self.frontends.due_us != Some(self.now_us) {
            return;
        }
        self.frontends.due_us = None;
        let Some(mut frontends) = self.frontends.frontends.take() else { return };
        let due_us = frontends.run(self);
        self.frontends.frontends = Some(frontends);
        // A node may have refused a request at once.
        let due_us = if self.frontends.replies.is_empty() { due_us } else { Some(0) };
        due_us.into_iter().for_each(|due_us| self.wake_frontends(due_us.max(self.now_us + 1)));
    }

    /// Lets the frontends finish their work, after the faults have ended.
    pub(crate) fn await_frontends(&mut self) {
        let until_us = self.now_us + FINISHED_WITHIN_US;
        while self.violation.is_none()
            && self.frontends.frontends.as_ref().is_some_and(|frontends| frontends.is_busy() || self.is_flushing())
        {
            if self.now_us > until_us {
                self.violate("redis", "a client, a frontend or a flush does not finish".into());
            }
            self.run_until(self.now_us + 100_000);
        }
    }

    /// Reads the final state of a converged cluster through the frontends, and checks their earlier replies against it.
    pub(crate) fn check_frontends(&mut self) {
        self.frontends.frontends.iter_mut().for_each(|frontends| frontends.read_final_state());
        self.wake_frontends(self.now_us);
        self.await_frontends();
        let frontends = self.frontends.frontends.take().filter(|_| self.violation.is_none());
        if let Some(Err(message)) = frontends.map(|frontends| frontends.check(self)) {
            self.violate("redis", message);
        }
    }
}
