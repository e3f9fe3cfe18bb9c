//! The task of one blocking command.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::awaited_keys::AwaitedKeys;
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::client_state::Session;
use crate::api::resp::context::{AWAITED_KEYS_MAX, Server};
use crate::api::resp::dispatch::{self, Resolved};
use crate::api::resp::execute::request;
use crate::api::resp::guarantees::{Evidence, Guarantees, Overrides};
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::pop::{Pop, Source, Take, is_empty};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Answer, Applied, Code, ErrorReply, Outcome};
use crate::api::resp::recovery::{OpenPop, RETRY_PAUSE};
use crate::api::resp::sender::{Sender, policies_of};
use crate::api::resp::stream::shared_reads::Turn;
use crate::api::resp::task::Awaited;
use crate::api::resp::unit::guarantees_of;
use crate::api::resp::unit::transaction::{Dispatched, single};
use crate::data::collect::CollectTree;
use crate::data::consistency::{Consistency, Receipt};
use crate::data::op::{Key, Op, Reply, Request, Response};
use crate::data::path::key_hash;
use crate::host::clock;
use crate::host::locks::lock_anyway as lock;
use crate::host::member::Member;
use crate::host::runtime::sleep;
use crate::host::wakeups::Place;

/// The most keys of one blocking command.
const KEYS_MAX: usize = 1_024;
/// How often a waiter checks its user's rights, and the keys that have no older waiter on its node.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first poll after a wake-up that found nothing. At a weak consistency level, a wake-up can overtake its write.
const EARLY_POLL: Duration = Duration::from_millis(25);
/// How long a client without a timeout waits for the outcome of a pop.
const DOUBT_MAX: Duration = Duration::from_secs(30);
/// How long after its timeout a command keeps trying owners that do not answer. Client libraries allow about 5 s.
const GRACE: Duration = Duration::from_secs(1);

/// The result of trying one or more keys.
pub(super) enum Attempt {
    Empty,
    /// The cluster could not answer, and nothing was taken. The waiter tries again, because an error stops many workers.
    Failed,
    Finished(Answer),
}

/// A blocking command that its handler has accepted.
pub(in crate::api::resp) struct Waiter {
    resolved: Resolved,
    keys: Arc<[Key]>,
    /// `None` if the command sets no limit to its wait.
    timeout: Option<Duration>,
    /// A copy of the connection's session, which cannot change while the connection waits.
    session: Session,
    pub(super) server: Arc<Server>,
    pub(super) sender: Sender,
    pub(super) node: Arc<dyn Member>,
    /// The receipt and the serial position of the latest request.
    pub(super) receipt: Option<(Receipt, usize)>,
    pub(super) position: Option<u64>,
    pub(super) age_ms: Option<u64>,
    /// The indexes of the streams that have answered without entries.
    pub(super) empty_streams: BTreeSet<usize>,
    /// Receives a value once the reply has been written. It closes if the client leaves before that.
    delivered: oneshot::Receiver<()>,
    unblocked: oneshot::Receiver<Answer>,
    began_us: u64,
    pub(super) first_turn: Turn,
    /// True once the command has slept. As in Redis, a key of another type then counts as empty.
    pub(super) has_waited: bool,
    shares_reads: bool,
    /// The pop that has succeeded, with its elements.
    taken: Option<(OpenPop, Reply)>,
    pub(super) has_written: bool,
    _permit: OwnedSemaphorePermit,
}

