//! A session reads its own writes and never reads backwards, at level `one` and through any node.

use super::{Cluster, put, text};
use crate::data::consistency::Consistency;
use crate::data::op::{Condition, Op, Reply, Request, RequestError, SetExpiry};
use crate::data::terms::{Terms, TermsError};
use crate::data::token::SessionToken;
use crate::data::unit::{Action, Claim, LockId};

struct Session {
    cluster: Cluster,
    token: SessionToken,
    consistency: Consistency,
    max_age_ms: Option<u64>,
}

impl Session {
    fn on(cluster: Cluster) -> Self {
        Self { cluster, token: SessionToken::default(), consistency: Consistency::ONE, max_age_ms: None }
    }

    fn call(&mut self, node: usize, key: &str, op: Op) -> Result<Reply, TermsError> {
        let request = self.cluster.request(key, op, self.consistency);
        self.send(node, request)
    }

    fn run_action(&mut self, node: usize, action: Action, op: Op) -> Reply {
        let request = self.cluster.request("k", op, self.consistency).with_action(action);
        self.send(node, request).unwrap()
    }

    fn send(&mut self, node: usize, request: Request) -> Result<Reply, TermsError> {
        let terms = Terms { session: Some(self.token.clone()), max_age_ms: self.max_age_ms, ..Terms::default() };
        let (response, proof) = self.cluster.call(node, request, terms);
        response.result.as_ref().err().and_then(RequestError::terms).map_or(Ok(()), Err)?;
        self.token = proof.session.unwrap().to_string().parse().unwrap();
        Ok(response.result.unwrap())
    }

    fn run(&mut self, node: usize, op: Op) -> Reply {
        self.call(node, "k", op).unwrap()
    }

    /// Runs a write whose messages are all lost.
    fn run_alone(&mut self, node: usize, op: Op) {
        self.cluster.cut = (0..self.cluster.nodes.len()).map(|other| (node, other)).collect();
        self.run(node, op);
        self.cluster.cut.clear();
    }
}

#[test]
fn every_node_returns_a_write_that_only_one_owner_has() {
    let mut session = Session::on(Cluster::of(&["z"; 5], 1));
    session.run_alone(2, put("mine"));
    for max_age_ms in [None, Some(500), Some(500)] {
        session.max_age_ms = max_age_ms;
        (0..5).for_each(|node| assert_eq!(session.run(node, Op::Get), text("mine")));
    }
}

#[test]
fn a_member_that_the_session_saw_removed_stays_removed() {
    let mut session = Session::on(Cluster::new());
    session.cluster.run(0, "k", Op::SetAdd { members: vec!["a".into()] });
    session.cluster.cut.insert((0, 2));
    session.cluster.run(0, "k", Op::SetRemove { members: vec!["a".into()] });
    assert_eq!([2, 1, 2].map(|node| session.run(node, Op::SetLength)), [1, 0, 0].map(Reply::Integer));
}

#[test]
fn a_write_replaces_the_sessions_earlier_write_of_any_type() {
    for first in [put("first"), Op::SetAdd { members: vec!["a".into()] }] {
        let mut session = Session::on(Cluster { ahead_ms: Some((0, 300)), ..Cluster::new() });
        session.cluster.cut.insert((0, 2));
        session.run(0, first);
        session.run(2, put("second"));
        assert_eq!(session.run(1, Op::Get), text("second"));
        assert!(matches!(session.run(1, Op::Kinds), Reply::Kinds(kinds) if kinds.len() == 1));
    }
}

#[test]
fn a_write_that_is_only_a_hint_is_found() {
    let mut session = Session::on(Cluster::of(&["z"; 5], 1));
    session.run_alone(4, put("hinted"));
    assert_eq!(session.run(1, Op::Get), text("hinted"));
}

