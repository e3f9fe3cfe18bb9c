//! Tests with nodes failing during writes: acknowledged writes survive, counters stay exact, and unsatisfiable requests
//! fail quickly.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tidewater::Client;
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::op::{Outcome, RequestError};
use tidewater::internal::admin::ClusterStatus;

use crate::common::{Cluster, Load, WAIT_MAX, Workers, Workload, run_test, until_some};

const CLIENTS: u32 = 64;

#[test]
fn each_node_in_turn_is_killed_and_no_client_sees_an_error() {
    run_test(Duration::from_secs(120), async {
        let mut cluster = Cluster::start_alone(3).await;
        let load = Load::start(&cluster, Workload { clients: CLIENTS, repeats: true, ..Workload::default() }).await;
        for victim in 1..=3 {
            tokio::time::sleep(Duration::from_millis(700)).await;
            let before = load.acknowledged();
            cluster.kill(victim).await;
            // Long enough for the other nodes to mark it as down.
            tokio::time::sleep(Duration::from_millis(2_500)).await;
            assert!(load.acknowledged() - before > 200, "writing goes on without n{victim}");
            cluster.restart(victim).await;
        }
        tokio::time::sleep(Duration::from_millis(700)).await;
        let ledger = load.stop_and_audit(&cluster).await;
        ledger.assert_no_errors();
        assert!(ledger.retried > 0, "the kills caused retries");
    });
}

/// Checks a cluster in which only n1 is reachable. Writes that need one node succeed. Writes that need two owners fail
/// quickly over QUIC and RESP, with an error that names the missing nodes.
async fn alone(cluster: &Cluster, client: &Client, round: &str) {
    client.refresh_layout().await.expect("n1 answers");
    for level in [Level::Count(1), Level::Any] {
        let client = client.with(Consistency { write: level, ..Consistency::default() });
        client
            .set(format!("{round}:{level}"), "written alone")
            .await
            .unwrap_or_else(|error| panic!("{level}: {error}"));
        client.increment(format!("{round}:count"), 1).await.unwrap_or_else(|error| panic!("{level}: {error}"));
    }
    let owners = Consistency { owners_only: true, ..Consistency::default() };
    let began = Instant::now();
    let timeout = Duration::from_secs(8);
    let refused =
        client.with(owners).within(timeout).set(format!("{round}:refused"), "x").await.expect_err("n1 is alone");
    let took = began.elapsed();
    let Some(RequestError::Unavailable { needed: 2, reachable: 1, missing }) = refused.refusal() else {
        panic!("{refused:?}")
    };
    let mut missing = missing.clone();
    missing.sort();
    assert_eq!(missing, ["n2", "n3"], "{refused}");
    assert_eq!(refused.outcome(), Outcome::NotApplied);
    assert!(took < timeout / 2, "{took:?}");

    let mut resp = cluster.resp(1).await;
    let began = Instant::now();
    let refused = resp.line(&format!("TW.WITH OWNERS yes -- SET {round}:refused x")).await;
    let took = began.elapsed();
    assert!(refused.starts_with("-NOREPLICAS ") && refused.contains("n2") && refused.contains("n3"), "{refused}");
    assert!(took < Duration::from_millis(500), "{took:?}");
    assert_eq!(resp.line(&format!("TW.WITH READ one -- EXISTS {round}:refused")).await, ":0");

    let status = ClusterStatus::poll(client, Duration::from_secs(1)).await;
    assert!(!status.is_healthy() && !status.is_in_sync());
    assert!(status.text().contains("n2 does not answer") && status.text().contains("n3 does not answer"));
}

