//! Checks the encoding of version 6 and 7 messages and of the stored control state against golden files in
//! `tests/compat`. The test cannot live there, because the types are private to the crate.

use std::fmt::Write as _;

use bytes::Bytes;

use crate::data::acl::user::User;
use crate::data::clock::Hlc;
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, NodeId, OpId, Partition};
use crate::node::control::ControlState;
use crate::node::replica::sync::snapshot::Head;
use crate::node::users::UsersState;
use crate::ring::record::tests::layout;
use crate::ring::record::{Change, Command, CommandError, Phase, Record};
use crate::storage::{MemoryStore, Pairs, Space, Storage};
use crate::wire::admin::{AdminFrame, AdminReply, AdminRequest, ControlStatus, DotClaim};
use crate::wire::codec;
use crate::wire::control::{
    Ballot, ControlBody, ControlMessage, HandoverBody, HandoverMessage, HandoverState, OperationDigests, Vote,
};
use crate::wire::message::{Body, Counted, Kept, PeerMessage};
use crate::wire::peer_frame::{PeerFrame, ReadContext};
use crate::wire::plain_acks::PlainAcks;
use crate::wire::relay::{Publication, RelayMessage};
use crate::wire::snapshot::{Chunk, Cursor, SnapshotBody};
use crate::wire::trace::{TraceContext, TracedTicket};
use crate::wire::users::UsersMessage;

const GOLDEN: &str = include_str!("../../../tests/compat/version-6/encodings.txt");
const GOLDEN_7: &str = include_str!("../../../tests/compat/version-7/encodings.txt");
const BALLOT: Ballot = Ballot { round: 11, proposer: NodeId(12) };

/// Returns a record in which no two numbers are equal, so that swapped fields change the bytes.
fn record() -> Record {
    Record {
        origin: 1,
        epoch: 9,
        settled: 8,
        version: 6,
        layout: layout(1, &["a"]),
        change: Some(Change { phase: Phase::CatchUp, other: layout(2, &["b"]).successor() }),
        evicted: [NodeId(3)].into(),
        joined: [(NodeId(4), 5)].into(),
        policies: [].into(),
        levels: [].into(),
        salt: 0,
        fallbacks: Default::default(),
        notified: Default::default(),
        attendance: Default::default(),
    }
}

fn vote() -> Vote {
    Vote { promised: Some(Ballot { round: 13, ..BALLOT }), accepted: Some((BALLOT, record())) }
}

fn peer_frames() -> Vec<(&'static str, PeerFrame)> {
    let control = |body| PeerFrame::Control(ControlMessage { epoch: 9, body });
    let handover = |body| PeerFrame::Handover {
        epoch: 9,
        message: Box::new(HandoverMessage { partition: Partition(2), ticket: 3, body }),
    };
    let state = HandoverState {
        seen: Context::default(),
        promised: Hlc(21),
        agreed: Hlc(22),
        dropped: Hlc(23),
        operations: vec![(OpId([1; 16]), Dot { incarnation: Incarnation(24), counter: 25 }, true)],
        next_operation: Some(OpId([2; 16])),
    };
    let messages = vec![Box::new(PeerMessage { partition: Partition(2), body: Body::SyncPull { after: None } })];
    vec![
        ("data-of-epoch-0", PeerFrame::Data { epoch: 0, messages: messages.clone() }),
        ("data", PeerFrame::Data { epoch: 9, messages }),
        ("handover-ask", handover(HandoverBody::Ask { durable: true, operations_from: Some(OpId([1; 16])) })),
        ("handover-state", handover(HandoverBody::State(Box::new(state)))),
        ("report", control(ControlBody::Report { done: true })),
        ("record", control(ControlBody::Record(Box::new(record())))),
        ("survey", control(ControlBody::Survey { nonce: 7 })),
        ("surveyed", control(ControlBody::Surveyed { nonce: 7, version: 6, vote: Box::new(vote()) })),
        ("prepare", control(ControlBody::Prepare { ballot: BALLOT })),
        ("accept", control(ControlBody::Accept { ballot: BALLOT, record: Box::new(record()) })),
        ("voted", control(ControlBody::Voted(Box::new(vote())))),
    ]
}

