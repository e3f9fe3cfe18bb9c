//! Runs the plans of a transaction or script (a unit), and keeps the receipt that the unit reports.

use std::sync::Arc;

use super::lease::{Held, Lease};
use crate::api::backend::Backend;
use crate::api::resp::budget::Budget;
use crate::api::resp::context::Server;
use crate::api::resp::error::{self, MAY_HAVE_HAPPENED};
use crate::api::resp::execute::{execute, keep_weaker};
use crate::api::resp::frame::Frame;
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::data::consistency::Receipt;
use crate::data::op::{Key, RequestError};

/// The state of a running transaction or script.
pub(super) struct Runner<B> {
    pub backend: B,
    pub server: Arc<Server>,
    /// Limits the total size of a transaction's replies. Each command gets a new budget with the same settings.
    pub budget: Budget,
    /// The weakest receipt so far, and the number of requests.
    pub receipt: Option<(Receipt, usize)>,
    /// True if `receipt` is that of a write.
    pub has_write_receipt: bool,
    /// True once a write has been submitted.
    pub mutation: bool,
}

impl<B: Backend> Runner<B> {
    /// Runs a plan under `lease`. Returns its reply, and true if it submitted a write.
    pub(super) async fn plan(&mut self, plan: Plan, terms: RequestOptions, lease: Option<&Lease<B>>) -> (Frame, bool) {
        self.plan_on(plan, terms, lease.map(Lease::backend)).await
    }

    pub(super) async fn plan_on(&mut self, plan: Plan, terms: RequestOptions, held: Option<Held<B>>) -> (Frame, bool) {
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

    /// Records the receipt of a command. Once the transaction or script has changed data, only the receipts of writes
    /// that changed data count, because `WAIT` treats the kept receipt as the list of nodes that have those writes.
    fn keep_receipt(&mut self, receipt: Receipt, requests: usize, is_write: bool) {
        if is_write && !std::mem::replace(&mut self.has_write_receipt, true) {
            self.receipt = None;
        }
        if is_write || !self.has_write_receipt {
            keep_weaker(&mut self.receipt, receipt);
            self.receipt.iter_mut().for_each(|(_, count)| *count += requests - 1);
        }
    }

    /// Locks `key` for the transaction or script. On failure nothing has run, and the error is the client's reply.
    pub(super) async fn take_key(&self, key: &Key, terms: RequestOptions) -> Result<Lease<B>, Frame> {
        let lease = Lease::take(&self.backend, key, terms).await.map_err(|error| error::frame(&error))?;
        self.check_client()?;
        Ok(lease)
    }

    /// Fails if the client has stopped waiting, because it may have resent the transaction or script to another node.
    pub(super) fn check_client(&self) -> Result<(), Frame> {
        if self.budget.hung_up.has_given_up() { Err(error::frame(&RequestError::given_up())) } else { Ok(()) }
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

/// Returns the error text if `reply` must end its transaction or script: the cluster could not run the command, or the
/// command's outcome is unknown.
pub(super) fn cluster_failure(reply: &Frame) -> Option<&str> {
    let Frame::Error(text) = reply else { return None };
    let code = text.split(' ').next().unwrap_or_default();
    (FAILURE_CODES.contains(&code) || text.ends_with(MAY_HAVE_HAPPENED)).then_some(&**text)
}
