//! Votes stay in stores, and session tokens stay with clients, across an upgrade. Their encodings are those of cluster version 7.

use std::sync::Arc;

use crate::data::clock::Hlc;
use crate::data::id::{Dot, Incarnation, NodeId, Partition};
use crate::data::mutation::{Delta, Mutation};
use crate::data::op::Key;
use crate::data::token::{KeyGroup, SessionToken};
use crate::wire::codec;
use crate::wire::serial::{Ballot, Proposal, Round, Vote};

const DOT: Dot = Dot { incarnation: Incarnation(21), counter: 22 };

#[test]
fn a_vote_keeps_its_encoding() {
    let ballot = Ballot { number: 23, node: NodeId(24), nonce: 25 };
    let mutations = vec![Mutation { dot: DOT, effects: Vec::new() }];
    let delta = Delta { key: Key::new("k"), op_id: None, remember: true, made: Hlc(41), basis: None, mutations };
    let proposal =
        Proposal { round: Round { ballot, number: 26 }, base: 42, time_ms: 43, deltas: Arc::new(vec![delta]) };
    let vote = Vote { promised: Some(Ballot { number: 44, ..ballot }), accepted: Some(proposal) };
    assert_eq!(hex::encode(codec::encode(&vote)), "05012c1819011718191a2a2b0100016b0001290001151600");
}

#[test]
fn a_session_token_keeps_its_text() {
    let mut token = SessionToken::default();
    token.advance(32, 33, 34_000);
    token.add(KeyGroup::of(Partition(35), &Key::new("k")), [DOT].into_iter().collect(), 36, 33);
    assert_eq!(token.to_string(), "ASAAAAAAAAAAIdCJAgAAAdCJAiNKJAEAFQAAAAAAAAAWAHjWCqI");
}
