//! Lets one owner run a partition's GC round for all owners, so that the other members are asked only once.
//!
//! An owner that answers another owner's round *follows* it: it starts no round of its own, and collects when the result
//! arrives. Later owners in the preference list wait a little before they start a round, so that usually only the first
//! does. A lost result costs only time, because the follower then runs its own round.

use std::collections::BTreeMap;

use super::Gc;
use crate::data::clock::Hlc;
use crate::data::id::{NodeId, Partition};
use crate::node::context::ShardContext;
use crate::wire::control::{HandoverBody, RoundResult};
use crate::wire::message::{Question, Ticket};

/// Each owner waits this many anti-entropy rounds longer than the previous one in the preference list.
const ROUNDS_PER_PLACE: u64 = 2;
/// A follower waits this many anti-entropy rounds for the next question or the result, besides the settling time.
const PATIENCE_ROUNDS: u64 = 3;

/// The other owners' rounds for which one shard waits.
#[derive(Default)]
pub(super) struct Following {
    rounds: BTreeMap<Partition, Followed>,
    /// The monotonic time before which this owner starts no round, for each partition that has garbage due.
    waits_until_us: BTreeMap<Partition, u64>,
}

struct Followed {
    by: (NodeId, Ticket),
    /// This node's hybrid logical clock at the round's first question.
    began: Hlc,
}

impl Following {
    /// Returns true if this owner should start a round for a partition that has garbage due. It does so at once if the
    /// round will be blocked, because only a round of its own lets it report the cause.
    pub(super) fn is_my_turn(&mut self, cx: &ShardContext, partition: Partition) -> bool {
        let (view, me, now_us) = (cx.view, cx.options.me, cx.now.mono_us);
        let is_blocked =
            cx.hints.has_any(partition) || view.keepers(partition).any(|node| node != me && !view.is_up(node));
        let place = view.owners(partition).position(|owner| owner == me).unwrap_or(0) as u64;
        let wait_us = place * ROUNDS_PER_PLACE * cx.options.exchange_interval_us;
        is_blocked || *self.waits_until_us.entry(partition).or_insert(now_us + wait_us) <= now_us
    }

    /// Forgets the waits of the partitions for which `is_due` returns false and whose time has passed.
    pub(super) fn forget_waits(&mut self, now_us: u64, is_due: impl Fn(Partition) -> bool) {
        self.waits_until_us.retain(|partition, until_us| *until_us > now_us || is_due(*partition));
    }

    /// Records a question of another node's round.
    fn hear(
        &mut self,
        cx: &mut ShardContext,
        (from, partition, number): (NodeId, Partition, Ticket),
        question: &Question,
    ) {
        let is_followed = self.rounds.get(&partition).is_some_and(|round| round.by == (from, number));
        let settle_us = match question {
            Question::Floor { .. } => cx.options.settle_us,
            Question::Hints { .. } | Question::Seen if is_followed => 0,
            _ => return,
        };
        if !is_followed {
            self.rounds
                .insert(partition, Followed { by: (from, number), began: cx.replica.clock.tick(cx.now, Hlc(0)) });
        }
        let until_us = cx.now.mono_us + settle_us + PATIENCE_ROUNDS * cx.options.exchange_interval_us;
        self.waits_until_us.insert(partition, until_us);
    }
}

impl Gc {
    /// Follows the round to which a peer's question belongs, if both nodes own the partition.
    pub fn follow(&mut self, cx: &mut ShardContext, origin: (NodeId, Partition, Ticket), question: &Question) {
        let (from, partition, _) = origin;
        if cx.view.is_owner(partition, from) && cx.view.is_owner(partition, cx.options.me) && !cx.view.is_changing() {
            self.following.hear(cx, origin, question);
        }
    }

    /// Sends the result of the partition's round to the other owners that took part, if the round has just ended.
    pub(super) fn share_result(&mut self, cx: &mut ShardContext, partition: Partition) {
        let Some((number, result)) = self.rounds.take_result(partition) else { return };
        let (view, without) = (cx.view, self.rounds.left_out(partition));
        let took_part = |owner: &NodeId| *owner != cx.options.me && without.iter().all(|fence| fence.node != *owner);
        for owner in view.owners(partition).filter(took_part) {
            cx.out.send_handover(owner, partition, number, HandoverBody::RoundResult(Box::new(result.clone())));
        }
    }

    /// Adopts the result of another owner's round and schedules the garbage collection, if this process has answered
    /// that round from its start.
    pub fn handle_result(
        &mut self,
        cx: &mut ShardContext,
        (from, partition, number): (NodeId, Partition, Ticket),
        result: RoundResult,
    ) {
        let Some(round) = self.following.rounds.get(&partition).filter(|round| round.by == (from, number)) else {
            return;
        };
        self.rounds.adopt(partition, (cx.tickets.issue(), round.began), cx.now.mono_us, result);
        self.following.rounds.remove(&partition);
        self.following.waits_until_us.remove(&partition);
        self.begin_collecting(cx);
    }
}
