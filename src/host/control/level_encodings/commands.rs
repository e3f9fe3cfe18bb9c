//! Pins the messages and stored forms of serial commands, forwarded scripts and lists, as commit 6b03212 encodes them, and
//! the messages that cluster version 8 adds.
//!
//! The numbers and texts within a sample differ, so that swapped fields change the bytes.

use std::fmt::{Debug, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::data::clock::{Hlc, Stamp};
use crate::data::consistency::{Consistency, Receipt};
use crate::data::context::Context;
use crate::data::failure::{Applied, Code};
use crate::data::id::{Dot, Incarnation, Namespace, NodeId, OpId, Partition};
use crate::data::list::{End, ListOp};
use crate::data::mutation::{Delta, Mutation};
use crate::data::op::{Key, Op, Reply, Request, Response, ScanRequest};
use crate::data::row::Generation;
use crate::data::terms::{Proof, Terms, TermsError, UnitAction, UnitStep, Watch};
use crate::data::token::{KeyGroup, SessionToken};
use crate::node::replies::StoredReply;
use crate::wire::carriers::op::quick_length;
use crate::wire::carriers::stretch::{Change, Outline, Stretch};
use crate::wire::codec;
use crate::wire::levels::{Bounds, LevelBody, LevelMessage, Probe, ProbeReply, ReleasedReply};
use crate::wire::message::{Body, Collection};
use crate::wire::peer_frame::PeerFrame;
use crate::wire::proxy::{Delegation, ProxyMessage, ScriptCall, ScriptMessage, ScriptOutcome};
use crate::wire::serial::{
    Answer, Ballot, Call, Consent, Forwarded, Objection, Place, Proposal, Question, Report, Round, SerialBody, Task,
    Vote,
};
use crate::wire::unit::Claim;

const GOLDEN: &str = include_str!("../../../../tests/compat/version-7/commands.txt");
const GOLDEN_8: &str = include_str!("../../../../tests/compat/version-8/commands.txt");
const DOT: Dot = Dot { incarnation: Incarnation(21), counter: 22 };
const BALLOT: Ballot = Ballot { number: 23, node: NodeId(24), nonce: 25 };
const ROUND: Round = Round { ballot: BALLOT, number: 26 };
const PLACE: Place = Place { position: 27, time_ms: 28 };

fn request() -> Request {
    Request::new(Key::new("k"), Op::Get)
}

fn response() -> Response {
    Response { result: Ok(Reply::Integer(31)), receipt: Receipt::default() }
}

fn context() -> Context {
    let mut context = Context::default();
    context.insert(DOT);
    context
}

fn session() -> Option<SessionToken> {
    let mut token = SessionToken::default();
    token.advance(32, 33, 34_000);
    token.add(KeyGroup::of(Partition(35), &Key::new("k")), [DOT].into_iter().collect(), 36, 33);
    Some(token)
}

fn proof() -> Box<Proof> {
    Box::new(Proof { position: Some(37), age_ms: Some(38), session: session(), time_ms: Some(39), ..Proof::default() })
}

fn proposal() -> Proposal {
    let mutations = vec![Mutation { dot: DOT, effects: Vec::new() }];
    let delta = Delta { key: Key::new("k"), op_id: None, remember: true, made: Hlc(41), basis: None, mutations };
    Proposal { round: ROUND, base: 42, time_ms: 43, deltas: Arc::new(vec![delta]) }
}

fn vote() -> Vote {
    Vote { promised: Some(Ballot { number: 44, ..BALLOT }), accepted: Some(proposal()) }
}

fn script_outcome() -> Box<ScriptOutcome> {
    Box::new(ScriptOutcome {
        reply: "r".into(),
        receipt: Some((Receipt::default(), 2)),
        mutation: true,
        position: Some(3),
        age_ms: Some(4),
        session: session(),
    })
}

fn scripts() -> Vec<ProxyMessage> {
    let call = ScriptCall {
        source: Some("s".into()),
        keys: vec!["k".into()],
        arguments: vec!["a".into()],
        is_read_only: true,
        is_serial: false,
        login: Delegation { name: "u".into(), logouts: 1, rules: Some(2) },
        peer: "p".into(),
        namespace: Namespace(3),
        consistency: Consistency::default(),
        timeout_us: 4,
        max_age_ms: Some(5),
        session: session(),
    };
    let messages = [
        ScriptMessage::Offer([1; 20]),
        ScriptMessage::Accepted { has_source: true },
        ScriptMessage::Declined,
        ScriptMessage::Run(Box::new(call)),
        ScriptMessage::Waiting { has_client_left: true },
        ScriptMessage::Running,
        ScriptMessage::Part("p".into()),
        ScriptMessage::Done(script_outcome()),
        ScriptMessage::Abandon,
    ];
    messages.map(ProxyMessage::Script).into()
}

fn proxied() -> Vec<ProxyMessage> {
    let step = Some(UnitStep { unit: 3, action: UnitAction::Run });
    let terms = Terms {
        serial: Some(true),
        max_age_ms: Some(2),
        session: session(),
        if_equal: Some("v".into()),
        step,
        ..Terms::default()
    };
    let scan = ScanRequest { partition: Partition(2), after: Some(3), limit: 4, timeout_us: 5, majority: true };
    vec![
        ProxyMessage::Request { request: request(), deadline_ms: 7 },
        ProxyMessage::Response(response()),
        ProxyMessage::Scan(scan),
        ProxyMessage::Cancel,
        ProxyMessage::RequestWithTerms { request: request(), deadline_ms: 7, terms: Box::new(terms) },
        ProxyMessage::ResponseWithProof(response(), proof()),
    ]
}

fn serial() -> Vec<SerialBody> {
    let call = || Box::new(Call { request: request(), if_equal: Some("v".into()), stores_reply: true });
    let forward =
        |task| SerialBody::Forward(Forwarded { ticket: 7, task, timeout_us: 8, expires_ms: 9, path: vec![NodeId(10)] });
    let step = |action| forward(Task::Step(call(), UnitStep { unit: 11, action }));
    let ask = |question| SerialBody::Ask { round: ROUND, question };
    let reply = |result| SerialBody::Reply { round: ROUND, result };
    vec![
        forward(Task::Single(call())),
        step(UnitAction::Begin(vec![Watch { key: Key::new("w"), position: 12, existed: true }])),
        step(UnitAction::Run),
        step(UnitAction::Renew),
        step(UnitAction::Commit),
        step(UnitAction::Abort),
        forward(Task::Settle),
        SerialBody::Answer { ticket: 7, answer: Box::new(Answer { response: response(), place: Some(PLACE) }) },
        ask(Question::Prepare),
        ask(Question::Confirm),
        ask(Question::Accept { proposal: proposal(), seen: context() }),
        reply(Ok(Consent { seen: context(), is_bootstrapping: false, accepted: Some(proposal()) })),
        reply(Err(Objection::Outbid(BALLOT))),
        reply(Err(Objection::HasLeader)),
        reply(Err(Objection::Recovering)),
        SerialBody::Chosen(ROUND),
        SerialBody::Inquire { ticket: 7 },
        SerialBody::Vote { ticket: 7, vote: vote(), applied: 8 },
        SerialBody::Ping,
        SerialBody::Pong,
        SerialBody::NoRoom,
    ]
}

fn levels() -> Vec<LevelBody> {
    let bounds = Bounds { max_age_ms: Some(8), session: session() };
    vec![
        LevelBody::Forward { ticket: 7, request: Box::new(request()), bounds },
        LevelBody::ForwardReply { ticket: 7, response: Box::new(response()), proof: proof() },
        LevelBody::Probe(Probe { round: 7, digests: [(Partition(2), Some(3))].into() }),
        LevelBody::ProbeReply(ProbeReply { round: 7, lanes: 8, contexts: [(Partition(2), Some(context()))].into() }),
        LevelBody::DecidedRead(Box::new(Body::SyncPull { after: None })),
    ]
}

fn list_operations() -> Vec<ListOp> {
    let value = || Bytes::from("v");
    vec![
        ListOp::Push { end: End::Left, values: vec![value()], if_exists: true },
        ListOp::Pop { end: End::Right, count: 2 },
        ListOp::Length,
        ListOp::Range { start: 1, stop: -2 },
        ListOp::Index { index: 3 },
        ListOp::Set { index: 3, value: value() },
        ListOp::Insert { before: true, pivot: "p".into(), value: value() },
        ListOp::Remove { count: -2, value: value() },
        ListOp::Trim { start: 1, stop: -2 },
        ListOp::Positions { value: value(), rank: 2, count: 3, max_len: 5 },
        ListOp::Page { from: End::Right, after: Some("i".into()), skip: 2, limit: 3 },
        ListOp::RemoveId { id: "i".into() },
        ListOp::RemoveIds { ids: vec!["i".into()] },
        ListOp::Import { first: 2, values: vec![value()] },
    ]
}

/// Appends a numbered line for each sample, and checks that the sample can be decoded again.
fn pin<T: Serialize + DeserializeOwned + PartialEq + Debug>(text: &mut String, name: &str, samples: Vec<T>) {
    for (number, sample) in samples.into_iter().enumerate() {
        let bytes = codec::encode_v7(&sample);
        assert_eq!(codec::decode_v7(&bytes, usize::MAX), Ok(sample));
        let _ = writeln!(text, "{name}-{number} {bytes:x}");
    }
}

#[test]
fn serial_commands_scripts_and_lists_keep_their_encodings() {
    let mut actual = String::new();
    pin(&mut actual, "script", scripts());
    pin(&mut actual, "proxy", proxied());
    pin(&mut actual, "serial", serial());
    pin(&mut actual, "level", levels());
    pin(&mut actual, "list", list_operations());
    pin(&mut actual, "claim", vec![Claim::Reserved, Claim::Firm, Claim::Running]);
    let errors = [TermsError::Behind, TermsError::BadSession, TermsError::Conflict];
    pin(&mut actual, "terms-error", errors.map(|error| error("e".into())).into());
    let (after, expired, since) = (Some("i".into()), vec![Generation(3)], Some(context()));
    pin(
        &mut actual,
        "stretch",
        vec![Stretch { from: End::Left, after, limit: 2, counts_only: true, expired, since, part: Default::default() }],
    );
    let changes = Some(vec![Change { dot: DOT, id: "i".into(), growth: -1 }]);
    pin(&mut actual, "outline", vec![Outline { length: 2, digest: 3, count: 4, end: Some("e".into()), changes }]);
    let _ = writeln!(actual, "stored-vote {:x}", codec::encode(&vote()));
    let _ = writeln!(actual, "session-token {}", session().unwrap());
    assert!(actual == GOLDEN, "an encoding has changed; this build writes:\n{actual}");
}

#[test]
fn the_messages_of_version_8_keep_their_encodings() {
    let mut actual = String::new();
    let failures = [
        (Code::Script, Applied::No),
        (Code::NoReplicas, Applied::InPart),
        (Code::Timeout, Applied::Unknown),
        (Code::Behind, Applied::No),
    ];
    let failed = |(code, applied)| ProxyMessage::Script(ScriptMessage::Failed(script_outcome(), code, applied));
    pin(&mut actual, "script", failures.map(failed).into());
    let command = Forwarded { ticket: 7, task: Task::Settle, timeout_us: 8, expires_ms: 9, path: vec![NodeId(10)] };
    pin(&mut actual, "serial", vec![SerialBody::DatedForward { command, sender_ms: 11 }]);
    let (op_id, copy) =
        (OpId::new(12, [13; 10]), (Stamp { hlc: Hlc(14), incarnation: Incarnation(15) }, Bytes::from("r")));
    let replies = [
        ReleasedReply::Keep { op_id, copy: copy.clone() },
        ReleasedReply::Ask { ticket: 7, op_id },
        ReleasedReply::Found { ticket: 7, copy: Some(copy) },
    ];
    pin(&mut actual, "level", replies.map(LevelBody::ReleasedReply).into());
    let messages = vec![LevelMessage { partition: Partition(3), body: LevelBody::Serial(SerialBody::Ping) }.into()];
    pin(&mut actual, "frame", vec![PeerFrame::TracedLevels { epoch: 2, messages, traced: Vec::new() }]);
    let asked = LevelBody::AskContext { ticket: 7, key: Key::new("k"), op_id: None };
    pin(&mut actual, "context", vec![asked, LevelBody::Context { ticket: 7, seen: Some(context()) }]);
    let report =
        Some(Report { place: PLACE, consent: Consent { seen: context(), is_bootstrapping: true, accepted: None } });
    pin(&mut actual, "survey", vec![SerialBody::Survey { ticket: 7 }, SerialBody::Report { ticket: 7, report }]);
    let (ids, value) = (vec!["i".into()], Bytes::from("v"));
    let lists = [ListOp::QuickRemove { count: -2, value: value.clone() }, ListOp::RemoveEqual { ids, value }];
    let counts = [Collection::Members, Collection::Fields].map(quick_length);
    pin(&mut actual, "op", lists.map(ListOp::into_op).into_iter().chain(counts).collect());
    assert!(actual == GOLDEN_8, "an encoding has changed; this build writes:\n{actual}");
}

/// A stored reply expires within a day, so no sample store can show that a node still reads it.
#[test]
fn a_stored_reply_of_format_8_is_read() {
    let stored = [&codec::encode(&response().result)[..], &[0, 1, 27, 28]].concat();
    let reply = StoredReply::decode(&stored, None).expect("a stored reply");
    assert_eq!((reply.result, reply.unchanged, reply.place), (response().result, false, Some(PLACE)));
}
