//! Sends the requests of a blocking command with its guarantees, and retries its writes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::api::resp::commands::pops::{Pop, is_empty};
use crate::api::resp::error::{self, Refusal};
use crate::api::resp::execute::request;
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::plan::RequestOptions;
use crate::data::consistency::Receipt;
use crate::data::op::{Key, Op, Reply, Request, RequestError, Response};
use crate::data::terms::{Terms, TermsError};
use crate::host::clock;
use crate::host::handle::Handle;
use crate::host::telemetry::key_text;

/// The pause after a failed request.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long a node tries to recover an element for which no client waits. This is the default `op_id_window`.
const RECOVERY_US: u64 = 600_000_000;

/// The options of one command's requests, and the report of the latest.
pub(super) struct Requests {
    pub node: Handle,
    pub options: RequestOptions,
    pub guarantees: Guarantees,
    pub receipt: Option<(Receipt, usize)>,
    pub position: Option<u64>,
    cause: Option<TermsError>,
}

/// A pop whose elements have not reached the client.
pub(super) enum Debt {
    /// The outcome of this request is unknown.
    InDoubt(Box<Request>),
    Popped(Key, Reply),
}

impl Requests {
    pub fn new(node: Handle, options: RequestOptions, guarantees: Guarantees) -> Self {
        Self { node, options, guarantees, receipt: None, position: None, cause: None }
    }

    /// Builds a request that is safe to repeat: the owners keep a write's reply under its operation ID.
    pub fn build(&self, key: &Key, op: Op) -> Request {
        request(&self.node, key.clone(), op, &RequestOptions { op_id: Some(self.node.op_id()), ..self.options }, 0)
    }

    pub async fn send(&mut self, request: Request) -> Result<Reply, RequestError> {
        let Guarantees { serial, session, .. } = &self.guarantees;
        let sent = session.as_ref().map(|token| token.get());
        let terms = Terms { serial: *serial, session: sent.clone(), ..Terms::default() };
        let (Response { result, receipt }, proof) = self.node.submit_terms(request, terms, &Arc::default()).await;
        let proof = proof.unwrap_or_default();
        (self.receipt, self.position, self.cause) = (Some((receipt, 1)), proof.position, proof.error);
        if let (Some(token), Some(sent), Some(received)) = (session, sent, proof.session) {
            token.advance(&sent, received).map_err(|error| RequestError::from(error).in_part())?;
        }
        result
    }

    /// Returns the text of the error of the latest request.
    pub fn explain(&mut self, error: &RequestError) -> Refusal {
        error::exact(error, self.cause.take())
    }

    /// Repeats a request until it has a definite result, for at most `limit_us`.
    pub async fn insist(&mut self, request: &Request, limit_us: u64) -> Result<Reply, RequestError> {
        let (until_us, mut pause) = (clock::mono_us() + limit_us, RETRY_PAUSE);
        loop {
            match self.send(request.clone()).await {
                Err(error) if error.retryable() && clock::mono_us() < until_us => tokio::time::sleep(pause).await,
                result => return result,
            }
            pause = (pause * 2).min(RETRY_PAUSE * 4);
        }
    }

    /// Puts the elements of an undelivered pop back. This needs none of the user's rights, which may have ended.
    pub async fn repay(mut self, pop: Pop, debt: Debt) {
        self.guarantees.session = None;
        let (popped, key) = match debt {
            Debt::InDoubt(request) => (self.insist(&request, RECOVERY_US).await, request.key),
            Debt::Popped(key, reply) => (Ok(reply), key),
        };
        let restored = match popped.map(|reply| pop.undo(&reply).filter(|_| !is_empty(&reply))) {
            Ok(None) => return,
            Ok(Some(undo)) => self.insist(&self.build(&key, undo), RECOVERY_US).await,
            Err(error) => Err(error),
        };
        let wakeups = self.node.wakeups();
        let counter = if restored.is_ok() { &wakeups.restored } else { &wakeups.lost };
        counter.fetch_add(1, Ordering::Relaxed);
        if let Err(error) = restored {
            tracing::error!(key = key_text(&key.bytes), %error, "a blocking pop was neither delivered nor put back");
        }
    }
}
