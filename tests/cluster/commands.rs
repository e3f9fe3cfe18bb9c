//! Tests each subcommand's standard output, standard error and exit code.

use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tidewater::internal::devcluster::process::Signal;
use tidewater::internal::devcluster::{ClusterSpec, LocalCluster, LocalNode};

use crate::common::{
    Cluster, Dev, LATEST_VERSION, Output, PROGRAM, Resp, WAIT_MAX, command, free_ports, http_get, output_of, run_test,
    send_signal, told, until, until_page, within,
};

const LONGEST: Duration = Duration::from_secs(60);

/// Runs a command line and returns its exit code and its standard output without trailing whitespace.
pub async fn asked(cluster: &Cluster, line: &str) -> (i32, String) {
    let output = cluster.run(line).await;
    (output.code, output.out.trim_end().to_owned())
}

// --- dev

#[test]
fn dev_shows_its_nodes_and_leaves_a_killed_one_down_until_it_is_restarted() {
    run_test(LONGEST, async {
        let folder = tempfile::tempdir().expect("a folder");
        let data = folder.path().join("tide");
        let first = free_ports(3);
        let mut dev = Dev::start(&data, 3, first, &[]).await;
        let welcome = dev.output();
        told(
            &welcome,
            &["3 nodes, 3 owners of each key, in ", "NODE", "PID", "REDIS", "QUIC", "HTTP", "LOG", "redis-cli -p"],
        );
        for number in 1..=3 {
            let row =
                welcome.lines().find(|line| line.trim_start().starts_with(&format!("n{number} "))).expect("a row");
            let (redis, http) = (first + number - 1, first + 3 + number - 1);
            let pid = dev.node(number).expect("it is open").pid;
            told(
                row,
                &[&pid.to_string(), &format!("127.0.0.1:{redis}"), &format!("http://127.0.0.1:{http}"), "node.log"],
            );
        }
        let mut resp = Resp::connect(&format!("127.0.0.1:{first}")).await;
        assert_eq!(resp.line("SET a kept").await, "+OK");
        // The suggested command must work exactly as printed.
        let suggested =
            welcome.lines().find_map(|line| line.trim().strip_prefix("tidewater status")).expect("suggested");
        let status =
            output_of(&mut command(["status"].into_iter().chain(suggested.split_whitespace()))).await.expect(0);
        // Count only table rows: warnings about missing anti-entropy reports may follow the table.
        assert_eq!(status.out.lines().filter(|line| line.contains(" z1 ")).count(), 3, "{}", status.out);

        let dev_with = async |words: &[&str]| output_of(command(["dev", "--data"]).arg(&data).args(words)).await;
        dev_with(&[]).await.fails(1, &["another `tidewater dev` is already running", "--data"]);
        dev_with(&["--nodes", "5"]).await.fails(2, &["was made with --nodes 3", "--add-node"]);

        dev.node(2).expect("open").signal(Signal::Kill).expect("ours");
        dev.says("n2 was killed (signal 9, SIGKILL). Start it again: tidewater dev --data ").await;
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        assert_eq!(dev.node(2), None, "it stays down");
        assert!(http_get(&format!("127.0.0.1:{}", first + 4), "/health").await.is_none(), "it stays down");

        dev_with(&["--restart", "7"]).await.fails(2, &["there is no node 7", "1 to 3"]);
        dev_with(&["--restart", "1"]).await.fails(1, &["n1 is already running (pid "]);
        told(&dev_with(&["--restart", "2"]).await.expect(0).out, &["n2 is back (pid "]);
        dev.says("n2 is back (pid ").await;

        assert_eq!(dev.stop().await, Some(0));
        dev.says("All are stopped; the data is kept.").await;
        for number in 1..=3 {
            assert_eq!(dev.node(number), None, "n{number} is stopped, even if another process restarted it");
        }
        drop(dev);

        let refused =
            output_of(command(["dev", "--restart", "1", "--data"]).arg(folder.path().join("nowhere"))).await.expect(1);
        told(&refused.err, &["holds no cluster made by `tidewater dev`", "--data"]);
        let refused = output_of(command(["dev", "--data"]).arg(folder.path())).await.expect(2);
        told(&refused.err, &["is not empty and was not made by `tidewater dev`"]);

        let mut dev = Dev::start(&data, 3, first, &[]).await;
        let mut resp = Resp::connect(&format!("127.0.0.1:{}", first + 1)).await;
        assert_eq!(resp.line("GET a").await, "kept");
        assert_eq!(dev.stop().await, Some(0));
    });
}

