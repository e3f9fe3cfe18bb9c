//! Runs a plain read on the answers of its batch's round, without the state of a whole request (a *light read*).
//!
//! A peer confirms the read if it has every write that this owner had when it asked, and none that this owner lacks. Any
//! other read starts again as an ordinary request, which compares rows, repairs them and brings in fallback nodes.

use std::mem::discriminant;
use std::sync::Arc;

use super::confirmation::{Confirmation, Confirmed, may_confirm};
use super::round::{Round, TIME_PARTS, fewest};
use crate::data::consistency::{Ack, Receipt};
use crate::data::id::Partition;
use crate::data::op::{Key, Reply, Request, RequestError, Response};
use crate::data::path::key_hash;
use crate::node::coordinator::node_set::NodeMap;
use crate::node::coordinator::quorum::Quorum;
use crate::node::coordinator::{Attachment, Coordinator, Origin, RequestContext, missing, owners, push_answer};
use crate::node::effects::Effects;
use crate::node::event::shares_receipt;
use crate::node::io::RequestTicket;
use crate::storage::StoreError;
use crate::wire::carriers::op::Decoded;

/// A read that waits in a round.
pub(super) struct LightRead {
    origin: Origin,
    pub request: Request,
    decoded: Decoded,
    partition: Partition,
    quorum: Quorum,
    started_us: u64,
}

/// What a light read keeps when it becomes an ordinary request.
pub(crate) struct AfterRound {
    pub(in crate::node::coordinator) confirmation: Confirmation,
    pub(in crate::node::coordinator) started_us: u64,
    pub(in crate::node::coordinator) epoch: u64,
}

impl Coordinator {
    /// Lets a read without terms wait in the batch's round, or else returns it. Its sender waits for `remaining_us`.
    pub(in crate::node::coordinator) fn read_lightly(
        &mut self,
        cx: &mut RequestContext,
        (origin, partition): (Origin, Partition),
        (request, decoded): (Request, Decoded),
        remaining_us: u64,
    ) -> Result<Option<(Request, Decoded)>, StoreError> {
        let (started_us, patience_us) = (cx.now.mono_us, remaining_us / TIME_PARTS);
        let entry = match origin {
            Origin::Door { .. } => cx.options.me,
            Origin::Peer { node, .. } => node,
            // A scan reads only the keys on which the owners disagree.
            _ => return Ok(Some((request, decoded))),
        };
        let quorum = Quorum::read(&request.consistency, owners(cx.view, partition), cx.view.zone_of(entry));
        let may_join = quorum.needed() > 1
            && !self.rounds.is_contested(partition, started_us)
            && self.units.is_free(&request.key)
            && may_confirm(cx, partition)?
            // A context with pre-removed dots has no digest, so no answer could confirm the read.
            && cx.replica.loaded(partition).is_some_and(|state| state.dead.is_empty())
            && self.admit(cx, &request, &decoded).is_ok();
        if may_join {
            let peers = self.round_peers(cx, partition, &quorum, patience_us);
            if let Some(peers) = fewest(cx, &peers, |acks| quorum.met(acks))
                && !self.must_show_size(cx, partition, &request, &decoded)?
            {
                let read = LightRead { origin, request, decoded, partition, quorum, started_us };
                self.join_round(cx, partition, peers, patience_us).reads.push_back(read);
                self.rounds.reads += 1;
                return Ok(None);
            }
        }
        Ok(Some((request, decoded)))
    }

    /// Returns true for the second waiting read of a key, and for each later one of another kind, unless its reply is certainly
    /// small. That read must load its rows at once, because the host limits a burst of large replies by the bytes that a
    /// read of their key and kind loads when it starts.
    fn must_show_size(
        &mut self,
        cx: &mut RequestContext,
        partition: Partition,
        Request { key, op, .. }: &Request,
        decoded: &Decoded,
    ) -> Result<bool, StoreError> {
        let (kind, mut is_due) = (discriminant(op), false);
        let checked = self.rounds.arrivals.entry(key_hash(key));
        checked.and_modify(|checked| is_due = checked.replace(kind) != Some(kind)).or_default();
        if !is_due || cx.replica.plain_text(cx.overlay, key).is_some() {
            return Ok(false);
        }
        let as_of = cx.as_of(partition)?;
        Ok(cx.replica.answer_directly(cx.overlay, key, decoded.operation(op), as_of)?.is_none())
    }

