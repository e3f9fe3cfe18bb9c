//! Makes an owner store the ID of a forwarded increment whose reply this node has missed.
//!
//! The second attempt may stay a hint for long, for example during a backup, and counts once only if the owner still knows the
//! ID. This node therefore asks about that ID for as long as the owner watches for its silence (`forwarded_tallies`). Either a
//! question arrives or the owner notices the silence, so the replies do not matter. The owner then asks the other holders in turn,
//! so that the ID outlives its disk.

use std::collections::{BTreeMap, VecDeque};

use super::Forwarder;
use crate::data::id::{NodeId, OpId, Partition};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::retry::counter_dedup::OPERATIONS_MAX;
use crate::node::replica::cache::forwarded_tallies::CONTACT_US;
use crate::node::replica::cache::recent_ops::Known;
use crate::node::types::needs::Handling;
use crate::storage::StoreError;
use crate::wire::message::Body;

const INTERVAL_US: u64 = 500_000;
/// The most increments about which one shard asks. A further one replaces the oldest.
const INCREMENTS_MAX: usize = 65_536;

type Questions = BTreeMap<(NodeId, Partition), Vec<OpId>>;

struct Unanswered {
    owner: NodeId,
    partition: Partition,
    op_id: OpId,
    until_us: u64,
}

#[derive(Default)]
pub(in crate::node::coordinator) struct UnansweredIncrements {
    increments: VecDeque<Unanswered>,
    next_us: u64,
}

impl UnansweredIncrements {
    /// Records that `owner` may have run the request, if it is an increment whose ID the owners keep only in memory.
    pub fn record(&mut self, owner: NodeId, running: &InFlightRequest, now_us: u64) {
        let is_at_risk = running.needs.handling == Handling::Increments && !running.request.remember;
        let Some(op_id) = running.request.op_id.filter(|_| is_at_risk) else { return };
        if self.increments.len() == INCREMENTS_MAX {
            self.increments.pop_front();
        }
        let until_us = running.deadline_us.max(now_us) + CONTACT_US;
        self.increments.push_back(Unanswered { owner, partition: running.partition, op_id, until_us });
        self.next_us = self.next_us.max(now_us);
    }

    pub fn due_us(&self) -> Option<u64> {
        (!self.increments.is_empty()).then_some(self.next_us)
    }
}

impl Forwarder {
    #[inline]
    pub(in crate::node::coordinator) fn ask_about_unanswered(&mut self, cx: &mut RequestContext) {
        let now_us = cx.now.mono_us;
        if self.unanswered.due_us().is_none_or(|due_us| now_us < due_us) {
            return;
        }
        let mut questions = Questions::new();
        for increment in &self.unanswered.increments {
            questions.entry((increment.owner, increment.partition)).or_default().push(increment.op_id);
        }
        self.unanswered.increments.retain(|increment| now_us < increment.until_us);
        self.unanswered.next_us = now_us + INTERVAL_US;
        ask_about_ids(cx, questions);
    }
}

/// Stores the IDs that are due, and makes the other holders store those of this node's own increments.
#[inline]
pub(in crate::node::coordinator) fn store_increment_ids(cx: &mut RequestContext) -> Result<(), StoreError> {
    let due = cx.replica.recent.forwarded.take_due(cx.now.mono_us, |it| cx.peers.heard_us(it));
    if due.is_empty() {
        return Ok(());
    }
    let (me, view, mut questions) = (cx.options.me, cx.view, Questions::new());
    for (op_id, partition, dot) in due.into_iter().filter(|(_, partition, _)| view.is_holder(*partition, me)) {
        cx.replica.store_op_id(cx.overlay, partition, op_id, Known { dot, tally: true })?;
        for node in view.holders(partition).filter(|node| *node != me && dot.incarnation == cx.replica.incarnation) {
            questions.entry((node, partition)).or_default().push(op_id);
        }
    }
    ask_about_ids(cx, questions);
    Ok(())
}

fn ask_about_ids(cx: &mut RequestContext, mut questions: Questions) {
    questions.retain(|(owner, _), _| cx.view.is_up(*owner));
    for ((owner, partition), op_ids) in questions {
        for page in op_ids.chunks(OPERATIONS_MAX) {
            let body = Body::AskTallied { ticket: cx.ticket(), op_ids: page.to_vec() };
            cx.send(owner, partition, body);
        }
    }
}