#[test]
fn dev_opens_cluster_ports_only_for_a_new_cluster() {
    run_test(LONGEST, async {
        let folder = tempfile::tempdir().expect("a folder");
        let (new, old, first) = (folder.path().join("new"), folder.path().join("old"), free_ports(1));
        let address = format!("127.0.0.1:{}", first + 10_000);
        let mut dev = Dev::start(&new, 1, first, &[]).await;
        told(&dev.output(), &[&format!("Redis cluster clients: {address}")]);
        assert_eq!(Resp::connect(&address).await.line("SET a 1").await, "+OK");
        assert_eq!(dev.stop().await, Some(0));
        drop(dev);

        let (resp_port, quic_port, http_port) = (Some(first), Some(first), Some(first + 1));
        let spec = ClusterSpec { nodes: Some(1), resp_port, quic_port, http_port, ..ClusterSpec::default() };
        drop(LocalCluster::open(&old, &spec, PathBuf::from(PROGRAM)).expect("made"));
        let mut dev = Dev::start(&old, 1, first, &[]).await;
        told(&dev.output(), &["The cluster port is off"]);
        assert_eq!(dev.stop().await, Some(0));
    });
}

#[test]
fn generated_configs_parse_and_share_one_layout() {
    let folder = tempfile::tempdir().expect("a folder");
    let spec = ClusterSpec { nodes: Some(5), zones: Some(2), ..ClusterSpec::default() };
    let cluster = LocalCluster::open(&folder.path().join("data"), &spec, PathBuf::from(PROGRAM)).expect("made");
    let parse = |node: &LocalNode| {
        let text = std::fs::read_to_string(&node.config).expect("generated");
        let loaded = tidewater::internal::cli::config::parse("node.toml", &text, folder.path(), &[], &[]);
        loaded.unwrap_or_else(|error| panic!("{error}")).config
    };
    let configs: Vec<_> = cluster.nodes().iter().map(parse).collect();
    assert!(configs.iter().all(|config| config.layout == configs[0].layout));
    assert_eq!(configs[4].resp.listen.to_string(), "127.0.0.1:7005");
    assert_eq!(configs[1].layout.members[1].zone, "z2");
}

// --- node, status

#[test]
fn node_check_prints_settings_and_probe_reports_readiness() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make(1).await;
        let config = cluster.node(1).config.clone();
        let node = async |words: &[&str]| {
            output_of(
                command(["node", "--config"]).arg(&config).args(words).env("TIDEWATER_SWIM__PROBE_PERIOD", "500ms"),
            )
            .await
        };
        let checked = node(&["--check", "--set", "limits.value_size_max=1MiB"]).await.expect(0);
        for (setting, value, place) in [
            ("name", "= n1 ", "# line 5"),
            ("limits.value_size_max", "1MiB", "# --set"),
            ("swim.probe_period", "500ms", "# TIDEWATER_SWIM__PROBE_PERIOD"),
            ("limits.key_size_max", "32KiB", "# default"),
        ] {
            let line = checked.out.lines().find(|line| line.split(' ').next() == Some(setting));
            let line = line.unwrap_or_else(|| panic!("no {setting} in\n{}", checked.out));
            told(line, &[value, place]);
        }
        assert!(!cluster.node(1).store.exists(), "nothing was started");
        node(&["--probe"]).await.fails(1, &["n1 is not open"]);
        cluster.start_all().await;
        told(&node(&["--probe"]).await.expect(0).out, &[&format!("n1 is open (pid {})", cluster.pid(1))]);
    });
}

