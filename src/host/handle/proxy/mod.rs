//! Passes the Redis and HTTP requests of a node that leaves the layout to a member, which runs them as its own.
//!
//! The node starts this when reads move to the new layout, so that its lanes are idle before they refuse requests. It
//! sends each request once. Native clients follow the layout by themselves.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::oneshot;

use super::{Handle, NOT_IN_LAYOUT};
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Request, RequestError, Response, ScanRequest};
use crate::data::terms::{Proof, Terms};
use crate::host::clock;
use crate::host::locks::lock;
use crate::host::reply::{Answered, Requester};
use crate::net::link::{Link, SendError};
use crate::ring::departures::Departures;
use crate::ring::view::View;
use crate::wire::frame::{Class, FrameError};
use crate::wire::page_reply::PageReply;
use crate::wire::peer_frame::PeerFrame;
use crate::wire::proxy::ProxyMessage;
use crate::wire::relay::RelayMessage;

/// The allowed difference between two nodes' wall clocks. A request's deadline is later by this much, and its sender waits
/// for this much longer again, so that no request runs after its client has received an error.
const SKEW_MS: u64 = 1_000;
/// How often the leaving node checks whether the client of an unanswered request has given up.
const CANCEL_CHECK: Duration = Duration::from_millis(10);

/// The tickets of the requests that a member runs for leaving nodes, and that have not been cancelled.
type Wanted = Arc<Mutex<HashSet<u64>>>;

/// The state of a node as the sender and as the receiver of proxied requests.
pub(super) struct Proxy {
    departures: Mutex<Departures>,
    /// True if `departures` contains this node. Every request reads it.
    has_departed: AtomicBool,
    /// The requests that wait for a member's reply, by their random tickets; at most `limits.requests_max`.
    pending: Arc<Mutex<HashMap<u64, oneshot::Sender<ProxyMessage>>>>,
    wanted: Wanted,
    runtime: tokio::runtime::Handle,
}

impl Proxy {
    pub(super) fn new() -> Self {
        let runtime = tokio::runtime::Handle::current();
        Self {
            departures: Mutex::default(),
            has_departed: AtomicBool::new(false),
            pending: Arc::default(),
            wanted: Arc::default(),
            runtime,
        }
    }
}

/// Returns a member's response to the leaving node.
struct ProxyReply {
    link: Link,
    ticket: u64,
    /// The monotonic time after which the leaving node may have stopped waiting.
    until_us: u64,
    wanted: Wanted,
    proof: Option<Box<Proof>>,
}

impl Drop for ProxyReply {
    fn drop(&mut self) {
        lock(&self.wanted).remove(&self.ticket);
    }
}

impl Answered for ProxyReply {
    fn record_proof(&mut self, proof: Proof) {
        self.proof = Some(Box::new(proof));
    }

    fn answer(mut self: Box<Self>, response: Response) {
        let sent = send(&self.link, self.ticket, ProxyMessage::Response(response.clone(), self.proof.take()));
        if let Err(SendError::Unframeable(FrameError::TooLarge { max, .. })) = sent {
            // The leaving node times out if a reply is lost.
            let _ = send(&self.link, self.ticket, ProxyMessage::Response(response.too_large(max as u64), None));
        }
    }

    fn hung_up_us(&self) -> Option<u64> {
        let is_cancelled = self.link.end().is_some() || !lock(&self.wanted).contains(&self.ticket);
        (is_cancelled || clock::mono_us() >= self.until_us).then_some(self.until_us)
    }
}

fn send(link: &Link, ticket: u64, message: ProxyMessage) -> Result<(), SendError> {
    link.send(Class::Foreground, &PeerFrame::Relay(RelayMessage::Proxy { ticket, message: Box::new(message) }).encode())
}

impl Handle {
    /// Records the departures in the view of a new epoch, and keeps the links of the nodes that have just left.
    pub(in crate::host) fn observe_departures(&self, next: &View) {
        let mut departures = lock(&self.inner.proxy.departures);
        departures.observe(next, self.me());
        self.inner.proxy.has_departed.store(departures.contains(self.me()), Ordering::SeqCst);
        for member in self.view().members().filter(|one| departures.contains(one.id) && !next.is_active(one.id)) {
            self.inner.shared.peers.keep_as_non_member(member.id);
        }
    }

    /// Returns true if this node passes on the requests of a Redis connection that has used the distinct `slots`.
    pub(crate) fn proxies_for(&self, slots: &[u16]) -> bool {
        let departures = lock(&self.inner.proxy.departures);
        departures.contains(self.me()) && !departures.follows_old_slot_map(slots)
    }

    pub(super) fn has_departed(&self) -> bool {
        self.inner.proxy.has_departed.load(Ordering::Relaxed)
    }

    /// Returns the link to the member that runs this node's requests on `partition`, if this node passes them on.
    pub(super) fn proxy_link(&self, partition: Partition) -> Option<Link> {
        if !self.has_departed() || self.inner.stopping.load(Ordering::Relaxed) || self.fenced().is_some() {
            return None;
        }
        let view = self.view();
        let mut members = view.owners(partition).chain(view.stand_ins(partition)).filter(|node| view.is_up(*node));
        members.find_map(|node| self.inner.shared.peers.control_link(node))
    }

