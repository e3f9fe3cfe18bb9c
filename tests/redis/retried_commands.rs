//! Commands of several steps that are repeated with their `TW.ID`.

use crate::redis::harness::{Cluster, Resp, assert_starts, op_id, until};

/// One command. `%` stands for the prefix of its keys, and `; ` separates commands.
struct Case {
    setup: &'static str,
    command: &'static str,
    reply: &'static str,
    /// Other writes between the command and its retry.
    between: &'static str,
    /// A read after the retry, and its reply.
    end: (&'static str, &'static str),
}

const fn case(
    setup: &'static str,
    (command, reply): (&'static str, &'static str),
    between: &'static str,
    end: (&'static str, &'static str),
) -> Case {
    Case { setup, command, reply, between, end }
}

const COPY: (&str, &str) = ("COPY %a %b", ":1");
const CASES: &[Case] = &[
    case("SET %a v EX 900", COPY, "SET %b w", ("GET %b", "w")),
    case("SADD %a x y; EXPIRE %a 900", COPY, "SREM %b x", ("SMEMBERS %b", "[y]")),
    case("HSET %a f 1", COPY, "HINCRBY %b f 1", ("HGET %b f", "2")),
    case("ZADD %a 1 x", COPY, "DEL %b", ("EXISTS %b", ":0")),
    case("RPUSH %a x y", COPY, "LPOP %b", ("LRANGE %b 0 -1", "[y]")),
    case("PFADD %a x", COPY, "PFADD %b y", ("PFCOUNT %b", ":2")),
    case("SADD %a x; SET %b v", ("COPY %a %b REPLACE", ":1"), "SADD %b y", ("SCARD %b", ":2")),
    case("SADD %a x; SET %b v", ("COPY %a %b", ":0"), "DEL %b", ("EXISTS %b", ":0")),
    case("SET %b v", ("COPY %a %b REPLACE", ":0"), "SET %a w", ("GET %b", "v")),
    case("SADD %a x", ("SMOVE %a %b x", ":1"), "SADD %a x", ("SINTER %a %b", "[x]")),
    case("SADD %a y", ("SMOVE %a %b x", ":0"), "SADD %a x", ("SDIFF %a %b", "[x, y]")),
    case("SADD %a x", ("SUNIONSTORE %b %a", ":1"), "SADD %b y", ("SMEMBERS %b", "[x, y]")),
    case("SADD %a x; SADD %b z", ("SINTERSTORE %b %a", ":1"), "SADD %b y", ("SMEMBERS %b", "[x, y]")),
    case("SADD %a x", ("SDIFFSTORE %b %a", ":1"), "SET %b v", ("GET %b", "v")),
    case("SADD %a x; SET %b v", ("SUNIONSTORE %b %a", ":1"), "SADD %b y", ("SCARD %b", ":2")),
    case("SADD %a x; SADD %b x y", ("SDIFFSTORE %b %b %a", ":1"), "SADD %b x", ("SCARD %b", ":2")),
    case("SET %a v", ("BITOP OR %b %a", ":1"), "SET %b w", ("GET %b", "w")),
    case("PFADD %a x", ("PFMERGE %b %a", "+OK"), "DEL %b", ("EXISTS %b", ":0")),
    case("SET %a v EX 900", ("EXPIRE %a 800 XX LT", ":1"), "PERSIST %a", ("TTL %a", ":-1")),
    case("SET %a v", ("EXPIRE %a 0 XX LT", ":0"), "EXPIRE %a 900", ("GET %a", "v")),
    case("RPUSH %b x y", ("LMPOP 2 %a %b LEFT", "[%b, [x]]"), "RPUSH %a z", ("EXISTS %a %b", ":2")),
    case("SET %a v", ("DEL %a %b", ":1"), "MSET %a v %b v", ("EXISTS %a %b", ":2")),
];

fn run_all(resp: &mut Resp, commands: &str) {
    for command in commands.split("; ") {
        let reply = resp.line(command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
}

#[test]
fn a_retry_gets_the_first_reply_and_spares_later_writes() {
    let cluster = Cluster::shared();
    for serial in ["auto", "yes"] {
        let [mut first, mut other] =
            [1, 2].map(|node| cluster.patient(node).after(&format!("TW.CONSISTENCY SERIAL {serial}")));
        for (at, case) in CASES.iter().enumerate() {
            let own = |text: &str| text.replace('%', &format!("{{retried}}{serial}{at}"));
            let (command, reply) = (format!("TW.ID {} -- {}", op_id(), own(case.command)), own(case.reply));
            run_all(&mut first, &own(case.setup));
            first.check(&[(&command, &reply), (&command, &reply)]);
            run_all(&mut first, &own(case.between));
            other.check(&[(&command, &reply)]);
            assert_eq!(other.transaction(&[&command]), format!("[{reply}]"), "{command}");
            other.check(&[(&own(case.end.0), case.end.1)]);
        }
    }
}

#[test]
fn a_command_that_would_read_its_own_result_refuses_an_id() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(1);
    let commands = "RENAME %a %b; RENAMENX %a %b; MOVE %a 1; LMOVE %a %b LEFT LEFT; RPOPLPUSH %a %b; ZUNIONSTORE %b 1 %a; \
        ZINTERSTORE %b 1 %a; ZDIFFSTORE %b 1 %a; ZRANGESTORE %b %a 0 -1; SETRANGE %b 0 x; SETBIT %b 0 1; \
        BITFIELD %b SET u8 0 1; SDIFFSTORE %b %a %b; BITOP XOR %b %a %b; BITOP NOT %b %b";
    for command in commands.replace('%', "no-id:").split("; ") {
        let reply = resp.line(&format!("TW.ID {} -- {command}", op_id()));
        let is_refused = reply.contains("cannot have an operation ID") || reply.contains("TW.ID cannot cover");
        assert!(is_refused, "{command}: {reply}");
    }
    resp.check(&[("EXISTS no-id:b", ":0")]);
}

#[test]
fn options_for_writes_do_not_discard_a_transaction_with_a_message() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(1);
    for option in ["TW.ID %", "TW.WITH WRITE quorum", "TW.WITH DURABLE quorum"] {
        let [set, publish] = ["SET announced paid", "PUBLISH announced 1"]
            .map(|line| format!("{} -- {line}", option.replace('%', &op_id())));
        assert_eq!(resp.transaction(&[&set, &publish]), "[+OK, :0]", "{option}");
        resp.check(&[("GETDEL announced", "paid")]);
    }
}

