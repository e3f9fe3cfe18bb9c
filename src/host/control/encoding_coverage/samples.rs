//! Pins the messages of commit 91e5e12c that no other golden file has, and the released types that carry some of them.
//!
//! The numbers and texts within a sample differ, so that swapped fields change the bytes.

use std::fmt::Debug;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::path::Path;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::data::acl::password::Salt;
use crate::data::acl::table::Table;
use crate::data::acl::user::User;
use crate::data::acl::{Denial, rules};
use crate::data::choices::{Choice, Choices, Rule};
use crate::data::clock::Hlc;
use crate::data::consistency::{Level, Receipt};
use crate::data::context::Context;
use crate::data::failure::{Code, Failure, Feature, Invalid};
use crate::data::flush::{Cutoff, FlushOp, KeyPart};
use crate::data::hyperloglog::{Sketch, SketchOp};
use crate::data::id::{Dot, Incarnation, Namespace, NodeId, OpId, Partition, StoreId};
use crate::data::list::{End, ListOp};
use crate::data::mutation::Delta;
use crate::data::notification::Notified;
use crate::data::op::{Condition, Key, Op, Reply, Request, RequestError, Response, ScanRequest};
use crate::data::path::{self, Component};
use crate::data::row::{Generation, Row, Sibling};
use crate::data::sorted::{Position, Range, ScoreChange, ScoreRule, Selection, SortedOp};
use crate::data::step::StepOp;
use crate::data::terms::{Proof, Terms};
use crate::data::types::Type;
use crate::ring::circle::Fallbacks;
use crate::ring::policy::Policy;
use crate::ring::record::tests::layout;
use crate::ring::record::{Change, Command, CommandError, Phase, Record};
use crate::wire::admin::{AdminReply, AdminRequest, Succession};
use crate::wire::backup::{BackupReply, BackupRequest, BackupStep, BackupSummary, JobStatus};
use crate::wire::bundle::{self, Bundle, Decline, Turn, Verdict, Work};
use crate::wire::carriers::op::finish_delete;
use crate::wire::carriers::scan::ScanMode;
use crate::wire::carriers::scope::{Summary, Window};
use crate::wire::carriers::stretch::{Outline, Stretch};
use crate::wire::client::{ClientMessageV7, Fitness, ServerMessage, ServerMessageV7};
use crate::wire::codec;
use crate::wire::control::{Ballot, ControlBody, HandoverBody, RoundResult};
use crate::wire::feed::{self, Changes, FeedBody};
use crate::wire::flush::{FlushNews, FlushRecord, PauseRequest};
use crate::wire::forwarding::{Forwarding, ForwardingBody, Leg, Relayed};
use crate::wire::increments::TalliedIncrement;
use crate::wire::interest::{Announcement, Interest};
use crate::wire::levels::{AskedOperation, Bounds, EarlyReply, LevelBody, Probe, ProbeReply};
use crate::wire::message::{Body, PeerMessage, Refusal};
use crate::wire::peer_frame::{MessageBatch, PeerFrame};
use crate::wire::proxy::ProxyMessage;
use crate::wire::relay::{Audience, Publication, Question, RelayMessage, Topic, WakeUp};
use crate::wire::row_digests::{RowDigests, SyncPage};
use crate::wire::together::Together;
use crate::wire::unit::{Action, Claim, Envelope, LockId, Place};
use crate::wire::users::{UsersMessage, UsersReply, UsersRequest};
use crate::wire::write_batch::{EncodedDelta, WriteBatch};
use crate::wire::zone::ZoneBody;

/// Returns a line `name hex` for each sample, and checks that the sample can be decoded again.
fn pin<T>(name: &str, samples: impl IntoIterator<Item = T>) -> String
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let line = |sample: T| {
        let bytes = codec::encode_v7(&sample);
        assert_eq!(codec::decode_v7(&bytes, usize::MAX), Ok(sample));
        format!("{name} {bytes:x}\n")
    };
    samples.into_iter().map(line).collect()
}

fn dot(counter: u64) -> Dot {
    Dot { incarnation: Incarnation(21), counter }
}

fn context(counter: u64) -> Context {
    Context::from_iter([dot(1), dot(counter), dot(counter + 1)])
}

fn response() -> Response {
    Response { result: Ok(Reply::Integer(31)), receipt: Receipt::default() }
}

