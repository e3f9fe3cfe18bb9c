//! Decides the isolation of a transaction, and runs its commands.

use futures_util::future::join_all;

use super::bundle::Remaining;
use super::one_step::Queued;
use super::order::{self, CANNOT_OPT_OUT, Leeway, Order, common_slot, cross_slot, has_policy};
use super::runner::{HeldMessage, Isolation, Runner};
use super::serial::SerialScope;
use super::step::{ReadyCommand, Work};
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::booking::Booking;
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::plan::RequestOptions;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{self, Answer, Applied, ErrorReply};
use crate::api::resp::watches::{PlainWatch, Watched};
use crate::data::choices::Choices;
use crate::data::id::Namespace;
use crate::data::op::Key;
use crate::host::clock::mono_us;

/// A transaction on several keys takes no locks if it has more keys or more commands than this. Clients load data with such
/// transactions, and other commands on their keys would time out.
const ISOLATED_MAX: usize = 256;
/// The most messages of one transaction that await their counts together. Each further one takes its own round trip.
const PUBLISHED_MAX: usize = 1_024;
/// A reply of at most this size is kept even if the transaction's reply is over its size limit.
const SMALL_REPLY_BYTES: usize = 1 << 10;

const REPLY_DROPPED: &str = "ERR the command was executed, but the transaction's reply has no room for its result";
const GUARANTEED_SCAN: &str = "ERR a key scan cannot be part of a serial transaction";
const PLAIN_WATCH: &str = "ERR a serial transaction needs a serial WATCH: put TW.WITH SERIAL yes before WATCH";

/// A transaction that is ready to run.
pub(super) struct Exec {
    /// The keys whose locks the transaction takes first.
    locked_keys: Vec<Key>,
    watches: Vec<PlainWatch>,
    booking: Option<Booking>,
    scope: Option<SerialScope>,
    /// The commands that commit together in `scope`, each with its index in the transaction.
    serial_steps: Vec<(usize, ReadyCommand)>,
    /// The other commands, which run afterwards.
    steps: Vec<(usize, ReadyCommand)>,
    pub terms: RequestOptions,
    pub own: Choices,
    /// The database to return to if a watch aborts a transaction that selects another.
    pub left_namespace: Option<Namespace>,
    pub queued: Option<Queued>,
}

impl Exec {
    /// Returns the transaction, the distinct keys that it names or watches, and its order.
    pub fn new(
        steps: Vec<ReadyCommand>,
        watched: Watched,
        guarantees: Guarantees,
        terms: RequestOptions,
        backend: &DynBackend,
    ) -> Result<(Self, Vec<Key>, Order), ErrorReply> {
        let mut keys: Vec<Key> = steps.iter().flat_map(|step| &step.keys).chain(watched.keys()).cloned().collect();
        keys.sort_unstable();
        keys.dedup();
        let order = decide_order(&steps, &keys, &watched, &guarantees, backend)?;
        let locked_keys = match order {
            Order::Serial => Vec::new(),
            _ if keys.len() == 1 || can_lock_all(&steps, &keys) => keys.clone(),
            _ => watched.plain.iter().map(|watch| watch.key.clone()).collect(),
        };
        let Watched { serial, plain, booking } = watched;
        let anchor =
            serial.first().map(|watch| &watch.key).or(keys.first().filter(|_| order == Order::Serial)).cloned();
        let scope = anchor.map(|key| SerialScope { key, watches: serial, session: guarantees.session });
        let mut exec = Self {
            locked_keys,
            watches: plain,
            booking,
            scope,
            serial_steps: Vec::new(),
            steps: Vec::new(),
            terms,
            own: guarantees.own,
            left_namespace: None,
            queued: None,
        };
        for (at, mut step) in steps.into_iter().enumerate() {
            if matches!(step.work, Work::Scan(..)) && (exec.scope.is_some() || step.guarantees.serial == Some(true)) {
                return Err(GUARANTEED_SCAN.into());
            }
            if order == Order::Serial || exec.is_in_scope(&step)? {
                exec.serial_steps.push((at, step));
            } else {
                step.decide_order(backend)?;
                step.adopt_local_quorum(backend);
                exec.steps.push((at, step));
            }
        }
        Ok((exec, keys, order))
    }

    /// Returns the databases of the transaction's scripts, which may use keys that they have not declared.
    pub fn script_namespaces(&self) -> impl Iterator<Item = Namespace> {
        self.serial_steps.iter().chain(&self.steps).filter_map(|(_, step)| match &step.work {
            Work::Script(invocation) => Some(invocation.namespace),
            _ => None,
        })
    }