#[test]
fn blocked_log_pipe_does_not_block_the_node() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(1).await;
        let (_unread, mut log) = std::io::pipe().expect("a pipe");
        // SAFETY: the descriptor is open, and this fcntl accesses no memory.
        let size = unsafe { libc::fcntl(log.as_raw_fd(), libc::F_SETPIPE_SZ, 4_096) };
        log.write_all(&vec![b'.'; usize::try_from(size).expect("its size")]).expect("it is full now");
        let mut node = command(["node", "--config"]);
        node.arg(&cluster.node(1).config).env("RUST_LOG", "debug").stderr(log);
        let mut node = node.spawn().expect("the program runs");
        until_page(&cluster.node(1).http, "/health", 200, "", WAIT_MAX).await;
        cluster.run("put a x").await.expect(0);
        assert_eq!(cluster.resp(1).await.line("GET a").await, "x");
        send_signal(node.id().expect("it runs"), libc::SIGINT);
        assert!(within(WAIT_MAX, node.wait()).await.expect("ours").success());
    });
}

#[test]
fn status_reports_health_in_text_json_and_exit_code() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(3).await;
        cluster.until_founded().await;
        let level = cluster.run("status --wait level --timeout 20s").await.expect(0);
        cluster.run("status --wait in-sync --timeout 20s").await.expect(0);
        let lines: Vec<&str> = level.out.lines().take_while(|line| !line.is_empty()).collect();
        assert_eq!(lines.len(), 4, "{}", level.out);
        told(lines[0], &["NODE", "ZONE", "UP", "PARTITIONS", "HINTS", "LAG", "BEHIND", "STORE", "UPTIME", "VERSION"]);
        told(lines[1], &["n1", "z1", "up", "1024/1024", env!("CARGO_PKG_VERSION")]);

        let status = cluster.run("status --output json").await.expect(0).json();
        assert_eq!((&status["well"], &status["level"]), (&json!(true), &json!(true)), "{status}");
        assert_eq!(status["nodes"].as_array().expect("a list").len(), 3);
        assert_eq!(status["cluster_version"], LATEST_VERSION);
        assert_eq!(status["nodes"][2]["name"], "n3");
        assert_eq!(status["nodes"][2]["partitions_owned"], 1024);

        cluster.kill(3).await;
        let status = cluster.run("status --timeout 1s").await.expect(1);
        told(&status.out, &["n3    z1    down", "n3 does not answer: n3 cannot be reached"]);
        let status = cluster.run("status --timeout 1s --output json").await.expect(1).json();
        assert_eq!((&status["well"], &status["nodes"][2]["up"]), (&json!(false), &json!(false)));
        assert!(status["nodes"][2]["why"].as_str().is_some_and(|why| why.contains("cannot be reached")), "{status}");
        let refused = cluster.run("status --wait up --timeout 1s").await.expect(1);
        told(&refused.err, &["the cluster is not up after 1.0 s", "n3 does not answer"]);
        cluster.restart(3).await;
        cluster.run("status --wait up --timeout 20s").await.expect(0);
    });
}

#[test]
fn status_waits_for_a_starting_cluster() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make(1).await;
        let mut status = command(["status", "--wait", "up", "--timeout", "20s", "--connect", &cluster.node(1).quic]);
        status.arg("--tls-dir").arg(cluster.local.tls_dir());
        let start = async {
            // Longer than the client's dial timeout.
            tokio::time::sleep(Duration::from_millis(2_200)).await;
            cluster.start_all().await;
        };
        let (waited, ()) = tokio::join!(output_of(&mut status), start);
        told(&waited.expect(0).out, &["n1    z1    up"]);
    });
}

// --- keys

