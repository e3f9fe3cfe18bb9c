//! Tests of founding, recovery, absences and fences, with control planes that exchange their messages in memory.

use std::collections::{BTreeMap, VecDeque};

use super::*;
use crate::data::id::StoreId;
use crate::node::handover::Progress;
use crate::ring::record::tests::{finalized, layout};
use crate::ring::record::{Command, Standing, Transition};
use crate::ring::recovery::Recovery;
use crate::wire::control::Ballot;
use crate::wire::message::Fence;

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
    bug: InjectedBug,
    horizon_us: u64,
    /// The fences to which each node's shards consent.
    consents: BTreeMap<NodeId, Vec<Fence>>,
    /// The time that a message takes.
    delay_us: u64,
    /// The messages in transit, as (arrival time, sender, recipient, message), in order.
    transit: VecDeque<(u64, NodeId, NodeId, ControlMessage)>,
}

impl Cluster {
    fn start(&mut self, name: &str, state: ControlState) {
        let control = Control::new(id(name), state, id(name).0 ^ self.now_us, self.bug);
        let control = control.with_store(StoreId(id(name).0)).with_horizon(self.horizon_us);
        self.running.insert(id(name), control.with_salt(id(name).0));
        self.run();
    }

    fn is_linked(&self, one: NodeId, two: NodeId) -> bool {
        self.running.contains_key(&two) && !(self.apart.contains(&one) && self.apart.contains(&two))
    }

    fn call(&mut self, node: NodeId, call: impl FnOnce(&mut Control, u64, &mut ControlOutbox)) {
        self.step(node, call);
        while self.transit.front().is_some_and(|(at_us, ..)| *at_us <= self.now_us) {
            let (_, from, to, message) = self.transit.pop_front().unwrap();
            if self.is_linked(from, to) {
                self.step(to, |control, now_us, out| control.handle(now_us, from, message, out));
            }
        }
    }

    fn step(&mut self, node: NodeId, call: impl FnOnce(&mut Control, u64, &mut ControlOutbox)) {
        let mut out = ControlOutbox::default();
        call(self.running.get_mut(&node).unwrap(), self.now_us, &mut out);
        self.outcome = out.outcome.or(self.outcome.take());
        let at_us = self.now_us + self.delay_us;
        self.transit.extend(out.sends.into_iter().map(|(to, message)| (at_us, node, to, message)));
    }

