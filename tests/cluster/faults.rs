//! Tests of `tidewater faults`: each fault takes effect, network faults spare clients, and nodes reject faults unless
//! started with `--allow-faults`.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::common::{Cluster, Resp, WAIT_MAX, run_test, told, until};

const LONGEST: Duration = Duration::from_secs(90);

/// One node's faults from `faults show --output json`.
async fn shown(cluster: &Cluster, number: usize) -> Value {
    let output = cluster.run("faults show --output json").await.expect(0);
    output.json()["nodes"][number - 1]["faults"].clone()
}

#[test]
fn cut_isolates_a_node_from_peers_but_not_from_clients() {
    run_test(LONGEST, async {
        let cluster = Cluster::start_with_faults(3).await;
        let client = cluster.client().await;
        cluster.run("put a before").await.expect(0);

        let cut = cluster.run("faults cut n1 n2,n3 --for 60s").await.expect(0);
        told(&cut.out, &["cut, n1 | n2, n3, for 1 m 00 s"]);
        let (mut one, mut two) = (cluster.resp(1).await, cluster.resp(2).await);
        cluster.until_connected(&[1]).await;
        cluster.until_connected(&[2, 3]).await;
        // n1 may notice the broken links shortly before it marks its peers as down.
        let mut refused = one.line("TW.WITH OWNERS yes -- SET a lost").await;
        for _ in 0..20 {
            if refused.starts_with("-TIMEOUT") {
                tokio::time::sleep(Duration::from_millis(100)).await;
                refused = one.line("TW.WITH OWNERS yes -- SET a lost").await;
            }
        }
        assert!(refused.starts_with("-NOREPLICAS"), "{refused}");
        assert_eq!(one.line("TW.WITH WRITE any -- SADD members one").await, ":1", "n1 goes on by itself");
        assert_eq!(two.line("SET a after").await, "+OK", "two of three go on");
        // `status` uses QUIC, like the peers do. n1 replies, so the cut does not affect clients.
        let status = cluster.run("status").await.expect(0);
        told(
            &status.out,
            &["n1 is cut off from n2 (", "n3 is cut off from n1 (", "fault injection is enabled on n1, n2, n3"],
        );
        assert!(shown(&cluster, 1).await["packets"]["cut"].as_u64() > Some(0));

        cluster.run("faults heal n1").await.expect(0);
        for number in 1..=3 {
            assert_eq!(shown(&cluster, number).await["network"], Value::Array(Vec::new()), "n{number}");
        }
        cluster.until_in_sync(&client).await;
        assert_eq!(one.line("TW.WITH READ one -- GET a").await, "after");
        assert_eq!(two.line("TW.WITH READ one -- SCARD members").await, ":1");

        // A one-way cut is installed on both nodes and expires by itself.
        cluster.run("faults cut n1 n2 --one-way --for 1s").await.expect(0);
        let ends = [shown(&cluster, 1).await, shown(&cluster, 2).await];
        assert_eq!(ends.map(|end| end["network"][0]["fault"].clone()), ["cut_out", "cut_in"]);
        cluster.run("faults delay n1 n3 5ms --jitter 2ms").await.expect(0);
        until("the cut is over, and the delay is not", WAIT_MAX, async || {
            let faults = shown(&cluster, 1).await["network"].clone();
            faults.as_array().is_some_and(|left| left.len() == 2 && left[0]["fault"] == "delay_us")
        })
        .await;
        cluster.run("faults heal").await.expect(0);
        cluster.until_in_sync(&client).await;

        for (line, part) in [
            ("faults cut n1 n9", "the layout has no node 'n9'; it has n1, n2, n3"),
            ("faults cut n1,n2 n2,n3", "n2 is on both sides"),
        ] {
            cluster.run(line).await.fails(2, &[part]);
        }
    });
}

/// A node's reply to `TIME`, in seconds since the Unix epoch.
async fn time_of(resp: &mut Resp) -> i64 {
    let [seconds, _] = &resp.flat("TIME").await[..] else { panic!("TIME has two parts") };
    seconds.parse().expect("seconds")
}

