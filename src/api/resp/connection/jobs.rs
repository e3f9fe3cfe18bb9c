//! Turns a command's task into the work that the connection queues.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::task::unconstrained;

use super::state::{self, Connection, Job};
use crate::api::backend::Backend;
use crate::api::resp::client_state::Deferred;
use crate::api::resp::cluster::redirect;
use crate::api::resp::dispatch::{self, Resolved};
use crate::api::resp::execute;
use crate::api::resp::keys::flush;
use crate::api::resp::limits::memory::{self, Threshold};
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{ErrorReply, Outcome};
use crate::api::resp::pubsub::{self, pace, publishes};
use crate::api::resp::task::{FlushMode, Task};
use crate::api::resp::unit::Unit;
use crate::api::resp::unit::transaction::Dispatched;
use crate::api::resp::wait::Wait;
use crate::data::id::Namespace;
use crate::host::feed;
use crate::host::runtime;
use crate::host::telemetry::in_current_scope;
use crate::wire::feed::{Changes, Query};

/// What the connection does for a command that it has accepted.
pub(super) enum Action {
    Reply(Frame),
    /// The command's replies are queued as pushes.
    Pushed,
    /// The connection starts no later command until this work has produced the reply.
    Await(Deferred),
    Run(Runnable),
}

/// The work of a command that enters the queue.
pub(super) enum Runnable {
    Plan(Plan),
    /// A transaction, script, pop or command with guarantees.
    Unit(Box<Unit>),
    Job(Job),
    /// A command that waits for an element, with the slot of its first key.
    Blocking(Job, state::Wait, Option<u16>),
}

impl Runnable {
    /// Returns the plan, if the command consists of one.
    #[inline]
    pub fn plan(&self) -> Option<&Plan> {
        match self {
            Self::Plan(plan) => Some(plan),
            Self::Unit(unit) => unit.plan(),
            Self::Job(_) | Self::Blocking(..) => None,
        }
    }

    /// Returns the slot by which a cluster client routes the command.
    #[inline]
    pub fn slot(&self) -> Option<u16> {
        match (self.plan(), self) {
            (Some(plan), _) => redirect::slot_of(plan),
            (None, Self::Unit(unit)) => unit.slot(),
            (None, Self::Blocking(.., slot)) => *slot,
            (None, _) => None,
        }
    }
}

