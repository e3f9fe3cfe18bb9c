//! Tests of the node-wide budget for client buffers.

use super::*;
use crate::api::resp::limits::memory::{Account, ClientMemory, Threshold, exhausted};

const LIMIT: usize = 4 * MIB;

/// Returns a server with a budget of [`LIMIT`] whose timeouts count `tick_ms` as one second.
fn server_with_tick(tick_ms: u64) -> Arc<Server> {
    let mut server = Server::new(RespOptions::default(), 7001);
    (server.memory, server.tick) = (Arc::new(ClientMemory::new(LIMIT)), Duration::from_millis(tick_ms));
    Arc::new(server)
}

fn small_server() -> Arc<Server> {
    server_with_tick(50)
}

/// Occupies `bytes` of the budget until the result is dropped.
fn occupy(server: &Server, bytes: usize) -> Account {
    let mut account = Account::new(server.memory.clone());
    account.charge(bytes);
    account
}

fn overloaded() -> String {
    line(&error::frame(&exhausted()))
}

fn set_large(key: &str, bytes: usize) -> Vec<u8> {
    encode(&[b"SET", key.as_bytes(), &vec![b'v'; bytes]])
}

fn bulk(bytes: usize) -> String {
    format!("${bytes}\r\n{}\r\n", "v".repeat(bytes))
}

fn node_with_value(bytes: usize) -> Node {
    Node::new([("k", Value::Text(vec![b'v'; bytes].into()))])
}

