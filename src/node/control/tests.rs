//! Tests of founding and recovery, with control planes that exchange their messages in memory.

use std::collections::{BTreeMap, VecDeque};

use super::*;
use crate::ring::record::tests::{finalized, layout};
use crate::ring::record::{Command, FIRST_VERSION};
use crate::ring::recovery::Recovery;
use crate::storage::MemoryStore;
use crate::wire::control::Ballot;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn id(name: &str) -> NodeId {
    NodeId::from_name(name)
}

#[derive(Default)]
struct Cluster {
    running: BTreeMap<NodeId, Control>,
    /// The nodes that cannot reach each other.
    apart: BTreeSet<NodeId>,
    now_us: u64,
    outcome: Option<Result<(), CommandError>>,
}

impl Cluster {
    fn start(&mut self, name: &str, state: ControlState, has_mark: bool) {
        let control = Control::new(id(name), state, id(name).0 ^ self.now_us, InjectedBug::None);
        self.running.insert(id(name), control.with_founder_mark(has_mark));
        self.run();
    }

    fn is_linked(&self, one: NodeId, two: NodeId) -> bool {
        self.running.contains_key(&two) && !(self.apart.contains(&one) && self.apart.contains(&two))
    }

    fn call(&mut self, node: NodeId, call: impl FnOnce(&mut Control, u64, &mut ControlOutbox)) {
        let mut out = ControlOutbox::default();
        call(self.running.get_mut(&node).unwrap(), self.now_us, &mut out);
        let mut queue = VecDeque::from([(node, out)]);
        while let Some((from, out)) = queue.pop_front() {
            self.outcome = out.outcome.or(self.outcome.take());
            for (to, message) in out.sends {
                if self.is_linked(from, to) {
                    let mut out = ControlOutbox::default();
                    self.running.get_mut(&to).unwrap().handle(self.now_us, from, message, &mut out);
                    queue.push_back((to, out));
                }
            }
        }
    }

    /// Runs the nodes for longer than a command may take. They finish each phase at once.
    fn run(&mut self) {
        let nodes: Vec<NodeId> = self.running.keys().copied().collect();
        for _ in 0..200 {
            self.now_us += TICK_US;
            for node in &nodes {
                let up = nodes.iter().copied().filter(|other| self.is_linked(*node, *other)).collect();
                self.call(*node, |control, now_us, out| control.tick(now_us, up, Some(control.record().epoch), out));
            }
        }
    }

    fn submit(&mut self, command: Command) -> Result<(), CommandError> {
        self.call(id("a"), |control, now_us, out| control.submit(now_us, command, out).unwrap());
        self.run();
        self.outcome.take().unwrap()
    }

    fn state(&self, name: &str) -> &ControlState {
        self.running[&id(name)].state()
    }
}

fn empty() -> ControlState {
    ControlState::new(finalized(3, &NAMES))
}

fn voter() -> ControlState {
    ControlState { may_vote: true, ..empty() }
}

fn recover(lost: &[&str]) -> Command {
    Command::Recover(Recovery { epoch: 1, lost: lost.iter().copied().map(id).collect(), moved: Vec::new() })
}

#[test]
fn an_empty_store_waits_for_the_record_or_for_a_majority_without_one() {
    let first = || ControlState::new(Record::first(layout(3, &NAMES)));
    let report = || ControlBody::Report { done: false };
    for (from, epoch, body, is_known) in [
        ("b", 0, report(), true),
        ("stranger", 0, report(), false),
        ("b", 1, report(), false),
        ("b", 1, ControlBody::Record(Box::new(empty().record)), true),
    ] {
        let mut control = Control::new(id("a"), first(), 1, InjectedBug::default()).with_empty_store(true);
        control.handle(0, id(from), ControlMessage { epoch, body }, &mut ControlOutbox::default());
        assert_eq!(control.knows_record(), is_known, "{from} in epoch {epoch}");
    }
}

#[test]
fn a_new_cluster_finalizes_itself_once_every_member_has_started() {
    let mut cluster = Cluster::default();
    for (name, version) in NAMES.into_iter().zip([FIRST_VERSION, FIRST_VERSION, LATEST_VERSION]) {
        cluster.start(name, ControlState::new(Record::first(layout(3, &NAMES))), true);
        assert_eq!(cluster.state(name).record.version, version);
    }
}

