//! Drives one serial unit: opens it at its partition's leader, sends its requests, and commits or aborts it.
//!
//! The leader applies nothing before the commit. This module remembers the first failure and then refuses to commit, so
//! a script or a plan that ignores an error cannot make half of a unit take effect.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::api::backend::Backend;
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::guarantees::{Guarantees, SharedToken};
use crate::api::resp::plan::RequestOptions;
use crate::api::resp::protocol::outcome::{Answer, Code, ErrorReply};
use crate::data::choices::Choices;
use crate::data::consistency::{Consistency, Receipt};
use crate::data::op::{Key, Op, Outcome, Reply, Request, RequestError, Response};
use crate::data::terms::{Proof, Terms, TermsError, UnitAction, UnitStep, Watch};
use crate::host::clock;
use crate::host::locks::lock_anyway as lock;
use crate::host::member::Member;
use crate::host::runtime;
use crate::node::injected_bugs::InjectedBug;
use crate::node::session;
use crate::wire::serial::Place;

/// The leader ends a unit that sends nothing for a second.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);
const MIXED_LEVELS: &str =
    "ERR the writes of a serial transaction or script commit together, so they need the same WRITE, DURABLE and ZONES";

/// The scope of a serial unit.
#[derive(Clone)]
pub(super) struct SerialScope {
    /// Any of the unit's keys.
    pub key: Key,
    pub watches: Vec<Watch>,
    /// The session that must include the unit.
    pub session: Option<SharedToken>,
}

/// The end of a unit.
#[derive(Default)]
pub(super) struct Ending {
    /// The error that replaces the unit's own reply. A unit that does not begin because a watched key has changed has none.
    pub failure: Option<ErrorReply>,
    pub receipt: Receipt,
    pub requests: usize,
    pub position: Option<u64>,
    /// True if the unit may have changed data.
    pub mutation: bool,
}

impl Ending {
    pub fn failed(cause: impl Into<ErrorReply>) -> Self {
        Self { failure: Some(cause.into()), ..Self::default() }
    }
}

/// Sends the steps of one unit.
#[derive(Clone)]
struct Steps {
    node: Arc<dyn Member>,
    unit: u64,
    key: Key,
    options: RequestOptions,
}

impl Steps {
    async fn send(&self, action: UnitAction, request: Request, if_equal: Option<Bytes>) -> (Response, Proof) {
        let step = Some(UnitStep { unit: self.unit, action });
        let terms = Terms { serial: Some(true), if_equal, step, ..Terms::default() };
        let (response, proof) = self.node.submit_terms(request, terms, &Arc::default()).await;
        (response, proof.unwrap_or_default())
    }

    async fn control(&self, action: UnitAction, consistency: Consistency) -> (Response, Proof) {
        let timeout_us = self.options.timeout_us;
        self.send(action, Request { consistency, timeout_us, ..Request::new(self.key.clone(), Op::Exists) }, None).await
    }

    async fn abort(self) {
        self.control(UnitAction::Abort, self.options.consistency).await;
    }

    /// Renews the unit until it commits, or aborts it if `committing` closes first. The replies need no check, because
    /// a unit that the leader has ended cannot commit.
    async fn keep_open(self, committing: oneshot::Receiver<()>) {
        let renew = async {
            loop {
                runtime::sleep(RENEW_INTERVAL).await;
                self.control(UnitAction::Renew, self.options.consistency).await;
            }
        };
        let commits = tokio::select! {
            biased;
            signal = committing => signal.is_ok(),
            _ = renew => false,
        };
        if !commits {
            self.abort().await;
        }
    }
}

/// The part of an open unit that its requests share.
pub(super) struct SerialRoute {
    steps: Steps,
    requests: AtomicUsize,
    /// The consistency that the unit's writes ask for, once it has one, and the strictest that their policies make of it.
    write_consistency: Mutex<Option<(Consistency, Consistency)>>,
    failure: OnceLock<ErrorReply>,
}

