//! Stored values keep the bytes that commit 20b9660 gave them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidewater::data::decimal::Decimal;
use tidewater::data::id::{Dot, Incarnation, Namespace, NodeId, OpId, Partition, StoreId};
use tidewater::data::op::{Key, Outcome};
use tidewater::internal::data::clock::{Hlc, Stamp};
use tidewater::internal::data::context::Context;
use tidewater::internal::data::mutation::{Basis, Delta, Effect, Entry, Mutation};
use tidewater::internal::data::path::{Component, Path};
use tidewater::internal::data::row::{
    AddTag, Deadline, Generation, Put, Register, ResetBaseline, Retried, Row, Sibling, Tally,
};
use tidewater::internal::node::replica::LogEntry;
use tidewater::internal::node::replica::recent_ops::Known;
use tidewater::internal::wire::message::Fence;
use tidewater::ring::layout::{Layout, Member};

use tidewater::data::id::hash64;
use tidewater::internal::data::mutation::context_token;
use tidewater::internal::data::path::{key_prefix, row_key};
use tidewater::internal::node::clock_sync;
use tidewater::internal::node::fence::Fences;
use tidewater::internal::node::membership::{Membership, SwimOptions};
use tidewater::internal::node::replica::object_cache::Objects;
use tidewater::internal::node::replica::{Overlay, Replica, packed};
use tidewater::internal::storage::{Batch, MemoryStore, Space, Storage};
use tidewater::internal::wire::codec;
use tidewater::internal::wire::frame::FrameWriter;

use crate::compat::release::{assert_matches, from_hex, read, to_hex};

/// Decodes `bytes` as a `T`, and returns the value re-encoded and as JSON.
fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<(String, String), String> {
    let value: T = codec::decode(bytes, usize::MAX).map_err(|error| error.to_string())?;
    Ok((to_hex(&codec::encode(&value)), serde_json::to_string(&value).map_err(|error| error.to_string())?))
}

/// `encodings.txt` has a line `type hex JSON` for each serializable struct and each enum variant. The encoding is
/// positional, so a round trip alone would miss two swapped fields of one type; the field names in the JSON catch that.
#[test]
fn every_stored_type_keeps_its_bytes() {
    macro_rules! round_trips {
        ($($name:ident)*) => {
            BTreeMap::from([$((stringify!($name), round_trip::<$name> as fn(&[u8]) -> _)),*])
        };
    }
    let types = round_trips! {
        Hlc Stamp Decimal NodeId Incarnation StoreId Dot Partition Namespace OpId Effect Mutation Delta Basis Entry Key
        Component Path Generation Register AddTag Sibling Tally ResetBaseline Retried Deadline Row Put LogEntry
        Known Layout Member Outcome Fence
    };
    let samples = read("encodings.txt");
    for name in types.keys() {
        assert!(samples.lines().any(|line| line.split(' ').next() == Some(*name)), "no sample of {name}");
    }
    for line in samples.lines() {
        let [name, hex, json] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("malformed line: {line}") };
        assert_eq!(types[name](&from_hex(hex)), Ok((hex.to_owned(), json.to_owned())), "the encoding of {name}");
    }
}

/// Checkpoints, pre-removed dots and fences have no public type, so this test loads them from raw keys and values.
#[test]
fn private_metadata_loads_from_its_released_bytes() {
    let checkpoint = [
        "07",               // encoding version
        "01070301080900",   // seen: dots 1 to 3 of incarnation 7, and dot 9 of incarnation 8
        "01070200",         // log_start: dots 1 to 2 of incarnation 7
        "0b",               // newest
        "05",               // marks: has retries, bootstrapping
        "01",               // ends
        "0102030405060708", // mixed
        "07",               // spender
        "0c",               // spent
        "0d",               // promised
        "0e",               // dropped
        "00",               // unsure
    ];
    let mut batch = Batch::new();
    batch.put(Space::Meta, from_hex("730002"), from_hex(&checkpoint.concat()));
    batch.put(Space::Meta, from_hex(&format!("640002{:016x}{:016x}", 8, 20)), Bytes::new());
    batch.put(Space::Meta, from_hex(&format!("66{:016x}{:016x}", 21, 22)), Bytes::new());
    batch.put(Space::Meta, from_hex(&format!("61{:016x}{:016x}0000", 23, 21)), Bytes::new());
    let store = MemoryStore::new();
    store.commit(&batch, false).unwrap();
    let turn = Overlay::new(&store as &dyn Storage);

    let mut replica = Replica::new(Incarnation(7), 8, Objects::new(0, 0));
    let state = replica.state(&turn, Partition(2)).unwrap();
    assert_eq!(state.seen, Context::from_iter([dot(7, 1), dot(7, 2), dot(7, 3), dot(8, 9)]));
    assert_eq!(state.log_start, Context::from_iter([dot(7, 1), dot(7, 2)]));
    assert_eq!((state.newest, state.spent, state.promised, state.dropped), (Hlc(11), 12, Hlc(13), Hlc(14)));
    assert!(state.retries && state.counted && state.novice && state.ends && !state.unsure);
    assert_eq!(to_hex(&codec::encode(&state.mixed)), "050102030405060708");
    assert_eq!(Vec::from_iter(state.dead.iter().copied()), [dot(8, 20)]);

    let fences = Fences::load(&turn, 0, 0, 1).unwrap();
    assert_eq!(fences.all(), [Fence { node: NodeId(21), store: StoreId(22) }]);
    assert!(fences.waits());
}

