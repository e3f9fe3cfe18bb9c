//! A seeded simulation of the replication of users (`node::users`).
//!
//! Operators change users on random nodes while messages are lost, duplicated and reordered, and while nodes are cut
//! off, crash and lose their disks. An oracle tracks which changes each node has applied, by attaching that set to the
//! messages, and checks the stored tables against it after every commit.

use std::collections::{BTreeMap, BTreeSet};

use super::disk::SimDisk;
use super::random::Random;
use crate::data::acl::password::{PasswordHash, Salt};
use crate::data::acl::rules::{self, Rule};
use crate::data::collect::CollectTree;
use crate::data::id::NodeId;
use crate::node::users::{Members, TICK_US, UserSync, UsersOutbox, UsersState};
use crate::storage::Storage;
use crate::wire::codec;
use crate::wire::users::UsersMessage;

const NAMES: [&str; 3] = ["ada", "bob", "eve"];
const STEP_US: u64 = TICK_US / 5;
const FAULT_STEPS: u64 = 400;
const QUIET_STEPS: u64 = 100;

/// A set of changes to users, as indices into [`World::changes`].
type Known = BTreeSet<usize>;

struct Change {
    name: &'static str,
    is_deletion: bool,
    /// True if the user may run `DEL` after the change.
    allows_del: bool,
    /// The passwords that the change removed. Every password is added only once.
    revoked: BTreeSet<PasswordHash>,
    /// The changes that the node making this change had already applied.
    past: Known,
    is_acknowledged: bool,
}

struct Node {
    disk: SimDisk,
    sync: UserSync,
    /// The changes that this node's stored user table reflects.
    known: Known,
    /// After a wipe: the changes that every other node had, which this node must regain before it serves again.
    owed: Known,
    /// Until this simulated time, a wiped node does not know its cluster's record.
    founded_us: u64,
    cut_until_us: u64,
    tickets: BTreeMap<u64, usize>,
}

struct Packet {
    due_us: u64,
    from: usize,
    to: usize,
    message: UsersMessage,
    /// The changes to users that the receiver learns from this message.
    carries: Known,
}

/// Counts of the situations that a run reached.
#[derive(Default, PartialEq, Debug)]
struct Coverage {
    acknowledged: u64,
    unconfirmed: u64,
    wipes: u64,
    /// The number of deletions that were concurrent with another change of the same user.
    contested_deletions: u64,
}

