//! The simulated operator: upgrades nodes, changes the layout and its settings at random, aborts changes and evicts stopped members.
//! It also does so beside members that are stopped or cut off.

use super::events::Event;
use super::{World, layout};
use crate::data::choices::Choices;
use crate::data::collect::CollectTree;
use crate::data::id::{Namespace, NodeId};
use crate::node::control::ControlState;
use crate::ring::circle::Fallbacks;
use crate::ring::layout::Layout;
use crate::ring::policy::Policy;
use crate::ring::record::{Command, Record, Transition};
use crate::sim::Layouts;
use crate::sim::exemption::Exemption;
use crate::sim::level_load;
use crate::sim::plan::Plan;
use crate::sim::random::Random;

/// The smallest number of nodes that only `sim --nodes` has.
pub(super) const LARGE: usize = 10;
/// The share of the operator's turns during a layout change in which a setting changes.
const SETTINGS_PPM: u32 = 60_000;
/// The share of the operator's turns in a healthy cluster in which members go away.
const ABSENCES_PPM: u32 = 100_000;

/// Returns a random layout over the plan's nodes, with at most the plan's number of replicas.
pub(super) fn random_layout(plan: &Plan, random: &mut Random) -> Layout {
    let mut layout = layout(plan);
    let size = (*random.pick(&[1, 2, 3, 3, 3, 4, 4, 5])).min(plan.nodes);
    let size = large_size(plan, random).unwrap_or(size);
    while layout.members.len() > size {
        layout.members.remove(random.below(layout.members.len() as u64) as usize);
    }
    if random.chance(200_000) {
        layout.members[0].weight = 3;
    }
    if random.chance(100_000) {
        layout.members[0].zone = format!("z{}", random.below(plan.zones as u64));
    }
    layout.replicas = plan.replicas.min(size as u8).min(*random.pick(&[2, 3, 3, 3, 3]));
    layout
}

/// Returns the size of a layout with most of the nodes: always in a large cluster, and sometimes in one that is large enough
/// to have nodes outside a circle.
fn large_size(plan: &Plan, random: &Random) -> Option<usize> {
    let draw = &mut random.fork("large");
    (plan.nodes >= LARGE || plan.nodes >= 5 && draw.chance(300_000))
        .then(|| plan.nodes - draw.below(plan.nodes as u64 / 4 + 1) as usize)
}

/// Returns a command that moves no data, and that no client depends on: a new address, or a policy for unused keys.
fn new_setting(record: &Record, random: &mut Random) -> Command {
    let policy = Policy::new(Namespace(0), "unused:");
    if random.chance(500_000) {
        let mut layout = record.layout.successor();
        let at = random.below(layout.members.len() as u64) as usize;
        layout.members[at].http = format!("moved-{}:1", record.epoch);
        Command::Apply(layout)
    } else if record.levels.contains_key(&policy) {
        Command::RemovePolicy(policy)
    } else {
        Command::SetLevels(policy, Choices { owners_only: Some(true), ..Choices::default() })
    }
}

/// Returns the first layout of a run, which has the first nodes.
pub(super) fn first_layout(plan: &Plan, random: &mut Random) -> Layout {
    let mut layout = layout(plan);
    let size = *random.pick(&[1, 3, 3, 3, 4]);
    layout.members.truncate(large_size(plan, random).unwrap_or(size));
    layout.replicas = plan.replicas.min(layout.members.len() as u8);
    layout
}

