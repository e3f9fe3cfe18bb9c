//! Tests that a client which resends a pipeline after its first error repeats no write.

use super::*;

const UNAVAILABLE: RequestError = RequestError::Unavailable { needed: 2, reachable: 1, missing: Vec::new() };
const SKIPPED: &str = "-NOREPLICAS not executed, because an earlier command of its pipeline was refused";

/// Returns a node that sees the members in `up`, and refuses the key `lock`.
fn node_seeing(up: &[bool]) -> Node {
    let node = Node::new([]);
    node.state().up = up.to_vec();
    node.state().refuses = |key, _| (key == "lock").then_some(UNAVAILABLE);
    node
}

async fn first_words(client: &mut TestClient, pipeline: &str) -> Vec<String> {
    client.expect(pipeline, "").await;
    let mut words = Vec::new();
    for _ in pipeline.lines() {
        words.push(client.read_line().await.split(' ').next().unwrap().to_owned());
    }
    words
}

#[tokio::test]
async fn no_write_follows_an_error_that_the_node_can_foresee() {
    for first in ["SET lock 1", "GET lock", "DEL lock"] {
        for later in ["SET a 1", "MSET a 1 b 2", "SPOP s", "EVAL return(1) 1 a", "PUBLISH c m"] {
            let node = node_seeing(&[true, false, false]);
            let mut client = TestClient::with(&node);
            assert!(client.ask(format!("{first}\r\n{later}\r\nGET a\r\n")).await.starts_with("-NOREPLICAS needs"));
            assert!(client.read_line().await.starts_with(SKIPPED), "{first}, {later}");
            assert_eq!(client.read_line().await, "$-1", "reads continue");
            client.expect("SET a 1\r\nSET b 1\r\n", "+OK\r\n+OK\r\n").await;
        }
    }
}

#[tokio::test]
async fn a_transaction_behind_the_error_is_discarded() {
    let node = node_seeing(&[true, false, false]);
    let mut client = TestClient::with(&node);
    let words = first_words(&mut client, "GET lock\r\nMULTI\r\nSET a 1\r\nEXEC\r\nPING\r\n").await;
    assert_eq!(words, ["-NOREPLICAS", "+OK", "+QUEUED", "-NOREPLICAS", "+PONG"]);
    assert!(node.state().keys.is_empty());
}

#[tokio::test]
async fn an_error_invites_no_resend_once_a_later_write_has_run() {
    let node = node_seeing(&[true; 3]);
    let mut client = TestClient::with(&node);
    assert!(client.ask("SET lock 1\r\nSET a 1\r\n").await.starts_with("-TIMEOUT NOREPLICAS needs"));
    assert_eq!(client.read_line().await, "+OK");
    // A library cannot resend a pipeline whose first write has succeeded.
    assert_eq!(first_words(&mut client, "SET a 1\r\nSET lock 1\r\nSET b 1\r\n").await, ["+OK", "-NOREPLICAS", "+OK"]);
    assert_eq!(first_words(&mut client, "SET lock 1\r\nSET lock 2\r\nGET a\r\n").await[..2], ["-NOREPLICAS"; 2]);
}

#[tokio::test]
async fn an_error_waits_for_the_writes_that_are_still_running() {
    for (succeeds, first_word) in [(true, "-TIMEOUT"), (false, "-NOREPLICAS")] {
        let node = node_seeing(&[true; 3]);
        node.state().waiting = Some(Vec::new());
        let mut client = TestClient::with(&node);
        client.expect("SET lock 1\r\nSET a 1\r\n", "").await;
        while node.state().waiting.as_ref().unwrap().len() < 2 {
            tokio::task::yield_now().await;
        }
        let waiting = node.state().waiting.take().unwrap();
        for ((_, reply), is_ok) in waiting.into_iter().zip([false, succeeds]) {
            let result = if is_ok { Ok(Reply::Bool(true)) } else { Err(UNAVAILABLE) };
            reply.answer(Response { result, receipt: Receipt::default() });
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(client.read_line().await.split(' ').next(), Some(first_word));
    }
}

#[tokio::test]
async fn the_rest_of_a_pipeline_is_refused_although_it_arrives_after_the_error() {
    let node = node_seeing(&[true; 3]);
    let mut client = TestClient::with(&node);
    assert!(client.ask("SET lock 1\r\nSET a").await.starts_with("-NOREPLICAS needs"));
    assert!(client.ask(" 1\r\n").await.starts_with(SKIPPED));
    client.expect("SET a 1\r\n", "+OK\r\n").await;
}

#[tokio::test]
async fn a_retry_prefix_is_left_out_once_a_later_write_has_run() {
    let options = RespOptions { retry_prefixes: true, ..RespOptions::default() };
    let server = Arc::new(Server::new(options, 7001));
    let node = Node::new([]);
    node.state().refuses = |key, _| (key == "lock").then(disk_full);
    let mut client = TestClient::on(&server, &node);
    assert_eq!(first_words(&mut client, "SET lock 1\r\nSET a 1\r\n").await, ["-OVERLOADED", "+OK"]);
    assert_eq!(first_words(&mut client, "SET lock 1\r\nMSET lock 1 b 1\r\n").await, ["-TRYAGAIN"; 2]);
    assert!(!node.state().keys.contains_key(&b"b"[..]));
}
