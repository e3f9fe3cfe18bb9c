//! A reply says what happened: the command was applied, was not applied, or has an unknown outcome.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidewater::internal::devcluster::process::Signal;

use crate::redis::harness::{Cluster, Resp, assert_starts, op_id, until};

/// Returns a hash tag whose first owner is the node `name`.
fn tag_of(resp: &mut Resp, name: &str) -> String {
    let is_first = |place: String| {
        place.find(&format!(", {name}, "))
            == ["n1", "n2", "n3"].iter().filter_map(|node| place.find(&format!(", {node}, "))).min()
    };
    (0..)
        .map(|number| format!("{{t{number}}}"))
        .find(|tag| is_first(resp.line(&format!("TW.WHERE {tag}"))))
        .expect("a tag")
}

#[test]
fn the_error_of_a_script_is_its_own_whatever_it_says() {
    let cluster = Cluster::start("retry_prefixes = true");
    let texts = [
        "OVERLOADED too many requests",
        "NOREPLICAS few",
        "TIMEOUT lease",
        "INCOMPLETE order",
        "BEHIND schedule",
        "OUTOFSERVICE till",
        "LIMIT (it may have happened: read, or retry with the same TW.ID)",
    ];
    let scripts = ["return redis.error_reply(ARGV[1])", "error({err = ARGV[1]})"];
    // One of the nodes is the key's first owner, and the others pass the script on to it.
    for (node, serial) in (1..=3).flat_map(|node| [(node, "auto"), (node, "yes")]) {
        let mut resp = cluster.patient(node);
        resp.check(&[(&format!("TW.CONSISTENCY SERIAL {serial}"), "+OK")]);
        for (text, ending) in texts.into_iter().flat_map(|text| scripts.map(|ending| (text, ending))) {
            let script = format!("redis.call('INCR', KEYS[1]) {ending}");
            let eval = ["EVAL", &script, "1", "{own}runs", text];
            resp.line("DEL {own}runs");
            assert_starts(&resp.ask(&eval), &format!("-{text}"));
            resp.check(&[("MULTI", "+OK")]);
            resp.ask(&eval);
            resp.line("INCR {own}runs");
            let replies = resp.line("EXEC");
            assert!(replies.starts_with(&format!("[-{text}")) && replies.ends_with(", :3]"), "{serial}: {replies}");
        }
    }
}

#[test]
fn exec_fails_after_any_refused_watch() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(1);
    let many: String = (0..1_001).map(|number| format!(" rw:{number}")).collect();
    for watch in [
        format!("WATCH{many}"),
        format!("WATCH {}", "k".repeat(70_000)),
        "TW.WITH SERIAL yes -- WATCH rw:a rw:b".into(),
        "TW.WITH READ most -- WATCH rw:a".into(),
    ] {
        assert_starts(&resp.line(&watch), "-");
        resp.check(&[("WATCH rw:other", "+OK")]);
        assert_starts(&resp.transaction(&["INCR rw:runs"]), "-EXECABORT");
        assert_starts(&resp.line(&watch), "-");
        resp.check(&[("UNWATCH", "+OK")]);
        assert_eq!(resp.transaction(&["EXISTS rw:runs"]), "[:0]");
    }
}

