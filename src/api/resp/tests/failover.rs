//! Tests of how a cut-off node steers cluster clients away.

use super::*;
use crate::api::resp::client_state::Client;
use crate::api::resp::cluster::failover::{ClusterClient, advertised_liveness, retry_prefix};
use crate::api::resp::cluster::{ranking, redirect};
use crate::data::consistency::Level;
use crate::ring::slot;

const UNAVAILABLE: RequestError = RequestError::Unavailable { needed: 2, reachable: 1, missing: Vec::new() };

/// Parses one `+` (up) or `-` (down) per member.
fn flags(signs: &str) -> Vec<bool> {
    signs.chars().map(|sign| sign == '+').collect()
}

/// Returns a node that sees the members in `up` and rejects every key except `ok` as unavailable.
fn node_seeing(up: &str) -> Node {
    let node = Node::new([]);
    node.state().up = flags(up);
    node.state().refuses = |key, _| (key != "ok").then_some(UNAVAILABLE);
    node
}

/// Returns a `SET` of a key for which the mock node is owner number `rank` (from 0) of three.
fn set_with_rank(rank: u16) -> String {
    let mut keys = (0..).map(|number| format!("key{number}"));
    let key = keys.find(|key| slot::partition(key.as_bytes(), 3).0 == (3 - rank) % 3).unwrap();
    format!("SET {key} 1\r\n")
}

/// Connects to a node without a cluster port that has named RESP ports to a client.
fn discovering_client(node: &Node) -> TestClient {
    let client = TestClient::with(node);
    client.server.broker.discovery.record_answer(None);
    client
}

/// Returns a client of the RESP port and one of the cluster port, which is 100 above it.
async fn clients_of_both_ports(node: &Node) -> [TestClient; 2] {
    let options = RespOptions { cluster_port_offset: 100, ..RespOptions::default() };
    let server = Arc::new(Server::new(options, 7001));
    let mut clients = [(); 2].map(|()| TestClient::on(&server, node));
    server.clients()[1].use_cluster_port();
    for client in &mut clients {
        client.expect("CLIENT SETINFO LIB-NAME some-library\r\n", "+OK\r\n").await;
    }
    clients
}

/// Returns all replies to `command`, and closes the connection.
async fn last_reply(mut client: TestClient, command: &str) -> String {
    client.expect(format!("{command}\r\nQUIT\r\n"), "").await;
    let mut reply = String::new();
    within(client.stream.read_to_string(&mut reply)).await.unwrap();
    reply
}

/// Returns the `MOVED` reply to the command `set` that names `port`.
fn moved(set: &str, port: u16) -> String {
    format!("-MOVED {} 127.0.0.1:{port}\r\n", slot::slot(set.split(' ').nth(1).unwrap().as_bytes()))
}

fn no_replicas() -> String {
    line(&error::frame(&UNAVAILABLE))
}

#[test]
fn the_map_names_the_other_side_only_if_that_side_can_serve_and_this_one_cannot() {
    let default = Consistency::default();
    for (up, consistency, advertised) in [
        ("+++", default, "+++"),
        ("++-", default, "++-"),
        ("+--", default, "-++"),
        ("+--", Consistency::ONE, "+--"),
        ("++-", Consistency { write: Level::All, ..default }, "++-"),
        ("+-", default, "+-"),
        ("+----", default, "-++++"),
        ("++---", default, "++---"),
        ("++---", Consistency { owners_only: true, ..default }, "--+++"),
    ] {
        assert_eq!(advertised_liveness(&node_seeing(up), &consistency), flags(advertised), "{up} {consistency:?}");
    }
    let misconfigured = node_seeing("++-");
    misconfigured.state().is_misconfigured = true;
    assert_eq!(advertised_liveness(&misconfigured, &default), flags("-++"));
}

#[tokio::test]
async fn a_cut_off_node_assigns_no_slots_to_itself() {
    for (command, present, absent) in [
        ("SLOTS", ":7002\r\n", ":7001\r\n"),
        ("SHARDS", ":7003\r\n", ":7001\r\n"),
        ("NODES", "myself,master - 0 0 1 connected\n", " connected 0"),
        ("INFO", "cluster_state:fail", "cluster_state:ok"),
    ] {
        let reply = last_reply(TestClient::with(&node_seeing("+--")), &format!("CLUSTER {command}")).await;
        assert!(reply.contains(present) && !reply.contains(absent), "{command}: {reply}");
    }
}

