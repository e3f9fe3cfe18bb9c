//! Checks the rules of serial voting as messages are sent and batches are committed, before a client can notice a breach.
//!
//! 1. A promise or an acceptance is fsynced before it is sent, and its sender has all positions before the proposal.
//! 2. An owner that counts as a voter has every vote that it has sent, even after the loss of its disk.
//! 3. A position enters a replica only after a majority of the owners has accepted it. From the dual phase of a layout
//!    change to the switch, that needs a majority of both the old and the new owners.
//! 4. A position holds one mutation forever: every later round proposes it again or builds on it, at no earlier time.
//! 5. When reads move to new owners, each has a vote no older than the proposals chosen before the catch-up phase.
//! 6. No write is chosen below a GC watermark that an owner has used.

use std::collections::{BTreeMap, BTreeSet};

use super::{has_clock_leapt, has_forgotten, has_holder_lost_data};
use crate::data::clock::Hlc;
use crate::data::collect::CollectTree;
use crate::data::id::{Incarnation, NodeId, OpId, Partition};
use crate::data::mutation::{Delta, Mutation};
use crate::data::op::Key;
use crate::node::replica::{LogEntry, inspect_log};
use crate::node::serial::inspect_vote;
use crate::ring::record::Phase;
use crate::ring::view::View;
use crate::sim::exemption::Exemption;
use crate::sim::world::World;
use crate::storage::{Batch, Op, Space};
use crate::wire::serial::{Ballot, Proposal, Question, Round, SerialBody};

/// The content of a position.
#[derive(Debug)]
pub(crate) struct Decided {
    pub key: Key,
    pub op_id: Option<OpId>,
    /// The round that chose the position, and the time of its proposal.
    pub round: Option<Round>,
    pub time_ms: u64,
    /// The time at which the command ran, which is that of its first proposal. A later round repeats its mutations at a later time.
    pub ran_ms: u64,
    /// `None` if the only owner decided the position without a message.
    pub mutation: Option<Mutation>,
    at_us: u64,
    /// The only owner, and the number of the commit in which it decided the position.
    alone_in: Option<(usize, u64)>,
}

/// A round that stores votes: an election, or the acceptance of a proposal.
struct Poll {
    proposal: Option<Proposal>,
    voters: BTreeSet<NodeId>,
    epoch: u64,
    began_us: u64,
}

/// The latest vote that a node has committed.
#[derive(Clone, Copy, Default, Debug)]
struct Stored {
    promised: Option<Ballot>,
    accepted: Option<Round>,
    time_ms: u64,
    /// The number of the commit that last raised the vote.
    commit: u64,
}

#[derive(Default)]
pub(crate) struct Votes {
    pub decided: BTreeMap<(Partition, u64), Decided>,
    /// The owners that have lost a disk, and have not accepted a proposal since.
    pub recovering: BTreeSet<(usize, Partition)>,
    /// The time at which a voter last consented to any round of each leader, or reported to a survey of that node.
    pub consented_us: BTreeMap<(Partition, NodeId), u64>,
    /// The highest GC watermark that an owner has used, and the time at which its round began.
    pub watermarks: BTreeMap<Partition, (Hlc, u64)>,
    /// The positions that a restore has discarded. A restored vote may still build on them, and the leader then fills them too.
    discarded: BTreeSet<(Partition, u64)>,
    polls: BTreeMap<(Partition, Round), Poll>,
    stored: BTreeMap<(usize, Partition), Stored>,
    /// The votes that `stored` has replaced, from the latest fsynced one on. A message leaves only after its own fsync, by
    /// which time its sender may have committed a later vote.
    replaced: BTreeMap<(usize, Partition), Vec<Stored>>,
    /// The highest round of another leader for which each node has voted.
    cast: BTreeMap<(usize, Partition), Round>,
}

fn mutations(proposal: &Proposal) -> impl Iterator<Item = (&Delta, &Mutation)> {
    proposal.deltas.iter().flat_map(|delta| delta.mutations.iter().map(move |mutation| (delta, mutation)))
}

fn is_majority(view: &View, partition: Partition, voters: &BTreeSet<NodeId>) -> bool {
    let has_most = |owners: &[NodeId]| owners.iter().filter(|node| voters.contains(node)).count() * 2 > owners.len();
    let is_joint = matches!(view.phase(), Some(Phase::Dual | Phase::CatchUp | Phase::Switch));
    has_most(&view.owners(partition).collect::<Vec<_>>()) && (!is_joint || has_most(view.co_owners(partition)))
}

