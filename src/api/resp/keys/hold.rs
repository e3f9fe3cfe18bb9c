//! Holds a key between the steps of a long removal, so that no other command sees or changes a half-removed collection.
//!
//! The hold is the lock of a transaction, taken first at the first owner and then at the others, because they answer reads too. Like
//! that lock, it is exact only while the cluster is healthy: the removal goes on without an owner that fails.

use std::sync::{Arc, Mutex};

use futures_util::future::join_all;

use crate::api::backend::{Backend, Through};
use crate::data::choices::Choices;
use crate::data::id::{NodeId, OpId};
use crate::data::list::ListOp;
use crate::data::op::{Op, Outcome, Reply, Request, RequestError, Response};
use crate::data::step::StepRole;
use crate::data::terms::Terms;
use crate::data::unit::{Action, Claim, LockId};
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::host::member::Member;
use crate::host::paged_delete::StepExecutor;
use crate::host::runtime;
use crate::node::coordinator::{LOCK_TIMEOUT_US, waited_too_long};
use crate::wire::message::STEP_ROWS;

/// The reads with which a removal finds its range.
const FIRST_STEPS: usize = 16;

/// Runs steps, and can isolate them from other commands.
pub(super) trait Holder: StepExecutor {
    /// The most elements of a list that one step reads or removes.
    const PAGE: usize = STEP_ROWS;
    /// The most elements that one step skips.
    const SKIP_MAX: u64 = 32_768;
    /// An `LREM` with at most this many matches holds the key while it removes them, so that readers see all of them go at once.
    const ATOMIC_MAX: usize = 50_000;

    /// Holds the key while about `rows` further rows are read and removed. Returns false if this cluster has no holds.
    fn hold(&self, rows: usize) -> impl Future<Output = Result<bool, RequestError>> + Send;
}

#[derive(Default)]
struct Grants {
    /// The lock under which the steps run. A transaction or script has its own instead.
    first: Option<LockId>,
    others: Vec<LockId>,
    steps_left: usize,
    renewed_us: u64,
}

/// The steps of one removal. Dropping this value releases the key.
pub(super) struct Hold<'a, B: Backend> {
    steps: Through<'a, B>,
    /// `None` if the removal must use neither holds nor roles.
    node: Option<&'a dyn Member>,
    whole: &'a Request,
    /// The owner that has refused the removal as a whole.
    coordinator: Option<NodeId>,
    grants: Mutex<Grants>,
}

impl<'a, B: Backend> Hold<'a, B> {
    pub fn new(steps: Through<'a, B>, node: Option<&'a dyn Member>, whole: &'a Request, refusal: &Response) -> Self {
        Self { steps, node, whole, coordinator: refusal.receipt.coordinator, grants: Mutex::default() }
    }

    /// Returns the future of a request about the lock. It needs none of the command's guarantees.
    fn send(&self, node: &dyn Member, action: Action) -> impl Future<Output = Response> + Send + use<B> {
        let timeout_us = self.whole.timeout_us.min(LOCK_TIMEOUT_US);
        let mut request = Request::new(self.whole.key.clone(), Op::Exists).with_action(action);
        (request.consistency, request.timeout_us) = (self.whole.consistency, timeout_us);
        node.complete(&mut request, &mut Terms::default(), Choices::default());
        let node = node.shared();
        async move { node.submit_terms(request, Terms::default(), &Arc::default()).await.0 }
    }

    fn tell(&self, locks: impl IntoIterator<Item = LockId>, action: fn(LockId) -> Action) {
        let Some(node) = self.node else { return };
        for lock_id in locks {
            let sent = self.send(node, action(lock_id));
            runtime::spawn(async move { drop(sent.await) });
        }
    }

    /// Waits for the first owner's lock. Returns `None` if no owner can grant one.
    async fn lock_first(&self, node: &dyn Member, unit: u64) -> Result<Option<LockId>, RequestError> {
        let began_us = mono_us();
        loop {
            let waited_us = mono_us() - began_us;
            if self.is_given_up() {
                return Err(RequestError::given_up());
            } else if waited_us >= self.whole.timeout_us {
                return Err(waited_too_long());
            }
            let action = Action::Lock { unit, claim: Claim::Firm, waited_us, wait_us: self.whole.timeout_us };
            let Response { result, receipt } = self.send(node, action).await;
            match result {
                Ok(Reply::Bool(true)) => return Ok(receipt.coordinator.map(|node| LockId { unit, node })),
                Ok(_) => {}
                Err(_) => return Ok(None),
            }
        }
    }

