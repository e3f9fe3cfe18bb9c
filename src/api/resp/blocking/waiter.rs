//! The task of one blocking command.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::sleep;

use super::requests::{Debt, RETRY_PAUSE, Requests};
use crate::api::resp::budget::Budget;
use crate::api::resp::client_state::Session;
use crate::api::resp::commands::pops::{Take, is_empty};
use crate::api::resp::context::{AWAITED_KEYS_MAX, Server};
use crate::api::resp::dispatch::{self, Resolved};
use crate::api::resp::error::{self, Refusal};
use crate::api::resp::execute::Done;
use crate::api::resp::failover::code_if_not_applied;
use crate::api::resp::frame::Frame;
use crate::api::resp::guarantees::{Evidence, Guarantees, Overrides};
use crate::api::resp::unit::cluster_failure;
use crate::api::resp::unit::transaction::{Dispatched, single};
use crate::data::op::{Key, Outcome, Reply, Request, RequestError};
use crate::data::path::key_hash;
use crate::host::clock;
use crate::host::handle::Handle;
use crate::host::wakeups::Place;

/// The most keys of one blocking command.
const KEYS_MAX: usize = 1_024;
/// How often a waiter checks its user's rights, and the keys that have no older waiter on its node.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first poll after a wake-up that found nothing. At a weak consistency level, a wake-up can overtake its write.
const EARLY_POLL: Duration = Duration::from_millis(25);
/// How long a client without a timeout waits for the outcome of a pop.
const DOUBT_US_MAX: u64 = 30_000_000;
/// How long after its timeout a command keeps trying owners that do not answer. Client libraries allow about 5 s.
const GRACE: Duration = Duration::from_secs(1);

/// The result of trying one or more keys.
enum Attempt {
    Empty,
    /// The cluster could not answer, and nothing was taken. The waiter tries again, because an error stops many workers.
    Failed,
    Finished(Frame),
}

/// A blocking command that its handler has accepted.
pub(in crate::api::resp) struct Waiter {
    resolved: Resolved,
    take: Take,
    /// A copy of the connection's session, which cannot change while the connection waits.
    session: Session,
    server: Arc<Server>,
    requests: Requests,
    /// Receives a value once the reply has been written. It closes if the client leaves before that.
    delivered: oneshot::Receiver<()>,
    unblocked: oneshot::Receiver<Frame>,
    began_us: u64,
    debt: Option<Debt>,
    has_written: bool,
    _permit: OwnedSemaphorePermit,
}

impl Waiter {
    /// Returns the waiter, and the channel on which the connection must confirm that it has written the reply.
    pub fn new(
        resolved: Resolved,
        session: &Session,
        server: Arc<Server>,
        node: Handle,
    ) -> Result<(Self, oneshot::Sender<()>), Refusal> {
        let take = Take::parse(resolved.name(), resolved.arguments())?;
        if take.sources.len() > KEYS_MAX {
            return Err(format!("ERR a blocking command can wait for at most {KEYS_MAX} keys").into());
        }
        let permit = server.awaited_keys.clone().try_acquire_many_owned(take.sources.len() as u32).map_err(|_| {
            format!("OVERLOADED the blocked clients of one node can wait for at most {AWAITED_KEYS_MAX} keys together")
        })?;
        let state = &session.client.state;
        // An inherited `SERIAL no` or `MAXAGE` concerns only reads.
        let chosen = state.guarantees.chosen();
        let inherited = Guarantees { serial: chosen.serial.filter(|is_serial| *is_serial), max_age_ms: None, ..chosen };
        let guarantees = inherited.with(resolved.overrides.as_deref(), &state.guarantees)?;
        let (confirm, delivered) = oneshot::channel();
        let waiter = Self {
            requests: Requests::new(node, resolved.terms, guarantees),
            session: Session { authenticated: true, ..Session::new(session.client.clone(), &server.options) },
            unblocked: state.blocked.begin(),
            resolved,
            take,
            server,
            delivered,
            began_us: clock::mono_us(),
            debt: None,
            has_written: false,
            _permit: permit,
        };
        Ok((waiter, confirm))
    }

