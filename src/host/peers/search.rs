//! Restores the links of a node that has no quorum.
//!
//! After a partition, QUIC may send nothing on an old link until a timer fires that has doubled with every loss, and then
//! delivers a backlog that nobody awaits. A node without a quorum therefore closes its silent links and dials without pause.

use std::time::Duration;

use super::Peers;
use crate::data::id::NodeId;
use crate::host::locks::lock;
use crate::net::link::{CloseCode, PathCounts};
use crate::node::membership::TICK_US;

/// The search for a member begins after this many ticks without a packet from it. A stall of this process counts as one.
const QUIET_TICKS: u32 = 10;
/// The most handshakes that a node begins per tick. With more missing members, it dials each less often.
const DIALS_PER_TICK: usize = 4;

#[derive(Default)]
pub(super) struct Search {
    /// The counters of the latest link.
    path: PathCounts,
    quiet_ticks: u32,
    /// The interval between handshakes, while the search lasts.
    pub interval: Option<Duration>,
}

impl Search {
    /// Takes the counters of the link to one of `missing` members, and returns true if the search begins.
    fn tick(&mut self, path: Option<PathCounts>, missing: usize) -> bool {
        let path = path.unwrap_or(self.path);
        let is_quiet = std::mem::replace(&mut self.path, path).packets_received == path.packets_received;
        self.quiet_ticks = if is_quiet { self.quiet_ticks.saturating_add(1) } else { 0 };
        let interval_us = TICK_US * missing.div_ceil(DIALS_PER_TICK) as u64 + 2 * path.round_trip_us;
        self.interval = (self.quiet_ticks >= QUIET_TICKS).then_some(Duration::from_micros(interval_us));
        self.quiet_ticks == QUIET_TICKS
    }
}

impl Peers {
    /// Searches for the `missing` members, and for no others. Call it every [`TICK_US`], and send each of them a datagram.
    pub(in crate::host) fn search(&self, missing: &[NodeId]) {
        let peers: Vec<_> = self.0.peers.read().expect("no code panics under the lock").values().cloned().collect();
        for peer in peers {
            if !missing.contains(&peer.member.id) {
                *lock(&peer.search) = Search::default();
                continue;
            }
            let path = peer.current().map(|link| link.path());
            if lock(&peer.search).tick(path, missing.len()) {
                self.kick(peer.member.id);
                let links = lock(&peer.links);
                let both = links.dialled.iter().chain(&links.accepted);
                both.for_each(|link| link.close(CloseCode::Done, "timed out: no answer while the quorum is lost"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_lasts_from_a_second_of_silence_to_the_next_packet() {
        let path =
            |packets_received| Some(PathCounts { packets_received, round_trip_us: 500, ..PathCounts::default() });
        let mut search = Search::default();
        assert!((1..50).all(|packets| !search.tick(path(packets), 2)));
        assert_eq!((1..50).find(|_| search.tick(path(49), 2)), Some(QUIET_TICKS));
        assert_eq!(search.interval, Some(Duration::from_millis(101)));
        assert!(!search.tick(None, 8) && search.interval == Some(Duration::from_millis(201)));
        assert!(!search.tick(path(3), 2) && search.interval.is_none());
    }
}