    /// Waits for another owner's lock, but not so long that the first one expires.
    async fn lock_other(&self, node: &dyn Member, lock_id: LockId) {
        let until_us = mono_us() + LOCK_TIMEOUT_US / 3;
        while matches!(self.send(node, Action::Hold(lock_id)).await.result, Ok(Reply::Integer(_))) {
            if mono_us() >= until_us {
                return;
            }
        }
    }

    fn is_held(&self) -> bool {
        lock(&self.grants).steps_left > 0
    }

    fn release(&self) {
        let Grants { first, others, .. } = std::mem::take(&mut *lock(&self.grants));
        self.tell(others.into_iter().chain(first), Action::End);
    }

    /// Returns the lock for the next step, and renews the others. A step renews its own.
    fn next_lock(&self) -> Option<LockId> {
        let mut grants = lock(&self.grants);
        if grants.steps_left == 0 {
            drop(grants);
            self.release();
            return None;
        }
        grants.steps_left -= 1;
        if mono_us() >= grants.renewed_us + LOCK_TIMEOUT_US / 4 {
            grants.renewed_us = mono_us();
            self.tell(grants.others.clone(), Action::Renew);
        }
        grants.first
    }
}

impl<B: Backend> Holder for Hold<'_, B> {
    async fn hold(&self, rows: usize) -> Result<bool, RequestError> {
        let Some(node) = self.node else { return Ok(false) };
        let steps_left = FIRST_STEPS + 2 * rows.div_ceil(STEP_ROWS);
        if self.is_held() {
            lock(&self.grants).steps_left += steps_left;
            return Ok(true);
        }
        self.release();
        let (unit, view, is_in_unit) = (self.steps.door.random_u64(), node.view(), self.steps.door.holds_keys());
        let first = if is_in_unit { None } else { self.lock_first(node, unit).await? };
        // A step without a lock may go to any owner, where it must not wait for this hold.
        if first.is_none() && !is_in_unit {
            return Ok(true);
        }
        let coordinator = first.map(|first| first.node).or(self.coordinator);
        let is_wanted = |owner: &NodeId| {
            Some(*owner) != coordinator && view.is_up(*owner) && !node.health().is_unresponsive(*owner)
        };
        let owners = view.owners(view.partition_of(&self.whole.key.bytes)).filter(is_wanted);
        let others = Vec::from_iter(owners.map(|node| LockId { unit, node }));
        // An owner may grant a request whose reply is lost, so each of them gets the release.
        *lock(&self.grants) = Grants { first, others: others.clone(), steps_left, renewed_us: mono_us() };
        join_all(others.into_iter().map(|lock_id| self.lock_other(node, lock_id))).await;
        Ok(true)
    }
}

impl<B: Backend> StepExecutor for Hold<'_, B> {
    async fn step(&self, mut request: Request) -> Response {
        if self.node.is_some() && is_part(&request.op) {
            request.step_role = Some(StepRole::Part);
        }
        let connected = Arc::default();
        let steps = Through { hung_up: if self.is_held() { &connected } else { self.steps.hung_up }, ..self.steps };
        let Some(lock_id) = self.next_lock() else { return steps.step(request).await };
        let first = steps.step(request.clone().with_action(Action::Run(lock_id))).await;
        let is_in_doubt = match &first.result {
            Err(error) if error.retryable() => error.outcome() == Outcome::Unknown,
            _ => return first,
        };
        // Without the lock, the step can go to the next owner.
        self.release();
        if is_in_doubt && !request.is_read() {
            request.repeat_after_unknown();
        }
        if !request.is_read() {
            request.mark_as_retry();
        }
        let second = self.steps.step(request).await;
        if is_in_doubt && second.result.is_err() { first } else { second }
    }

    fn step_id(&self) -> OpId {
        self.steps.step_id()
    }

    /// A client that closes its connection without waiting still expects its command to run. A removal that holds its key finishes in
    /// any case, because the client's next commands wait for it.
    fn is_given_up(&self) -> bool {
        !self.is_held() && self.steps.hung_up.has_given_up()
    }
}

impl<B: Backend> Drop for Hold<'_, B> {
    fn drop(&mut self) {
        self.release();
    }
}

/// Returns true for a step that would publish the event of another command than the client's.
fn is_part(op: &Op) -> bool {
    matches!(op, Op::SetPageRemove { .. } | Op::HashPageRemove { .. } | Op::List(ListOp::RemoveIds { .. }))
}
