//! Clusters that were killed in the middle of some work finish that work, and keep all their data.
//!
//! Each directory in `interrupted` holds the data directories of a new cluster with 8 partitions. Its `commands.txt` lists each
//! command with its node, the first reply to each write with `TW.ID`, and the injected faults. Delays made each state last long
//! enough for a SIGKILL, which followed a log line or a record in a write-ahead log.
//!
//! | Sample | Written by | N | State |
//! |---|---|--:|---|
//! | `change-*` | acb5bda8 | 2 | n4 replaces n1, and the change is in the named phase. The last four writes ran in it, at level `one`. |
//! | `finalization-accepted` | 20b9660, then acb5bda8 | 2 | Two members have accepted the record that raises version 5 to 10. |
//! | `finalization-installed` | 20b9660, then acb5bda8 | 2 | One member has installed that record, and another has not even accepted it. |
//! | `serial-proposal` | acb5bda8 | 3 | A majority has accepted a pop and a `SET NX`, which no replica has applied. |
//! | `hints` | acb5bda8 | 2 | n1 holds hints with replies for n3, which was down. |
//! | `snapshot` | acb5bda8 | 2 | n2 was wiped and installs a snapshot. Its marker holds writes that n1 lacks. |
//! | `fenced` | acb5bda8 | 3 | The record fences n3, whose store has a value that the others have deleted and collected. |
//! | `fenced-version-5` | 20b9660 | 3 | The same, with a fence on which a GC round has agreed. |
//! | `version-5` | 20b9660 | 2 | n3 was down during the last four writes. |
//! | `provisional` | acb5bda8 | 3 | n1 and n2 serve under a provisional record, because n3 has never started. |

use tidewater::internal::storage::Space;

use crate::common::{PROGRAM, until, until_page};
use crate::compat::backup::EXPIRY_MS;
use crate::compat::sample_cluster::{SampleCluster, WAIT_MAX, stored};

/// Commands with their replies.
type Steps = &'static [(&'static str, &'static str)];

/// A group of keys that a sample may hold.
#[derive(Clone, Copy)]
struct Keys {
    count: usize,
    reads: Steps,
    /// Writes that build on the stored rows.
    writes: Steps,
}

/// The keys of every sample, which have the types of the first release.
const COMMON: Keys = Keys {
    count: 20,
    reads: &[
        ("MGET string counter lasting late late-counter", "second 42 value value 1"),
        ("MGET k0 k1 k2 k3 k4 k5 k6 k7 k8 k9", "0 1 2 3 4 5 6 7 8 9"),
        ("SMISMEMBER set a b c late", "1 0 1 1"),
        ("SCARD set", "3"),
        ("HMGET hash name count removed", "tide 5 nil"),
        ("TW.FLAG flag", "1"),
        ("SMEMBERS lasting-set", "a"),
        ("PEXPIRETIME lasting", EXPIRY_MS),
        ("PEXPIRETIME lasting-set", EXPIRY_MS),
        ("EXISTS expired deleted doomed", "0"),
    ],
    writes: &[
        ("INCR counter", "43"),
        ("INCR late-counter", "2"),
        ("SREM set a late", "2"),
        ("SMEMBERS set", "c"),
        ("HINCRBY hash count 1", "6"),
        ("DEL k0 k1 k2 k3 k4", "5"),
        ("RPUSH new-list a b", "2"),
        ("ZADD new-sorted 1 a", "1"),
        ("XADD new-stream 1-0 item a", "1-0"),
        ("TW.WITH SERIAL yes -- INCR new-serial", "1"),
    ],
};

const NEWER_TYPES: Keys = Keys {
    count: 4,
    reads: &[
        ("LRANGE list 0 -1", "a b"),
        ("ZRANGE sorted 0 -1 WITHSCORES", "a 1 b 2"),
        ("PFCOUNT sketch", "3"),
        ("XRANGE stream - +", "1-0 item a 2-0 item b"),
        ("XPENDING stream group", "1 1-0 1-0 ada 1"),
    ],
    writes: &[
        ("LPOP list", "a"),
        ("ZPOPMAX sorted", "b 2"),
        ("PFADD sketch a", "0"),
        ("XREADGROUP GROUP group ada STREAMS stream >", "stream 2-0 item b"),
    ],
};

