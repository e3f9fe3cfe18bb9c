//! Tests that invalid input and environment faults produce clear errors and that the node keeps serving.

use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tempfile::TempDir;
use tidewater::ClientError;
use tidewater::admin::certificates::{self, CertSubject, create_authority, issue_certificate};
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::op::{Outcome, RequestError};
use tidewater::internal::net::endpoint::Endpoint;
use tidewater::internal::net::link::{Link, LinkEnd, Sink};
use tidewater::internal::net::options::NetOptions;
use tidewater::internal::storage::folder::FORMAT;
use tidewater::internal::wire::frame::Class;
use tidewater::net::tls::{Identity, Role};
use tokio::task::JoinSet;

use crate::common::{
    Cluster, Output, WAIT_MAX, command, free_ports, http_get, output_of, run_test, told, until, within,
};

const LONGEST: Duration = Duration::from_secs(60);

/// Runs `tidewater node` with the configuration file `config` and extra arguments.
async fn node(config: &Path, more: &[&str]) -> Output {
    output_of(command(["node", "--config"]).arg(config).args(more)).await
}

/// Asserts that the node still runs as process `pid` and serves requests.
async fn assert_serving(cluster: &mut Cluster, number: u16, pid: u32) {
    cluster.local.poll();
    assert_eq!(cluster.node(number).pid(), Some(pid), "{}", cluster.log(number));
    let mut resp = cluster.resp(number).await;
    assert_eq!(resp.line("SET alive yes").await, "+OK");
    assert_eq!(resp.line("GET alive").await, "yes");
    assert!(!cluster.log(number).contains("panicked"), "{}", cluster.log(number));
}

#[test]
fn a_key_or_value_too_large_is_refused_and_nothing_is_written() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(1).await;
        let pid = cluster.pid(1);
        let client = cluster.client().await;
        let key = vec![b'k'; (32 << 10) + 1];
        let refused = client.set(&key, "x").await.expect_err("too large");
        let limit = RequestError::KeyTooLarge { size: (32 << 10) + 1, limit: 32 << 10 };
        assert_eq!(refused.refusal(), Some(&limit));
        told(&refused.to_string(), &["32769 bytes", "32768 are allowed", "key_size_max"]);
        client.set(&key[1..], "x").await.expect("just large enough");

        // The first size exceeds the node's value limit and the second the message limit. Neither is retried.
        for size in [(8 << 20) + 1, 20 << 20] {
            let refused = client.within(WAIT_MAX).set("large", vec![b'v'; size]).await.expect_err("too large");
            assert!(matches!(refused, ClientError::Refused { attempts: 1, .. }), "{refused:?}");
            assert!(matches!(refused.refusal(), Some(RequestError::ValueTooLarge { .. })), "{refused}");
            assert_eq!(refused.outcome(), Outcome::NotApplied);
        }
        let refused = client.add_to_set("large", [vec![b'm'; (8 << 20) + 1]]).await.expect_err("too large");
        assert!(matches!(refused.refusal(), Some(RequestError::ValueTooLarge { .. })), "{refused}");
        assert!(!client.exists("large").await.expect("read").value);
        client.within(WAIT_MAX).set("large", vec![b'v'; 8 << 20]).await.expect("just large enough");

        let mut resp = cluster.resp(1).await;
        let refused = resp.ask(&[b"SET", b"resp", &vec![b'v'; (8 << 20) + 1]]).await;
        told(&refused, &["-ERR", "8388609 bytes", "value_size_max"]);
        assert_eq!(resp.line("EXISTS resp").await, ":0");

        cluster.write("large.bin", vec![0; (8 << 20) + 1]);
        cluster.run("put cli --file large.bin").await.fails(1, &["8388609 bytes", "value_size_max"]);
        assert_serving(&mut cluster, 1, pid).await;
    });
}

