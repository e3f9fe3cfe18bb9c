//! A layout change beside an absent member, which may still be serving its own clients.
//!
//! The only partition moves from the nodes 0, 1 and 2 to the nodes 1, 2 and 3. Each test breaks one rule with an injected bug.

use super::harness::numbered;
use super::*;
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::op::RequestError;
use crate::ring::circle::Fallbacks;
use crate::ring::record::{Command, Phase};

const LEAVER: usize = 0;
const NEWCOMER: usize = 3;

fn strict(read: Level, write: Level) -> Consistency {
    Consistency { read, write, owners_only: true, ..Consistency::default() }
}

struct Move {
    cluster: Cluster,
    record: Record,
}

impl Move {
    /// Writes `old` to all owners, and runs the copy with all members.
    fn copied(planted: InjectedBug) -> Self {
        let mut cluster =
            Cluster::configured(numbered(4, 3, 1), |id| ShardOptions { planted, ..ShardOptions::new(id) });
        cluster.ask_with(0, strict(Level::All, Level::All), put("old")).result.unwrap();
        let first = Record { epoch: 1, ..Record::first((*cluster.view.layout).clone()) };
        let mut layout = first.layout.successor();
        layout.members.retain(|member| member.id != cluster.id(LEAVER));
        let mut change = Self { cluster, record: first.after(&Command::Apply(layout), |_| true).unwrap() };
        change.publish(&[0, 1, 2, 3]);
        change
    }

    /// Gives these nodes the record, and lets them work.
    fn publish(&mut self, nodes: &[usize]) {
        self.cluster.view = View::of_record(&self.record).all_up();
        nodes.iter().for_each(|node| self.cluster.show_up(*node, |_| true));
        self.cluster.pass(3);
    }

    fn is_done(&self, node: usize) -> bool {
        self.cluster.nodes[node].1.progress().is_done
    }

    /// Advances the change up to `last` without the node `absent`, which learns nothing of it.
    fn advance_without(&mut self, absent: Option<usize>, last: Phase) {
        let present = Vec::from_iter((0..4).filter(|node| Some(*node) != absent));
        self.record = self.record.with_absent(&Vec::from_iter(absent.map(|node| self.cluster.id(node))), &[]);
        self.publish(&present);
        while self.record.phase() < Some(last) {
            assert!(present.iter().all(|node| self.is_done(*node)), "{:?}", self.record.phase());
            self.record = self.record.advanced().unwrap();
            self.publish(&present);
        }
    }

    fn ask(&mut self, node: usize, consistency: Consistency, op: Op) -> Result<Reply, RequestError> {
        self.cluster.ask_with(node, consistency, op).result
    }
}

#[test]
fn an_absent_member_completes_no_quorum_of_the_old_layout() {
    for (planted, is_acknowledged) in [(InjectedBug::None, false), (InjectedBug::AbsentMembersHeard, true)] {
        let mut change = Move::copied(planted);
        change.advance_without(Some(LEAVER), Phase::Copy);
        let quorum = strict(Level::Quorum, Level::Quorum);
        assert_eq!(change.ask(LEAVER, quorum, put("new")).is_ok(), is_acknowledged, "{planted:?}");
        assert!(change.ask(1, quorum, put("newer")).is_ok());
    }
}

#[test]
fn a_write_at_all_fails_while_an_absent_owner_can_answer_reads_at_one() {
    for (planted, is_acknowledged) in [(InjectedBug::None, false), (InjectedBug::AbsentHoldersUncounted, true)] {
        let mut change = Move::copied(planted);
        change.advance_without(Some(LEAVER), Phase::Drain);
        change.cluster.isolated = Some(LEAVER);
        let consistency = strict(Level::Count(1), Level::All);
        let written = change.ask(1, consistency, put("new"));
        assert_eq!(change.ask(LEAVER, consistency, Op::Get), Ok(text("old")));
        assert_eq!(written.is_ok(), is_acknowledged, "{written:?}");
        let sloppy = change.cluster.ask_with(1, Consistency { owners_only: false, ..consistency }, put("newer"));
        assert!(sloppy.result.is_ok() && sloppy.receipt.is_degraded() != is_acknowledged, "{sloppy:?}");
        assert!(change.ask(1, strict(Level::Quorum, Level::Quorum), put("newest")).is_ok());
    }
}