impl World {
    /// Takes one action as the operator, and schedules the next.
    pub(super) fn operate(&mut self) {
        if self.healed {
            return self.finish_removal();
        }
        let Some(moves) = self.moves.as_mut() else { return };
        let mut random = Random::new(moves.random.draw());
        let record = moves.latest().record.clone();
        let has_finished = moves.layouts == Layouts::ChangingOnce && record.layout.version > 1;
        self.after(random.between(20_000, 600_000), Event::Operate);
        if self.operate_on_disaster() {
            return;
        }
        if record.is_stable() && record.layout.version > 1 && random.chance(if has_finished { 200_000 } else { 40_000 })
        {
            // Serial commands allow few wipes in a run, and a lone founder has the most to lose.
            let (members, is_lone) =
                (self.members(), self.base.owner_count() == 1 && level_load::has_serial(&self.plan));
            let victim = if is_lone { members[0] } else { *random.pick(&members) };
            return self.lose_record(victim);
        }
        if has_finished {
            return;
        }
        self.lose_machine(&record, &mut random.fork("machines"));
        self.take_members_away(&record, &mut random.fork("absences"));
        // Sometimes two operators act at once, on different nodes.
        for _ in 0..1 + u64::from(random.chance(300_000)) {
            let at = *random.pick(&self.members());
            let Some(command) = self.choose_command(&record, &mut random) else { continue };
            // The command line talks to a node that has the latest record that it can find.
            if self.nodes[at].placement.epoch() >= record.settled {
                self.command(at, command);
            }
        }
    }

    /// Removes the evicted members that an aborted removal has left in the layout, so that the run ends with all copies.
    fn finish_removal(&mut self) {
        let Some(record) = self.moves.as_ref().map(|moves| moves.latest().record.clone()) else { return };
        self.after(500_000, Event::Operate);
        if record.is_stable() && !record.evicted.is_empty() {
            let mut layout = record.layout.successor();
            layout.members.retain(|member| !record.evicted.contains(&member.id));
            let voters: Vec<usize> = record.voters().filter_map(|node| self.number_of(node)).collect();
            self.command(voters[(self.now_us / 500_000) as usize % voters.len()], Command::Apply(layout));
        }
    }

    fn seeks_absences(&self) -> bool {
        self.moves.as_ref().is_some_and(|moves| moves.layouts == Layouts::BesideAbsences)
    }

    /// Sometimes takes one or two members away for long enough that a layout change ends without them. They are either
    /// stopped, or cut off with their clients.
    fn take_members_away(&mut self, record: &Record, random: &mut Random) {
        let is_whole = self.nodes.iter().all(|node| node.is_running()) && record.attendance.absent.is_empty();
        let is_due = self.seeks_absences() && record.layout.replicas >= 3 || random.chance(ABSENCES_PPM);
        let is_cut_already = self.cut.iter().flatten().any(|until_us| *until_us > self.now_us);
        if record.epoch == 0 || !is_whole || is_cut_already || !is_due {
            return;
        }
        let (members, for_us) = (self.members(), random.between(4_000_000, 14_000_000));
        let away: Vec<usize> = (0..*random.pick(&[1, 1, 1, 1, 1, 2])).map(|_| *random.pick(&members)).collect();
        let is_cut = random.chance(650_000);
        self.trace.line(|| format!("{:>10} ABSENCE of {away:?} for {for_us}; cut: {is_cut}", self.now_us));
        self.count(if is_cut { "sim_members_cut_off" } else { "sim_members_stopped" }, 1);
        for node in away.iter().copied() {
            match is_cut {
                true => (0..self.nodes.len())
                    .filter(|it| !away.contains(it))
                    .for_each(|it| self.cut(node, it, for_us, true)),
                false => self.kill(node, false, for_us),
            }
        }
    }

    /// Sometimes stops a member of a large cluster and evicts it, after which it never returns.
    fn lose_machine(&mut self, record: &Record, random: &mut Random) {
        if self.plan.nodes < LARGE || record.epoch == 0 || !record.is_stable() || random.chance(500_000) {
            return;
        }
        let members = self.members();
        let (victim, asked) = (*random.pick(&members), *random.pick(&members));
        match members.iter().find(|node| !self.nodes[**node].is_running()) {
            None => self.kill(victim, false, 5_000_000),
            Some(stopped) if self.may_lose_votes() && self.nodes[asked].placement.epoch() >= record.settled => {
                self.command(asked, Command::Evict { node: self.nodes[*stopped].id, accept_data_loss: false });
            }
            Some(_) => {}
        }
    }