async fn until(condition: impl Fn() -> bool) {
    within(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

/// Sends a large `SET` until it succeeds.
async fn retry_large_set(client: &mut TestClient) {
    within(async { while client.ask(set_large("large", MIB)).await != "+OK" {} }).await;
}

#[tokio::test]
async fn incomplete_commands_stay_within_the_budget_and_lose_their_memory_to_active_clients() {
    let (server, node) = (small_server(), Node::new([]));
    let command = set_large("stalled", MIB);
    let (most, rest) = command.split_at(MIB);
    let mut stalled = Vec::new();
    for _ in 0..12 {
        let mut client = TestClient::on(&server, &node);
        within(client.stream.write_all(most)).await.unwrap();
        stalled.push(client);
        assert!(server.memory.used() <= LIMIT, "{} bytes", server.memory.used());
        TestClient::on(&server, &node).expect("SET small 1\r\n", "+OK\r\n").await;
    }
    let mut active = TestClient::on(&server, &node);
    retry_large_set(&mut active).await;
    // The first command was discarded, but its connection is still usable.
    stalled[0].expect([rest, b"GET stalled\r\n"].concat(), overloaded() + "$-1\r\n").await;
    drop((stalled, active));
    until(|| server.memory.used() == 0).await;
}

#[tokio::test]
async fn a_client_that_is_alone_may_exceed_the_budget_and_pause() {
    let (server, node) = (small_server(), Node::new([]));
    let mut client = TestClient::on(&server, &node);
    let command = set_large("k", 2 * LIMIT);
    within(client.stream.write_all(&command[..LIMIT])).await.unwrap();
    tokio::time::sleep(10 * server.tick).await;
    client.expect(&command[LIMIT..], "+OK\r\n").await;
    client.expect("GET k\r\n", bulk(2 * LIMIT)).await;
    until(|| server.memory.used() == 0).await;
}

#[tokio::test]
async fn concurrent_large_commands_take_turns() {
    let mut server = Server::new(RespOptions::default(), 7001);
    server.memory = Arc::new(ClientMemory::new(2 * LIMIT));
    let (server, node) = (Arc::new(server), Node::new([]));
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..16 {
        let mut client = TestClient::on(&server, &node);
        writers.spawn(async move { client.ask(set_large("k", MIB)).await });
    }
    assert_eq!(writers.join_all().await, ["+OK"; 16]);
    assert!(server.memory.denials() > 0, "some commands had to wait");
}

#[tokio::test]
async fn a_write_is_not_executed_if_its_client_left_while_it_waited_for_memory() {
    let (server, node) = (Arc::new(Server::new(RespOptions::default(), 7001)), Node::new([]));
    let others = occupy(&server, server.memory.limit());
    let (mut stream, theirs) = tokio::io::duplex(2 * MIB);
    stream.write_all(&set_large("k", MIB)).await.unwrap();
    stream.shutdown().await.unwrap();
    let client = server.enter("there".into(), "here".into(), 0).unwrap();
    let (_stop, stopped) = watch::channel(false);
    tokio::spawn(connection::run(theirs, node.clone(), server.clone(), client, stopped));
    until(|| server.memory.denials() > 1).await;
    drop(others);
    let mut reply = String::new();
    within(stream.read_to_string(&mut reply)).await.unwrap();
    assert_eq!(reply, line(&error::frame(&RequestError::given_up())));
    assert_eq!(node.state().requests, []);
}

#[tokio::test]
async fn an_exhausted_budget_rejects_large_replies_and_serves_small_ones() {
    let (server, node) = (small_server(), node_with_value(MIB));
    node.state().keys.insert("s".into(), Value::Set(BTreeSet::from([vec![0; MIB].into()])));
    let mut client = TestClient::on(&server, &node);
    let others = occupy(&server, 2 * LIMIT);
    for command in ["GET k", "MGET k k", "SMEMBERS s", "SPOP s", "GETDEL k"] {
        client.expect(format!("{command}\r\n"), overloaded()).await;
    }
    assert!(node.state().requests.iter().all(Op::is_read), "rejected writes are not executed");
    client.expect("SET a 1\r\nGET a\r\n".repeat(100), "+OK\r\n$1\r\n1\r\n".repeat(100)).await;
    drop(others);
    client.expect("GET k\r\n", bulk(MIB)).await;
}

#[tokio::test]
async fn a_pipeline_of_large_reads_is_answered_in_order_within_the_budget() {
    let (server, node) = (small_server(), node_with_value(MIB));
    let mut client = TestClient::on(&server, &node);
    client.expect("GET k\r\n".repeat(40) + "SET k new\r\nGET k\r\n", "").await;
    for _ in 0..40 {
        client.expect("", bulk(MIB)).await;
        assert!(server.memory.used() <= LIMIT + MIB, "{} bytes", server.memory.used());
    }
    client.expect("", "+OK\r\n$3\r\nnew\r\n").await;
}

#[tokio::test]
async fn a_client_that_does_not_read_is_closed_when_others_need_its_memory() {
    let (server, node) = (small_server(), node_with_value(LIMIT));
    let mut stalled = TestClient::on(&server, &node);
    stalled.expect("GET k\r\n", "$").await;
    retry_large_set(&mut TestClient::on(&server, &node)).await;
    within(stalled.served).await.unwrap();
}

/// Sends `SET` and `GET` pairs without reading, then checks that a prefix was executed and the rest got errors.
async fn check_overflow(server: &Arc<Server>, pairs: usize, value_bytes: usize) {
    let node = Node::new([]);
    let mut client = TestClient::on(server, &node);
    for pair in 0..pairs {
        let commands = [set_large(&pair.to_string(), value_bytes), format!("GET {pair}\r\n").into_bytes()].concat();
        within(client.stream.write_all(&commands)).await.unwrap();
    }
    let executed = node.state().requests.len();
    assert!((1..2 * pairs).contains(&executed), "{executed} commands");
    for command in 0..2 * pairs {
        if command >= executed {
            let reply = client.read_line().await;
            assert!(reply.starts_with("-OVERLOADED pipeline too large"), "command {command}: {reply}");
        } else if command % 2 == 0 {
            client.expect("", "+OK\r\n").await;
        } else {
            client.expect("", bulk(value_bytes)).await;
        }
    }
    client.expect("PING\r\n", "+PONG\r\n").await;
    assert_eq!(node.state().requests.len(), executed, "rejected commands are not executed");
}

#[tokio::test]
async fn a_pipeline_over_the_connection_limit_gets_an_error_for_each_remaining_command() {
    let mut server = Server::new(RespOptions::default(), 7001);
    server.tick = Duration::from_millis(20);
    check_overflow(&Arc::new(server), 120, MIB).await;
}

#[tokio::test]
async fn a_pipeline_over_the_node_budget_gets_an_error_for_each_remaining_command() {
    let server = small_server();
    let _others = occupy(&server, LIMIT);
    check_overflow(&server, 200, 10_000).await;
}

#[tokio::test]
async fn client_names_are_limited() {
    let mut client = TestClient::with(&Node::new([]));
    for command in ["CLIENT SETNAME", "CLIENT SETINFO LIB-NAME"] {
        assert_eq!(client.ask(format!("{command} {}\r\n", "n".repeat(4_096))).await, "+OK");
        let reply = client.ask(format!("{command} {}\r\n", "n".repeat(4_097))).await;
        assert!(reply.ends_with("at most 4096 bytes"), "{reply}");
    }
}

/// Opens a transaction and queues a small `SET` and one of `bytes` in it.
async fn open_transaction(server: &Arc<Server>, node: &Node, bytes: usize) -> TestClient {
    let mut client = TestClient::on(server, node);
    client.expect("MULTI\r\nSET small 1\r\n", "+OK\r\n+QUEUED\r\n").await;
    client.expect(set_large("queued", bytes), "+QUEUED\r\n").await;
    client
}

#[tokio::test]
async fn idle_transactions_lose_their_memory_even_within_their_shares() {
    for (count, bytes) in [(1, 3 * MIB), (40, 64 << 10)] {
        let (server, node) = (server_with_tick(10), Node::new([]));
        let mut idle = Vec::new();
        for _ in 0..count {
            idle.push(open_transaction(&server, &node, bytes).await);
        }
        retry_large_set(&mut TestClient::on(&server, &node)).await;
        let mut replies = Vec::new();
        for client in &mut idle {
            replies.push(client.ask("EXEC\r\n").await);
        }
        assert!(replies.iter().any(|reply| reply.contains("stayed open too long")), "{replies:?}");
    }
}

#[tokio::test]
async fn a_transaction_cannot_keep_its_memory_by_sending() {
    let (server, node) = (server_with_tick(10), Node::new([]));
    let mut holder = open_transaction(&server, &node, 3 * MIB).await;
    let other = Account::new(server.memory.clone());
    // The server ignores empty lines, but they count as traffic.
    let padding = [vec![b' '; 20 << 10], b"\r\n".to_vec()].concat();
    within(async {
        while !other.allows(MIB, Threshold::Throttle) {
            holder.stream.write_all(&padding).await.unwrap();
            tokio::task::yield_now().await;
        }
    })
    .await;
    let reply = holder.ask("EXEC\r\n").await;
    assert!(reply.starts_with("-EXECABORT") && reply.contains("stayed open too long"), "{reply}");
    holder.expect("GET queued\r\n", "$-1\r\n").await;
}

#[tokio::test]
async fn a_transaction_may_stay_open_while_memory_is_plentiful() {
    let (server, node) = (server_with_tick(10), Node::new([]));
    let mut client = open_transaction(&server, &node, 3 * MIB).await;
    tokio::time::sleep(50 * server.tick).await;
    client.expect("EXEC\r\n", "*2\r\n+OK\r\n+OK\r\n").await;
}

#[tokio::test]
async fn subscriptions_cannot_fill_the_budget() {
    let (server, node) = (small_server(), Node::new([]));
    let name = "c".repeat(30_000);
    let confirmation = format!("$9\r\nsubscribe\r\n$30000\r\n{name}\r\n:1\r\n");
    let mut subscribers = Vec::new();
    let (mut refused, reply) = loop {
        assert!(subscribers.len() * name.len() <= LIMIT / 4);
        let mut client = TestClient::on(&server, &node);
        let reply = client.ask(format!("SUBSCRIBE {name}\r\n")).await;
        if reply != "*3" {
            break (client, reply);
        }
        client.expect("", &confirmation).await;
        subscribers.push(client);
    };
    assert!(reply.starts_with("-OVERLOADED") && reply.contains("subscriptions"), "{reply}");
    assert_eq!(TestClient::on(&server, &node).ask("SUBSCRIBE small\r\n").await, "*3");
    retry_large_set(&mut refused).await;
    assert_eq!(subscribers[0].ask("UNSUBSCRIBE\r\n").await, "*3");
    assert_eq!(refused.ask(format!("SUBSCRIBE {name}\r\n")).await, "*3");
    subscribers.pop().unwrap().hang_up().await;
    assert_eq!(TestClient::on(&server, &node).ask(format!("SUBSCRIBE {name}\r\n")).await, "*3");
}
