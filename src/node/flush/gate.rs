//! Holds a client's request until the unfinished flushes have been applied to its key.
//!
//! The request then finds the key as a `DEL` would have left it, so no data type needs to know about flushes. The removal
//! runs at the request's own level, and therefore needs no node that the request does not need.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::removal::{ALL_PARTS, Options, Removal};
use super::{Flushes, Purpose, not_applied};
use crate::data::bundle::Turn;
use crate::data::consistency::{Consistency, Level};
use crate::data::flush::Cutoff;
use crate::data::id::Partition;
use crate::data::op::{Key, RequestError};
use crate::data::terms::{Terms, UnitAction};
use crate::data::unit::Action;
use crate::node::context::ShardContext;
use crate::node::effects::Effects;
use crate::node::event::ClientRequest;
use crate::node::io::RequestTicket;
use crate::ring::view::View;

/// The removal for a transaction or script waits this long for the key's lock, which the same unit may hold.
const LOCK_WAIT_US: u64 = 150_000;
/// The memory for the keys that need no further removal, and the share of each key besides its name.
const FLUSHED_BYTES_MAX: usize = 4 << 20;
const FLUSHED_ENTRY_BYTES: usize = 512;

/// The source of a request. Each has its own queue, because a command's removal may be waiting for a unit to end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Command,
    Unit,
    SerialUnit(u64),
}

pub(super) type QueueId = (Key, Source);

#[derive(Default)]
pub(super) struct Gate {
    /// The waiting requests in the order of their arrival. Each queue has one removal in flight.
    queues: BTreeMap<QueueId, VecDeque<Held>>,
    /// The requests that wait for the end of a pause, in the order of their arrival.
    paused: BTreeMap<Partition, VecDeque<Held>>,
    /// The keys to which all known flushes have been applied, with the options of those removals.
    flushed: BTreeMap<QueueId, Vec<Options>>,
    flushed_bytes: usize,
    /// Rises with every new cutoff.
    revision: u64,
}

struct Held {
    call: ClientRequest,
    source: Source,
    /// The keys that the request has yet to pass. It waits at the last one.
    keys: Vec<Key>,
    since_us: u64,
    revision: u64,
}

impl Held {
    fn deadline_us(&self) -> u64 {
        self.since_us.saturating_add(self.call.request.timeout_us)
    }

    fn options(&self, key: &Key, view: &View) -> Options {
        let (asked, replicas) = (self.call.request.consistency, view.layout.replicas);
        let (read, write) = match asked.write {
            _ if self.call.request.is_read() => (asked.read, asked.read),
            Level::Any => (Level::Count(1), Level::Any),
            write if write.needed(replicas) <= asked.read.needed(replicas) => (write, write),
            write => (asked.read, write),
        };
        let terms = self.call.terms.as_deref().map(|terms| Terms {
            serial: terms.is_serial().filter(|is_serial| *is_serial),
            step: terms.step.clone().filter(|step| step.action == UnitAction::Run),
            fallback: terms.fallback,
            ..Terms::default()
        });
        let visits = self.source == Source::Unit && !view.is_serial(key);
        Options {
            consistency: Consistency { read, write, durable: None, zones: 1, owners_only: asked.owners_only },
            terms: terms.unwrap_or_default(),
            action: visits.then_some(Action::Visit { wait_us: LOCK_WAIT_US }),
        }
    }
}

/// Returns the source of a request and the keys that it observes. The commands under a lock need no removal, because the
/// request for the lock has had one.
fn subject(call: &ClientRequest) -> (Source, Vec<Key>) {
    let own = vec![call.request.key.clone()];
    if let Some(step) = call.terms.as_ref().and_then(|terms| terms.step.as_ref()) {
        return match &step.action {
            UnitAction::Run => (Source::SerialUnit(step.unit), own),
            UnitAction::Begin(watches) => {
                (Source::Command, watches.iter().map(|watch| watch.key.clone()).chain(own).collect())
            }
            UnitAction::Renew | UnitAction::Commit | UnitAction::Abort => (Source::Command, Vec::new()),
        };
    }
    match call.request.action.as_deref() {
        None => (Source::Command, own),
        Some(
            Action::Lock { .. }
            | Action::LockAndConfirm { .. }
            | Action::Propose { .. }
            | Action::Visit { .. }
            | Action::Context { .. },
        ) => (Source::Unit, own),
        Some(_) => (Source::Unit, Vec::new()),
    }
}

impl Gate {
    /// Makes every key need another removal.
    pub fn reset(&mut self) {
        (self.flushed, self.flushed_bytes, self.revision) = (BTreeMap::new(), 0, self.revision + 1);
    }

    pub fn queued_keys(&self) -> impl Iterator<Item = &Key> {
        self.queues.keys().map(|id| &id.0)
    }

    pub fn due_us(&self) -> Option<u64> {
        self.queues.values().chain(self.paused.values()).flatten().map(Held::deadline_us).min()
    }

    pub fn expire(&mut self, now_us: u64, out: &mut Effects) {
        self.refuse(out, |held| (held.deadline_us() <= now_us).then(too_late));
    }

    pub fn cancel(&mut self, tickets: &BTreeSet<RequestTicket>, out: &mut Effects) {
        self.refuse(out, |held| tickets.contains(&held.call.ticket).then(RequestError::given_up));
    }

