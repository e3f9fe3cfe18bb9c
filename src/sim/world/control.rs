//! Runs each node's control plane as the host does, and carries its messages.
//!
//! The `moves` scenarios have control planes and an operator. In all others the layout is fixed, and the nodes have control
//! planes only if a member can be down for long enough to be fenced.

use std::collections::{BTreeMap, BTreeSet};

use super::World;
use super::events::Event;
use super::operator::LARGE;
use crate::data::collect::CollectTree;
use crate::data::id::{Dot, NodeId, Partition, hash64};
use crate::node::control::{Control, ControlOutbox, ControlState, TICK_US};
use crate::node::event::{Event as Input, News};
use crate::node::handover::Progress;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::record::{Command, Record};
use crate::ring::view::View;
use crate::sim::Layouts;
use crate::sim::check::layouts;
use crate::sim::level_load;
use crate::sim::random::Random;
use crate::storage::Storage;
use crate::wire::codec;
use crate::wire::control::{ControlBody, ControlMessage, Vote};

/// The state of a run whose layout changes.
pub(crate) struct Moves {
    /// Every cluster record (layout and state of its change) that the nodes have agreed on, by revision number.
    pub epochs: BTreeMap<u64, Decided>,
    /// The latest Paxos vote that each node has sent, as (revision of the node's cluster record, vote, simulated time).
    pub votes: BTreeMap<usize, (u64, Vote, u64)>,
    /// The highest epoch (revision of the cluster record) that each node has ever stored.
    pub reached: BTreeMap<usize, u64>,
    /// The nodes whose configuration file lists the first layout, which they use if they start with an empty disk.
    /// Other nodes then fetch the latest cluster record.
    pub configured: BTreeSet<usize>,
    /// For each node that is slow to learn the cluster record, two simulated times: until the first it receives no
    /// messages about the record, and until the second none about moving partitions.
    pub deaf_until_us: BTreeMap<usize, (u64, u64)>,
    /// The hints that each node has sent to an owner, by their last dot.
    pub hints_sent: BTreeSet<(usize, Partition, Dot)>,
    /// The process and the command of each node that has accepted an operator's command, and has not answered it.
    pub commands: BTreeMap<usize, (u64, Command)>,
    /// Set in the runs in which several members are lost at once.
    pub disasters: Option<Random>,
    /// What the operator does. With a fixed layout, the control planes only count downtimes and fence members.
    pub layouts: Layouts,
    /// The nodes that never start again. In a large cluster, these are the members that were evicted while they were stopped.
    pub gone: BTreeSet<usize>,
    pub random: Random,
}

/// An agreed cluster record, with the simulated time at which a node first stored it.
pub(crate) struct Decided {
    pub record: Record,
    pub view: View,
    pub at_us: u64,
}

impl Moves {
    pub(crate) fn latest(&self) -> &Decided {
        self.epochs.values().next_back().expect("epoch 0 is always there")
    }

    /// Returns the view of a record that a node has stored. In epoch 0, only some nodes may have a provisional record.
    fn view_of(&self, record: &Record) -> View {
        let known = &self.epochs[&record.epoch];
        if known.record.revision() == record.revision() { known.view.clone() } else { View::of_record(record) }
    }

    /// Returns the cluster record that was the latest at a simulated time.
    pub(crate) fn at(&self, at_us: u64) -> &Decided {
        self.epochs.values().rev().find(|decided| decided.at_us <= at_us).expect("epoch 0 begins at time 0")
    }
}

