//! A black-box test of serial commands under a partition, one cut link, kills, a pause and a resize.
//!
//! Four workloads share the cluster and its faults: a recorded history with `SERIAL`, the same one at `one`, redis-py
//! under a policy, and audited plain writes. `--nocapture` shows how soon the majority side answers after each fault.

mod history;

use std::process::Stdio;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::task::block_in_place;

use crate::common::{Cluster, Load, WAIT_MAX, Workload, until, within};
use history::{Recorder, is_linearizable};

const LONGEST: Duration = Duration::from_secs(400);
/// The number of keys that measure an outage. They are enough for every node to lead some of their partitions.
const PROBES: usize = 12;
/// Each fault lasts at least this long, so that the failure detector notices it and leases expire during it.
const FAULT_MIN: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Cuts the links between two lists of nodes.
    Cut(&'static str),
    Kill(u16),
    Pause(u16),
}

struct Workloads {
    serial: Recorder,
    plain: Recorder,
    python: Child,
}

impl Workloads {
    fn start(addresses: &[String]) -> Self {
        let python = Command::new(std::env::var_os("TIDEWATER_PYTHON").unwrap_or_else(|| "python3".into()))
            .arg(concat!(env!("REPOSITORY"), "/tests/cluster/linearizable/locks.py"))
            .args(addresses)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("Python is installed");
        Self { serial: Recorder::start(addresses, "yes"), plain: Recorder::start(addresses, "no"), python }
    }

    /// Returns the totals of the redis-py clients. Panics if a lock had two holders or an ID was repeated.
    async fn check_python(&mut self) -> Value {
        const NEEDS: &str = "the script runs; it needs TIDEWATER_PYTHON to name a Python with redis-py";
        self.python.stdin.as_mut().expect("piped").write_all(b"\n").await.expect(NEEDS);
        let mut line = String::new();
        BufReader::new(self.python.stdout.as_mut().expect("piped")).read_line(&mut line).await.expect(NEEDS);
        let report: Value = serde_json::from_str(&line).expect(NEEDS);
        assert!(report["overlaps"] == json!([]) && report["repeats"] == json!([]), "{report}");
        report
    }

    async fn totals(&mut self) -> [u64; 4] {
        let report = self.check_python().await;
        let total = |name: &str| report[name].as_u64().expect("a count");
        [self.serial.answered(), self.plain.answered(), total("released"), total("ids")]
    }

    /// Waits until every workload has had some more successes.
    async fn go_on(&mut self) {
        let before = self.totals().await;
        until("every workload makes progress", WAIT_MAX * 2, async || {
            self.totals().await.into_iter().zip(before).all(|(now, before)| now >= before + 20)
        })
        .await;
    }
}

/// Waits until each of `nodes` has acknowledged a serial write to every probe key. `command` lacks only the key.
async fn until_answered(cluster: &Cluster, nodes: &[u16], command: &str) {
    let probe = async |(node, key)| {
        let (mut resp, line) = (cluster.resp(node).await, format!("{command} safe:probe:{key}"));
        let is_answered = async || resp.line(&line).await.starts_with(':');
        until(&format!("n{node} acknowledges {line}"), WAIT_MAX * 2, is_answered).await;
    };
    join_all(nodes.iter().flat_map(|node| (0..PROBES).map(move |key| (*node, key))).map(probe)).await;
}

/// Injects a fault, requires the nodes of `majority` to answer during it, and heals it.
async fn survive(cluster: &mut Cluster, workloads: &mut Workloads, fault: Fault, majority: &[u16]) {
    // An owner that has crashed cannot vote until it has heard from all others.
    until_answered(cluster, &[1, 2, 3], "TW.WITH WRITE all -- INCR").await;
    let began = Instant::now();
    match fault {
        Fault::Cut(sides) => drop(cluster.operate(&format!("faults cut {sides}")).await.expect(0)),
        Fault::Kill(node) => cluster.kill(node).await,
        Fault::Pause(node) => cluster.pause(node),
    }
    until_answered(cluster, majority, "INCR").await;
    println!("{fault:?}: the nodes {majority:?} answered for all keys after {} ms", began.elapsed().as_millis());
    workloads.go_on().await;
    tokio::time::sleep(FAULT_MIN.saturating_sub(began.elapsed())).await;
    match fault {
        Fault::Cut(_) => drop(cluster.operate("faults heal").await.expect(0)),
        Fault::Kill(node) => cluster.restart(node).await,
        Fault::Pause(node) => cluster.resume(node),
    }
    cluster.until_all_see_each_other().await;
    workloads.go_on().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serial_commands_stay_linearizable_under_faults_and_plain_ones_do_not() {
    let mut cluster = Cluster::start_resizable(3, true).await;
    within(LONGEST, async {
        cluster.until_founded().await;
        let client = cluster.client_in_sync(Duration::from_secs(10)).await;
        let load = Load::start(&cluster, Workload { clients: 1, repeats: true, ..Workload::default() }).await;
        until("the cluster has data", WAIT_MAX * 2, async || load.acknowledged() > 300).await;
        client.increment("safe:earlier", 41).await.expect("all nodes are up");
        cluster.operate("policy add --prefix safe: --serial").await.expect(0);

        let addresses = [1, 2, 3].map(|node| cluster.node(node).resp.clone());
        let mut workloads = Workloads::start(&addresses);
        workloads.go_on().await;
        survive(&mut cluster, &mut workloads, Fault::Cut("n1 n2,n3"), &[2, 3]).await;
        survive(&mut cluster, &mut workloads, Fault::Cut("n2 n3"), &[1, 2, 3]).await;
        survive(&mut cluster, &mut workloads, Fault::Kill(2), &[1, 3]).await;
        survive(&mut cluster, &mut workloads, Fault::Pause(3), &[1, 2]).await;
        let joiner = cluster.start_joiner().await;
        let plan = cluster.plan(&format!("add {joiner}")).await;
        cluster.operate(&format!("layout apply {plan} --wait")).await.expect(0);
        workloads.go_on().await;
        survive(&mut cluster, &mut workloads, Fault::Kill(1), &[2, 3, 4]).await;

        println!("redis-py: {}", workloads.check_python().await);
        workloads.python.kill().await.expect("the script is ours");
        let ledger = load.stop().await;
        let (last, answered) = (&cluster.node(4).resp, [workloads.serial.answered(), workloads.plain.answered()]);
        let (serial, plain) = block_in_place(|| (workloads.serial.finish(last), workloads.plain.finish(last)));
        for (key, calls) in &serial {
            assert!(is_linearizable(calls), "the history of {key} is not linearizable: {calls:?}");
        }
        let broken = plain.values().filter(|calls| !is_linearizable(calls)).count();
        println!("with SERIAL: {} replies; all {} keys are linearizable", answered[0], serial.len());
        println!("without it: {} replies; {broken} of {} keys are not", answered[1], plain.len());
        assert!(broken > 0, "the checker accepts the history without SERIAL, so this test proves nothing");

        cluster.until_in_sync(&client).await;
        assert_eq!(client.increment("safe:earlier", 1).await.expect("all nodes are up").value, 42);
        ledger.audit(&client).await;
    })
    .await;
}