    /// Runs the command, passes its result to `reply`, and puts back any elements that do not reach the client.
    pub async fn run(mut self, ticket: u64, budget: Budget, reply: oneshot::Sender<Done>) {
        let mut frame = self.wait(ticket, &budget).await;
        self.unblocked.close();
        let token = self.requests.guarantees.session.as_ref().filter(|_| self.returns_token());
        // The reply of a move has its token already.
        let is_complete = matches!(frame, Frame::Error(_)) || self.take.destination.is_some() && self.has_written;
        if let Some(token) = token.filter(|_| !is_complete) {
            frame = Frame::Array(vec![frame, Frame::text(token.get().to_string())]);
        }
        if let position @ Some(_) = self.requests.position {
            self.session.client.state.guarantees.record_evidence(ticket, Evidence { position, age_ms: None });
        }
        // If the connection has ended, it never confirms the delivery.
        drop(reply.send(Done { ticket, frame, receipt: self.requests.receipt.take(), mutation: self.has_written }));
        let Some(debt) = self.debt else { return };
        if matches!(debt, Debt::InDoubt(_)) || self.delivered.await.is_err() {
            self.requests.repay(self.take.pop, debt).await;
        }
    }

    /// Returns true if the command may make serial requests.
    pub fn is_serial(&self) -> bool {
        self.requests.guarantees.serial == Some(true) || self.keys().iter().any(|key| self.requests.node.is_serial(key))
    }

    fn keys(&self) -> Vec<Key> {
        let namespace = self.session.client.namespace();
        self.take.sources.iter().map(|bytes| Key { namespace, bytes: bytes.clone() }).collect()
    }

    /// Returns the time until the client must get its reply, even if owners do not answer.
    fn time_left(&self) -> Duration {
        let elapsed = Duration::from_micros(clock::mono_us() - self.began_us);
        self.take.timeout.map_or(Duration::MAX, |timeout| (timeout + GRACE).saturating_sub(elapsed))
    }

    fn returns_token(&self) -> bool {
        self.resolved.overrides.as_deref().is_some_and(Overrides::has_token)
    }

