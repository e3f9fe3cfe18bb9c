//! Makes sure that the elements of a pop either reach its client or return to their key.
//!
//! The owners store the reply to every pop under its operation ID, so the node can repeat a pop whose outcome is unknown.
//! If the client cannot wait for that, it gets the error of the unknown outcome and never null. A task then continues, and
//! puts the popped elements back, except those that another command or an expiry has removed (`node::removal_notes`).
//!
//! The node repeats the pop instead of cancelling it. An owner may have taken an element just before it was cut off, so the
//! outcome stays unknown until that owner answers again.
//!
//! The pops in a bundle are recovered in the same way. Those of a script are first looked up (`node::script_pops`).

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::api::backend::{Backend, has_bug};
use crate::api::resp::pop::{Source, is_empty};
use crate::api::resp::sender::Sender;
use crate::data::attempt::Attempt;
use crate::data::consistency::{Consistency, Level};
use crate::data::op::{Key, Op, Outcome, Reply, Request, RequestError, Response};
use crate::host::clock;
use crate::host::runtime;
use crate::host::telemetry::key_text;
use crate::node::injected_bugs::InjectedBug;
use crate::node::removal_notes::{ExpiryNote, PoppedElements, removals_key};
use crate::node::replies::{ReplyRow, StoredReply};
use crate::node::script_pops::ScriptPop;

/// The pause after a failed request.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long the known elements of a bundle wait for those of its other pops, so that all return in their order.
const ORDER_WAIT: Duration = Duration::from_secs(2);
/// How long a node tries to recover elements for which no client waits. This is the default `op_id_window`.
const RECOVERY_US: u64 = 600_000_000;
/// The most pops of one node whose elements are neither delivered nor back in their keys.
pub(super) const POPS_MAX: u32 = 100_000;

/// A pop whose elements the node is responsible for.
pub(super) struct OpenPop {
    sender: Sender,
    request: Request,
    source: Source,
    /// The pops of a bundle share one permit, which their task holds.
    _permit: Option<OwnedSemaphorePermit>,
}

impl OpenPop {
    /// Prepares a first attempt whose operation ID the node has chosen. `pops` has a permit for each of [`POPS_MAX`].
    pub fn new(sender: Sender, request: Request, source: Source, pops: &Arc<Semaphore>) -> Result<Self, RequestError> {
        let full = |_| RequestError::overloaded(format!("{POPS_MAX} pops are in flight or have an unknown outcome"));
        let permit = pops.clone().try_acquire_owned().map_err(full)?;
        Ok(Self { sender, request: Request { remember: true, ..request }, source, _permit: Some(permit) })
    }

    pub fn key(&self) -> &Key {
        &self.request.key
    }

    /// Returns the request to send first.
    pub fn first_attempt(&self) -> Request {
        self.request.clone()
    }

    /// Returns the response for the client, given the one to the first attempt. If the outcome of that attempt is unknown,
    /// this repeats the pop until `patience` ends. The pop is returned too if it has succeeded.
    pub async fn settle(mut self, first: Response, patience: impl Future<Output = ()>) -> (Response, Option<Self>) {
        match &first.result {
            Ok(_) => return (first, Some(self)),
            Err(error) if error.outcome() == Outcome::NotApplied => return (first, None),
            Err(_) if has_bug(&self.sender.backend, InjectedBug::DoubtfulPopsAreEmpty) => {
                return (Response { result: Ok(Reply::Members(Vec::new())), ..first }, None);
            }
            Err(_) => self.request.repeat_after_unknown(),
        }
        let repeated = tokio::select! {
            biased;
            () = patience => None,
            response = self.insist(&self.request) => Some(response),
        };
        if let Some(response) = repeated.filter(|response| response.result.is_ok()) {
            return (response, Some(self));
        }
        runtime::spawn(self.recover());
        (first, None)
    }

    /// Learns the outcome of a pop whose client has got an error, and puts its elements back.
    async fn recover(mut self) {
        if let Some(popped) = self.undelivered().await {
            self.put_back(&popped).await;
        }
    }