#[test]
fn last_node_serves_level_one_and_rejects_owner_quorums_quickly() {
    run_test(Duration::from_secs(90), async {
        let mut cluster = Cluster::start_alone(3).await;
        let client = cluster.client().await;
        client.set("before", "x").await.expect("all are up");
        // A new node counts as an owner only after it has heard from the other owners.
        cluster.until_in_sync(&client).await;

        cluster.kill(2).await;
        cluster.kill(3).await;
        cluster.until_connected(&[1]).await;
        // The client sends writes to any node that replied within the last second, and a write sent to a dead node has
        // an unknown outcome.
        tokio::time::sleep(Duration::from_millis(1_100)).await;
        alone(&cluster, &client, "killed").await;
        cluster.restart(2).await;
        cluster.restart(3).await;
        cluster.until_in_sync(&client).await;

        cluster.pause(2);
        cluster.pause(3);
        // The pauses have not been detected yet, but a write at level one must not wait for the paused nodes.
        let one = client.with(Consistency { write: Level::Count(1), ..Consistency::default() });
        let began = Instant::now();
        one.set("paused:at once", "x").await.expect("n1 answers");
        assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
        tokio::time::sleep(Duration::from_secs(4)).await;
        alone(&cluster, &client, "paused").await;
        cluster.resume(2);
        cluster.resume(3);
        cluster.until_in_sync(&client).await;

        let all = client.with(Consistency { read: Level::All, ..Consistency::default() });
        for round in ["killed", "paused"] {
            for level in [Level::Count(1), Level::Any] {
                let found = all.get(format!("{round}:{level}")).await.expect("all answer");
                assert_eq!(found.value.as_deref(), Some(&b"written alone"[..]));
                assert!(
                    found.receipt.disagreed.is_empty(),
                    "replicas that are in sync must agree: {:?}",
                    found.receipt
                );
            }
            assert_eq!(all.get(format!("{round}:count")).await.expect("all answer").value.as_deref(), Some(&b"2"[..]));
            assert_eq!(all.get(format!("{round}:refused")).await.expect("all answer").value, None);
        }
    });
}