    async fn wait(&mut self, ticket: u64, budget: &Budget) -> Frame {
        let (node, keys) = (self.requests.node.clone(), self.keys());
        let mut place = node.wakeups().join(keys.iter().map(key_hash).collect());
        let mut timeout = pin!(sleep(self.take.timeout.unwrap_or(Duration::MAX)));
        let mut pause = POLL_INTERVAL;
        loop {
            match self.try_keys(&keys, &mut place, ticket, budget).await {
                Attempt::Finished(frame) => return frame,
                Attempt::Empty => {}
                Attempt::Failed => pause = RETRY_PAUSE,
            }
            node.announce(&place);
            let next = tokio::select! {
                biased;
                _ = &mut self.delivered => Err(Frame::NullArray),
                reply = &mut self.unblocked => Err(reply.unwrap_or(Frame::NullArray)),
                () = &mut timeout => Err(Frame::NullArray),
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
            if let Err(refusal) = dispatch::plan(&self.resolved, &mut self.session, &self.server, &node) {
                return Frame::Error(refusal);
            }
        }
    }

    /// Tries the unchecked keys in order. A key whose owners do not answer stays unchecked, and does not hide later keys.
    async fn try_keys(&mut self, keys: &[Key], place: &mut Place, ticket: u64, budget: &Budget) -> Attempt {
        let mut result = Attempt::Empty;
        for key in keys {
            let hash = key_hash(key);
            if place.unchecked.contains(&hash) {
                match self.try_key(key, ticket, budget).await {
                    Attempt::Empty => _ = place.unchecked.remove(&hash),
                    Attempt::Failed if self.time_left().is_zero() => return Attempt::Failed,
                    Attempt::Failed => result = Attempt::Failed,
                    finished @ Attempt::Finished(_) => return finished,
                }
            }
        }
        result
    }

    /// Reads before it pops, because a pop that can be retried writes its operation ID even if it finds nothing.
    async fn try_key(&mut self, key: &Key, ticket: u64, budget: &Budget) -> Attempt {
        self.requests.node.wakeups().polls.fetch_add(1, Ordering::Relaxed);
        let probed = self.requests.send(self.requests.build(key, self.take.pop.probe())).await;
        if self.delivered.try_recv() != Err(TryRecvError::Empty) {
            return Attempt::Finished(Frame::NullArray);
        }
        match probed {
            Ok(reply) if is_empty(&reply) => Attempt::Empty,
            Ok(_) if self.take.destination.is_some() => self.move_element(ticket, budget).await,
            Ok(_) => self.pop(key).await,
            Err(error) => self.failure(&error),
        }
    }

    fn failure(&mut self, error: &RequestError) -> Attempt {
        // The client of a node that has left the layout must use another node.
        let may_pass = error.retryable() && !matches!(error, RequestError::OutOfService { .. });
        if may_pass { Attempt::Failed } else { Attempt::Finished(Frame::Error(self.requests.explain(error))) }
    }

    async fn pop(&mut self, key: &Key) -> Attempt {
        let request = self.requests.build(key, self.take.pop.op());
        let result = match self.requests.send(request.clone()).await {
            Ok(reply) => Ok(reply),
            Err(error) if error.outcome() == Outcome::Unknown => self.resolve_doubt(&request).await,
            Err(error) => return self.failure(&error),
        };
        let (debt, frame) = match result {
            Ok(reply) if is_empty(&reply) => return Attempt::Empty,
            Ok(reply) => (Debt::Popped(key.clone(), reply.clone()), self.take.pop.frame(key.bytes.clone(), reply)),
            Err(frame) => (Debt::InDoubt(Box::new(request)), frame),
        };
        (self.debt, self.has_written) = (Some(debt), true);
        Attempt::Finished(frame)
    }

    /// Repeats a pop whose outcome is unknown. Fails with the client's reply if the client cannot wait for the outcome.
    async fn resolve_doubt(&mut self, pop: &Request) -> Result<Reply, Frame> {
        let time_left = self.time_left();
        tokio::select! {
            result = self.requests.insist(pop, DOUBT_US_MAX) => result.map_err(|error| error::frame(&error.in_part())),
            _ = &mut self.delivered => Err(Frame::NullArray),
            reply = &mut self.unblocked => Err(reply.unwrap_or(Frame::NullArray)),
            () = sleep(time_left) => Err(Frame::NullArray),
        }
    }

    /// Runs a move like its non-blocking form. It leaves no debt, because the element is always in one of the lists.
    async fn move_element(&mut self, ticket: u64, budget: &Budget) -> Attempt {
        let (node, client) = (self.requests.node.clone(), self.session.client.clone());
        let running = match single(&self.resolved, &mut self.session, &self.server, &node) {
            Ok(Dispatched::Unit(unit)) => unit.start(node, self.server.clone(), client, ticket, budget.detached()),
            Ok(Dispatched::Reply(reply)) => return Attempt::Finished(reply),
            Err(refusal) => return Attempt::Finished(Frame::Error(refusal)),
        };
        let Done { frame, receipt, mutation, .. } = running.await;
        (self.requests.receipt, self.requests.position) = (receipt, None);
        let may_repeat = cluster_failure(&frame).and_then(code_if_not_applied).is_some_and(|code| code != "INCOMPLETE");
        match frame {
            Frame::Null => Attempt::Empty,
            Frame::Array(with_token) if with_token.first() == Some(&Frame::Null) => Attempt::Empty,
            _ if may_repeat => Attempt::Failed,
            frame => {
                self.has_written = mutation;
                Attempt::Finished(frame)
            }
        }
    }
}