#[test]
fn key_subcommands_print_results_and_exit_codes() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        for (line, code, out) in [
            ("put greeting hello", 0, "written"),
            ("get greeting", 0, "hello"),
            ("set greeting moin", 0, "written"),
            ("get greeting", 0, "moin"),
            ("get nothing", 4, ""),
            ("put greeting again --if-absent", 4, "not written: the key is there"),
            ("put other again --if-present", 4, "not written: the key is not there"),
            ("put -- -5 -7", 0, "written"),
            ("get -- -5", 0, "-7"),
            ("exists greeting", 0, "yes"),
            ("exists nothing", 4, "no"),
            ("ttl greeting", 0, "never expires"),
            ("ttl nothing", 4, ""),
            ("expire greeting 2h", 0, "expires in 2 h 00 m"),
            ("ttl greeting", 0, "1 h 59 m"),
            ("expire greeting --never", 0, "never expires"),
            ("ttl greeting", 0, "never expires"),
            ("expire greeting --never", 0, "never expires"),
            ("expire nothing 1h", 4, ""),
            ("expire nothing --never", 4, ""),
            ("put brief x --expire 12h", 0, "written"),
            ("put brief y --keep-ttl", 0, "written"),
            ("ttl brief", 0, "11 h 59 m"),
            ("incr visits", 0, "1"),
            ("incr visits 10", 0, "11"),
            ("decr visits 3", 0, "8"),
            ("incr visits -5", 0, "3"),
            ("incr visits 0.25", 0, "3.25"),
            ("get visits", 0, "3.25"),
            ("sadd fruit pear apple pear", 0, "2 added"),
            ("smembers fruit", 0, "apple\npear"),
            ("sismember fruit apple", 0, "yes"),
            ("srem fruit pear plum", 0, "1 removed"),
            ("smembers nothing", 4, ""),
            ("hset ada born 1815 died 1852", 0, "written, 2 new"),
            ("hget ada born", 0, "1815"),
            ("hget ada height", 4, ""),
            ("hget ada born height", 4, "born    1815\nheight  (not there)"),
            ("hgetall ada", 0, "born  1815\ndied  1852"),
            ("hdel ada died height", 0, "1 removed"),
            ("hgetall nothing", 4, ""),
            ("hset ada born 1900 --if-absent", 4, "0 written, 1 left as they were"),
            ("hset ada born 1900 died 1852 died 1852 --if-absent", 4, "1 written, 1 left as they were"),
            ("hset ada height 170 height 171 --if-absent", 0, "written, 1 new"),
            ("hgetall ada", 0, "born    1815\ndied    1852\nheight  171"),
            ("flag maintenance", 0, "off"),
            ("flag maintenance on", 0, "on (was off)"),
            ("flag maintenance", 0, "on"),
            ("del greeting", 0, "deleted"),
            ("del greeting visits", 0, "greeting: nothing was there\nvisits: deleted"),
            ("get visits", 4, ""),
        ] {
            assert_eq!(asked(&cluster, line).await, (code, out.to_owned()), "{line}");
        }
        told(&cluster.run("get nothing").await.err, &["(not there)"]);
        told(&asked(&cluster, "sismember fruit apple plum").await.1, &["apple", "yes", "plum", "no"]);

        // A sibling write replaces the values covered by the context from an earlier read.
        for value in ["[1]", "[2]"] {
            cluster.run(&format!("siblings put cart {value}")).await.expect(0);
        }
        let (code, both) = asked(&cluster, "siblings get cart").await;
        let context = both.lines().last().and_then(|line| line.strip_prefix("context ")).expect("a context").to_owned();
        assert_eq!((code, both.lines().count()), (0, 3), "{both}");
        let joined = cluster.run(&format!("siblings put cart [1,2] --context {context}")).await.expect(0);
        assert_eq!(joined.out.lines().next(), Some("[1,2]"), "{}", joined.out);
        assert_eq!(joined.out.lines().count(), 2, "{}", joined.out);
        assert_eq!(asked(&cluster, "siblings get nothing").await.0, 4);
        let refused = cluster.run(&format!("siblings put other x --context {context}")).await.expect(1);
        told(&refused.err, &["context is not one that was given out for this key"]);

        // Binary values round-trip unchanged.
        let picture: Vec<u8> = (0..=255).cycle().take(100_000).collect();
        let (file, copy) = (cluster.path().join("picture"), cluster.path().join("copy"));
        std::fs::write(&file, &picture).expect("written");
        cluster.run("put picture --file picture").await.expect(0);
        let mut raw = command(["get", "picture", "--raw", "--connect", &cluster.node(1).quic, "--tls-dir"]);
        raw.arg(cluster.local.tls_dir()).stdout(std::fs::File::create(&copy).expect("made"));
        assert!(raw.status().await.expect("it runs").success());
        assert!(std::fs::read(&copy).expect("there") == picture);
        let shown = cluster.run("get picture").await.expect(0);
        assert!(shown.out.starts_with("\"\\x00\\x01") && shown.out.lines().count() == 1, "escaped, on one line");
    });
}