    /// Gives node `at` a command, and records it if the node owes an answer.
    pub(super) fn command(&mut self, at: usize, command: Command) {
        self.trace.line(|| format!("{:>10} OPERATOR at {at}: {command:?}", self.now_us));
        let (process, mut is_open) = (self.nodes[at].process, false);
        self.with_control(at, |control, now_us, out| {
            is_open = control.submit(now_us, command.clone(), out).is_ok() && out.outcome.is_none();
        });
        if let Some(moves) = self.moves.as_mut().filter(|_| is_open) {
            moves.commands.insert(at, (process, command));
        }
    }

    fn choose_command(&self, record: &Record, random: &mut Random) -> Option<Command> {
        // Beside absences, most changes must get to their end.
        let disturbs = !self.seeks_absences() || random.fork("patience").chance(150_000);
        let stopped = self.members().into_iter().find(|node| !self.nodes[*node].is_running() && disturbs);
        if let Some(policy) = level_load::policies(&self.plan).find(|policy| !record.policies.contains(policy)) {
            Some(Command::AddPolicy(policy))
        } else if let Some(stopped) = stopped.filter(|_| random.chance(150_000) && self.may_lose_votes()) {
            Some(Command::Evict { node: self.nodes[stopped].id, accept_data_loss: random.chance(300_000) })
        } else if record.change.is_some() && random.fork("settings").chance(SETTINGS_PPM) {
            Some(new_setting(record, &mut random.fork("setting")))
        } else if record.change.is_some() {
            (random.chance(80_000) && disturbs).then(|| Command::Abort { version: record.target().version })
        } else if record.layout.members.len() > 2 * usize::from(record.layout.replicas)
            && random.fork("circles").chance(if record.fallbacks.is_all() { 500_000 } else { 150_000 })
        {
            Some(Command::SetFallbacks(if record.fallbacks.is_all() { Fallbacks::Circle } else { Fallbacks::All }))
        } else {
            // Returning to the first layout makes nodes own partitions again that they have deleted.
            let first = self.moves.as_ref().map(|moves| moves.epochs[&0].record.layout.clone());
            let Layout { replicas, mut members, .. } =
                first.filter(|_| random.chance(250_000)).unwrap_or_else(|| random_layout(&self.plan, random));
            members.retain(|member| self.number_of(member.id).is_some_and(|node| !self.is_gone(node)));
            let replicas = if disturbs { replicas } else { self.plan.replicas };
            let layout = Layout { replicas, members, ..record.layout.successor() };
            if layout.members.len() < usize::from(replicas) && !disturbs {
                return None;
            }
            random.chance(600_000).then(|| self.plan_change(record, layout, &mut random.fork("plan")))
        }
    }

    /// Returns the command with which the command line would start the change to `layout`.
    fn plan_change(&self, record: &Record, mut layout: Layout, random: &mut Random) -> Command {
        if random.chance(100_000) {
            return Command::Apply(layout);
        }
        let node = |id| &self.nodes[self.number_of(id).expect("a member is a node")];
        let dropped = record.layout.members.iter().filter(|member| layout.member(member.id).is_none());
        let (stopped, evicts) =
            (dropped.filter(|it| !node(it.id).is_running()), random.chance(300_000) && self.may_lose_votes());
        let evicted = stopped.map(|member| member.id).filter(|_| evicts).collect_tree();
        // An operator does not ask a member to leave while it is away.
        if !evicts {
            let away =
                record.layout.members.iter().filter(|it| record.voters().any(|voter| !self.sees_up(voter, it.id)));
            let kept: Vec<_> = away.filter(|member| layout.member(member.id).is_none()).cloned().collect();
            layout.members.extend(kept);
            layout.members.sort_by(|one, two| one.name.cmp(&two.name));
        }
        layout.members.retain(|member| !record.evicted.contains(&member.id));
        let joining = layout.members.iter().filter(|member| record.layout.member(member.id).is_none());
        let joiners = joining.map(|member| (member.id, node(member.id).store)).collect_tree();
        Command::Begin(Transition { layout, evicted, accept_data_loss: false, joiners })
    }

    /// Returns true unless the running node `at` sees `of` as down, and sees a majority of the nodes as up.
    fn sees_up(&self, at: NodeId, of: NodeId) -> bool {
        let Some((at, of)) = self.number_of(at).zip(self.number_of(of)) else { return true };
        let up = &self.nodes[at].up;
        !self.nodes[at].is_running() || up[of] || up.iter().filter(|is_up| **is_up).count() * 2 <= up.len()
    }

