//! Transactions, scripts, pops and commands with guarantees, together called *units*.
//!
//! The node that receives a unit drives it, and sends its commands one by one, unless it passes a script to the owner
//! of its keys (`remote`). `order` selects one of two isolations:
//!
//! - A default unit takes `locks` on its keys at their first reachable owners. Nothing is rolled back, and no command is sent twice.
//! - A `serial` unit runs at the leader of its slot's partition, which applies all of its writes or none.
//!
//! A transaction, script or isolated command runs as a task of its own, so that a client that disconnects does not leave
//! it half done.

mod bundle;
mod command_list;
mod confinement;
mod exec;
mod interpreter;
mod locks;
mod one_step;
mod order;
mod pipelined;
mod publishing;
mod remote;
mod route;
mod runner;
mod script;
mod serial;
mod stamps;
mod step;
pub(super) mod transaction;
mod watch;
mod write_back;
mod zone;

use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::client_state::Client;
use super::client_state::Session;
use super::context::Server;
use super::guarantees::{Evidence, SharedToken};
use super::keys::flush_barrier;
use super::limits::budget::Budget;
use super::plan::Plan;
use super::protocol::outcome::{Answer, ErrorReply, Outcome};
use super::queue::Touched;
use super::sender::policies_of;
use super::{dispatch, namespace};
use crate::api::backend::{Backend, has_bug};
use crate::api::dyn_backend::DynBackend;
use crate::data::choices::Choices;
use crate::data::consistency::Consistency;
use crate::data::id::hash64;
use crate::data::op::Key;
use crate::host::runtime;
use crate::host::telemetry::in_current_scope;
use crate::node::flush::barrier::Databases;
use crate::node::injected_bugs::InjectedBug;
pub(super) use confinement::may_compute_keys;
use exec::Exec;
pub(super) use interpreter::host_scripts;
pub(crate) use interpreter::lane_interpreter;
use order::{Order, common_slot};
pub(super) use pipelined::PipelinedWrites;
pub(super) use route::outside_unit;
use runner::{Isolation, Runner};
pub(super) use step::guarantees_of;
use step::{ReadyCommand, Work};

enum Body {
    /// One command outside a transaction.
    Single(Box<ReadyCommand>),
    Transaction(Box<Exec>),
}

/// A unit that is ready to run.
pub(super) struct Unit {
    body: Body,
    /// The distinct keys that the unit names or watches.
    keys: Vec<Key>,
    order: Order,
    /// The token that the client has sent with the unit, and gets back with its reply.
    returned_token: Option<SharedToken>,
    /// True if the unit must run alone on its connection.
    pub is_barrier: bool,
    /// The size of the commands that were queued for the unit.
    pub queued_bytes: usize,
}

impl Unit {
    /// Returns the plan of a unit that is one ordinary command.
    pub fn plan(&self) -> Option<&Plan> {
        let Body::Single(step) = &self.body else { return None };
        if let Work::Plan(plan) | Work::Timed(plan, ..) = &step.work { Some(plan) } else { None }
    }

    /// Returns the keys by which the pipeline queue orders the unit. Serial reads and the reads of a session count as
    /// writes, because of two concurrent reads the second could return the older value.
    pub fn touched(&self) -> Touched {
        match (&self.body, self.plan()) {
            (Body::Single(step), Some(plan)) if !self.has_serial_requests() && step.guarantees.session.is_none() => {
                plan.touched()
            }
            (_, plan) => {
                // The leader runs a slot's units one at a time. While they wait here instead, they use up neither their
                // timeouts nor the script threads that the running one may need.
                let takes_slot = self.order == Order::Serial && !matches!(plan, Some(Plan::One(..)));
                let slot = self.slot().filter(|_| takes_slot).map(u64::from);
                let hashes = self.keys.iter().map(|key| hash64(&key.bytes)).chain(slot);
                Touched::many(hashes.map(|hash| (hash, true)).collect())
            }
        }
    }

    pub fn has_serial_requests(&self) -> bool {
        self.order != Order::Eventual
    }

    /// Returns the consistency that the policy of the unit's first key gives a request that has `asked` for one by default.
    pub fn consistency(&self, backend: &DynBackend, asked: Consistency) -> Consistency {
        let covered = backend.member().filter(|node| node.has_policies()).zip(self.keys.first());
        covered.map_or(asked, |(node, key)| node.levels_of(key, asked, self.own()).0)
    }

    /// Returns the options that the client has named for the whole unit.
    fn own(&self) -> Choices {
        match &self.body {
            Body::Single(step) => step.guarantees.own,
            Body::Transaction(exec) => exec.own,
        }
    }

    /// Returns the slot of the unit's keys, if they share one.
    pub fn slot(&self) -> Option<u16> {
        common_slot(&self.keys)
    }