#[test]
fn key_subcommands_print_json() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        for (line, value) in [
            ("put a x", json!(true)),
            ("get a", json!("x")),
            ("exists a", json!(true)),
            ("ttl a", json!({ "expire_at_ms": null })),
            ("incr n 2", json!(2)),
            ("decr n", json!(1)),
            ("incr n 0.5", json!("1.5")),
            ("sadd s x y", json!(2)),
            ("smembers s", json!(["x", "y"])),
            ("srem s y", json!(1)),
            ("hset h f v", json!(1)),
            ("hget h f", json!(["v"])),
            ("hgetall h", json!([["f", "v"]])),
            ("hdel h f", json!(1)),
            ("flag f on", json!(false)),
            ("flag f", json!(true)),
            ("expire a 1h", json!(true)),
            ("del a", json!(true)),
        ] {
            let answer = cluster.run(&format!("{line} --output json")).await.expect(0).json();
            assert_eq!(answer["value"], value, "{line}: {answer}");
            assert_eq!(answer["receipt"]["coordinator"], "n1", "{line}: {answer}");
            assert_eq!(answer["attempts"], 1, "{line}: {answer}");
        }
        let absent = cluster.run("get a --output json").await.expect(4).json();
        assert_eq!(absent["value"], Value::Null);
        let each = cluster.run("sismember s x y --output json").await.expect(4).json();
        told(&each["value"].to_string(), &["true", "false"]);
        cluster.run("siblings put c x").await.expect(0);
        let siblings = cluster.run("siblings get c --output json").await.expect(0).json();
        assert_eq!(siblings["value"]["values"], json!(["x"]));
        cluster.write("bytes", [0xff, 0]);
        cluster.run("put bytes --file bytes").await.expect(0);
        let bytes = cluster.run("get bytes --output json").await.expect(0).json();
        assert_eq!(bytes["value"], json!({ "base64": "/wA=" }));
        // Several keys produce one JSON object per line.
        let several = cluster.run("del c bytes --output json").await.expect(0);
        for line in several.out.lines() {
            let answer: Value = serde_json::from_str(line).expect("JSON");
            assert_eq!(answer["value"], true, "{line}");
        }
        assert_eq!(several.out.lines().count(), 2);
    });
}

#[test]
fn tombstone_is_explained_scrubbed_and_collected() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(3).await;
        cluster.until_all_see_each_other().await;
        cluster.run("put gone x --write all --timeout 10s").await.expect(0);
        cluster.run("sadd kept a b --write all --timeout 10s").await.expect(0);
        told(
            &cluster.run("explain kept").await.expect(0).out,
            &["n2  owner  2 rows", "member a, by ", "on all owners"],
        );
        cluster.run("del gone --write all --timeout 10s").await.expect(0);
        let explained = cluster.run("explain gone").await.expect(0);
        told(&explained.out, &["n1  owner  1 row", "tombstone, by ", "garbage-collect"]);
        let json = cluster.run("explain gone --output json").await.expect(0).json();
        assert_eq!(json["nodes"].as_array().map(Vec::len), Some(3), "{json}");
        assert_eq!(json["nodes"][0]["rows"][0]["component"], "Register", "{json}");
        told(&cluster.run("scrub --wait 60s").await.expect(0).out, &["NODE  PARTITIONS", "n3    1,024"]);
        // All nodes are up, so the tombstone is garbage-collected soon.
        let is_collected = async || {
            let status = cluster.run("status --output json").await.expect(0).json();
            status["nodes"].as_array().expect("nodes").iter().all(|node| node["garbage"] == 0)
        };
        until("the tombstone is collected", LONGEST, is_collected).await;
        told(&cluster.run("explain gone").await.expect(0).out, &["no owner that answered has rows for this key"]);
        cluster.run("get gone --read all").await.expect(4);
        assert_eq!(cluster.run("sismember kept a b --read all").await.expect(0).err, "");
    });
}