impl Waiter {
    /// Returns the waiter, and the channel on which the connection must confirm that it has written the reply.
    pub fn new(
        resolved: Resolved,
        awaited: &Awaited,
        session: &Session,
        server: Arc<Server>,
        backend: DynBackend,
        node: Arc<dyn Member>,
    ) -> Result<(Self, oneshot::Sender<()>), ErrorReply> {
        let (sources, timeout) = match awaited {
            Awaited::Elements(take) => (&take.sources, take.timeout),
            Awaited::Entries(it) => (&it.keys, it.read.block_ms.filter(|ms| *ms > 0).map(Duration::from_millis)),
        };
        if sources.len() > KEYS_MAX {
            return Err(format!("ERR a blocking command can wait for at most {KEYS_MAX} keys").into());
        }
        let permit = server.awaited_keys.clone().try_acquire_many_owned(sources.len() as u32).map_err(|_| {
            let cause =
                format!("the blocked clients of one node can wait for at most {AWAITED_KEYS_MAX} keys together");
            ErrorReply::overloaded(&cause)
        })?;
        let (state, namespace) = (&session.client.state, session.client.namespace());
        let guarantees = guarantees_of(&resolved, state.guarantees.chosen(), &session.client)?;
        let (confirm, delivered) = oneshot::channel();
        let waiter = Self {
            sender: Sender { backend, guarantees, findings: Arc::default() },
            node,
            receipt: None,
            position: None,
            age_ms: None,
            empty_streams: BTreeSet::new(),
            session: Session { authenticated: true, ..Session::new(session.client.clone(), &server.options) },
            unblocked: state.blocked.begin(),
            resolved,
            keys: sources.iter().map(|bytes| Key { namespace, bytes: bytes.clone() }).collect(),
            timeout,
            first_turn: server.shared_reads.next_turn(),
            server,
            delivered,
            began_us: clock::mono_us(),
            has_waited: false,
            shares_reads: false,
            taken: None,
            has_written: false,
            _permit: permit,
        };
        Ok((waiter, confirm))
    }

    /// Runs the command, passes its result to `reply`, and puts back any elements that do not reach the client.
    pub async fn run(mut self, mut awaited: Awaited, ticket: u64, budget: Budget, reply: oneshot::Sender<Outcome>) {
        let mut answer = self.wait(&mut awaited, ticket, &budget).await;
        self.unblocked.close();
        // The reply of a move has its token already.
        let is_move = matches!(&awaited, Awaited::Elements(take) if take.destination.is_some());
        let lacks_token = self.returns_token() && !(is_move && self.has_written);
        if let Some(token) = self.sender.guarantees.session.as_ref().filter(|_| lacks_token) {
            answer = answer.map(|frame| token.attach(frame));
        }
        let evidence = Evidence {
            position: self.position,
            age_ms: self.age_ms,
            policies: policies_of(&self.sender.backend, &self.keys),
        };
        if evidence != Evidence::default() {
            self.session.client.state.guarantees.record_evidence(ticket, evidence);
        }
        // If the connection has ended, it never confirms the delivery.
        drop(reply.send(Outcome { answer, receipt: self.receipt.take(), mutation: self.has_written }));
        if let Some((pop, elements)) = self.taken
            && self.delivered.await.is_err()
        {
            pop.put_back(&elements).await;
        }
    }

    /// Returns true if the command may make serial requests.
    pub fn is_serial(&self) -> bool {
        self.sender.guarantees.serial == Some(true) || self.keys.iter().any(|key| self.node.is_serial(key))
    }

    pub fn awaited_keys(&self) -> AwaitedKeys {
        let (consistency, own) = (self.resolved.terms.consistency, self.sender.guarantees.own);
        AwaitedKeys { node: self.node.clone(), keys: self.keys.clone(), consistency, own }
    }

    pub(super) fn has_client_left(&mut self) -> bool {
        self.delivered.try_recv() != Err(TryRecvError::Empty)
    }

    /// Returns the time until the client must get its reply, even if owners do not answer.
    fn time_left(&self) -> Duration {
        let elapsed = Duration::from_micros(clock::mono_us() - self.began_us);
        self.timeout.map_or(Duration::MAX, |timeout| (timeout + GRACE).saturating_sub(elapsed))
    }

    /// Returns true if the command must not try further keys after a failure, because its time is up or its wait was ended.
    pub(super) fn is_overdue(&self) -> bool {
        self.time_left().is_zero() || !self.unblocked.is_empty()
    }

    /// Returns true if the command may rely on another waiter's read of a key, and that waiter on its own.
    fn may_share_reads(&self) -> bool {
        self.resolved.terms.consistency == Consistency::default()
            && !(self.sender.guarantees.own.names_replicas() && self.node.has_level_policies())
            && !self.needs_proofs()
    }