    /// Starts the unit and returns its result. Only an ordinary command stops if the returned future is dropped.
    pub fn start(
        self,
        backend: DynBackend,
        server: Arc<Server>,
        client: Arc<Client>,
        ticket: u64,
        budget: Budget,
    ) -> Pin<Box<dyn Future<Output = Outcome> + Send>> {
        let (is_one_command, own) = (self.plan().is_some(), self.own());
        let running = Box::pin(self.run(Runner::new(backend, server, client, budget, is_one_command, own), ticket));
        if is_one_command {
            return running;
        }
        let (ended, task) = oneshot::channel();
        runtime::spawn(in_current_scope(async move { drop(ended.send(running.await)) }));
        Box::pin(async move {
            task.await.unwrap_or_else(|_| {
                let error = ErrorReply::incomplete("the node stopped the transaction or script; any part may have run");
                Outcome { answer: Err(error), receipt: None, mutation: true }
            })
        })
    }

    /// Returns the databases whose flushes must not split the unit.
    fn databases(&self) -> Databases {
        let named = self.keys.iter().map(|key| key.namespace);
        match &self.body {
            Body::Transaction(exec) => Databases::of(named.chain(exec.script_namespaces())),
            Body::Single(step) => match &step.work {
                Work::Plan(plan) | Work::Timed(plan, ..) => flush_barrier::databases_of(plan),
                Work::Isolated(..) => Databases::of(named),
                Work::Script(invocation) => Databases::of([invocation.namespace]),
                Work::Scan(..) | Work::Publish(_) | Work::Cache(_) | Work::Watch => Databases::default(),
            },
        }
    }

    async fn run(self, mut runner: Runner, ticket: u64) -> Outcome {
        let databases = self.databases();
        let timeout_us = match &self.body {
            Body::Single(step) => step.terms.timeout_us,
            Body::Transaction(exec) => exec.terms.timeout_us,
        };
        let _guard = match flush_barrier::enter(&runner.backend, databases, timeout_us).await {
            Ok(guard) => guard,
            Err(error) => return Outcome::local(Err(error)),
        };
        let mut answer = match self.body {
            Body::Single(step) => runner.step(*step).await,
            Body::Transaction(exec) => Box::pin(runner.exec(*exec)).await,
        };
        if let Some(token) = self.returned_token {
            answer = answer.map(|frame| token.attach(frame));
        }
        let mut evidence = runner.evidence();
        // The positions of different partitions are not comparable.
        evidence.position = evidence.position.filter(|_| self.order == Order::Serial || self.keys.is_empty());
        evidence.policies = policies_of(&runner.backend, &self.keys);
        if evidence != Evidence::default() {
            runner.client.state.guarantees.record_evidence(ticket, evidence);
        }
        Outcome { answer, receipt: runner.receipt, mutation: runner.mutation }
    }
}

impl Runner {
    /// Plans a command again if it depends on the clock. A TTL counts from the start of its command, however long the
    /// transaction has waited for its keys.
    fn refresh(&self, work: &mut Work) -> Result<(), ErrorReply> {
        let now_ms = self.backend.wall_ms();
        if let Work::Timed(plan, resolved, planned_ms) = work
            && let Plan::One(Key { namespace, .. }, ..) = *plan
            && *planned_ms != now_ms
            && !has_bug(&self.backend, InjectedBug::TtlsCountFromQueueing)
        {
            let mut session = Session::new(self.client.clone(), &self.server.options);
            let again = dispatch::plan_again(resolved, &mut session, &self.server, &self.backend)?;
            (*plan, *planned_ms) = (namespace::moved(again, namespace), now_ms);
        }
        Ok(())
    }

    /// Runs one command, and adds the isolation that its transaction does not provide.
    async fn step(&mut self, step: ReadyCommand) -> Answer {
        let has_locks = self.locks.is_some();
        let isolation =
            step.isolation().filter(|own| !self.is_serial() && (!has_locks || matches!(own, Isolation::Serial(_))));
        let ReadyCommand { mut work, terms, guarantees, keys, order, .. } = step;
        self.refresh(&mut work)?;
        if let Work::Isolated(.., Some(call)) = &mut work
            && let Some(answer) = Box::pin(self.run_in_one_step(call, &guarantees)).await
        {
            return answer;
        }
        let reply = match work {
            Work::Plan(plan) | Work::Timed(plan, ..) | Work::Isolated(plan, ..) => match isolation {
                Some(isolation) => self.isolated(plan, isolation, terms, guarantees).await,
                None => self.plan(plan, terms, guarantees).await.0,
            },
            Work::Scan(plan, scope) => {
                self.budget.key_scope = scope;
                self.plan(plan, terms, guarantees).await.0
            }
            Work::Publish(request) => self.publish(request, terms).await,
            Work::Script(invocation) => Box::pin(self.script(*invocation, isolation, guarantees)).await,
            Work::Cache(command) => Box::pin(self.server.scripts.run(command, &self.backend, terms)).await,
            Work::Watch => Box::pin(self.watch(keys, order == Order::Serial, terms, guarantees.own)).await,
        };
        self.locks.take_if(|_| !has_locks);
        reply
    }
}
