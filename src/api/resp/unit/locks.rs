//! Takes the locks of a unit's keys, renews them while the unit waits and runs, and releases them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::sync::oneshot;

use super::order::has_policy;
use crate::api::backend::{Backend, injected_bug};
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::booking::Reservations;
use crate::api::resp::execute::send_action;
use crate::api::resp::plan::RequestOptions;
use crate::data::choices::Choices;
use crate::data::collect::CollectTree;
use crate::data::op::{Key, Reply, Request, RequestError, Response};
use crate::data::unit::{Action, LockId};
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::host::reply::HungUp;
use crate::host::runtime;
use crate::node::coordinator::LOCK_TIMEOUT_US;
use crate::node::coordinator::unit::lock_set::{LockSet, TIMEOUTS_MAX};
use crate::ring::slot::slot;

const RENEW_INTERVAL: Duration = Duration::from_micros(LOCK_TIMEOUT_US / 4);
/// The most requests for locks or watched keys that one unit sends at once.
pub(super) const KEYS_AT_ONCE: usize = 32;
/// A unit in several slots has no key confirmed if it has more than this many. Most confirmations would end before their use.
const CONFIRMED_KEYS_MAX: usize = 16;

/// Returns the options of the requests for the lock of `key`. The key's policy applies if it decides whether other zones
/// must confirm the owner's copy, because the commands wait for the lock's confirmation.
fn lock_terms(backend: &DynBackend, key: &Key, terms: RequestOptions, own: Choices) -> RequestOptions {
    let Some(node) = backend.member().filter(|node| node.has_policies()) else { return terms };
    let (consistency, _) = node.levels_of(key, terms.consistency, own);
    if consistency.stays_in_zone() == terms.consistency.stays_in_zone() {
        terms
    } else {
        RequestOptions { consistency, ..terms }
    }
}

/// The locks of one unit. Dropping this value releases them.
pub(super) struct Locks {
    pub route: LockRoute,
    /// Closing this channel ends the task that renews the locks.
    _renewing: oneshot::Sender<()>,
}

impl Locks {
    /// Prepares to lock distinct `keys`. The unit takes over the ID and the reservations of `booked`.
    pub fn declare(
        backend: &DynBackend,
        unit: u64,
        keys: Vec<Key>,
        booked: Option<Reservations>,
        terms: RequestOptions,
        own: Choices,
    ) -> Self {
        let mut slots: BTreeSet<u16> = keys.iter().map(|key| slot(&key.bytes)).collect_tree();
        if slots.len() > 1 && keys.len() > CONFIRMED_KEYS_MAX {
            slots.clear();
        }
        let mut lock_set = LockSet::new(unit, terms.timeout_us, injected_bug(backend));
        booked.into_iter().for_each(|booked| lock_set.inherit(&mut lock(&booked.lock_set)));
        lock_set.declare(keys, mono_us());
        Self::start(backend, lock_set, slots, terms, own)
    }

    /// Prepares to reserve sorted, distinct `keys`, with a wait of about a quarter of a request timeout.
    pub fn book(backend: &DynBackend, keys: Vec<Key>, terms: RequestOptions, own: Choices) -> Self {
        let mut lock_set =
            LockSet::new(backend.random_u64(), terms.timeout_us / (4 * TIMEOUTS_MAX), injected_bug(backend));
        lock_set.book(keys, mono_us());
        Self::start(backend, lock_set, BTreeSet::new(), terms, own)
    }

    pub fn into_reservations(self) -> Reservations {
        Reservations { lock_set: self.route.shared.lock_set.clone(), _renewing: self._renewing }
    }

    fn start(
        backend: &DynBackend,
        lock_set: LockSet,
        confirmed_slots: BTreeSet<u16>,
        terms: RequestOptions,
        own: Choices,
    ) -> Self {
        let reaching = Default::default();
        let shared =
            Arc::new(Shared { lock_set: Arc::new(Mutex::new(lock_set)), reaching, terms, own, confirmed_slots });
        let (renewing, released) = oneshot::channel();
        runtime::spawn(shared.clone().keep(backend.clone(), released));
        let route = LockRoute { shared, dispensable: Arc::default() };
        Self { route, _renewing: renewing }
    }
}