#[tokio::test]
async fn a_cut_off_node_redirects_only_on_the_cluster_port() {
    let node = node_seeing("+--");
    let [mut plain, mut clustered] = clients_of_both_ports(&node).await;
    last_reply(TestClient::on(&plain.server, &node), "CLUSTER SLOTS").await;
    for now_ms in [0, 5_000, 10_000] {
        node.state().wall_ms = now_ms;
        for (rank, port) in [(0, 7102), (1, 7103), (2, 7102)] {
            let set = set_with_rank(rank);
            clustered.expect(&set, moved(&set, port)).await;
            plain.expect(&set, no_replicas()).await;
        }
    }
    plain.server.broker.discovery.record_answer(None);
    let set = set_with_rank(0);
    clustered.expect(&set, moved(&set, 7102)).await;
    assert_eq!(plain.ask(&set).await, "", "the cluster now has Sentinel clients");
    node.state().up = flags("++-");
    clustered.expect(&set, no_replicas()).await;
}

#[tokio::test]
async fn a_node_outside_the_layout_names_the_kind_of_port_that_the_client_uses() {
    let (node, set) = (node_seeing("+++"), set_with_rank(0));
    let [mut plain, mut clustered] = clients_of_both_ports(&node).await;
    node.state().has_left_layout = true;
    plain.expect(&set, moved(&set, 7002)).await;
    clustered.expect(&set, moved(&set, 7102)).await;
}

#[tokio::test]
async fn a_node_with_a_cluster_port_reports_as_failed_only_the_members_that_its_map_omits() {
    let node = node_seeing("+--");
    assert_eq!(last_reply(TestClient::with(&node), "CLUSTER NODES").await.matches(",fail").count(), 2);
    // A cluster client may have kept the RESP port as its seed.
    for client in clients_of_both_ports(&node).await {
        let map = last_reply(client, "CLUSTER NODES").await;
        assert_eq!(map.matches(",fail").count(), 1, "{map}");
        assert!(map.contains("myself,master,fail - 0 0 1 disconnected\n"), "{map}");
    }
}

#[tokio::test]
async fn without_a_cluster_port_a_slot_map_lets_the_node_disconnect_all_but_new_clients() {
    let node = node_seeing("+--");
    let mut client = TestClient::with(&node);
    last_reply(TestClient::on(&client.server, &node), "CLUSTER SLOTS").await;
    client.expect(set_with_rank(0), no_replicas()).await;
    node.state().wall_ms = 1_000;
    assert_eq!(client.ask(set_with_rank(0)).await, "");
}

#[tokio::test]
async fn other_clients_keep_their_connection_and_get_the_error() {
    let (node, majority) = (node_seeing("+--"), node_seeing("++-"));
    let mut with_own_level = discovering_client(&node);
    with_own_level.expect("TW.CONSISTENCY OWNERS yes\r\n", "+OK\r\n").await;
    let mut with_bound = discovering_client(&node);
    with_bound.expect("TW.CONSISTENCY MAXAGE 500\r\n", "+OK\r\n").await;
    let mut library = TestClient::with(&node);
    library.expect("CLIENT SETINFO LIB-NAME some-library\r\n", "+OK\r\n").await;
    let mut clients = [TestClient::with(&node), library, with_own_level, with_bound, discovering_client(&majority)];
    for now_ms in [5_000, 10_000] {
        (node.state().wall_ms, majority.state().wall_ms) = (now_ms, now_ms);
        for client in &mut clients {
            client.expect(set_with_rank(0), no_replicas()).await;
        }
    }
}

/// After a disconnect the client would resend the whole pipeline and repeat the write.
#[tokio::test]
async fn a_pipeline_with_an_applied_write_is_answered_completely() {
    let node = node_seeing("+--");
    node.state().refuses = |_, op| op.is_read().then_some(UNAVAILABLE);
    let mut client = discovering_client(&node);
    node.state().wall_ms = 5_000;
    let set = set_with_rank(0);
    let get = set.replace("SET", "GET").replace(" 1\r", "\r");
    client.expect(set + &get, format!("+OK\r\n{}", no_replicas())).await;
    node.state().wall_ms = 6_000;
    assert_eq!(client.ask(get).await, "");
}