impl SerialRoute {
    /// Returns a key of the unit's slot.
    pub fn key(&self) -> &Key {
        &self.steps.key
    }

    /// Runs one request in the unit.
    pub async fn run(&self, request: Request, guarantees: &Guarantees) -> Response {
        if !request.is_read() {
            self.note_write(&request, guarantees.own);
        }
        if let Some(cause) = self.failure.get() {
            return Response {
                result: Err(RequestError::Protocol(cause.text.to_string())),
                receipt: Receipt::default(),
            };
        }
        self.requests.fetch_add(1, Ordering::Relaxed);
        let (response, _) = self.steps.send(UnitAction::Run, request, guarantees.if_equal.clone()).await;
        match &response.result {
            // An earlier attempt may have committed, so the reply must not say that nothing was applied.
            Err(error @ RequestError::OpIdExpired { .. }) => _ = self.failure.get_or_init(|| error.clone().into()),
            Err(error) if !is_own_error(error) => self.fail(&error.clone().into()),
            _ => {}
        }
        response
    }

    fn note_write(&self, Request { key, consistency: asked, .. }: &Request, own: Choices) {
        let node = &self.steps.node;
        let (raised, _) = node.levels_of(key, *asked, own);
        let mut written = lock(&self.write_consistency);
        let (first, strictest) = written.get_or_insert((*asked, raised));
        *strictest = strictest.with_writes_of(raised, node.view().layout.replicas);
        let level = |consistency: &Consistency| (consistency.write, consistency.durable, consistency.zones);
        if level(first) != level(asked) {
            self.fail(&MIXED_LEVELS.into());
        }
    }

    /// Prevents the commit. The first `cause` becomes the unit's reply.
    pub fn fail(&self, cause: &ErrorReply) {
        self.failure.get_or_init(|| cause.rolled_back());
    }
}

/// An open unit. Dropping it aborts the unit.
pub(super) struct SerialUnit {
    pub route: Arc<SerialRoute>,
    session: Option<SharedToken>,
    committing: oneshot::Sender<()>,
}

impl SerialUnit {
    /// Opens a unit, after the partition's earlier serial commands.
    #[expect(clippy::result_large_err, reason = "the result is moved once for each unit")]
    pub async fn begin(backend: &DynBackend, scope: SerialScope, options: RequestOptions) -> Result<Self, Ending> {
        let SerialScope { key, watches, session } = scope;
        let Some(node) = backend.member() else { return Err(Ending::failed(TermsError::without_cluster())) };
        if let Some(token) = &session {
            session::check(&token.get(), &node.view(), clock::wall_ms(), u64::MAX).map_err(Ending::failed)?;
        }
        let steps = Steps { node: node.shared(), unit: backend.random_u64(), key, options };
        // The guard comes first, so that the unit is also aborted if the reply is lost or the caller is cancelled.
        let (committing, signal) = oneshot::channel();
        let (opened, is_open) = oneshot::channel::<()>();
        let guard = steps.clone();
        runtime::spawn(async move {
            match is_open.await {
                Ok(()) => guard.keep_open(signal).await,
                Err(_) => guard.abort().await,
            }
        });
        let (Response { result, receipt }, _) = steps.control(UnitAction::Begin(watches), options.consistency).await;
        match result {
            Ok(Reply::Bool(true)) => _ = opened.send(()),
            Ok(_) => return Err(Ending { receipt, ..Ending::default() }),
            Err(error) => {
                return Err(Ending { receipt, ..Ending::failed(ErrorReply::from(error).rolled_back()) });
            }
        }
        let route = SerialRoute {
            steps,
            requests: AtomicUsize::new(0),
            write_consistency: Mutex::default(),
            failure: OnceLock::new(),
        };
        Ok(Self { route: Arc::new(route), session, committing })
    }

