//! Access control on real nodes: every RESP command and QUIC message as a user without the right, the replication of
//! users, and the logs. The tests of `api::http` try every HTTP route.

use std::time::Duration;

use bytes::Bytes;
use tidewater::ClientError;
use tidewater::data::decimal::Decimal;
use tidewater::data::id::Partition;
use tidewater::data::op::{Condition, DeadlineCondition, Op, RequestError, SetExpiry};
use tidewater::internal::api::resp::commands::{self, ADMIN, Command, READ, WRITE};
use tidewater::wire::fault::FaultOrder;

use crate::common::{Cluster, Resp, WAIT_MAX, run_test, until};

const LONGEST: Duration = Duration::from_secs(240);

/// The commands that a user without rights may run. They concern only the connection or the layout.
const OPEN_COMMANDS: &str = "asking auth command discard echo exec hello multi ping punsubscribe quit readonly \
     readwrite reset select sunsubscribe time tw.consistency tw.help tw.id tw.receipt tw.session tw.with unsubscribe \
     unwatch wait role sentinel";

/// Starts a cluster in which `default` has the password `root`.
async fn start(nodes: u16) -> Cluster {
    let cluster = Cluster::make(nodes).await.with("resp", "passwords = ['root']").with("layout", "partitions = 16");
    let cluster = cluster.started().await;
    cluster.until_all_see_each_other().await;
    cluster.operate("tls issue --dir data/tls --name admin --role admin --force").await.expect(0);
    cluster.until_founded().await;
    cluster
}

async fn login(cluster: &Cluster, number: u16, credentials: &str) -> Resp {
    let mut resp = cluster.resp(number).await;
    assert_eq!(resp.line(&format!("AUTH {credentials}")).await, "+OK", "{credentials} on n{number}");
    resp
}

async fn try_login(cluster: &Cluster, number: u16, credentials: &str) -> String {
    cluster.resp(number).await.line(&format!("AUTH {credentials}")).await
}

/// Runs `ACL SETUSER` on n1.
async fn set_user(cluster: &Cluster, rules: &str) {
    let mut root = login(cluster, 1, "default root").await;
    assert_eq!(root.line(&format!("ACL SETUSER {rules}")).await, "+OK", "{rules}");
}

/// Creates a user with these rights, and logs it in on n1.
async fn user(cluster: &Cluster, name: &str, rights: &str) -> Resp {
    set_user(cluster, format!("{name} on >pw {rights}").trim_end()).await;
    login(cluster, 1, &format!("{name} pw")).await
}

/// Sends a command, and returns all strings and numbers of its reply, separated by spaces.
async fn flat(resp: &mut Resp, line: &str) -> String {
    resp.flat(line).await.join(" ")
}

async fn assert_refused(resp: &mut Resp, line: &str) {
    let reply = flat(resp, line).await;
    assert!(reply.starts_with("-NOPERM "), "{line}: {reply}");
}