fn changes_frame(Changes { cursor, keys, resets, caught_up }: Changes) -> Frame {
    let slot = |slot: &u16| Frame::Integer(i64::from(*slot));
    let resets = resets.iter().map(|slots| Frame::Array(vec![slot(slots.start()), slot(slots.end())])).collect();
    Frame::Array(vec![
        Frame::text(cursor),
        Frame::Array(Frame::bulks(keys)),
        Frame::Array(resets),
        Frame::Integer(caught_up.into()),
    ])
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Builds a command's task, and returns the action for it and the options of its requests. `bytes` is the command's size.
    pub(super) fn prepare<B: Backend>(
        &mut self,
        resolved: Resolved,
        bytes: usize,
        backend: &B,
    ) -> Result<(Action, RequestOptions), ErrorReply> {
        self.watches_eof = false;
        self.publishing.take_if(|_| !publishes(resolved.name()));
        let terms = resolved.terms;
        if let Some(reply) = self.reply_while_subscribed(&resolved) {
            self.observer.begin(resolved);
            return Ok((Action::Reply(reply), terms));
        }
        let waits = resolved.waits() && !self.session.in_transaction && backend.member().is_some();
        if !waits && self.transaction.handles(&resolved, &self.session, backend) {
            self.observer.begin(resolved.clone());
            return self.prepare_unit(resolved, bytes);
        }
        let prepared = dispatch::task(&resolved, &mut self.session, &self.server, backend)
            .and_then(|(task, terms)| Ok((self.action_for(task, &resolved, backend)?, terms)));
        self.observer.begin(resolved);
        prepared
    }

    /// Queues a command of `bytes` bytes in the open transaction, or prepares a unit to run.
    fn prepare_unit(&mut self, resolved: Resolved, bytes: usize) -> Result<(Action, RequestOptions), ErrorReply> {
        let (terms, is_queued) = (resolved.terms, self.session.in_transaction && resolved.name() != "exec");
        if is_queued && !self.backpressure.account.allows(self.transaction.bytes() + bytes, Threshold::Reject) {
            self.transaction.note_refusal(&self.session);
            return Err(memory::exhausted().into());
        }
        Ok(match self.transaction.dispatch(resolved, bytes, &mut self.session, &self.server, &self.backend)? {
            Dispatched::Reply(reply) => (Action::Reply(reply), terms),
            Dispatched::Unit(unit) => {
                let consistency = unit.consistency(&self.backend, terms.consistency);
                (Action::Run(Runnable::Unit(unit)), RequestOptions { consistency, ..terms })
            }
        })
    }

    #[inline]
    fn action_for<B: Backend>(&mut self, task: Task, resolved: &Resolved, backend: &B) -> Result<Action, ErrorReply> {
        let terms = resolved.terms;
        Ok(match task {
            Task::Plan(Plan::Now(reply)) => Action::Reply(reply),
            Task::Plan(plan) => Action::Run(Runnable::Plan(plan)),
            Task::Blocking(awaited, plan) => match backend.member() {
                Some(node) => {
                    let (job, wait) = self.blocking_job(resolved.clone(), *awaited, node.shared())?;
                    Action::Run(Runnable::Blocking(job, wait, redirect::slot_of(&plan)))
                }
                None => Action::Run(Runnable::Plan(plan)),
            },
            Task::Publish(request) => Action::Run(Runnable::Job(self.pubsub_job(request, terms))),
            Task::Subscribe(change, names) => {
                self.change_subscriptions(change, &names, terms).map(|()| Action::Pushed)?
            }
            Task::Wait { known, wanted, timeout } => self.wait_action(known, wanted, timeout, terms),
            Task::Info { plan, is_fresh } => self.info_action(plan, is_fresh, terms),
            Task::Flush(flush) => Action::Run(Runnable::Job(self.flush_job(flush, terms))),
            Task::Changes(query) => Action::Run(Runnable::Job(self.changes_job(*query, terms)?)),
            Task::Deferred(work) => Action::Await(work),
            Task::Script | Task::Cache(_) | Task::Watch(_) => {
                unreachable!("`Transaction::handles` takes these commands")
            }
        })
    }

    /// Waits for more replicas for a `WAIT`, unless those that are `known` to have the writes are enough.
    fn wait_action(&mut self, known: usize, wanted: i64, timeout: Duration, terms: RequestOptions) -> Action {
        let writes = self.recent_writes.report();
        let Some(node) = self.server.node().filter(|_| (known as i64) < wanted) else {
            return Action::Reply(Frame::Integer(known as i64));
        };
        let wait = Wait { writes, known, wanted: wanted as usize, timeout };
        self.watches_eof = true;
        Action::Run(Runnable::Job(Box::new(move |_, budget| {
            Box::pin(async move {
                let replicas = wait.run(&node, Duration::from_micros(terms.timeout_us), &budget.hung_up).await;
                Outcome::local(Ok(Frame::Integer(replicas as i64)))
            })
        })))
    }

    fn info_action(&self, plan: Plan, is_fresh: bool, terms: RequestOptions) -> Action {
        let Some(node) = self.server.node() else { return Action::Run(Runnable::Plan(plan)) };
        let scope = self.session.client.scope();
        let counter = self.server.key_counter(scope);
        Action::Run(Runnable::Job(Box::new(move |_, budget| {
            Box::pin(async move {
                counter.refresh(node.clone(), scope, terms, is_fresh).await;
                execute::run(node, plan, terms, budget).await
            })
        })))
    }

    fn pubsub_job(&mut self, request: pubsub::request::Request, terms: RequestOptions) -> Job {
        let server = self.server.clone();
        let order = match request.publication() {
            Some(_) => self.publishing.get_or_insert_default().clone(),
            None => Arc::default(),
        };
        Box::new(move |_, budget| {
            Box::pin(async move {
                // Jobs are first polled in order, and the lock is fair, provided that no job yields before it queues.
                let sending = unconstrained(order.lock()).await;
                pace(server.node(), terms).await;
                let sent = request.send(&server.broker, server.node());
                drop(sending);
                Outcome::local(match sent {
                    Ok(sent) => Ok(sent.reply(budget.caller().cloned(), terms).await),
                    Err(error) => Err(error),
                })
            })
        })
    }

    fn changes_job(&mut self, query: Query, terms: RequestOptions) -> Result<Job, ErrorReply> {
        let node = self.backend.member().ok_or("ERR this server has no change feed")?.shared();
        let query = Query { timeout_us: terms.timeout_us, ..query };
        self.watches_eof = true;
        let job: Job = Box::new(move |_, budget| {
            Box::pin(async move {
                let changes = feed::changes(&*node, query, budget.caller(), || budget.hung_up.has_given_up()).await;
                Outcome::local(changes.map(changes_frame).map_err(ErrorReply::from))
            })
        });
        Ok(job)
    }

    fn flush_job(&mut self, flush: (Option<Namespace>, FlushMode), terms: RequestOptions) -> Job {
        let (backend, permits) = (self.backend.clone(), self.server.flushes.clone());
        self.watches_eof = true;
        Box::new(move |_, budget| {
            Box::pin(async move {
                // The flush has its own task, so that it ends its pause even if the connection closes.
                let (reply, done) = oneshot::channel();
                runtime::spawn(in_current_scope(async move {
                    drop(reply.send(flush::run(backend, flush, terms, budget, permits).await));
                }));
                let answer =
                    done.await.unwrap_or_else(|_| Err(ErrorReply::incomplete("the node stopped the flush; repeat it")));
                Outcome { answer, receipt: None, mutation: true }
            })
        })
    }
}