    /// Returns the elements that the pop has taken and that must return, or `None` if its outcome stays unknown.
    async fn undelivered(&mut self) -> Option<Reply> {
        self.leave_client();
        let mut popped = self.insist(&self.request).await.result.map_err(|error| self.report(Err(error))).ok()?;
        if !is_empty(&popped) {
            self.source.retain(&mut popped, &self.gone().await.unwrap_or_default());
        }
        Some(popped)
    }

    /// Returns, for each element of the pop, whether it would be gone anyway. Returns `None` if the stored reply lists none.
    async fn gone(&self) -> Option<Vec<bool>> {
        let view = self.sender.backend.member()?.view();
        let row = ReplyRow::of(&self.request, None, &view)?;
        let mut reader =
            ReservedReader { sender: &self.sender, level: Level::All, until_us: clock::mono_us() + RECOVERY_US };
        let (.., popped) = StoredReply::decode_whole(&reader.get(row.key).await?)?;
        let (key, mut popped) = (&self.request.key, PoppedElements::new(self.request.op_id, popped));
        while let Some(op) = popped.next_read()
            && let Some(page) = reader.read(removals_key(key), op).await
        {
            popped.take_page(page);
        }
        let expiry = reader.get(ExpiryNote::key(key)).await.and_then(|note| ExpiryNote::decode(&note));
        Some(popped.gone(expiry, clock::wall_ms()))
    }

    /// Puts elements back that have not reached the client. This needs none of the user's rights, which may have ended.
    pub async fn put_back(mut self, popped: &Reply) {
        self.leave_client();
        let writes = self.source.undo(popped);
        if writes.is_empty() {
            return;
        }
        for op in writes {
            // Unlike a known retry, this request may settle for the fallback level at which the pop may have run.
            let op_id = Some(self.sender.backend.op_id());
            let request = Request { op, op_id, attempt: Attempt::Unmarked, mixes: false, ..self.request.clone() };
            if let Err(error) = self.insist(&request).await.result {
                return self.report(Err(error));
            }
        }
        self.report(Ok(()));
    }

    /// Makes the further requests independent of the client's session and receipt.
    fn leave_client(&mut self) {
        (self.sender.guarantees.session, self.sender.findings) = (None, Arc::default());
    }

    /// Repeats a request until it has a definite result, for at most [`RECOVERY_US`].
    async fn insist(&self, request: &Request) -> Response {
        let (until_us, mut pause) = (clock::mono_us() + RECOVERY_US, RETRY_PAUSE);
        loop {
            let (response, _) = self.sender.send(request.clone(), &Arc::default()).await;
            if !response.result.as_ref().is_err_and(RequestError::retryable) || clock::mono_us() >= until_us {
                return response;
            }
            runtime::sleep(pause).await;
            pause = (pause * 2).min(RETRY_PAUSE * 4);
        }
    }

    fn report(&self, restored: Result<(), RequestError>) {
        if let Some(wakeups) = self.sender.backend.member().map(|node| node.wakeups()) {
            (if restored.is_ok() { &wakeups.restored } else { &wakeups.lost }).fetch_add(1, Ordering::Relaxed);
        }
        if let Err(error) = restored {
            tracing::error!(key = key_text(&self.request.key.bytes), %error, "a pop was neither delivered nor put back");
        }
    }
}

/// The pops of a bundle whose client has got an error.
pub(super) enum BundledPops {
    /// The first attempts of a transaction's pops, in order.
    Known(Vec<Request>),
    /// The key, operation ID and options of a script's bundle, and the time after which it cannot run.
    OfScript { bundle: Box<Request>, deadline_us: u64 },
}