/// Addresses each request of a unit to the owner that has granted the lock of its key. A request for a further key first
/// takes that key's lock.
#[derive(Clone)]
pub(super) struct LockRoute {
    shared: Arc<Shared>,
    /// The sorted keys on which the unit continues without the lock if the owner that has granted it fails.
    pub dispensable: Arc<[Key]>,
}

impl LockRoute {
    /// Takes the locks of the declared keys. The wait ends if the client gives up.
    pub async fn acquire(&self, backend: &DynBackend, hung_up: &HungUp) -> Result<(), RequestError> {
        self.shared.acquire(backend, hung_up).await
    }

    /// Takes the locks of those `keys` that are free now. Returns true if it has got them all.
    pub async fn try_acquire(&self, backend: &DynBackend, keys: Vec<Key>) -> Result<bool, RequestError> {
        let action = lock(&self.shared.lock_set).lock_if_free();
        let requests = keys.into_iter().map(|key| (key, action.clone())).collect();
        let (mut replies, mut has_all) = (self.shared.send(backend, requests), Ok(true));
        while let Some((key, Response { result, receipt })) = replies.next().await {
            if matches!(result, Ok(Reply::Bool(true))) {
                let node = receipt.coordinator.unwrap_or_else(|| backend.me());
                lock(&self.shared.lock_set).record(key, &Reply::Bool(true), node);
            } else {
                has_all = has_all.and(result.map(|_| false));
            }
        }
        has_all
    }

    /// Queues the unit for `keys`, and raises `stamp` to the highest proposal. Returns a key that has stayed busy, if there is one.
    pub async fn propose(
        &self,
        backend: &DynBackend,
        keys: Vec<Key>,
        stamp: &mut u64,
    ) -> Result<Option<Key>, RequestError> {
        let proposal = lock(&self.shared.lock_set).proposal();
        let requests = keys.into_iter().map(|key| (key, proposal.clone())).collect();
        let (mut replies, mut busy) = (self.shared.send(backend, requests), Ok(None));
        while let Some((key, Response { result, receipt })) = replies.next().await {
            if let Ok(Reply::Integer(proposed)) = result {
                *stamp = (*stamp).max(proposed as u64);
                let node = receipt.coordinator.unwrap_or_else(|| backend.me());
                lock(&self.shared.lock_set).record(key, &Reply::Bool(true), node);
            } else {
                busy = busy.and(result.map(|_| Some(key)));
            }
        }
        busy
    }

    /// Sends the unit's stamp to its keys, except the `next` one, whose bundle carries it.
    pub fn announce(&self, backend: &DynBackend, stamp: u64, next: &Key) -> BoxFuture<'static, ()> {
        let mut requests = lock(&self.shared.lock_set).for_locks(|lock_id| Action::Stamp { lock_id, stamp });
        requests.retain(|(key, _)| key != next);
        self.shared.send(backend, requests).count().map(drop).boxed()
    }

    /// Makes the unit use the sorted `keys` without their locks.
    pub fn visit(&mut self, keys: &[Key]) {
        lock(&self.shared.lock_set).visit(keys);
        self.dispensable = keys.into();
    }

    pub fn is_dispensable(&self, key: &Key) -> bool {
        self.dispensable.binary_search(key).is_ok()
    }

    pub fn lock_id(&self, key: &Key) -> Option<LockId> {
        lock(&self.shared.lock_set).action_for(key)?.lock_id()
    }

    /// Gives up the lock of `key`, if the unit has it.
    pub fn forfeit(&self, backend: &DynBackend, key: &Key) {
        let Some(lock_id) = lock(&self.shared.lock_set).forfeit(key) else { return };
        runtime::spawn(self.shared.send(backend, vec![(key.clone(), Action::End(lock_id))]).count().map(drop));
    }

    /// Records that the owner has released `key` by itself.
    pub fn note_released(&self, key: &Key) {
        lock(&self.shared.lock_set).forfeit(key);
    }

    /// Returns true if the unit may release the keys of one slot before those of the others.
    pub fn may_release(&self, finished: u16) -> bool {
        lock(&self.shared.lock_set).may_release(|key| slot(&key.bytes) == finished)
    }

    /// Returns the action under which `request` runs, or `None` if it runs as an ordinary request.
    pub async fn action_for(&self, backend: &DynBackend, request: &Request) -> Result<Option<Action>, RequestError> {
        let _reaching = self.shared.reaching.lock().await;
        let key = &request.key;
        // A policy makes the request serial, so it goes to its partition's leader.
        let (is_serial, held) = (has_policy(backend, key), || lock(&self.shared.lock_set).action_for(key));
        if !is_serial && held().is_none() {
            lock(&self.shared.lock_set).reach(key.clone(), mono_us());
            Box::pin(self.shared.acquire(backend, &HungUp::default())).await?;
        }
        Ok(held().filter(|_| !is_serial))
    }
}