fn handovers() -> String {
    let digests = RowDigests { after: "a".into(), last: Some("l".into()), buckets: vec![[1; 8]] };
    let row = Row::Sibling(Sibling { dot: dot(2), life: Generation(3), payload: "v".into() });
    let page = SyncPage {
        seen: context(4),
        dead: vec![dot(6)],
        after: Some("a".into()),
        rows: vec![("k".into(), row)],
        next: Some("n".into()),
        equal: vec![true, false],
    };
    let result = RoundResult { floor: Hlc(2), target: context(3), confirmed: context(5) };
    let bodies = [
        HandoverBody::CompareRows(Box::new(digests)),
        HandoverBody::DifferingRows(Box::new(page)),
        HandoverBody::RoundResult(Box::new(result)),
    ];
    pin("HandoverBody", bodies)
}

fn forwards() -> String {
    let request = Request::new(Key::new("k"), Op::Get);
    let vouched = LevelBody::VouchedForward { ticket: 7, request: Box::new(request.clone()), seen: context(8) };
    let early = EarlyReply { ticket: 7, response: Box::new(response()), first: 8, last: dot(9) };
    let terms = Box::new(Terms { max_age_ms: Some(8), ..Terms::default() });
    let proxied = ProxyMessage::RequestWithFallback { request, deadline_ms: 7, terms, fallback: Level::Count(9) };
    pin("LevelBody", [vouched, LevelBody::EarlyReply(early)]) + &pin("ProxyMessage", [proxied])
}

fn relayed() -> String {
    let ask = |question| RelayMessage::Ask { ticket: 7, question };
    let answer = |audience| RelayMessage::Answer { ticket: 7, audience };
    let mut interest = Interest::default();
    // This channel has a low group, which keeps the bit set short.
    interest.add(Topic::Channel, b"bn");
    interest.add(Topic::Pattern, b"p");
    let messages = [
        RelayMessage::Await(vec![2]),
        RelayMessage::Wake(vec![2]),
        ask(Question::Deliver(Publication { is_sharded: true, channel: "c".into(), payload: "p".into() })),
        ask(Question::Receivers { is_sharded: false, channel: "c".into() }),
        ask(Question::Subscribers { topic: Topic::Channel, channels: vec!["c".into()] }),
        ask(Question::Names { topic: Topic::Pattern, pattern: None }),
        ask(Question::Names { topic: Topic::Shard, pattern: Some("p".into()) }),
        answer(Audience::Counts(vec![2])),
        answer(Audience::Names(vec!["c".into()])),
        answer(Audience::Refused("r".into())),
        RelayMessage::WakeInTurn(vec![WakeUp { hash: 2, first: NodeId(3) }]),
        RelayMessage::Interest { announcement: Announcement { process: 2, number: 3, interest }, asks: false },
        RelayMessage::InterestKnown { process: 2, number: 3 },
    ];
    pin("RelayMessage", messages)
}

fn users() -> String {
    let rules = ["on", ">p", "%R~r", "%W~w", "&c", "+@read", "+set", "-strlen"];
    let rules = rules.map(|rule| rules::Rule::parse(rule.as_bytes()).unwrap());
    let user = rules::apply(&User::default(), &rules, Salt::new("c", 2, "u")).unwrap();
    let entries = vec![("u".to_owned(), Table::default().write(8, "u", user).into())];
    let requests = [
        UsersRequest::List { after: "u".into() },
        UsersRequest::Set { name: "u".into(), rules: vec!["r".into()] },
        UsersRequest::Delete { names: vec!["u".into()] },
    ];
    let replies = [
        UsersReply::Page(vec![("u".into(), "r".into())]),
        UsersReply::Changed { count: 2, warnings: vec!["w".into()] },
        UsersReply::Refused("r".into()),
        UsersReply::Unconfirmed("u".into()),
    ];
    pin("UsersMessage", [UsersMessage::EntriesV7 { ticket: Some(7), entries }])
        + &pin("AdminRequest", requests.map(AdminRequest::Users))
        + &pin("AdminReply", replies.map(AdminReply::Users))
}

fn records_and_policies() -> String {
    let policy = Policy::new(Namespace(2), "p");
    let plain = Record { origin: 1, epoch: 10, settled: 9, version: 8, ..Record::first(layout(1, &["a"])) };
    let widening = Record {
        change: Some(Change { phase: Phase::Drain, other: layout(1, &["b"]) }),
        policies: [policy.clone()].into(),
        salt: 11,
        fallbacks: Fallbacks::Widening,
        ..plain.clone()
    };
    let ballot = Ballot { round: 2, proposer: NodeId(3) };
    let recover = ControlBody::Recover { ballot, lost: [NodeId(4)].into(), record: Some(Box::new(plain)) };
    let commands = [
        Command::SetFallbacks(Fallbacks::Circle),
        Command::SetLevels(policy.clone(), Choices::default()),
        Command::SetLevels(policy.clone(), Choices { max_age_ms: Choice::Off, ..Choices::default() }),
    ];
    let message = Box::new(ServerMessage::Response { ticket: 7, response: response() });
    let reply =
        ServerMessageV7::WithPolicy { message, proof: Proof::default(), policy: policy.with_rule(Rule::Serial) };
    pin("ControlBody", [ControlBody::Record(Box::new(widening)), recover])
        + &pin("AdminRequest", commands.map(AdminRequest::Run))
        + &pin("AdminReply", [AdminReply::Refused(CommandError::BadPolicy("p".into()))])
        + &pin("ServerMessageV7", [reply])
}