#[tokio::test]
async fn retry_prefixes_mark_only_errors_that_applied_nothing() {
    let options = RespOptions { retry_prefixes: true, ..RespOptions::default() };
    let server = Arc::new(Server::new(options, 7001));
    let node = node_seeing("+--");
    let mut client = TestClient::on(&server, &node);
    assert!(client.ask("SET a 1\r\n").await.starts_with("-CLUSTERDOWN NOREPLICAS "));
    assert!(client.ask("MSET ok 1 a 1\r\n").await.starts_with("-TIMEOUT "));
    node.state().up = flags("++-");
    assert!(client.ask("SET a 1\r\n").await.starts_with("-TRYAGAIN NOREPLICAS "));

    let name = || "n1".to_owned();
    for (failure, prefix) in [
        (disk_full(), Some("TRYAGAIN")),
        (RequestError::Stopping { node: name() }, Some("CLUSTERDOWN")),
        (RequestError::OutOfService { node: name(), why: name() }, Some("CLUSTERDOWN")),
        (RequestError::StoreFailed { node: name(), cause: name(), mutation: false }, Some("CLUSTERDOWN")),
        (RequestError::WrongType, None),
    ] {
        assert_eq!(retry_prefix(&failure.clone().into(), || true), prefix, "{failure}");
        assert_eq!(retry_prefix(&failure.in_part().into(), || true), None);
    }
}

#[tokio::test]
async fn only_a_node_outside_the_layout_redirects_to_a_live_owner() {
    let node = Node::new([]);
    node.state().up = flags("+++");
    let mut client = TestClient::with(&node);
    let set = set_with_rank(0);
    let slot = slot::slot(set.split(' ').nth(1).unwrap().as_bytes());
    let moved_to = |member: usize| format!("-MOVED {slot} {}\r\n", Backend::layout(&node).0.members[member].resp);
    client.expect(set.clone(), "+OK\r\n").await;
    node.state().has_left_layout = true;
    client.expect(set.clone(), moved_to(1)).await;
    node.state().up = flags("+-+");
    client.expect(set.clone() + "PING\r\n", moved_to(2) + "+PONG\r\n").await;
    assert_eq!(node.state().requests.len(), 1, "a redirected command is not run");
}

#[test]
fn a_refusal_becomes_a_redirect_only_after_leaving_and_if_nothing_was_applied() {
    let node = node_seeing("+++");
    let refusal = RequestError::OutOfService { node: "n1".into(), why: "it has left".into() };
    let reply = |error: &RequestError| {
        line(&Frame::Error(redirect::replace_refusal(&node, Some(0), 0, error.clone().into()).text))
    };
    assert!(reply(&refusal).starts_with("-OUTOFSERVICE "));
    node.state().has_left_layout = true;
    assert!(reply(&refusal).starts_with("-MOVED 0 "));
    assert!(reply(&refusal.in_part()).contains("may have happened"));
}

#[test]
fn an_outdated_map_is_redirected_for_one_slot_at_a_time() {
    let mut client = ClusterClient::new(0);
    let commands = [(7, 0), (8, 1), (7, 900), (8, 1_899), (8, 1_900)];
    assert_eq!(commands.map(|(slot, now_ms)| client.record_misrouted(slot, now_ms)), [true, false, true, false, true]);
}

/// Returns the port of the master of a client that connects from `peer`.
fn master_for(peer: &str, up: &str) -> u16 {
    ranking::rank(&node_seeing(up), None, &Client::new(0, peer.into(), String::new(), 0), false)[0].port
}

#[test]
fn sentinel_clients_spread_by_host_and_move_only_with_their_master() {
    let mut counts = BTreeMap::<u16, usize>::new();
    for host in 0..=255 {
        let peer = format!("10.0.0.{host}:1");
        let master = master_for(&peer, "+++");
        *counts.entry(master).or_default() += 1;
        assert_eq!(master_for(&format!("[::ffff:10.0.0.{host}]:2"), "+++"), master);
        assert_eq!(master_for(&peer, "++-") == master, master != 7003);
    }
    assert!(counts.len() == 3 && counts.values().all(|count| *count > 50), "{counts:?}");
}

fn address_reply(port: u16) -> String {
    format!("*2\r\n$9\r\n127.0.0.1\r\n$4\r\n{port}\r\n")
}

/// A [`TestClient`] ranks the members in the order n2, n1, n3.
#[tokio::test]
async fn a_sentinel_names_the_first_member_that_can_serve() {
    for (up, port) in [("+++", 7002), ("+-+", 7001), ("-++", 7002), ("+--", 7002)] {
        TestClient::with(&node_seeing(up))
            .expect("SENTINEL get-master-addr-by-name any\r\n", address_reply(port))
            .await;
    }
}