const SERIAL: Keys = Keys {
    count: 1,
    reads: &[("TW.WITH SERIAL yes -- GET serial", "7")],
    writes: &[("TW.WITH SERIAL yes -- INCR serial", "8")],
};

/// A majority has accepted both writes, so every later leader must choose them.
const PROPOSED: Keys = Keys {
    count: 2,
    reads: &[("TW.WITH SERIAL yes -- GET {3}lock", "holder"), ("TW.WITH SERIAL yes -- LRANGE jobs 0 -1", "kept-job")],
    writes: &[("TW.WITH SERIAL yes -- SET {3}lock thief NX", "nil"), ("TW.WITH SERIAL yes -- LPOP jobs", "kept-job")],
};

/// n2 and n3 own these keys.
const HINTED: Keys = Keys {
    count: 5,
    reads: &[
        ("LRANGE {3}jobs 0 -1", "third"),
        ("ZRANGE {3}ranks 0 -1", "b"),
        ("MGET {3}counter {3}string", "7 value"),
        ("XRANGE {3}events - +", "1-0 item a"),
    ],
    writes: &[("LPOP {3}jobs", "third"), ("INCR {3}counter", "8")],
};

const OWN_WRITES: Keys = Keys { count: 1, reads: &[("SISMEMBER own old", "1")], writes: &[("SREM own member-0", "1")] };

/// The phases of a layout change, in the order of their stored numbers.
const PHASES: [&str; 6] = ["copy", "dual", "catch-up", "switch", "drain", "release"];

#[tokio::test]
async fn a_layout_change_resumes_in_copy() {
    resume_change("copy", 1).await;
}

#[tokio::test]
async fn a_layout_change_resumes_in_dual() {
    resume_change("dual", 2).await;
}

#[tokio::test]
async fn a_layout_change_resumes_in_catch_up() {
    resume_change("catch-up", 3).await;
}

#[tokio::test]
async fn a_layout_change_resumes_in_switch() {
    resume_change("switch", 4).await;
}

#[tokio::test]
async fn a_layout_change_resumes_in_drain() {
    resume_change("drain", 5).await;
}

#[tokio::test]
async fn a_layout_change_resumes_in_release() {
    resume_change("release", 6).await;
}

async fn resume_change(phase: &str, network: u8) {
    let sample = format!("interrupted/change-{phase}");
    let mut cluster = SampleCluster::configure_with_joiners(&sample, 3, 1, 2).await.on_network(network).await;
    cluster.nodes.configure_join(4, &format!("'127.77.{network}.2:9001'"));
    cluster.spawn().await;
    let layout = cluster.until_reported("layout show", |layout| layout["stable"] == true).await;
    let members: Vec<_> = layout["nodes"].as_array().expect("a list").iter().map(|node| &node["name"]).collect();
    assert_eq!(members, ["n2", "n3", "n4"], "{layout}");
    cluster.until_in_sync().await;
    check(cluster, &[COMMON, NEWER_TYPES, SERIAL]).await;
}

#[tokio::test]
async fn the_members_agree_after_a_finalization_that_two_have_accepted() {
    check(open("finalization-accepted", 3, 2).await, &[COMMON]).await;
}

#[tokio::test]
async fn the_members_agree_after_a_finalization_that_one_has_installed() {
    check(open("finalization-installed", 3, 2).await, &[COMMON]).await;
}

#[tokio::test]
async fn a_cluster_of_version_5_serves_everything() {
    check(open("version-5", 3, 2).await, &[COMMON]).await;
}

#[tokio::test]
async fn a_provisional_cluster_keeps_its_data_when_its_last_member_starts() {
    check(open("provisional", 3, 3).await, &[COMMON, NEWER_TYPES]).await;
}

#[tokio::test]
async fn accepted_serial_proposals_are_chosen() {
    check(open("serial-proposal", 3, 3).await, &[COMMON, NEWER_TYPES, SERIAL, PROPOSED]).await;
}

#[tokio::test]
async fn hints_with_replies_reach_an_owner_that_also_pulls_their_writes() {
    check(open("hints", 3, 2).await, &[COMMON, NEWER_TYPES, SERIAL, HINTED]).await;
}