fn finished_backup() -> String {
    let summary = BackupSummary {
        id: "b".into(),
        cluster: "c".into(),
        series: "s".into(),
        began_ms: 3,
        duration_ms: 4,
        members: 5,
        missing: Vec::new(),
        bytes: 6,
        uploaded_bytes: 7,
    };
    let job =
        JobStatus { id: "i".into(), activity: "a".into(), done_bytes: 1, total_bytes: 2, outcome: Some(Ok(summary)) };
    pin("AdminReply", [AdminReply::Backup(BackupReply::Job(job))])
}

fn units() -> String {
    let (lock_id, place) = (LockId { unit: 2, node: NodeId(3) }, Place { number: 4, is_first: true });
    let actions = [
        Action::Begin { unit: 2 },
        Action::Run(lock_id),
        Action::Renew(lock_id),
        Action::End(lock_id),
        Action::StoreScript { id: [1; 20], source: "s".into() },
        Action::FetchScript { id: [1; 20] },
        Action::FlushScripts,
        Action::Lock { unit: 2, claim: Claim::Firm, waited_us: 5, wait_us: 6 },
        Action::Blocked { lock_id, by: 5 },
        Action::Visit { wait_us: 6 },
        Action::Context { node: NodeId(3) },
        Action::Changed { node: NodeId(3), since: "c".into() },
        Action::LockAndConfirm { unit: 2, claim: Claim::Firm, waited_us: 5, wait_us: 6 },
        Action::Step { lock_id, place, is_last: false, is_timed: true },
        Action::Defer(lock_id),
        Action::Settle { lock_id, writes: 5 },
        Action::Prepare { unit: 2 },
        Action::Take { lock_id, place, waited_us: 5 },
    ];
    let envelopes = actions.map(|action| Envelope { action, op: Op::Exists });
    pin("Envelope", envelopes.clone()) + &pin("Op", envelopes.map(Envelope::into_op))
}

fn typed_operations() -> String {
    let member = || Bytes::from("m");
    let rule = |change| ScoreRule { presence: Condition::Always, change };
    let select = |range| Selection { range, reverse: true, offset: 4, limit: Some(5) };
    let sorted = [
        SortedOp::Add { members: vec![(member(), 1.5)], rule: rule(ScoreChange::Any), counts_changes: true },
        SortedOp::Increment { member: member(), by: 1.5, rule: rule(ScoreChange::Greater) },
        SortedOp::Increment { member: member(), by: -1.5, rule: rule(ScoreChange::Less) },
        SortedOp::Remove { members: vec![member()] },
        SortedOp::RemoveRange { selection: select(Range::Rank(1, -2)), returns: false },
        SortedOp::Scores { members: vec![member()] },
        SortedOp::Range { selection: select(Range::Score(Included(1.5), Excluded(2.5))) },
        SortedOp::Range { selection: select(Range::Name(Included("a".into()), Excluded("b".into()))) },
        SortedOp::Count { range: Range::Score(Unbounded, Included(2.5)) },
        SortedOp::Count { range: Range::Name(Excluded("a".into()), Unbounded) },
        SortedOp::Rank { member: member(), reverse: true },
        SortedOp::Page { from: 2, limit: 3 },
        SortedOp::Pick { count: 2, seed: 3 },
    ];
    let sketches = [SketchOp::Merge(Sketch::of(["e"])), SketchOp::Count, SketchOp::Registers];
    let lists = [
        ListOp::QuickRemove { count: -2, value: "v".into() },
        ListOp::RemoveEqual { ids: vec!["i".into()], value: "v".into() },
    ];
    pin("SortedOp", sorted.clone())
        + &pin("Op", sorted.map(SortedOp::into_op))
        + &pin("SketchOp", sketches.clone())
        + &pin("Op", sketches.map(SketchOp::into_op))
        + &pin("ListOp", lists)
        + &pin("Op", [finish_delete()])
}

