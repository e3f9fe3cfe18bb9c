//! Makes this node the leader of a partition: collects promises, catches up, and repeats the highest proposal.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::SerialContext;
use super::command::Command;
use super::context::missed;
use super::leader::{Leader, LeaderContext, Stage};
use super::poll::Poll;
use crate::data::clock::Hlc;
use crate::data::collect::CollectTree;
use crate::data::context::{Context, Interval};
use crate::data::id::{Dot, Incarnation};
use crate::data::mutation::{Delta, Mutation};
use crate::data::op::Key;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replies::REPLIES;
use crate::storage::StoreError;
use crate::wire::serial::{Ballot, Proposal, Question};

/// The maximum number of lost positions that one step fills.
const FILLED_AT_ONCE: usize = 4_096;
/// An upper bound on the size of an empty mutation in a message.
const MUTATION_BYTES: usize = 64;
/// A leader skips to a removed position only once that is this near.
const SKIPPED_MAX: u64 = 1 << 20;

impl Leader {
    /// Asks the voters to promise a ballot above all that this node knows.
    pub(super) fn campaign(&mut self, cx: &mut SerialContext, shared: &mut LeaderContext) -> Result<Stage, StoreError> {
        let number = shared.voter.vote.promised.max(self.highest_rival).map_or(0, |ballot| ballot.number) + 1;
        // A candidate must not turn rivals away as if it led.
        shared.voter.forget_leader(cx.options.me);
        *shared.nonce += 1;
        self.ballot = Some(Ballot { number, node: cx.options.me, nonce: *shared.nonce });
        cx.stats.add("serial_elections_total", 1);
        Ok(Stage::Electing(Poll::start(cx, shared, self.next_round(), Question::Prepare)?))
    }

    /// Returns the next stage if a majority has promised and the replica has all decided positions.
    pub(super) fn conclude_election(
        &mut self,
        cx: &mut SerialContext,
        shared: &mut LeaderContext,
        poll: &Poll,
    ) -> Result<Option<Stage>, StoreError> {
        if !poll.has_majority(cx) {
            return Ok(None);
        }
        let mut known = cx.seen(self.partition)?.clone();
        poll.consents.values().for_each(|consent| known.join(&consent.seen));
        let accepted = poll.consents.values().filter_map(|consent| consent.accepted.as_ref());
        let highest = match cx.has_bug(InjectedBug::RoundsUnordered) {
            false => accepted.max_by_key(|proposal| (proposal.round, proposal.deltas.len())),
            true => accepted.max_by_key(|proposal| (proposal.round.ballot, !proposal.round.number)),
        };
        let empty = Proposal { round: poll.round, base: 0, time_ms: 0, deltas: Default::default() };
        let mut proposal = highest.cloned().unwrap_or(empty);
        // A position that was decided after the election began can be missing from all answers without being lost.
        let own = poll.consents[&cx.options.me].seen.greatest(Incarnation::SERIAL);
        let decided_before = if own > proposal.last() { own } else { proposal.base };
        // Replicas can be ahead of all votes after a restore, or after most owners have lost their disks.
        let applied = known.greatest(Incarnation::SERIAL);
        if applied > proposal.last() || cx.has_bug(InjectedBug::ProposalNotRepeated) {
            proposal = Proposal { round: poll.round, base: applied, deltas: Default::default(), ..proposal };
        }
        if cx.applied(self.partition)? < proposal.base {
            poll.pull(cx)?;
            self.fill_lost_positions(cx, poll, &known, decided_before)?;
            return Ok(None);
        }
        // If this node's own proposal is still the highest, no other leader has decided anything since.
        if self.flight.proposed_in != Some(proposal.round) {
            self.requeue_flight();
            self.queue.iter_mut().filter(|command| command.is_in_doubt).for_each(|command| command.prepare_resend(cx));
            let may_have_run = |command: &Command| command.is_in_doubt && !command.is_repeatable();
            self.fail_queued(cx, may_have_run, &missed("the decision of the partition's previous leader"));
        }
        (self.position, self.time_ms) = (proposal.base, proposal.time_ms);
        self.propose(cx, shared, proposal.time_ms, proposal.deltas).map(Some)
    }