    /// Returns true if each read must prove something for this command alone.
    pub(super) fn needs_proofs(&self) -> bool {
        let Guarantees { session, max_age_ms, .. } = &self.sender.guarantees;
        session.is_some() || max_age_ms.is_some() || self.is_serial()
    }

    fn returns_token(&self) -> bool {
        self.resolved.overrides.as_deref().is_some_and(Overrides::has_token)
    }

    async fn wait(&mut self, awaited: &mut Awaited, ticket: u64, budget: &Budget) -> Answer {
        let (node, keys) = (self.node.clone(), self.keys.clone());
        let mut place = match &*awaited {
            Awaited::Elements(_) => node.wakeups().join(keys.iter().map(key_hash).collect_tree()),
            Awaited::Entries(it) => node
                .wakeups()
                .join_streams(keys.iter().map(key_hash), it.read.group.as_ref().map(|(name, _)| &name[..])),
        };
        self.shares_reads = matches!(*awaited, Awaited::Elements(_)) && self.may_share_reads();
        if self.shares_reads {
            place.skip_empty_keys(clock::mono_us());
            // The node remembers only announced keys, and a busy worker never sleeps.
            if keys.len() > 1 {
                node.announce(&place);
            }
        }
        let mut timeout = pin!(sleep(self.timeout.unwrap_or(Duration::MAX)));
        let mut pause = POLL_INTERVAL;
        loop {
            let attempt = match &mut *awaited {
                Awaited::Elements(take) => self.try_keys(take, &keys, &mut place, ticket, budget).await,
                Awaited::Entries(read) => Box::pin(self.try_streams(read, &keys, &mut place, budget)).await?,
            };
            match attempt {
                Attempt::Finished(answer) => return answer,
                Attempt::Empty => {}
                Attempt::Failed => pause = RETRY_PAUSE,
            }
            node.announce(&place);
            self.has_waited = true;
            let next = tokio::select! {
                biased;
                _ = &mut self.delivered => Err(Ok(Frame::NullArray)),
                reply = &mut self.unblocked => Err(reply.unwrap_or(Ok(Frame::NullArray))),
                () = &mut timeout => Err(Ok(Frame::NullArray)),
                () = place.woken() => Ok(EARLY_POLL),
                () = sleep(pause) => Ok(POLL_INTERVAL),
            };
            self.session.client.state.blocked.resumed_us.store(clock::mono_us(), Ordering::Relaxed);
            match next {
                Ok(next) => pause = next,
                Err(reply) => return reply,
            }
            if pause == POLL_INTERVAL {
                place.poll();
            }
            dispatch::task(&self.resolved, &mut self.session, &self.server, &self.sender.backend)?;
        }
    }

    /// Tries the unchecked keys in order. A key whose owners do not answer stays unchecked, and does not hide later keys.
    async fn try_keys(
        &mut self,
        take: &Take,
        keys: &[Key],
        place: &mut Place,
        ticket: u64,
        budget: &Budget,
    ) -> Attempt {
        let mut result = Attempt::Empty;
        for key in keys {
            let hash = key_hash(key);
            if place.unchecked.contains(&hash) {
                match self.try_key(take, key, place, ticket, budget).await {
                    Attempt::Empty => _ = place.unchecked.remove(&hash),
                    Attempt::Failed if self.is_overdue() => return Attempt::Failed,
                    Attempt::Failed => result = Attempt::Failed,
                    finished @ Attempt::Finished(_) => return finished,
                }
            }
        }
        result
    }

