//! Runs the plans of a unit under its isolation, and keeps the receipt that the unit reports.

use std::sync::{Arc, Mutex};

use super::locks::Locks;
use super::route::{Route, Routed};
use super::serial::{Ending, SerialScope, SerialUnit, rollback_cause};
use crate::api::backend::Backend;
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::booking::Reservations;
use crate::api::resp::client_state::Client;
use crate::api::resp::context::Server;
use crate::api::resp::execute::{self, keep_weaker};
use crate::api::resp::guarantees::{Evidence, Guarantees};
use crate::api::resp::keys::paged_read;
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{self, Answer, ErrorReply, Outcome, cluster_failure};
use crate::api::resp::pubsub;
use crate::api::resp::sender::{Findings, Sender};
use crate::data::choices::Choices;
use crate::data::consistency::Receipt;
use crate::data::op::{Key, RequestError, Response};
use crate::host::locks::lock_anyway as lock;
use crate::host::reply::HungUp;

/// The means by which a unit keeps other commands out.
#[derive(Clone)]
pub(super) enum Isolation {
    /// The locks of these distinct keys, and of those that the unit comes to use.
    Locks(Vec<Key>),
    Serial(SerialScope),
}

impl Isolation {
    pub fn of(keys: &[Key], is_serial: bool, guarantees: &Guarantees) -> Self {
        let Some(key) = keys.first().filter(|_| is_serial) else { return Self::Locks(keys.to_vec()) };
        Self::Serial(SerialScope { key: key.clone(), watches: Vec::new(), session: guarantees.session.clone() })
    }
}

/// A `PUBLISH` that waits for the commit of its serial unit.
pub(super) struct HeldMessage {
    pub request: pubsub::request::Request,
    pub terms: RequestOptions,
    /// The index of the command's reply in its transaction, or `None` if a script has called the command.
    pub reply_at: Option<usize>,
}

/// The state of a running unit.
pub(super) struct Runner {
    pub backend: DynBackend,
    pub server: Arc<Server>,
    pub client: Arc<Client>,
    /// Limits the total size of a transaction's replies. Each command gets a new budget with the same settings.
    pub budget: Budget,
    /// True if the unit is an ordinary command or a group of pipelined ones, which stops when its client disconnects.
    is_one_command: bool,
    /// The options that the client has named for the whole unit.
    pub own: Choices,
    pub locks: Option<Locks>,
    /// The open serial unit. It may run under `locks`, but never waits for one, so it cannot deadlock.
    pub serial: Option<SerialUnit>,
    pub held_messages: Vec<HeldMessage>,
    pub findings: Arc<Mutex<Findings>>,
    /// The weakest receipt so far, and the number of requests.
    pub receipt: Option<(Receipt, usize)>,
    /// True if `receipt` is that of a write.
    has_write_receipt: bool,
    /// True once a write has been submitted.
    pub mutation: bool,
}

impl Runner {
    pub(super) fn new(
        backend: DynBackend,
        server: Arc<Server>,
        client: Arc<Client>,
        budget: Budget,
        is_one_command: bool,
        own: Choices,
    ) -> Self {
        Self {
            backend,
            server,
            client,
            budget,
            is_one_command,
            own,
            locks: None,
            serial: None,
            held_messages: Vec::new(),
            findings: Arc::default(),
            receipt: None,
            has_write_receipt: false,
            mutation: false,
        }
    }

    /// Returns true while a serial unit is open.
    pub(super) fn is_serial(&self) -> bool {
        self.serial.is_some()
    }