#[test]
fn invalid_settings_report_line_field_and_range() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(1).await;
        let config = &cluster.node(1).config;
        let good = std::fs::read_to_string(config).expect("there");
        let bad = config.with_file_name("bad.toml");
        let text = good.replace("memory = ", "memroy = ").replace("replicas = 1", "replicas = 9");
        std::fs::write(&bad, &text).expect("written");
        let line_of = |what: &str| text.lines().position(|line| line.starts_with(what)).expect("there") + 1;
        for more in [&["--check"][..], &[]] {
            node(&bad, more).await.fails(
                2,
                &[
                    &format!(
                        "bad.toml:{}:1: memroy: there is no such setting; did you mean memory?",
                        line_of("memroy")
                    ),
                    &format!(
                        "bad.toml:{}:1: layout.replicas: 9 is not allowed: use a whole number from 1 to 7",
                        line_of("replicas")
                    ),
                ],
            );
            assert!(!cluster.node(1).store.exists(), "nothing was tried");
        }
        let refused = node(config, &["--set", "swim.probe_period=1ms"]).await.expect(2);
        told(&refused.err, &["--set", "swim.probe_period", "use a time from"]);
        node(config, &["--set", "colour=red"]).await.fails(2, &["--set: colour: there is no such setting"]);
        node(&config.with_file_name("nowhere.toml"), &[]).await.fails(2, &["cannot read the settings", "nowhere.toml"]);
    });
}

#[test]
fn a_wrong_type_is_refused_and_leaves_the_value() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(1).await;
        let pid = cluster.pid(1);
        let client = cluster.client().await;
        client.set("text", "hello").await.expect("written");
        for refused in [
            client.add_to_set("text", ["m"]).await.map(|_| ()).expect_err("a string is no set"),
            client.hash_set("text", [("f", "v")]).await.map(|_| ()).expect_err("a string is no hash"),
            client.set_members("text").await.map(|_| ()).expect_err("a string is no set"),
        ] {
            assert_eq!(refused.refusal(), Some(&RequestError::WrongType));
            assert_eq!(refused.outcome(), Outcome::NotApplied);
        }
        let refused = client.increment("text", 1).await.expect_err("hello is no number");
        assert_eq!(refused.refusal(), Some(&RequestError::NotInteger));
        let mut resp = cluster.resp(1).await;
        assert!(resp.line("SADD text m").await.starts_with("-WRONGTYPE "));
        assert!(resp.line("INCR text").await.starts_with("-ERR value is not an integer"));
        cluster.run("sadd text m").await.fails(1, &["wrong kind of value"]);
        assert_eq!(client.get("text").await.expect("read").value.as_deref(), Some(&b"hello"[..]));
        assert_serving(&mut cluster, 1, pid).await;
    });
}

/// A link sink that reports only how the link closed.
struct Ends(tokio::sync::mpsc::UnboundedSender<LinkEnd>);

impl Sink for Ends {
    fn on_frames(&self, _: &Link, _: Class, _: Vec<Bytes>) {}
    fn on_datagram(&self, _: &Link, _: Bytes) {}
    fn on_closed(&self, _: &Link, end: &LinkEnd) {
        let _ = self.0.send(end.clone());
    }
}

/// Connects as `identity`, sends the frames and returns how the link closed.
async fn send_frames(identity: Identity, address: &str, frames: &[Bytes]) -> LinkEnd {
    // Raise the local frame limit, so that frames above the node's limit can be sent.
    let options = NetOptions { frame_bytes_max: 64 << 20, ..NetOptions::default() };
    let endpoint = Endpoint::client(identity, options).expect("a socket");
    let (sender, mut ends) = tokio::sync::mpsc::unbounded_channel();
    let link = endpoint.dial_any(address, Arc::new(Ends(sender))).await.expect("let in");
    for frame in frames {
        // The node may already have closed the link.
        let _ = link.send(Class::Foreground, frame);
    }
    within(WAIT_MAX, ends.recv()).await.expect("it ends")
}