fn carried_reads() -> String {
    use Type::{Flag, Hash, HyperLogLog, List, Set, Siblings, SortedSet};
    let at = |order| Some(Position { order, member: "m".into() });
    let (range, expired) = (Range::Rank(1, -2), vec![Generation(6)]);
    let window = Window { range, reverse: true, after: at(4), before: at(5), expired, limit: 7, counts_only: false };
    let summary = Summary { count: 2, names: 3, end: at(4) };
    let stretch = Stretch {
        from: End::Left,
        after: None,
        limit: 2,
        counts_only: true,
        expired: Vec::new(),
        since: None,
        part: Default::default(),
    };
    let outline = Outline { length: 2, digest: 3, count: 4, end: None, changes: None };
    let scan = || ScanRequest { partition: Partition(2), after: Some(3), limit: 4, timeout_us: 5, majority: true };
    let types = vec![Type::String, Set, Hash, SortedSet, HyperLogLog, Siblings, Flag, List];
    pin("Scope", [window.scope(), stretch.scope()])
        + &pin("PathAndRow", [summary.row(), outline.row()])
        + &pin("Window", [window])
        + &pin("Summary", [summary])
        + &pin("ScanRequest", [scan().in_namespace(Namespace(6)), scan().in_every_namespace()])
        + &pin("Reply", [Type::reply(types, false)])
}

fn streams() -> String {
    use crate::data::section::Section;
    use crate::data::stream::{Entry, Head, Info, Keep, NewId, Span, StreamError, StreamId, StreamOp, Trim};
    use crate::wire::carriers::reply::stream_reply;
    use crate::wire::carriers::stretch::Part;
    use StreamError::{BelowDeleted, BelowLastEntry, Exhausted, IdTooSmall, TooFewAdded};
    let id = StreamId { ms: 1, seq: 2 };
    let trim = |keep| Trim { keep, is_approximate: true, limit: 4 };
    let add = |id| StreamOp::Add { id, fields: vec!["f".into()], if_exists: true, trim: Some(trim(Keep::MaxLen(3))) };
    let span = Span { low: id, high: StreamId::MIN, from: End::Right, count: 5 };
    let (entry, head) =
        (Entry { id, value: "v".into() }, Head { last_id: id, entries_added: 3, max_deleted_id: StreamId::MIN });
    let ops = [
        add(NewId::Auto),
        add(NewId::InMs(5)),
        add(NewId::Exact(id)),
        StreamOp::Length,
        StreamOp::Range(span),
        StreamOp::Page(span),
        StreamOp::Delete { ids: vec![id] },
        StreamOp::Trim(trim(Keep::MinId(id))),
        StreamOp::SetId { last_id: id, entries_added: Some(3), max_deleted_id: Some(id) },
        StreamOp::Head,
        StreamOp::Info,
        StreamOp::Import { entries: vec![entry.clone()] },
        StreamOp::ImportHead(head),
        StreamOp::RemoveHead,
        StreamOp::Exists,
    ];
    let part = Part { section: Section::ENTRIES, until: Some("u".into()), names: vec!["n".into()] };
    let stretch =
        Stretch { from: End::Left, after: None, limit: 2, counts_only: false, expired: Vec::new(), since: None, part };
    assert_eq!(Stretch::of(&stretch.scope()).as_ref(), Some(&stretch));
    pin("StreamOp", ops)
        + &pin("Op", [StreamOp::Length.into_op()])
        + &pin("Scope", [stretch.scope()])
        + &pin("Reply", [stream_reply(&Some(Info { head, length: 4, groups: 5, first: Some(entry), last: None }))])
        + &pin(
            "RequestError",
            [IdTooSmall, Exhausted, BelowLastEntry, BelowDeleted, TooFewAdded].map(RequestError::from),
        )
        + &pin("RequestError", [RequestError::from(Failure::NotFinalized(Feature::Streams))])
}

