//! Summarizes this lane's replicas for the change feed, and gathers the summaries of the other members' lanes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::Shard;
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::node::effects::Effects;
use crate::node::io::RequestTicket;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::feed::{FeedBody, Summary, digest};
use crate::wire::levels::LevelBody;
use crate::wire::message::Ticket;
use crate::wire::page_reply::PageReply;

#[derive(Default)]
pub(super) struct Surveys {
    pub pending: BTreeMap<Ticket, PendingSurvey>,
    /// The fingerprint of each partition's last serial write, with the `forgotten` and `version` of the state that had it.
    fingerprints: BTreeMap<Partition, ((u64, u64), u64)>,
}

pub(super) struct PendingSurvey {
    client: RequestTicket,
    pub deadline_us: u64,
    partitions: Range<u16>,
    /// The lanes that have not answered, each as its node and one of its partitions.
    awaited: BTreeSet<(NodeId, Partition)>,
    summary: Summary,
}

impl PendingSurvey {
    fn ask(&mut self, ticket: Ticket, node: NodeId, partition: Partition, out: &mut Effects) {
        let body = FeedBody::Survey { first: Partition(self.partitions.start), end: self.partitions.end };
        self.awaited.insert((node, partition));
        out.send_level(node, partition, LevelBody::Feed { ticket, body });
    }
}

fn reply(client: RequestTicket, summary: Option<Summary>, out: &mut Effects) {
    out.pages.push((client, Ok(PageReply::Survey(summary))));
}

impl Surveys {
    /// Takes the reply of the lane that serves the partition `asked` on the node `from`.
    pub fn record(
        &mut self,
        (from, asked, ticket): (NodeId, Partition, Ticket),
        summary: Option<Summary>,
        other_lanes: Vec<Partition>,
        out: &mut Effects,
    ) {
        let Some(mut pending) = self.pending.remove(&ticket) else { return };
        if pending.awaited.remove(&(from, asked)) {
            let Some(summary) = summary else { return reply(pending.client, None, out) };
            pending.summary.merge(summary);
            other_lanes.into_iter().for_each(|partition| pending.ask(ticket, from, partition, out));
        }
        self.await_or_reply(ticket, pending, out);
    }

    fn await_or_reply(&mut self, ticket: Ticket, pending: PendingSurvey, out: &mut Effects) {
        if pending.awaited.is_empty() {
            reply(pending.client, Some(pending.summary), out);
        } else {
            self.pending.insert(ticket, pending);
        }
    }

    /// Fails the surveys whose deadline has passed.
    pub fn expire(&mut self, now_us: u64, out: &mut Effects) {
        self.pending.retain(|_, pending| {
            if pending.deadline_us <= now_us {
                reply(pending.client, None, out);
            }
            now_us < pending.deadline_us
        });
    }
}

impl Shard {
    pub(super) fn start_survey(
        &mut self,
        (client, deadline_us): (RequestTicket, u64),
        partitions: Range<u16>,
        members: &[NodeId],
        overlay: &Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (me, first) = (self.options.me, Partition(partitions.start));
        let asks_peers = self.replica.share.contains(first);
        let peers = Vec::from_iter(members.iter().copied().filter(|node| asks_peers && *node != me));
        // The call must not wait for a member that its questions can do without.
        let may_succeed = members.contains(&me)
            && peers.iter().all(|node| self.view.is_up(*node) && !self.coordinator.peers.is_unresponsive(*node));
        let Some(summary) = self.summarize(partitions.clone(), overlay)?.filter(|_| may_succeed) else {
            reply(client, None, out);
            return Ok(());
        };
        let ticket = self.tickets.issue();
        let mut pending = PendingSurvey { client, deadline_us, partitions, awaited: BTreeSet::new(), summary };
        peers.into_iter().for_each(|node| pending.ask(ticket, node, first, out));
        self.surveys.await_or_reply(ticket, pending, out);
        Ok(())
    }

    pub(super) fn answer_survey(
        &mut self,
        (from, asked, ticket): (NodeId, Partition, Ticket),
        partitions: Range<u16>,
        overlay: &Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (first, partitions) =
            (Partition(partitions.start), partitions.start..partitions.end.min(self.view.layout.partitions));
        let other_lanes = match asked == first {
            true => self.replica.share.first_of_other_lanes(partitions.clone().map(Partition)),
            false => Vec::new(),
        };
        let body = FeedBody::Surveyed { asked, summary: self.summarize(partitions, overlay)?, other_lanes };
        out.send_level(from, first, LevelBody::Feed { ticket, body });
        Ok(())
    }

    /// Summarizes this lane's replicas of `partitions`. Returns `None` if the context of one does not describe its writes.
    fn summarize(&mut self, partitions: Range<u16>, overlay: &Overlay) -> Result<Option<Summary>, StoreError> {
        let (me, replica) = (self.options.me, &self.replica);
        let mut summary =
            Summary { running: [replica.incarnation].into(), hints: self.hints.count, ..Summary::default() };
        let is_held = |partition: &Partition| replica.share.contains(*partition) && self.view.is_holder(*partition, me);
        for partition in partitions.map(Partition).filter(is_held) {
            let Some(state) = replica.loaded(partition).filter(|_| !replica.is_replaying(partition)) else {
                return Ok(None);
            };
            for interval in state.seen.intervals() {
                summary.add_digest(interval.incarnation, digest(partition, interval));
            }
            let (last_serial, version) = (state.seen.greatest(Incarnation::SERIAL), (state.forgotten, state.version));
            if last_serial > 0 {
                let fingerprint = match self.surveys.fingerprints.get(&partition) {
                    Some((known, fingerprint)) if *known == version => Some(*fingerprint),
                    _ => replica.serial_fingerprint(overlay, partition, last_serial)?,
                };
                let Some(fingerprint) = fingerprint else { return Ok(None) };
                self.surveys.fingerprints.insert(partition, (version, fingerprint));
                summary.fingerprints.push((partition, fingerprint));
            }
        }
        Ok(Some(summary))
    }
}