#[test]
fn invalid_client_frame_closes_the_link_and_is_counted() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(1).await;
        let pid = cluster.pid(1);
        let address = cluster.node(1).quic.clone();
        let noise: Vec<u8> = (0..4_096_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        for frame in [Bytes::from_static(&[0xff; 64]), Bytes::from(noise.clone()), Bytes::from_static(&[0])] {
            let end = send_frames(cluster.identity(), &address, &[frame]).await;
            assert_eq!(end.code, Some(2), "a bad frame, and it says so: {end:?}");
            assert!(!end.text.is_empty());
        }
        assert_eq!(cluster.metric(1, "frames_refused_total").await, 3);
        cluster.until_logged(1, "cannot decode a client's frame").await;
        told(&cluster.log(1), &["cannot decode a client's frame", "client=\"client\""]);

        let end = send_frames(cluster.identity(), &address, &[Bytes::from(vec![0; 17 << 20])]).await;
        assert_eq!(end.code, Some(2), "{end:?}");
        told(&end.text, &["17825792 bytes", "quic.frame_size_max"]);
        assert_eq!(cluster.metric(1, "frames_broken_total").await, 1);

        // Datagrams that are not QUIC.
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        for piece in noise.chunks(1_200) {
            socket.send_to(piece, &address).expect("sent");
        }
        assert_serving(&mut cluster, 1, pid).await;
        let client = cluster.client().await;
        client.set("a", "x").await.expect("other links are not disturbed");
    });
}

#[test]
fn invalid_peer_frame_is_dropped_and_counted() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(3).await;
        cluster.until_all_see_each_other().await;
        let (layout, _) = cluster.client().await.refresh_layout().await.expect("a node answers");
        // While the link of n3 is open, n1 refuses that name from another address.
        cluster.stop(3).await;
        let pid = cluster.pid(1);
        let folder = cluster.node(3).config.parent().expect("a folder").to_owned();
        let file = |name: &str| folder.join(name);
        let wall_ms = tidewater::internal::net::entropy::wall_ms();
        let n3 = Identity::load(&file("ca.crt"), &file("n3.crt"), &file("n3.key"), wall_ms).expect("n3's own");
        // A node that names no layout gets a client link, as one does that is about to join.
        let endpoint = Endpoint::client(n3.with_layout(layout.hash()), NetOptions::default()).expect("a socket");
        let (sender, _ends) = tokio::sync::mpsc::unbounded_channel();
        let link = endpoint.dial_any(&cluster.node(1).quic, Arc::new(Ends(sender))).await.expect("let in");
        for byte in 0..32_u8 {
            link.send(Class::ALL[usize::from(byte) % 3], &Bytes::from(vec![0xff - byte; 100])).expect("taken");
            link.send_datagram(Bytes::from(vec![byte; 100])).expect("taken");
        }
        until("the frames are counted", WAIT_MAX, async || cluster.metric(1, "frames_refused_total").await == 32).await;
        cluster.until_logged(1, "cannot decode a peer's frame").await;
        assert_serving(&mut cluster, 1, pid).await;
        link.close(tidewater::internal::net::link::CloseCode::Done, "done");
        cluster.restart(3).await;
        let client = cluster.client().await;
        cluster.until_in_sync(&client).await;
    });
}

#[test]
fn corrupt_resp_frame_closes_the_connection_with_an_error() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(1).await;
        let pid = cluster.pid(1);
        let mut other = cluster.resp(1).await;
        for (bytes, word) in [
            (&b"*1\r\nGET\r\n"[..], "expected '$', got 'G'"),
            (b"*x\r\n", "invalid multibulk length"),
            (b"*1\r\n$-5\r\n", "invalid bulk length"),
            (b"*2\r\n$3\r\nGET\r\n$99999999999\r\n", "invalid bulk length"),
            (b"SET a \"b\r\n", "unbalanced quotes"),
        ] {
            let mut resp = cluster.resp(1).await;
            resp.send(bytes).await;
            let output = resp.reply().await;
            assert!(output.starts_with("-ERR Protocol error") && output.contains(word), "{output}");
            assert_eq!(resp.reply().await, "(end)");
        }
        let mut resp = cluster.resp(1).await;
        resp.send(&[0xff; 100_000]).await;
        let output = resp.reply().await;
        assert!(output.starts_with("-ERR") || output == "(end)", "{output}");
        assert_eq!(other.line("PING").await, "+PONG", "other connections are not disturbed");
        assert_serving(&mut cluster, 1, pid).await;
    });
}

