//! Tests of `tidewater import --from` against real Redis servers that the tests start on loopback.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::cluster::stream_copies;
use crate::common::{Cluster, Resp, WAIT_MAX, free_ports, output_of, run_test, told, until};

const LONGEST: Duration = Duration::from_secs(180);

struct Redis {
    address: String,
    port: u16,
    /// The port of the Redis Cluster bus.
    bus_port: u16,
    _process: Child,
}

impl Redis {
    async fn start(folder: &Path, flags: &[&str]) -> Self {
        let port = free_ports(2);
        let bus_port = port + 1;
        let spawn = |program: &str| {
            Command::new(program)
                .arg0("redis-server")
                .args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", "", "--databases", "20"])
                .args(["--cluster-port", &bus_port.to_string(), "--cluster-config-file", &format!("{port}.conf")])
                .args(flags)
                .current_dir(folder)
                .stdout(Stdio::null())
                .kill_on_drop(true)
                .spawn()
        };
        // Debian's `redis-tools` contains the server's binary, which selects its role by the name that it is run under.
        let process = spawn("redis-server").or_else(|_| spawn("redis-check-rdb")).expect("run `make setup`");
        let address = format!("127.0.0.1:{port}");
        until("Redis listens", WAIT_MAX, async || TcpStream::connect(&address).await.is_ok()).await;
        Self { address, port, bus_port, _process: process }
    }

    async fn connect(&self) -> Resp {
        Resp::connect(&self.address).await
    }
}

async fn founded() -> Cluster {
    let cluster = Cluster::start(1).await;
    cluster.until_founded().await;
    cluster
}

fn number(reply: &str) -> i64 {
    reply.trim_start_matches(':').trim().parse().unwrap_or_else(|_| panic!("not a number: {reply:?}"))
}

fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

