//! Sends frames to one member: chooses the link, applies the circuit breaker and counts the traffic.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, RwLock};

use bytes::Bytes;
use tokio::sync::Notify;

use super::loss::LossWindow;
use super::progress::Progress;
use super::search::Search;
use super::silence::Silence;
use crate::data::id::NodeId;
use crate::host::breaker::{Breaker, Circuit};
use crate::host::clock;
use crate::host::locks::lock;
use crate::net::link::{self, CloseCode, Link, Route};
use crate::wire::frame::FrameError;

/// A member to which a link is maintained.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerMember {
    pub id: NodeId,
    /// The name in the member's certificate.
    pub name: String,
    /// `host:port`.
    pub addr: String,
}

/// Why a frame was not queued. No part of the frame is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SendError {
    #[error("no such member")]
    NotMember,
    #[error("not connected to this member")]
    NotConnected,
    #[error("this member has stopped reading; its circuit breaker is open")]
    CircuitOpen,
    #[error("the send queue to this member is full")]
    Full,
    #[error("cannot be sent: {0}")]
    Unframeable(#[from] FrameError),
    #[error("a datagram of {len} bytes, but the link carries at most {max}")]
    DatagramTooLarge { len: usize, max: usize },
}

/// The link state and traffic counters of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerReport {
    pub id: NodeId,
    pub name: String,
    pub addr: String,
    pub connected: bool,
    pub circuit: Circuit,
    /// Frames queued for sending; `sent_bytes` is their total size.
    pub sent_frames: u64,
    pub sent_bytes: u64,
    pub dropped: Dropped,
    /// The number of links established after the first.
    pub reconnects: u64,
    pub dials_failed: u64,
    pub round_trip_us: u64,
    /// Why the last dial failed or the last link closed. Empty while the link is healthy.
    pub trouble: String,
}

/// Counts of frames and datagrams that were not queued, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dropped {
    pub not_connected: u64,
    pub circuit_open: u64,
    pub full: u64,
    pub unframeable: u64,
}

/// One member, with its links, circuit breaker and counters.
pub(super) struct Peer {
    pub member: PeerMember,
    /// True if this node's ID is smaller than the peer's.
    pub dials_first: bool,
    pub links: Mutex<Links>,
    /// The link used for sending, copied from `links`. It has a separate lock, because every send reads it.
    current: RwLock<Option<Link>>,
    /// The state last reported to `Inbound`: `None` for down, or the value of `Links::ended` when reported up.
    pub reported: Mutex<Option<u64>>,
    /// True if the breaker must be consulted before sending.
    troubled: AtomicBool,
    pub breaker: Mutex<Breaker>,
    /// The time since which the send queue has been full, or 0 if it is not full.
    full_since_us: AtomicU64,
    /// Wakes the peer's dialling task.
    pub wake: Notify,
    /// True if the next dial should skip its backoff.
    pub kicked: AtomicBool,
    pub removed: AtomicBool,
    sent_frames: AtomicU64,
    sent_bytes: AtomicU64,
    not_connected: AtomicU64,
    circuit_open: AtomicU64,
    full: AtomicU64,
    unframeable: AtomicU64,
    pub ups: AtomicU64,
    pub dials_failed: AtomicU64,
    pub trouble: Mutex<String>,
    pub loss: Mutex<LossWindow>,
    pub search: Mutex<Search>,
}

/// The links to one member.
#[derive(Default)]
pub(super) struct Links {
    pub dialled: Option<Link>,
    pub dialled_us: u64,
    pub accepted: Option<Link>,
    /// The number of links that closed while they were in use for sending.
    pub ended: u64,
    /// Detects when the member stops answering on the link that is in use for sending.
    silence: Silence,
    progress: Progress,
}

impl Peer {
    pub fn new(member: PeerMember, me: NodeId, breaker: Breaker) -> Self {
        Self {
            dials_first: me < member.id,
            member,
            links: Mutex::default(),
            current: RwLock::default(),
            reported: Mutex::default(),
            troubled: AtomicBool::new(false),
            breaker: Mutex::new(breaker),
            full_since_us: AtomicU64::new(0),
            wake: Notify::new(),
            kicked: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            sent_frames: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            not_connected: AtomicU64::new(0),
            circuit_open: AtomicU64::new(0),
            full: AtomicU64::new(0),
            unframeable: AtomicU64::new(0),
            ups: AtomicU64::new(0),
            dials_failed: AtomicU64::new(0),
            trouble: Mutex::default(),
            loss: Mutex::default(),
            search: Mutex::default(),
        }
    }

    pub fn send_all(&self, route: Route, frames: &[Bytes], stalled_ms: u64) -> (usize, Result<(), SendError>) {
        let current = self.current.read().expect("no code panics under the lock");
        let Some(link) = current.as_ref() else {
            count(&self.not_connected, frames.len() as u64);
            return (0, Err(SendError::NotConnected));
        };
        let troubled = self.troubled.load(Ordering::Relaxed);
        if troubled && !lock(&self.breaker).admit(clock::mono_us()) {
            count(&self.circuit_open, frames.len() as u64);
            return (0, Err(SendError::CircuitOpen));
        }
        let (taken, outcome) = link.send_all_on(route, frames);
        drop(current);
        if taken > 0 {
            count(&self.sent_frames, taken as u64);
            count(&self.sent_bytes, frames[..taken].iter().map(|frame| frame.len() as u64).sum());
        }
        match outcome {
            Ok(()) => {
                if troubled {
                    self.close_circuit();
                }
                (taken, Ok(()))
            }
            Err(error) => {
                if error == link::SendError::Full {
                    self.stalled(taken > 0, stalled_ms);
                }
                (taken, Err(self.refused(error, (frames.len() - taken) as u64)))
            }
        }
    }