fn consumer_groups() -> String {
    use crate::data::stream::{Entry, StreamError, StreamId};
    use crate::data::stream_group::{self, ClaimTime, Consumer, GroupAction, GroupInfo, GroupOp, GroupReply, Pending};
    use crate::wire::carriers::group::{Cursor, Lookup, Report};
    let (id, entries_read) = (StreamId { ms: 1, seq: 2 }, Some(3));
    let op = |action| GroupOp { group: "g".into(), action };
    let claim = |time| stream_group::Claim {
        consumer: "c".into(),
        min_idle_ms: 4,
        just_id: true,
        force: false,
        time: Some(time),
        retry_count: Some(6),
        last_id: Some(id),
    };
    let consumers = vec![Consumer { name: "c".into(), seen_ms: 4, active_ms: Some(5), pending: 6 }];
    let pending = vec![Pending { id, consumer: "c".into(), delivered_ms: 4, deliveries: 5 }];
    let actions = [
        GroupAction::Create { start: Some(id), entries_read, makes_stream: true },
        GroupAction::SetId { start: None, entries_read },
        GroupAction::Destroy,
        GroupAction::CreateConsumer { consumer: "c".into() },
        GroupAction::DeleteConsumer { consumer: "c".into(), from: id },
        GroupAction::Read { consumer: "c".into(), count: 7, no_ack: true },
        GroupAction::Reread { consumer: "c".into(), after: id, count: 7 },
        GroupAction::Ack { ids: vec![id] },
        GroupAction::Claim { claim: claim(ClaimTime::Idle(5)), ids: vec![id] },
        GroupAction::AutoClaim { claim: claim(ClaimTime::At(5)), from: id, count: 7 },
        GroupAction::Pending { from: StreamId::MIN, to: id, count: 7, consumer: Some("c".into()), min_idle_ms: 4 },
        GroupAction::Consumers,
        GroupAction::Groups,
        GroupAction::Export,
        GroupAction::Import { consumers: consumers.clone(), pending: pending.clone() },
    ];
    let info = GroupInfo { name: "g".into(), consumers: 4, pending: 5, last_delivered: id, entries_read, lag: Some(6) };
    let entries = vec![Entry { id, value: "v".into() }];
    let replies = [
        GroupReply::NoStream,
        GroupReply::NoGroup,
        GroupReply::Count(7),
        GroupReply::Partial { count: 7, rest: Box::new(op(GroupAction::Destroy)) },
        GroupReply::Delivered { entries, deleted: vec![id], next: StreamId::MIN, is_new_consumer: true },
        GroupReply::Pending { pending, now_ms: 7 },
        GroupReply::Consumers { consumers, ends: Some((StreamId::MIN, id)), now_ms: 7 },
        GroupReply::Groups(vec![info]),
        GroupReply::Position { start: id, entries_read },
    ];
    let cursor = || Some(Cursor { dots: context(8), start: id });
    let lookup = Lookup { group: "g".into(), consumer: Some("c".into()), ids: vec![id], limit: 7, cursor: cursor() };
    let (writers, next) = (vec![Incarnation(21)], vec![(dot(5), id)]);
    let report = Report { seen: context(8), writers, answered: 4, cursor: cursor(), next, examined: 6 };
    pin("GroupOp", actions.map(op))
        + &pin("GroupReply", replies)
        + &pin("Op", [op(GroupAction::Destroy).into_op()])
        + &pin("Scope", [lookup.scope()])
        + &pin("PathAndRow", [report.row()])
        + &pin("RequestError", [RequestError::from(StreamError::NameTooLong)])
}

fn failures() -> String {
    let codes = [
        Code::Command,
        Code::WrongType,
        Code::Denied,
        Code::CrossSlot,
        Code::Overloaded,
        Code::StoreFailed,
        Code::ClockAhead,
        Code::Disconnected,
        Code::Stopping,
        Code::OutOfService,
        Code::BadSession,
        Code::Incomplete,
    ];
    // The receiver recognizes these causes by their texts.
    let features = [Feature::Namespaces, Feature::NewTypes, Feature::Transactions, Feature::Lists];
    let mistakes = [
        Invalid::Namespace,
        Invalid::ReservedField,
        Invalid::Malformed,
        Invalid::MemberTooLarge { size: 3, limit: 2 },
        Invalid::NanScore,
        Invalid::NoSuchKey,
        Invalid::IndexOutOfRange,
        Invalid::NoPlace,
        Invalid::IdReused,
    ];
    let denied = Failure::Denied(Denial::Forbidden("r".into()));
    let causes = features.map(Failure::NotFinalized).into_iter().chain(mistakes.map(Failure::Invalid)).chain([denied]);
    pin("Code", codes) + &pin("RequestError", causes.map(RequestError::from))
}

#[test]
fn the_samples_of_version_8_keep_their_encodings() {
    let groups = [
        handovers(),
        forwards(),
        relayed(),
        users(),
        records_and_policies(),
        finished_backup(),
        units(),
        typed_operations(),
        carried_reads(),
        failures(),
    ];
    let (actual, golden) = (groups.concat(), super::read(Path::new("tests/compat/version-8/messages.txt")));
    assert!(actual == golden, "an encoding has changed; this build writes:\n{actual}");
}