#[test]
fn where_and_receipts_name_the_replicas() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(3).await;
        cluster.until_all_see_each_other().await;
        let found = cluster.run("where user:17").await.expect(0);
        told(found.out.lines().next().expect("a line"), &["slot ", "partition ", "layout 1"]);
        for name in ["n1", "n2", "n3"] {
            told(&found.out, &[&format!("{name}  owner  zone z1  up")]);
        }
        let tagged = cluster.run("where {cart}:1 --output json").await.expect(0).json();
        let other = cluster.run("where {cart}:2 --output json").await.expect(0).json();
        assert_eq!(tagged["slot"], other["slot"], "keys with one tag live together");
        assert_eq!(tagged["nodes"].as_array().map(Vec::len), Some(3));

        // The value goes to standard output and the receipt to standard error.
        let written = cluster.run("put a x --write all --durable quorum --timeout 10s --explain").await.expect(0);
        assert_eq!(written.out, "written\n");
        told(
            &written.err,
            &["asked         write all: 3 acknowledgements, durable quorum", "coordinator", "operation"],
        );
        for name in ["n1", "n2", "n3"] {
            told(&written.err, &[&format!("{name}  owner  zone z1")]);
        }
        assert!(written.err.matches("fsynced").count() >= 2, "{}", written.err);
        assert!(!written.err.contains("missing"), "{}", written.err);
        let read = cluster.run("get a --read one --owners --explain").await.expect(0);
        assert_eq!(read.out, "x\n");
        told(&read.err, &["asked         read one: 1 answer, owners only"]);
        let read = cluster.run("get a --read 3 --explain --output json").await.expect(0).json();
        assert_eq!(read["receipt"]["acks"].as_array().map(Vec::len), Some(3), "{read}");
        for level in ["any", "one", "two", "quorum", "all", "2"] {
            cluster.run(&format!("put a x --write {level} --timeout 10s")).await.expect(0);
        }

        // A write repeated with the same operation ID is applied once.
        let op_id = tidewater::Client::new_op_id();
        for _ in 0..2 {
            let counted = cluster.run(&format!("incr n 5 --op-id {op_id} --explain")).await.expect(0);
            assert_eq!(counted.out, "5\n");
            told(&counted.err, &[&op_id.to_string()]);
        }
        told(&cluster.run(&format!("incr n 5 --op-id {op_id} --explain")).await.err, &["counts once"]);

        // Unsatisfiable consistency levels are rejected before the request is sent.
        for (line, part) in [
            ("put a y --write 4", "WRITE 4 is out of range: with 3 replicas use 1 to 3"),
            ("get a --read 9", "READ 9 is out of range"),
            ("put a y --write one --durable all", "raise WRITE"),
            ("put a y --write one --zones 2", "ZONES 2 cannot be met"),
            ("put a y --zones 2", "this cluster has 1 zone"),
            ("put a y --write any --owners", "contradicts OWNERS"),
        ] {
            cluster.run(line).await.fails(2, &[part]);
        }
        assert_eq!(asked(&cluster, "get a").await, (0, "x".to_owned()));

        // An unknown outcome gives exit code 3 and a retry hint. If the paused node is tried first, or is marked down
        // before the write is replicated, the write is not applied (exit code 1), so the test tries again.
        let mut message = String::new();
        for round in 1.. {
            cluster.pause(3);
            let unknown = cluster.run("incr n 5 --write all --owners --timeout 1s").await;
            cluster.resume(3);
            message.clone_from(&unknown.err);
            if unknown.code == 3 {
                break;
            }
            unknown.expect(1);
            assert!(round < 20, "never sent on to a silent owner: {message}");
            // This write also ends the first owner's doubt about its copy, for which the next one would read n3 first.
            until("all are up again", WAIT_MAX, async || {
                cluster.run("incr n 0 --write all --owners --timeout 5s").await.code == 0
            })
            .await;
        }
        told(&message, &["It may have been applied. Repeat it with --op-id "]);
        let named = message.split("--op-id ").nth(1).and_then(|rest| rest.split(':').next()).expect("a name");
        until("all are up again", WAIT_MAX, async || {
            cluster.run(&format!("incr n 5 --write all --op-id {named} --timeout 5s")).await.code == 0
        })
        .await;
        assert_eq!(asked(&cluster, "get n --read all --timeout 10s").await, (0, "10".to_owned()));
        cluster.kill(2).await;
        cluster.until_connected(&[1, 3]).await;
        let refused = cluster.run("put a y --write all --timeout 4s").await.expect(1);
        told(&refused.err, &["needs 3 replicas and only 2 can be reached; missing: n2"]);
        told(&cluster.run("where a").await.expect(0).out, &["n2  owner  zone z1  down"]);
    });
}