/// A node that was stalled (by VM migration or a sleeping laptop) must process the replies that arrived meanwhile
/// before it times out requests.
#[test]
fn stalled_node_processes_replies_before_timeouts() {
    const AT_ONCE: usize = 100;
    run_test(Duration::from_secs(90), async {
        let cluster = Cluster::start_alone(3).await;
        cluster.until_all_see_each_other().await;
        let mut writers = Workers::default();
        for writer in 0..4 {
            let mut resp = cluster.resp(1).await;
            writers.spawn(|rounds| async move {
                let mut refused = Vec::new();
                for round in rounds.numbers() {
                    let replies = resp.pipeline((0..AT_ONCE).map(|at| format!("SET {writer}:{round}:{at} x"))).await;
                    refused.extend(replies.into_iter().filter(|reply| reply != "+OK"));
                }
                refused
            });
        }
        // The request deadline is 2 s.
        let stall = Duration::from_millis(2_500);
        for stopped in [&[1][..], &[1, 2, 3], &[1], &[3, 2, 1]] {
            tokio::time::sleep(Duration::from_millis(500)).await;
            stopped.iter().for_each(|number| cluster.pause(*number));
            tokio::time::sleep(stall).await;
            stopped.iter().for_each(|number| cluster.resume(*number));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        let refused = writers.stop().await.concat();
        assert!(refused.is_empty(), "{} refused, the first: {}", refused.len(), refused[0]);
    });
}

/// A Redis client that times out repeats its command on another node. The command has no operation ID, so the stalled
/// node must not execute its copy later.
#[test]
fn stalled_node_drops_commands_of_disconnected_clients() {
    run_test(Duration::from_secs(60), async {
        let cluster = Cluster::start(3).await;
        let (mut there, mut other) = (cluster.resp(1).await, cluster.resp(2).await);
        assert_eq!(there.line("PING").await, "+PONG");
        cluster.pause(1);
        let mut new = cluster.resp(1).await;
        there.send(b"SET a old\r\n").await;
        new.send(b"DEL b\r\n").await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop((there, new));
        for line in ["SET a old", "SET a new", "SET b new"] {
            assert_eq!(other.line(line).await, "+OK");
        }
        cluster.resume(1);
        cluster.until_all_see_each_other().await;
        let mut one = cluster.resp(1).await;
        for _ in 0..20 {
            for key in ["a", "b"] {
                assert_eq!(one.line(&format!("GET {key}")).await, "new");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn only_a_clean_shutdown_keeps_the_incarnation_without_confirmation() {
    run_test(Duration::from_secs(60), async {
        let mut cluster = Cluster::start(2).await;
        let client = cluster.client().await;
        let member = client.member("n2").expect("it is one");
        client.set("a", "x").await.expect("written");
        let incarnation = client.status(member.id).await.expect("it answers").incarnation;
        cluster.stop(2).await;
        assert!(cluster.log(2).contains("stopped cleanly"), "{}", cluster.log(2));
        cluster.restart(2).await;
        let client = cluster.client().await;
        assert_eq!(client.status(member.id).await.expect("it answers").incarnation, incarnation);
        cluster.kill(2).await;
        cluster.stop(1).await;
        cluster.restart(2).await;
        cluster.restart(1).await;
        let client = cluster.client().await;
        assert_ne!(client.status(member.id).await.expect("it answers").incarnation, incarnation);
        // A normal start must not log a warning.
        cluster.until_in_sync(&client).await;
        assert!(!cluster.log(1).contains("is not a member"), "{}", cluster.log(1));
    });
}

#[test]
fn wiped_node_resumes_its_full_sync_while_reads_are_served() {
    const KEYS: usize = 20_000;
    let value = |at: usize| format!("{at}:{}", "v".repeat(90));
    run_test(Duration::from_secs(150), async {
        let mut cluster =
            Cluster::make_alone(3).await.with("", "sync_rate = '512KiB'").with_short_log().started().await;
        let client = cluster.client().await;
        let mut resp = cluster.resp(1).await;
        for first in (0..KEYS).step_by(500) {
            let lines = (first..first + 500).map(|at| format!("SET k{at} {}", value(at)));
            assert_eq!(resp.pipeline(lines).await, ["+OK"; 500]);
        }
        cluster.until_in_sync(&client).await;
        // Wait for the logs to be trimmed; otherwise the wiped node would catch up from them instead of by full sync.
        cluster.until_logs_are_trimmed(&client, WAIT_MAX * 3).await;
        let third = client.layout().0.members[2].id;

        cluster.destroy(3).await;
        let (mut reads, reader) = (Workers::default(), client.clone());
        reads.spawn(|rounds| async move {
            let mut served = 0_usize;
            for _ in rounds.numbers() {
                let at = served * 7_919 % KEYS;
                let read = reader.get(format!("k{at}")).await.expect("two owners have it");
                assert_eq!(read.value.as_deref(), Some(value(at).as_bytes()), "k{at}: {:?}", read.receipt);
                served += 1;
            }
            served
        });
        cluster.restart(3).await;
        let progress = async || Some(client.status(third).await.ok()?.sync.done).filter(|done| *done > 1024 / 3);
        let done = until_some("a third of the partitions is synced", WAIT_MAX * 2, progress).await;
        cluster.kill(3).await;
        assert!(done < 1024, "it was killed on the way, with {done} of 1024 partitions");

        cluster.restart(3).await;
        cluster.until_in_sync(&client).await;
        let more = client.status(third).await.expect("it is up").sync.done;
        // Interrupted partition syncs are repeated; completed ones are not.
        assert!(more <= 1024 - done + 64, "{more} of 1024 partitions were taken after {done} had been");
        assert!(more >= 1024 - done - 64, "{more} of 1024 partitions were taken, and {done} before");
        let served = reads.stop().await[0];
        assert!(served > 100, "{served} reads were served meanwhile");

        let all = client.with(Consistency { read: Level::All, ..Consistency::default() });
        for first in (0..KEYS).step_by(100) {
            let read = async |at| (at, all.get(format!("k{at}")).await.expect("all are up"));
            for (at, read) in join_all((first..first + 100).map(read)).await {
                assert_eq!(read.value.as_deref(), Some(value(at).as_bytes()), "k{at}");
                assert!(read.receipt.disagreed.is_empty(), "k{at}: {:?}", read.receipt);
            }
        }
        client.close();
    });
}