#[test]
fn a_waiter_outlasts_a_value_of_another_type() {
    let cluster = Cluster::shared();
    let mut writer = cluster.patient(2);
    let cases = [
        ("BLPOP other:a other:b 0", "RPUSH other:b job"),
        ("BLMPOP 0 1 other:a LEFT", "RPUSH other:a job"),
        ("BZPOPMIN other:z 0", "ZADD other:z 1 job"),
        ("BLMOVE other:m other:done LEFT LEFT 0", "RPUSH other:m job"),
    ];
    let waiters = cases.map(|(wait, _)| {
        let mut waiter = cluster.patient(1);
        let id = waiter.line("CLIENT ID")[1..].to_owned();
        waiter.send(format!("{wait}\r\n").as_bytes());
        let mut observer = cluster.patient(1);
        until("the client blocks", || observer.line(&format!("CLIENT LIST ID {id}")).contains("flags=b"));
        waiter
    });
    // The first pause lets every waiter finish its first check, and the second spans a poll.
    std::thread::sleep(Duration::from_secs(2));
    writer.check(&[("MSET other:a x other:z x other:m x", "+OK")]);
    std::thread::sleep(Duration::from_millis(1_500));
    writer.check(&[("DEL other:a other:z other:m", ":3")]);
    for (mut waiter, (wait, write)) in waiters.into_iter().zip(cases) {
        writer.line(write);
        let reply = waiter.reply();
        assert!(reply.contains("job"), "{wait}: {reply}");
    }
}

#[test]
fn an_operation_id_covers_one_command() {
    let cluster = Cluster::shared();
    let mut resp = cluster.patient(2);
    for serial in ["auto", "yes"] {
        resp.line("DEL {id}a {id}b {id}s {id}t {id}union");
        let with = |id: &str, command: &str| format!("TW.WITH SERIAL {serial} -- TW.ID {id} -- {command}");
        let (id, refused) = (op_id(), "-ERR the operation ID belongs to a different write");
        resp.check(&[
            (&with(&id, "SET {id}a ada NX EX 900"), "+OK"),
            (&with(&id, "SET {id}a bob NX EX 900"), refused),
            (&with(&id, "DEL {id}a"), refused),
            (&with(&id, "SET {id}b x"), refused),
            (&with(&id, "SET {id}a ada NX EX 900"), "+OK"),
            ("MGET {id}a {id}b", "[ada, (nil)]"),
        ]);
        // A retry must not report a result that it has computed from other sources, and has not stored.
        let store = with(&op_id(), "SUNIONSTORE {id}union {id}s {id}t");
        resp.check(&[("SADD {id}s a", ":1"), (&store, ":1"), (&store, ":1"), ("SADD {id}t b", ":1")]);
        resp.check(&[(&store, "-ERR this operation ID was used"), ("SMEMBERS {id}union", "[a]")]);
    }
}

#[test]
fn a_resent_pipeline_repeats_no_write() {
    let cluster = Cluster::start("");
    cluster.operate("policy add --prefix lock: --serial");
    [2, 3].into_iter().for_each(|node| cluster.nodes.local.signal(node, Signal::Kill).expect("the node runs"));
    let mut resp = cluster.resp(1);
    until("n1 sees that it is alone", || resp.line("GET plain").starts_with("-NOREPLICAS"));
    resp.check(&[("TW.CONSISTENCY READ one WRITE one", "+OK")]);
    until("a serial write is refused", || resp.line("SET lock:a 1").starts_with("-NOREPLICAS"));
    for _ in 0..3 {
        resp.send(b"SET lock:a 1\r\nINCR count\r\nRPUSH jobs a\r\nEXISTS count jobs\r\n");
        (0..3).for_each(|_| assert_starts(&resp.reply(), "-NOREPLICAS"));
        assert_eq!(resp.reply(), ":0");
    }
    resp.check(&[("INCR count", ":1")]);
}

/// One kind of pop, with the commands that fill its key and list its elements. `%` stands for the key.
struct Queue {
    pop: &'static str,
    fill: &'static str,
    list: &'static str,
}

const QUEUES: [Queue; 7] = [
    Queue { pop: "LPOP %", fill: "RPUSH %", list: "LRANGE % 0 -1" },
    Queue { pop: "LMPOP 1 % RIGHT", fill: "RPUSH %", list: "LRANGE % 0 -1" },
    Queue { pop: "BLPOP % 0.1", fill: "RPUSH %", list: "LRANGE % 0 -1" },
    Queue { pop: "BRPOP % 0.1", fill: "RPUSH %", list: "LRANGE % 0 -1" },
    Queue { pop: "SPOP %", fill: "SADD %", list: "SMEMBERS %" },
    Queue { pop: "ZPOPMIN %", fill: "ZADD % 1", list: "ZRANGE % 0 -1" },
    Queue { pop: "BZPOPMAX % 0.1", fill: "ZADD % 1", list: "ZRANGE % 0 -1" },
];
const JOBS: usize = 60;

