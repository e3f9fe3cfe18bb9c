//! Connects a command with the requests that its future submits, however deep in the frontend that happens.
//!
//! The frontend runs the future [in a scope](in_scope). Each request that the future awaits takes the trace context
//! from the scope and reports its timing back to it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::{Access, Phases, Promise, lock};
use crate::data::consistency::{Consistency, Receipt};
use crate::data::op::{Request, Response};
use crate::data::terms::Proof;
use crate::host::reply::{Answered, AwaitedReply, Reply};
use crate::wire::trace::TraceContext;

tokio::task_local! {
    static CURRENT: Option<Arc<Scope>>;
}

/// The link between one command and its requests.
pub(crate) struct Scope {
    /// The command's span, if it is sampled.
    trace: Option<TraceContext>,
    slowest: Mutex<Phases>,
    promise: Mutex<Option<Promise>>,
    /// The consistency of the latest request that a policy may have changed.
    consistency: Mutex<Option<Consistency>>,
    /// The key, consistency level and outcome of the requests. `None` if the frontend tracks these itself.
    summary: Option<Mutex<Summary>>,
    resumed_us: AtomicU64,
}

/// What the requests of a command asked for and achieved.
#[derive(Default)]
pub(super) struct Summary {
    /// The key of the first request.
    pub key: Option<Bytes>,
    /// The kind and consistency level of the first write or, if there was no write, of the first read.
    pub access: Option<Access>,
    /// The weakest receipt of the requests that succeeded.
    pub receipt: Option<Receipt>,
    /// The first request that failed because of the cluster's state, or else the latest one that failed for any reason.
    pub failure: Option<Failure>,
}

/// A request that failed.
pub(super) struct Failure {
    pub code: &'static str,
    /// True if the cause is the state of the cluster, and not the request or the key's value.
    pub is_outage: bool,
    pub receipt: Receipt,
}

impl Scope {
    pub(crate) fn new(trace: Option<TraceContext>) -> Arc<Self> {
        Self::with_summary(trace, None)
    }

    pub(super) fn summarizing(trace: Option<TraceContext>) -> Arc<Self> {
        Self::with_summary(trace, Some(Mutex::default()))
    }

    fn with_summary(trace: Option<TraceContext>, summary: Option<Mutex<Summary>>) -> Arc<Self> {
        let (slowest, promise, consistency) = Default::default();
        Arc::new(Self { trace, slowest, promise, consistency, summary, resumed_us: AtomicU64::new(0) })
    }

    /// Returns the scope of the calling future.
    pub(in crate::host) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    pub(in crate::host) fn trace(&self) -> Option<TraceContext> {
        self.trace
    }

    pub(in crate::host) fn record_phases(&self, phases: Phases) {
        let mut slowest = lock(&self.slowest);
        if phases.total_us() > slowest.total_us() {
            *slowest = phases;
        }
    }

    /// Leaves the time before `now_us` out of the command's latency, because the client has asked for that wait.
    pub(in crate::host) fn resume(&self, now_us: u64) {
        self.resumed_us.store(now_us, Ordering::Relaxed);
    }

    /// Returns the time from which the latency counts, for a command that arrived at `began_us`.
    pub(crate) fn busy_since_us(&self, began_us: u64) -> u64 {
        began_us.max(self.resumed_us.load(Ordering::Relaxed))
    }

    /// The timing of the slowest request so far.
    pub(crate) fn phases(&self) -> Phases {
        *lock(&self.slowest)
    }

    /// Returns the strongest guarantee that a request has asked for so far.
    pub(crate) fn promise(&self) -> Option<Promise> {
        *lock(&self.promise)
    }

    pub(crate) fn consistency(&self) -> Option<Consistency> {
        *lock(&self.consistency)
    }

    pub(super) fn take_summary(&self) -> Summary {
        self.summary.as_ref().map(|summary| std::mem::take(&mut *lock(summary))).unwrap_or_default()
    }
}

/// Runs `future` so that the requests that it awaits belong to `scope`.
pub(crate) fn in_scope<F: Future>(scope: Option<Arc<Scope>>, future: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(scope, future)
}

/// Keeps the calling future's scope for a `future` that runs as another task.
pub(crate) fn in_current_scope<F: Future>(future: F) -> impl Future<Output = F::Output> {
    in_scope(Scope::current(), future)
}

/// Records in the calling future's scope, if it has one, the consistency at which its command runs.
pub(in crate::host) fn note_consistency(consistency: Consistency) {
    let _ = CURRENT.try_with(|scope| scope.iter().for_each(|scope| *lock(&scope.consistency) = Some(consistency)));
}

/// Returns the reply handle for `request`, joined to the calling future's scope if it has one.
pub(in crate::host) fn scoped_reply(request: &Request, promise: Option<Promise>, awaited: AwaitedReply) -> Reply {
    let Ok(Some(scope)) = CURRENT.try_with(Clone::clone) else { return Box::new(awaited) };
    if promise.is_some() {
        let mut strongest = lock(&scope.promise);
        *strongest = promise.max(*strongest);
    }
    if let Some(summary) = &scope.summary {
        let (mut summary, is_write) = (lock(summary), !request.is_read());
        summary.key.get_or_insert_with(|| request.key.bytes.clone());
        if summary.access.is_none_or(|access| is_write && !access.is_write) {
            summary.access = Some(Access::new(&request.consistency, is_write, promise));
        }
    }
    Box::new(ScopedReply { awaited, scope })
}

struct ScopedReply {
    awaited: AwaitedReply,
    scope: Arc<Scope>,
}

impl Answered for ScopedReply {
    fn answer(self: Box<Self>, response: Response) {
        if let Some(summary) = &self.scope.summary {
            let (mut summary, receipt) = (lock(summary), response.receipt.clone());
            match &response.result {
                Ok(_) => {
                    let weakest = match summary.receipt.take() {
                        Some(earlier) => earlier.weaker(receipt),
                        None => receipt,
                    };
                    summary.receipt = Some(weakest);
                }
                Err(_) if summary.failure.as_ref().is_some_and(|earlier| earlier.is_outage) => {}
                Err(error) => {
                    let code = error.exact_word();
                    summary.failure = Some(Failure { code, is_outage: error.retryable(), receipt });
                }
            }
        }
        self.awaited.send(response);
    }

    fn hung_up_us(&self) -> Option<u64> {
        self.awaited.hung_up_us()
    }

    fn is_gone(&self) -> bool {
        self.awaited.is_gone()
    }

    fn trace(&self) -> Option<TraceContext> {
        self.scope.trace
    }

    fn record_proof(&mut self, proof: Proof) {
        self.awaited.record_proof(proof);
    }

    fn record_phases(&mut self, phases: Phases) {
        self.scope.record_phases(phases);
    }
}