#[test]
fn a_computed_write_shares_the_id_of_its_transaction_with_writes_to_other_keys() {
    let cluster = Cluster::shared();
    for serial in ["auto", "yes"] {
        let mut resp = cluster.patient(1).after(&format!("TW.CONSISTENCY SERIAL {serial}"));
        let own = |text: &str| text.replace('%', &format!("{{beside}}{serial}"));
        run_all(&mut resp, &own("SADD %from x; SADD %s x"));
        let exec = format!("TW.ID {} -- EXEC", op_id());
        for _ in 0..2 {
            run_all(
                &mut resp,
                &own("MULTI; SMOVE %from %to x; INCR %moves; SUNIONSTORE %a %s; COPY %s %b; PUBLISH %news 1"),
            );
            resp.check(&[(&exec, "[:1, :1, :1, :1, :0]"), (&own("GET %moves"), "1"), (&own("SDIFF %to %from"), "[x]")]);
        }
    }
}

#[test]
fn a_retry_completes_an_interrupted_command() {
    let cluster = Cluster::start_with_faults("");
    let mut resp = cluster.patient(1).after("TW.CONSISTENCY WRITE all");
    // Conditional writes go to the first owner, which must not be the slow node.
    let is_near = |place: String| place.find(", n1, ") < place.find(", n3, ");
    let mut tags = (0..).map(|number| format!("{{t{number}}}"));
    let tag = tags.find(|tag| is_near(resp.line(&format!("TW.WHERE {tag}")))).expect("a tag");
    let own = |text: &str| text.replace('%', &tag);
    for (fill, value) in [("SADD %s", ""), ("HSET %h", " 1"), ("ZADD %z", " 1"), ("RPUSH %l", "")] {
        let entry = |at| if fill.starts_with('Z') { format!("{value} {at}") } else { format!(" {at}{value}") };
        resp.check(&[(&(own(fill) + &(0..1_100).map(entry).collect::<String>()), ":1100")]);
    }
    run_all(&mut resp, &own("SADD %from x; SADD %stored old; SADD %gone x"));
    let cases = [
        ("COPY %s %s2", ":1", "SCARD %s2", ":1100"),
        ("COPY %h %h2", ":1", "HLEN %h2", ":1100"),
        ("COPY %z %z2", ":1", "ZCARD %z2", ":1100"),
        ("COPY %l %l2", ":1", "LLEN %l2", ":1100"),
        ("SMOVE %from %to x", ":1", "SDIFF %to %from", "[x]"),
        ("SUNIONSTORE %stored %s", ":1100", "SCARD %stored", ":1100"),
        ("COPY %gone %part", "-ERR this operation ID was used", "SCARD %part", ":1"),
    ]
    .map(|(command, reply, read, end)| (format!("TW.ID {} -- {}", op_id(), own(command)), reply, own(read), end));
    // Reads need only n1 and n2, so each command stops at its first write.
    cluster.operate("faults delay n1,n2 n3 700ms --one-way --for 120s");
    for (command, _, read, _) in &cases {
        until("the first write is applied", || {
            assert_starts(&resp.line(&format!("TW.WITH TIMEOUT 600 -- {command}")), "-");
            resp.line(read) != ":0"
        });
    }
    // A command that declines to write needs its write level too.
    for command in ["COPY %s %h", "RENAMENX %z %h", "SMOVE %s %to y", "RPOPLPUSH %none %l", "EXPIRE %s 9 XX LT"] {
        assert_starts(&resp.line(&own(&format!("TW.WITH TIMEOUT 300 -- {command}"))), "-");
    }
    cluster.operate("faults heal");
    cluster.operate("status --wait in-sync --timeout 60s");
    resp.check(&[(&own("SCARD %s2"), ":1000"), (&own("DEL %gone"), ":1")]);
    for (command, reply, read, end) in &cases {
        cluster.patient(2).check(&[(command, reply), (read, end)]);
    }
}
