//! The facts about one HTTP connection that its requests need.

use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::request::Parts;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::slots::Activity;
use crate::host::clock;
use crate::host::stall_detector::Absence;

/// How long a client's FIN can trail its last data after a partition: one round trip plus a delayed ACK.
const FIN_DELAY_MAX: Duration = Duration::from_millis(100);
/// An outage shorter than this is treated as a brief stall in which the network lost no packets.
const PARTITION_MIN_US: u64 = 1_000_000;
/// Time after an outage within which the node has accepted every connection that was opened during the outage.
const BACKLOG_DRAINED_US: u64 = 100_000;

pub(super) struct Connection {
    pub peer: SocketAddr,
    pub is_tls: bool,
    pub activity: Arc<Activity>,
    /// The socket's descriptor. It is valid during a request: the connection's task owns both socket and request.
    socket: RawFd,
    accepted_us: u64,
    /// The start time of the latest node outage for which this connection has already waited for the client's FIN.
    waited_for_us: Mutex<u64>,
    /// The monotonic time of the latest write that found no outage, or 0.
    wrote_us: AtomicU64,
    api_slot: OnceLock<OwnedSemaphorePermit>,
}

impl Connection {
    pub fn new(stream: &TcpStream, peer: SocketAddr, activity: Arc<Activity>) -> Self {
        let (socket, accepted_us) = (stream.as_raw_fd(), clock::mono_us());
        Self {
            peer,
            is_tls: false,
            activity,
            socket,
            accepted_us,
            waited_for_us: Mutex::new(0),
            wrote_us: AtomicU64::new(0),
            api_slot: OnceLock::new(),
        }
    }

    /// Returns the connection on which a request arrived.
    pub fn of(head: &Parts) -> Arc<Self> {
        head.extensions.get::<Arc<Self>>().cloned().expect("the listener adds the connection to every request")
    }

    /// Reserves one of `slots` for this connection's lifetime. Returns false if it holds no slot yet and none is free.
    pub fn take_api_slot(&self, slots: &Arc<Semaphore>) -> bool {
        let has_slot = self.api_slot.get().is_some()
            || slots.clone().try_acquire_owned().is_ok_and(|slot| self.api_slot.set(slot).is_ok());
        if has_slot {
            self.activity.record_api_use();
        }
        has_slot
    }

    /// Returns the time since the connection was accepted.
    pub fn age(&self) -> Duration {
        Duration::from_micros(clock::mono_us().saturating_sub(self.accepted_us))
    }

    /// Returns true if the client closed the connection during or soon after `outage`.
    ///
    /// That client may have retried on another node and written again; executing its old request now would overwrite
    /// the newer write. A client that is still connected is delayed by at most [`FIN_DELAY_MAX`], once per outage.
    pub async fn was_abandoned(&self, outage: Option<Absence>) -> bool {
        let Some(outage) = outage else {
            self.wrote_us.store(clock::mono_us(), Ordering::Relaxed);
            return false;
        };
        let wrote_us = self.wrote_us.load(Ordering::Relaxed);
        let was_spared = wrote_us > 0 && outage.spared_client(clock::mono_us().saturating_sub(wrote_us));
        let age_us = clock::mono_us().saturating_sub(self.accepted_us);
        let may_be_late = outage.over_us < age_us + BACKLOG_DRAINED_US && !was_spared;
        // The lock makes every write of a batch wait, not only the first.
        let mut waited_for_us = self.waited_for_us.lock().await;
        if may_be_late && outage.lasted_us >= PARTITION_MIN_US && *waited_for_us != outage.since_us {
            // After a partition the retransmitted data arrives first, and the FIN only once that data is acknowledged.
            tokio::time::sleep(FIN_DELAY_MAX).await;
            *waited_for_us = outage.since_us;
        }
        self.is_closed_by_peer()
    }

    /// Polls the socket directly, because hyper does not notice the end of a stream while it buffers another request.
    fn is_closed_by_peer(&self) -> bool {
        let mut socket = libc::pollfd { fd: self.socket, events: libc::POLLRDHUP, revents: 0 };
        // SAFETY: the pointer is to one live `pollfd`, and a timeout of 0 never blocks.
        unsafe { libc::poll(&mut socket, 1, 0) > 0 }
    }
}
