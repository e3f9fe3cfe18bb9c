//! Decides when expired values and operation IDs may be removed although a member is down (`replica::gc::expired` removes them).
//!
//! The absent member may be serving clients on the other side of a partition, and may extend the TTL of any value that
//! it holds. It cannot extend a value that it has never received. So when a member goes down, a partition's first
//! reachable owner collects the causal contexts of the reachable owners. Values outside their union were written during
//! the outage. A GC round among the reachable owners then shows which of those have expired for good.
//!
//! The same round ends the life of operation IDs and their replies, which serve only retries. The IDs of increments stay,
//! because they may have to link a retry on the absent member to a total.

use std::collections::{BTreeMap, BTreeSet};

use super::{GC_ROUND_STARTS_MAX, Gc};
use crate::data::clock::Hlc;
use crate::data::collect::CollectTree;
use crate::data::context::Context;
use crate::data::id::{NodeId, OpId, Partition};
use crate::node::context::ShardContext;
use crate::node::gc_watermark::GcRounds;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::node::repair::Repair;
use crate::node::replica::gc::expired::Sweep;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::{Answer, Body, Question, Ticket};

/// The dots of one partition that an absent member may know.
struct SharedDots {
    number: Ticket,
    /// The reachable owners whose causal context is not in `dots` yet.
    waiting: BTreeSet<NodeId>,
    dots: Context,
}

/// One shard's state for the current outage. Every change of the cluster view starts it anew.
pub(crate) struct Outage {
    shared: BTreeMap<Partition, SharedDots>,
    rounds: GcRounds,
    sweep: Option<Sweep>,
    /// For each partition, the operation ID from which the next sweep continues. The earlier ones that remain are increments.
    next_op_ids: BTreeMap<Partition, OpId>,
    /// The monotonic time at which the next step of a sweep is due.
    pub step_at_us: Option<u64>,
}

impl Outage {
    pub fn new(options: &ShardOptions) -> Self {
        let rounds = GcRounds::new(options.me, options.settle_us, options.collect_rest_us);
        Self { shared: BTreeMap::new(), rounds, sweep: None, next_op_ids: BTreeMap::new(), step_at_us: None }
    }

    /// Records a member's answer. Answers to the questions of ordinary GC rounds are ignored.
    pub fn take(&mut self, now_us: u64, from: NodeId, partition: Partition, number: Ticket, answer: Answer) {
        match (self.shared.get_mut(&partition).filter(|shared| shared.number == number), answer) {
            (Some(shared), Answer::Seen(seen)) => {
                shared.waiting.remove(&from);
                shared.dots.join(&seen);
            }
            (_, answer) => self.rounds.take(now_us, from, partition, number, answer),
        }
    }
}

fn reachable_owners(view: &View, partition: Partition) -> Vec<NodeId> {
    view.owners(partition).filter(|owner| view.is_up(*owner)).collect()
}

/// Returns the members that must agree on a watermark: the reachable owners, and another member if there is only one.
fn witnesses(view: &View, partition: Partition) -> Vec<NodeId> {
    let mut nodes = reachable_owners(view, partition);
    if nodes.len() < 2 {
        nodes.extend(view.stand_ins(partition).find(|node| view.is_up(*node)));
    }
    nodes
}