impl Votes {
    /// Returns the decided positions of a partition after `base`, in order.
    pub fn after(&self, partition: Partition, base: u64) -> impl DoubleEndedIterator<Item = (u64, &Decided)> {
        self.decided.range((partition, base + 1)..=(partition, u64::MAX)).map(|((_, position), held)| (*position, held))
    }

    /// Records that node `at` was wiped or got an old copy of its disk.
    pub fn lose_disk(&mut self, at: usize) {
        self.recovering.extend(self.polls.keys().map(|(partition, _)| (at, *partition)));
        self.decided.values_mut().for_each(|decided| _ = decided.alone_in.take_if(|(node, _)| *node == at));
        self.stored.retain(|(node, _), _| *node != at);
        self.replaced.retain(|(node, _), _| *node != at);
    }

    /// Like [`Self::lose_disk`], for one partition.
    pub fn lose_partition(&mut self, at: usize, partition: Partition) {
        self.recovering.insert((at, partition));
        let decided = self.decided.iter_mut().filter(|((of, _), _)| *of == partition);
        decided.for_each(|(_, decided)| _ = decided.alone_in.take_if(|(node, _)| *node == at));
        self.stored.remove(&(at, partition));
        self.replaced.remove(&(at, partition));
    }

    /// Forgets the positions that node `at` has decided alone after its commit number `kept`, which a power cut has
    /// undone. The node had not fsynced them, and so had not reported them. Returns the first such position of each
    /// partition.
    pub fn lose_tail(&mut self, at: usize, kept: u64) -> BTreeMap<Partition, u64> {
        let is_lost = |decided: &Decided| decided.alone_in.is_some_and(|(node, commit)| node == at && commit > kept);
        let first =
            self.decided.iter().rev().filter(|(_, decided)| is_lost(decided)).map(|(place, _)| *place).collect_tree();
        self.decided.retain(|_, decided| !is_lost(decided));
        first
    }

    /// Records that a restore has discarded all rounds, and the positions of each partition after `last`.
    pub fn rewind(&mut self, last: impl Fn(Partition) -> u64) {
        let mut decided = std::mem::take(&mut self.decided);
        let discarded =
            decided.keys().copied().filter(|(partition, position)| *position > last(*partition)).collect_tree();
        decided.retain(|(partition, position), _| *position <= last(*partition));
        // The checkpoints may lack the votes, and with them the serial time. The new disks count their commits anew.
        decided.values_mut().for_each(|decided| (decided.round, decided.alone_in) = (None, None));
        let recovering = self.stored.keys().copied().collect_tree();
        *self = Self { decided, recovering, discarded, ..Self::default() };
    }

    /// Checks a message that node `at` has produced for node `to` in `epoch` (rules 1 and 4).
    pub fn sent(
        &mut self,
        world: &World,
        (at, to): (usize, usize),
        epoch: u64,
        partition: Partition,
        body: &SerialBody,
    ) -> Result<(), String> {
        let round = match body {
            SerialBody::Report { report: Some(_), .. } => {
                self.consented_us.insert((partition, world.nodes[to].id), world.now_us);
                return Ok(());
            }
            SerialBody::Ask { round, question } if *question != Question::Confirm => {
                let proposal = if let Question::Accept { proposal, .. } = question { Some(proposal) } else { None };
                proposal.map_or(Ok(()), |proposal| self.keeps_decisions(world, partition, proposal))?;
                let poll = Poll { proposal: proposal.cloned(), voters: BTreeSet::new(), epoch, began_us: world.now_us };
                self.polls.entry((partition, *round)).or_insert(poll);
                *round
            }
            SerialBody::Reply { round, result: Ok(_) } => {
                self.consented_us.insert((partition, round.ballot.node), world.now_us);
                *round
            }
            _ => return Ok(()),
        };
        let (Some(poll), node) = (self.polls.get_mut(&(partition, round)), &world.nodes[at]) else { return Ok(()) };
        poll.voters.insert(node.id);
        if round.ballot.node != node.id {
            self.cast.entry((at, partition)).and_modify(|cast| *cast = round.max(*cast)).or_insert(round);
        }
        let stored = self.stored.get(&(at, partition)).copied().unwrap_or_default();
        // A later epoch in the same batch may have deleted the vote.
        if node.shard(partition).is_none_or(|shard| shard.epoch() != epoch) {
            return Ok(());
        }
        let mut votes = self.replaced.get(&(at, partition)).into_iter().flatten().chain([&stored]);
        if !votes.any(|vote| vote.includes(round, poll) && vote.commit <= node.disk.commits().1) {
            return Err(format!(
                "node {at} votes for {round:?} of {partition:?} before it has fsynced that: {stored:?}"
            ));
        }
        if let Some(Proposal { base, .. }) = poll.proposal {
            let held = super::rows::held_dots(world, at, partition).map_or(0, |seen| seen.upto(Incarnation::SERIAL));
            if held < base {
                return Err(format!("node {at} accepts positions after {base} of {partition:?}, but has only {held}"));
            }
            self.recovering.remove(&(at, partition));
        }
        Ok(())
    }