    /// Reads before it pops, because an empty serial pop is a write, and the client may leave meanwhile.
    async fn try_key(&mut self, take: &Take, key: &Key, place: &Place, ticket: u64, budget: &Budget) -> Attempt {
        let (hash, began_us) = (key_hash(key), clock::mono_us());
        place.begin_read(hash, began_us);
        let probed = self.probe(take.pop, key).await;
        place.end_read(hash, began_us, probed.as_ref().is_ok_and(is_empty) && self.shares_reads);
        if self.has_client_left() {
            return Attempt::Finished(Ok(Frame::NullArray));
        }
        let attempt = match probed {
            Ok(reply) if is_empty(&reply) => Ok(Attempt::Empty),
            Ok(_) if take.destination.is_some() => self.move_element(take.pop, key, ticket, budget).await,
            Ok(_) => self.pop(take.pop, key).await,
            Err(error) => Err(error),
        };
        attempt.inspect_err(|_| place.pass_on(hash)).unwrap_or_else(|error| match error.code_if_not_applied() {
            Some(Code::WrongType) if self.has_waited => Attempt::Empty,
            _ if error.is_transient() => Attempt::Failed,
            _ => Attempt::Finished(Err(error)),
        })
    }

    pub(super) fn request(&self, key: &Key, op: Op) -> Request {
        request(&self.sender.backend, key.clone(), op, &self.resolved.terms, 0)
    }

    /// Keeps the receipt and the position of the latest request, and returns its result.
    fn record(&mut self, Response { result, receipt }: Response) -> Result<Reply, ErrorReply> {
        let findings = std::mem::take(&mut *lock(&self.sender.findings));
        (self.receipt, self.position) = (Some((receipt, 1)), findings.evidence.position);
        result.map_err(ErrorReply::from)
    }

    async fn probe(&mut self, pop: Pop, key: &Key) -> Result<Reply, ErrorReply> {
        self.node.wakeups().polls.fetch_add(1, Ordering::Relaxed);
        let (response, _) = self.sender.send(self.request(key, pop.probe()), &Arc::default()).await;
        self.record(response)
    }

    async fn pop(&mut self, wanted: Pop, key: &Key) -> Result<Attempt, ErrorReply> {
        let (request, source) = (self.request(key, wanted.op()), Source::from(wanted.side));
        let pop = OpenPop::new(self.sender.clone(), request, source, &self.server.pops)?;
        let (first, _) = self.sender.send(pop.first_attempt(), &Arc::default()).await;
        let (time_left, delivered, unblocked) = (self.time_left(), &mut self.delivered, &mut self.unblocked);
        let patience = async {
            tokio::select! {
                biased;
                _ = delivered => {}
                _ = unblocked => {}
                () = sleep(time_left.min(DOUBT_MAX)) => {}
            }
        };
        let (response, pop) = pop.settle(first, patience).await;
        let elements = self.record(response).inspect_err(|error| self.has_written = error.applied != Applied::No)?;
        if is_empty(&elements) {
            return Ok(Attempt::Empty);
        }
        (self.taken, self.has_written) = (pop.map(|pop| (pop, elements.clone())), true);
        Ok(Attempt::Finished(Ok(wanted.frame(key.bytes.clone(), elements))))
    }

    /// Runs a move like its non-blocking form. It needs no recovery, because the element is always in one of the lists.
    async fn move_element(
        &mut self,
        pop: Pop,
        source: &Key,
        ticket: u64,
        budget: &Budget,
    ) -> Result<Attempt, ErrorReply> {
        let (node, client) = (self.sender.backend.clone(), self.session.client.clone());
        let running = match single(&self.resolved, &mut self.session, &self.server, &node)? {
            Dispatched::Unit(unit) => unit.start(node, self.server.clone(), client, ticket, budget.detached()),
            Dispatched::Reply(reply) => return Ok(Attempt::Finished(Ok(reply))),
        };
        let Outcome { answer, receipt, mutation } = running.await;
        (self.receipt, self.position) = (receipt, None);
        Ok(match answer {
            Ok(Frame::Null) => Attempt::Empty,
            Ok(Frame::Array(with_token)) if with_token.first() == Some(&Frame::Null) => Attempt::Empty,
            Err(error) if error.is_transient() => Attempt::Failed,
            // Only a destination of another type ends the wait, so the source must still be a list.
            Err(error) if error.code == Code::WrongType && is_empty(&self.probe(pop, source).await?) => Attempt::Empty,
            answer => {
                self.has_written = mutation;
                Attempt::Finished(answer)
            }
        })
    }
}