struct World {
    seed: u64,
    random: Random,
    now_us: u64,
    has_faults: bool,
    /// An injected bug: nodes send every entry without its rules for single commands.
    drops_command_rules: bool,
    nodes: Vec<Node>,
    packets: Vec<Packet>,
    changes: Vec<Change>,
    coverage: Coverage,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let node = |writer| Node {
            disk: SimDisk::default(),
            sync: UserSync::new(UsersState::default(), writer),
            known: Known::new(),
            owed: Known::new(),
            founded_us: 0,
            cut_until_us: 0,
            tickets: BTreeMap::new(),
        };
        let count = random.between(3, 5);
        let nodes = (0..count).map(|_| node(random.draw())).collect();
        let (packets, changes, coverage) = Default::default();
        Self {
            seed,
            random,
            now_us: 0,
            has_faults: true,
            drops_command_rules: false,
            nodes,
            packets,
            changes,
            coverage,
        }
    }

    fn is_cut(&self, at: usize) -> bool {
        self.has_faults && self.nodes[at].cut_until_us > self.now_us
    }

    fn members(&self, at: usize) -> Members {
        let others = || (0..self.nodes.len()).filter(move |other| *other != at);
        let up = others().filter(|other| !self.is_cut(at) && !self.is_cut(*other));
        Members {
            others: others().map(|other| NodeId(other as u64)).collect(),
            up: up.map(|other| NodeId(other as u64)).collect_tree(),
            is_founded: self.now_us >= self.nodes[at].founded_us,
            may_be_more: false,
        }
    }

    /// Does what a real host does after node `at` has applied the changes `learned`: stores the node's state, then
    /// reports the outcomes and sends the messages in `out`. During faults, the node sometimes crashes instead.
    fn act_on(&mut self, at: usize, learned: Known, out: UsersOutbox) {
        if self.has_faults && self.random.chance(if out.must_store { 30_000 } else { 500 }) {
            return self.restart(at);
        }
        let node = &mut self.nodes[at];
        node.known.extend(learned);
        if out.must_store {
            node.disk.commit(&node.sync.state().batch(), true).unwrap();
        }
        for (ticket, confirmed) in out.outcomes {
            let change = node.tickets.remove(&ticket).expect("each change has one outcome");
            self.changes[change].is_acknowledged = confirmed.is_majority();
            self.coverage.acknowledged += u64::from(confirmed.is_majority());
            self.coverage.unconfirmed += u64::from(!confirmed.is_majority());
        }
        for (to, message) in out.sends {
            self.send(at, to.0 as usize, message);
        }
        self.check(at);
    }

    fn send(&mut self, from: usize, to: usize, message: UsersMessage) {
        let node = &self.nodes[from];
        let (ticket, names): (_, Vec<&String>) = match &message {
            UsersMessage::Entries { ticket, entries } => (*ticket, entries.iter().map(|(name, _)| name).collect()),
            _ => (None, Vec::new()),
        };
        // A resent change carries the entry as it was when the change was made.
        let origin = ticket.and_then(|ticket| node.tickets.get(&ticket));
        let known = origin.map_or(&node.known, |change| &self.changes[*change].past).iter().chain(origin);
        let carries: Known =
            known.copied().filter(|at| names.iter().any(|name| *name == self.changes[*at].name)).collect_tree();
        let message = match message {
            UsersMessage::Entries { ticket, entries } if self.drops_command_rules => UsersMessage::Entries {
                ticket,
                entries: entries.into_iter().map(|(name, entry)| (name, entry.without_command_rules())).collect(),
            },
            message => message,
        };
        let message: UsersMessage = codec::decode_message(&codec::encode_message(&message), usize::MAX).unwrap();
        let copies = if self.has_faults { *self.random.pick(&[0, 0, 1, 1, 1, 2]) } else { 1 };
        for _ in 0..copies {
            let due_us = self.now_us + self.random.below(if self.has_faults { 1_500_000 } else { STEP_US });
            self.packets.push(Packet { due_us, from, to, message: message.clone(), carries: carries.clone() });
        }
    }

    /// Cuts a node's power and starts it again. Its links end, and with them the messages on their way to it.
    fn restart(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.disk.cut_power(0);
        node.sync = UserSync::new(UsersState::load(&node.disk).unwrap().unwrap_or_default(), self.random.draw());
        node.tickets.clear();
        self.packets.retain(|packet| packet.to != at);
        self.check(at);
    }

    /// Wipes a node, unless another is still catching up or this one has the last copy of an acknowledged change.
    fn wipe(&mut self, at: usize) {
        let others = || self.nodes.iter().enumerate().filter(|(other, _)| *other != at).map(|(_, node)| node);
        let has_copy = |change: usize| others().any(|node| node.known.contains(&change));
        let is_safe = self.changes.iter().enumerate().all(|(change, one)| !one.is_acknowledged || has_copy(change));
        if !is_safe || !others().all(|node| node.sync.state().is_complete) {
            return;
        }
        let owed =
            (0..self.changes.len()).filter(|change| others().all(|node| node.known.contains(change))).collect_tree();
        let node = &mut self.nodes[at];
        node.disk.wipe();
        (node.known, node.owed, node.founded_us) = (Known::new(), owed, self.now_us + self.random.below(2_000_000));
        // A wipe takes long enough for the node's own messages to arrive or be lost.
        self.packets.retain(|packet| packet.from != at);
        self.coverage.wipes += 1;
        self.restart(at);
    }

    fn change(&mut self, at: usize, name: &'static str, line: Option<&str>) {
        let before = self.nodes[at].sync.state().table.user(name);
        let after = line.map_or(before.deleted(), |line| {
            let rules: Vec<Rule> = line.split(' ').map(|rule| Rule::parse(rule.as_bytes()).unwrap()).collect();
            rules::apply(&before, &rules, Salt::default()).unwrap_or_else(|_| before.clone())
        });
        let (revoked, is_deletion) = (&before.passwords - &after.passwords, !after.exists);
        let allows_del = after.may_run("del");
        let (members, mut out) = (self.members(at), UsersOutbox::default());
        let node = &mut self.nodes[at];
        if let Ok(ticket) = node.sync.write(self.now_us, vec![(name.to_owned(), after)], &members, &mut out) {
            let number = self.changes.len();
            node.tickets.insert(ticket, number);
            self.changes.push(Change {
                name,
                is_deletion,
                allows_del,
                revoked,
                past: node.known.clone(),
                is_acknowledged: false,
            });
            self.act_on(at, Known::from([number]), out);
        }
    }

    fn disturb(&mut self) {
        let (at, name) = (self.random.below(self.nodes.len() as u64) as usize, *self.random.pick(&NAMES));
        let password = self.changes.len();
        match self.random.below(100) {
            0..8 => self.change(at, name, Some(&format!("on >{password}"))),
            8..11 => self.change(at, name, Some(&format!("resetpass >{password}"))),
            11..13 => self.change(at, name, None),
            13 => self.nodes[at].cut_until_us = self.now_us + self.random.below(5_000_000),
            14 => self.restart(at),
            15 => self.wipe(at),
            16 => self.change(at, name, Some("+@write -del")),
            17 => self.change(at, name, Some("+del")),
            _ => {}
        }
    }

    fn step(&mut self) {
        self.now_us += STEP_US;
        while let Some(due) = self.packets.iter().position(|packet| packet.due_us <= self.now_us) {
            let Packet { from, to, message, carries, .. } = self.packets.swap_remove(due);
            if !self.is_cut(from) && !self.is_cut(to) {
                let (members, mut out) = (self.members(to), UsersOutbox::default());
                self.nodes[to].sync.handle(self.now_us, NodeId(from as u64), message, &members, &mut out);
                self.act_on(to, carries, out);
            }
        }
        if self.now_us.is_multiple_of(TICK_US) {
            for at in 0..self.nodes.len() {
                let (members, mut out) = (self.members(at), UsersOutbox::default());
                self.nodes[at].sync.tick(self.now_us, &members, &mut out);
                self.act_on(at, Known::new(), out);
            }
        }
    }

    /// Checks a node's table against the changes that the oracle knows it to have applied.
    fn check(&self, at: usize) {
        let (node, seed) = (&self.nodes[at], self.seed);
        let state = node.sync.state();
        assert!(!state.is_complete || node.known.is_superset(&node.owed), "seed {seed}: node {at} serves too early");
        for name in NAMES {
            let user = state.table.user(name);
            let allows_del = user.may_run("del");
            let known = || node.known.iter().map(|at| (at, &self.changes[*at])).filter(|(_, one)| one.name == name);
            for (number, change) in known() {
                assert!(user.passwords.is_disjoint(&change.revoked), "seed {seed}: a password of {name} was revived");
                let is_recreated = || known().any(|(_, later)| !later.is_deletion && later.past.contains(number));
                assert!(!change.is_deletion || !user.exists || is_recreated(), "seed {seed}: {name} was revived");
                let is_granted_again = || known().any(|(_, later)| later.allows_del && later.past.contains(number));
                assert!(change.allows_del || !allows_del || is_granted_again(), "seed {seed}: {name} regained DEL");
            }
        }
    }

    fn settle(&mut self) {
        self.has_faults = false;
        (0..QUIET_STEPS).for_each(|_| self.step());
        for node in &self.nodes {
            let stored = UsersState::load(&node.disk).unwrap().unwrap_or_default();
            assert!(stored.is_complete && stored == *self.nodes[0].sync.state(), "seed {}: not in sync", self.seed);
            let is_kept = |(at, change): (usize, &Change)| !change.is_acknowledged || node.known.contains(&at);
            assert!(self.changes.iter().enumerate().all(is_kept), "seed {}: a change was lost", self.seed);
        }
    }
}

