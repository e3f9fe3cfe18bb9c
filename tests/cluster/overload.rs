//! Overload: deep pipelines are slowed down rather than refused, and abandoned large reads are not executed.

use futures_util::future::join_all;
use tidewater::Client;

use crate::common::{Cluster, Resp, WAIT_MAX, until};

/// Connects with a long request timeout, so that a slow machine cannot cause errors.
async fn patient(cluster: &Cluster, number: u16) -> Resp {
    let mut resp = cluster.resp(number).await;
    assert_eq!(resp.line("TW.CONSISTENCY TIMEOUT 60000").await, "+OK");
    resp
}

/// Returns the number of a node that does not own `key`.
async fn non_owner(client: &Client, key: &str) -> u16 {
    let location = client.whereabouts(key).await.expect("the key's location");
    let (_, name, ..) = location.nodes.iter().find(|(_, _, _, is_owner, _)| !is_owner).expect("a non-owner");
    name[1..].parse().expect("nodes are called n1, n2, ...")
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelines_that_exceed_the_request_limit_together_are_slowed_down_not_refused() {
    // 12,800 commands, against the default `requests_max` of 8,192.
    const CONNECTIONS: usize = 100;
    const DEPTH: usize = 128;
    let cluster = Cluster::start_alone(3).await;
    cluster.until_all_see_each_other().await;
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(patient(&cluster, 1).await);
    }
    let pipelines = connections.iter_mut().enumerate().map(|(number, resp)| async move {
        let lines = (0..DEPTH).map(|at| format!("SET key:{number}:{at} value"));
        assert_eq!(resp.pipeline(lines).await, ["+OK"; DEPTH], "connection {number}");
    });
    join_all(pipelines).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_value_of_each_type_can_be_written_and_retried() {
    let cluster = Cluster::start_alone(3).await;
    cluster.until_all_see_each_other().await;
    let value = vec![b'x'; (8 << 20) - 64];
    for (command, reply) in [("SET string", "+OK"), ("HSET hash field", ":1"), ("RPUSH list", ":1")] {
        let line = format!("TW.ID {} -- {command}", Client::new_op_id());
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).chain([&value[..]]).collect();
        for number in 1..=2 {
            assert_eq!(patient(&cluster, number).await.ask(&words).await, reply, "{command} at n{number}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_reads_stop_when_their_client_disconnects_and_complete_when_it_stays() {
    const VALUE_BYTES: usize = 8 << 20;
    let cluster = Cluster::start_alone(5).await;
    cluster.until_all_see_each_other().await;
    let entry = non_owner(&cluster.client().await, "large").await;
    let mut other = patient(&cluster, entry).await;
    assert_eq!(other.ask(&[b"SET", b"large", &vec![b'x'; VALUE_BYTES]]).await, "+OK");
    assert_eq!(other.line("SET small value").await, "+OK");
    // On a busy machine, fallback nodes may have stored the value too, and their hints would count as copies below.
    cluster.client_in_sync(WAIT_MAX).await;

    let reads_before = cluster.metric(entry, "reads_total").await;
    let bytes_before = cluster.total("foreground_sent_bytes_total").await;
    let mut leaver = patient(&cluster, entry).await;
    leaver.send("GET large\r\n".repeat(128).as_bytes()).await;
    until("the first read starts", WAIT_MAX, async || cluster.metric(entry, "reads_total").await > reads_before).await;
    drop(leaver);
    assert_eq!(other.line("GET small").await, "value");
    until("the reads end", WAIT_MAX, async || cluster.metric(entry, "requests_under_way").await == 0).await;
    let reads = cluster.metric(entry, "reads_total").await - reads_before;
    let copies = (cluster.total("foreground_sent_bytes_total").await - bytes_before) / VALUE_BYTES as u64;
    assert!(reads <= 24 && copies <= 24, "{reads} of 128 reads ran and {copies} copies of the value were sent");

    // More replies than fit in the send queue between two nodes.
    for (at, reply) in other.pipeline(["GET large"; 12]).await.iter().enumerate() {
        assert_eq!(reply.len(), VALUE_BYTES, "read {at}: {reply:.200}");
    }
}