#[tokio::test]
async fn a_sentinel_describes_the_members_and_refuses_other_subcommands() {
    for (up, command, present, absent) in [
        ("+++", "ROLE", "*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n", "ERR"),
        ("+++", "SENTINEL masters", "mymaster", "s_down"),
        ("+--", "SENTINEL masters", "\n7002\r", "s_down"),
        ("+++", "SENTINEL master shop", "shop", "mymaster"),
        ("++-", "SENTINEL sentinels shop", "sentinel,s_down", "\n7001\r"),
        ("+++", "SENTINEL replicas shop", "127.0.0.1:7003", "127.0.0.1:7002"),
        ("++-", "SENTINEL slaves shop", "slave,s_down", "127.0.0.1:7002"),
        ("+++", "SENTINEL master", "-ERR wrong number of arguments", "flags"),
        ("+++", "SENTINEL failover shop", "-ERR unknown subcommand", "flags"),
    ] {
        let reply = last_reply(TestClient::with(&node_seeing(up)), command).await;
        assert!(reply.contains(present) && !reply.contains(absent), "{command}: {reply}");
    }
}

#[tokio::test]
async fn a_cut_off_sentinel_disconnects_plain_clients_unless_they_are_new() {
    let node = node_seeing("+--");
    let mut discovery = TestClient::with(&node);
    discovery.expect("SENTINEL get-master-addr-by-name any\r\n", address_reply(7002)).await;
    let mut client = TestClient::on(&discovery.server, &node);
    client.expect(set_with_rank(2), no_replicas()).await;
    node.state().wall_ms = 1_000;
    assert_eq!(client.ask(set_with_rank(2)).await, "");
}

const SUBSCRIBED: &str = "*3\r\n$9\r\nsubscribe\r\n$14\r\n+switch-master\r\n:1\r\n";

/// Returns the messages that announce a change of master for `shop` and for the default service. Each starts with `words`.
fn switch(words: &[&str], from: u16, to: u16) -> Vec<u8> {
    let message = |service: &str| {
        let payload = format!("{service} 127.0.0.1 {from} 127.0.0.1 {to}");
        let mut all: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        all.extend(["+switch-master".as_bytes(), payload.as_bytes()]);
        encode(&all)
    };
    [message("shop"), message("mymaster")].concat()
}

#[tokio::test]
async fn a_sentinel_announces_each_change_of_its_answer() {
    let node = node_seeing("+++");
    let mut listener = TestClient::with(&node);
    listener.expect("SENTINEL get-master-addr-by-name shop\r\n", address_reply(7002)).await;
    // A change between the question and the subscription counts too.
    node.state().up = flags("+-+");
    listener.expect("SUBSCRIBE +switch-master\r\n", SUBSCRIBED).await;
    listener.expect("", switch(&["message"], 7002, 7001)).await;
    node.state().up = flags("+--");
    listener.expect("", switch(&["message"], 7001, 7002)).await;
}

#[tokio::test]
async fn a_pattern_on_another_connection_receives_the_announcement() {
    let node = node_seeing("+++");
    let mut discovery = TestClient::with(&node);
    discovery.expect("SENTINEL get-master-addr-by-name shop\r\n", address_reply(7002)).await;
    let mut listener = TestClient::on(&discovery.server, &node);
    listener.expect("PSUBSCRIBE *\r\n", "*3\r\n$10\r\npsubscribe\r\n$1\r\n*\r\n:1\r\n").await;
    node.state().up = flags("+-+");
    listener.expect("", switch(&["pmessage", "*"], 7002, 7001)).await;
}

#[tokio::test]
async fn a_cut_off_node_disconnects_only_the_subscribers_that_it_sends_away() {
    let subscribed = "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
    let node = node_seeing("+--");
    let [mut listener, mut at_one, mut subscriber] = [(); 3].map(|()| TestClient::with(&node));
    listener.expect("SUBSCRIBE +switch-master\r\n", SUBSCRIBED).await;
    at_one.expect("TW.CONSISTENCY READ one WRITE one\r\n", "+OK\r\n").await;
    at_one.expect("SUBSCRIBE news\r\n", subscribed).await;
    subscriber.expect("SUBSCRIBE news\r\n", subscribed).await;
    node.state().wall_ms = 5_000;
    assert_eq!(subscriber.read_line().await, "");
    for mut kept in [listener, at_one] {
        kept.expect("PING\r\n", "*2\r\n$4\r\npong\r\n$0\r\n\r\n").await;
    }
}
