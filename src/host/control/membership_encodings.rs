//! Pins the encodings of the membership messages that protocol version 7 adds.

use std::fmt::Write as _;

use crate::data::id::NodeId;
use crate::data::op::RequestError;
use crate::ring::record::Command;
use crate::ring::recovery::Recovery;
use crate::wire::admin::AdminRequest;
use crate::wire::codec;
use crate::wire::control::{Ballot, ControlBody, ControlMessage, SurveyRoute};
use crate::wire::peer_frame::PeerFrame;
use crate::wire::proxy::ProxyMessage;
use crate::wire::relay::RelayMessage;

const GOLDEN: &str = include_str!("../../../tests/compat/version-7/membership.txt");

fn frames() -> [(&'static str, PeerFrame); 7] {
    let control = |body| PeerFrame::Control(ControlMessage { epoch: 9, body });
    let route = SurveyRoute { asker: NodeId(1), target: NodeId(2), nonce: 3 };
    let ballot = Ballot { round: 1, proposer: NodeId(2) };
    let page = Box::new(ProxyMessage::Page(Err(RequestError::WrongType)));
    [
        ("founder", control(ControlBody::Founder { may_vote: true })),
        ("not-founder", control(ControlBody::NotFounder)),
        ("relayed-survey", control(ControlBody::RelayedSurvey(route))),
        ("relayed-answer", control(ControlBody::RelayedAnswer { route, version: 7, vote: Box::default() })),
        ("recover", control(ControlBody::Recover { ballot, lost: [NodeId(3)].into(), record: None })),
        ("recovery-voted", control(ControlBody::RecoveryVoted(Box::default()))),
        ("proxy-page", PeerFrame::Relay(RelayMessage::Proxy { ticket: 7, message: page })),
    ]
}

#[test]
fn the_membership_messages_keep_their_encodings() {
    let mut actual = String::new();
    for (name, frame) in frames() {
        assert_eq!(PeerFrame::decode(&frame.encode(), usize::MAX).as_ref(), Ok(&frame));
        let _ = writeln!(actual, "{name} {:x}", frame.encode());
    }
    let recover = Command::Recover(Recovery { epoch: 9, lost: [NodeId(3)].into(), moved: Vec::new() });
    let _ = writeln!(actual, "recover-command {:x}", codec::encode_v6(&AdminRequest::Run(recover)));
    assert!(actual == GOLDEN, "an encoding has changed; this build writes:\n{actual}");
}
