//! `WAIT`: waits until enough owners have a connection's writes, if too few had acknowledged them at reply time.
//!
//! A coordinator forgets a write once it has replied, so `WAIT` compares causal contexts instead. If the owners that
//! answer include one that acknowledged a write, the join of their contexts contains the write. Every owner whose
//! context covers that join has applied it. The join also contains other clients' earlier writes to the partition, so
//! the count can be too low, but never too high.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;

use crate::data::collect::CollectTree;
use crate::data::consistency::Receipt;
use crate::data::context::Context;
use crate::data::id::{NodeId, Partition};
use crate::host::handle::Handle;
use crate::host::reply::HungUp;
use crate::host::runtime;
use crate::ring::slot;

/// The most written slots that are tracked per connection. If it writes to more, `WAIT` checks every partition.
const SLOTS_MAX: usize = 256;
/// The longest time that a `WAIT` blocks, even with a timeout of 0 (unlimited in Redis).
const WAIT_MAX: Duration = Duration::from_secs(600);
/// The pause between two rounds of asking the owners doubles from `FIRST_PAUSE` up to `PAUSE_MAX`.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The writes of one connection that the next `WAIT` covers: those since the previous `WAIT`. If there are none, it
/// covers the same writes as the previous `WAIT`.
#[derive(Clone, Default)]
pub(super) struct RecentWrites {
    /// The written slots, sorted. Empty if any slot may have been written.
    slots: Vec<u16>,
    /// The lowest number of owner acknowledgements among these writes; `None` before the connection's first write.
    owners_min: Option<usize>,
    is_reported: bool,
}

impl RecentWrites {
    /// Records a write. `slot` is `None` if it may have covered several slots.
    pub fn note(&mut self, slot: Option<u16>, receipt: &Receipt) {
        if receipt.acks.is_empty() {
            return;
        }
        let before = self.owners_min.filter(|_| !self.is_reported);
        if before.is_none() {
            self.slots.clear();
        }
        match slot.map(|slot| (slot, self.slots.binary_search(&slot))) {
            Some((_, Ok(_))) => {}
            Some((slot, Err(at))) if before.is_none() || (1..SLOTS_MAX).contains(&self.slots.len()) => {
                self.slots.insert(at, slot);
            }
            _ => self.slots.clear(),
        }
        self.owners_min = Some(before.unwrap_or(usize::MAX).min(receipt.owners()));
        self.is_reported = false;
    }

    /// Records that the latest write was serial. Its voters have stored it, but only its leader is known to have applied it.
    pub fn note_serial(&mut self) {
        self.owners_min = self.owners_min.min(Some(1));
    }

    /// Returns the writes that a `WAIT` must cover. They stay recorded until the next write replaces them.
    pub fn report(&mut self) -> Self {
        self.is_reported = true;
        self.clone()
    }
}

/// One `WAIT` command. Redis does not count the master, so `known` and `wanted` are the number of copies minus one.
pub(super) struct Wait {
    pub writes: RecentWrites,
    /// The number of replicas that are known to have all the writes.
    pub known: usize,
    pub wanted: usize,
    /// The client's timeout, capped at [`WAIT_MAX`] when the command runs. Zero means [`WAIT_MAX`].
    pub timeout: Duration,
}

impl Wait {
    /// Waits until the wanted number of replicas or all owners have the writes, the timeout passes, or the client gives
    /// up. Returns the number of replicas. `round_timeout` limits the wait for one owner's answer.
    pub async fn run(mut self, node: &Handle, round_timeout: Duration, hung_up: &HungUp) -> usize {
        let timeout = if self.timeout.is_zero() { WAIT_MAX } else { self.timeout.min(WAIT_MAX) };
        // An owner that is stalled must not use up the whole timeout before the others are counted.
        let rounds = self.poll_owners(node, round_timeout.min(timeout / 2), hung_up);
        // After the timeout, the reply is the best count so far.
        let _ = runtime::timeout(timeout, rounds).await;
        self.known
    }

