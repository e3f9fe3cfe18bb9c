//! Limits the rate of password guesses.
//!
//! A *source* is a pair of a client address and a user. Its guesses are checked one at a time, in order of arrival,
//! and each failure delays the next check. Parallel connections therefore guess no faster than one. No account is ever
//! locked, and other addresses and other users are not delayed.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::lock;
use crate::data::acl::password::Secret;

/// The pause after a source's first failure. It doubles with each further one, up to the maximum.
const PAUSE_FIRST_US: u64 = 25_000;
const PAUSE_MAX_US: u64 = 200_000;
/// The time without a failure after which a source's failures are forgotten.
const FORGET_US: u64 = 60_000_000;
/// Once this many sources (address and user pairs) are tracked, all new addresses share one source per user.
const SOURCES_MAX: usize = 10_000;
/// The shortest interval between two removals of idle sources.
const SWEEP_INTERVAL_US: u64 = 1_000_000;
/// The number of refused passwords that a source remembers.
const REFUSED_MAX: usize = 4;

/// The recent failures of a source.
#[derive(Clone, Copy, Default)]
pub(super) struct Failures {
    count: u32,
    last_us: u64,
}

impl Failures {
    fn pause_us(&self) -> u64 {
        self.count.checked_sub(1).map_or(0, |doublings| (PAUSE_FIRST_US << doublings.min(16)).min(PAUSE_MAX_US))
    }

    fn is_forgotten(&self, now_us: u64) -> bool {
        self.count == 0 || now_us.saturating_sub(self.last_us) >= FORGET_US
    }
}

/// The logins of one user from one address.
#[derive(Default)]
pub(super) struct Source {
    turn: tokio::sync::Mutex<()>,
    failures: Mutex<Failures>,
    refused: Mutex<VecDeque<Secret>>,
}

impl Source {
    /// Waits until all earlier guesses have been checked.
    pub(super) async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// Returns the pause that the latest failure has caused.
    pub(super) fn pause(&self) -> Duration {
        Duration::from_micros(lock(&self.failures).pause_us())
    }

    /// Returns the time until the next guess may be checked.
    pub(super) fn wait(&self, now_us: u64) -> Duration {
        let failures = *lock(&self.failures);
        Duration::from_micros((failures.last_us + failures.pause_us()).saturating_sub(now_us))
    }

    /// Returns true if this password was among the latest that failed.
    pub(super) fn has_refused(&self, secret: &Secret) -> bool {
        secret.is_among(lock(&self.refused).make_contiguous())
    }

    /// Counts a guess as failed before it is checked. Returns the earlier state for [`Source::end_guess`] to restore.
    pub(super) fn begin_guess(&self, now_us: u64) -> Failures {
        let mut failures = lock(&self.failures);
        let count = if failures.is_forgotten(now_us) { 1 } else { failures.count.saturating_add(1) };
        std::mem::replace(&mut *failures, Failures { count, last_us: now_us })
    }

    /// Records the result of a guess. A success does not clear earlier failures, which may be another client's.
    pub(super) fn end_guess(&self, before: Failures, secret: Secret, is_right: bool) {
        if is_right {
            *lock(&self.failures) = before;
        } else {
            let mut refused = lock(&self.refused);
            refused.truncate(REFUSED_MAX - 1);
            refused.push_front(secret);
        }
    }
}

#[derive(Default)]
struct Sources {
    by_key: HashMap<(Option<IpAddr>, String), Arc<Source>>,
    next_sweep_us: u64,
}

/// The sources that have recent failures or logins in flight.
#[derive(Default)]
pub(super) struct Throttle(Mutex<Sources>);

impl Throttle {
    /// Returns the throttle state for `user` at `address`. Pass "" for an unknown user, so that the table stays small.
    pub(super) fn source(&self, address: Option<SocketAddr>, user: &str, now_us: u64) -> Arc<Source> {
        let mut sources = lock(&self.0);
        if now_us >= sources.next_sweep_us {
            sources.next_sweep_us = now_us + SWEEP_INTERVAL_US;
            sources
                .by_key
                .retain(|_, source| Arc::strong_count(source) > 1 || !lock(&source.failures).is_forgotten(now_us));
        }
        let mut key = (address.map(|address| network(address.ip())), user.to_owned());
        if sources.by_key.len() >= SOURCES_MAX && !sources.by_key.contains_key(&key) {
            key.0 = None;
        }
        sources.by_key.entry(key).or_default().clone()
    }
}

/// Returns an IPv4 address, or the /64 network of an IPv6 address, because one machine can use all of that network.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail(source: &Source, now_us: u64) {
        source.end_guess(source.begin_guess(now_us), Secret::of(&now_us.to_be_bytes()), false);
    }

    #[test]
    fn the_pause_doubles_survives_a_success_and_is_forgotten() {
        let source = Source::default();
        let pauses_ms = [0, 1, 2, 3, 4].map(|now_us| {
            fail(&source, now_us);
            source.wait(now_us).as_millis()
        });
        assert_eq!(pauses_ms, [25, 50, 100, 200, 200]);
        source.end_guess(source.begin_guess(1_000_000), Secret::of(b"right"), true);
        assert_eq!((source.wait(1_000_000), source.pause().as_millis()), (Duration::ZERO, 200));
        fail(&source, 4 + FORGET_US);
        assert_eq!(source.pause().as_millis(), 25);
    }

    #[test]
    fn sources_are_separate_bounded_and_removed_when_idle() {
        let throttle = Throttle::default();
        let source = |address: &str, user| throttle.source(address.parse().ok(), user, 0);
        fail(&source("[2001:db8::1]:1", "ada"), 0);
        assert!(!source("[2001:db8::2]:2", "ada").pause().is_zero(), "the same network");
        assert!(source("[2001:db8:1::1]:1", "ada").pause().is_zero());
        assert!(source("[2001:db8::1]:1", "bob").pause().is_zero());
        for number in 0..2 * SOURCES_MAX as u32 {
            fail(&throttle.source(Some((number.to_be_bytes(), 1).into()), "ada", 0), 0);
        }
        assert_eq!(lock(&throttle.0).by_key.len(), SOURCES_MAX + 1);
        throttle.source(None, "bob", FORGET_US);
        assert_eq!(lock(&throttle.0).by_key.len(), 1);
    }
}