    /// Runs the nodes for longer than a command may take. They finish each phase at once.
    fn run(&mut self) {
        let nodes: Vec<NodeId> = self.running.keys().copied().collect();
        for _ in 0..200 {
            self.now_us += TICK_US;
            for node in &nodes {
                let up = nodes.iter().copied().filter(|other| self.is_linked(*node, *other)).collect();
                let fences = self.consents.get(node).cloned().unwrap_or_default();
                self.running.get_mut(node).unwrap().observe(Progress { fences, ..Progress::default() });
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

fn unfounded() -> ControlState {
    ControlState::new(Record::first(layout(3, &NAMES)))
}

fn voter() -> ControlState {
    ControlState { may_vote: true, ..empty() }
}

fn recover(lost: &[&str]) -> Command {
    Command::Recover(Recovery { epoch: 1, lost: lost.iter().copied().map(id).collect(), moved: Vec::new() })
}

#[test]
fn an_empty_store_waits_for_the_record_or_for_a_majority_of_founders() {
    let first = || ControlState::new(Record::first(layout(3, &NAMES)));
    let report = || ControlBody::Report { done: false };
    for (from, epoch, body, is_known) in [
        ("b", 0, report(), false),
        ("b", 0, ControlBody::Record(Box::new(Record { has_majority: true, ..first().record })), true),
        ("b", 1, report(), false),
        ("b", 1, ControlBody::Record(Box::new(empty().record)), true),
    ] {
        let mut control = Control::new(id("a"), first(), 1, InjectedBug::default()).with_empty_store(true);
        control.handle(0, id(from), ControlMessage { epoch, body }, &mut ControlOutbox::default());
        assert_eq!(control.knows_record(), is_known, "{from} in epoch {epoch}");
    }
}

#[test]
fn the_first_vote_ends_although_a_majority_was_wiped_during_it() {
    let first = || ControlState::new(Record::first(layout(3, &NAMES)));
    let ballot = Ballot { round: 1, proposer: id("a") };
    let vote = Vote { promised: Some(ballot), accepted: Some((ballot, finalized(3, &NAMES))) };
    let mut cluster = Cluster::default();
    cluster.start("b", first());
    cluster.start("c", first());
    cluster.start("a", ControlState { may_vote: true, vote, ..first() });
    assert_eq!(NAMES.map(|name| cluster.state(name).record.epoch), [1; 3]);
}

/// Returns node `a` with an empty store and a layout that lists only itself.
fn emptied_sole_member() -> Control {
    let control = Control::new(id("a"), ControlState::new(Record::first(layout(1, &["a"]))), 1, InjectedBug::None);
    control.with_salt(9).with_empty_store(true).with_listening(false)
}

/// Returns the record of a cluster that has grown from `a` to three members.
fn grown(salt: u64) -> Record {
    Record { epoch: 8, layout: layout(3, &NAMES), salt, ..finalized(1, &["a"]) }
}

fn wait(control: &mut Control, us: u64) {
    for at in 0..us / TICK_US {
        control.tick(at * TICK_US, BTreeSet::new(), None, &mut ControlOutbox::default());
    }
}

/// Passes `record` to `control`, and returns true if it supersedes that node.
fn offer(control: &mut Control, from: &str, record: &Record) -> bool {
    let (mut out, body) = (ControlOutbox::default(), ControlBody::Record(Box::new(record.clone())));
    control.handle(0, id(from), ControlMessage { epoch: record.epoch, body }, &mut out);
    out.superseded_by.is_some()
}

#[test]
fn an_emptied_sole_member_serves_and_decides_nothing_until_it_has_listened() {
    let mut control = emptied_sole_member();
    wait(&mut control, LISTEN_US - TICK_US);
    assert!(!control.knows_record() && control.record().epoch == 0);
    assert_eq!(
        control.submit(0, Command::Finalize { version: LATEST_VERSION }, &mut ControlOutbox::default()),
        Err(CommandError::Busy)
    );
    wait(&mut control, TICK_US);
    assert!(control.knows_record() && control.record().cluster_id() == Some(9));
}

#[test]
fn a_listening_node_waits_for_an_announced_record_and_prefers_one_with_other_members() {
    let outdated = Record { salt: 5, ..finalized(1, &["a"]) };
    for has_grown in [false, true] {
        let mut control = emptied_sole_member();
        wait(&mut control, LISTEN_US - TICK_US);
        let report = ControlMessage { epoch: 1, body: ControlBody::Report { done: false } };
        control.handle(0, id("joiner"), report, &mut ControlOutbox::default());
        wait(&mut control, LISTEN_US - TICK_US);
        assert!(!offer(&mut control, "joiner", &outdated) && !control.knows_record());
        assert!(!(has_grown && offer(&mut control, "b", &grown(5))));
        wait(&mut control, LISTEN_US);
        assert_eq!(*control.record(), if has_grown { grown(5) } else { outdated.clone() });
    }
}

#[test]
fn a_sole_member_that_has_served_stops_instead_of_joining_other_members() {
    // The former cluster has another ID, was upgraded, or is the one from which an old copy of the disk stems.
    for salt in [5, 0, 9] {
        let mut control = emptied_sole_member();
        wait(&mut control, LISTEN_US);
        let own = control.state().clone();
        assert!(offer(&mut control, "b", &grown(salt)), "{salt}");
        let mut out = ControlOutbox::default();
        control.greet(id("b"), &mut out);
        assert!(out.sends.is_empty() && *control.state() == own);
    }
    let mut control = emptied_sole_member();
    wait(&mut control, LISTEN_US);
    assert!(!offer(&mut control, "joiner", &grown(5)) && !offer(&mut control, "b", &Record { origin: 1, ..grown(5) }));
    let mut restarted = Control::new(id("a"), control.state().clone(), 1, InjectedBug::None).with_listening(true);
    assert!(!restarted.knows_record() && offer(&mut restarted, "b", &grown(5)));
}

#[test]
fn no_member_adopts_the_record_of_another_cluster() {
    let mut control = Control::new(id("b"), ControlState::new(grown(5)), 1, InjectedBug::None);
    for salt in [0, 9] {
        assert!(!offer(&mut control, "a", &Record { epoch: 99, ..grown(salt) }) && *control.record() == grown(5));
    }
}

#[test]
fn a_majority_founds_a_cluster_and_the_last_member_confirms_its_salt() {
    for order in [["a", "b", "c"], ["c", "b", "a"], ["b", "c", "a"]] {
        let mut cluster = Cluster::default();
        cluster.start(order[0], unfounded());
        assert!(!cluster.running[&id(order[0])].knows_record());
        cluster.start(order[1], unfounded());
        let salt = cluster.state(order[0]).record.salt;
        let all_have = |cluster: &Cluster, epoch| {
            cluster
                .running
                .values()
                .all(|it| it.knows_record() && (it.record().epoch, it.record().salt) == (epoch, salt))
        };
        assert!(all_have(&cluster, 0), "{order:?}");
        cluster.start(order[2], unfounded());
        assert!(all_have(&cluster, 1), "{order:?}");
    }
}

#[test]
fn a_wiped_majority_adopts_the_record_of_a_member_that_returns() {
    // The member has an agreed record, or has served under a provisional one whose salt is the lowest.
    for (record, salt) in
        [(Record { salt: 7, ..empty().record }, 7), (Record { has_majority: true, ..unfounded().record }, 0)]
    {
        let mut cluster = Cluster::default();
        cluster.start("a", unfounded());
        cluster.start("b", unfounded());
        assert!(cluster.submit(Command::Evict { node: id("c"), accept_data_loss: true }).is_err());
        let provisional = &cluster.state("a").record;
        assert_eq!((provisional.standing(), provisional.cluster_id()), (Standing::Provisional, None));
        cluster.start("c", ControlState::new(record));
        let expected = Record { salt, ..empty().record };
        assert!(cluster.running.values().all(|it| it.knows_record() && *it.record() == expected), "salt {salt}");
    }
}

/// Pretends that a next release exists, which supports this release's cluster version and a newer one.
#[test]
fn an_upgrade_to_a_next_release_is_finalized_only_once_every_member_runs_it() {
    const NEXT: u16 = LATEST_VERSION + 1;
    let mut cluster = Cluster::default();
    NAMES.into_iter().for_each(|name| cluster.start(name, voter()));
    let versions = |cluster: &Cluster| NAMES.map(|name| cluster.state(name).record.version);
    for (upgraded, name) in NAMES.into_iter().enumerate() {
        let old = NAMES[upgraded..].iter().map(|name| name.to_string()).collect();
        assert_eq!(cluster.submit(Command::Finalize { version: NEXT }), Err(CommandError::NotUpgraded(old)));
        cluster.running.get_mut(&id(name)).unwrap().newest_version = NEXT;
        cluster.run();
        assert_eq!(versions(&cluster), [LATEST_VERSION; 3], "only an operator finalizes");
    }
    let stopped = cluster.running.remove(&id("c")).unwrap();
    assert_eq!(cluster.submit(Command::Finalize { version: NEXT }), Err(CommandError::NotUpgraded(vec!["c".into()])));
    cluster.running.insert(id("c"), stopped);
    assert_eq!(cluster.submit(Command::Finalize { version: NEXT }), Ok(()));
    assert_eq!(versions(&cluster), [NEXT; 3]);
    assert_eq!(cluster.state("a").record.agreed_version(), NEXT);
}

#[test]
fn two_empty_members_without_a_link_regain_their_votes_through_the_third() {
    let mut cluster = Cluster { apart: [id("b"), id("c")].into(), ..Cluster::default() };
    cluster.start("a", voter());
    cluster.start("b", empty());
    assert!(!cluster.state("b").may_vote, "c may hold the only copy of its vote");
    cluster.start("c", empty());
    assert!(cluster.state("b").may_vote && cluster.state("c").may_vote);
}

#[test]
fn survivors_without_votes_recover_and_retire_a_member_with_a_later_record() {
    let mut cluster = Cluster::default();
    cluster.start("a", empty());
    cluster.start("b", empty());
    assert_eq!(cluster.submit(Command::Evict { node: id("c"), accept_data_loss: true }), Err(CommandError::NoMajority));
    assert_eq!(cluster.submit(recover(&["c"])), Ok(()));
    let record = &cluster.state("b").record;
    assert!(record.is_stable() && record.layout.members.len() == 2, "{record:?}");
    cluster.start("c", ControlState::new(Record { epoch: 500, ..finalized(3, &NAMES) }));
    assert!(cluster.state("c").is_retired && !cluster.state("a").record.is_active(id("c")));
}

#[test]
fn a_recovery_needs_every_survivor_and_spares_a_member_that_one_of_them_reaches() {
    let mut cluster = Cluster { apart: [id("a"), id("c")].into(), ..Cluster::default() };
    cluster.start("a", voter());
    assert_eq!(cluster.submit(recover(&["c"])), Err(CommandError::NoMajority), "b is down");
    cluster.start("b", voter());
    cluster.start("c", voter());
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
        cluster.start("a", state);
        assert_eq!(cluster.submit(recover(&["b", "c"])), outcome);
        assert_eq!(cluster.state("a").record == accepted, outcome.is_err());
    }
}

#[test]
fn a_recovery_replaces_an_interrupted_one_that_would_fence_a_survivor() {
    let (mut cluster, mut state) = (Cluster::default(), empty());
    let interrupted = state.record.after(&recover(&["c"]), |_| false).unwrap();
    paxos::accept(&mut state.vote, Ballot { round: 1, proposer: id("b") }, interrupted.clone());
    cluster.start("a", state);
    cluster.start("c", empty());
    assert_eq!(cluster.submit(recover(&["b"])), Ok(()));
    cluster.start("b", ControlState::new(interrupted));
    assert!(cluster.state("b").is_retired && !cluster.state("c").is_retired);
}

#[test]
fn a_vote_of_many_distant_members_ends_and_builds_at_most_one_placement_table() {
    let names: Vec<String> = (1..24).map(|number| format!("n{number}")).collect();
    let names: Vec<&str> = ["a"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let evict = Command::Evict { node: id("n23"), accept_data_loss: false };
    for (command, survivors) in [(evict, 23), (recover(&names[8..]), 8)] {
        let mut cluster = Cluster { delay_us: 500_000, ..Cluster::default() };
        let state = ControlState { may_vote: true, ..ControlState::new(finalized(3, &names)) };
        let start = |name: &&str| (id(name), Control::new(id(name), state.clone(), id(name).0, InjectedBug::None));
        cluster.running = names[..survivors].iter().map(start).collect();
        cluster.run();
        let before = crate::ring::table::BUILT.get();
        assert_eq!(cluster.submit(command), Ok(()), "{survivors} survivors");
        assert!(crate::ring::table::BUILT.get() - before <= 1, "{survivors} survivors");
    }
}

#[test]
fn the_founders_of_a_large_cluster_send_few_messages_at_a_time_and_finalize_it() {
    let names: Vec<String> = (0..30).map(|number| format!("n{number}")).collect();
    let state = ControlState::new(Record::first(layout(3, &names.iter().map(String::as_str).collect::<Vec<_>>())));
    let start = |name: &String| (id(name), Control::new(id(name), state.clone(), id(name).0, InjectedBug::None));
    let (mut out, (_, mut lone)) = (ControlOutbox::default(), start(&names[1]));
    lone.tick(0, BTreeSet::new(), None, &mut out);
    assert!(out.sends.len() < names.len() / 2, "{} messages", out.sends.len());
    let mut cluster = Cluster { running: names.iter().map(start).collect(), ..Cluster::default() };
    cluster.run();
    assert!(cluster.running.values().all(|control| control.record().version == LATEST_VERSION));
}

#[test]
fn survivors_that_repeat_an_interrupted_vote_do_not_delay_a_recovery() {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p"];
    let record = finalized(3, &names);
    let ballot = Ballot { round: 9, proposer: id("p") };
    let vote = Vote { promised: Some(ballot), accepted: Some((ballot, Record { epoch: 2, ..record.clone() })) };
    let state = ControlState { may_vote: true, vote, ..ControlState::new(record) };
    for seed in 0..10 {
        let start =
            |name: &&str| (id(name), Control::new(id(name), state.clone(), id(name).0 ^ seed, InjectedBug::None));
        let mut cluster = Cluster { running: names[..8].iter().map(start).collect(), ..Cluster::default() };
        cluster.run();
        assert_eq!(cluster.submit(recover(&names[8..])), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_change_ends_beside_one_dead_member_and_waits_in_the_copy_beside_two() {
    let (old, new) = (["a", "b", "c", "d", "e"], ["a", "b", "c", "d", "e", "f"]);
    for (running, bug, phase) in [
        (4, InjectedBug::None, None),
        (3, InjectedBug::None, Some(Phase::Copy)),
        (3, InjectedBug::AbsentMajoritySkipped, None),
    ] {
        let record = Record { layout: Layout { partitions: 64, ..layout(3, &old) }, ..finalized(3, &old) };
        let mut cluster = Cluster { bug, ..Cluster::default() };
        let state = ControlState::new(record.clone());
        old[..running].iter().for_each(|name| cluster.start(name, ControlState { may_vote: true, ..state.clone() }));
        cluster.start("f", state.clone());
        let layout = Layout { members: layout(3, &new).members, ..record.layout.successor() };
        let joiners = [(id("f"), StoreId(id("f").0))].into();
        let begin = Transition { layout, evicted: BTreeSet::new(), accept_data_loss: false, joiners };
        assert_eq!(cluster.submit(Command::Begin(begin)), Ok(()));
        assert_eq!(
            (cluster.state("a").record.phase(), cluster.state("f").may_vote),
            (phase, true),
            "{running}, {bug:?}"
        );
        assert_eq!(cluster.state("a").record.attendance.absent.len(), 5 - running);

        old[running..].iter().for_each(|name| cluster.start(name, ControlState { may_vote: true, ..state.clone() }));
        let record = &cluster.state("e").record;
        assert!(record.is_stable() && record.layout.members.len() == 6 && record.attendance.absent.is_empty());
    }
}

fn downtime_of_c(cluster: &Cluster) -> u64 {
    cluster.state("a").record.attendance.downtimes.get(&id("c")).map_or(0, |downtime_us| downtime_us / 1_000_000)
}

#[test]
fn each_epoch_of_a_countdown_records_a_whole_step_however_long_its_vote_takes() {
    for delay_us in [0, TICK_US, 3 * TICK_US] {
        let mut cluster = Cluster { horizon_us: 64_000_000, delay_us, ..Cluster::default() };
        ["a", "b"].into_iter().for_each(|name| cluster.start(name, voter()));
        cluster.run();
        let epochs = cluster.state("a").record.epoch - voter().record.epoch;
        assert!(epochs >= 3 && downtime_of_c(&cluster) == 4 * epochs, "{epochs} epochs at a delay of {delay_us} us");
    }
}

#[test]
fn a_downtime_counts_only_while_a_majority_runs_and_ends_when_the_member_returns() {
    let mut cluster = Cluster { horizon_us: 64_000_000, ..Cluster::default() };
    cluster.start("a", voter());
    assert_eq!(downtime_of_c(&cluster), 0);
    cluster.start("b", voter());
    assert_eq!(downtime_of_c(&cluster), 8, "two steps of four seconds");
    cluster.running.remove(&id("b"));
    cluster.run();
    let state = cluster.state("a").clone();
    cluster.start("a", state.clone());
    assert_eq!(downtime_of_c(&cluster), 8, "neither a minority nor a restart changes the count");
    cluster.start("b", state);
    assert_eq!(downtime_of_c(&cluster), 16);
    cluster.start("c", voter());
    assert_eq!(downtime_of_c(&cluster), 0);
}

#[test]
fn a_record_fences_a_member_only_with_the_consent_of_all_others() {
    let fence = Fence { node: id("c"), store: StoreId(7) };
    for (consenting, bug, is_fenced) in
        [(2, InjectedBug::None, true), (1, InjectedBug::None, false), (1, InjectedBug::ConsentsNotAwaited, true)]
    {
        let mut cluster = Cluster { bug, horizon_us: 2_000_000, ..Cluster::default() };
        ["a", "b"].into_iter().for_each(|name| cluster.start(name, voter()));
        cluster.consents = NAMES[..consenting].iter().map(|name| (id(name), vec![fence])).collect();
        cluster.run();
        assert_eq!(cluster.state("b").record.attendance.is_fenced(fence.node, fence.store), is_fenced, "{bug:?}");
    }
}

#[test]
fn a_change_does_not_wait_for_a_member_that_dies_when_it_is_done_or_that_lacks_its_vote() {
    let (old, new) = (["a", "b", "c", "d", "e"], ["a", "b", "c", "d", "e", "f"]);
    let record = finalized(5, &old);
    let layout = Layout { members: layout(5, &new).members, ..record.layout.successor() };
    let copy =
        ControlState { may_vote: true, ..ControlState::new(record.after(&Command::Apply(layout), |_| true).unwrap()) };
    let mut cluster = Cluster::default();
    // The change stays in its first phase without the joining node.
    old.iter().for_each(|name| cluster.start(name, copy.clone()));
    cluster.running.remove(&id("e"));
    cluster.run();
    assert!(cluster.state("b").record.is_absent(id("e")));
    // The first voter returns with an empty disk, and cannot restore its vote without the dead member.
    cluster.start("a", ControlState::new(cluster.state("b").record.clone()));
    cluster.start("f", copy);
    let record = &cluster.state("b").record;
    assert!(record.is_stable() && record.is_absent(id("a")), "{record:?}");
}