    /// Returns true if a command's keys are in the slot of the serial watches. Fails if only some of them are.
    fn is_in_scope(&self, step: &ReadyCommand) -> Result<bool, ErrorReply> {
        let Some(scope) = &self.scope else { return Ok(false) };
        match step.keys.iter().filter(|key| common_slot([*key, &scope.key]).is_some()).count() {
            0 => Ok(false),
            inside if inside == step.keys.len() => Ok(true),
            _ => Err(cross_slot()),
        }
    }
}

/// Returns true if a transaction on several keys is short enough to hold them all.
fn can_lock_all(steps: &[ReadyCommand], keys: &[Key]) -> bool {
    let scans = steps.iter().any(|step| matches!(step.work, Work::Scan(..)));
    steps.len().max(keys.len()) <= ISOLATED_MAX && !scans
}

/// Returns the keys whose locks a transaction on several keys gives up after a failure, rather than stop halfway. These are the
/// keys on which no write depends on an earlier read. `watches` is sorted.
fn dispensable(locked_keys: &[Key], watches: &[PlainWatch], steps: &[(usize, ReadyCommand)]) -> Vec<Key> {
    if locked_keys.len() == 1 || steps.iter().any(|(_, step)| matches!(step.work, Work::Script(_) | Work::Isolated(..)))
    {
        return Vec::new();
    }
    locked_keys.iter().filter(|key| watches.binary_search_by(|watch| watch.key.cmp(key)).is_err()).cloned().collect()
}

fn decide_order(
    steps: &[ReadyCommand],
    keys: &[Key],
    watched: &Watched,
    guarantees: &Guarantees,
    backend: &DynBackend,
) -> Result<Order, ErrorReply> {
    let says =
        |serial| guarantees.serial == Some(serial) || steps.iter().any(|step| step.guarantees.serial == Some(serial));
    let serial_keys = || watched.serial.iter().map(|watch| &watch.key);
    // Only a client that has not asked for a serial transaction may add other slots to that of its serial watches.
    let is_asked = says(true) || serial_keys().any(|key| !has_policy(backend, key));
    let whole = Guarantees { serial: is_asked.then_some(true).or(guarantees.serial), ..guarantees.clone() };
    let order = order::decide(keys, |key| has_policy(backend, key), &whole, Leeway::Divisible)?;
    let has_watches = !watched.serial.is_empty();
    match order == Order::Serial || has_watches {
        true if says(false) => Err(CANNOT_OPT_OUT.into()),
        true if has_watches && common_slot(serial_keys()).is_none() => Err(cross_slot()),
        true if !watched.plain.is_empty() => Err(PLAIN_WATCH.into()),
        _ => Ok(order),
    }
}

impl Runner {
    pub(super) async fn exec(&mut self, exec: Exec) -> Answer {
        let left_namespace = exec.left_namespace;
        let reply = self.try_exec(exec).await;
        if let (Ok(Frame::NullArray), Some(namespace)) = (&reply, left_namespace) {
            self.client.select(namespace);
        }
        reply
    }

