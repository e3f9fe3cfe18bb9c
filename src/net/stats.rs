//! Counters of an endpoint since it was bound. Network tasks update them and status reports read them.

use std::sync::atomic::{AtomicU64, Ordering};

/// Defines [`NetStats`] and [`NetCounts`] from one list of counters.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)+) => {
        /// Live counters of one endpoint.
        #[derive(Debug, Default)]
        pub struct NetStats { $(pub(super) $name: AtomicU64),+ }

        /// A snapshot of an endpoint's counters.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct NetCounts { $($(#[$doc])* pub $name: u64),+ }

        impl NetStats {
            pub fn counts(&self) -> NetCounts {
                NetCounts { $($name: self.$name.load(Ordering::Relaxed)),+ }
            }
        }
    };
}

counters! {
    links_dialled,
    links_accepted,
    /// Links that have ended. The number of open links is dialled + accepted - closed.
    links_closed,
    dials_failed,
    /// Incoming handshakes that failed, for example through foreign certificates, port scans or timeouts.
    handshakes_failed,
    /// Incoming handshakes refused because too many were in progress.
    handshakes_refused,
    /// Links closed because of a malformed frame.
    bad_frames,
    frames_sent,
    bytes_sent,
    frames_received,
    bytes_received,
    /// Outgoing frames refused because a link's send queue was full.
    queue_full,
}

pub(super) fn add(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}