impl World {
    /// Loads the cluster record of a node that is starting, and starts its control plane (which agrees on layout
    /// changes).
    pub(super) fn start_control(&mut self, at: usize) {
        let Some(moves) = self.moves.as_mut() else { return };
        let node = &mut self.nodes[at];
        let is_configured = moves.configured.contains(&at);
        // The members of a cluster that was founded before the run have its record and their votes.
        let is_established = is_configured && self.now_us == 0 && self.base.epoch() > 0;
        let known = if is_configured && !is_established { &moves.epochs[&0] } else { moves.latest() };
        let stored = ControlState::load(&node.disk).expect("a node starts on a disk that works");
        let is_fetched = stored.is_none() && (!is_configured || is_established);
        let state = stored.unwrap_or_else(|| {
            let mut record = known.record.clone();
            record.revoke_provisional();
            ControlState { may_vote: is_established, ..ControlState::new(record) }
        });
        if is_fetched {
            let batch = state.batch(&node.disk);
            node.disk.commit(&batch, true).expect("a node starts on a disk that works");
            self.ghost.committed(at, node.incarnation, &batch, true).expect("the batch has no dots");
            let reached = moves.reached.entry(at).or_default();
            *reached = state.record.epoch.max(*reached);
        }
        // One member of a new cluster is often late.
        if self.now_us == 0 && self.base.epoch() == 0 && moves.deaf_until_us.is_empty() && moves.random.chance(250_000)
        {
            let until_us = moves.random.between(1_000_000, 5_000_000);
            moves.deaf_until_us.insert(at, (until_us, 0));
        }
        node.placement = moves.view_of(&state.record);
        // As on a real host, an empty node waits for the record, on which policies and stored replies depend. The runs
        // without levels and circles also test that such a node may serve, unless it is a founder or a sole member.
        let is_sole = state.record.has_sole_member(node.id);
        let has_circles = moves.latest().view.has_circles();
        let waits = (level_load::has_levels(&self.plan) || is_sole || has_circles) && moves.reached.get(&at) > Some(&0);
        node.control = Some(
            Control::new(node.id, state, moves.random.draw(), self.planted)
                .with_store(node.store)
                .with_horizon(self.plan.horizon_us)
                .with_empty_store(waits)
                .with_listening(false),
        );
        let process = node.process + 1;
        self.after(0, Event::ControlTick { node: at, process });
    }

    pub(super) fn tick_control(&mut self, at: usize) {
        let node = &self.nodes[at];
        let up = self.nodes.iter().zip(&node.up).filter(|(_, up)| **up).map(|(node, _)| node.id).collect_tree();
        let epoch = node.placement.epoch();
        let progress = Progress::of_node(epoch, node.lanes.iter().map(|lane| lane.progress.clone()));
        let finished = progress.is_done.then_some(epoch);
        let process = node.process;
        self.after(TICK_US, Event::ControlTick { node: at, process });
        self.with_control(at, |control, now_us, out| {
            control.observe(progress);
            control.tick(now_us, up, finished, out);
        });
    }

    /// Calls a node's control plane, stores its state, and only then sends its messages.
    pub(super) fn with_control(&mut self, at: usize, call: impl FnOnce(&mut Control, u64, &mut ControlOutbox)) {
        let now_us = self.now_of(at).mono_us;
        let node = &mut self.nodes[at];
        let Some(control) = node.control.as_mut().filter(|_| node.paused_until <= self.now_us && !node.failed) else {
            return;
        };
        let mut out = ControlOutbox::default();
        call(control, now_us, &mut out);
        let state = control.state().clone();
        if let Some(moves) = self.moves.as_mut().filter(|_| out.outcome.is_some()) {
            moves.commands.remove(&at);
        }
        if out.superseded_by.is_some() {
            self.count("sim_sole_members_superseded", 1);
            return self.replace_retired(at);
        }
        if out.must_store {
            let is_vote = is_view_of(&node.placement, &state.record);
            let (batch, sync) = (state.batch(&node.disk), !is_vote || self.planted != InjectedBug::VotesNotSynced);
            if let Err(error) = node.disk.commit(&batch, sync) {
                return self.fail(at, &error);
            }
            self.ghost.committed(at, node.incarnation, &batch, sync).expect("the batch has no dots");
            let is_decision = state.record.epoch > self.placement().epoch();
            self.install(at, &state.record);
            if is_decision && !state.is_retired && self.strike_after_decision(at) {
                return;
            }
        }
        if let Some(outcome) = out.outcome {
            self.trace.line(|| format!("{:>10} {at} ends a command: {outcome:?}", self.now_us));
            self.count(if outcome.is_ok() { "sim_commands_done" } else { "sim_commands_refused" }, 1);
        }
        if let Err(message) = layouts::votes(self, at, &state, &out.sends) {
            self.violate("layouts", message);
        }
        let mut proposer = None;
        for (to, message) in out.sends {
            if let (ControlBody::Voted(vote), Some(moves)) = (&message.body, &mut self.moves) {
                moves.votes.insert(at, (message.epoch, (**vote).clone(), self.now_us));
                proposer = self.number_of(to);
            }
            self.send_control(at, to, message);
        }
        if state.is_retired {
            self.replace_retired(at);
        } else if let Some(proposer) = proposer {
            self.disturb_vote(at, proposer);
        }
    }