/// Returns the shortest call of a command. Every argument is `1`, which serves as a key, a count and a value.
fn shortest_call(command: &Command) -> String {
    format!("{}{}", command.name, " 1".repeat(command.arity.unsigned_abs() as usize - 1))
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(result: Result<T, ClientError>, what: &str) {
    let is_denied = result.as_ref().is_err_and(|error| error.refusal().is_some_and(RequestError::is_denied));
    assert!(is_denied, "{what}: {result:?}");
}

#[test]
fn every_resp_command_is_refused_without_its_right() {
    run_test(LONGEST, async {
        let cluster = start(1).await;
        let mut nobody = user(&cluster, "nobody", "~* &*").await;
        let mut outsider = user(&cluster, "outsider", "+@all -@admin ~own:* &own:*").await;
        let mut reader = user(&cluster, "reader", "+@all -@write -@admin ~* &*").await;
        let mut writer = user(&cluster, "writer", "+@all -@read -@admin ~* &*").await;
        let mut stranger = cluster.resp(1).await;
        for command in commands::all() {
            let line = shortest_call(command);
            if !command.has(commands::NO_AUTH) {
                assert!(stranger.line(&line).await.starts_with("-NOAUTH"), "{line}");
            }
        }
        for command in commands::all().iter().filter(|one| !OPEN_COMMANDS.split(' ').any(|open| open == one.name)) {
            let line = shortest_call(command);
            assert_refused(&mut nobody, &line).await;
            assert_refused(&mut nobody, &format!("TW.WITH READ one -- {line}")).await;
            if command.is_key(1) || command.has(ADMIN) {
                assert_refused(&mut outsider, &line).await;
            }
            // Without a value, TW.FLAG only reads.
            if command.has(WRITE) && command.name != "tw.flag" {
                assert_refused(&mut reader, &line).await;
            }
            if command.has(READ) && command.group != "scripting" {
                assert_refused(&mut writer, &line).await;
            }
        }
        for line in [
            "ACL SETUSER outsider +@admin",
            "ACL DELUSER reader",
            "ACL GETUSER reader",
            "ACL LIST",
            "ACL USERS",
            "ACL LOG",
            "CLIENT LIST",
            "CONFIG SET log-filter debug",
            "TW.WITH WRITE all -- ACL SETUSER outsider ~*",
            "TW.ID 0190163d-8694-739b-aea5-966c26f8ad91 -- FLUSHALL",
            "SUBSCRIBE own:1 other",
            "PSUBSCRIBE *",
            "PUBLISH other hello",
        ] {
            assert_refused(&mut outsider, line).await;
        }
        assert_refused(&mut reader, "TW.FLAG k ON").await;
        for rights in ["~* +@all -@write", "~own:* %R~* +@all", "~* +@admin"] {
            set_user(&cluster, &format!("nobody resetkeys -@all {rights}")).await;
            assert_refused(&mut nobody, "FLUSHDB").await;
            assert_refused(&mut nobody, "FLUSHALL").await;
        }
        assert_eq!(flat(&mut reader, "DBSIZE").await, ":0", "no refused command has written");
        assert_eq!(nobody.line("ACL WHOAMI").await, "nobody");
    });
}

#[test]
fn client_kill_closes_the_matching_connections() {
    run_test(LONGEST, async {
        let cluster = start(1).await;
        let mut idle = user(&cluster, "ada", "&* +@pubsub").await;
        let (mut root, mut subscriber) = (login(&cluster, 1, "default root").await, login(&cluster, 1, "ada pw").await);
        assert_eq!(flat(&mut subscriber, "SUBSCRIBE a").await, "subscribe a :1");
        assert_refused(&mut idle, "CLIENT KILL USER default").await;
        for (line, reply) in [
            ("CLIENT KILL 127.0.0.1:1", "-ERR No such client"),
            ("CLIENT KILL USER eve", "-ERR No such user 'eve'"),
            ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0"),
            ("CLIENT KILL USER ada SKIPME", "-ERR syntax error"),
            ("CLIENT KILL USER ada MAXAGE 3600", ":0"),
            ("CLIENT KILL USER ada TYPE pubsub", ":1"),
        ] {
            assert_eq!(root.line(line).await, reply, "{line}");
        }
        assert_eq!([subscriber.reply().await, idle.line("PING").await], ["(end)", "+PONG"]);
        assert_eq!([root.line("CLIENT KILL USER ada").await, idle.reply().await], [":1", "(end)"]);
        let own = format!("CLIENT KILL ID {}", &root.line("CLIENT ID").await[1..]);
        assert_eq!(root.line(&own).await, ":0");
        assert_eq!([root.line(&format!("{own} SKIPME no")).await, root.reply().await], [":1", "(end)"]);
        cluster.until_logged(1, "\"client kill\" detail=\"ada@").await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_that_return_no_value_need_either_right_to_the_key() {
    let cluster = start(1).await;
    let mut producer = user(&cluster, "producer", "+@read +@write %W~in:*").await;
    producer.run_all(&["RPUSH in:l a b", "SET in:v abc", "SADD in:s a", "HSET in:h f abcd"]).await;
    let mut writer = user(&cluster, "writer", "+@write ~*").await;
    for (line, expected) in [
        ("LLEN in:l", ":2"),
        ("SCARD in:s", ":1"),
        ("HLEN in:h", ":1"),
        ("ZCARD in:z", ":0"),
        ("SISMEMBER in:s a", ":1"),
        ("EXISTS in:l in:v in:z", ":2"),
        ("TOUCH in:l", ":1"),
        ("TYPE in:l", "+list"),
        ("OBJECT ENCODING in:v", "raw"),
        ("STRLEN in:v", ":3"),
        ("HEXISTS in:h f", ":1"),
        ("HSTRLEN in:h f", ":4"),
        ("WATCH in:v", "+OK"),
    ] {
        assert_eq!(producer.line(line).await, expected, "{line}");
        if !line.starts_with("WATCH") {
            let serial = format!("TW.WITH SERIAL yes -- {}", line.replace(" in:v in:z", " in:l"));
            assert_eq!(producer.line(&serial).await, expected, "{serial}");
        }
        assert_refused(&mut producer, &line.replace("in:", "other:")).await;
        assert_refused(&mut writer, line).await;
    }
    // The refused WATCH above would make the transaction fail.
    assert_eq!(producer.line("UNWATCH").await, "+OK");
    for (line, expected) in [("MULTI", "+OK"), ("LLEN in:l", "+QUEUED"), ("EXISTS in:l in:v", "+QUEUED")] {
        assert_eq!(producer.line(line).await, expected, "{line}");
    }
    assert_eq!(flat(&mut producer, "EXEC").await, ":2 :2");
    for line in ["GET in:v", "LINDEX in:l 0", "HGET in:h f", "SMISMEMBER in:s a", "ZCOUNT in:z -inf +inf", "TTL in:v"] {
        assert_refused(&mut producer, line).await;
    }
}

#[test]
fn key_patterns_cover_sources_returned_values_scans_and_units() {
    run_test(LONGEST, async {
        let cluster = start(1).await;
        let mut root = login(&cluster, 1, "default root").await;
        root.run_all(&["MSET own:a 1 shared:a 2 inbox:a 3 secret:a 4", "SADD shared:s x", "SADD secret:s y"]).await;
        let mut app = user(&cluster, "app", "+@read +@write ~own:* %R~shared:* %W~inbox:*").await;
        for line in [
            "MGET own:a secret:a",
            "MSET own:a changed shared:a changed",
            "DEL own:a secret:a",
            "SINTERCARD 2 shared:s secret:s",
            "SUNIONSTORE own:s secret:s",
            "SUNIONSTORE own:s inbox:s",
            "SUNIONSTORE shared:s own:s",
            "ZMPOP 1 secret:z MIN",
            "PFMERGE own:h inbox:h",
            "RENAME inbox:a own:b",
            "RENAME shared:a own:b",
            "COPY own:a shared:b",
            "SMOVE shared:s own:s x",
            "GETDEL inbox:a",
            "GETEX inbox:a",
            "GETSET inbox:a 5",
            "SET inbox:a 5 GET",
            "INCR inbox:a",
            "SPOP inbox:s",
            "TW.PUT inbox:p 5",
            "TW.WHERE secret:a",
            "OBJECT ENCODING secret:a",
        ] {
            assert_refused(&mut app, line).await;
        }
        let script = app.ask(&[b"EVAL", b"return redis.call('get', KEYS[1])", b"1", b"secret:a"]).await;
        assert!(script.starts_with('-') && script.contains("no permissions"), "{script}");
        assert_eq!(app.line("MULTI").await, "+OK");
        let replies = [app.line("GET secret:a").await, flat(&mut app, "EXEC").await].join(" ");
        assert!(replies.contains("NOPERM") && !replies.ends_with('4'), "{replies}");
        assert_eq!(flat(&mut root, "MGET own:a shared:a inbox:a secret:a own:b").await, "1 2 3 4 (nil)");

        assert_eq!(app.line("SET inbox:a 5").await, "+OK");
        assert_eq!(app.line("SUNIONSTORE own:s shared:s").await, ":1");
        let visible = ["own:a", "own:s", "shared:a", "shared:s"];
        for line in ["KEYS *", "SCAN 0 COUNT 1000"] {
            let reply = flat(&mut app, line).await;
            let mut keys: Vec<&str> = reply.split(' ').filter(|word| *word != "0").collect();
            keys.sort_unstable();
            assert_eq!(keys, visible, "{line}");
        }
        assert_eq!(app.line("DBSIZE").await, ":4");
        for _ in 0..20 {
            assert!(visible.contains(&app.line("RANDOMKEY").await.as_str()));
        }

        let mut monitor = user(&cluster, "monitor", "+@monitor").await;
        let info = monitor.line("INFO").await;
        assert!(info.contains("redis_version") && !info.contains("secret:"), "{info}");
        assert_refused(&mut monitor, "DBSIZE").await;

        // A command that was queued before the user was narrowed is checked again.
        assert_eq!([app.line("MULTI").await, app.line("SET own:a 9").await], ["+OK", "+QUEUED"]);
        set_user(&cluster, "app -@write").await;
        assert!(flat(&mut app, "EXEC").await.contains("no permissions"));
        assert_eq!(app.line("GET own:a").await, "1");

        let mut listener = user(&cluster, "listener", "+@pubsub &a &b").await;
        assert_eq!(flat(&mut listener, "SUBSCRIBE a").await, "subscribe a :1");
        assert_eq!(flat(&mut listener, "SUBSCRIBE b").await, "subscribe b :2");
        set_user(&cluster, "listener resetchannels &b").await;
        root.line("PUBLISH a hidden").await;
        assert_eq!(listener.reply().await, "(end)");
    });
}

/// Returns one of each variant of `Op`.
fn every_op() -> Vec<Op> {
    let (value, by) = (Bytes::from("v"), Decimal::from_integer(1));
    let (names, from, limit) = (vec![value.clone()], 0, 10);
    vec![
        Op::Kind,
        Op::Kinds,
        Op::Exists,
        Op::Deadline,
        Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Always },
        Op::Delete,
        Op::Get,
        Op::Set { value: value.clone(), expiry: SetExpiry::Never, condition: Condition::Always, old: false },
        Op::GetDelete,
        Op::GetExpire { at_ms: None },
        Op::Append { value: value.clone() },
        Op::Increment { by, integer: true },
        Op::SetAdd { members: names.clone() },
        Op::SetRemove { members: names.clone() },
        Op::SetMembers,
        Op::SetPage { from, limit },
        Op::SetContains { members: names.clone() },
        Op::SetLength,
        Op::SetPick { count: 1, repeat: false, remove: true, seed: 0 },
        Op::HashSet { fields: vec![(value.clone(), value.clone())], absent_only: false },
        Op::HashGet { fields: names.clone() },
        Op::HashAll,
        Op::HashPage { from, limit },
        Op::HashRemove { fields: names },
        Op::HashLength,
        Op::HashIncrement { field: value.clone(), by, integer: true },
        Op::SiblingsGet,
        Op::SiblingsPut { value, context: None },
        Op::FlagGet,
        Op::FlagSet { on: true },
        Op::SetPageRemove { from, limit },
        Op::HashPageRemove { from, limit },
        Op::DeleteRest,
    ]
}

#[test]
fn every_quic_message_is_refused_without_its_right() {
    run_test(LONGEST, async {
        let cluster = start(1).await;
        set_user(&cluster, "nobody on ~*").await;
        set_user(&cluster, "app on +@read +@write ~own:* %R~shared:* %W~inbox:*").await;
        set_user(&cluster, "monitor on +@monitor").await;
        for (user, role) in [("nobody", "admin"), ("app", "client"), ("monitor", "client"), ("missing", "client")] {
            cluster.issue(user, role).await;
        }
        // A renewal without --user keeps the user.
        cluster.operate("tls issue --dir data/tls --out app --name client --role client --force").await.expect(0);
        let legacy = cluster.client().await;
        for key in ["own:a", "shared:a", "inbox:a", "secret:a"] {
            legacy.set(key, "1").await.expect("a certificate without a user keeps its rights");
        }
        let n1 = legacy.member("n1").expect("a member").id;
        legacy.scrub(n1).await.expect("and may start a scrub");

        let (nobody, app) = (cluster.connect_as("nobody").await.unwrap(), cluster.connect_as("app").await.unwrap());
        for op in every_op() {
            let what = format!("{op:?}");
            assert_denied(nobody.request("own:a", op.clone()).await, &what);
            assert_denied(app.request("secret:a", op.clone()).await, &what);
            assert_denied(app.request(if op.is_read() { "inbox:a" } else { "shared:a" }, op).await, &what);
        }
        assert_denied(app.increment("inbox:a", 0).await, "a write that returns the value");
        assert_denied(nobody.scan_page(Partition(0), None, 10).await, "scan");
        assert_denied(nobody.status(n1).await, "status");
        for client in [&nobody, &app] {
            assert_denied(client.whereabouts("secret:a").await, "where");
            assert_denied(client.explain(n1, "secret:a").await, "explain");
            assert_denied(client.scrub(n1).await, "scrub");
            assert_denied(client.fault(n1, FaultOrder::Heal).await, "fault");
        }
        for line in ["layout show", "upgrade finalize --yes", "get own:a"] {
            cluster.operate(&format!("{line} --tls-dir nobody")).await.expect(1);
        }
        set_user(&cluster, "nobody +@admin").await;
        cluster.operate("upgrade finalize --yes --tls-dir nobody").await.expect(0);

        let export = cluster.operate("export --tls-dir app").await.expect(0).out;
        assert!(export.lines().count() == 2 && export.contains("own:a") && export.contains("shared:a"), "{export}");
        cluster.operate("status --tls-dir monitor").await.expect(0);
        cluster.operate("export --tls-dir monitor").await.expect(1);

        assert!(cluster.connect_as("missing").await.is_err_and(|error| error.to_string().contains("NOPERM")));
        app.set("own:a", "2").await.expect("the key is its own");
        assert_eq!(login(&cluster, 1, "default root").await.line("ACL DELUSER app").await, ":1");
        assert_denied(app.get("own:a").await, "an open link of a deleted user");
    });
}

#[test]
fn changes_reach_every_node_and_survive_restarts_and_wipes() {
    run_test(LONGEST, async {
        let mut cluster = start(3).await;
        set_user(&cluster, "ada on >first ~* +@all").await;
        set_user(&cluster, "bob on >pw ~* +@read").await;
        let mut ada = login(&cluster, 2, "ada first").await;
        let mut leaked = login(&cluster, 3, "bob pw").await;
        set_user(&cluster, "bob off resetpass >pw on").await;
        assert!(leaked.line("GET a").await.starts_with("-NOAUTH"));
        let mut bob = login(&cluster, 2, "bob pw").await;

        // n3 misses a deletion, a new password and the end of `default`.
        cluster.kill(3).await;
        assert_eq!(ada.line("ACL DELUSER bob nobody").await, ":1");
        assert_eq!(ada.line("ACL SETUSER bob on >other ~* +@all").await, "+OK");
        assert!(bob.line("GET a").await.starts_with("-NOAUTH"), "the new bob is another user");
        assert_eq!(bob.reply().await, "(end)");
        assert_eq!(ada.line("ACL SETUSER ada <first >second").await, "+OK");
        assert_eq!(ada.line("ACL SETUSER default off").await, "+OK");
        until("n3 is pending", WAIT_MAX, async || flat(&mut ada, "ACL PENDING").await == "n3").await;
        cluster.until_logged(2, "revocation for default has not reached n3").await;
        assert!(!cluster.log(2).contains("last administrator"));
        cluster.restart(3).await;
        until("n3 has caught up", WAIT_MAX, async || flat(&mut ada, "ACL PENDING").await.is_empty()).await;
        login(&cluster, 3, "ada second").await;
        for number in 1..=3 {
            for revoked in ["ada first", "bob pw", "default root"] {
                assert!(try_login(&cluster, number, revoked).await.starts_with("-WRONGPASS"), "{revoked}");
            }
        }

        // A wiped node that reaches no member serves nothing, also after a restart.
        for number in 1..=3 {
            cluster.kill(number).await;
        }
        std::fs::remove_dir_all(cluster.node(3).store.join("store")).expect("n3 has a store");
        std::fs::remove_file(cluster.node(3).store.join("tidewater.toml")).expect("and a marker");
        cluster.restart(3).await;
        cluster.kill(3).await;
        cluster.restart(3).await;
        let mut early = login(&cluster, 3, "default root").await;
        for line in ["TW.WITH WRITE any -- SET a 1", "ACL SETUSER eve on nopass +@all"] {
            assert!(early.line(line).await.contains("has not yet received the access rules"), "{line}");
        }
        cluster.restart(1).await;
        until("n3 has the users", WAIT_MAX, async || try_login(&cluster, 3, "ada second").await == "+OK").await;
        assert!(!early.line("TW.WITH WRITE any -- SET a 1").await.starts_with('+'));

        // n2 deletes a user that it has not heard of. Without a majority, it reports the change as unconfirmed.
        assert_eq!(login(&cluster, 1, "ada second").await.line("ACL SETUSER eve on >pw").await, "+OK");
        cluster.kill(1).await;
        cluster.kill(3).await;
        cluster.restart(2).await;
        assert!(login(&cluster, 2, "ada second").await.line("ACL DELUSER eve").await.starts_with("-TIMEOUT"));
        cluster.restart(1).await;
        until("eve is deleted", WAIT_MAX, async || try_login(&cluster, 1, "eve pw").await != "+OK").await;

        // An unconfirmed change is in force on its node.
        cluster.kill(2).await;
        let unconfirmed = login(&cluster, 1, "ada second").await.line("ACL SETUSER ada off").await;
        assert!(unconfirmed.starts_with("-TIMEOUT only 1 of 3"), "{unconfirmed}");
        assert!(try_login(&cluster, 1, "ada second").await.starts_with("-WRONGPASS"));

        cluster.kill(1).await;
        cluster.edit_settings(1, "[resp]\n", "[acl]\nrestore_default = true\n[resp]\n");
        cluster.restart(1).await;
        assert_eq!(flat(&mut login(&cluster, 1, "default root").await, "ACL USERS").await, "ada bob default");
    });
}

#[test]
fn a_joining_node_enforces_the_users() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_resizable(1, false).await;
        cluster.operate("tls issue --dir data/tls --name admin --role admin --force").await.expect(0);
        cluster.until_founded().await;
        let mut open = cluster.resp(1).await;
        assert_eq!(open.line("ACL SETUSER ada on >pw ~* +@all").await, "+OK");
        assert_eq!(open.line("ACL SETUSER default off").await, "+OK");
        cluster.start_joiner().await;
        until("n2 has the users", WAIT_MAX, async || try_login(&cluster, 2, "ada pw").await == "+OK").await;
        assert!(cluster.resp(2).await.line("GET a").await.starts_with("-NOAUTH"));
    });
}

