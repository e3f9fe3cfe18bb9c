//! The last increments that each peer has forwarded, kept for an outage of any length.
//!
//! For example, n1 counts an increment for n4, and a partition loses the reply. n4 repeats the increment as a hint, which
//! arrives an hour later. The logs and the cache of recent IDs have dropped the first attempt by then. But n4 has forwarded
//! nothing since, so n1 still finds that attempt here, and the increment counts once.

use std::collections::BTreeMap;

use crate::data::id::{Dot, NodeId, OpId, Partition};

/// A shard keeps this many of a peer's latest increments, and as many from before the peer's last pause.
const INCREMENTS_MAX: usize = 1_024;
/// A peer that has forwarded no increment for this long may have been cut off.
const PAUSE_US: u64 = 1_000_000;

#[derive(Default)]
pub(crate) struct ForwardedTallies {
    senders: BTreeMap<NodeId, Sender>,
}

#[derive(Default)]
struct Sender {
    latest: Increments,
    /// The traffic after an outage must not evict these before their retries have arrived.
    before_pause: Increments,
    last_us: u64,
}

/// The dot that has added each increment to a tally. Operation IDs sort by their time.
type Increments = BTreeMap<(OpId, Partition), Dot>;

fn keep(increments: &mut Increments, id: (OpId, Partition), dot: Dot) {
    increments.entry(id).or_insert(dot);
    if increments.len() > INCREMENTS_MAX {
        increments.pop_first();
    }
}

impl ForwardedTallies {
    pub fn record(&mut self, from: NodeId, id: (OpId, Partition), dot: Dot, now_us: u64) {
        let sender = self.senders.entry(from).or_default();
        if now_us.saturating_sub(sender.last_us) >= PAUSE_US {
            for (id, dot) in std::mem::take(&mut sender.latest) {
                keep(&mut sender.before_pause, id, dot);
            }
        }
        sender.last_us = now_us;
        keep(&mut sender.latest, id, dot);
    }

    pub fn find(&self, id: (OpId, Partition)) -> Option<Dot> {
        self.senders
            .values()
            .find_map(|sender| sender.before_pause.get(&id).or_else(|| sender.latest.get(&id)))
            .copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Incarnation;

    #[test]
    fn the_increments_before_a_pause_outlast_the_traffic_after_it() {
        let id = |number: u64| (OpId::new(number, [0; 10]), Partition(0));
        let mut tallies = ForwardedTallies::default();
        for counter in 0..6_000 {
            let dot = Dot { incarnation: Incarnation(1), counter };
            tallies.record(NodeId(1), id(counter), dot, counter / 3_000 * PAUSE_US);
        }
        let found = [0, 2_999, 3_000, 5_999].map(|number| tallies.find(id(number)).map(|dot| dot.counter));
        assert_eq!(found, [None, Some(2_999), None, Some(5_999)]);
    }
}
