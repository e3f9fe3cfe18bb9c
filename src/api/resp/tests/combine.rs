//! Tests that consecutive writes to one key share a request.

use super::*;

/// Returns the value of each `SET` request that the node has received.
fn written(node: &Node) -> Vec<Bytes> {
    let value = |op: &Op| if let Op::Set { value, .. } = op { Some(value.clone()) } else { None };
    node.state().requests.iter().filter_map(value).collect()
}

#[tokio::test]
async fn overwrites_share_a_request_until_a_read_or_another_database_intervenes() {
    let node = Node::new([]);
    let mut client = TestClient::with(&node);
    let replies = "+OK\r\n+OK\r\n+OK\r\n$1\r\nc\r\n+OK\r\n+OK\r\n+OK\r\n";
    client.expect("SET k a\r\nSET k b\r\nSET k c\r\nGET k\r\nSET k d\r\nSELECT 1\r\nSET k e\r\n", replies).await;
    assert_eq!(written(&node), ["c", "d", "e"]);
}

#[tokio::test]
async fn writes_with_their_own_options_keep_their_own_requests() {
    let node = Node::new([]);
    let mut client = TestClient::with(&node);
    client.expect("SET k a\r\nTW.WITH WRITE all -- SET k b\r\nSET k c\r\n", "+OK\r\n".repeat(3)).await;
    assert_eq!(written(&node), ["a", "b", "c"]);
}

#[tokio::test]
async fn every_command_of_a_failed_request_gets_the_error() {
    let node = Node::new([]);
    node.state().writes_left = 0;
    let mut client = TestClient::with(&node);
    let first = client.ask("SET k a\r\nSET k b\r\n").await;
    assert!(first.starts_with('-'), "{first}");
    assert_eq!(client.read_line().await, first);
    assert_eq!(written(&node), ["b"]);
}