#[test]
fn failures_and_administrative_actions_are_logged_without_secrets() {
    run_test(LONGEST, async {
        let cluster = start(1).await;
        cluster.operate("layout fallbacks circle --yes").await.expect(0);
        let mut root = login(&cluster, 1, "default root").await;
        assert_eq!(root.line("ACL SETUSER ada on >hunter2 ~app:* %R~shared:* +@read").await, "+OK");
        let error = root.line("ACL SETUSER ada +@all hunter3").await;
        assert_eq!(error, "-ERR Error in ACL SETUSER modifier 2: Syntax error");
        let list = flat(&mut root, "ACL LIST").await;
        assert!(list.starts_with("user ada on #") && list.contains(" ~app:* %R~shared:* -@all +@read user "), "{list}");
        assert!(list.ends_with("user default on resp.passwords ~* &* +@all"), "{list}");
        assert!(flat(&mut root, "ACL GETUSER ada").await.contains("commands -@all +@read keys ~app:* %R~shared:*"));
        assert_eq!(root.line("ACL GETUSER eve").await, "(nil)");
        assert!(root.line("ACL DELUSER default").await.starts_with("-ERR The 'default' user cannot be removed"));

        let mut ada = cluster.resp(1).await;
        assert!(ada.line("AUTH hunter2 ada").await.starts_with("-WRONGPASS"));
        assert!(flat(&mut ada, "HELLO 2 AUTH ada hunter2 SETNAME shop").await.starts_with("server redis"));
        assert!(ada.line("CLIENT INFO").await.contains(" user=ada "));
        assert_refused(&mut ada, "GET other").await;
        let log = flat(&mut root, "ACL LOG").await;
        assert!(log.starts_with("count :1 reason key context toplevel object other username ada"), "{log}");
        assert!(log.contains("reason auth context toplevel object AUTH username (unknown)"), "{log}");
        assert_eq!(cluster.metric(1, "logins_failed_total").await, 1);
        assert_eq!(root.line("ACL LOG RESET").await, "+OK");
        assert_eq!(flat(&mut root, "ACL LOG").await, "");
        assert!(root.line("CLIENT UNSUPPORTED").await.starts_with("-ERR"));
        assert_eq!(root.line("CONFIG SET slowlog-max-len 10").await, "+OK");
        assert_eq!(root.line("ACL DELUSER ada").await, ":1");

        let read = || std::fs::read_to_string(cluster.node(1).store.join("audit.log")).unwrap_or_default();
        until("the logs are written", WAIT_MAX, async || {
            read().contains("deluser") && cluster.log(1).contains("deluser")
        })
        .await;
        let (audit, log) = (read(), cluster.log(1));
        for line in [
            "user=\"certificate:admin\" protocol=quic",
            "action=\"cluster command\" detail=\"limit the fallback nodes to circles\"",
            "action=\"acl setuser\" detail=\"ada on >(password) ~app:* %R~shared:* +@read\"",
            "action=\"acl log reset\"",
            "action=\"config\" detail=\"set slowlog-max-len\"",
        ] {
            assert!(audit.contains(line), "no {line} in\n{audit}");
        }
        assert!(log.contains("login failed: user=\"(unknown)\""), "{log}");
        assert!(!audit.contains("unsupported"), "{audit}");
        assert!(!audit.contains("hunter") && !log.contains("hunter") && !list.contains("hunter"));

        assert!(!audit.contains("acl warning"), "{audit}");
        assert_eq!(root.line("ACL SETUSER default -@admin").await, "+OK");
        until("the node warns", WAIT_MAX, async || read().contains("the last administrator is gone")).await;
    });
}