struct Shared {
    lock_set: Arc<Mutex<LockSet>>,
    /// Makes the concurrent requests of one command take their locks one after another.
    reaching: tokio::sync::Mutex<()>,
    terms: RequestOptions,
    /// The options that the client has named, which override those of a key's policy.
    own: Choices,
    /// The slots of the declared keys. An owner confirms each key of these slots once, instead of reading it for each command.
    confirmed_slots: BTreeSet<u16>,
}

impl Shared {
    fn confirms(&self, key: &Key) -> bool {
        self.confirmed_slots.contains(&slot(&key.bytes))
    }

    fn send(&self, backend: &DynBackend, mut requests: Vec<(Key, Action)>) -> BoxStream<'static, (Key, Response)> {
        for (key, action) in &mut requests {
            if let Action::Lock { unit, claim, waited_us, wait_us } = *action
                && self.confirms(key)
            {
                *action = Action::LockAndConfirm { unit, claim, waited_us, wait_us };
            }
        }
        let (backend, terms, own) = (backend.clone(), self.terms, self.own);
        let replies = stream::iter(requests).map(move |(key, action)| {
            let (backend, terms) = (backend.clone(), lock_terms(&backend, &key, terms, own));
            async move { (key.clone(), send_action(&backend, &key, action, terms).await) }
        });
        replies.buffer_unordered(KEYS_AT_ONCE).boxed()
    }

    async fn acquire(&self, backend: &DynBackend, hung_up: &HungUp) -> Result<(), RequestError> {
        while !lock(&self.lock_set).is_ready() {
            if hung_up.has_given_up() {
                return Err(RequestError::given_up());
            }
            let mut replies = self.send(backend, lock(&self.lock_set).requests(mono_us()));
            // The round is completed even after a failure, so that the locks that it has got are released.
            let mut outcome = Ok(());
            while let Some((key, Response { result, receipt })) = replies.next().await {
                let node = receipt.coordinator.unwrap_or_else(|| backend.me());
                match result {
                    Ok(reply) => lock(&self.lock_set).record(key, &reply, node),
                    Err(error) => outcome = outcome.and(lock(&self.lock_set).record_failure(&key, error)),
                }
            }
            outcome?;
            lock(&self.lock_set).advance(mono_us())?;
        }
        Ok(())
    }

    /// Renews the locks until `released` closes, and then releases them. The replies need no check: the next command under
    /// a lost lock is refused, and a lock that was not released expires.
    async fn keep(self: Arc<Self>, backend: DynBackend, mut released: oneshot::Receiver<()>) {
        while runtime::timeout(RENEW_INTERVAL, &mut released).await.is_err() {
            // An unresponsive owner must not delay the next renewals at the others.
            let renewals = self.send(&backend, lock(&self.lock_set).for_locks(Action::Renew));
            runtime::spawn(runtime::timeout(Duration::from_micros(LOCK_TIMEOUT_US), renewals.count()).map(drop));
        }
        // The next unit waits at the lowest key, and should find the others free.
        let releases = lock(&self.lock_set).for_locks(Action::End).into_iter().rev().collect();
        self.send(&backend, releases).count().await;
    }
}