#[test]
fn a_foreign_certificate_is_refused_with_its_reason() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(1).await;
        let pid = cluster.pid(1);
        let foreign = cluster.path().join("foreign");
        // The cluster name is the same; only the CA key differs.
        let authority = create_authority(&foreign, "dev", 30).expect("made");
        for (name, role) in [("client", Role::Client), ("n1", Role::Node)] {
            let subject = CertSubject { name, role, hosts: &[], days: 30 };
            issue_certificate(&authority, &foreign, subject, false).expect("issued");
        }
        let refused = cluster.connect_as("foreign").await.expect_err("not of this cluster").to_string();
        told(&refused, &["another authority issued its certificate", &cluster.node(1).quic]);
        until("the node counts it", WAIT_MAX, async || cluster.metric(1, "handshakes_failed_total").await > 0).await;
        cluster.until_logged(1, "no link:").await;

        cluster.run("get a --tls-dir foreign").await.fails(1, &["another authority issued its certificate"]);

        // A client that trusts this cluster's CA but has a certificate from the other CA.
        let mixed = cluster.path().join("mixed");
        std::fs::create_dir(&mixed).expect("made");
        std::fs::copy(cluster.local.tls_dir().join("ca.crt"), mixed.join("ca.crt")).expect("copied");
        for name in ["client.crt", "client.key"] {
            std::fs::copy(foreign.join(name), mixed.join(name)).expect("copied");
        }
        let refused = certificates::identity(&mixed).expect_err("they do not fit").to_string();
        told(&refused, &["was not issued by the authority", "client.crt"]);

        // A node with a certificate from another CA does not start.
        let (certificate, key) = (foreign.join("n1.crt"), foreign.join("n1.key"));
        cluster.stop(1).await;
        let config = cluster.node(1).config.clone();
        let certificate = format!("tls.certificate={}", certificate.display());
        let key = format!("tls.key={}", key.display());
        node(&config, &["--set", &certificate, "--set", &key]).await.fails(1, &["was not issued by the authority"]);

        // Nor does a node whose own certificate has been revoked.
        let file = |name: &str| config.with_file_name(name);
        let wall_ms = tidewater::internal::net::entropy::wall_ms();
        let own = Identity::load(&file("ca.crt"), &file("n1.crt"), &file("n1.key"), wall_ms).expect("good");
        let refused = node(&config, &["--set", &format!("tls.refused={}", own.fingerprint())]).await.expect(1);
        told(&refused.err, &["the certificate of node n1", "tls.refused"]);
        cluster.restart(1).await;
        assert_ne!(cluster.pid(1), pid);
        let pid = cluster.pid(1);
        assert_serving(&mut cluster, 1, pid).await;
    });
}