#[test]
fn rules_for_single_commands_apply_on_every_node_and_survive_a_restart() {
    run_test(LONGEST, async {
        let mut cluster = start(2).await;
        let mut narrow =
            user(&cluster, "narrow", "~own:* &news +set +get +rename +keys +eval +subscribe +config|get").await;
        for (line, reply) in
            [("SET own:a 1", "+OK"), ("RENAME own:a own:b", "+OK"), ("GET own:b", "1"), ("KEYS *", "own:b")]
        {
            assert_eq!(flat(&mut narrow, line).await, reply, "{line}");
        }
        assert!(flat(&mut narrow, "CONFIG get databases").await.starts_with("databases"));
        for line in ["GET other", "RENAME own:b other", "MGET own:b", "DEL own:b", "SCAN 0", "INFO", "CONFIG SET a b"] {
            assert_refused(&mut narrow, line).await;
        }
        assert_eq!(narrow.line("EVAL return(redis.call('get',KEYS[1])) 1 own:b").await, "1");
        assert!(narrow.line("EVAL redis.call('del',KEYS[1]) 1 own:b").await.contains("no permissions"));
        assert_eq!(flat(&mut narrow, "SUBSCRIBE news").await, "subscribe news :1");
        let mut wide = user(&cluster, "wide", "~* &* +@all").await;
        assert_eq!([wide.line("PUBLISH news hello").await, narrow.reply().await], [":1", "*3"]);

        let is_removable = |one: &&&Command| !one.has(commands::NO_AUTH) && !["tw.id", "tw.with"].contains(&one.name);
        set_user(&cluster, "wide -@fast -@slow").await;
        for command in commands::all().iter().filter(is_removable) {
            assert_refused(&mut wide, &shortest_call(command)).await;
        }
        set_user(&cluster, "wide +@all -del -zadd -hget").await;
        cluster.kill(2).await;
        cluster.restart(2).await;
        cluster.until_all_see_each_other().await;
        let mut wide = login(&cluster, 2, "wide pw").await;
        assert!(flat(&mut wide, "ACL GETUSER wide").await.contains("+@all -del -hget -zadd"));
        assert_refused(&mut wide, "TW.WITH WRITE one -- DEL own:b").await;
        assert_eq!(wide.line("MULTI").await, "+OK");
        assert_refused(&mut wide, "DEL own:b").await;

        for name in ["narrow", "wide"] {
            cluster.issue(name, "client").await;
            let client = cluster.connect_as(name).await.expect("connected").within(WAIT_MAX);
            assert_denied(client.delete("own:b").await, name);
            assert_denied(client.add_to_sorted_set("own:z", [("a", 1.0)]).await, name);
            assert_denied(client.request("own:h", Op::HashPageRemove { from: 0, limit: 1 }).await, name);
            assert_denied(client.explain(client.layout().0.members[0].id, "own:b").await, name);
            assert_eq!(client.get("own:b").await.expect("allowed").value, Some("1".into()));
        }
    });
}