    fn keeps_decisions(&self, world: &World, partition: Partition, proposal: &Proposal) -> Result<(), String> {
        let is_earlier = |(_, decided): &(u64, &Decided)| decided.round < Some(proposal.round);
        for (position, decided) in self.after(partition, proposal.base.saturating_sub(1)).filter(is_earlier) {
            let is_repeated = |(delta, mutation): (&Delta, &Mutation)| {
                (mutation.dot.counter, &delta.key, delta.op_id) == (position, &decided.key, decided.op_id)
                    && decided.mutation.as_ref().is_none_or(|chosen| chosen == mutation)
            };
            if position > proposal.base && !mutations(proposal).any(is_repeated) {
                return Err(format!(
                    "position {position} of {partition:?} is {decided:?}, which {proposal:?} replaces"
                ));
            }
            if decided.round.is_some() && proposal.time_ms < decided.time_ms && !has_clock_leapt(world, world.now_us) {
                return Err(format!("the time of {partition:?} goes back from {decided:?} to {proposal:?}"));
            }
        }
        Ok(())
    }

    /// Checks a batch that has reached the disk of node `at` (rules 2, 3, 4 and 6).
    pub fn committed(&mut self, world: &World, at: usize, batch: &Batch) -> Result<(), String> {
        let mut applied = Vec::new();
        for op in batch {
            match op {
                Op::Put { space: Space::Log, key, value } if !world.levels.calls.is_empty() => {
                    applied
                        .extend(inspect_log(key, value).filter(|(_, dot, _)| dot.incarnation == Incarnation::SERIAL));
                }
                Op::Put { space: Space::Meta, key, value } => self.store(world, at, key, value)?,
                _ => {}
            }
        }
        applied
            .into_iter()
            .try_for_each(|(partition, dot, entry)| self.apply(world, at, (partition, dot.counter), entry))
    }

    fn store(&mut self, world: &World, at: usize, key: &[u8], value: &[u8]) -> Result<(), String> {
        let Some((partition, vote, is_trusted)) = inspect_vote(key, value) else { return Ok(()) };
        let (accepted, time_ms) = vote.accepted.map_or((None, 0), |proposal| (Some(proposal.round), proposal.time_ms));
        let stored = self.stored.entry((at, partition)).or_default();
        if (stored.promised, stored.accepted) != (vote.promised, accepted) {
            let ((commit, durable), replaced) =
                (world.nodes[at].disk.commits(), self.replaced.entry((at, partition)).or_default());
            replaced.push(std::mem::replace(stored, Stored { promised: vote.promised, accepted, time_ms, commit }));
            replaced.drain(..replaced.iter().rposition(|vote| vote.commit <= durable).unwrap_or(0));
        }
        let Some(&round) = self.cast.get(&(at, partition)).filter(|_| is_trusted) else { return Ok(()) };
        // The vote survives only at its leader, and is no longer binding once that leader has forgotten it or has left.
        let poll = &self.polls[&(partition, round)];
        let is_binding = || {
            poll.epoch == world.placement().epoch()
                && poll.epoch == world.view_of_shard(at, partition).epoch()
                && world.number_of(round.ballot.node).is_some_and(|leader| !has_forgotten(world, leader, poll.began_us))
        };
        if !stored.includes(round, poll) && is_binding() {
            return Err(format!("node {at} has voted for {round:?} of {partition:?}, and now votes from {stored:?}"));
        }
        Ok(())
    }