    /// Checks a cluster record that node `at` has stored, and passes it to the node's shards if it is new to them.
    fn install(&mut self, at: usize, record: &Record) {
        if let Err(message) = layouts::record(self, record) {
            self.violate("layouts", message);
        }
        let Some(moves) = self.moves.as_mut().filter(|_| self.violation.is_none()) else { return };
        let reached = moves.reached.entry(at).or_default();
        *reached = record.epoch.max(*reached);
        let is_new = !moves.epochs.contains_key(&record.epoch);
        let is_recovery = record.epoch > moves.latest().record.epoch + 1;
        let latest = &moves.latest().record;
        let is_setting = record.change.is_some()
            && record.phase() == latest.phase()
            && record.evicted == latest.evicted
            && record.attendance == latest.attendance;
        let returns =
            latest.attendance.absent.keys().filter(|node| record.is_active(**node) && !record.is_absent(**node));
        let (returns, is_fence) = (returns.count() as u64, record.attendance.fenced != latest.attendance.fenced);
        let ends_without = latest.change.is_some() && record.change.is_none() && !record.attendance.absent.is_empty();
        let decided = || Decided { record: record.clone(), view: View::of_record(record), at_us: self.now_us };
        moves.epochs.entry(record.epoch).or_insert_with(decided);
        if record.is_provisional() && !moves.latest().record.is_founded() {
            moves.epochs.insert(0, Decided { at_us: 0, ..decided() });
            *self.coverage.entry("sim_majority_foundings".into()).or_default() += 1;
        }
        let view = moves.view_of(record);
        if is_new {
            self.count("sim_recoveries", is_recovery.into());
            self.count("sim_absent_members_returned", returns);
            self.count("sim_changes_beside_absent_members", ends_without.into());
            self.count("sim_fences_recorded", is_fence.into());
            self.count("sim_settings_in_changes", is_setting.into());
            self.trace.line(|| format!("{:>10} {at} DECIDES {}", self.now_us, describe(record)));
            self.count(&format!("sim_phase_{}", record.phase().map_or("stable", |phase| phase.name())), 1);
            for evicted in (0..self.nodes.len()).filter(|node| record.evicted.contains(&self.nodes[*node].id)) {
                self.ghost.losses.push((self.now_us, evicted));
                let node = &self.nodes[evicted];
                let is_lost = self.plan.nodes >= LARGE && !node.is_running() && record.layout.member(node.id).is_some();
                if is_lost && self.moves.as_mut().is_some_and(|moves| moves.gone.insert(evicted)) {
                    *self.coverage.entry("sim_members_gone".into()).or_default() += 1;
                }
            }
        }
        let before = std::mem::replace(&mut self.nodes[at].placement, view);
        if !is_view_of(&before, record) {
            self.trace.line(|| format!("{:>10} {at} installs epoch {}", self.now_us, record.epoch));
            self.push_input(at, Input::News(News::View(self.view_of(at))));
        }
    }

    /// Sends a message about a layout change over the same unreliable network as all other messages.
    fn send_control(&mut self, from: usize, to: NodeId, message: ControlMessage) {
        let Some(to) = self.number_of(to) else { return };
        if self.cut[from][to] > self.now_us || self.net.chance(self.weather.loss_ppm) {
            return;
        }
        let process = self.nodes[to].process;
        for copy in 0..1 + u64::from(self.net.chance(self.weather.double_ppm)) {
            let wait = self.delay() + copy * self.net.below(2_000_000);
            self.after(wait, Event::DeliverControl { to, process, from, message: Box::new(message.clone()) });
        }
    }

    /// Returns the times until which node `at` receives no messages about the record, and none about moving partitions.
    pub(super) fn deaf_until_us(&self, at: usize) -> (u64, u64) {
        self.moves.as_ref().and_then(|moves| moves.deaf_until_us.get(&at)).copied().unwrap_or_default()
    }

    pub(super) fn deliver_control(&mut self, from: usize, to: usize, message: ControlMessage) {
        if self.now_us < self.deaf_until_us(to).0 {
            return;
        }
        self.trace.mark(&[self.now_us, 6, to as u64, from as u64, hash64(&codec::encode(&message))]);
        if !matches!(message.body, ControlBody::Record(_) | ControlBody::Accept { .. } | ControlBody::Voted(_)) {
            self.trace.line(|| format!("{:>10} {from} -> {to} {message:?}", self.now_us));
        }
        let sender = self.nodes[from].id;
        self.with_control(to, |control, now_us, out| control.handle(now_us, sender, message, out));
    }

    /// If node `at` was declared dead or has lost its cluster record, it can still answer alone by its old layout. This
    /// method then records two fake disk losses, so that the checkers do not require ordering of the partition's
    /// requests in flight.
    pub(super) fn excuse_if_stale(&mut self, at: usize, partition: Partition) {
        let (view, latest, id) = (self.view_of_shard(at, partition), self.placement(), self.nodes[at].id);
        if view.takes_requests(id) && (latest.has_left_epoch(id, view.epoch()) || !latest.is_active(id)) {
            // The first time covers a reply in this batch, and the second the reply's way to the client.
            for at_us in [self.now_us, self.now_us + 1_000] {
                self.ghost.losses.extend([(at_us, at), (at_us, usize::MAX)]);
                self.ghost.stale_replies.insert((partition, at_us));
            }
        }
    }