#[test]
fn the_command_line_manages_users_with_an_admin_certificate() {
    run_test(LONGEST, async {
        let mut cluster = start(3).await;
        for wrong in ["a:b on", "ada hunter2", "ada on --output json", "--password-stdin ada on"] {
            assert!(!cluster.operate(&format!("user set {wrong}")).await.expect(2).err.contains("hunter2"));
        }
        cluster.operate("user show ada").await.expect(4);
        cluster.operate("user delete default").await.expect(1);
        // These users fill more than one page.
        let patterns: Vec<String> = (0..30).map(|number| format!("%R~{number:0250}")).collect();
        for name in ["a", "ada", "bob"] {
            cluster
                .operate(&format!("user set {name} -hget on >pw +@all -acl|setuser {}", patterns.join(" ")))
                .await
                .expect(0);
        }
        assert_eq!(cluster.operate("user list --output json").await.expect(0).json()["users"][3]["name"], "default");
        cluster.issue("ada", "admin").await;
        cluster.operate("user show bob --tls-dir ada").await.expect(0);
        assert!(cluster.operate("user set --tls-dir ada ada +@all").await.expect(1).err.contains("NOPERM"));

        cluster.kill(3).await;
        assert!(cluster.operate("user delete bob").await.expect(0).err.contains("n3 may lack the change"));
        assert!(try_login(&cluster, 2, "bob pw").await.starts_with("-WRONGPASS"));
        cluster.kill(2).await;
        assert!(cluster.operate("user set ada off").await.expect(3).err.contains("only 1 of 3 members"));
    });
}

#[test]
fn an_export_needs_stream_commands_only_for_streams() {
    run_test(LONGEST, async {
        let cluster = start(1).await;
        set_user(&cluster, "app on +@read -xinfo -xrange -xlen ~*").await;
        cluster.issue("app", "client").await;
        let (client, mut root) = (cluster.client().await.mixing_kinds(true), login(&cluster, 1, "default root").await);
        let fields = || (0..400).map(|at| (at.to_string(), "v"));
        client.hash_set("large", fields()).await.unwrap();
        assert!(cluster.operate("export --tls-dir app").await.expect(0).out.contains("large"));

        assert_eq!(root.line("XADD mixed 1-0 f v").await, "1-0");
        client.hash_set("mixed", fields()).await.unwrap();
        cluster.operate("export --tls-dir app").await.expect(1);
    });
}