    /// Returns the error of a command if the unit must not continue after it.
    pub(super) fn fatal_error<'a>(&self, answer: &'a Answer) -> Option<&'a ErrorReply> {
        if self.is_serial() { rollback_cause(answer) } else { cluster_failure(answer) }
    }

    pub(super) fn evidence(&self) -> Evidence {
        lock(&self.findings).evidence.clone()
    }

    pub(super) fn routed(&self, guarantees: Guarantees) -> Routed {
        let route = match (&self.serial, &self.locks) {
            (Some(unit), _) => Route::Serial(unit.route.clone()),
            (None, Some(locks)) => Route::Locks(locks.route.clone()),
            (None, None) => Route::Direct,
        };
        let guarantees = Guarantees { is_in_unit: !self.is_one_command, ..guarantees };
        let sender = Sender { backend: self.backend.clone(), guarantees, findings: self.findings.clone() };
        Routed { sender, route, pops: self.server.pops.clone() }
    }

    pub(super) fn command_budget(&self) -> Budget {
        let mut budget = self.budget.detached().charged_to(self.server.memory.clone());
        if self.is_one_command {
            budget.hung_up = self.hung_up();
        }
        budget
    }

    /// Returns the signal that cancels the unit's requests. A transaction or script continues without its client.
    pub(super) fn hung_up(&self) -> Arc<HungUp> {
        if self.is_one_command { self.budget.hung_up.clone() } else { Arc::default() }
    }

    /// Runs a plan under the current isolation. Returns its reply, and true if it submitted a write.
    pub(super) async fn plan(&mut self, plan: Plan, terms: RequestOptions, guarantees: Guarantees) -> (Answer, bool) {
        // A serial read is never stale.
        let reports_age = self.is_serial() && guarantees.max_age_ms.is_some();
        let routed = self.routed(guarantees);
        let Outcome { answer, receipt, mutation } =
            Box::pin(execute::run(routed, plan, terms, self.command_budget())).await;
        if reports_age && cluster_failure(&answer).is_none() {
            lock(&self.findings).evidence.age_ms = Some(0);
        }
        // A serial unit reports the receipt of its commit.
        if let Some((receipt, requests)) = receipt.filter(|_| !self.is_serial()) {
            self.keep_receipt(receipt, requests, mutation);
        }
        (answer, mutation)
    }

    /// Runs a command under an isolation of its own. A serial command needs a unit only if it takes several requests.
    pub(super) async fn isolated(
        &mut self,
        plan: Plan,
        isolation: Isolation,
        terms: RequestOptions,
        guarantees: Guarantees,
    ) -> Answer {
        let plan = match (plan, &isolation) {
            (Plan::One(key, op, shape), Isolation::Serial(_)) if paged_read::is_whole(&op) => {
                let (routed, budget) = (self.routed(guarantees.clone()), self.command_budget());
                match Box::pin(execute::submit_unpaged(&routed, (key.clone(), op.clone()), &terms, &budget)).await {
                    Some(Response { result, receipt }) => {
                        self.keep_receipt(receipt, 1, !op.is_read());
                        return shape.answer(result);
                    }
                    None => Plan::One(key, op, shape),
                }
            }
            (plan @ Plan::One(..), Isolation::Serial(_)) => return self.plan(plan, terms, guarantees).await.0,
            (plan, _) => plan,
        };
        self.open(isolation, terms).await?;
        let (reply, _) = self.plan(plan, terms, guarantees).await;
        self.commit(reply).await
    }

    pub(super) fn declare(&self, keys: Vec<Key>, booked: Option<Reservations>, terms: RequestOptions) -> Locks {
        Locks::declare(&self.backend, self.backend.random_u64(), keys, booked, terms, self.own)
    }

    /// Isolates the following plans. Returns false if a watched key has changed. None of the plans may then run, nor after
    /// an error.
    pub(super) async fn open(&mut self, isolation: Isolation, terms: RequestOptions) -> Result<bool, ErrorReply> {
        match isolation {
            Isolation::Locks(keys) => {
                let locks = self.declare(keys, None, terms);
                Box::pin(locks.route.acquire(&self.backend, &self.budget.hung_up)).await?;
                self.check_client()?;
                self.locks = Some(locks);
            }
            Isolation::Serial(scope) => {
                let unit = match Box::pin(SerialUnit::begin(&self.backend, scope, terms)).await {
                    Ok(unit) => unit,
                    Err(ending) => return self.record_ending(ending).map(|()| false),
                };
                self.check_client()?;
                self.serial = Some(unit);
            }
        }
        Ok(true)
    }

    /// Ends the serial unit, if one is open, and returns the client's reply. The unit releases `reply` and its messages
    /// only if it commits.
    pub(super) async fn commit(&mut self, mut reply: Answer) -> Answer {
        let Some(unit) = self.serial.take() else { return reply };
        if let Some(cause) = rollback_cause(&reply) {
            unit.route.fail(cause);
        }
        let messages = std::mem::take(&mut self.held_messages);
        let ending = Box::pin(unit.end()).await;
        self.record_ending(ending)?;
        for HeldMessage { request, terms, reply_at } in messages {
            let receivers = self.publish(request, terms).await;
            if let (Ok(Frame::Array(replies)), Some(at)) = (&mut reply, reply_at) {
                replies[at] = outcome::frame(receivers);
            }
        }
        reply
    }

    /// Records the end of a serial unit, and returns its failure.
    fn record_ending(
        &mut self,
        Ending { failure, receipt, requests, position, mutation }: Ending,
    ) -> Result<(), ErrorReply> {
        self.keep_receipt(receipt, requests.max(1), mutation);
        lock(&self.findings).evidence.position = position;
        failure.map_or(Ok(()), Err)
    }

    pub(super) async fn publish(&mut self, request: pubsub::request::Request, terms: RequestOptions) -> Answer {
        request.run(&self.server, self.client.caller(), terms).await
    }

    /// Records the receipt of a command. Once the transaction or script has changed data, only the receipts of writes
    /// that changed data count, because `WAIT` treats the kept receipt as the list of nodes that have those writes.
    pub(super) fn keep_receipt(&mut self, receipt: Receipt, requests: usize, mutation: bool) {
        self.mutation |= mutation;
        let is_write = mutation && !receipt.unchanged;
        if is_write && !std::mem::replace(&mut self.has_write_receipt, true) {
            self.receipt = None;
        }
        if is_write || !self.has_write_receipt {
            keep_weaker(&mut self.receipt, receipt);
            self.receipt.iter_mut().for_each(|(_, count)| *count += requests - 1);
        }
        // The reply may rest on a read that has settled for less.
        if let Some((kept, _)) = self.receipt.as_mut().filter(|_| lock(&self.findings).has_settled) {
            kept.needed = kept.needed.max(kept.owners() as u8 + 1);
        }
    }

    /// Fails if the client has stopped waiting, because it may have resent the transaction or script to another node.
    pub(super) fn check_client(&self) -> Result<(), ErrorReply> {
        if self.budget.hung_up.has_given_up() { Err(RequestError::given_up().into()) } else { Ok(()) }
    }
}