#[tokio::test]
async fn hints_with_replies_restore_the_writes_of_a_lost_coordinator() {
    let cluster = SampleCluster::configure("interrupted/hints", 3, 2).await;
    cluster.wipe(2);
    check(cluster.start().await, &[COMMON, NEWER_TYPES, SERIAL, HINTED]).await;
}

#[tokio::test]
async fn the_writes_in_a_snapshot_marker_survive() {
    let cluster = open("snapshot", 2, 2).await;
    let commands = cluster.read("commands.txt");
    for mut resp in cluster.connect().await {
        for member in members_added_by(&commands) {
            resp.expect(&[(&format!("TW.WITH READ one -- SISMEMBER own {member}"), "1")]).await;
        }
    }
    check(cluster, &[COMMON, NEWER_TYPES, SERIAL, OWN_WRITES]).await;
}

/// Returns the members whose addition to `own` the receiver of the snapshot has acknowledged.
fn members_added_by(commands: &str) -> Vec<&str> {
    commands.split_whitespace().filter(|word| word.starts_with("member-")).collect()
}

#[tokio::test]
async fn a_member_that_the_record_has_fenced_returns_only_empty() {
    check(replace_fenced_member("interrupted/fenced").await, &[COMMON, NEWER_TYPES, SERIAL]).await;
}

#[tokio::test]
async fn a_member_that_version_5_has_fenced_returns_only_empty() {
    check(replace_fenced_member("interrupted/fenced-version-5").await, &[COMMON]).await;
}

/// Starts all members, requires that n3 stops serving, and starts it again with an empty data directory.
async fn replace_fenced_member(sample: &str) -> SampleCluster {
    let mut cluster = SampleCluster::configure(sample, 3, 3).await;
    cluster.spawn().await;
    until_page(&cluster.nodes.node(3).http, "/health", 503, "maximum downtime", WAIT_MAX).await;
    for number in [1, 2] {
        let mut resp = cluster.connect_to(number).await;
        until("the node serves", WAIT_MAX, async || resp.call("GET late").await == "value").await;
        resp.expect(&[("TW.WITH TIMEOUT 10000 -- GET doomed", "nil")]).await;
    }
    cluster.nodes.kill(3).await;
    cluster.wipe(3);
    cluster.nodes.spawn(3, PROGRAM.as_ref()).await;
    cluster.until_in_sync().await;
    cluster
}

async fn open(name: &str, count: u16, replicas: u8) -> SampleCluster {
    SampleCluster::configure(&format!("interrupted/{name}"), count, replicas).await.start().await
}

/// Requires exactly these keys at every node, writes to them through one node, and requires a clean scrub.
async fn check(cluster: SampleCluster, groups: &[Keys]) {
    let count = groups.iter().map(|keys| keys.count).sum::<usize>().to_string();
    let mut connections = cluster.connect().await;
    for resp in &mut connections {
        resp.expect(&[("TW.CONSISTENCY READ all WRITE all OWNERS yes TIMEOUT 10000", "OK")]).await;
        for keys in groups {
            resp.expect(keys.reads).await;
        }
        let siblings = resp.call("TW.GET siblings").await;
        assert_eq!(siblings.rsplit_once(' ').map(|(values, _context)| values), Some("only"));
        resp.expect(&[("DBSIZE", &count)]).await;
    }
    for keys in groups {
        connections[1].expect(keys.writes).await;
    }
    cluster.finish().await;
}

// The remaining tests read the stored bytes. Without these states, the tests above would prove less than their names say.

#[test]
fn each_change_is_stored_in_its_phase() {
    for (number, phase) in (0..).zip(PHASES) {
        assert_eq!(StoredRecord::of(&format!("change-{phase}"), 2).phase, Some(number), "{phase}");
    }
}

#[test]
fn the_finalizations_have_reached_only_some_members() {
    let states = |name: &str| {
        let records = [1, 2, 3].map(|number| StoredRecord::of(name, number));
        let mut states = records.map(|record| (record.version, record.has_accepted));
        states.sort_unstable();
        states
    };
    assert_eq!(states("finalization-accepted"), [(5, false), (5, true), (5, true)]);
    assert_eq!(states("finalization-installed"), [(5, false), (5, true), (10, false)]);
}