#[test]
fn an_unreachable_write_fails_only_its_own_key() {
    let mut session = Session::on(Cluster::new());
    session.cluster.isolate(Some(2));
    session.run(2, put("mine"));
    let cause = format!("{} did not answer", session.cluster.view.name_of(session.cluster.nodes[2].0));
    for op in [Op::Get, put("next")] {
        assert_eq!(session.call(0, "k", op), Err(TermsError::Behind(cause.clone())));
    }
    assert_eq!(session.call(0, "other", Op::Get), Ok(Reply::Value(None)));
    session.cluster.wipe(2);
    session.cluster.isolate(None);
    assert!(matches!(session.call(0, "k", Op::Get), Err(TermsError::Behind(cause)) if cause.contains("lost")));
}

#[test]
fn a_stable_write_leaves_the_token_and_a_wiped_owner_still_finds_it() {
    let mut session = Session::on(Cluster::new());
    session.run(0, put("mine"));
    let length = session.token.to_string().len();
    session.cluster.wait(3);
    session.run(0, Op::Get);
    assert!(session.token.to_string().len() < length);
    session.cluster.wipe(2);
    session.cluster.isolate(Some(2));
    assert!(matches!(session.call(2, "k", Op::Get), Err(TermsError::Behind(_))));
    session.cluster.isolate(None);
    assert_eq!(session.run(2, Op::Get), text("mine"));
}

#[test]
fn a_folded_write_is_still_returned() {
    let mut session = Session::on(Cluster { cut: [(0, 2)].into(), ..Cluster::new() });
    let keys = || (0..80).map(|number| format!("key{number}"));
    keys().for_each(|key| assert!(session.call(0, &key, put("mine")).is_ok()));
    assert!(session.token.floor_ms() > 0);
    keys().for_each(|key| assert_eq!(session.call(2, &key, Op::Get), Ok(text("mine"))));
}

#[test]
fn a_key_that_the_session_saw_expired_stays_expired() {
    let mut session = Session::on(Cluster { ahead_ms: Some((0, 300)), ..Cluster::new() });
    let expiry = SetExpiry::At(session.cluster.now.wall_ms + 200);
    session.run(1, Op::Set { value: "v".into(), expiry, condition: Condition::Always, old: false });
    assert_eq!([1, 0, 1].map(|node| session.run(node, Op::Exists)), [true, false, false].map(Reply::Bool));
}

#[test]
fn foreign_and_future_tokens_are_refused() {
    let mut session = Session::on(Cluster::new());
    let (origin, wall_ms) = (session.cluster.view.origin(), session.cluster.now.wall_ms);
    for (origin, time_ms) in [(!origin, wall_ms), (origin, wall_ms + 60_000)] {
        session.token = SessionToken::default();
        session.token.advance(origin, 1, time_ms);
        assert!(matches!(session.call(0, "k", put("v")), Err(TermsError::BadSession(_))));
    }
    assert_eq!(session.cluster.rows(0), 0);
}

#[test]
fn a_transaction_follows_the_session() {
    let mut session = Session::on(Cluster::new());
    session.run_alone(2, put("mine"));
    session.run_action(1, Action::Lock { unit: 7, claim: Claim::Firm, waited_us: 0, wait_us: 0 }, Op::Exists);
    let action = Action::Run(LockId { unit: 7, node: session.cluster.nodes[0].0 });
    assert_eq!(session.run_action(1, action, Op::Get), text("mine"));
}

/// The session writes at `one`, so that its entries fold within milliseconds.
#[test]
fn reads_of_random_keys_stay_in_their_zone_after_the_token_has_folded() {
    let mut session = Session::on(Cluster { delay_us: 20_000, ..Cluster::of(&["a", "a", "b", "b", "c", "c"], 1_024) });
    // The writes go first through the reader's node, and then through another zone.
    for (writer, local_min) in [(0, 300), (1, 151)] {
        session.token = SessionToken::default();
        let mut local = 0;
        for step in 0..300 {
            session.call(writer, &format!("key{}", step * 7 % 1_000), put("v")).unwrap();
            let began_ms = session.cluster.now.wall_ms;
            session.call(0, &format!("key{step}"), Op::Get).unwrap();
            local += usize::from(session.cluster.now.wall_ms == began_ms + 1);
        }
        assert!(session.token.floor_ms() > 0 && local >= local_min, "{local} of 300");
    }
}
