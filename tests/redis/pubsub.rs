//! Publish/subscribe across nodes.

use std::io::Read as _;

use crate::redis::harness::{Cluster, encode, until};

#[test]
fn messages_from_every_node_arrive_in_the_order_of_each_publisher() {
    let cluster = Cluster::shared();
    let (mut by_name, mut by_pattern) = (cluster.resp(1), cluster.resp(2));
    assert_eq!(by_name.line("SUBSCRIBE order:a order:b"), "[subscribe, order:a, :1]");
    assert_eq!(by_name.reply(), "[subscribe, order:b, :2]");
    assert_eq!(by_pattern.line("PSUBSCRIBE order:[a]"), "[psubscribe, order:[a], :1]");
    for number in 1..=3 {
        let mut publisher = cluster.patient(number);
        publisher.send((0..200).map(|at| format!("PUBLISH order:a {at}\r\n")).collect::<String>().as_bytes());
        for at in 0..200 {
            assert_eq!(publisher.reply(), ":2");
            assert_eq!(by_name.reply(), format!("[message, order:a, {at}]"));
            assert_eq!(by_pattern.reply(), format!("[pmessage, order:[a], order:a, {at}]"));
        }
    }
    let mut other = cluster.patient(3);
    assert_eq!(other.line("PUBSUB CHANNELS order:*"), "[order:a, order:b]");
    assert_eq!(other.line("PUBSUB NUMSUB order:a order:c"), "[order:a, :1, order:c, :0]");
    assert_eq!(other.transaction(&["PUBLISH order:a x", "PUBSUB NUMSUB order:b"]), "[:2, [order:b, :1]]");
    let script = "EVAL return(redis.call('PUBLISH','order:a','x')) 1 order:key";
    other.check(&[(script, ":2"), (&format!("TW.WITH SERIAL yes -- {script}"), ":2")]);
    drop(by_name);
    until("the subscriptions end with the connection", || other.line("PUBSUB CHANNELS order:*") == "[]");
}

#[test]
fn a_message_does_not_overtake_the_write_before_it() {
    let cluster = Cluster::shared();
    let (mut subscriber, mut publisher, mut reader) = (cluster.resp(1), cluster.resp(2), cluster.resp(3));
    subscriber.line("SUBSCRIBE changed");
    for at in 0..30 {
        let (before, after) = if at % 2 == 0 { ("", "") } else { ("MULTI\r\n", "EXEC\r\n") };
        publisher.send(format!("{before}SET changed {at}\r\nPUBLISH changed {at}\r\n{after}").as_bytes());
        assert_eq!(subscriber.reply(), format!("[message, changed, {at}]"));
        assert_eq!(reader.line("GET changed"), at.to_string());
    }
}

#[test]
fn a_subscribed_resp2_connection_runs_only_subscription_commands() {
    let cluster = Cluster::shared();
    let mut resp = cluster.resp(1);
    resp.send(
        b"SET two 1\r\nSUBSCRIBE two\r\nPING\r\nGET two\r\nSSUBSCRIBE two\r\nUNSUBSCRIBE\r\nRESET\r\nGET two\r\n",
    );
    for wanted in ["+OK", "[subscribe, two, :1]", "[pong, ]"] {
        assert_eq!(resp.reply(), wanted);
    }
    assert!(resp.reply().starts_with("-ERR Can't execute 'get': only (P|S)SUBSCRIBE"));
    for wanted in ["[ssubscribe, two, :1]", "[unsubscribe, two, :0]", "+RESET", "1"] {
        assert_eq!(resp.reply(), wanted);
    }
    assert_eq!(resp.line("SPUBLISH two x"), ":0");
    assert_eq!(resp.line("PUNSUBSCRIBE"), "[punsubscribe, (nil), :0]");
    assert!(resp.ask(&["SUBSCRIBE", &"c".repeat(40_000)]).starts_with("-ERR the channel has 40000 bytes"));
}