#[test]
fn every_type_is_copied_with_its_ttl_and_the_rest_is_listed() {
    run_test(LONGEST, async {
        let cluster = founded().await;
        let redis = Redis::start(cluster.path(), &["--requirepass", "secret"]).await;
        let (mut source, mut target) = (redis.connect().await, cluster.resp(1).await);
        for line in [
            "AUTH secret",
            "SET text hello EX 1000",
            "INCRBY count 41",
            &format!("SADD set {}", words(1_000, |at| format!("m{at}"))),
            "EXPIRE set 2000",
            "HSET hash a 1 b 2",
            "ZADD sorted 1.5 a -inf b 0.1 c",
            "PFADD few a b c",
            &format!("PFADD many {}", words(5_000, |at| format!("e{at}"))),
            &format!("RPUSH list {}", words(2_000, |at| (at % 300).to_string())),
            "EXPIRE list 2000",
            "XGROUP CREATE empty g $ MKSTREAM",
            "EXPIRE empty 2000",
            "SELECT 3",
            "SET text three",
            "SELECT 17",
            "SET beyond x",
            "SELECT 0",
        ] {
            assert!(!source.line(line).await.starts_with('-'), "{line}");
        }
        source.ask(&[b"SET", b"\xff\r\n", b"binary key"]).await;
        source.ask(&[b"SET", b"huge", &vec![b'x'; 9 << 20]]).await;
        target.line("SADD hash stale").await;
        stream_copies::fill(&mut source, "stream").await;
        target.run_all(&["SET stream stale", "SET huge kept"]).await;
        target.line("RPUSH list stale").await;

        let wrong = cluster.operate(&format!("import --from redis://:guess@{}", redis.address)).await.expect(1);
        assert!(wrong.err.contains("cannot connect to Redis") && !wrong.err.contains("guess"), "{wrong:?}");
        let refused = cluster.operate(&format!("import --from redis://{}", cluster.node(1).resp)).await.expect(2);
        told(&refused.err, &["names a Tidewater node"]);
        let line = format!("import --from redis://:secret@{} --output json", redis.address);
        let report = cluster.operate(&line).await.expect(1).json();
        assert_eq!((report["copied"].as_u64(), report["not_taken"].as_u64()), (Some(12), Some(2)), "{report}");
        let list = std::fs::read_to_string(cluster.path().join(report["list"].as_str().unwrap())).unwrap();
        for key in ["huge", "beyond"] {
            assert!(list.contains(&format!(r#""key":"{key}""#)), "{list}");
        }

        for line in [
            "GET text",
            "INCR count",
            "SCARD set",
            "HGET hash b",
            "HLEN hash",
            "TTL hash",
            "ZRANK sorted a",
            "ZSCORE sorted b",
            "ZCOUNT sorted 0.1 1.5",
            "PFADD few a",
            "PFCOUNT few",
            "PFADD many e7",
            "PFCOUNT many",
            "SELECT 3",
            "GET text",
            "SELECT 0",
        ] {
            assert_eq!(target.line(line).await, source.line(line).await, "{line}");
        }
        assert!(target.ask(&[b"GET", b"\xff\r\n"]).await.contains("binary key"));
        assert!(target.line("GET huge").await.contains("kept"));
        stream_copies::check(&mut target, "stream").await;
        assert!((1_800..=2_000).contains(&number(&target.line("TTL empty").await)));
        assert!((800..=1_000).contains(&number(&target.line("TTL text").await)));
        assert!((1_800..=2_000).contains(&number(&target.line("TTL set").await)));
        assert!((1_800..=2_000).contains(&number(&target.line("TTL list").await)));
        let elements = cluster.operate("lrange list").await.expect(0).out;
        assert!(elements.lines().eq((0..2_000).map(|at| (at % 300).to_string())));
    });
}

#[test]
fn an_oversized_member_fails_only_its_key() {
    run_test(LONGEST, async {
        let cluster = founded().await;
        let redis = Redis::start(cluster.path(), &[]).await;
        let (mut source, mut target) = (redis.connect().await, cluster.resp(1).await);
        // The member is within the limit on values, but above the limit on members of a sorted set.
        source.ask(&[b"ZADD", b"wide", b"1", b"small", b"2", &vec![b'x'; (1 << 20) + 1]]).await;
        source.line("SELECT 1").await;
        source.line("SET later x").await;

        let line = format!("import --from redis://{} --output json", redis.address);
        let report = cluster.operate(&line).await.expect(1).json();
        assert_eq!((report["copied"].as_u64(), report["not_taken"].as_u64()), (Some(1), Some(1)), "{report}");
        let list = std::fs::read_to_string(cluster.path().join(report["list"].as_str().unwrap())).unwrap();
        assert!(list.contains(r#""key":"wide""#) && list.contains("a sorted set allows at most"), "{list}");
        assert_eq!(number(&target.line("EXISTS wide").await), 0, "a part of the sorted set was kept");
        target.line("SELECT 1").await;
        assert_eq!(number(&target.line("EXISTS later").await), 1);
    });
}

#[test]
fn a_source_without_current_data_is_refused_and_a_full_one_is_copied() {
    run_test(LONGEST, async {
        let cluster = founded().await;
        let redis = Redis::start(cluster.path(), &[]).await;
        let (mut source, mut target) = (redis.connect().await, cluster.resp(1).await);
        source.line("SET text hello EX 1000").await;
        // This value is above the nodes' frame limit, so a node closes the connection that carries it.
        source.ask(&[b"HSET", b"wide", b"small", b"1", b"large", &vec![b'x'; 17 << 20]]).await;
        let line = format!("import --from redis://{}", redis.address);

        cluster.operate(&format!("{line}/99")).await.fails(1, &["select database 99"]);
        let empty = cluster.operate(&format!("{line}/5")).await.expect(0);
        assert!(empty.err.contains("the databases with keys are 0"), "{empty:?}");

        // No server listens on this port, because this Redis is not part of a Redis Cluster.
        assert_eq!(source.line(&format!("REPLICAOF 127.0.0.1 {}", redis.bus_port)).await, "+OK");
        cluster.operate(&line).await.fails(1, &["not in sync with its master"]);
        source.line("REPLICAOF NO ONE").await;

        source.line("CONFIG SET maxmemory 1").await;
        assert!(source.line("SET more x").await.starts_with("-OOM"));
        let full = cluster.operate(&line).await.expect(1);
        assert!(full.out.contains("1 key copied") && full.out.contains("1 key not taken"), "{full:?}");
        assert!((800..=1_000).contains(&number(&target.line("TTL text").await)));
        assert_eq!(number(&target.line("EXISTS wide").await), 0, "a part of the hash was kept");
    });
}

#[test]
fn a_client_certificate_is_presented_to_redis() {
    run_test(LONGEST, async {
        let cluster = founded().await;
        let port = free_ports(1);
        let flags = format!(
            "--tls-port {port} --tls-cert-file data/n1/n1.crt --tls-key-file data/n1/n1.key \
             --tls-ca-cert-file data/tls/ca.crt"
        );
        let redis = Redis::start(cluster.path(), &flags.split(' ').collect::<Vec<_>>()).await;
        redis.connect().await.line("SET text hello").await;
        let import = async |from: String| {
            output_of(cluster.cli().command(&format!("import --from {from}")).env("SSL_CERT_FILE", "data/tls/ca.crt"))
                .await
        };
        let certificate = "--from-cert data/tls/client.crt --from-key data/tls/client.key";

        import(format!("rediss://127.0.0.1:{port}")).await.expect(1);
        import(format!("rediss://127.0.0.1:{port} --from-cert data/tls/client.crt")).await.expect(2);
        import(format!("redis://{} {certificate}", redis.address)).await.expect(2);
        import(format!("rediss://127.0.0.1:{port} {certificate}")).await.expect(0);
        assert_eq!(cluster.resp(1).await.line("GET text").await, "hello");
    });
}

#[test]
fn a_stopped_copy_resumes() {
    run_test(LONGEST, async {
        // A key of database 1 needs an owner that is down, which stops the copy after database 0.
        let mut cluster = Cluster::start_small(3).await;
        cluster.operate("policy add --prefix late --db 1 --write all").await.expect(0);
        cluster.stop(3).await;
        let redis = Redis::start(cluster.path(), &[]).await;
        let mut source = redis.connect().await;
        source.line(&format!("MSET {}", words(1_200, |at| format!("k{at} v")))).await;
        source.line("SELECT 1").await;
        source.line("SET late x").await;
        source.line("SADD session a").await;
        // The cluster refuses this key, and so also its deletion.
        let long_key = "k".repeat(100_000);
        source.line(&format!("SET {long_key} x")).await;
        let line = format!("import --from redis://{}", redis.address);
        cluster.operate(&format!("{line} --retries 0")).await.fails(1, &["cannot copy", "to resume"]);

        let mut target = cluster.resp(1).await;
        target.line("SET k7 newer").await;
        cluster.restart(3).await;
        cluster.until_all_see_each_other().await;
        // A key of the unfinished page was partly written, and has ended in Redis since.
        target.line("SELECT 1").await;
        target.line("SADD session a").await;
        source.line(&format!("DEL session {long_key}")).await;
        let resumed = cluster.operate(&line).await.expect(0);
        assert!(resumed.out.contains("1,201 keys copied"), "{resumed:?}");
        assert_eq!(number(&target.line("EXISTS session").await), 0);
        target.line("SELECT 0").await;
        assert!(target.line("GET k7").await.contains("newer"), "a finished page was copied again");
        assert_eq!(number(&target.line("DBSIZE").await), 1_200);
    });
}

#[test]
fn every_master_of_a_redis_cluster_is_copied() {
    run_test(LONGEST, async {
        let cluster = founded().await;
        let one = Redis::start(cluster.path(), &["--cluster-enabled", "yes"]).await;
        let two = Redis::start(cluster.path(), &["--cluster-enabled", "yes"]).await;
        let mut masters = [one.connect().await, two.connect().await];
        masters[0].line("CLUSTER ADDSLOTSRANGE 0 8191").await;
        masters[1].line("CLUSTER ADDSLOTSRANGE 8192 16383").await;
        masters[0].line(&format!("CLUSTER MEET 127.0.0.1 {} {}", two.port, two.bus_port)).await;
        for master in &mut masters {
            until("the Redis Cluster is up", WAIT_MAX, async || master.line("CLUSTER INFO").await.contains("state:ok"))
                .await;
            for at in 0..50 {
                master.line(&format!("SET k{at} v")).await;
            }
            assert!((1..50).contains(&number(&master.line("DBSIZE").await)));
        }
        cluster.operate(&format!("import --from redis://{} --db 2", one.address)).await.expect(2);
        let report = cluster.operate(&format!("import --from redis://{}/0 --db 2", one.address)).await.expect(0);
        assert!(report.out.contains("50 keys copied"), "{report:?}");
        let mut target = cluster.resp(1).await;
        target.line("SELECT 2").await;
        assert_eq!(number(&target.line("DBSIZE").await), 50);
    });
}