#[test]
fn clock_pause_kill_and_wipe_faults_take_effect() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_with_faults(3).await;
        let client = cluster.client().await;
        for at in 0..50 {
            client.set(format!("key:{at}"), "x").await.expect("all are up");
        }

        cluster.until_all_see_each_other().await;
        let mut one = cluster.resp(1).await;
        let real_s = || SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() as i64;
        told(&cluster.run("faults clock n1 +1h").await.expect(0).out, &["clock 1 h 00 m ahead: n1", "n1  done"]);
        let wrong = [
            "n1 has its clock 1 h 00 m ahead (until it is healed)",
            "n1's clock is 1 h 00 m ahead of",
            "; it is using its peers' time",
        ];
        until("n1 has noticed", WAIT_MAX, async || {
            let out = cluster.run("status").await.expect(0).out;
            wrong.iter().all(|part| out.contains(part))
        })
        .await;
        let ahead_s = time_of(&mut one).await - real_s();
        assert!(ahead_s.abs() <= 5, "it has the time from the others: {ahead_s}");
        for at in 0..50 {
            assert_eq!(one.line(&format!("SET key:{at} x")).await, "+OK", "its peers accept its timestamps");
        }
        cluster.run("faults heal n1").await.expect(0);
        let ahead_s = time_of(&mut one).await - real_s();
        assert!(ahead_s.abs() <= 5, "{ahead_s}");

        let (mut two, pid) = (cluster.resp(2).await, cluster.pid(2));
        let is_stopped = || {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it lives");
            stat.rsplit_once(") ").expect("a stat").1.starts_with('T')
        };
        let began = Instant::now();
        cluster.run("faults pause n2 --for 2s").await.expect(0);
        until("n2 is suspended", WAIT_MAX, async || is_stopped()).await;
        assert_eq!(two.line("PING").await, "+PONG");
        assert!(began.elapsed() >= Duration::from_secs(2), "{:?}", began.elapsed());
        assert!(!is_stopped() && cluster.pid(2) == pid, "the same process goes on by itself");

        cluster.run("faults kill n3").await.expect(0);
        cluster.until_gone(3).await;
        let unreached = cluster.run("faults loss n1 n3 5%").await.expect(1);
        told(&unreached.out, &["n1  done", "n3  NOT DONE"]);
        let enough = cluster.run("faults cut n1 n3").await.expect(0);
        told(&enough.out, &["n1  done", "n3  not done here, but the other side is enough"]);
        cluster.run("faults heal n1").await.expect(1);
        cluster.restart(3).await;

        cluster.run("faults wipe n3").await.expect(0);
        cluster.until_gone(3).await;
        cluster.restart(3).await;
        assert!(cluster.log(3).contains("the store has been wiped by an injected fault"), "{}", cluster.log(3));
        cluster.until_in_sync(&client).await;
        let mut three = cluster.resp(3).await;
        for at in 0..50 {
            assert_eq!(
                three.line(&format!("TW.WITH READ one -- GET key:{at}")).await,
                "x",
                "the wiped node has copied every key"
            );
        }
    });
}

#[test]
fn an_owner_yields_for_as_long_as_its_disk_is_slow() {
    run_test(LONGEST, async {
        let cluster = Cluster::start_with_faults(3).await;
        let client = cluster.client().await.within(WAIT_MAX);
        let until_yielding = async |expected: u64| {
            let has_changed = async || {
                client.set("key", "value").await.expect("all nodes are up");
                cluster.metric(3, "yielding").await == expected
            };
            until("n3 has changed its place", WAIT_MAX, has_changed).await;
        };
        until_yielding(0).await;
        cluster.run("faults slow-disk n3 --write 200ms").await.expect(0);
        until_yielding(1).await;
        cluster.run("faults heal").await.expect(0);
        until_yielding(0).await;
    });
}

#[test]
fn bandwidth_and_slow_disk_delay_writes_until_they_end() {
    run_test(LONGEST, async {
        let cluster = Cluster::start_with_faults(2).await;
        let client = cluster.client().await.within(WAIT_MAX);
        cluster.until_all_see_each_other().await;
        // With two nodes, a quorum needs both. Only lower bounds on times hold on a busy machine.
        let time_of_write = async |bytes: u64| {
            let value: Vec<u8> = (0..bytes).map(|at| tidewater::data::id::mix64(at) as u8).collect();
            let began = Instant::now();
            client.set(format!("key:{bytes}"), value).await.expect("both nodes are up");
            began.elapsed()
        };

        told(&cluster.run("faults bandwidth n1 n2 4Mbit").await.expect(0).out, &["bandwidth 4 Mbit/s, n1 | n2"]);
        let took = time_of_write(250_000).await;
        assert!(took >= Duration::from_millis(450), "2 Mbit took {took:?}");
        assert_eq!(shown(&cluster, 2).await["bandwidth"][0]["bits_per_s"], 4_000_000);

        cluster.run("faults slow-disk n1,n2 --read 1ms --write 200ms").await.expect(0);
        let took = time_of_write(1).await;
        assert!(took >= Duration::from_millis(200), "a commit took {took:?}");
        told(
            &cluster.run("faults show").await.expect(0).out,
            &["sends to n2 at up to 4 Mbit/s (until it is healed)", "has a slow disk, 1.0 ms per read and 200"],
        );

        cluster.run("faults heal").await.expect(0);
        let is_healed = async || {
            let faults = shown(&cluster, 1).await;
            faults["bandwidth"] == Value::Array(Vec::new()) && faults["slow_disk"].is_null()
        };
        assert!(is_healed().await);
        cluster.run("faults bandwidth n1 n2 1Gbit --for 300ms").await.expect(0);
        cluster.run("faults slow-disk n1 --read 1ms --for 300ms").await.expect(0);
        until("both faults have expired", WAIT_MAX, is_healed).await;

        cluster.run("faults bandwidth n1 n2 fast").await.fails(2, &["100kbit to 100Gbit"]);
        cluster.run("faults slow-disk n9 --read 1ms").await.fails(2, &["the layout has no node 'n9'"]);
    });
}

#[test]
fn faults_are_rejected_unless_enabled() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(2).await;
        let pid = cluster.pid(1);
        for line in [
            "faults kill n1",
            "faults wipe n1",
            "faults pause n1 --for 1s",
            "faults clock n1 -1h",
            "faults cut n1 n2",
            "faults bandwidth n1 n2 1Mbit",
            "faults slow-disk n1 --read 1ms",
            "faults heal n1",
        ] {
            let refused = cluster.run(line).await.expect(1);
            told(&refused.out, &["n1  NOT DONE", "n1 does not allow fault injection: start it with --allow-faults"]);
        }
        told(&cluster.run("faults show").await.expect(0).out, &["n1  has fault injection disabled"]);
        assert_eq!(cluster.pid(1), pid);
        assert!(!cluster.node(1).store.join("wipe").exists());
        assert!(!cluster.run("status").await.expect(0).out.contains("fault injection"));
    });
}