fn flushes() -> String {
    let flush = |part| FlushOp { cutoff: Cutoff::of(&context(3)), part, from: 5, limit: 6 }.into_op();
    let scan = ScanRequest { partition: Partition(2), after: Some(3), limit: 4, timeout_us: 5, majority: true };
    let (namespace, cutoff) = (Some(Namespace(3)), Cutoff::of(&context(3)));
    let record = FlushRecord { namespace, consistency: Default::default(), timeout_us: 5, cutoff };
    let news = [
        FlushNews::Running(Box::new(record)),
        FlushNews::Stored,
        FlushNews::Finished,
        FlushNews::Pause(PauseRequest { namespace, timeout_us: 5 }),
        FlushNews::Busy,
        FlushNews::Drained,
    ];
    pin("Op", [KeyPart::Members, KeyPart::Fields, KeyPart::Rest].map(flush))
        + &pin(
            "ScanRequest",
            [ScanMode::Full, ScanMode::Short, ScanMode::Cutoff, ScanMode::Stored]
                .map(|mode| scan.clone().in_mode(mode, 2)),
        )
        + &pin("LevelBody", news.map(|news| LevelBody::Flush { id: 7, news }))
}

fn scan_round() -> String {
    let scan = ScanRequest { partition: Partition(2), after: Some(3), limit: 4, timeout_us: 5, majority: true };
    let messages = vec![PeerMessage { partition: scan.partition, body: Body::Scan { ticket: 6, scan } }.into()];
    pin("PeerFrame", [PeerFrame::of(MessageBatch { epoch: 7, messages, traced: Vec::new() }, 9)])
}

fn joined_forwards() -> String {
    let request = Request { timeout_us: 5, ..Request::new(Key::new("k"), Op::Exists) };
    let response = Box::new(Response { result: Ok(Reply::Bool(true)), receipt: Default::default() });
    let bodies = [
        Body::Forward { ticket: 6, request: request.clone() },
        Body::Forward { ticket: 7, request },
        Body::ForwardReply { ticket: 8, response },
        Body::SyncPull { after: None },
    ];
    let messages = bodies.into_iter().map(|body| PeerMessage { partition: Partition(2), body }.into()).collect();
    pin("PeerFrame", [PeerFrame::of(MessageBatch { epoch: 7, messages, traced: Vec::new() }, 9)])
}

fn write_batch() -> String {
    let delta =
        Delta { key: Key::new("k"), op_id: None, remember: false, made: Hlc(5), basis: None, mutations: Vec::new() };
    let mut batch = WriteBatch::new(7);
    batch.add(8, Partition(2), &EncodedDelta::new(delta.into(), Bytes::copy_from_slice));
    let ack = batch.refused(Refusal::Syncing);
    pin("LevelBody", [LevelBody::Writes(batch), LevelBody::Acknowledged(ack)])
}

fn round() -> String {
    let (partition, op_id) = (Partition(2), OpId([1; 16]));
    let probe = Probe { round: 7, digests: [(partition, Some(3))].into() };
    let reply = ProbeReply { round: 7, lanes: 8, contexts: [(partition, None)].into() };
    let operations = [AskedOperation { partition, op_id, is_retry: true }].into();
    pin("LevelBody", [LevelBody::Round { probe, operations }, LevelBody::RoundReply { reply, known: vec![op_id] }])
}

fn forwarding() -> String {
    let (request, bounds) = (Request::new(Key::new("k"), Op::Get), Some(Bounds { max_age_ms: Some(8), session: None }));
    let relayed = Relayed { ticket: 7, request, bounds, until_us: 9, original_us: Some(6) };
    let reply = ForwardingBody::Reply { ticket: 7, response: Box::new(response()), proof: Some(Box::default()) };
    let messages = [
        (Leg::Direct, ForwardingBody::AskClock { asked_us: 3, is_urgent: true }),
        (Leg::Direct, ForwardingBody::Clock { asked_us: 3, mono_us: 4, wall_ms: 5 }),
        (Leg::Direct, ForwardingBody::Renew { ticket: 7, until_us: 9 }),
        (Leg::To(NodeId(2)), ForwardingBody::Request(Box::new(relayed))),
        (Leg::From(NodeId(2)), reply),
        (Leg::Direct, ForwardingBody::ReplyLost { ticket: 7 }),
        (Leg::To(NodeId(2)), ForwardingBody::KeysInUse(Some(vec![5]))),
    ];
    pin("LevelBody", messages.map(|(leg, body)| LevelBody::Forwarding(Forwarding { leg, body })))
}

fn zone() -> String {
    let bodies = [
        ZoneBody::AskVoucher { coordinator: NodeId(2), op_id: Some(OpId([1; 16])) },
        ZoneBody::Voucher { sender: NodeId(2), seen: Some(context(8)) },
        ZoneBody::Reply { response: Box::new(response()), seen: context(8) },
        ZoneBody::Await(context(8)),
        ZoneBody::Stored,
    ];
    pin("LevelBody", bodies.map(|body| LevelBody::Zone { ticket: 7, body }))
}