#[test]
fn a_resp3_connection_gets_pushes_between_its_replies() {
    let cluster = Cluster::shared();
    let mut socket = cluster.resp(1).sender();
    std::io::Write::write_all(&mut socket, b"HELLO 3\r\nSUBSCRIBE three\r\nPUBLISH three x\r\nGET three\r\nQUIT\r\n")
        .expect("sent");
    let mut text = String::new();
    socket.read_to_string(&mut text).expect("the replies");
    let wanted = ">3 $9 subscribe $5 three :1 >3 $7 message $5 three $1 x :1 _ +OK ".replace(' ', "\r\n");
    assert!(text.ends_with(&wanted), "{text}");
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_and_delays_nobody() {
    let cluster = Cluster::start("");
    let (mut stalled, mut reading, mut publisher) = (cluster.resp(1), cluster.resp(1), cluster.patient(2));
    stalled.line("SUBSCRIBE flood");
    reading.line("SUBSCRIBE flood");
    let payload = "x".repeat(1 << 20);
    let publish = encode(&["PUBLISH", "flood", &payload]);
    for _ in 0..64 {
        publisher.send(&publish);
        assert!([":2", ":1"].contains(&publisher.reply().as_str()));
        assert!(reading.reply() == format!("[message, flood, {payload}]"));
    }
    let mut observer = cluster.resp(1);
    until("the stalled subscriber is gone", || observer.line("PUBSUB NUMSUB flood") == "[flood, :1]");
    assert!(observer.line("INFO stats").contains("client_output_buffer_limit_disconnections:1\r\n"));
    cluster.check_alive();
}

#[test]
fn a_burst_slows_its_publisher_and_no_message_is_lost() {
    let cluster = Cluster::start("");
    let (mut subscriber, mut publisher) = (cluster.resp(1), cluster.resp(2));
    subscriber.line("SUBSCRIBE burst");
    let publish = encode(&["PUBLISH", "burst", &"x".repeat(1 << 20)]);
    // Each burst is larger than the backlog at which a link is congested, and smaller than a subscriber's inbox.
    let transaction = [&b"MULTI\r\n"[..], &publish.repeat(28), b"EXEC\r\n"].concat();
    for burst in [publish.repeat(28), transaction] {
        publisher.send(&burst);
        for _ in 0..28 {
            assert!(subscriber.reply().starts_with("[message, burst, xxx"));
        }
    }
    assert!(cluster.resp(2).line("INFO stats").contains("tidewater_pubsub_unsent_messages:0\r\n"));
}

#[test]
fn a_subscriber_that_loses_its_rights_is_disconnected() {
    let cluster = Cluster::start("");
    let login = |user: &str| {
        let mut resp = cluster.resp(1);
        until("the login succeeds", || resp.ask(&["AUTH", user, "long-enough-password"]) == "+OK");
        resp
    };
    let mut admin = cluster.resp(1);
    for user in ["deleted", "restricted"] {
        let rules = format!("ACL SETUSER {user} on >long-enough-password &news +@pubsub");
        until("the user is created", || admin.line(&rules) == "+OK");
    }
    let mut subscribers = ["deleted", "restricted"].map(login);
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.line("SUBSCRIBE news"), "[subscribe, news, :1]");
    }
    let [deleted, restricted] = &mut subscribers;
    assert_eq!(admin.line("ACL DELUSER deleted"), ":1");
    assert_eq!(deleted.reply(), "(end)");
    assert_eq!(admin.line("ACL SETUSER restricted resetchannels"), "+OK");
    admin.line("PUBLISH news secret");
    assert_eq!(restricted.reply(), "(end)");
}

#[test]
fn a_subscriber_gets_the_first_message_after_its_confirmation_from_any_node() {
    let cluster = Cluster::shared();
    let (mut subscriber, mut publishers) = (cluster.resp(1), [cluster.patient(2), cluster.patient(3)]);
    for at in 0..100 {
        let publisher = &mut publishers[at % 2];
        assert_eq!(publisher.line(&format!("SPUBLISH fresh:{at} early")), ":0");
        assert_eq!(
            subscriber.line(&format!("SSUBSCRIBE fresh:{at}")),
            format!("[ssubscribe, fresh:{at}, :{}]", at + 1)
        );
        assert_eq!(publisher.line(&format!("SPUBLISH fresh:{at} x")), ":1");
        assert_eq!(subscriber.reply(), format!("[smessage, fresh:{at}, x]"));
    }
}