    /// Returns the placement (the owners of each partition) that the shard of node `at` for `partition` currently uses.
    pub(crate) fn view_of_shard(&self, at: usize, partition: Partition) -> &View {
        self.view_in(at, self.nodes[at].shard(partition).map(|shard| shard.epoch()))
    }

    /// Returns the placement that node `at` uses in `epoch`.
    pub(crate) fn view_in(&self, at: usize, epoch: Option<u64>) -> &View {
        self.moves.as_ref().zip(epoch).map_or(&self.nodes[at].placement, |(moves, epoch)| &moves.epochs[&epoch].view)
    }

    /// Returns true if an operator changes the layout in this run.
    pub(crate) fn changes_layout(&self) -> bool {
        self.moves.as_ref().is_some_and(|moves| moves.layouts != Layouts::Fixed)
    }

    /// Returns true if node `at` never starts again.
    pub(crate) fn is_gone(&self, at: usize) -> bool {
        self.moves.as_ref().is_some_and(|moves| moves.gone.contains(&at))
    }

    /// Returns true if the layout has never changed, so that a receipt certainly refers to the first one.
    pub(crate) fn has_first_layout(&self) -> bool {
        self.placement().epoch() <= 1 || self.placement().settled() == 0 && !self.placement().is_changing()
    }

    /// Returns the lowest replica count (owners per partition) among the layout `version` and those of the changes to and from it.
    pub(crate) fn fewest_owners_around(&self, version: u64) -> u8 {
        let records = self.moves.iter().flat_map(|moves| moves.epochs.values()).map(|decided| &decided.record);
        let layouts = records.flat_map(|record| {
            // New addresses raise both versions of a change, which can then be further apart than one.
            let other = record.change.as_ref().map(|change| &change.other).filter(|_| record.layout.version == version);
            [&record.layout, record.target()].into_iter().filter(|it| it.version.abs_diff(version) <= 1).chain(other)
        });
        layouts.map(|layout| layout.replicas.min(layout.members.len() as u8)).min().unwrap_or(self.plan.replicas)
    }

    /// Returns the placement (the owners of each partition) of the latest agreed layout, ignoring which nodes are up.
    pub(crate) fn placement(&self) -> &View {
        self.moves.as_ref().map_or(&self.base, |moves| &moves.latest().view)
    }

    /// Returns the members for which the phases of a layout change wait, according to the latest cluster record.
    pub(crate) fn present_members(&self) -> Vec<usize> {
        self.members().into_iter().filter(|node| self.placement().is_present(self.nodes[*node].id)).collect()
    }

    /// Returns the nodes that are members, and not declared dead, according to the latest cluster record.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.placement().is_active(self.nodes[*node].id)).collect()
    }
}

impl Moves {
    pub(super) fn new(first: Record, random: Random) -> Self {
        let configured: BTreeSet<usize> = (0..first.layout.members.len()).collect_tree();
        let decided = |record: Record| (record.epoch, Decided { view: View::of_record(&record), record, at_us: 0 });
        let mut history = random.fork("history");
        Self {
            commands: BTreeMap::new(),
            disasters: history.chance(250_000).then_some(history),
            epochs: BTreeMap::from([Record::first(first.layout.clone()), first].map(decided)),
            layouts: Layouts::Changing,
            gone: BTreeSet::new(),
            votes: BTreeMap::new(),
            reached: BTreeMap::new(),
            configured,
            hints_sent: BTreeSet::new(),
            deaf_until_us: BTreeMap::new(),
            random,
        }
    }
}

/// Returns true if the shards that have `view` need no news of `record`.
fn is_view_of(view: &View, record: &Record) -> bool {
    (view.epoch(), view.is_founded()) == (record.epoch, record.is_founded())
}

fn describe(record: &Record) -> String {
    let names = |layout: &crate::ring::layout::Layout| {
        let names: Vec<&str> = layout.members.iter().map(|member| member.name.as_str()).collect();
        format!("N={} {}", layout.replicas, names.join(","))
    };
    let other = record.change.as_ref().map(|change| (change.phase, names(&change.other)));
    format!(
        "epoch {}: {} {other:?}, evicted {:?}, {:?}",
        record.epoch,
        names(&record.layout),
        record.evicted,
        record.attendance
    )
}