    pub fn send_datagram(&self, datagram: Bytes) -> Result<(), SendError> {
        let sent = self.current().map_or(Err(link::SendError::Closed), |link| link.send_datagram(datagram));
        sent.map_err(|error| self.refused(error, 1))
    }

    /// Records that the send queue is full. A brief burst is harmless; a queue that stays full counts as a breaker
    /// failure.
    fn stalled(&self, took_some: bool, stalled_ms: u64) {
        let now_us = clock::mono_us().max(1);
        let since_us = self.full_since_us.load(Ordering::Relaxed);
        self.troubled.store(true, Ordering::Relaxed);
        if took_some || since_us == 0 {
            self.full_since_us.store(now_us, Ordering::Relaxed);
            return;
        }
        let mut breaker = lock(&self.breaker);
        // The trial of a half-open circuit fails immediately.
        if breaker.circuit() == Circuit::HalfOpen || now_us.saturating_sub(since_us) >= stalled_ms * 1000 {
            self.full_since_us.store(now_us, Ordering::Relaxed);
            breaker.fail(now_us, clock::random_u64());
        }
    }

    /// Closes the peer's circuit and clears its failure state.
    pub fn close_circuit(&self) {
        self.full_since_us.store(0, Ordering::Relaxed);
        let mut breaker = lock(&self.breaker);
        breaker.succeed();
        self.troubled.store(false, Ordering::Relaxed);
    }

    fn refused(&self, error: link::SendError, frames: u64) -> SendError {
        let (counter, error) = match error {
            link::SendError::Full => (&self.full, SendError::Full),
            link::SendError::Closed => (&self.not_connected, SendError::NotConnected),
            link::SendError::Unframeable(error) => (&self.unframeable, SendError::Unframeable(error)),
            link::SendError::DatagramTooLarge { len, max } => {
                (&self.unframeable, SendError::DatagramTooLarge { len, max })
            }
        };
        count(counter, frames);
        error
    }

    pub fn current(&self) -> Option<Link> {
        self.current.read().expect("no code panics under the lock").clone()
    }

    /// Selects the link for sending. Both ends prefer the one dialled by the node with the smaller ID.
    pub fn choose(&self, links: &mut Links) {
        let (first, second) = match self.dials_first {
            true => (&links.dialled, &links.accepted),
            false => (&links.accepted, &links.dialled),
        };
        let chosen = first.as_ref().or(second.as_ref()).cloned();
        let mut current = self.current.write().expect("no code panics under the lock");
        // A link that was only superseded stays open and delivers its frames, so it does not count as ended.
        if current.is_some() && *current != links.dialled && *current != links.accepted {
            links.ended += 1;
        }
        if *current != chosen {
            links.silence = Silence::default();
        }
        *current = chosen;
    }

    /// Updates the measurement of packet loss from the current link, or discards it if there is no link. If that link is
    /// dead, closes the spare one too, which has the same path.
    pub fn sample_link(&self, now_us: u64) {
        let mut links = lock(&self.links);
        let Some(path) = self.current().map(|link| link.path()) else {
            *lock(&self.loss) = LossWindow::default();
            return;
        };
        lock(&self.loss).sample(now_us, path.packets_sent, path.packets_lost);
        if links.silence.sample(path) {
            let both = links.dialled.iter().chain(&links.accepted);
            both.for_each(|link| link.close(CloseCode::Done, "timed out: the packets on the link got no answer"));
        }
    }

    /// Returns true if the current link has advanced a backlog since the last call.
    pub fn sample_progress(&self) -> bool {
        self.current().map(|link| link.flow()).is_some_and(|flow| lock(&self.links).progress.sample(flow))
    }

    pub fn report(&self) -> PeerReport {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let current = self.current();
        PeerReport {
            id: self.member.id,
            name: self.member.name.clone(),
            addr: self.member.addr.clone(),
            connected: current.is_some(),
            circuit: lock(&self.breaker).circuit(),
            sent_frames: read(&self.sent_frames),
            sent_bytes: read(&self.sent_bytes),
            dropped: Dropped {
                not_connected: read(&self.not_connected),
                circuit_open: read(&self.circuit_open),
                full: read(&self.full),
                unframeable: read(&self.unframeable),
            },
            reconnects: read(&self.ups).saturating_sub(1),
            dials_failed: read(&self.dials_failed),
            round_trip_us: current.map_or(0, |link| link.path().round_trip_us),
            trouble: lock(&self.trouble).clone(),
        }
    }
}

impl Links {
    /// Removes `link` if it is one of the registered links.
    pub fn remove(&mut self, link: &Link) {
        let place = if link.dialled() { &mut self.dialled } else { &mut self.accepted };
        if place.as_ref() == Some(link) {
            *place = None;
        }
    }
}

/// Compares two addresses, either of which may be an IPv4 address in the form that an IPv6 socket reports.
pub(super) fn is_same_address(one: SocketAddr, other: SocketAddr) -> bool {
    (one.ip().to_canonical(), one.port()) == (other.ip().to_canonical(), other.port())
}

pub(super) fn count(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}
