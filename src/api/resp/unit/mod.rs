//! Transactions and scripts, together called *units*.
//!
//! The node that receives a unit drives it: it locks the unit's key at the key's first reachable owner (`lease`), sends
//! the commands there one by one as ordinary requests, and releases the key. `node::coordinator::unit_lock` decides the
//! order of units. Nothing is rolled back, and no command is sent twice.
//!
//! A unit runs as a task of its own, so that a client that disconnects does not leave it half done.

mod lease;
mod runner;
mod script;
pub(super) mod transaction;

use std::sync::Arc;

use super::budget::Budget;
use super::context::Server;
use super::execute::Done;
use super::failover::code_if_not_applied;
use super::frame::Frame;
use super::plan::{Plan, RequestOptions, Scope};
use super::pubsub;
use super::queue::Touched;
use super::scripts::CacheCommand;
use crate::api::backend::Backend;
use crate::data::id::{Namespace, hash64};
use crate::data::op::Key;
use crate::ring::slot;
use lease::Lease;
use runner::{Runner, cluster_failure};
use script::{Invocation, add_plan_keys};

/// A reply of at most this size is kept even if the transaction's reply is over its size limit.
const SMALL_REPLY_BYTES: usize = 1 << 10;
const REPLY_DROPPED: &str = "ERR the command was executed, but the transaction's reply has no room for its result";

/// The work of one command.
enum Step {
    Plan(Plan, RequestOptions),
    /// A key scan, and the keys that it covers.
    Scan(Plan, RequestOptions, Scope),
    /// A `RENAME`, `RENAMENX` or `MOVE`, and its source key, which is locked while the command runs.
    Move(Plan, RequestOptions, Key),
    /// A `PUBLISH` or `SPUBLISH`, which may have to wait for congested links.
    Publish(Plan, RequestOptions),
    Script(Box<Invocation>),
    Cache(CacheCommand, RequestOptions),
}

impl Step {
    /// Appends the keys that the command reads or writes. `namespace` is the one that its connection has selected.
    fn add_keys(&self, namespace: Namespace, keys: &mut Vec<Key>) {
        match self {
            Step::Plan(plan, _) | Step::Move(plan, ..) => add_plan_keys(plan, namespace, keys),
            Step::Script(invocation) => keys.extend(invocation.key.clone()),
            Step::Scan(..) | Step::Publish(..) | Step::Cache(..) => {}
        }
    }
}

enum Body {
    /// A script, a `SCRIPT` command or a move, outside a transaction.
    Single(Step),
    /// The commands of a transaction, and the options of its `EXEC`.
    Transaction(Vec<Step>, RequestOptions),
}

/// A transaction or script that is ready to run.
pub(super) struct Unit {
    body: Body,
    /// The distinct keys that the unit names.
    keys: Vec<Key>,
    /// True if the unit must run alone on its connection.
    pub is_barrier: bool,
    /// The size of the commands that were queued for the unit.
    pub queued_bytes: usize,
}

impl Unit {
    /// Returns the keys by which the pipeline queue orders the unit.
    pub fn touched(&self) -> Touched {
        Touched::many(self.keys.iter().map(|key| (hash64(&key.bytes), true)).collect())
    }

    /// Returns the slot of the unit's key, if it has exactly one key.
    pub fn slot(&self) -> Option<u16> {
        self.keys.first().filter(|_| self.keys.len() == 1).map(|key| slot::slot(&key.bytes))
    }

    /// Starts the unit and returns its result. The unit continues if the returned future is dropped.
    pub fn start<B: Backend>(
        self,
        backend: B,
        server: Arc<Server>,
        ticket: u64,
        budget: Budget,
    ) -> impl Future<Output = Done> + Send + use<B> {
        let mut runner = Runner { backend, server, budget, receipt: None, has_write_receipt: false, mutation: false };
        let task = tokio::spawn(async move {
            let frame = match self.body {
                Body::Single(step) => runner.step(step, None).await,
                Body::Transaction(steps, terms) => runner.transaction(steps, &self.keys, terms).await,
            };
            Done { ticket, frame, receipt: runner.receipt, mutation: runner.mutation }
        });
        async move {
            let frame = Frame::error("INCOMPLETE the node stopped the transaction or script; any part may have run");
            task.await.unwrap_or(Done { ticket, frame, receipt: None, mutation: true })
        }
    }
}

impl<B: Backend> Runner<B> {
    /// Runs one command. `lease` is the surrounding transaction's lock on its key, if there is one.
    async fn step(&mut self, step: Step, lease: Option<&Lease<B>>) -> Frame {
        match step {
            Step::Plan(plan, terms) => self.plan(plan, terms, lease).await.0,
            Step::Scan(plan, terms, scope) => {
                self.budget.key_scope = scope;
                self.plan(plan, terms, None).await.0
            }
            Step::Move(plan, terms, _) if lease.is_some() => self.plan(plan, terms, lease).await.0,
            Step::Move(plan, terms, source) => match self.take_key(&source, terms).await {
                Ok(lease) => self.plan_on(plan, terms, Some(lease.backend_for_any_key())).await.0,
                Err(reply) => reply,
            },
            Step::Publish(plan, terms) => {
                pubsub::pace(self.server.node(), terms).await;
                self.plan(plan, terms, lease).await.0
            }
            Step::Script(invocation) => self.script(*invocation, lease).await,
            Step::Cache(command, terms) => self.server.scripts.run(command, &self.backend, terms).await,
        }
    }

    /// Runs the commands of a transaction in order. If `keys` has exactly one key, that key is locked throughout.
    async fn transaction(&mut self, steps: Vec<Step>, keys: &[Key], terms: RequestOptions) -> Frame {
        let lease: Result<Option<Lease<B>>, Frame> = match keys {
            [key] => self.take_key(key, terms).await.map(Some),
            _ => self.check_client().map(|()| None),
        };
        let lease = match lease {
            Ok(lease) => lease,
            Err(reply) => return reply,
        };
        let count = steps.len();
        let mut replies = Vec::with_capacity(count);
        for step in steps {
            let reply = self.step(step, lease.as_ref()).await;
            // Nothing was applied, so the error stands for the whole transaction and cluster clients may try another node.
            let code = cluster_failure(&reply).and_then(code_if_not_applied);
            if replies.is_empty() && code.is_some_and(|code| code != "INCOMPLETE") {
                return reply;
            }
            let (has_failed, bytes) = (cluster_failure(&reply).is_some(), reply.weight());
            let fits = has_failed || bytes <= SMALL_REPLY_BYTES || self.budget.take(1, bytes);
            replies.push(if fits { reply } else { Frame::error(REPLY_DROPPED) });
            // A command whose outcome is unknown may still take effect, after the commands that should follow it.
            if has_failed {
                let text = format!("ERR not executed, because command {} of the transaction failed", replies.len());
                replies.resize(count, Frame::error(text));
                break;
            }
        }
        Frame::Array(replies)
    }
}