fn increments() -> String {
    let (dot, path) = (Dot { incarnation: Incarnation(4), counter: 5 }, path::Path::new(Component::Counter, "p"));
    let list = vec![TalliedIncrement { op_id: OpId([3; 16]), dot, key: Key::new("k"), path }];
    let messages = vec![Box::new(PeerMessage { partition: Partition(2), body: Body::SyncPull { after: None } })];
    pin("PeerFrame", [PeerFrame::WithIncrements { epoch: 7, messages, lists: vec![(list.into(), vec![0])] }])
}

fn together() -> String {
    let path = path::Path::new(Component::Counter, "p");
    let list = vec![TalliedIncrement { op_id: OpId([3; 16]), dot: dot(5), key: Key::new("k"), path }];
    let bodies = vec![Body::ReplicateAck { ticket: 7, result: Err(Refusal::Syncing) }];
    pin("LevelBody", [LevelBody::Together(Together { bodies, increments: Some(list.into()) })])
}

fn command_steps() -> String {
    let steps = [
        StepOp::ConfirmKey,
        StepOp::ConfirmMembers(vec!["m".into()]),
        StepOp::RemoveAllButOne { part: KeyPart::Fields, from: 5, limit: 6 },
        StepOp::RemoveLast { part: KeyPart::Members, name: "m".into() },
    ];
    pin("Op", steps.map(StepOp::into_op))
}

fn bundles() -> String {
    let (lock_id, key) = (LockId { unit: 2, node: NodeId(3) }, Key::new("k"));
    let script = Work::Script { declared: vec![key.clone()], is_read_only: true, call: "c".into() };
    let command =
        bundle::Command { key, op: Op::Deadline, op_id: Some(OpId([9; 16])), is_timed: true, releases: false };
    let bundle = |turn, work| Action::Bundle(Box::new(Bundle { turn, work }));
    let actions = [
        bundle(Turn::Free { probe: Some(lock_id) }, script),
        bundle(Turn::Held { lock_id, stamp: Some(4) }, Work::Commands(vec![command])),
        Action::Propose { unit: 2 },
        Action::Stamp { lock_id, stamp: 4 },
    ];
    let ran = [
        Verdict::Results(vec![Ok(Reply::Bool(true)), Err(RequestError::NotFloat)]),
        Verdict::Script { reply: "r".into(), failure: Some(RequestError::NotFloat) },
    ];
    let reasons = [Decline::OwnerUnheard, Decline::Queued, Decline::NoSource, Decline::NotNow, Decline::Unfit];
    pin("Envelope", actions.map(|action| Envelope { action, op: Op::Exists }))
        + &pin("Verdict", ran.into_iter().chain(reasons.map(Verdict::Declined)))
}

fn round_digests() -> String {
    pin("PeerFrame", [PeerFrame::Digests { epoch: 7, digests: vec![(Partition(2), 3, true)] }])
}

fn successors() -> String {
    let succession = Succession { epoch: 3, address: "a".into(), is_linked_elsewhere: true };
    pin("AdminRequest", [AdminRequest::Successor(StoreId(2))])
        + &pin("AdminReply", [AdminReply::Successor(Some(succession))])
}

fn client_failover() -> String {
    let page = Ok(crate::data::op::ScanPage { keys: Vec::new(), next: None });
    let message = Box::new(ServerMessage::ScanPage { ticket: 7, page });
    let fitness = Fitness { serves: true, yielding: vec![NodeId(3)] };
    let requests = [ClientMessageV7::Leased { lease_us: 5, frame: "f".into() }, ClientMessageV7::Layout { ticket: 7 }];
    pin("ClientMessageV7", requests) + &pin("ServerMessageV7", [ServerMessageV7::WithFitness { message, fitness }])
}

fn change_feed() -> String {
    let start = feed::Position { seen: context(8), unlisted: Some(3), fingerprints: vec![9] };
    let (namespace, position) = (Namespace(2), Some(start.clone()));
    let bodies = [
        FeedBody::Ask(feed::Question { namespace, position: position.clone(), limit: 4 }),
        FeedBody::Answer(feed::Answer::Page { position, keys: vec!["k".into()], backlog: 4 }),
        FeedBody::Answer(feed::Answer::Reset(start)),
        FeedBody::Answer(feed::Answer::Declined),
    ];
    let query =
        feed::Query { namespace, prefix: "p".into(), shard: (3, 4), count: 5, block_ms: 6, ..feed::Query::new("c", 8) };
    let changes = Changes { cursor: "c".into(), keys: vec!["k".into()], resets: vec![2..=3, 5..=6], caught_up: true };
    pin("LevelBody", bodies.map(|body| LevelBody::Feed { ticket: 7, body }))
        + &pin("ClientMessageV7", [ClientMessageV7::Changes { ticket: 7, query }])
        + &pin("Changes", [changes])
}