    pub(super) fn proxy_request(&self, link: &Link, request: Request, requester: Requester) {
        let timeout_us = request.timeout_us;
        let mutation = requester.may_write(&request);
        let deadline_ms = clock::wall_ms() + timeout_us / 1_000 + SKEW_MS;
        let lost = self.refused(RequestError::Disconnected { node: link.peer().name().into(), mutation });
        let (link, ticket) = (link.clone(), clock::random_u64());
        let message = ProxyMessage::Request { request, terms: requester.terms.clone(), deadline_ms };
        let mut answer = match self.ask_member(&link, ticket, message, timeout_us) {
            Ok(answer) => answer,
            Err(error) => return requester.refuse(error, clock::mono_us()),
        };
        self.inner.proxy.runtime.spawn(async move {
            let mut is_cancelled = false;
            let (response, proof) = loop {
                match tokio::time::timeout(CANCEL_CHECK, &mut answer).await {
                    Ok(Ok(Some(ProxyMessage::Response(response, proof)))) => break (response, proof),
                    Ok(_) => break (lost, None),
                    Err(_) if is_cancelled || !requester.reply.is_given_up() => {}
                    Err(_) => is_cancelled = send(&link, ticket, ProxyMessage::Cancel).is_ok(),
                }
            };
            requester.answer(response, proof, clock::mono_us());
        });
    }

    pub(super) async fn proxy_scan(&self, link: &Link, scan: ScanRequest) -> Result<PageReply, RequestError> {
        let timeout_us = scan.timeout_us;
        match self.ask_member(link, clock::random_u64(), ProxyMessage::Scan(scan), timeout_us)?.await {
            Ok(Some(ProxyMessage::Page(page))) => page,
            _ => Err(RequestError::Disconnected { node: link.peer().name().into(), mutation: false }),
        }
    }

    /// Sends a request, and returns the task that waits for its reply. After an error, nothing was sent.
    fn ask_member(
        &self,
        link: &Link,
        ticket: u64,
        request: ProxyMessage,
        timeout_us: u64,
    ) -> Result<tokio::task::JoinHandle<Option<ProxyMessage>>, RequestError> {
        let pending = self.inner.proxy.pending.clone();
        let refusal = |why| RequestError::overloaded(format!("cannot forward to {}: {why}", link.peer().name()));
        let (reply, answer) = oneshot::channel();
        match &mut *lock(&pending) {
            all if all.len() >= self.requests_max() => {
                return Err(refusal(format!("{} requests are in flight", all.len())));
            }
            all => drop(all.insert(ticket, reply)),
        }
        if let Err(error) = send(link, ticket, request) {
            lock(&pending).remove(&ticket);
            return Err(refusal(error.to_string()));
        }
        Ok(self.inner.proxy.runtime.spawn(async move {
            let answer = tokio::time::timeout(Duration::from_millis(timeout_us / 1_000 + 2 * SKEW_MS), answer).await;
            lock(&pending).remove(&ticket);
            answer.ok()?.ok()
        }))
    }

    /// Handles a leaving node's request, or a member's reply.
    pub(super) fn receive_proxied(&self, from: NodeId, ticket: u64, message: ProxyMessage) {
        match (message, self.inner.shared.peers.control_link(from)) {
            (ProxyMessage::Request { request, terms, deadline_ms }, Some(link)) => {
                self.run_proxied((from, link, ticket), request, terms, deadline_ms);
            }
            (ProxyMessage::Scan(scan), Some(link)) => {
                let (handle, refusal) = (self.clone(), self.proxy_refusal(from, &link));
                self.inner.proxy.runtime.spawn(async move {
                    let page = if let Some(error) = refusal { Err(error) } else { handle.scan(scan).await };
                    send(&link, ticket, ProxyMessage::Page(page))
                });
            }
            (ProxyMessage::Request { .. } | ProxyMessage::Scan(_), None) => {}
            (ProxyMessage::Cancel, _) => {
                lock(&self.inner.proxy.wanted).remove(&ticket);
                self.left();
            }
            (reply, _) => {
                if let Some(waiting) = lock(&self.inner.proxy.pending).remove(&ticket) {
                    let _ = waiting.send(reply);
                }
            }
        }
    }

    fn run_proxied(
        &self,
        (from, link, ticket): (NodeId, Link, u64),
        mut request: Request,
        terms: Option<Box<Terms>>,
        deadline_ms: u64,
    ) {
        let left_us = deadline_ms.saturating_sub(clock::wall_ms()).saturating_mul(1_000);
        let delay_us = request.timeout_us.saturating_sub(left_us);
        let refusal = self.proxy_refusal(from, &link).or_else(|| self.deduct_transit(&mut request, delay_us));
        let (until_us, wanted) = (clock::mono_us().saturating_add(left_us), self.inner.proxy.wanted.clone());
        lock(&wanted).insert(ticket);
        let reply = Box::new(ProxyReply { link, ticket, until_us, wanted, proof: None });
        match refusal {
            Some(error) => reply.answer(self.refused(error)),
            None => self.enter_with(request, terms.and_then(|terms| terms.unless_default()), reply, true),
        }
    }

    /// Refuses the requests of a node that was evicted or never was a member, and of one that does not read its replies.
    fn proxy_refusal(&self, from: NodeId, link: &Link) -> Option<RequestError> {
        if self.view().is_active(from) || lock(&self.inner.proxy.departures).contains(from) {
            return self.slow_reader_error(link);
        }
        Some(RequestError::OutOfService { node: link.peer().name().into(), why: NOT_IN_LAYOUT.into() })
    }
}