#[test]
fn unusable_data_directory_is_rejected_unchanged() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(2).await;
        let client = cluster.client().await;
        let all = Consistency { write: Level::All, ..Consistency::default() };
        client.with(all).set("a", "x").await.expect("written");
        cluster.stop(2).await;
        let config = cluster.node(2).config.clone();
        let folder_of = |number: u16| cluster.node(number).store.clone();
        let (first, second) = (folder_of(1), folder_of(2));
        let other = format!("data={}", first.display());
        let output = node(&config, &["--set", &other]).await.expect(1);
        let holder = format!("{}", cluster.pid(1));
        assert!(output.err.contains("is in use by") && output.err.contains(&holder), "{}", output.err);

        cluster.stop(1).await;
        let before = listing(&first);
        let refused = node(&config, &["--set", &other]).await.expect(1);
        told(
            &refused.err,
            &["belongs to node \"n1\"", "this node is configured as \"n2\"", &first.display().to_string()],
        );
        let strange = format!("data={}", cluster.path().display());
        node(&config, &["--set", &strange]).await.fails(1, &["is not Tidewater's"]);
        assert_eq!(listing(&first), before, "it is as it was");

        let refused = node(&config, &["--set", "layout.partitions=512"]).await.expect(1);
        told(&refused.err, &["filled under another layout", "layout.partitions was 1024, is 512", "set [layout] back"]);
        let before = listing(&second);
        let of_first =
            |setting: &str, file: &str| format!("{setting}={}", cluster.node(1).config.with_file_name(file).display());
        let (certificate, key) = (of_first("tls.certificate", "n1.crt"), of_first("tls.key", "n1.key"));
        let refused = node(&config, &["--set", &certificate, "--set", &key]).await.expect(1);
        told(&refused.err, &["is that of node n1, but this is node n2", "tidewater tls issue"]);
        assert_eq!(listing(&second), before, "it is as it was");

        let marker = second.join("tidewater.toml");
        let good = std::fs::read_to_string(&marker).expect("there");
        let format_line = good.lines().find(|line| line.starts_with("format = ")).expect("a format");
        std::fs::write(&marker, good.replace(format_line, "format = 99")).expect("written");
        let before = listing(&second);
        let refused = node(&config, &[]).await.expect(1);
        told(
            &refused.err,
            &["has format 99", &format!("reads only format 6 to format {FORMAT}"), "the version that wrote it"],
        );
        assert_eq!(listing(&second), before, "it is as it was");
        std::fs::write(&marker, good).expect("written");

        cluster.start_all().await;
        let client = cluster.client().await;
        assert_eq!(client.get("a").await.expect("read").value.as_deref(), Some(&b"x"[..]));
    });
}

/// Lists a directory's files with their sizes, except the lock file, which records its last holder.
fn listing(folder: &Path) -> Vec<(PathBuf, u64)> {
    let files =
        tidewater::internal::transfer::import::sources::walk(folder.to_owned()).map(|file| file.expect("readable"));
    let named = |file: PathBuf| (file.metadata().expect("there").len(), file);
    let mut files: Vec<_> = files.map(named).map(|(length, file)| (file, length)).collect();
    files.retain(|(file, _)| file.file_name().is_none_or(|name| name != "lock"));
    files.sort();
    files
}

#[test]
fn port_in_use_error_names_the_setting() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(1).await;
        let config = cluster.node(1).config.clone();
        let port = free_ports(1);
        let address = format!("127.0.0.1:{port}");
        let _tcp = TcpListener::bind(&address).expect("free");
        let _udp = UdpSocket::bind(&address).expect("free");
        for (door, setting) in [("RESP", "resp.listen"), ("HTTP", "http.listen"), ("UDP", "quic.listen")] {
            let listen = format!("{setting}={address}");
            let began = Instant::now();
            let output = node(&config, &["--set", &listen]).await.expect(1);
            told(&output.err, &["cannot listen", door, &address, setting]);
            told(&output.err.to_lowercase(), &["in use"]);
            assert!(began.elapsed() < WAIT_MAX);
        }
    });
}

/// A small tmpfs, unmounted on drop.
pub struct SmallDisk {
    pub folder: TempDir,
}

impl SmallDisk {
    pub fn resize_mib(&self, mib: u64) {
        let mut mount = std::process::Command::new("mount");
        assert!(
            mount.args(["-o", &format!("remount,size={mib}m")]).arg(self.folder.path()).status().unwrap().success()
        );
    }

    const MIB: u64 = 160;

    /// Returns `None` if this machine does not permit mounting.
    pub fn mount() -> Option<Self> {
        Self::mount_mib(Self::MIB)
    }

