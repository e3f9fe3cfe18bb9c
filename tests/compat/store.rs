//! A data directory written by commit 20b9660 opens with all its contents.
//!
//! `release/format-6` is the directory of `n1` in a cluster of three nodes with N = 2 and 8 partitions. It holds the
//! keys of [`expected`] three times, under hash tags that select different owners:
//!
//! | Keys | Owners | Written | Stored at `n1` in |
//! |---|---|---|---|
//! | `{tag}flushed:*` | n1, n2 | before a clean restart | table files |
//! | `{tag}logged:*` | n1, n3 | while n3 was down | the write-ahead log, with replication log entries for n3 |
//! | `{tag}hinted:*` | n2, n3 | while n3 was down | the write-ahead log, as hints for n3 |
//!
//! `n1` was then killed with SIGKILL, so its write-ahead log has never been replayed.

use std::collections::BTreeSet;
use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tidewater::data::consistency::Consistency;
use tidewater::data::decimal::Decimal;
use tidewater::data::id::OpId;
use tidewater::data::op::{Key, Op, Reply, Request, RequestError, Response};
use tidewater::data::types::Type;
use tidewater::internal::data::attempt::Attempt;
use tidewater::internal::data::mutation::Delta;
use tidewater::internal::data::path::{Component, key_prefix, parse_row_key, row_key};
use tidewater::internal::data::row::Row;
use tidewater::internal::host::Host;
use tidewater::internal::host::options::{NodeConfig, TlsConfig};
use tidewater::internal::node::replica::{inspect_checkpoint, inspect_log};
use tidewater::internal::ring::table::Table;
use tidewater::internal::storage::{DataFolder, RocksOptions, RocksStore, Space, Storage};
use tidewater::internal::wire::codec;
use tidewater::net::tls::{ClusterAuthority, Role};
use tidewater::ring::layout::Layout;
use tidewater::ring::slot;

use crate::common::{Cli, PROGRAM};
use crate::compat::checks::{CLUSTER_VERSION, STORE_FORMAT, format_of, until_scrubbed_clean};
use crate::compat::release;

const CLUSTER: &str = "compat";
const PARTITIONS: u16 = 8;
/// The expiry of every key with a TTL: 1 January 2200.
const EXPIRY_MS: u64 = 7_258_118_400_000;

