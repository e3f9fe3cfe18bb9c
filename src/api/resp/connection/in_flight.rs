//! Submits the commands that the queue has released, and cancels them if the client disconnects.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncRead, AsyncWrite};

use super::state::{Connection, Finished, ReplyStyle, Run, Work};
use crate::api::backend::Backend;
use crate::api::resp::client_state::Client;
use crate::api::resp::execute::{self, request};
use crate::api::resp::keys::{flush_barrier, paged_read};
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::limits::memory::ClientMemory;
use crate::api::resp::mailbox::{Mailbox, PendingReply};
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::protocol::outcome::Outcome;
use crate::data::consistency::Receipt;
use crate::data::op::{Key, Op, RequestError, Response};
use crate::host::clock;
use crate::host::reply::HungUp;
use crate::host::telemetry::{Phases, in_scope};

/// The connection's bookkeeping for a single-request command. It comes back with the request's response.
pub(super) struct RequestTag {
    pub style: ReplyStyle,
    /// A copy of the request if it is a read whose result may be large. If that result is dropped for lack of memory,
    /// the read runs again from this copy.
    pub read: Option<(Key, Op, RequestOptions)>,
    pub phases: Phases,
}

/// The commands that one connection has in flight.
pub(super) struct InFlight<'a, F, B: Backend> {
    /// Receives the responses to single-request commands.
    pub mailbox: Mailbox<RequestTag>,
    pub futures: FuturesUnordered<F>,
    /// Maximum size of a stored value.
    value_bytes_max: usize,
    memory: Arc<ClientMemory>,
    client: Arc<Client>,
    /// Records that the client has closed its sending side.
    pub hung_up: Arc<HungUp>,
    /// Monotonic time at which the client began its current wait: the last response, or the first command after an idle
    /// period.
    pub answered_us: u64,
    backend: &'a B,
}

impl<'a, F, B: Backend> InFlight<'a, F, B> {
    pub(super) fn new<S>(connection: &Connection<S>, backend: &'a B) -> Self {
        let hung_up = Arc::<HungUp>::default();
        Self {
            mailbox: Mailbox::new(hung_up.clone(), |tag: &mut RequestTag, phases| tag.phases = phases),
            futures: FuturesUnordered::new(),
            value_bytes_max: connection.server.options.value_size_max,
            memory: connection.server.memory.clone(),
            client: connection.session.client.clone(),
            hung_up,
            answered_us: 0,
            backend,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.mailbox.is_empty() && self.futures.is_empty()
    }

    pub(super) fn give_up(&self) {
        let since_us = (!self.is_empty()).then_some(self.answered_us);
        if self.hung_up.begin(since_us) && since_us.is_some() {
            self.backend.left();
        }
    }
}

impl<F, B: Backend> Drop for InFlight<'_, F, B> {
    fn drop(&mut self) {
        self.hung_up.close();
        if self.hung_up.has_begun() && !self.is_empty() {
            // The lanes were notified at the end of input, when the reads could not be cancelled yet.
            self.backend.left();
        }
        self.give_up();
    }
}

impl<B: Backend> InFlight<'_, Pin<Box<dyn Future<Output = Finished> + Send>>, B> {
    pub(super) fn start_all<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        connection: &mut Connection<S>,
        started: &mut Vec<(u64, Work)>,
    ) {
        for (ticket, mut work) in started.drain(..) {
            if let Some(error) = connection.pipeline.refusal(ticket, work.style.role) {
                work.run = Run::Job(Box::new(|_, _| Box::pin(async { Outcome::local(Err(error)) })));
            } else {
                connection.pipeline.record_start(&mut work.style.role);
                connection.combine(ticket, &mut work);
            }
            self.start(ticket, work);
        }
    }

    pub(super) fn start(&mut self, ticket: u64, work: Work) {
        if self.is_empty() {
            self.answered_us = clock::mono_us();
        }
        let backend = self.backend;
        let Work { run, terms, style, scope } = work;
        match run {
            Run::Plan(Plan::One(key, op, shape)) if scope.is_none() && !paged_read::is_whole(&op) => {
                let mutation = !op.is_read();
                let read = matches!(op, Op::Get | Op::HashGet { .. }).then(|| (key.clone(), op.clone(), terms));
                let tag = RequestTag { style, read, phases: Phases::default() };
                let reply = self.mailbox.send(PendingReply { ticket, shape, style: tag, mutation });
                if mutation && terms.op_id.is_none() && self.hung_up.has_given_up() {
                    let result = Err(RequestError::given_up());
                    return reply.answer(Response { result, receipt: Receipt::default() });
                }
                backend.submit_with(request(backend, key, op, &terms, 0), reply);
            }
            run => {
                let backend = backend.clone();
                let budget = Budget::new(self.value_bytes_max, self.hung_up.clone()).charged_to(self.memory.clone());
                let budget = budget.scanning(self.client.scope()).for_caller(self.client.caller());
                let done = async move {
                    let outcome = match run {
                        Run::Job(job) => job(ticket, budget).await,
                        Run::Plan(plan) => {
                            let databases = flush_barrier::databases_of(&plan);
                            let entered = flush_barrier::enter(&backend, databases, terms.timeout_us).await;
                            match entered {
                                Ok(_guard) => execute::run(backend, plan, terms, budget).await,
                                Err(error) => Outcome::local(Err(error)),
                            }
                        }
                    };
                    Finished { ticket, outcome, style }
                };
                self.futures.push(Box::pin(in_scope(scope, done)));
            }
        }
    }
}
