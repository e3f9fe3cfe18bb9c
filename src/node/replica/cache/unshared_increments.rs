//! Keeps a counter's total from reaching a node ahead of the IDs of its increments.
//!
//! For example, n1 counts X during a network partition, and the client retries X at n2. After the heal, the next increment at n1
//! gives n2 a total that contains X. If n1 then lost its disk, no node could tell that X counts twice. An increment is therefore
//! *unshared* until another owner has acknowledged or reported it, and its ID accompanies the totals that leave meanwhile.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::data::collect::CollectTree;
use crate::data::id::{Dot, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::Key;
use crate::data::row::Row;
use crate::node::effects::Outgoing;
use crate::node::io::Traffic;
use crate::wire::increments::{Increments, TalliedIncrement};
use crate::wire::levels::LevelBody;
use crate::wire::message::{Body, Rows, Ticket};
use crate::wire::write_batch::Write;

/// A partition's list takes no further increment at this encoded size. The oldest stay, because a network partition loses the
/// replies of the requests that are in flight when it begins.
pub(super) const LIST_BYTES_MAX: usize = 64 << 10;
/// For this long, an increment on an unbroken link is assumed to be ahead of later foreground messages.
const IN_TRANSIT_US: u64 = 500_000;
/// After this time without an acknowledgement, a later write may confirm that a peer has received a list.
const CONFIRMATION_US: u64 = 1_000_000;

struct Unshared {
    increment: TalliedIncrement,
    /// The position among all increments that the list has taken.
    number: u64,
    /// The write whose acknowledgement shares the increment. Tickets grow along the list.
    ticket: Option<Ticket>,
    /// The monotonic time from which foreground messages carry the ID.
    due_us: u64,
}

#[derive(Default)]
struct Peer {
    /// The peer has the increments up to this number.
    confirmed: u64,
    /// A write that has carried increments, the last one's number, and the time at which the write was sent.
    awaited: Option<(Ticket, u64, u64)>,
}

#[derive(Default)]
struct List {
    entries: VecDeque<Unshared>,
    bytes: usize,
    last_number: u64,
    peers: BTreeMap<NodeId, Peer>,
}

impl List {
    /// Returns false if the list is full.
    fn push(&mut self, increment: TalliedIncrement, ticket: Option<Ticket>, due_us: u64) -> bool {
        let has_room = self.bytes < LIST_BYTES_MAX;
        if has_room {
            self.bytes += increment.bytes();
            self.last_number += 1;
            self.entries.push_back(Unshared { increment, number: self.last_number, ticket, due_us });
        }
        has_room
    }

    /// Returns true if a foreground message with a total must bring increments to `peer`.
    fn is_due_for(&self, peer: NodeId, now_us: u64) -> bool {
        let confirmed = self.peers.get(&peer).map_or(0, |peer| peer.confirmed);
        let first = self.entries.partition_point(|entry| entry.number <= confirmed);
        self.entries.get(first).is_some_and(|entry| entry.due_us <= now_us)
    }
}

#[derive(Default)]
pub(crate) struct UnsharedIncrements {
    lists: BTreeMap<Partition, List>,
    /// The partition of each listed write, which a shared acknowledgement does not state.
    partitions: BTreeMap<Ticket, Partition>,
    /// The monotonic time at which the current batch began.
    pub now_us: u64,
}

impl UnsharedIncrements {
    /// Records the increments of a delta that this node replicates under `ticket`.
    #[inline]
    pub fn record(&mut self, partition: Partition, ticket: Ticket, delta: &Delta) {
        for mutation in delta.mutations.iter().filter(|mutation| mutation.adds_to_a_tally()) {
            let Some((op_id, effect)) = delta.op_id.zip(mutation.effects.first()) else { continue };
            // A slice would keep the client's whole read buffer in memory.
            let key = Key { namespace: delta.key.namespace, bytes: Bytes::copy_from_slice(&delta.key.bytes) };
            let increment = TalliedIncrement { op_id, dot: mutation.dot, key, path: effect.path.clone() };
            if self.lists.entry(partition).or_default().push(increment, Some(ticket), self.now_us + IN_TRANSIT_US) {
                self.partitions.insert(ticket, partition);
            }
        }
    }

    /// Records an increment from the log, which the previous process may not have sent.
    pub fn recover(&mut self, partition: Partition, increment: TalliedIncrement) {
        self.lists.entry(partition).or_default().push(increment, None, 0);
    }

    /// Records the increments that a fallback node has received, so that they accompany its hints.
    pub fn relay(&mut self, from: NodeId, partition: Partition, increments: &[TalliedIncrement]) {
        let list = self.lists.entry(partition).or_default();
        let known: BTreeSet<Dot> = list.entries.iter().map(|entry| entry.increment.dot).collect_tree();
        let before = list.last_number;
        for increment in increments.iter().filter(|increment| !known.contains(&increment.dot)) {
            list.push(increment.clone(), None, self.now_us);
        }
        let sender = list.peers.entry(from).or_default();
        if sender.confirmed == before {
            sender.confirmed = list.last_number;
        }
    }

    /// Records that `from` has stored the write with this ticket.
    #[inline]
    pub fn acknowledge(&mut self, from: NodeId, partition: Partition, ticket: Ticket, is_owner: impl Fn() -> bool) {
        let Some(list) = self.lists.get_mut(&partition) else { return };
        if let Some(peer) = list.peers.get_mut(&from)
            && let Some((_, number, _)) = peer.awaited.take_if(|(awaited, ..)| *awaited == ticket)
        {
            peer.confirmed = peer.confirmed.max(number);
        }
        while let Some(at) = list.entries.iter().position(|entry| entry.ticket >= Some(ticket))
            && list.entries[at].ticket == Some(ticket)
            && is_owner()
        {
            list.bytes -= list.entries.remove(at).map_or(0, |entry| entry.increment.bytes());
            self.partitions.remove(&ticket);
        }
    }

    /// Like [`Self::acknowledge`], for a write of a batch.
    #[inline]
    pub fn acknowledge_batched(&mut self, from: NodeId, ticket: Ticket, is_owner: impl Fn(Partition) -> bool) {
        if let Some(&partition) = self.partitions.get(&ticket) {
            self.acknowledge(from, partition, ticket, || is_owner(partition));
        }
    }

    /// Records that a peer or a full send queue has refused the write with this ticket, so a later total can overtake it.
    pub fn refuse(&mut self, partition: Partition, ticket: Ticket) {
        let Some(list) = self.lists.get_mut(&partition) else { return };
        let Some(last) = list.entries.iter().rposition(|entry| entry.ticket == Some(ticket)) else { return };
        // A message carries a prefix of the list.
        list.entries.range_mut(..=last).for_each(|entry| entry.due_us = entry.due_us.min(self.now_us));
    }

    /// Like [`Self::refuse`], for a write of a batch.
    pub fn refuse_batched(&mut self, ticket: Ticket) {
        if let Some(&partition) = self.partitions.get(&ticket) {
            self.refuse(partition, ticket);
        }
    }

    /// Records that messages to `peer` may have been lost, and that it may have restarted.
    pub fn reset_link(&mut self, peer: NodeId) {
        for list in self.lists.values_mut() {
            list.peers.remove(&peer);
            list.entries.iter_mut().for_each(|entry| entry.due_us = entry.due_us.min(self.now_us));
        }
    }

    /// Keeps the increments for which `is_needed` returns true. Its last argument is the time since the increment became due.
    pub fn retain(&mut self, is_needed: impl Fn(Partition, Dot, u64) -> bool) {
        let now_us = self.now_us;
        self.lists.retain(|partition, list| {
            list.entries
                .retain(|entry| is_needed(*partition, entry.increment.dot, now_us.saturating_sub(entry.due_us)));
            list.bytes = list.entries.iter().map(|entry| entry.increment.bytes()).sum();
            !list.entries.is_empty()
        });
        self.partitions.clear();
        for (partition, list) in &self.lists {
            self.partitions.extend(list.entries.iter().filter_map(|entry| Some((entry.ticket?, *partition))));
        }
    }

    /// Replaces each batch that must bring increments by its parts, because only those can carry a list.
    fn split_batches(&self, sends: &mut Vec<Outgoing>) {
        for at in (0..sends.len()).rev() {
            let Outgoing { to, epoch, traffic, ref message } = sends[at];
            let needs_list = |write: &Write| {
                self.lists.get(&write.partition).is_some_and(|list| list.is_due_for(to, self.now_us))
                    && has_counter(&write.delta)
            };
            if let Some(LevelBody::Writes(batch)) = message.level()
                && batch.writes.iter().any(needs_list)
            {
                let parts =
                    Vec::from_iter(batch.parts().map(|part| Outgoing { to, epoch, traffic, message: part.alone() }));
                sends.splice(at..=at, parts);
            }
        }
    }

    /// Adds to each message that may carry a total the increments that its recipient may lack.
    #[inline]
    pub fn attach(&mut self, sends: &mut Vec<Outgoing>) {
        if self.lists.is_empty() {
            return;
        }
        self.split_batches(sends);
        let now_us = self.now_us;
        let mut built: BTreeMap<(Partition, u64, u64), (Increments, u64)> = BTreeMap::new();
        for Outgoing { to, traffic, message, .. } in sends {
            let (partition, bodies) = (message.partition(), message.data_bodies());
            let Some(List { entries, peers, .. }) = self.lists.get_mut(&partition) else { continue };
            // A background message takes another stream, and can overtake a write.
            let until_us = if *traffic == Traffic::Foreground { now_us } else { u64::MAX };
            if entries.front().is_none_or(|first| first.due_us > until_us) || !bodies.iter().any(may_carry_total) {
                continue;
            }
            let peer = peers.entry(*to).or_default();
            let confirmed = peer.confirmed;
            let (list, last) = built.entry((partition, confirmed, until_us)).or_insert_with(|| {
                let first = entries.partition_point(|entry| entry.number <= confirmed);
                let due: Vec<&Unshared> = entries.range(first..).take_while(|entry| entry.due_us <= until_us).collect();
                let list = due.iter().map(|entry| entry.increment.clone()).collect();
                (Arc::new(list), due.last().map_or(0, |entry| entry.number))
            });
            if list.is_empty() {
                continue;
            }
            message.increments_mut().into_iter().for_each(|increments| *increments = Some(list.clone()));
            if let Some(&Body::Replicate { ticket, .. }) = message.main_body()
                && peer.awaited.is_none_or(|(.., sent_us)| sent_us + CONFIRMATION_US <= now_us)
            {
                peer.awaited = Some((ticket, *last, now_us));
            }
        }
    }
}

fn has_counter(delta: &Delta) -> bool {
    delta.mutations.iter().flat_map(|mutation| &mutation.effects).any(|effect| effect.path.component.counts())
}

/// Returns true if the recipient may store a tally or a reset baseline because of this message.
fn may_carry_total(body: &Body) -> bool {
    match body {
        Body::Replicate { delta, .. } => has_counter(delta),
        Body::ReplicateAck { result: Ok(kept), .. } => kept.counted.as_ref().is_some_and(|it| !it.is_nothing()),
        Body::ReadReply { result: Ok(reading), .. } => match &reading.rows {
            Rows::Same => false,
            Rows::Held { rows, .. } => rows.iter().any(|(_, row)| matches!(row, Row::Counter { .. })),
            Rows::Hinted { deltas } => deltas.iter().any(has_counter),
        },
        // The later pages of a full sync are requested only after the first has arrived.
        Body::Repair { .. } | Body::PullReply { .. } | Body::SyncPage { after: None, .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Hlc;
    use crate::data::decimal::Decimal;
    use crate::data::id::{Incarnation, OpId};
    use crate::data::mutation::{Effect, Mutation};
    use crate::data::path::Path;
    use crate::data::row::{Generation, Put};
    use crate::node::effects::Effects;
    use crate::wire::message::{PeerMessage, Role};
    use crate::wire::peer_frame::{MessageBatch, PeerFrame};
    use crate::wire::write_batch::EncodedDelta;

    const P: Partition = Partition(0);
    const PEER: NodeId = NodeId(2);

    fn delta(counter: u64) -> Delta {
        let dot = Dot { incarnation: Incarnation(1), counter };
        let put = Some(Put::Tally { run: 0, total: Decimal::from_integer(1), added: None });
        let effect = Effect { path: Path::tally(None, Generation(0), dot.incarnation), removes: Vec::new(), put };
        let (op_id, mutations) = (Some(OpId::new(counter, [0; 10])), vec![Mutation { dot, effects: vec![effect] }]);
        Delta { key: Key::new("k"), op_id, remember: false, made: Hlc(0), basis: None, mutations }
    }

    fn write(ticket: Ticket) -> Body {
        Body::Replicate { ticket, delta: Arc::new(delta(ticket)), role: Role::Owner, sync: false }
    }

    /// Returns the dot counters of the increments that accompany a message, and checks that a frame preserves them.
    fn attached(unshared: &mut UnsharedIncrements, traffic: Traffic, body: Body) -> Vec<u64> {
        let send = |body| Outgoing { to: PEER, epoch: 1, traffic, message: PeerMessage { partition: P, body }.into() };
        let mut sends = Vec::from([body.clone(), Body::SyncPull { after: None }, body].map(send));
        unshared.attach(&mut sends);
        let messages = sends.into_iter().map(|send| send.message).collect();
        let batch = MessageBatch { epoch: 1, messages, traced: Vec::new() };
        let bytes = PeerFrame::from(batch.clone()).encode();
        assert_eq!(PeerFrame::decode(&bytes, usize::MAX).unwrap().into_batch(), batch);
        assert!(batch.messages[1].increments().is_none());
        batch.messages[0].increments().map_or_else(Vec::new, |list| list.iter().map(|it| it.dot.counter).collect())
    }

    #[test]
    fn a_write_carries_the_overdue_ids_that_its_recipient_has_not_confirmed() {
        let mut unshared = UnsharedIncrements::default();
        (1..=3).for_each(|ticket| unshared.record(P, ticket, &delta(ticket)));
        assert!(attached(&mut unshared, Traffic::Foreground, write(3)).is_empty());
        unshared.acknowledge(NodeId(3), P, 2, || true);
        unshared.acknowledge(NodeId(4), P, 3, || false);
        unshared.now_us = IN_TRANSIT_US;
        assert_eq!(attached(&mut unshared, Traffic::Foreground, write(4)), [1, 3]);
        unshared.acknowledge(PEER, P, 4, || true);
        unshared.record(P, 5, &delta(5));
        assert!(attached(&mut unshared, Traffic::Foreground, write(5)).is_empty());
        unshared.reset_link(PEER);
        assert_eq!(attached(&mut unshared, Traffic::Foreground, write(6)), [1, 3, 5]);
    }

    #[test]
    fn a_batch_is_split_only_while_an_increment_is_overdue() {
        let lists = |unshared: &mut UnsharedIncrements| {
            let mut out = Effects::new(1);
            for ticket in [2, 3] {
                out.send_write(PEER, P, ticket, &EncodedDelta::new(Arc::new(delta(ticket)), Bytes::copy_from_slice));
            }
            unshared.attach(&mut out.sends);
            Vec::from_iter(out.sends.into_iter().map(|send| send.message.increments().is_some()))
        };
        let mut unshared = UnsharedIncrements::default();
        unshared.record(P, 1, &delta(1));
        assert_eq!(lists(&mut unshared), [false]);
        unshared.reset_link(PEER);
        assert_eq!(lists(&mut unshared), [true, true]);
        unshared.retain(|_, _, _| true);
        unshared.acknowledge_batched(NodeId(3), 1, |_| true);
        assert_eq!(lists(&mut unshared), [false]);
    }

    #[test]
    fn every_kind_of_repair_carries_the_oldest_ids_at_once() {
        let mut unshared = UnsharedIncrements::default();
        (1..=5_000).for_each(|ticket| unshared.record(P, ticket, &delta(ticket)));
        let key = Key::new("k");
        for body in [
            Body::Repair { ticket: None, key, rows: Vec::new(), entries: Vec::new(), note: None, sync: false },
            Body::PullReply { entries: Default::default(), more: true, trimmed: false },
            Body::SyncPage { seen: Default::default(), dead: Vec::new(), after: None, rows: Vec::new(), next: None },
        ] {
            let counters = attached(&mut unshared, Traffic::Background, body);
            assert!(counters[0] == 1 && (1_000..1_500).contains(&counters.len()), "{}", counters.len());
        }
    }
}