#[test]
fn the_provisional_record_has_no_epoch() {
    for record in [1, 2].map(|number| StoredRecord::of("provisional", number)) {
        assert_eq!((record.epoch, record.version), (0, 10));
    }
}

#[test]
fn the_proposals_are_in_a_majority_of_votes_and_in_no_row() {
    let counts = |space, prefix, text| [1, 2, 3].map(|number| count("serial-proposal", number, space, prefix, text));
    for text in ["holder", "popped-job"] {
        assert!(counts(Space::Meta, b"v", text).iter().sum::<usize>() >= 2, "{text}");
    }
    assert_eq!(counts(Space::Rows, b"", "holder"), [0; 3]);
    let is_in_list = |(key, value): &(Vec<u8>, Vec<u8>)| contains(key, "jobs") && contains(value, "popped-job");
    assert!(
        (1..=3).all(|number| stored("interrupted/serial-proposal", number, Space::Rows, b"").iter().any(is_in_list))
    );
}

#[test]
fn a_hint_holds_the_reply_of_a_pop() {
    assert_eq!(count("hints", 1, Space::Hints, b"", "first"), 1);
}

#[test]
fn the_marker_holds_a_write_that_the_sender_lacks() {
    let last = *members_added_by(include_str!("interrupted/snapshot/commands.txt")).last().expect("a write");
    assert_eq!([count("snapshot", 2, Space::Meta, b"p", last), count("snapshot", 1, Space::Rows, b"", last)], [1, 0]);
}

#[test]
fn only_the_fenced_member_has_a_row_of_the_deleted_key() {
    for name in ["fenced", "fenced-version-5"] {
        assert_eq!([1, 2, 3].map(|number| count(name, number, Space::Rows, b"", "doomed")), [0, 0, 1], "{name}");
        assert_eq!([1, 2].map(|number| count(name, number, Space::Meta, b"f", "")), [1, 1], "{name}");
    }
}

/// Counts a node's records whose key has this prefix, and whose key or value contains `text`.
fn count(name: &str, number: u16, space: Space, prefix: &[u8], text: &str) -> usize {
    let pairs = stored(&format!("interrupted/{name}"), number, space, prefix);
    pairs.iter().filter(|(key, value)| contains(key, text) || contains(value, text)).count()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

/// Parts of a node's cluster record and vote, in the encoding of the releases.
struct StoredRecord {
    epoch: u64,
    version: u64,
    /// The number of the phase of a layout change.
    phase: Option<u64>,
    /// True if the vote holds a proposal for the next record. Only valid for a first layout.
    has_accepted: bool,
}

impl StoredRecord {
    fn of(name: &str, number: u16) -> Self {
        let Some((_, value)) = stored(&format!("interrupted/{name}"), number, Space::Meta, b"L").pop() else {
            // A node of version 5 may not store a record before its first vote.
            return Self { epoch: 0, version: 5, phase: None, has_accepted: false };
        };
        let mut reader = Reader(&value[1..]);
        let [origin, epoch, _settled, version] = reader.numbers();
        let [_layout, _parent, _replicas, _partitions, members] = reader.numbers();
        for _ in 0..members {
            // A member has an ID, a name, a zone, a weight and three addresses.
            for is_text in [false, true, true, false, true, true, true] {
                let [length] = reader.numbers();
                reader.take(if is_text { length as usize } else { 0 });
            }
        }
        let has_change = match reader.numbers() {
            [0] => false,
            [1] => true,
            _ => reader.numbers() == [1],
        };
        let phase = has_change.then(|| reader.numbers::<1>()[0]);
        // A proposal repeats the origin, and so does a second layout.
        let has_accepted = reader.0.windows(8).any(|bytes| bytes == origin.to_le_bytes());
        Self { epoch, version, phase, has_accepted }
    }
}

/// Reads the variable-length integers of bincode.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> &'a [u8] {
        self.0.split_off(..length).expect("the record is whole")
    }

    fn numbers<const COUNT: usize>(&mut self) -> [u64; COUNT] {
        std::array::from_fn(|_| match self.take(1)[0] {
            small @ ..=250 => small.into(),
            mark => self.take(2 << (mark - 251)).iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
        })
    }
}