#[test]
fn acknowledgements_are_spread_over_zones_when_asked() {
    run_test(LONGEST, async {
        // n1 and n3 are in z1, n2 in z2.
        let mut cluster = Cluster::start_in_zones(3, 2).await;
        cluster.until_all_see_each_other().await;
        told(&cluster.run("where a").await.expect(0).out, &["n1  owner  zone z1  up", "n2  owner  zone z2  up"]);
        for at in 0..8 {
            let line = format!("put key:{at} x --zones 2 --timeout 10s --explain");
            told(&cluster.run(&line).await.expect(0).err, &["2 acknowledgements, 2 zones", "n2  owner  zone z2"]);
            cluster
                .run(&format!("put key:{at} x --write each-quorum --read local-quorum --timeout 10s"))
                .await
                .expect(0);
        }
        cluster.kill(2).await;
        cluster.until_connected(&[1, 3]).await;
        let refused = cluster.run("put a x --zones 2").await.expect(1);
        told(&refused.err, &["needs other replicas than the 2 that can be reached; missing: n2"]);
        cluster.run("put a x").await.expect(0);
    });
}

#[test]
fn usage_and_connection_errors_give_advice() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(1).await;
        for (line, part) in [
            ("gett a", "'get'"),
            ("get", "<KEY>"),
            ("get a --raed one", "'--read'"),
            ("get a --read most", "'most' is not a level: use any, one, two, three, quorum"),
            ("get a --timeout 5", "'5' is not a time: use a whole number with a unit, as 250us, 500ms, 2s"),
            ("get a --connect nowhere", "'nowhere' is not an address: use host:port"),
            ("put a", "<VALUE>"),
            ("put a b --file f", "cannot be used with"),
            ("incr n many", "'many' is not a number"),
            ("incr n --op-id 7", "'7' is not a version 7 UUID"),
            ("hset h f v g", "the last field has no value"),
            ("del a b --op-id 01890000-0000-7000-8000-000000000000", "delete one key with it"),
            ("siblings put c x --context xyz", "is not a context"),
            ("flag f maybe", "[possible values: on, off]"),
            ("import", "<PATH>"),
            ("import nowhere.ndjson", "nowhere.ndjson: No such file"),
            ("status --wait calm", "[possible values: up, in-sync, level, caught-up]"),
            ("dev --nodes 0", "1..=100"),
            ("dev --nodes 2 --replicas 3", "--replicas 3: use 1 to 2"),
            ("tls issue --dir x --name n", "--role"),
            ("completions cmd", "[possible values: bash"),
        ] {
            let output = run_bare(&cluster, line).await.expect(2);
            told(&output.err, &[part]);
            assert!(output.out.is_empty(), "{line}: {}", output.out);
        }
        run_bare(&cluster, "").await.fails(2, &["Usage: tidewater", "Exit codes:", "status", "import"]);
        told(&run_bare(&cluster, "--help").await.expect(0).out, &["Usage: tidewater", "Exit codes:"]);
        told(&run_bare(&cluster, "--version").await.expect(0).out, &[env!("CARGO_PKG_VERSION")]);
        for verb in ["dev", "node", "status", "put", "import", "export", "tls", "demo"] {
            told(&run_bare(&cluster, &format!("{verb} --help")).await.expect(0).out, &["Usage: tidewater"]);
        }

        let refused = run_bare(&cluster, "get a --tls-dir nowhere").await.expect(1);
        told(&refused.err, &["nowhere", "ca.crt", "`tidewater dev` makes them", "tidewater tls issue --role client"]);
        let refused = cluster.run("get a --timeout 1s").await.expect(1);
        told(&refused.err, &["no node answered", &cluster.node(1).quic, "Is the cluster running?", "tidewater dev"]);
        // An earlier attempt with the same operation ID may have been applied.
        let named = "--op-id 01890000-0000-7000-8000-000000000000";
        let refused = cluster.run(&format!("incr n {named} --timeout 300ms")).await.expect(3);
        told(&refused.err, &["no node answered", "it may have been applied", named]);
        cluster.run(&format!("get n {named} --timeout 300ms")).await.expect(1);
    });
}