impl BundledPops {
    /// Starts a task that puts the elements back. `permits` has a permit for each of [`POPS_MAX`].
    pub fn recover(self, sender: Sender, permits: &Arc<Semaphore>) {
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            return tracing::error!(
                "the pops of a transaction or script cannot be recovered, because too many are open"
            );
        };
        runtime::spawn(async move {
            let pops = self.first_attempts(&sender).await;
            put_back_all(sender, pops).await;
            drop(permit);
        });
    }

    async fn first_attempts(self, sender: &Sender) -> Vec<Request> {
        match self {
            Self::Known(pops) => pops,
            Self::OfScript { bundle, deadline_us } => {
                let Some(op_id) = bundle.op_id else { return Vec::new() };
                let list = find_list(sender, ScriptPop::list_key(&bundle.key, op_id), deadline_us).await;
                let pops = list.and_then(|list| ScriptPop::decode_list(&list)).unwrap_or_default();
                let first_attempt =
                    |ScriptPop { key, op, op_id }| Request { key, op, op_id, ..Request::clone(&bundle) };
                pops.into_iter().map(first_attempt).collect()
            }
        }
    }
}

/// Puts the elements of several pops back, those of the last pop first. A pop whose outcome stays unknown delays the others only briefly.
async fn put_back_all(sender: Sender, pops: Vec<Request>) {
    let learn = |(index, mut request): (usize, Request)| {
        request.remember = true;
        request.repeat_after_unknown();
        let mut pop = OpenPop { sender: sender.clone(), source: Source::of(&request.op)?, request, _permit: None };
        Some(async move { (index, pop.undelivered().await, pop) })
    };
    let mut open = FuturesUnordered::from_iter(pops.into_iter().enumerate().filter_map(learn));
    while let Some(first) = open.next().await {
        let mut known = vec![first];
        known.extend(open.by_ref().take_until(runtime::sleep(ORDER_WAIT)).collect::<Vec<_>>().await);
        known.sort_by_key(|(index, ..)| Reverse(*index));
        for (_, popped, pop) in known {
            if let Some(popped) = popped {
                pop.put_back(&popped).await;
            }
        }
    }
}

/// Reads the list of a script's pops until an owner has it, or until all owners lack it after `deadline_us`.
async fn find_list(sender: &Sender, key: Key, deadline_us: u64) -> Option<Bytes> {
    let (until_us, mut pause) = (clock::mono_us() + RECOVERY_US, RETRY_PAUSE);
    while clock::mono_us() < until_us {
        let (view, is_final) = (sender.backend.member()?.view(), clock::mono_us() > deadline_us);
        let owners = view.owners(view.partition_of(&key.bytes));
        let up = owners.filter(|owner| view.is_up(*owner)).count();
        let asks_all = is_final && up == view.owner_count();
        let read = if asks_all { Level::All } else { Level::Count(up.clamp(1, view.owner_count() / 2 + 1) as u8) };
        let consistency = Consistency { read, owners_only: true, ..Consistency::default() };
        let request = Request { consistency, ..Request::new(key.clone(), Op::Get) };
        match sender.backend.submit(request, &Arc::default()).await.result {
            Ok(Reply::Value(list)) if list.is_some() || asks_all => return list,
            Err(error) if !error.retryable() => break,
            _ => runtime::sleep(pause).await,
        }
        pause = (pause * 2).min(RETRY_PAUSE * 8);
    }
    None
}

/// Reads stored replies and notes from all owners, or from a majority once that has failed.
struct ReservedReader<'a> {
    sender: &'a Sender,
    level: Level,
    until_us: u64,
}

impl ReservedReader<'_> {
    async fn get(&mut self, key: Key) -> Option<Bytes> {
        if let Reply::Value(value) = self.read(key, Op::Get).await? { value } else { None }
    }

    async fn read(&mut self, key: Key, op: Op) -> Option<Reply> {
        while clock::mono_us() < self.until_us {
            let consistency = Consistency { read: self.level, owners_only: true, ..Consistency::default() };
            let request = Request { consistency, ..Request::new(key.clone(), op.clone()) };
            match self.sender.backend.submit(request, &Arc::default()).await.result {
                Ok(reply) => return Some(reply),
                Err(error) if error.retryable() => self.level = Level::Quorum,
                Err(_) => break,
            }
            runtime::sleep(RETRY_PAUSE).await;
        }
        None
    }
}
