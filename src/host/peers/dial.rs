//! Dials a member whenever there is no link to it, and backs off after failures.
//!
//! Dials take turns. If 64 nodes on a busy machine all dialled each other at once, most handshakes would time out after they
//! had used the CPU, and their repetitions would keep the machine busy.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Inner;
use super::peer::{Peer, count};
use crate::host::clock;
use crate::host::locks::lock;
use crate::net::endpoint::NetError;
use crate::net::tls::TlsError;

/// A link that lasted this long resets the redial backoff.
const STABLE_LINK_US: u64 = 1_000_000;
/// The number of dials of one queue that have a turn at once.
const TURNS: usize = 2;
/// A dial gives up its turn after this time and goes on, so that members that are down delay the others only a little.
const TURN: Duration = Duration::from_millis(250);

/// The queues of the dials. A link that has just broken does not wait behind the members that keep failing.
pub(super) struct Turns {
    first: Semaphore,
    repeated: Semaphore,
}

impl Default for Turns {
    fn default() -> Self {
        Self { first: Semaphore::new(TURNS), repeated: Semaphore::new(TURNS) }
    }
}

/// Dials one peer whenever it has no link. Ends when the peer is removed or `Peers` is dropped.
pub(super) async fn maintain_link(inner: Weak<Inner>, peer: Arc<Peer>) {
    let mut wait_ms = 0;
    let mut short_lived = 0;
    while !peer.removed.load(Ordering::Relaxed) {
        if peer.current().is_some() {
            let since_us = clock::mono_us();
            while peer.current().is_some() && !peer.removed.load(Ordering::Relaxed) {
                peer.wake.notified().await;
            }
            let Some(peers) = inner.upgrade() else { return };
            // A link that breaks immediately is likely to break again, so back off as after a failed dial.
            let lived = clock::mono_us().saturating_sub(since_us) >= STABLE_LINK_US;
            short_lived = if lived { 0 } else { short_lived + 1 };
            wait_ms = if lived { 0 } else { peers.options.backoff.wait_ms(short_lived, clock::random_u64()) };
            continue;
        }
        let Some(peers) = inner.upgrade() else { return };
        let is_sought = lock(&peer.search).interval.is_some();
        let courtesy_ms = if peer.dials_first || is_sought { 0 } else { peers.options.courtesy_ms };
        let turns = peers.dial_turns.clone();
        drop(peers);
        // A kick ends the wait early. An incoming link is noticed after the wait.
        let kicked = async {
            while !peer.kicked.load(Ordering::Relaxed) && !peer.removed.load(Ordering::Relaxed) {
                peer.wake.notified().await;
            }
        };
        let _ = timeout(Duration::from_millis(wait_ms + courtesy_ms), kicked).await;
        let is_first = wait_ms == 0 || peer.kicked.load(Ordering::Relaxed);
        let turn = if is_first { &turns.first } else { &turns.repeated }.acquire().await;
        let Some(peers) = inner.upgrade() else { return };
        if peer.current().is_none() && !peer.removed.load(Ordering::Relaxed) {
            peer.kicked.store(false, Ordering::Relaxed);
            let mut dialling = pin!(dial(&peers, &peer));
            let early = timeout(TURN, &mut dialling).await;
            drop(turn);
            wait_ms = match early {
                Ok(wait_ms) => wait_ms,
                Err(_) => dialling.await,
            };
        }
    }
}

/// Dials once and returns the wait in milliseconds before the next attempt.
async fn dial(peers: &Arc<Inner>, peer: &Peer) -> u64 {
    // The backoff has already elapsed; this call only marks the dial as the breaker's trial.
    let _ = lock(&peer.breaker).admit(clock::mono_us());
    let repeat = lock(&peer.search).interval;
    match peers.endpoint.dial_expecting(&peer.member.addr, Some(peer.member.name.as_str()), repeat, peers.clone()).await
    {
        Ok(link) => {
            peers.join(peer, link);
            0
        }
        Err(error) => {
            if matches!(error, NetError::Tls(TlsError::OtherLayout { .. })) {
                peers.note_other_layout(peer);
            }
            let text = error.to_string();
            count(&peer.dials_failed, 1);
            let mut trouble = lock(&peer.trouble);
            if *trouble != text {
                match error {
                    // The peer is reachable, but the error persists until an operator changes a setting.
                    NetError::Tls(_) => tracing::error!(peer = peer.member.name, "no link: {text}"),
                    _ => tracing::info!(peer = peer.member.name, "{text}"),
                }
                *trouble = text;
            }
            drop(trouble);
            let random = clock::random_u64();
            let mut breaker = lock(&peer.breaker);
            breaker.fail(clock::mono_us(), random);
            let goes_on = repeat.is_some() && matches!(error, NetError::Silent { .. });
            if goes_on { 0 } else { peers.options.backoff.wait_ms(breaker.failures(), random) }
        }
    }
}