impl Gc {
    /// Starts and advances a round for each partition whose circle has a member that is down, if its notes or IDs have fallen due.
    pub fn start_outage_rounds(&mut self, cx: &mut ShardContext, repair: &Repair) -> Result<(), StoreError> {
        let (view, me) = (cx.view, cx.options.me);
        let is_absent = |node: NodeId| node != me && !view.is_up(node) && !cx.fences.is_fenced(view, node);
        if !view.peers_of(me).any(|member| is_absent(member.id)) {
            return Ok(());
        }
        let loaded = cx.replica.partitions_loaded().map(|(partition, _)| partition);
        let is_blocked =
            |partition: &Partition| view.is_owner(*partition, me) && view.keepers(*partition).any(is_absent);
        // During a replay, the causal context omits writes that the absent member may know.
        let loaded = loaded.filter(|partition| !cx.replica.is_replaying(*partition));
        let owned: Vec<Partition> = loaded.filter(is_blocked).collect();
        let mut started = 0;
        for partition in owned {
            let owners = reachable_owners(view, partition);
            let state = cx.replica.state(cx.overlay, partition)?;
            // A node that hears too few owners may be the one that is cut off, in one direction only.
            if owners.first() == Some(&me) && owners.len() > view.owner_count() / 2 {
                let shared = self.outage.shared.entry(partition).or_insert_with(|| {
                    let waiting = owners[1..].iter().copied().collect_tree();
                    SharedDots { number: cx.tickets.issue(), waiting, dots: state.seen.clone() }
                });
                for owner in &shared.waiting {
                    cx.out.send_background(
                        *owner,
                        partition,
                        Body::Ask { number: shared.number, question: Question::Seen },
                    );
                }
            }
            // One clock must never set a watermark. If it were ahead, values would expire early and for good.
            let witnesses = witnesses(view, partition);
            if witnesses.len() > 1
                && state.due_first_ms.min(state.op_first_ms.saturating_add(cx.options.op_id_window_ms)) < cx.now.wall_ms
                && started < GC_ROUND_STARTS_MAX
                && self.outage.rounds.may_begin(partition, cx.now.mono_us)
            {
                let (number, began) = (cx.tickets.issue(), cx.replica.clock.last());
                started += 1;
                self.outage.rounds.begin(partition, number, began, cx.now.mono_us, witnesses.into_iter(), Vec::new());
            }
            self.advance_outage_round(cx, repair, partition)?;
        }
        Ok(())
    }

    /// Sends the due questions of a partition's round among the reachable owners, if it has one.
    pub fn advance_outage_round(
        &mut self,
        cx: &mut ShardContext,
        repair: &Repair,
        partition: Partition,
    ) -> Result<(), StoreError> {
        if self.outage.rounds.number(partition).is_none() {
            return Ok(());
        }
        let (owners, wall) = (reachable_owners(cx.view, partition), Hlc::from_wall_ms(cx.now.wall_ms));
        let members = witnesses(cx.view, partition);
        loop {
            let questions =
                self.outage.rounds.poll(Some(partition), cx.now.mono_us, wall, &members, |_| owners.clone(), |_| true);
            let Some((_, number, answer)) = self.ask_gc_questions(cx, repair, questions)?.pop() else { break };
            self.outage.rounds.take(cx.now.mono_us, cx.options.me, partition, number, answer);
        }
        self.outage.step_at_us.get_or_insert(cx.now.mono_us);
        Ok(())
    }

    /// Runs one step of the current sweep, or of the next partition whose round is complete.
    pub fn step_sweep(&mut self, cx: &mut ShardContext, repair: &Repair) -> Result<(), StoreError> {
        let (outage, replica) = (&mut self.outage, &mut *cx.replica);
        let sweep = outage.sweep.take().or_else(|| {
            let (partition, bounds) = outage.rounds.next_cut(cx.now.mono_us, |at| Some(&replica.loaded(at)?.seen))?;
            let shared = outage.shared.get(&partition).filter(|shared| shared.waiting.is_empty());
            let forgets = cx.options.planted == InjectedBug::SharedValuesSwept;
            let shared = shared.map(|shared| if forgets { Context::default() } else { shared.dots.clone() });
            Some(Sweep::new(partition, bounds, shared))
        });
        outage.step_at_us = sweep.is_some().then_some(cx.now.mono_us);
        // The rows of a partition that is being copied are incomplete, so an expiry row may be missing.
        let is_copied = |at| repair.anti_entropy.promised(at).is_some() || repair.snapshots.is_receiving(replica, at);
        let Some(mut sweep) = sweep.filter(|sweep| !is_copied(sweep.partition)) else { return Ok(()) };
        let next_op_id = outage.next_op_ids.entry(sweep.partition).or_insert(OpId([0; 16]));
        let ids = replica.sweep_operations(cx.overlay, &sweep, next_op_id)?;
        cx.stats.add("op_ids_forgotten_total", ids.op_ids);
        let is_done = ids.done && replica.sweep(cx.overlay, cx.now, &mut sweep)?;
        cx.stats.add("expired_rows_dropped_total", std::mem::take(&mut sweep.removed));
        outage.sweep = (!is_done).then_some(sweep);
        Ok(())
    }
}