/// Runs a command line without the cluster's address and certificate.
async fn run_bare(cluster: &Cluster, line: &str) -> Output {
    output_of(command(line.split_whitespace()).current_dir(cluster.path())).await
}

#[test]
fn certificates_are_created_shown_and_accepted() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let at = |name: &str| cluster.path().join(name);
        let made = run_bare(&cluster, "tls init --dir ca --cluster shop").await.expect(0);
        told(
            &made.out,
            &["The authority of the cluster 'shop' is in ca", "tidewater tls issue --dir ca --name n1 --role node"],
        );
        run_bare(&cluster, "tls init --dir ca --cluster shop").await.fails(1, &["exists already"]);
        let issued = run_bare(&cluster, "tls issue --dir ca --name n1 --role node --host n1.example.net --out n1")
            .await
            .expect(0);
        told(&issued.out, &["n1/n1.crt and n1/n1.key are good for 825 days"]);
        let issue = "tls issue --dir ca --name client --role client --days 30";
        run_bare(&cluster, issue).await.expect(0);
        run_bare(&cluster, issue).await.fails(1, &["exists already: replace it with --force"]);
        run_bare(&cluster, &format!("{issue} --force")).await.expect(0);
        for key in ["ca/ca.key", "ca/client.key", "n1/n1.key"] {
            let mode = std::fs::metadata(at(key)).expect("there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{key}");
        }
        assert!(at("n1/ca.crt").exists() && !at("n1/ca.key").exists(), "the authority's key stays where it is");
        let refused = run_bare(&cluster, "tls issue --dir nowhere --name n --role node").await.expect(1);
        told(&refused.err, &["tidewater tls init --dir nowhere"]);
        for name in ["../n1", "ca"] {
            assert_ne!(
                run_bare(&cluster, &format!("tls issue --dir ca --name {name} --role node")).await.code,
                0,
                "{name}"
            );
        }
        let shown = run_bare(&cluster, "tls show --dir ca").await.expect(0);
        told(&shown.out, &["NAME", "ROLE", "CLUSTER", "client", "shop", " days"]);
        let shown = run_bare(&cluster, "tls show --dir n1 --output json").await.expect(0).json();
        assert_eq!(
            (&shown["certificates"][0]["name"], &shown["certificates"][0]["role"]),
            (&json!("n1"), &json!("node"))
        );
        assert_eq!(shown["certificates"][0]["fingerprint"].as_str().map(str::len), Some(64));

        // The cluster accepts a certificate from its own CA and rejects one from the "shop" CA.
        run_bare(&cluster, "tls issue --name client --role client --dir data/tls --out app").await.expect(0);
        let get = async |folder: &str| {
            output_of(command(["exists", "a", "--connect", &cluster.node(1).quic, "--tls-dir"]).arg(at(folder))).await
        };
        get("app").await.expect(4);
        get("ca").await.fails(1, &["is not a node of this cluster", "another cluster"]);
    });
}

#[test]
fn completion_scripts_list_the_subcommands() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(1).await;
        for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
            let script = run_bare(&cluster, &format!("completions {shell}")).await.expect(0).out;
            told(&script, &["dev", "status", "smembers", "import", "completions"]);
            if shell == "bash" {
                cluster.write("script", &script);
                let read = Command::new("bash").args(["-n", "script"]).current_dir(cluster.path()).status();
                assert!(read.expect("bash runs").success(), "bash can read it");
            }
        }
    });
}