    /// Empties a member's disk, and delays the messages that would give it the cluster record again. If its
    /// configuration lists the first layout, the node works by that layout for a while, and so stores partitions that
    /// it no longer owns.
    fn lose_record(&mut self, at: usize) {
        if !self.nodes.iter().all(|node| node.is_running()) || !self.may_lose_disk() {
            return;
        }
        self.count("sim_records_lost", 1);
        if let Some(moves) = &mut self.moves {
            moves.deaf_until_us.insert(at, (self.now_us + 1_000_000, self.now_us + 4_000_000));
        }
        self.kill(at, false, 10_000);
        self.wipe(at);
    }

    /// Empties the data directory of a node that the cluster has dropped or superseded, and starts it with the `join`
    /// setting.
    pub(super) fn replace_retired(&mut self, at: usize) {
        self.count("sim_stores_retired", 1);
        if let Some(moves) = &mut self.moves {
            moves.configured.remove(&at);
        }
        self.kill(at, false, 100_000);
        self.wipe(at);
    }

    /// Wipes node 0 and restarts it with the `join` setting, if it was the only member of the first layout, lost its
    /// cluster record and was then evicted. Such a node knows no peer, and would otherwise stay a cluster of its own.
    pub(super) fn rejoin_lone_founder(&mut self) {
        let Some(moves) = &self.moves else { return };
        let (node, is_lone) = (&self.nodes[0], moves.epochs[&0].record.layout.members.len() == 1);
        let stored = ControlState::load(&node.disk).expect("injected errors are disabled");
        // An old copy of the disk brings the first layout back, even if the configuration no longer lists it.
        let has_first = stored.map_or(moves.configured.contains(&0), |state| state.record.epoch <= 1);
        if is_lone && !moves.latest().view.is_active(node.id) && has_first {
            self.replace_retired(0);
        }
    }

    /// Sometimes makes a node lose its power or its disk right after it has cast a Paxos vote, while the proposer is
    /// cut off.
    pub(super) fn disturb_vote(&mut self, voter: usize, proposer: usize) {
        let Some(moves) = self.moves.as_mut().filter(|moves| moves.layouts != Layouts::Fixed && !self.healed) else {
            return;
        };
        if !moves.random.chance(5_000) || !self.nodes.iter().all(|node| node.is_running()) {
            return;
        }
        let wipes = moves.random.chance(500_000);
        self.count("sim_votes_disturbed", 1);
        (0..self.nodes.len()).for_each(|other| self.cut(proposer, other, 1_000_000, true));
        self.kill(voter, !wipes, 10_000);
        if wipes && self.may_lose_disk() {
            self.wipe(voter);
        }
    }

    /// Returns true if the latest cluster record would survive the loss of one disk: at least two members have it, or
    /// the layout never changes in this run. The serial votes must survive it too.
    pub(super) fn may_lose_disk(&self) -> bool {
        let is_current = |node: &usize| self.nodes[*node].placement.epoch() == self.placement().epoch();
        let is_safe = self.may_lose_votes()
            && (self.moves.is_none() || self.members().into_iter().filter(is_current).count() > 1);
        !self.exempts_event(Exemption::VotesAtRisk, self.now_us, !is_safe)
    }

    /// Returns true if a disk may be restored from a backup, which requires that no Paxos vote is in progress. An old
    /// copy of a disk could otherwise vote a second time, which no node can prevent; `docs/design/membership.md` lists
    /// this limit.
    pub(super) fn may_restore_disk(&self) -> bool {
        let is_idle = |node: &super::Node| {
            let has_voted = node.control.as_ref().is_some_and(|control| control.state().vote.promised.is_some());
            node.placement.epoch() == self.placement().epoch() && !has_voted
        };
        let is_voting = self.moves.is_some() && !self.nodes.iter().all(is_idle);
        self.may_lose_disk() && !self.exempts_event(Exemption::VotesAtRisk, self.now_us, is_voting)
    }
}