fn notifications() -> String {
    let notified = Notified::parse(b"Egx").unwrap();
    let record = Record { origin: 1, epoch: 10, settled: 9, version: 9, notified, ..Record::first(layout(1, &["a"])) };
    pin("AdminRequest", [AdminRequest::Run(Command::SetNotified(notified))]) + &pin("Record", [record])
}

fn absences() -> String {
    use crate::ring::attendance::{Absent, Attendance};
    use crate::ring::record::{Change, Phase, Transition};
    use crate::wire::control::{ControlBody, Observation};

    let attendance = Attendance {
        absent: [(NodeId(2), Absent { reached: 3, partitions: [Partition(4)].into() })].into(),
        joiners: [(NodeId(5), StoreId(6))].into(),
        keeps_evicted: true,
        downtimes: [(NodeId(7), 8)].into(),
        fenced: [(NodeId(11), vec![StoreId(12)])].into(),
    };
    let (first, joiners) = (Record::first(layout(1, &["a"])), attendance.joiners.clone());
    let change = Some(Change { phase: Phase::Dual, other: layout(1, &["b"]) });
    let record = Record { origin: 1, epoch: 14, settled: 13, version: 10, change, attendance, ..first };
    let begin = Transition { layout: layout(1, &["b"]), evicted: [NodeId(2)].into(), accept_data_loss: true, joiners };
    let fences = vec![crate::wire::message::Fence { node: NodeId(3), store: StoreId(4) }];
    let observation = Observation { cannot_finish: true, has_vote: false, unreached: [NodeId(2)].into(), fences };
    let requests =
        [AdminRequest::Run(Command::Begin(begin)), AdminRequest::Store, AdminRequest::CheckCopies(vec![Partition(2)])];
    pin("AdminRequest", requests)
        + &pin("AdminReply", [AdminReply::Store(StoreId(2)), AdminReply::SoundCopies(vec![Partition(3)])])
        + &pin("ControlBody", [ControlBody::Observed(observation)])
        + &pin("Record", [record])
}

fn encrypted_backup() -> String {
    let step = BackupStep::BeginEncrypted { member: "n".into(), origin: 1, epoch: 2, key_id: "k".into() };
    pin("AdminRequest", [AdminRequest::Backup(BackupRequest::Step { id: "i".into(), step })])
}

#[test]
fn the_samples_of_version_9_keep_their_encodings() {
    let groups = [
        streams(),
        notifications(),
        encrypted_backup(),
        command_steps(),
        flushes(),
        scan_round(),
        joined_forwards(),
        round_digests(),
        write_batch(),
        round(),
        forwarding(),
        zone(),
        client_failover(),
        change_feed(),
        pin("LevelBody", [LevelBody::KeysInUse(Some(vec![5]))]),
        successors(),
        increments(),
        bundles(),
        consumer_groups(),
    ];
    let (actual, golden) = (groups.concat(), super::read(Path::new("tests/compat/version-9/messages.txt")));
    assert!(actual == golden, "an encoding has changed; this build writes:\n{actual}");
}

#[test]
fn the_samples_of_version_10_keep_their_encodings() {
    let (digests, fingerprints) = ([(Incarnation(21), 5)].into(), vec![(Partition(3), 9)]);
    let summary = feed::Summary { digests, fingerprints, running: [Incarnation(22)].into(), hints: 6 };
    let folded = Box::new(feed::Folded { incarnations: [Incarnation(21)].into(), digest: 5 });
    let bodies = [
        FeedBody::Survey { first: Partition(2), end: 4 },
        FeedBody::Surveyed { asked: Partition(2), summary: Some(summary), other_lanes: vec![Partition(3)] },
        FeedBody::AskFolded(feed::Question { namespace: Namespace(2), position: None, limit: 4 }, folded),
    ];
    let actual = pin("LevelBody", bodies.map(|body| LevelBody::Feed { ticket: 7, body }))
        + &together()
        + &pin("Envelope", [Envelope { action: Action::Hold(LockId { unit: 2, node: NodeId(3) }), op: Op::Exists }])
        + &absences();
    let golden = super::read(Path::new("tests/compat/version-10/messages.txt"));
    assert!(actual == golden, "an encoding has changed; this build writes:\n{actual}");
}