    pub(super) fn advance_reads(&mut self, cx: &mut RequestContext, round: &mut Round) -> Result<(), StoreError> {
        let mut last = None;
        for _ in 0..round.reads.len() {
            let Some(read) = round.reads.pop_front() else { break };
            let (partition, subject) = (read.partition, round.subject(read.partition));
            let standing = round.standing(cx, partition, |theirs| subject.own().is_some_and(|own| theirs.covers(own)));
            let is_met = read.quorum.met(&standing.acks);
            if !is_met && standing.is_awaiting && !standing.has_dissent && cx.now.mono_us < round.until_us {
                round.reads.push_back(read);
                continue;
            }
            self.rounds.reads -= 1;
            self.rounds.arrivals.remove(&key_hash(&read.request.key));
            let confirmation = if is_met {
                cx.stats.add("reads_confirmed_by_context_total", 1);
                // After a later write, the receipt may have to report that the confirming owners lack it.
                if subject.is_unchanged(cx.replica) && self.units.is_free(&read.request.key) {
                    let (operation, as_of) = (read.decoded.operation(&read.request.op), cx.as_of(partition)?);
                    if let Some(reply) = cx.replica.answer_directly(cx.overlay, &read.request.key, operation, as_of)? {
                        self.answer_lightly(cx, &read, &standing.acks, reply, &mut last);
                        continue;
                    }
                }
                Confirmation::Given(Arc::new(Confirmed::for_read(round, partition, standing.acks)))
            } else {
                self.rounds.contest(round, partition, cx.now.mono_us);
                Confirmation::Refused
            };
            // The read need not wait for a serial write that this owner has accepted after the read's arrival.
            let after =
                Attachment::AfterRound(AfterRound { confirmation, started_us: read.started_us, epoch: round.epoch });
            self.start(cx, read.origin, read.request, after, None)?;
        }
        Ok(())
    }

    /// `last` holds the ticket and the number of acknowledgements of the client's read that was answered before this one.
    fn answer_lightly(
        &mut self,
        cx: &mut RequestContext,
        read: &LightRead,
        acks: &NodeMap<Ack>,
        reply: Reply,
        last: &mut Option<(RequestTicket, usize)>,
    ) {
        if let Origin::Door { ticket, .. } = read.origin {
            cx.stats.add("reads_total", 1);
            self.level_counts.add_level(read.request.consistency.read);
            let count = acks.values().count();
            if last
                .replace((ticket, count))
                .is_some_and(|(earlier, had)| shares_receipt(earlier, ticket) && had <= count)
            {
                return cx.out.answer(ticket, Response { result: Ok(reply), receipt: Receipt::default() }, None);
            }
        }
        let acks: Vec<Ack> = acks.values().cloned().collect();
        let receipt = Receipt {
            coordinator: Some(cx.options.me),
            layout: cx.view.layout.version,
            needed: read.quorum.needed(),
            missing: missing(cx.view, read.partition, &acks),
            acks,
            took_us: cx.now.mono_us.saturating_sub(read.started_us),
            ..Receipt::default()
        };
        push_answer(cx.out, read.origin, read.partition, Response { result: Ok(reply), receipt });
    }

    /// Gives the light reads whose clients cannot retry elsewhere the time that a stall of this node has taken.
    pub(in crate::node::coordinator) fn postpone_light_reads(&mut self, now_us: u64, lost_us: u64) {
        self.rounds.all_mut().for_each(|round| round.skip_stall(now_us));
        let reads = self.rounds.all_mut().flat_map(|round| &mut round.reads);
        for read in reads.filter(|read| matches!(read.origin, Origin::Door { sole: true, .. })) {
            read.started_us = now_us.min(read.started_us + lost_us);
        }
    }

    /// Ends all rounds, and fails their light reads.
    pub(in crate::node::coordinator) fn fail_rounds(&mut self, out: &mut Effects, error: &RequestError) {
        for read in std::mem::take(&mut self.rounds).all_mut().flat_map(|round| round.reads.drain(..)) {
            let response = Response { result: Err(error.clone()), receipt: Receipt::default() };
            push_answer(out, read.origin, read.partition, response);
        }
    }

    pub(in crate::node::coordinator) fn light_reads(&self) -> impl Iterator<Item = (Origin, &Key)> {
        self.rounds.all().flat_map(|round| &round.reads).map(|read| (read.origin, &read.request.key))
    }
}