    fn apply(&mut self, world: &World, at: usize, place: (Partition, u64), entry: LogEntry) -> Result<(), String> {
        let (partition, position) = place;
        if let Some(decided) = self.decided.get(&place) {
            // A position that arrives as a row has no operation ID.
            let is_same = entry.key == decided.key && (entry.op_id.is_none() || entry.op_id == decided.op_id);
            return if is_same {
                Ok(())
            } else {
                Err(format!("{place:?} is {decided:?}, but node {at} has {entry:?}"))
            };
        }
        if entry.made == Hlc(0) && entry.paths.is_empty() && self.discarded.contains(&place) {
            let (LogEntry { key, op_id, .. }, at_us) = (entry, world.now_us);
            let filled =
                Decided { key, op_id, round: None, time_ms: 0, ran_ms: 0, mutation: None, at_us, alone_in: None };
            self.decided.insert(place, filled);
            return Ok(());
        }
        let (view, stored) = (world.view_of_shard(at, partition), self.stored.get(&(at, partition)).copied());
        let proposed = self.polls.iter().rev().filter(|((of, _), _)| *of == partition).filter_map(|(_, poll)| {
            let proposal = poll.proposal.as_ref()?;
            let (delta, mutation) = mutations(proposal).find(|(_, mutation)| mutation.dot.counter == position)?;
            let is_same = (&delta.key, delta.op_id, delta.made) == (&entry.key, entry.op_id, entry.made);
            is_same.then_some((poll, proposal, mutation))
        });
        let first_ms = proposed.clone().map(|(_, proposal, _)| proposal.time_ms).min();
        let chosen = proposed.into_iter().find_map(|(poll, proposal, mutation)| {
            let view = world.moves.as_ref().map_or(view, |moves| &moves.epochs[&poll.epoch].view);
            is_majority(view, partition, &poll.voters)
                .then(|| (Some(proposal.round), proposal.time_ms, Some(mutation.clone())))
        });
        let alone = stored.filter(|_| is_majority(view, partition, &[world.nodes[at].id].into()));
        let Some((round, time_ms, mutation)) = chosen.or(alone.map(|vote| (vote.accepted, vote.time_ms, None))) else {
            return Err(format!(
                "node {at} applies {place:?}, which the required majorities have not accepted: {entry:?}"
            ));
        };
        if let Some(&(watermark, since_us)) = self.watermarks.get(&partition)
            && entry.made < watermark
            && !world.exempts_event(
                Exemption::ForgottenState,
                since_us,
                has_holder_lost_data(world, &entry.key, since_us, world.now_us),
            )
        {
            return Err(format!("{place:?} is chosen below the GC watermark {watermark:?}: {entry:?}"));
        }
        let LogEntry { key, op_id, .. } = entry;
        let alone_in = mutation.is_none().then(|| (at, world.nodes[at].disk.commits().0));
        let (ran_ms, at_us) = (first_ms.unwrap_or(time_ms), world.now_us);
        self.decided.insert(place, Decided { key, op_id, round, time_ms, ran_ms, mutation, at_us, alone_in });
        Ok(())
    }

    /// Checks rule 5 at the end of the catch-up phase, which has the placement `view` and began at `since_us`.
    pub fn moved(&self, world: &World, view: &View, since_us: u64) -> Result<(), String> {
        for partition in (0..world.plan.partitions).map(Partition) {
            let Some((_, due)) = self.after(partition, 0).rfind(|(_, held)| held.at_us < since_us) else { continue };
            let is_new = |node: &&NodeId| view.is_present(**node) && !view.is_owner(partition, **node);
            for node in view.co_owners(partition).iter().filter(is_new).filter_map(|node| world.number_of(*node)) {
                let accepted = self.stored.get(&(node, partition)).and_then(|vote| vote.accepted);
                if accepted < due.round && !has_forgotten(world, node, since_us) {
                    return Err(format!(
                        "{partition:?} moves to node {node}, whose vote {accepted:?} predates {due:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Stored {
    fn includes(&self, round: Round, poll: &Poll) -> bool {
        self.promised >= Some(round.ballot) && (poll.proposal.is_none() || self.accepted >= Some(round))
    }
}