fn run(seed: u64) -> Coverage {
    let mut world = World::new(seed);
    for _ in 0..FAULT_STEPS {
        world.disturb();
        world.step();
    }
    world.settle();
    for (at, deletion) in world.changes.iter().enumerate().filter(|(_, change)| change.is_deletion) {
        let is_concurrent = |later: &Change| later.name == deletion.name && !later.past.contains(&at);
        world.coverage.contested_deletions += u64::from(world.changes[at + 1..].iter().any(is_concurrent));
    }
    // Whatever happened before, one change without a concurrent one takes full effect.
    world.change(0, "ada", Some("reset on >last"));
    world.settle();
    let ada = world.nodes[1].sync.state().table.user("ada");
    assert!(ada.is_enabled && ada.passwords.len() == 1, "seed {seed}: the last change has no effect");
    world.coverage
}

#[test]
fn users_converge_and_nothing_revoked_returns() {
    let runs: Vec<Coverage> = (0..40).map(run).collect();
    let counts: [fn(&Coverage) -> u64; 4] =
        [|run| run.acknowledged, |run| run.unconfirmed, |run| run.wipes, |run| run.contested_deletions];
    let totals = counts.map(|count| runs.iter().map(count).sum::<u64>());
    assert!(totals.iter().all(|total| *total >= 20), "the runs are too tame: {totals:?}");
    assert_eq!(run(0), runs[0], "a seed determines its run");
}

#[test]
#[should_panic(expected = "regained DEL")]
fn the_oracle_catches_a_message_that_drops_command_rules() {
    let mut world = World { drops_command_rules: true, ..World::new(0) };
    world.settle();
    world.change(0, "ada", Some("+@write -del"));
    world.settle();
}