    pub fn mount_mib(mib: u64) -> Option<Self> {
        let folder = tempfile::tempdir().expect("a folder");
        let size = format!("size={mib}m");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tidewater-test"]).arg(folder.path()).output();
        match mounted {
            Ok(output) if output.status.success() => Some(Self { folder }),
            other => {
                crate::common::skip(&format!("simulating a full disk needs permission to mount a tmpfs: {other:?}"));
                None
            }
        }
    }

    /// Puts the data directory of a node that has not started yet on this disk.
    pub fn hold_store(&self, cluster: &Cluster, number: u16) {
        let store = self.folder.path().join("store");
        std::fs::create_dir(&store).expect("made");
        std::os::unix::fs::symlink(store, &cluster.node(number).store).expect("linked");
        // A small memory budget makes the node flush early, so few writes are needed to reach the full disk.
        cluster.edit_settings(number, "256MiB", "32MiB");
    }

    /// Writes a ballast file until only `left` bytes are free.
    pub fn fill(&self, left: u64) {
        use std::io::Write as _;
        let mut file = std::fs::File::options().create(true).append(true).open(self.ballast()).expect("opened");
        // Fill quickly, so that the disk becomes full between two of n3's periodic free-space checks.
        let piece = vec![0; 64 << 10];
        let wanted = self.free().saturating_sub(left).div_ceil(64 << 10) + u64::from(left == 0);
        for _ in 0..wanted {
            if file.write_all(&piece).is_err() {
                return;
            }
        }
    }

    fn free(&self) -> u64 {
        let output =
            Command::new("stat").args(["-f", "-c", "%a %S"]).arg(self.folder.path()).output().expect("stat runs");
        let text = String::from_utf8(output.stdout).expect("text");
        let (blocks, size) = text.trim().split_once(' ').expect("two numbers");
        blocks.parse::<u64>().expect("a number") * size.parse::<u64>().expect("a number")
    }

    fn ballast(&self) -> PathBuf {
        self.folder.path().join("ballast")
    }

    pub fn empty(&self) {
        std::fs::remove_file(self.ballast()).expect("it is ours");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node of a failed test may still be exiting.
        let _ = Command::new("umount").arg("--lazy").arg(self.folder.path()).status();
    }
}

/// Runs each kind of transaction and script through n1 and n2, on keys whose first owner is n3.
async fn check_units_of_n3(cluster: &Cluster) {
    cluster.until_founded().await;
    let mut tag = 0;
    for (number, serial) in [(1, "auto"), (2, "auto"), (1, "yes"), (2, "yes")] {
        let mut resp = cluster.resp(number).await;
        tag += 1;
        while resp.flat(&format!("TW.WHERE {tag}")).await.iter().skip_while(|it| *it != "node").nth(1).unwrap() != "n3"
        {
            tag += 1;
        }
        assert_eq!(resp.line(&format!("TW.CONSISTENCY TIMEOUT 10000 SERIAL {serial}")).await, "+OK");
        for (lines, wanted) in [
            // A node offers a script to its owner from the second call on.
            ("EVAL return(redis.call('INCR',KEYS[1])) 1 @n", ":1"),
            ("EVAL return(redis.call('INCR',KEYS[1])) 1 @n", ":2"),
            ("EVAL return(redis.call('INCR',ARGV[1])) 0 @n", ":3"),
            ("WATCH @n;MULTI;INCR @n;EXEC", ":4"),
            ("MULTI;SADD @s a;HSET @h a 1;ZADD @z 1 a;RPUSH @l a;INCR @n;EXEC", ":5"),
            ("LMOVE @l @moved LEFT LEFT", "a"),
            ("RENAME @s @renamed", "+OK"),
        ] {
            let mut reply = Vec::new();
            for line in lines.replace('@', &format!("{{{tag}}}")).split(';') {
                reply = resp.flat(line).await;
            }
            assert_eq!(reply.last().unwrap(), wanted, "{lines} through n{number}, SERIAL {serial}: {reply:?}");
        }
    }
}