fn jobs_in(reply: &str) -> impl Iterator<Item = String> {
    reply.split(['[', ']', ',', ' ']).filter(|word| word.starts_with("job")).map(str::to_owned)
}

/// Workers pop through n1, which receives slowly and then not at all. The first owner of their keys is `owner`.
fn pop_through_a_cut(owner: &str) {
    let cluster = Cluster::start_with_faults("");
    cluster.operate("policy add --prefix serial: --serial");
    let mut majority = cluster.patient(2);
    let tag = tag_of(&mut majority, owner);
    let key = |prefix: &str, at: usize| format!("{prefix}:{tag}{at}");
    let queues: Vec<(String, &Queue)> =
        ["plain", "serial"].iter().flat_map(|prefix| (0..).map(|at| key(prefix, at)).zip(&QUEUES)).collect();
    for (key, queue) in &queues {
        (0..JOBS).for_each(|job| majority.send(format!("{} job{job}\r\n", queue.fill.replace('%', key)).as_bytes()));
        (0..JOBS).for_each(|_| assert_starts(&majority.reply(), ":"));
    }
    cluster.operate("faults delay n2,n3 n1 150ms --one-way --for 120s");
    let is_cut = AtomicBool::new(false);
    let work = |(key, queue): &(String, &Queue)| {
        let (mut resp, mut received, mut doubts) = (cluster.resp(1), BTreeSet::new(), 0);
        loop {
            let (was_cut, reply) = (is_cut.load(Ordering::SeqCst), resp.line(&queue.pop.replace('%', key)));
            doubts += usize::from(reply.contains("may have happened"));
            received.extend(jobs_in(&reply));
            if was_cut && !reply.contains("job") {
                return (received, doubts);
            }
        }
    };
    let results: Vec<(BTreeSet<String>, usize)> = std::thread::scope(|scope| {
        let start = |queue| {
            std::thread::sleep(Duration::from_millis(37));
            scope.spawn(move || work(queue))
        };
        let workers: Vec<_> = queues.iter().map(start).collect();
        std::thread::sleep(Duration::from_secs(1));
        cluster.operate("faults cut n2,n3 n1 --one-way --for 120s");
        is_cut.store(true, Ordering::SeqCst);
        workers.into_iter().map(|worker| worker.join().expect("the worker ends")).collect()
    });
    assert!(results.iter().any(|(_, doubts)| *doubts > 0), "the cut met no pop in flight");
    let mut missing = |(key, queue): &(String, &Queue), received: &BTreeSet<String>| {
        let mut left = String::new();
        until("the majority answers", || {
            left = majority.line(&queue.list.replace('%', key));
            left.starts_with('[')
        });
        JOBS - jobs_in(&left).chain(received.iter().cloned()).collect::<BTreeSet<_>>().len()
    };
    for (queue, (received, doubts)) in queues.iter().zip(&results) {
        assert!(missing(queue, received) <= *doubts, "{} on {} took an element without a word", queue.1.pop, queue.0);
    }
    cluster.operate("faults heal");
    cluster.until_all_answer();
    for (queue, (received, _)) in queues.iter().zip(&results) {
        until(&format!("{} on {} loses no element", queue.1.pop, queue.0), || missing(queue, received) == 0);
    }
}

#[test]
fn a_pop_whose_reply_is_lost_reports_that_and_returns_its_element() {
    pop_through_a_cut("n2");
}

#[test]
fn a_pop_whose_owner_is_cut_off_reports_that_and_returns_its_element() {
    pop_through_a_cut("n1");
}