    /// Runs a transaction. The reply is null if a watched key has changed, and an error stands for the whole transaction.
    async fn try_exec(&mut self, exec: Exec) -> Answer {
        let Exec { locked_keys, watches, booking, scope, serial_steps, steps, terms, own, queued, .. } = exec;
        let (mut replies, is_first) = (vec![Frame::Null; serial_steps.len() + steps.len()], serial_steps.is_empty());
        let dispensable = dispensable(&locked_keys, &watches, &steps);
        let mut remaining = Remaining::new(steps);
        let (booked, began_us) = (booking.and_then(Booking::redeem).filter(|_| !watches.is_empty()), mono_us());
        // The owner plans the commands itself if the driver cannot send them all as one bundle of requests.
        let is_isolated = scope.is_none()
            && remaining.steps.len() <= ISOLATED_MAX
            && remaining
                .steps
                .iter()
                .flat_map(|(_, step)| &step.keys)
                .all(|key| locked_keys.binary_search(key).is_ok());
        let mut listed = queued.filter(|_| is_isolated && !self.is_one_bundle(&remaining, &dispensable));
        if !locked_keys.is_empty() {
            let mut queued = None;
            if watches.is_empty() && scope.is_none() {
                self.check_client()?;
                // The locks keep the messages of transactions in order.
                let publishes = remaining.steps.iter().any(|(_, step)| matches!(step.work, Work::Publish(_)));
                if let Some(commands) = listed.take_if(|_| !publishes)
                    && Box::pin(self.run_listed(&mut remaining, &commands)).await?
                {
                    return self.steps(remaining, replies, is_first).await;
                }
                let is_local = remaining.steps.front().is_some_and(|(_, step)| step.terms.consistency.stays_in_zone());
                if Box::pin(self.run_whole(&mut remaining, &dispensable)).await
                    || is_local && Box::pin(self.run_leading(&mut remaining, &dispensable, terms)).await?
                {
                    return self.steps(remaining, replies, is_first).await;
                }
                queued = Box::pin(self.take_stamp(&mut remaining, &locked_keys, terms)).await?;
            }
            let mut locks = queued.unwrap_or_else(|| self.declare(locked_keys.clone(), booked, terms));
            locks.route.dispensable = dispensable.into();
            let route = self.locks.insert(locks).route.clone();
            if remaining.stamp.is_some() {
                return self.steps(remaining, replies, is_first).await;
            }
            Box::pin(route.acquire(&self.backend, &self.budget.hung_up)).await?;
            self.check_client()?;
            if !watches.is_empty() {
                let has_lost = self.has_changes(watches, terms, own).await?;
                self.client.state.guarantees.losses().record(&locked_keys, began_us, has_lost);
                if has_lost {
                    return Ok(Frame::NullArray);
                }
            }
            if let Some(commands) = listed {
                Box::pin(self.run_listed(&mut remaining, &commands)).await?;
            }
        }
        self.check_client()?;
        if let Some(scope) = scope {
            if !self.open(Isolation::Serial(scope), terms).await? {
                return Ok(Frame::NullArray);
            }
            let reply = self.steps(Remaining::new(serial_steps), replies, true).await;
            replies = match self.commit(reply).await? {
                Frame::Array(replies) => replies,
                other => return Ok(other),
            };
        }
        self.steps(remaining, replies, is_first).await
    }

    /// Runs commands in order, and puts their replies into `replies`. `is_first` is true if no command has run yet.
    async fn steps(&mut self, mut remaining: Remaining, mut replies: Vec<Frame>, mut is_first: bool) -> Answer {
        loop {
            if self.locks.is_some() {
                Box::pin(self.run_held(&mut remaining)).await?;
            }
            let (at, reply) = match remaining.answers.pop_front() {
                Some(answered) => answered,
                None => match remaining.steps.pop_front() {
                    Some((at, ReadyCommand { work: Work::Publish(request), terms, .. })) if self.is_serial() => {
                        self.held_messages.push(HeldMessage { request, terms, reply_at: Some(at) });
                        (at, Ok(Frame::Null))
                    }
                    Some((at, ReadyCommand { work: Work::Publish(request), terms, .. }))
                        if request.publication().is_some() && remaining.published.len() < PUBLISHED_MAX =>
                    {
                        match Box::pin(request.start(&self.server, terms)).await {
                            Ok(sent) => {
                                remaining.published.push((at, sent, terms));
                                (at, Ok(Frame::Null))
                            }
                            Err(error) => (at, Err(error)),
                        }
                    }
                    Some((at, step)) => (at, Box::pin(self.step(step)).await),
                    None => break,
                },
            };
            let (applied, bytes) = (self.fatal_error(&reply).map(|failure| failure.applied), outcome::weight(&reply));
            let has_failed = applied.is_some();
            // Nothing was applied, so the error stands for the whole transaction and cluster clients may try another node.
            if has_failed && self.is_serial() || is_first && applied == Some(Applied::No) {
                return reply;
            }
            is_first = false;
            let fits = has_failed || bytes <= SMALL_REPLY_BYTES || self.budget.take(1, bytes);
            replies[at] = if fits { outcome::frame(reply) } else { Frame::error(REPLY_DROPPED) };
            // A command whose outcome is unknown may still take effect, after the commands that should follow it.
            if has_failed {
                let skipped =
                    Frame::error(format!("ERR not executed, because command {} of the transaction failed", at + 1));
                remaining.steps.drain(..).for_each(|(later, _)| replies[later] = skipped.clone());
            }
        }
        let mut counts = Vec::new();
        for (at, sent, terms) in remaining.published {
            counts.push(async move { (at, sent.reply(None, terms).await) });
        }
        for (at, count) in join_all(counts).await {
            replies[at] = count;
        }
        Ok(Frame::Array(replies))
    }
}
