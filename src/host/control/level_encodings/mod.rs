//! Pins the encodings of policies, terms and proofs, which protocol versions 7 and 8 add.

mod commands;

use crate::data::choices::{Choice, Choices, Rule};
use crate::data::consistency::Level;
use crate::data::id::{Namespace, Partition};
use crate::data::op::{Key, Op, Request, RequestError, Response};
use crate::data::terms::{Proof, TermsError};
use crate::ring::policy::Policy;
use crate::ring::record::tests::finalized;
use crate::ring::record::{Command, Record};
use crate::wire::admin::{AdminReply, AdminRequest};
use crate::wire::client::{ClientMessageV7, ClientTerms, ServerMessage, ServerMessageV7};
use crate::wire::codec;
use crate::wire::levels::{LevelBody, LevelMessage};
use crate::wire::peer_frame::PeerFrame;
use crate::wire::serial::SerialBody;

const GOLDEN: &str = include_str!("../../../../tests/compat/version-7/levels.txt");

#[test]
fn policies_terms_and_proofs_keep_their_encodings() {
    let policy = Policy::new(Namespace(2), "lock:");
    let record = finalized(1, &["a"]).after(&Command::AddPolicy(policy.clone()), |_| true).unwrap();
    let record = Record { version: 7, salt: 9, ..record };
    assert_eq!(codec::decode(&codec::encode(&record), usize::MAX), Ok(record.clone()));
    let request = Request::new(Key::new("k"), Op::Get);
    let terms =
        ClientTerms { serial: Some(true), max_age_ms: Some(5), session: None, if_equal: Some("v".into()), own: None };
    let response = Response { result: Err(RequestError::WrongType), receipt: Default::default() };
    let error = Some(TermsError::NotFinalized);
    let proof = Proof { position: Some(2), age_ms: Some(3), session: None, time_ms: Some(4), error, policy: None };
    let messages = vec![LevelMessage { partition: Partition(3), body: LevelBody::Serial(SerialBody::Ping) }.into()];
    let lines = [
        ("record", codec::encode(&record)),
        ("add-policy", codec::encode_v6(&AdminRequest::Run(Command::AddPolicy(policy.clone())))),
        ("remove-policy", codec::encode_v6(&AdminRequest::Run(Command::RemovePolicy(policy)))),
        ("hints", codec::encode_v6(&AdminRequest::Hints)),
        ("hints-for", codec::encode_v6(&AdminReply::HintsFor(vec!["a".into()]))),
        ("request", codec::encode_v7(&ClientMessageV7::Request { ticket: 7, request, terms })),
        ("response", codec::encode_v7(&ServerMessageV7::Response { ticket: 7, response, proof })),
        ("levels", PeerFrame::Levels { epoch: 9, messages }.encode_for(7)),
    ];
    let actual = lines.map(|(name, bytes)| format!("{name} {bytes:x}\n")).concat();
    assert!(actual == GOLDEN, "an encoding has changed; this build writes:\n{actual}");
}

#[test]
fn policies_with_levels_keep_their_encodings() {
    let (keys, one) = (Policy::new(Namespace(2), "cache:"), Level::Count(1));
    let own = Choices {
        read: Some(one),
        write: Some(Level::All),
        durable: Choice::Off,
        zones: Some(2),
        owners_only: Some(true),
        max_age_ms: Choice::On(5),
        fallback: Choice::On(Level::Any),
    };
    let record = Record { salt: 9, levels: [(keys.clone(), own)].into(), ..finalized(1, &["a"]) };
    let record = Record { version: 8, ..record };
    assert_eq!(codec::decode(&codec::encode(&record), usize::MAX), Ok(record.clone()));
    let (request, terms) = (Request::new(Key::new("k"), Op::Get), ClientTerms::default());
    let response = Response { result: Err(RequestError::WrongType), receipt: Default::default() };
    let (message, policy) =
        (Box::new(ServerMessage::Response { ticket: 7, response }), keys.with_rule(Rule::Levels(own)));
    let lines = [
        ("record", codec::encode(&record)),
        ("set-levels", codec::encode_v6(&AdminRequest::Run(Command::SetLevels(keys, own)))),
        ("request", codec::encode_v7(&ClientMessageV7::RequestWithChoices { ticket: 7, request, terms, own })),
        ("where", codec::encode_v7(&ClientMessageV7::Where { ticket: 7, key: Key::new("k") })),
        ("response", codec::encode_v7(&ServerMessageV7::WithPolicy { message, proof: Proof::default(), policy })),
    ];
    let actual = lines.map(|(name, bytes)| format!("{name} {bytes:x}\n")).concat();
    let golden = include_str!("../../../../tests/compat/version-8/policies.txt");
    assert!(actual == golden, "an encoding has changed; this build writes:\n{actual}");
}
