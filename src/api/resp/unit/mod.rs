//! Transactions and scripts, together called *units*.
//!
//! The node that receives a unit drives it: it takes the unit's key at the key's first reachable owner (`lease`), sends
//! the commands there one by one as ordinary requests, and releases the key. `node::coordinator::unit_lock` decides the
//! order of units. Nothing is rolled back, and no command is sent twice.
//!
//! A unit runs as a task of its own, so that a client that disconnects does not leave it half done.

mod lease;
mod script;
pub(super) mod scripts;
mod transaction;

use std::sync::Arc;

use super::budget::Budget;
use super::error::{self, MAY_HAVE_HAPPENED};
use super::execute::{Done, execute, keep_weaker};
use super::frame::Frame;
use super::key_scan::Scope;
use super::plan::{Plan, RequestOptions};
use super::queue::Touched;
use super::session::Server;
use crate::api::backend::Backend;
use crate::data::consistency::Receipt;
use crate::data::id::{Namespace, hash64};
use crate::data::op::{Key, RequestError};
use crate::host::reply::HungUp;
use crate::ring::slot;
use lease::{Held, Lease};
use script::Invocation;
use scripts::CacheCommand;
pub(super) use transaction::{Dispatched, Transaction};

/// The settings of transactions and scripts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct UnitSettings {
    /// If false, `EXEC` refuses a transaction that names more than one key.
    pub multi_key_transactions: bool,
    /// The longest time for which one script may run, including its commands.
    pub script_timeout_ms: u64,
    /// The memory limit of one script.
    pub script_memory_bytes: u64,
}

impl Default for UnitSettings {
    fn default() -> Self {
        Self { multi_key_transactions: true, script_timeout_ms: 5_000, script_memory_bytes: 64 << 20 }
    }
}

/// The work of one command.
enum Step {
    Plan(Plan, RequestOptions),
    /// A key scan, and the keys that it covers.
    Scan(Plan, RequestOptions, Scope),
    /// A command that moves a value away from this key, which it holds meanwhile.
    Move(Plan, RequestOptions, Key),
    Script(Box<Invocation>),
    Cache(CacheCommand, RequestOptions),
}

impl Step {
    /// Appends the keys that the command reads or writes. `namespace` is the one that its connection has selected.
    fn add_keys(&self, namespace: Namespace, keys: &mut Vec<Key>) {
        match self {
            Step::Plan(plan, _) | Step::Move(plan, ..) => add_plan_keys(plan, namespace, keys),
            Step::Script(invocation) => keys.extend(invocation.key.clone()),
            Step::Scan(..) | Step::Cache(..) => {}
        }
    }
}

fn add_plan_keys(plan: &Plan, namespace: Namespace, keys: &mut Vec<Key>) {
    match plan {
        Plan::One(key, ..) => keys.push(key.clone()),
        Plan::Many(many) => {
            keys.extend(many.parts.iter().map(|(key, _)| key.clone()));
            keys.extend(many.later.iter().map(|bytes| Key { namespace, bytes: bytes.clone() }));
        }
        Plan::Now(_) | Plan::Walk(_) | Plan::Status(_) => {}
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
        let client = budget.hung_up.clone();
        let mut runner =
            Runner { backend, server, client, budget, receipt: None, has_write_receipt: false, mutation: false };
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

/// The state of a running unit.
struct Runner<B> {
    backend: B,
    server: Arc<Server>,
    /// Records whether the unit's client has disconnected.
    client: Arc<HungUp>,
    /// Counts the replies of a transaction, and is the model for the budget of each command.
    budget: Budget,
    /// The weakest receipt so far, and the number of requests.
    receipt: Option<(Receipt, usize)>,
    /// True if `receipt` is that of a write.
    has_write_receipt: bool,
    /// True once a write has been submitted.
    mutation: bool,
}

impl<B: Backend> Runner<B> {
    /// Runs one command. `lease` is the hold of the surrounding transaction, if it has one.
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
            Step::Script(invocation) => self.script(*invocation, lease).await,
            Step::Cache(command, terms) => self.server.scripts.run(command, &self.backend, terms).await,
        }
    }

    /// Runs a plan under `lease`. Returns its reply, and true if it submitted a write.
    async fn plan(&mut self, plan: Plan, terms: RequestOptions, lease: Option<&Lease<B>>) -> (Frame, bool) {
        self.plan_on(plan, terms, lease.map(Lease::backend)).await
    }

    async fn plan_on(&mut self, plan: Plan, terms: RequestOptions, held: Option<Held<B>>) -> (Frame, bool) {
        let budget = self.budget.detached().charged_to(self.server.memory.clone());
        let has_requests = matches!(plan, Plan::One(..) | Plan::Many(_));
        let done = match held.filter(|_| has_requests) {
            Some(held) => execute(held, 0, plan, terms, budget).await,
            None => execute(self.backend.clone(), 0, plan, terms, budget).await,
        };
        if let Some((receipt, requests)) = done.receipt {
            let is_write = done.mutation && !receipt.unchanged;
            self.keep_receipt(receipt, requests, is_write);
        }
        self.mutation |= done.mutation;
        (done.frame, done.mutation)
    }

    /// Records the receipt of a command. Once the unit has changed data, only the receipts of such writes count, because
    /// `WAIT` takes the unit's receipt for a list of the nodes that have its writes.
    fn keep_receipt(&mut self, receipt: Receipt, requests: usize, is_write: bool) {
        if is_write && !std::mem::replace(&mut self.has_write_receipt, true) {
            self.receipt = None;
        }
        if is_write || !self.has_write_receipt {
            keep_weaker(&mut self.receipt, receipt);
            self.receipt.iter_mut().for_each(|(_, count)| *count += requests - 1);
        }
    }

    /// Waits for the unit's turn at `key`. The error is the unit's reply; nothing has run.
    async fn take_key(&self, key: &Key, terms: RequestOptions) -> Result<Lease<B>, Frame> {
        let lease = Lease::take(&self.backend, key, terms).await.map_err(|error| error::frame(&error))?;
        self.check_client()?;
        Ok(lease)
    }

    /// Fails if the client has stopped waiting, because it may have sent the unit to another node since.
    fn check_client(&self) -> Result<(), Frame> {
        if self.client.has_given_up() { Err(error::frame(&RequestError::given_up())) } else { Ok(()) }
    }
}

/// The error codes that report the state of the cluster, rather than a fault in the command or its data.
const FAILURE_CODES: [&str; 9] = [
    "NOREPLICAS",
    "TIMEOUT",
    "OVERLOADED",
    "STOREFAILED",
    "CLOCKAHEAD",
    "DISCONNECTED",
    "STOPPING",
    "OUTOFSERVICE",
    "INCOMPLETE",
];

/// Returns the text of a reply that must end its unit: the cluster could not run the command, or its outcome is unknown.
fn cluster_failure(reply: &Frame) -> Option<&str> {
    let Frame::Error(text) = reply else { return None };
    let code = text.split(' ').next().unwrap_or_default();
    (FAILURE_CODES.contains(&code) || text.ends_with(MAY_HAVE_HAPPENED)).then_some(&**text)
}