    /// Fills the positions up to `last` that no replica has, from the votes or else with empty mutations. Such a gap needs
    /// lost disks, and would stop the partition forever. `known` is the union of the owners' causal contexts.
    fn fill_lost_positions(
        &self,
        cx: &mut SerialContext,
        poll: &Poll,
        known: &Context,
        last: u64,
    ) -> Result<(), StoreError> {
        // During a layout change or an absence, a former owner may still have the writes.
        if cx.view.has_other_layouts()
            || !cx.other_voters(self.partition).iter().all(|node| poll.consents.contains_key(node))
        {
            return Ok(());
        }
        let (incarnation, own) = (Incarnation::SERIAL, &poll.consents[&cx.options.me].seen);
        let known = if cx.has_bug(InjectedBug::HeldPositionsFilled) { own } else { known };
        let lost = known.missing_in(Interval { incarnation, first: 1, last }).flat_map(|gap| gap.first..=gap.last);
        let mut lost: BTreeSet<u64> = lost.take(FILLED_AT_ONCE).collect_tree();
        // A majority has accepted each of these positions, and every later round has repeated the chosen write. The latest
        // proposal for a position therefore has that write, unless the whole majority has lost its votes.
        let mut proposals: Vec<_> = poll.consents.values().filter_map(|consent| consent.accepted.as_ref()).collect();
        proposals.sort_by_key(|proposal| Reverse(proposal.round));
        for delta in proposals.iter().flat_map(|proposal| proposal.deltas.iter()) {
            let mut delta = delta.clone();
            delta.mutations.retain(|mutation| lost.remove(&mutation.dot.counter));
            if !delta.mutations.is_empty() {
                cx.apply_chosen(&delta)?;
            }
        }
        if lost.is_empty() {
            return Ok(());
        }
        cx.stats.add("serial_positions_lost_total", lost.len() as u64);
        let delta = self.empty_delta(cx, lost, Hlc(0));
        cx.replica.apply_delta(cx.overlay, cx.now, &delta, false).map(drop)
    }

    /// Returns empty mutations for the next positions, if a removal already names one that is still to come.
    ///
    /// For example, a restore discards position 31, but keeps a hint that removes the entry which had that position. A new write
    /// at 31 would count as removed before it arrived.
    pub(super) fn skip_removed_positions(&self, cx: &mut SerialContext) -> Result<Option<Delta>, StoreError> {
        let (state, dot) = (cx.replica.state(cx.overlay, self.partition)?, |counter| Dot {
            incarnation: Incarnation::SERIAL,
            counter,
        });
        let Some(removed) = state.dead.range(dot(self.position + 1)..=dot(self.position + SKIPPED_MAX)).next().copied()
        else {
            return Ok(None);
        };
        let (promised, count) = (state.promised, FILLED_AT_ONCE.min(cx.proposal_bytes_max() / MUTATION_BYTES).max(1));
        let made = cx.replica.clock.tick(cx.now, promised);
        Ok(Some(self.empty_delta(cx, (self.position + 1..=removed.counter).take(count), made)))
    }

    fn empty_delta(&self, cx: &SerialContext, positions: impl IntoIterator<Item = u64>, made: Hlc) -> Delta {
        let empty = |counter| Mutation { dot: Dot { incarnation: Incarnation::SERIAL, counter }, effects: Vec::new() };
        let name =
            (0_u32..).map(|n| n.to_string()).find(|name| cx.view.partition_of(name.as_bytes()) == self.partition);
        let key = Key { namespace: REPLIES, bytes: name.unwrap_or_default().into() };
        Delta {
            key,
            op_id: None,
            remember: false,
            made,
            basis: None,
            mutations: positions.into_iter().map(empty).collect(),
        }
    }
}