    /// Commits the unit, or aborts it if it has failed. A unit that only read commits too, because only the commit
    /// proves that its leader was still in charge.
    pub async fn end(self) -> Ending {
        let Self { route, session, committing } = self;
        let (steps, requests) = (&route.steps, route.requests.load(Ordering::Relaxed));
        if let Some(cause) = route.failure.get() {
            return Ending { requests, ..Ending::failed(cause.clone()) };
        }
        let written = lock(&route.write_consistency).map(|(_, strictest)| strictest);
        let read_only = Consistency { read: steps.options.consistency.read, ..Consistency::default() };
        let (Response { result, receipt }, proof) =
            steps.control(UnitAction::Commit, written.unwrap_or(read_only)).await;
        let mutation = written.is_some();
        if let Err(error) = result {
            let has_writes = mutation && steps.node.injected_bug() != InjectedBug::UnknownCommitsRolledBack;
            return Ending { receipt, requests, mutation, ..Ending::failed(commit_error(error, has_writes)) };
        }
        // The renewing task ends only with the runtime.
        let _ = committing.send(());
        let failure = session.and_then(|token| extend(&token, steps, &proof).err());
        let failure = failure.map(|error| RequestError::from(error).in_part().into());
        Ending { failure, receipt, requests, position: proof.position, mutation }
    }
}

/// Returns true if a request's arguments or its key's data have caused `error`. As in Redis, the unit's other writes then
/// take effect. Any other cause, such as a clock or the layout, can change between two requests and must undo both.
fn is_own_error(error: &RequestError) -> bool {
    use RequestError as E;
    matches!(
        error,
        E::Invalid(_)
            | E::WrongType
            | E::NotInteger
            | E::NotFloat
            | E::HashNotInteger
            | E::HashNotFloat
            | E::Overflow
            | E::KeyTooLarge { .. }
            | E::ValueTooLarge { .. }
            | E::TooManySiblings { .. }
            | E::CollectionTooLarge { .. }
            | E::BadContext
    )
}

/// Returns the error of a whole command if it rolls the command's unit back. [`SerialRoute::run`] cannot decide this alone,
/// because a denied request never reaches it, and a command of several steps may recover from a reused operation ID.
pub(super) fn rollback_cause(answer: &Answer) -> Option<&ErrorReply> {
    answer
        .as_ref()
        .err()
        .filter(|error| error.is_cluster_failure() || matches!(error.code, Code::Denied | Code::IdReused))
}

/// Adds a committed unit to a session.
fn extend(token: &SharedToken, steps: &Steps, proof: &Proof) -> Result<(), TermsError> {
    let (view, before) = (steps.node.view(), token.get());
    let place = Place { position: proof.position.unwrap_or(0), time_ms: proof.time_ms.unwrap_or(0) };
    token.advance(&before, session::after_serial(before.clone(), &view, view.partition_of(&steps.key.bytes), place))
}

/// Returns the reply of a unit whose commit has failed. The commit's request looks like a read, so the error of a lost
/// reply does not say by itself that the outcome is unknown.
fn commit_error(error: RequestError, has_writes: bool) -> ErrorReply {
    use RequestError::{Disconnected, StoreFailed, Timeout};
    let is_unknown = matches!(error, Timeout { .. } | Disconnected { .. } | StoreFailed { .. });
    match has_writes && (is_unknown || error.outcome() == Outcome::Unknown) {
        true => error.in_part().into(),
        false => ErrorReply::from(error).rolled_back(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::resp::protocol::outcome::Applied;

    #[test]
    fn only_an_unanswered_commit_of_writes_has_an_unknown_outcome() {
        let lost = || RequestError::Disconnected { node: "n1".into(), mutation: false };
        assert_eq!(commit_error(lost(), true).applied, Applied::Unknown);
        assert_eq!(commit_error(lost(), false).applied, Applied::No);
        assert_eq!(commit_error(RequestError::overloaded("full"), true).applied, Applied::No);
    }
}