/// Covers the bytes that are built by hand instead of by the codec.
#[test]
fn row_keys_digests_frames_and_datagrams_keep_their_bytes() {
    let mut actual = String::new();
    let mut record = |name: &str, bytes: &[u8]| writeln!(actual, "{name} {}", to_hex(bytes)).unwrap();

    let key = Key { namespace: Namespace(3), bytes: "key".into() };
    let (generation, op_id) = (Generation(4), OpId::new(1_700_000_000_000, [6; 10]));
    let paths = [
        Path::new(Component::Register, ""),
        Path::deadline(generation),
        Path::tally(None, generation, Incarnation(5)),
        Path::retry(None, generation, op_id),
        Path::new(Component::Flag, ""),
        Path::new(Component::Sibling, "dot"),
        Path::new(Component::Field, "field"),
        Path::tally(Some(b"field"), generation, Incarnation(5)),
        Path::retry(Some(b"field"), generation, op_id),
        Path::new(Component::Member, "member"),
    ];
    for path in &paths {
        record(&format!("row-key-{:?}", path.component), &row_key(&key_prefix(Partition(2), &key), path));
    }
    record("scan-cursor", &paths[9].place().unwrap().to_be_bytes());
    record("hash64", &hash64(b"tidewater").to_be_bytes());
    record("node-id", &NodeId::from_name("n1").0.to_be_bytes());
    record("sibling-context", &context_token(&key, &[dot(7, 1), dot(8, 9)]));
    let row = Row::born(Put::Birth { life: generation }, dot(7, 2), &[dot(7, 1)]);
    record("read-digest", &packed::digest(&BTreeMap::from([(paths[9].clone(), row)])).to_be_bytes());

    let mut frames = FrameWriter::new(100);
    frames.push(&Bytes::from("payload")).unwrap();
    record("frame", &frames.take().pieces.concat());
    record("clock-datagram", &clock_sync::encode(1_700_000_000_000));

    // Node 1 receives a SWIM packet from node 2. The header of its reply is recorded; the gossip after it may vary.
    let identity = |node: u64| format!("{node:016x}{:016x}{:08x}{:016x}", 10 + node, 0, 20 + node);
    let requests = [
        ("ping", "00070000".to_owned(), 1, 61),
        ("ping-request", format!("02{}070000", identity(3)), 3, 89),
        ("indirect-ping", format!("03{}070000", identity(3)), 4, 89),
        ("indirect-ack", format!("04{}070000", identity(3)), 5, 89),
        ("announce", "06".to_owned(), 7, 60),
    ];
    for (name, request, reply_kind, header_bytes) in requests {
        let members = [1, 2, 3].map(NodeId);
        let mut swim = Membership::new(NodeId(1), 11, StoreId(21), &members, SwimOptions::default(), 1);
        swim.handle_datagram(0, NodeId(2), &from_hex(&format!("02{}0000{}{request}", identity(2), identity(1))));
        let mut sent = std::iter::from_fn(|| swim.poll_transmit());
        let reply = sent.find(|(_, packet)| packet[59] == reply_kind);
        record(&format!("swim-reply-to-{name}"), reply.as_ref().map_or(&[][..], |(_, packet)| &packet[..header_bytes]));
    }
    assert_matches("derived.txt", &actual);
}

fn dot(incarnation: u64, counter: u64) -> Dot {
    Dot { incarnation: Incarnation(incarnation), counter }
}