fn admin_frames() -> Vec<(&'static str, AdminFrame)> {
    let request = |request| AdminFrame::Request { ticket: 7, request };
    let reply = |reply| AdminFrame::Reply { ticket: 7, reply };
    let refused = |error| reply(AdminReply::Refused(error));
    let (first, name) = (|| layout(1, &["a"]), || "a".to_owned());
    let status = ControlStatus {
        member: first().members.remove(0),
        release: "0.1.0".into(),
        version_max: 6,
        record: record(),
        is_done: true,
        is_retired: false,
        has_outdated_layout: true,
        partitions: 31,
        partitions_left: 32,
        permille: 33,
        copies_left: 34,
        bytes_received: 35,
        bytes_per_second: 36,
        time_left_ms: Some(37),
        disk_free_bytes: Some(38),
    };
    vec![
        ("ask-status", request(AdminRequest::Status)),
        ("ask-sizes", request(AdminRequest::Sizes)),
        ("stage", request(AdminRequest::Stage { hash: 8, layout: first() })),
        ("ask-staged", request(AdminRequest::Staged { hash: 8 })),
        ("finalize", request(AdminRequest::Run(Command::Finalize))),
        ("apply", request(AdminRequest::Run(Command::Apply(first())))),
        ("abort", request(AdminRequest::Run(Command::Abort { version: 2 }))),
        ("evict", request(AdminRequest::Run(Command::Evict { node: NodeId(3), accept_data_loss: true }))),
        ("status", reply(AdminReply::Status(Box::new(status)))),
        ("sizes", reply(AdminReply::Sizes(vec![(Partition(2), 300)]))),
        ("staged", reply(AdminReply::Staged(Some(first())))),
        ("done", reply(AdminReply::Done)),
        ("not-admin", reply(AdminReply::NotAdmin)),
        ("not-finalized", refused(CommandError::NotFinalized)),
        ("in-progress", refused(CommandError::InProgress)),
        ("stale", refused(CommandError::Stale { current: 2 })),
        ("invalid", refused(CommandError::Invalid(name()))),
        ("nothing-to-abort", refused(CommandError::NothingToAbort)),
        ("too-late-to-abort", refused(CommandError::TooLateToAbort)),
        ("not-a-member", refused(CommandError::NotAMember)),
        ("still-up", refused(CommandError::StillUp(name()))),
        ("last-member", refused(CommandError::LastMember(name()))),
        ("data-loss", refused(CommandError::DataLoss { name: name(), partitions: 2 })),
        ("members-down", refused(CommandError::MembersDown(vec![name()]))),
        ("not-upgraded", refused(CommandError::NotUpgraded(vec![name()]))),
        ("not-a-voter", refused(CommandError::NotAVoter)),
        ("busy", refused(CommandError::Busy)),
        ("no-majority", refused(CommandError::NoMajority)),
        ("undecided", refused(CommandError::Undecided)),
    ]
}