#[test]
fn an_owner_that_stays_must_catch_up_only_if_the_newcomer_is_absent() {
    for (absent, planted, is_done) in [
        (None, InjectedBug::None, true),
        (Some(NEWCOMER), InjectedBug::None, false),
        (Some(NEWCOMER), InjectedBug::StayersNeverCatchUp, true),
    ] {
        let mut change = Move::copied(planted);
        change.cluster.full.insert(2);
        change.ask(0, strict(Level::Quorum, Level::Quorum), put("new")).unwrap();
        change.advance_without(absent, Phase::CatchUp);
        let progress = change.cluster.nodes[2].1.progress();
        assert_eq!((progress.is_done, progress.lacks_room), (is_done, !is_done), "{absent:?}, {planted:?}");
    }
}

#[test]
fn a_leaving_owner_deletes_its_copy_beside_a_full_disk() {
    let mut change = Move::copied(InjectedBug::None);
    change.cluster.full.insert(2);
    change.ask(0, strict(Level::Quorum, Level::Quorum), put("new")).unwrap();
    change.advance_without(None, Phase::Release);
    assert!((0..4).all(|node| change.is_done(node)) && change.cluster.rows(LEAVER) == 0);
    change.cluster.take_down(1);
    assert_eq!(change.ask(2, strict(Level::Quorum, Level::Quorum), Op::Get), Ok(text("new")));
}

#[test]
fn a_returning_newcomer_counts_only_once_it_has_caught_up() {
    for (planted, is_stale) in [(InjectedBug::None, false), (InjectedBug::ReturningMembersTrusted, true)] {
        let mut change = Move::copied(planted);
        let consistency = strict(Level::Count(1), Level::All);
        change.cluster.isolated = Some(NEWCOMER);
        change.ask(0, consistency, put("new")).unwrap();
        change.advance_without(Some(NEWCOMER), Phase::Drain);
        change.publish(&[NEWCOMER]);
        assert_eq!(change.ask(NEWCOMER, consistency, Op::Get) == Ok(text("old")), is_stale, "{planted:?}");
        change.cluster.isolated = None;
        change.cluster.pass(5);
        assert_eq!(change.ask(NEWCOMER, consistency, Op::Get), Ok(text("new")));
    }
}

#[test]
fn a_tombstone_waits_for_an_absent_member_outside_the_circle() {
    for (planted, dropped) in [(InjectedBug::None, 0), (InjectedBug::AbsentMembersUnasked, 3)] {
        let mut cluster =
            Cluster::configured(numbered(7, 3, 1), |id| ShardOptions { planted, ..ShardOptions::new(id) });
        let first = Record::first((*cluster.view.layout).clone());
        let record = Record { epoch: 1, fallbacks: Fallbacks::Circle, ..first };
        cluster.view = View::of_record(&record.with_absent(&[cluster.id(6)], &[])).all_up();
        cluster.isolate(Some(6));
        cluster.run(0, "k", put("deleted"));
        cluster.run(0, "k", Op::Delete);
        cluster.wait(45);
        assert_eq!(cluster.count("delete_rows_dropped_total"), dropped, "{planted:?}");
    }
}

#[test]
fn an_outage_drops_operation_ids_except_those_of_increments() {
    let options = |id| ShardOptions { op_id_window_ms: 5_000, ..ShardOptions::new(id) };
    let mut cluster = Cluster { remember: true, ..Cluster::configured(numbered(3, 3, 1), options) };
    cluster.isolate(Some(2));
    cluster.run(0, "k", put("v"));
    cluster.run(0, "n", Op::Increment { by: Decimal::from_integer(1), integer: true });
    cluster.wait(60);
    assert_eq!(cluster.count("op_ids_forgotten_total"), 2, "one ID on each of two owners");
}
