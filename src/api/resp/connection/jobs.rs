//! Commands whose work a [`Plan`] cannot express: `WAIT`, flushes, the key counts of `INFO`, pub/sub and blocking.
//!
//! Their handlers check the arguments like any other, and return the plan that applies inside a transaction. Outside a
//! transaction, once the handler has accepted the command, the connection changes its subscriptions or adds a [`Job`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::unconstrained;

use super::pushes::subscription_change;
use super::state::{self, Connection, Job};
use crate::api::backend::Backend;
use crate::api::resp::commands::{integer, is};
use crate::api::resp::dispatch::{self, Prepared, Resolved};
use crate::api::resp::error::Refusal;
use crate::api::resp::execute::{Done, execute};
use crate::api::resp::flags::BLOCKING;
use crate::api::resp::flush;
use crate::api::resp::frame::Frame;
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::pubsub::{self, pace, publishes};
use crate::api::resp::unit::Unit;
use crate::api::resp::wait::Wait;

/// The part of a command that its plan does not cover.
pub(super) enum Extra {
    None,
    Job(Job),
    Blocking(Job, state::Wait),
    /// A transaction, script or command with guarantees runs in place of the plan.
    Unit(Box<Unit>, RequestOptions),
    /// The command's replies are queued as pushes, so its plan's reply must not be sent.
    Pushed,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Runs a command's handler, and adds the work that its plan does not cover. `bytes` is the command's size.
    pub(super) fn prepare<B: Backend>(
        &mut self,
        resolved: Resolved,
        bytes: usize,
        backend: &B,
    ) -> (Result<Prepared, Refusal>, Extra) {
        self.watches_eof = false;
        let name = resolved.name();
        self.publishing.take_if(|_| !publishes(name));
        let change = subscription_change(name);
        let is_special = change.is_some() || matches!(name, "wait" | "flushdb" | "flushall" | "info");
        let arguments = (is_special && !self.session.in_transaction).then(|| resolved.arguments().to_vec());
        if let Some(reply) = self.reply_while_subscribed(&resolved) {
            let terms = resolved.terms;
            self.observer.begin(resolved);
            return (Ok(Prepared { plan: Plan::Now(reply), terms }), Extra::None);
        }
        if resolved.command.has(BLOCKING)
            && !self.session.in_transaction
            && let Some(node) = backend.as_handle()
        {
            self.observer.begin(resolved.clone());
            let prepared = dispatch::plan(&resolved, &mut self.session, &self.server, backend);
            return match prepared.and_then(|prepared| Ok((prepared, self.blocking_job(resolved, node.clone())?))) {
                Ok((prepared, (job, wait))) => (Ok(prepared), Extra::Blocking(job, wait)),
                Err(refusal) => (Err(refusal), Extra::None),
            };
        }
        if self.transaction.handles(&resolved, &self.session, backend) {
            self.observer.begin(resolved.clone());
            return self.prepare_unit(resolved, bytes, backend);
        }
        let prepared = dispatch::plan(&resolved, &mut self.session, &self.server, backend);
        let request = prepared.as_ref().ok().and_then(|_| pubsub::request::Request::of(name, resolved.arguments()));
        let job = request.map(|request| self.pubsub_job(request, publishes(name), resolved.terms));
        self.observer.begin(resolved);
        if let Some(job) = job {
            return (prepared, Extra::Job(job));
        }
        let (Ok(Prepared { plan, terms }), Some(arguments)) = (&prepared, arguments) else {
            return (prepared, Extra::None);
        };
        let job = match (change, name) {
            (Some(change), _) => {
                return match self.change_subscriptions(change, &arguments[1..]) {
                    Ok(()) => (prepared, Extra::Pushed),
                    Err(refusal) => (Err(refusal), Extra::None),
                };
            }
            (_, "wait") => self.wait_job(&arguments, plan, *terms),
            (_, "info") => self.info_job(&arguments, *terms),
            _ => Some(self.flush_job(name, *terms, backend.clone())),
        };
        self.watches_eof = job.is_some() && name != "info";
        (prepared, job.map_or(Extra::None, Extra::Job))
    }

    /// Returns the job that waits for more replicas for a `WAIT`, or `None` if the count in `plan` is already enough.
    fn wait_job(&mut self, arguments: &[Bytes], plan: &Plan, terms: RequestOptions) -> Option<Job> {
        let writes = self.recent_writes.report();
        let Plan::Now(Frame::Integer(known)) = plan else { return None };
        let (wanted, timeout_ms) = (integer(&arguments[1]).ok()?, integer(&arguments[2]).ok()?);
        let node = self.server.node().filter(|_| *known < wanted)?;
        let timeout = Duration::from_millis(timeout_ms as u64);
        let wait = Wait { writes, known: *known as usize, wanted: wanted as usize, timeout };
        Some(Box::new(move |ticket, _, budget| {
            Box::pin(async move {
                let replicas = wait.run(&node, Duration::from_micros(terms.timeout_us), &budget.hung_up).await;
                Done { ticket, frame: Frame::Integer(replicas as i64), receipt: None, mutation: false }
            })
        }))
    }

    /// Returns the job of an `INFO` that includes the keyspace section.
    fn info_job(&self, arguments: &[Bytes], terms: RequestOptions) -> Option<Job> {
        let names = |section: &str| arguments[1..].iter().any(|argument| is(argument, section));
        let is_fresh = names("keyspace");
        let is_wanted = is_fresh || arguments.len() == 1 || ["default", "all", "everything"].into_iter().any(names);
        let node = self.server.node().filter(|_| is_wanted)?;
        let scope = self.session.client.scope();
        let counter = self.server.key_counter(scope);
        Some(Box::new(move |ticket, plan, budget| {
            Box::pin(async move {
                counter.refresh(node.clone(), scope, terms, is_fresh).await;
                execute(node, ticket, plan, terms, budget).await
            })
        }))
    }

    fn pubsub_job(&mut self, request: pubsub::request::Request, publishes: bool, terms: RequestOptions) -> Job {
        let server = self.server.clone();
        let order = if publishes { self.publishing.get_or_insert_default().clone() } else { Arc::default() };
        Box::new(move |ticket, _, budget| {
            Box::pin(async move {
                // Jobs are first polled in order, and the lock is fair, provided that no job yields before it queues.
                let sending = unconstrained(order.lock()).await;
                pace(server.node(), terms).await;
                let sent = request.send(&server.broker, server.node());
                drop(sending);
                Done {
                    ticket,
                    frame: sent.reply(budget.caller().cloned(), terms).await,
                    receipt: None,
                    mutation: false,
                }
            })
        })
    }

    fn flush_job<B: Backend>(&self, name: &str, terms: RequestOptions, backend: B) -> Job {
        let namespace = (name == "flushdb").then(|| self.session.client.namespace());
        Box::new(move |ticket, _, budget| {
            Box::pin(async move {
                let frame = flush::run(&backend, namespace, terms, &budget).await;
                Done { ticket, frame, receipt: None, mutation: true }
            })
        })
    }
}