    async fn poll_owners(&mut self, node: &Handle, round_timeout: Duration, hung_up: &HungUp) {
        let view = node.view();
        let (partitions, owner_count) = (view.layout.partitions, view.owner_count());
        let wanted = self.wanted.min(owner_count.saturating_sub(1));
        if self.known >= wanted {
            return;
        }
        let written: BTreeSet<Partition> = match &self.writes.slots[..] {
            [] => (0..partitions).map(Partition).collect_tree(),
            slots => slots.iter().map(|slot| slot::partition_of_slot(*slot, partitions)).collect_tree(),
        };
        let acknowledged = self.writes.owners_min.unwrap_or(owner_count / 2 + 1);
        let mut open: BTreeMap<Partition, Copies> =
            written.into_iter().map(|at| (at, Copies::default())).collect_tree();
        let (mut pause, mut closed_min) = (FIRST_PAUSE, usize::MAX);
        while !hung_up.has_given_up() {
            for (partition, contexts) in ask_owners(node, &open, round_timeout).await {
                if let Some(copies) = open.get_mut(&partition) {
                    copies.record(&contexts, contexts.len() + acknowledged > owner_count);
                }
            }
            let least = open.values().map(|copies| copies.holders.len()).min().unwrap_or(0);
            self.known = self.known.max(least.min(closed_min).saturating_sub(1));
            if self.known >= wanted {
                return;
            }
            open.retain(|_, copies| {
                let is_open = copies.holders.len() <= wanted;
                closed_min = if is_open { closed_min } else { closed_min.min(copies.holders.len()) };
                is_open
            });
            runtime::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }
}

/// The owners of one partition that are known to have the writes.
#[derive(Default)]
struct Copies {
    /// A causal context that contains the writes, once one is known.
    target: Option<Context>,
    holders: BTreeSet<NodeId>,
}

impl Copies {
    /// Records the causal contexts that owners returned in one round. `includes_writes` is true if each write was
    /// acknowledged by at least one of those owners, so that the join of `contexts` contains all the writes.
    fn record(&mut self, contexts: &[(NodeId, Context)], includes_writes: bool) {
        if self.target.is_none() && includes_writes {
            let target = self.target.insert(Context::default());
            contexts.iter().for_each(|(_, context)| target.join(context));
        }
        if let Some(target) = &self.target {
            self.holders.extend(contexts.iter().filter(|(_, context)| context.covers(target)).map(|(node, _)| *node));
        }
    }
}

/// Fetches the causal contexts of the `open` partitions from their live owners, except owners known to have the writes.
async fn ask_owners(
    node: &Handle,
    open: &BTreeMap<Partition, Copies>,
    timeout: Duration,
) -> BTreeMap<Partition, Vec<(NodeId, Context)>> {
    let view = node.view();
    let mut by_owner: BTreeMap<NodeId, Vec<Partition>> = BTreeMap::new();
    for (partition, copies) in open {
        for owner in view.owners(*partition).filter(|owner| view.is_up(*owner) && !copies.holders.contains(owner)) {
            by_owner.entry(owner).or_default().push(*partition);
        }
    }
    let first_slot = |partition: &Partition| *slot::slots_of(*partition, view.layout.partitions).start();
    let asks: Vec<_> = by_owner
        .iter()
        .map(|(owner, partitions)| node.contexts_at(*owner, partitions.iter().map(first_slot).collect(), timeout))
        .collect();
    let answers = join_all(asks).await;
    let mut found: BTreeMap<Partition, Vec<(NodeId, Context)>> = BTreeMap::new();
    for ((owner, partitions), contexts) in by_owner.into_iter().zip(answers) {
        for (partition, context) in partitions.into_iter().zip(contexts) {
            found.entry(partition).or_default().extend(context.map(|context| (owner, context)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::consistency::Ack;
    use crate::data::id::Incarnation;

    fn acknowledged_by(owners: u64) -> Receipt {
        let ack = |node| Ack { node: NodeId(node), zone: 0, stand_in_for: None, fsynced: false };
        Receipt { acks: (0..owners).map(ack).collect(), ..Receipt::default() }
    }

    fn upto(node: u64, counter: u64) -> (NodeId, Context) {
        let mut context = Context::default();
        context.insert_upto(Incarnation(1), counter);
        (NodeId(node), context)
    }

    #[test]
    fn slots_are_remembered_up_to_a_limit_and_until_the_next_series() {
        let mut writes = RecentWrites::default();
        for (slot, owners) in [(9, 3), (4, 2), (9, 3), (5, 0)] {
            writes.note(Some(slot), &acknowledged_by(owners));
        }
        for _ in 0..2 {
            let reported = writes.report();
            assert_eq!((reported.slots, reported.owners_min), (vec![4, 9], Some(2)));
        }
        writes.note(Some(7), &acknowledged_by(3));
        assert_eq!((writes.slots.clone(), writes.owners_min), (vec![7], Some(3)));
        (0..1_000).for_each(|slot| writes.note(Some(slot), &acknowledged_by(3)));
        assert!(writes.report().slots.is_empty());
        [None, Some(1)].into_iter().for_each(|slot| writes.note(slot, &acknowledged_by(3)));
        assert!(writes.slots.is_empty());
    }

    #[test]
    fn an_owner_counts_once_it_has_everything_that_the_first_full_round_showed() {
        let mut copies = Copies::default();
        copies.record(&[upto(2, 4)], false);
        assert!(copies.holders.is_empty(), "the only answer may come from an owner that lacks the write");
        copies.record(&[upto(1, 5), upto(2, 4), upto(3, 5)], true);
        assert_eq!(copies.holders, [NodeId(1), NodeId(3)].into());
        copies.record(&[upto(1, 9), upto(2, 5)], true);
        assert_eq!(copies.holders.len(), 3, "later writes do not move the target");
    }
}