/// The reads that check one copy of the data, as `(key suffix, operation, reply)`.
fn expected() -> Vec<(&'static str, Op, Reply)> {
    let list = |items: &[&'static str]| items.iter().map(|item| Bytes::from(*item)).collect::<Vec<_>>();
    let value = |text: &'static str| Reply::Value(Some(text.into()));
    let pairs = |items: &[(&'static str, &'static str)]| {
        Reply::Pairs(items.iter().map(|&(field, value)| (field.into(), value.into())).collect())
    };
    let mut reads = vec![
        ("string", Op::Get, value("second")),
        ("string", Op::Deadline, Reply::Deadline(Some(None))),
        ("binary", Op::Get, Reply::Value(Some((0..=255).collect::<Vec<u8>>().into()))),
        ("counter", Op::Get, value("42")),
        ("decimal", Op::Get, value("-1.25")),
        ("reset-counter", Op::Get, value("103")),
        ("retried-counter", Op::Get, value("7")),
        ("set", Op::SetMembers, Reply::Members(list(&["a", "c"]))),
        ("hash", Op::HashAll, pairs(&[("count", "5"), ("name", "tide"), ("retried", "9")])),
        ("siblings", Op::SiblingsGet, Reply::Values(vec![Some("left".into()), Some("right".into())])),
        ("siblings", Op::Kind, Reply::Kind(Some(Type::Siblings))),
        ("flag", Op::FlagGet, Reply::Bool(true)),
        ("cleared-flag", Op::FlagGet, Reply::Bool(false)),
        ("ttl-string", Op::Get, value("lasting")),
        ("ttl-counter", Op::Get, value("3")),
        ("ttl-set", Op::SetMembers, Reply::Members(list(&["x", "y"]))),
        ("ttl-hash", Op::HashAll, pairs(&[("field", "value")])),
        ("persisted", Op::Deadline, Reply::Deadline(Some(None))),
    ];
    for name in ["ttl-string", "ttl-counter", "ttl-set", "ttl-hash"] {
        reads.push((name, Op::Deadline, Reply::Deadline(Some(Some(EXPIRY_MS)))));
    }
    for name in ["deleted-string", "deleted-counter", "deleted-set", "expired"] {
        reads.push((name, Op::Exists, Reply::Bool(false)));
    }
    reads
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_everything_in_a_format_6_store() {
    let directory = tempfile::tempdir().unwrap();
    copy(&release::path("format-6"), &directory.path().join("n1"));
    let configs = configs(directory.path());
    let layout = &configs[0].layout;
    let [flushed, logged, hinted] = [("flushed", [0, 1]), ("logged", [0, 2]), ("hinted", [1, 2])]
        .map(|(name, owners)| prefix(layout, name, owners));

    let n1 = Host::start(&configs[0]).await.expect("the released store opens");
    for prefix in [&flushed, &logged] {
        assert_eq!(mismatches(&n1, prefix).await, Vec::<String>::new());
    }
    assert!(n1.handle().status().await.hints > 0, "the hints for n3 were loaded");

    // The other two nodes start empty, so all their data must come from the store of n1.
    let (n2, n3) = tokio::join!(Host::start(&configs[1]), Host::start(&configs[2]));
    let (n2, n3) = (n2.unwrap(), n3.unwrap());
    let started = Instant::now();
    for (owner, prefix) in [(&n2, &flushed), (&n3, &logged), (&n3, &hinted), (&n2, &hinted)] {
        loop {
            let wrong = mismatches(owner, prefix).await;
            if wrong.is_empty() {
                break;
            }
            assert!(started.elapsed() < Duration::from_secs(60), "the cluster did not converge: {wrong:#?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    // A retry of an increment that the release applied is still recognized by its operation ID. The release stored no reply.
    let op_ids = release::read("format-6-operation-ids.txt");
    for prefix in [&flushed, &logged] {
        let key = format!("{prefix}retried-counter");
        let op_id = op_ids.lines().find_map(|line| OpId::parse(line.strip_prefix(key.as_str())?.trim()));
        assert!(op_id.is_some(), "no operation ID is recorded for {key}");
        let increment = Op::Increment { by: Decimal::from_integer(7), integer: true };
        let request = Request { op_id, attempt: Attempt::Unmarked, remember: true, ..request(&key, increment) };
        let Response { result, receipt } = n1.handle().submit(request).await;
        assert_eq!((result, receipt.duplicate), (Err(RequestError::ReplyLost), true), "{key}");
        assert_eq!(mismatches(&n1, prefix).await, Vec::<String>::new(), "the retry has no effect");
    }
    let seeds = layout.members.iter().map(|member| member.quic.clone()).collect();
    let cli = Cli { program: PROGRAM.into(), seeds, folder: directory.path().to_owned() };
    cli.run("status --wait in-sync --timeout 90s").await.expect(0);
    until_scrubbed_clean(&cli).await;
    for (node, config) in [&n1, &n2, &n3].into_iter().zip(&configs) {
        let version = node.handle().status().await.counters["cluster_version"];
        assert_eq!((version, format_of(&config.data)), (CLUSTER_VERSION, STORE_FORMAT), "{}", config.name);
    }
    let stopped = tokio::join!(n1.stop(), n2.stop(), n3.stop());
    assert!(matches!(stopped, (Ok(()), Ok(()), Ok(()))), "{stopped:?}");

    let store = RocksStore::open(&DataFolder::store_in(&configs[0].data), RocksOptions::default()).unwrap();
    let mut is_readable = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        is_readable.push(inspect_checkpoint(key, value).is_some());
        true
    };
    store.scan(Space::Meta, b"s", b"t", &mut visit).unwrap();
    assert!(!is_readable.is_empty() && !is_readable.contains(&false), "checkpoints: {is_readable:?}");
}

/// `version-6/format-7` is the directory above after `upgrade finalize` and after the removal of n2 and n3. The node
/// was then killed with SIGKILL. Its configuration here still has the first layout, in which it owns only some of the
/// keys.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_everything_in_a_format_7_store() {
    check_finalized_store("version-6/format-7", 2).await;
}

/// `version-7/format-8` is the format 7 directory after another `upgrade finalize`. A second node joined, and n1 was wiped
/// and received its partitions as snapshots. The second node was then removed, and n1 was killed with SIGKILL.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_everything_in_a_format_8_store() {
    check_finalized_store("version-7/format-8", 4).await;
}

async fn check_finalized_store(sample: &str, layout: u64) {
    let directory = tempfile::tempdir().unwrap();
    copy(&Path::new(env!("REPOSITORY")).join("tests/compat").join(sample), &directory.path().join("n1"));
    let [config, ..] = configs(directory.path());
    let n1 = Host::start(&config).await.expect("the finalized store opens");
    let status = n1.handle().status().await;
    assert_eq!((status.counters["cluster_version"], status.layout, status.peers.len()), (CLUSTER_VERSION, layout, 0));
    for (name, owners) in [("flushed", [0, 1]), ("logged", [0, 2]), ("hinted", [1, 2])] {
        assert_eq!(mismatches(&n1, &prefix(&config.layout, name, owners)).await, Vec::<String>::new());
    }
    n1.stop().await.unwrap();
    assert_eq!(format_of(&config.data), STORE_FORMAT);
}

/// This build reads every row, log entry and hint of the store without a migration, and would write the same bytes for it.
#[test]
fn every_record_in_a_format_6_store_round_trips() {
    let directory = tempfile::tempdir().unwrap();
    copy(&release::path("format-6"), directory.path());
    let store = RocksStore::open(&DataFolder::store_in(directory.path()), RocksOptions::default()).unwrap();
    let (mut components, mut meta_tags, mut counts) = (BTreeSet::new(), BTreeSet::new(), String::new());
    for space in Space::ALL {
        let mut count = 0;
        let mut visit = |key: &[u8], value: &[u8]| {
            match space {
                Space::Rows => {
                    let (partition, _, object, path) = parse_row_key(key).expect("a row key");
                    assert_eq!(row_key(&key_prefix(partition, &object), &path), key);
                    assert_eq!(codec::encode(&codec::decode::<Row>(value, usize::MAX).unwrap()), value);
                    components.insert(path.component);
                }
                Space::Log => assert_eq!(codec::encode(&inspect_log(key, value).expect("a log entry").2), value),
                Space::Hints => assert_eq!(codec::encode(&codec::decode::<Delta>(value, usize::MAX).unwrap()), value),
                Space::Meta => {
                    meta_tags.insert(char::from(key[0]));
                }
            }
            count += 1;
            true
        };
        store.scan(space, &[], &[0xff; 16], &mut visit).unwrap();
        counts += &format!("{space} {count}\n");
    }
    counts += &format!("meta tags {}\n", String::from_iter(meta_tags));
    assert_eq!(components, BTreeSet::from(Component::ALL));
    release::assert_matches("format-6-records.txt", &counts);
}

/// Runs the reads of [`expected`] on the keys that start with `prefix`, and describes each wrong reply.
async fn mismatches(node: &Host, prefix: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    for (name, op, expected) in expected() {
        let key = format!("{prefix}{name}");
        let reply = match node.handle().submit(request(&key, op.clone())).await.result {
            // The order of siblings and their context depend on random incarnations, so only the values are compared.
            Ok(Reply::Siblings { mut values, .. }) => {
                values.sort();
                Ok(Reply::Values(values.into_iter().map(Some).collect()))
            }
            other => other,
        };
        if reply.as_ref() != Ok(&expected) {
            wrong.push(format!("{op:?} of {key}: expected {expected:?}, got {reply:?}"));
        }
    }
    wrong
}

fn request(key: &str, op: Op) -> Request {
    Request { consistency: Consistency::ONE, timeout_us: 10_000_000, ..Request::new(Key::new(key.to_owned()), op) }
}

/// Returns `{tag}name:` for the smallest numeric hash tag whose partition has the given owners.
fn prefix(layout: &Layout, name: &str, owners: [u16; 2]) -> String {
    let table = Table::build(layout);
    let has_owners = |tag: &u32| {
        let partition = slot::partition(tag.to_string().as_bytes(), PARTITIONS);
        owners.iter().all(|owner| table.owners(partition).contains(owner))
    };
    format!("{{{}}}{name}:", (0..1_000).find(has_owners).expect("a partition with these owners"))
}

/// Configures the three nodes with new certificates and free loopback ports.
fn configs(directory: &Path) -> [NodeConfig; 3] {
    let mut layout = crate::compat::placement::layout(2, PARTITIONS, &[("a", 1); 3]);
    let sockets = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    for (member, socket) in layout.members.iter_mut().zip(&sockets) {
        member.quic = socket.local_addr().unwrap().to_string();
    }
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let authority = ClusterAuthority::create(CLUSTER, 365, now_ms).unwrap();
    let tls_directory = directory.join("data/tls");
    fs::create_dir_all(&tls_directory).unwrap();
    let write = |name: String, pem: &str| {
        fs::write(tls_directory.join(&name), pem).unwrap();
        tls_directory.join(name)
    };
    let client = authority.issue("client", Role::Client, &[], 365, now_ms).unwrap();
    write("client.crt".into(), &client.certificate_pem);
    write("client.key".into(), &client.key_pem);
    [0, 1, 2].map(|at| {
        let name = &layout.members[at].name;
        let issued = authority.issue(name, Role::Node, &[], 365, now_ms).unwrap();
        let tls = TlsConfig {
            authority: write("ca.crt".into(), authority.certificate_pem()),
            certificate: write(format!("{name}.crt"), &issued.certificate_pem),
            key: write(format!("{name}.key"), &issued.key_pem),
            refused: Vec::new(),
        };
        let mut config = NodeConfig::new(CLUSTER.into(), name.clone(), directory.join(name), tls, layout.clone());
        config.quic.listen = sockets[at].local_addr().unwrap();
        config.resp.open = true;
        config.exchange_interval_ms = 100;
        // The store gets older every day: never fence a node for its downtime, and never expire an operation ID.
        config.horizon_ms = 0;
        config.op_id_window_ms = EXPIRY_MS - now_ms;
        config
    })
}

pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::write(to.join(entry.file_name()), fs::read(entry.path()).unwrap()).unwrap();
        }
    }
}