#[test]
fn full_disk_affects_only_its_own_node() {
    run_test(Duration::from_secs(90), async {
        // Declared first, so that it is dropped after the nodes.
        let Some(disk) = SmallDisk::mount() else { return };
        let mut cluster = Cluster::make_alone(3).await;
        disk.hold_store(&cluster, 3);
        cluster.start_all().await;
        cluster.until_all_see_each_other().await;
        let pid = cluster.pid(3);
        let client = cluster.client().await.within(Duration::from_secs(10));

        // Nearly full: n3 rejects writes that need space but accepts deletes, and the other nodes keep serving.
        client.set("to be removed", vec![b'x'; 1 << 20]).await.expect("there is room");
        disk.fill(50 << 20);
        let mut third = cluster.resp(3).await;
        until("n3 refuses writes", WAIT_MAX, async || third.line("SET a x").await.starts_with("-OVERLOADED ")).await;
        told(&third.line("SET a x").await, &["n3", "the disk is nearly full"]);
        client.set("while n3 is nearly full", "x").await.expect("n1 and n2 take it");
        assert_eq!(third.ask(&[b"GET", b"while n3 is nearly full"]).await, "x");
        assert_eq!(third.ask(&[b"DEL", b"to be removed"]).await, ":1");
        check_units_of_n3(&cluster).await;
        disk.empty();
        until("n3 takes writes again", WAIT_MAX, async || third.line("SET a x").await == "+OK").await;

        // The disk fills up suddenly during writes.
        let mut acknowledged = Vec::new();
        let began = Instant::now();
        'rounds: for round in 0.. {
            assert!(round < 8 && began.elapsed() < Duration::from_secs(45), "n3 did not notice");
            let mut writes = JoinSet::new();
            for at in 0..48 {
                let (client, key) = (client.clone(), format!("large:{round}:{at}"));
                writes.spawn(async move { client.set(&key, vec![at; 1 << 20]).await.map(|_| (key, at)) });
                if at == 2 {
                    disk.fill(0);
                }
            }
            while let Some(written) = writes.join_next().await {
                acknowledged.push(written.expect("no panic").expect("n1 and n2 are enough"));
            }
            for _ in 0..30 {
                if http_get(&cluster.node(3).http, "/health").await.is_some_and(|(code, _)| code == 503) {
                    break 'rounds;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            disk.empty();
            until("n3 takes writes again", WAIT_MAX, async || third.line("SET a x").await == "+OK").await;
        }
        let (_, health) = cluster.page(3, "/health").await;
        told(&health, &["fenced"]);
        cluster.until_logged(3, "the store failed and is fenced").await;
        cluster.local.poll();
        assert_eq!(cluster.node(3).pid(), Some(pid), "alive");
        let refused = cluster.resp(3).await.line("TW.WITH WRITE one -- SET a x").await;
        told(&refused, &["-STOREFAILED ", "n3", "out of use"]);
        let output = cluster.run("status").await.expect(1);
        told(&output.out, &["n3 has a failed store: ", "failed"]);

        // The other nodes keep serving, and no acknowledged write is lost.
        for at in 0..20 {
            let key = format!("after:{at}");
            client.set(&key, "x").await.expect("n1 and n2 are enough");
            acknowledged.push((key, b'x'));
        }
        for (key, byte) in &acknowledged {
            let found = client.get(key).await.expect("read").value.expect("it is there");
            assert!(!found.is_empty() && found.iter().all(|found| found == byte), "{key}");
        }

        // With free space and a restart, n3 catches up.
        disk.empty();
        cluster.stop(3).await;
        cluster.restart(3).await;
        let client = cluster.client_in_sync(Duration::from_secs(10)).await;
        let all = client.with(Consistency { read: Level::All, ..Consistency::default() });
        for (key, byte) in acknowledged.iter().step_by(7) {
            let found = all.get(key).await.expect("all answer").value.expect("it is there");
            assert!(found.iter().all(|found| found == byte), "{key}");
        }
    });
}
