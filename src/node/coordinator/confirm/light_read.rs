//! Runs a plain read on the answers of its batch's round, without the state of a whole request (a *light read*).
//!
//! A peer confirms the read if, for the whole partition, it has every write that this owner had when it asked, and none that
//! this owner lacks. Any other read starts again as an ordinary request,
//! which compares rows, repairs them and brings in fallback nodes.

use std::sync::Arc;

use super::Confirmer;
use super::confirmation::{Confirmation, Confirmed, may_confirm};
use super::round::{Round, TIME_PARTS, fewest};
use crate::data::consistency::{Ack, Receipt};
use crate::data::id::Partition;
use crate::data::op::{Key, Reply, Request, Response};
use crate::data::path::key_hash;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::node_set::NodeMap;
use crate::node::coordinator::quorum::Quorum;
use crate::node::coordinator::reply::push_answer;
use crate::node::coordinator::{Origin, missing, owners};
use crate::node::event::shares_receipt;
use crate::node::io::RequestTicket;
use crate::storage::StoreError;

/// A read that waits in a round.
pub(super) struct LightRead {
    pub origin: Origin,
    pub request: Request,
    pub partition: Partition,
    quorum: Quorum,
    pub started_us: u64,
}

/// What a light read keeps when it becomes an ordinary request.
pub(crate) struct AfterRound {
    pub(in crate::node::coordinator) confirmation: Confirmation,
    pub(in crate::node::coordinator) started_us: u64,
    pub(in crate::node::coordinator) epoch: u64,
}

/// The ticket and the number of acknowledgements of the client's read that a round has answered last.
pub(in crate::node::coordinator) type LastAnswer = Option<(RequestTicket, usize)>;

impl Confirmer {
    /// Lets a read without a session token, maximum age or fallback level wait in the batch's round. Returns the read if it must
    /// take the general path instead. Its sender waits for `remaining_us`.
    pub(in crate::node::coordinator) fn read_lightly(
        &mut self,
        cx: &mut RequestContext,
        (origin, partition): (Origin, Partition),
        request: Request,
        remaining_us: u64,
    ) -> Result<Option<Request>, StoreError> {
        let (started_us, patience_us) = (cx.now.mono_us, remaining_us / TIME_PARTS);
        let entry = match origin {
            Origin::Door { .. } => cx.options.me,
            Origin::Peer { node, .. } => node,
            // A scan reads only the keys on which the owners disagree.
            _ => return Ok(Some(request)),
        };
        let quorum = Quorum::read(&request.consistency, owners(cx.view, partition), cx.view.zone_of(entry));
        let may_join = quorum.needed() > 1
            && !self.rounds.is_contested(partition, started_us)
            && may_confirm(cx, partition)?
            // A context with pre-removed dots has no digest, so no answer could confirm the read.
            && cx.replica.loaded(partition).is_some_and(|state| state.dead.is_empty());
        if may_join {
            let peers = self.round_peers(cx, partition, &quorum, patience_us);
            if let Some(peers) = fewest(cx, &peers, |acks| quorum.met(acks))
                && !self.must_show_size(cx, partition, &request)?
            {
                let read = LightRead { origin, request, partition, quorum, started_us };
                self.join_round(cx, partition, peers, patience_us).reads.push_back(read);
                self.rounds.reads += 1;
                return Ok(None);
            }
        }
        Ok(Some(request))
    }

    /// Returns true for the second waiting read of a key, and for each later one of another kind, unless its reply is certainly
    /// small. That read must load its rows at once, because the host limits a burst of large replies by the bytes that a
    /// read of their key and kind loads when it starts.
    fn must_show_size(
        &mut self,
        cx: &mut RequestContext,
        partition: Partition,
        request @ Request { key, op, .. }: &Request,
    ) -> Result<bool, StoreError> {
        let (kind, mut is_due) = (request.size_class(), false);
        let checked = self.rounds.arrivals.entry(key_hash(key));
        checked.and_modify(|checked| is_due = checked.replace(kind) != Some(kind)).or_default();
        if !is_due || cx.replica.plain_text(cx.overlay, key).is_some() {
            return Ok(false);
        }
        let as_of = cx.as_of(partition)?;
        Ok(cx.replica.answer_directly(cx.overlay, key, op.operation(), as_of)?.is_none())
    }

    /// Looks at the round's oldest read, and answers it or moves it to the end. Returns it if it must start again as an ordinary
    /// request. `is_free` is true for a key that no transaction or script holds or awaits.
    pub(in crate::node::coordinator) fn advance_read(
        &mut self,
        cx: &mut RequestContext,
        round: &mut Round,
        last: &mut LastAnswer,
        is_free: impl Fn(&Key) -> bool,
    ) -> Result<Option<(Origin, Request, AfterRound)>, StoreError> {
        let Some(read) = round.reads.pop_front() else { return Ok(None) };
        let (partition, subject) = (read.partition, round.subject(read.partition));
        let standing = round.standing(cx, partition, |theirs| subject.own().is_some_and(|own| theirs.covers(own)));
        let is_met = read.quorum.met(&standing.acks);
        if !is_met && standing.is_awaiting && !standing.has_dissent && cx.now.mono_us < round.until_us {
            round.reads.push_back(read);
            return Ok(None);
        }
        self.rounds.reads -= 1;
        self.rounds.arrivals.remove(&key_hash(&read.request.key));
        let confirmation = if is_met {
            cx.stats.add("reads_confirmed_by_context_total", 1);
            // After a later write, the receipt may have to report that the confirming owners lack it.
            if subject.is_unchanged(cx.replica) && is_free(&read.request.key) {
                let (operation, as_of) = (read.request.op.operation(), cx.as_of(partition)?);
                if let Some(reply) = cx.replica.answer_directly(cx.overlay, &read.request.key, operation, as_of)? {
                    answer_lightly(cx, &read, &standing.acks, reply, last);
                    return Ok(None);
                }
            }
            Confirmation::Given(Arc::new(Confirmed::for_read(round, partition, standing.acks)))
        } else {
            self.rounds.contest(round, partition, cx.now.mono_us);
            Confirmation::Refused
        };
        Ok(Some((
            read.origin,
            read.request,
            AfterRound { confirmation, started_us: read.started_us, epoch: round.epoch },
        )))
    }
}

fn answer_lightly(cx: &mut RequestContext, read: &LightRead, acks: &NodeMap<Ack>, reply: Reply, last: &mut LastAnswer) {
    if let Origin::Door { ticket, .. } = read.origin {
        cx.stats.add("reads_total", 1);
        cx.level_counts.add_level(read.request.consistency.read);
        let count = acks.values().count();
        if last.replace((ticket, count)).is_some_and(|(earlier, had)| shares_receipt(earlier, ticket) && had <= count) {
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