    pub fn fail_all(&mut self, error: &RequestError, out: &mut Effects) {
        self.refuse(out, |_| Some(error.clone()));
    }

    fn refuse(&mut self, out: &mut Effects, error_for: impl Fn(&Held) -> Option<RequestError>) {
        for queue in self.queues.values_mut().chain(self.paused.values_mut()) {
            queue.retain(|held| error_for(held).map(|error| out.refuse(held.call.ticket, error)).is_none());
        }
    }

    fn remember(&mut self, id: QueueId, options: Options) {
        if self.flushed_bytes > FLUSHED_BYTES_MAX {
            self.reset();
        }
        self.flushed_bytes += id.0.bytes.len() + FLUSHED_ENTRY_BYTES;
        // The key may share the buffer of a whole pipeline.
        let key = Key { namespace: id.0.namespace, bytes: id.0.bytes.to_vec().into() };
        self.flushed.entry((key, id.1)).or_insert_with(|| Vec::with_capacity(1)).push(options);
    }
}

fn too_late() -> RequestError {
    RequestError::overloaded("a flush is still removing the key; the request was not executed")
}

impl Flushes {
    /// Adds a client's request to the work that is ready, or holds it.
    pub fn admit(&mut self, cx: &mut ShardContext, call: ClientRequest) {
        // A bundle without locks may use any key of its slot. Its driver takes the locks instead.
        if call.request.bundle().is_some_and(|bundle| matches!(bundle.turn, Turn::Free { .. }))
            && self.records(cx.view.partition_of(&call.request.key.bytes)).next().is_some()
        {
            return cx.out.refuse(call.ticket, too_late());
        }
        let (source, keys) = subject(&call);
        self.enter(cx, Held { call, source, keys, since_us: cx.now.mono_us, revision: self.gate.revision });
    }

    /// Continues the requests of a partition after one of its pauses has ended.
    pub(super) fn resume(&mut self, cx: &mut ShardContext, partition: Partition) {
        for held in self.gate.paused.remove(&partition).unwrap_or_default() {
            if held.deadline_us() <= cx.now.mono_us {
                cx.out.refuse(held.call.ticket, too_late());
            } else {
                self.enter(cx, Held { revision: self.gate.revision, ..held });
            }
        }
    }

    /// A pause holds no request of a unit that has begun, because other members may be waiting for its locks.
    fn enter(&mut self, cx: &mut ShardContext, held: Held) {
        let key = &held.call.request.key;
        let partition = cx.view.partition_of(&key.bytes);
        let has_begun = held.keys.is_empty() || matches!(held.source, Source::SerialUnit(_));
        if has_begun || !self.holds_requests(partition, key.namespace) {
            return self.pass(cx, held);
        }
        self.due_us = self.due_us.min(held.deadline_us());
        self.began_waiting.push(held.call.ticket);
        self.gate.paused.entry(partition).or_default().push_back(held);
    }

    fn pass(&mut self, cx: &mut ShardContext, mut held: Held) {
        while let Some(key) = held.keys.last() {
            let id = (key.clone(), held.source);
            if !self.gate.queues.contains_key(&id) {
                let options = held.options(key, cx.view);
                let is_flushed = self.gate.flushed.get(&id).is_some_and(|all| all.contains(&options));
                let records =
                    self.records(cx.view.partition_of(&key.bytes)).filter(|record| !is_flushed && record.selects(key));
                let Some(cutoff) = records.map(|record| record.cutoff.clone()).reduce(Cutoff::join) else {
                    held.keys.pop();
                    continue;
                };
                let removal = Removal::new(key.clone(), ALL_PARTS, cutoff, options, held.call.request.timeout_us);
                self.requests.remove(cx.now, Purpose::Gate(id.clone(), self.gate.revision), removal);
            }
            self.due_us = self.due_us.min(held.deadline_us());
            return self.gate.queues.entry(id).or_default().push_back(held);
        }
        let waited_us = cx.now.mono_us - held.since_us;
        held.call.request.timeout_us = held.call.request.timeout_us.saturating_sub(waited_us);
        self.requests.ready.calls.push(held.call);
    }

    /// Continues the requests of a queue whose removal has ended. That removal had the cutoffs up to `revision`.
    pub(super) fn release(
        &mut self,
        cx: &mut ShardContext,
        (id, revision): (QueueId, u64),
        removal: &Removal,
        result: Result<(), RequestError>,
    ) {
        if result.is_ok() && !removal.is_degraded && revision == self.gate.revision {
            self.gate.remember(id.clone(), removal.options.clone());
        }
        // A key that no flush can remove must stay usable, if only for a `DEL`.
        let failure = result.err().filter(RequestError::retryable).map(not_applied);
        for mut held in self.gate.queues.remove(&id).unwrap_or_default() {
            let is_first = !self.gate.queues.contains_key(&id);
            if is_first && held.revision <= revision && held.options(&id.0, cx.view) == removal.options {
                if let Some(error) = &failure {
                    cx.out.refuse(held.call.ticket, error.clone());
                    continue;
                }
                held.keys.pop();
            }
            self.pass(cx, held);
        }
    }
}