fn relay_frames() -> [(&'static str, PeerFrame); 3] {
    let publication = Publication { is_sharded: true, channel: "a".into(), payload: "b".into() };
    [
        ("publish", RelayMessage::Publish(publication)),
        ("ask-contexts", RelayMessage::AskContexts { ticket: 7, slots: vec![8] }),
        ("contexts", RelayMessage::Contexts { ticket: 7, contexts: vec![None, Some(Context::default())] }),
    ]
    .map(|(name, message)| (name, PeerFrame::Relay(message)))
}

fn users_encodings() -> [(&'static str, Bytes); 4] {
    let mut state = UsersState { is_complete: true, ..UsersState::default() };
    let entries = vec![("a".to_owned(), state.table.write(8, "a", User::initial_default()))];
    let store = MemoryStore::new();
    store.commit(&state.batch(), true).unwrap();
    let frame = |message| PeerFrame::Users(message).encode();
    [
        ("stored-users", store.get(Space::Meta, b"U").unwrap().expect("the key is part of the format")),
        ("users-summary", frame(UsersMessage::Summary { digest: 7, is_complete: true, is_reply: false })),
        ("users-entries", frame(UsersMessage::Entries { ticket: Some(7), entries })),
        ("users-stored", frame(UsersMessage::Stored { ticket: 7 })),
    ]
}

fn traced_frame() -> PeerFrame {
    let traced = vec![TracedTicket { ticket: 7, parent: TraceContext { trace_id: [1; 16], span_id: [2; 8] } }];
    let messages = vec![Box::new(PeerMessage { partition: Partition(2), body: Body::SyncPull { after: None } })];
    PeerFrame::Traced { epoch: 9, messages, traced }
}

fn stored_state() -> Bytes {
    let (store, state) =
        (MemoryStore::new(), ControlState { record: record(), vote: vote(), may_vote: true, is_retired: false });
    store.commit(&state.batch(&store), true).unwrap();
    assert_eq!(ControlState::load(&store), Ok(Some(state)));
    store.get(Space::Meta, b"L").unwrap().expect("the key is part of the format")
}

#[test]
fn version_6_keeps_its_encodings() {
    let mut encoded = vec![("stored-state", stored_state()), ("phases", codec::encode(&Phase::ALL))];
    for (name, frame) in peer_frames() {
        assert_eq!(PeerFrame::decode(&frame.encode(), usize::MAX).as_ref(), Ok(&frame));
        encoded.push((name, frame.encode()));
    }
    for (name, frame) in admin_frames() {
        assert_eq!(codec::decode_v6(&codec::encode_v6(&frame), usize::MAX).as_ref(), Ok(&frame));
        encoded.push((name, codec::encode_v6(&frame)));
    }
    encoded.extend(relay_frames().map(|(name, frame)| (name, frame.encode())));
    encoded.extend(users_encodings());
    encoded.extend(crate::wire::backup::samples::encodings());
    encoded.push(("traced", traced_frame().encode()));
    let mut actual = String::new();
    for (name, bytes) in encoded {
        let _ = writeln!(actual, "{name} {bytes:x}");
    }
    assert!(actual == GOLDEN, "an encoding of version 6 has changed; this build writes:\n{actual}");
}

#[test]
fn version_7_keeps_its_encodings() {
    let mut seen = Context::default();
    seen.insert_upto(Incarnation(3), 4);
    for counter in [7, 8, 9, 12] {
        seen.insert(Dot { incarnation: Incarnation(3), counter });
    }
    let cursor = |section| Some(Cursor { snapshot: 5, section, key: "k".into() });
    let mut pairs = Pairs::default();
    ["ab", "ac"].into_iter().for_each(|key| pairs.push(Space::Rows, key.as_bytes(), b"v"));
    let chunk = Chunk { from: cursor(0), head: Some("h".into()), pairs: pairs.finish(), next: cursor(1) };
    let digests = OperationDigests { from: OpId([1; 16]), ranges: vec![(Some(OpId([2; 16])), 6), (None, 8)] };
    let bodies = [
        ("compare", HandoverBody::Compare(digests)),
        ("snapshot-ask", HandoverBody::Snapshot(SnapshotBody::Ask(cursor(2)))),
        ("snapshot-chunk", HandoverBody::Snapshot(SnapshotBody::Chunk(Box::new(chunk)))),
        ("snapshot-declined", HandoverBody::Snapshot(SnapshotBody::Declined)),
    ];
    let mut actual = format!("context {:x}\n", codec::encode_v7(&seen));
    for (name, body) in bodies {
        let frame = PeerFrame::Handover {
            epoch: 9,
            message: Box::new(HandoverMessage { partition: Partition(2), ticket: 7, body }),
        };
        assert_eq!(PeerFrame::decode(&frame.encode_for(7), usize::MAX).as_ref(), Ok(&frame));
        let _ = writeln!(actual, "{name} {:x}", frame.encode_for(7));
    }
    let _ = writeln!(actual, "snapshot-head {:x}", Head::sample(seen).encode());
    let contexts = vec![ReadContext { ticket: 7, digest: 8 }];
    let frame = PeerFrame::WithContexts { epoch: 9, messages: Vec::new(), contexts };
    let _ = writeln!(actual, "with-contexts {:x}", frame.encode_for(7));
    let acks = PlainAcks { incarnation: Some(Incarnation(3)), acks: vec![(Partition(2), 7, true)] };
    let frame = PeerFrame::WithAcks { epoch: 9, messages: Vec::new(), acks };
    let _ = writeln!(actual, "with-acks {:x}", frame.encode_for(7));
    let kept = Kept { fsynced: false, newer: None, strays: None, counted: Some(Counted::nothing(Incarnation(3))) };
    let ack = PeerMessage { partition: Partition(2), body: Body::ReplicateAck { ticket: 7, result: Ok(kept) } };
    assert_eq!(frame.into_batch().messages[0].data(), Some(&ack));
    let contexts = vec![(Partition(2), "c".into())];
    let claim = DotClaim { epoch: 9, incarnation: Incarnation(3), last_counters: vec![4], contexts };
    let request = AdminFrame::Request { ticket: 7, request: AdminRequest::ConfirmDots(claim) };
    let _ = writeln!(actual, "confirm-dots {:x}", codec::encode_v6(&request));
    let reply = AdminFrame::Reply { ticket: 7, reply: AdminReply::DotsConfirmed { by: Some(NodeId(5)) } };
    let _ = writeln!(actual, "dots-confirmed {:x}", codec::encode_v6(&reply));
    assert!(actual == GOLDEN_7, "an encoding of version 7 has changed; this build writes:\n{actual}");
}