#[test]
fn an_upgraded_cluster_keeps_its_version_when_every_disk_is_replaced() {
    let mut cluster = Cluster::default();
    for has_mark in [false, true] {
        for name in NAMES {
            cluster.start(name, ControlState::new(Record::first(layout(3, &NAMES))), has_mark);
            assert_eq!(cluster.state(name).record.version, FIRST_VERSION);
        }
    }
    assert_eq!(cluster.submit(Command::Finalize), Ok(()));
}

#[test]
fn a_start_of_an_earlier_release_invalidates_the_founder_mark() {
    let store = MemoryStore::new();
    assert_eq!([1, 2, 4, 5].map(|starts| FounderMark::renew(&store, starts).unwrap()), [true, true, false, false]);
}

#[test]
fn two_empty_members_without_a_link_regain_their_votes_through_the_third() {
    let mut cluster = Cluster { apart: [id("b"), id("c")].into(), ..Cluster::default() };
    cluster.start("a", voter(), false);
    cluster.start("b", empty(), false);
    assert!(!cluster.state("b").may_vote, "c may hold the only copy of its vote");
    cluster.start("c", empty(), false);
    assert!(cluster.state("b").may_vote && cluster.state("c").may_vote);
}

#[test]
fn survivors_without_votes_recover_and_retire_a_member_with_a_later_record() {
    let mut cluster = Cluster::default();
    cluster.start("a", empty(), false);
    cluster.start("b", empty(), false);
    assert_eq!(cluster.submit(Command::Evict { node: id("c"), accept_data_loss: true }), Err(CommandError::NoMajority));
    assert_eq!(cluster.submit(recover(&["c"])), Ok(()));
    let record = &cluster.state("b").record;
    assert!(record.is_stable() && record.layout.members.len() == 2, "{record:?}");
    cluster.start("c", ControlState::new(Record { epoch: 500, ..finalized(3, &NAMES) }), false);
    assert!(cluster.state("c").is_retired && !cluster.state("a").record.is_active(id("c")));
}

#[test]
fn a_recovery_needs_every_survivor_and_spares_a_member_that_one_of_them_reaches() {
    let mut cluster = Cluster { apart: [id("a"), id("c")].into(), ..Cluster::default() };
    cluster.start("a", voter(), false);
    assert_eq!(cluster.submit(recover(&["c"])), Err(CommandError::NoMajority), "b is down");
    cluster.start("b", voter(), false);
    cluster.start("c", voter(), false);
    assert_eq!(cluster.submit(recover(&["b"])), Err(CommandError::StillUp("b".into())));
    assert_eq!(cluster.submit(recover(&["c"])), Err(CommandError::NoMajority), "b reaches c");
    assert_eq!(cluster.state("a").record.epoch, 1);
}

#[test]
fn a_recovery_completes_an_interrupted_recovery_but_no_other_proposal() {
    let evict = Command::Evict { node: id("c"), accept_data_loss: false };
    for (earlier, outcome) in [(evict, Ok(())), (recover(&["c"]), Err(CommandError::Stale { current: 1 }))] {
        let (mut cluster, mut state) = (Cluster::default(), voter());
        let accepted = state.record.after(&earlier, |_| false).unwrap();
        paxos::accept(&mut state.vote, Ballot { round: 1, proposer: id("b") }, accepted.clone());
        cluster.start("a", state, false);
        assert_eq!(cluster.submit(recover(&["b", "c"])), outcome);
        assert_eq!(cluster.state("a").record == accepted, outcome.is_err());
    }
}

#[test]
fn a_recovery_replaces_an_interrupted_one_that_would_fence_a_survivor() {
    let (mut cluster, mut state) = (Cluster::default(), empty());
    let interrupted = state.record.after(&recover(&["c"]), |_| false).unwrap();
    paxos::accept(&mut state.vote, Ballot { round: 1, proposer: id("b") }, interrupted.clone());
    cluster.start("a", state, false);
    cluster.start("c", empty(), false);
    assert_eq!(cluster.submit(recover(&["b"])), Ok(()));
    cluster.start("b", ControlState::new(interrupted), false);
    assert!(cluster.state("b").is_retired && !cluster.state("c").is_retired);
}
