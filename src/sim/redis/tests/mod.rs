//! The budgets of the common commands: the work that each causes on three owners. `docs/design/benchmark.md` describes
//! the method and the columns.

mod cluster;
mod exact;
mod neighbours;
mod one_step;
mod pipelines;
mod pops;
mod races;
mod round_trips;
mod scripts;
mod serial;
mod stamps;
mod zones;

use crate::wire::write_batch::WRITES_MAX;
use cluster::{Cluster, Counts};

/// The budgets of the design. They are targets, so a measurement never replaces one.
const BUDGETS: &str = "
command  requests  messages  reads  records  allocations
GET             1         2      0        0           10
MGET            1         2      0        0           30
LRANGE          1         2      1        0          130
ZRANGE          1         2      1        0           40
SET             1         4      0        3           40
MSET            1         4      0       30          250
ZADD            1         6      4        6          100
LPUSH           1         9      1        9          120
LPOP            1         9      3       12          140
MULTI           1         9      0        6          140
EVAL            1         9      0        3          120
XADD            1         9      1       12          120
XRANGE          1         2      1        0          130
XREADGROUP      1         9      3       15          250
";

/// The number of clients whose commands share a batch.
const BATCH: usize = 50;
/// Each client repeats its command. The first rounds warm the caches, and a figure is the median of the others.
const WARM_UP_ROUNDS: usize = 2;
const MEASURED_ROUNDS: usize = 5;
/// The most commands on one key that fit into one exchange.
const PRELOAD_COMMANDS: usize = 20;
const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) \
    if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return n";

const ANY_ID: &str = "a stream ID";

/// One case of `tidewater-bench compare-commands`, in RESP.
struct Case {
    /// The commands that store the data before the first round.
    preload: Vec<String>,
    input: String,
    output: String,
}

impl Case {
    /// Returns the case `name` for a key and a round. Rounds count from 1.
    fn new(name: &str, key: &str, round: usize) -> Self {
        let (value, ok) = ("v".repeat(100), || "+OK\r\n".to_string());
        let member = |at: usize| format!("element:{at:012}");
        let set = format!("SET {key} {value}");
        let mset = format!("MSET {}", words(10, |at| format!("{{{key}}}:{at} {value}")));
        let mget = format!("MGET {}", words(10, |at| format!("{{{key}}}:{at}")));
        let rpush = format!("RPUSH {key} {}", words(100, |_| value.clone()));
        let zadd = format!("ZADD {key} {}", words(100, |at| format!("{at} {}", member(at))));
        let xadds: String =
            (1..=100).flat_map(|at| [format!("XADD {key} {at}-0 field {value}"), "\n".into()]).collect();
        let group = format!("{xadds}XGROUP CREATE {key} group 0");
        let entry = |at: usize| format!("*2\r\n{}{}", bulk(&format!("{at}-0")), array(&["field", value.as_str()]));
        let (preload, input, output) = match name {
            "GET" => (set.as_str(), encode(&format!("GET {key}")), bulk(&value)),
            "MGET" => (mset.as_str(), encode(&mget), array(&[value.as_str(); 10])),
            "LRANGE" => (rpush.as_str(), encode(&format!("LRANGE {key} 0 99")), array(&[value.as_str(); 100])),
            "ZRANGE" => (zadd.as_str(), encode(&format!("ZRANGE {key} 0 9")), encode(&words(10, member))),
            "SET" => ("", encode(&set), ok()),
            "MSET" => ("", encode(&mset), ok()),
            "ZADD" => ("", encode(&format!("ZADD {key} {round} {}", member(round))), ":1\r\n".to_string()),
            "LPUSH" => ("", encode(&format!("LPUSH {key} {value}")), format!(":{round}\r\n")),
            "LPOP" => (rpush.as_str(), encode(&format!("LPOP {key}")), bulk(&value)),
            "MULTI" => (
                "",
                encode(&format!("MULTI\nINCR {key}\nEXPIRE {key} 86400\nEXEC")),
                format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:{round}\r\n:1\r\n"),
            ),
            "EVAL" => ("", array(&["EVAL", LIMITER, "1", key, "86400"]), format!(":{round}\r\n")),
            "XADD" => ("", encode(&format!("XADD {key} * field {value}")), ANY_ID.to_string()),
            "XRANGE" => (
                xadds.as_str(),
                encode(&format!("XRANGE {key} - + COUNT 100")),
                format!("*100\r\n{}", (1..=100).map(entry).collect::<String>()),
            ),
            "XREADGROUP" => (
                group.as_str(),
                encode(&format!("XREADGROUP GROUP group consumer COUNT 1 STREAMS {key} >")),
                format!("*1\r\n*2\r\n{}*1\r\n{}", bulk(key), entry(round)),
            ),
            _ => panic!("the table has a row for {name}, which is not a case"),
        };
        Self { preload: preload.lines().map(encode).collect(), input, output }
    }
}

/// Replaces a reply that is a stream ID, which depends on the clock.
fn mask_id(output: String) -> String {
    let id = output.lines().nth(1).filter(|id| output == bulk(id)).and_then(|id| id.split_once('-'));
    let is_id = id.is_some_and(|(ms, sequence)| ms.parse::<u64>().is_ok() && sequence.parse::<u64>().is_ok());
    if is_id { ANY_ID.to_string() } else { output }
}

fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

fn array(items: &[&str]) -> String {
    format!("*{}\r\n{}", items.len(), items.iter().copied().map(bulk).collect::<String>())
}

/// Encodes each line as an array of its words.
fn encode(lines: &str) -> String {
    lines.lines().map(|line| array(&line.split(' ').collect::<Vec<_>>())).collect()
}

/// Returns the work for one command from each of `clients` clients. Each client has its own key, and is connected to the
/// owner of that key with the position `rank`.
fn measure(cluster: &mut Cluster, name: &str, clients: usize, rank: usize) -> Counts {
    let candidates = (0..u32::MAX).map(|number| format!("{name}:{clients}:{number:012}"));
    let keys: Vec<String> = candidates.filter(|key| cluster.rank(key) == Some(rank)).take(clients).collect();
    let mut connections: Vec<_> = keys.iter().map(|_| cluster.connect()).collect();
    let preloads: Vec<Vec<String>> = keys.iter().map(|key| Case::new(name, key, 1).preload).collect();
    let count = preloads[0].len();
    for first in (0..=count).step_by(PRELOAD_COMMANDS) {
        let inputs: Vec<String> =
            preloads.iter().map(|all| all[first..count.min(first + PRELOAD_COMMANDS)].concat()).collect();
        cluster.exchange(&mut connections, &inputs);
    }
    let mut rounds = Vec::new();
    for round in 1..=WARM_UP_ROUNDS + MEASURED_ROUNDS {
        let cases = keys.iter().map(|key| Case::new(name, key, round));
        let (inputs, expected): (Vec<_>, Vec<_>) = cases.map(|case| (case.input, case.output)).unzip();
        let (outputs, counts) = cluster.exchange(&mut connections, &inputs);
        let outputs: Vec<String> = outputs.into_iter().map(mask_id).collect();
        assert_eq!(outputs, expected, "{name} in round {round}, at owner {rank}");
        rounds.push(counts);
    }
    let median = |figure: fn(&Counts) -> usize| {
        let mut figures: Vec<usize> = rounds[WARM_UP_ROUNDS..].iter().map(figure).collect();
        figures.sort_unstable();
        figures[MEASURED_ROUNDS / 2]
    };
    Counts {
        requests: median(|counts| counts.requests),
        messages: median(|counts| counts.messages),
        reads: median(|counts| counts.reads),
        records: median(|counts| counts.records),
        allocations: median(|counts| counts.allocations),
        ..Counts::default()
    }
}

/// Returns the name, the measured value and the limit of each of a command's figures.
fn measure_row(cluster: &mut Cluster, name: &str, budgets: [usize; 5]) -> [(&'static str, usize, usize); 8] {
    let [requests, messages, reads, records, allocations] = budgets;
    let [alone, at_second, batch] =
        [(1, 0), (1, 1), (BATCH, 0)].map(|(clients, rank)| measure(cluster, name, clients, rank));
    let allocations = allocations * 3 / 2;
    // One message covers a limited range of tickets. A transaction takes one for each write, and one for itself.
    let tickets: usize = match name {
        "MSET" => 10,
        "MULTI" => 3,
        _ => 1,
    };
    // The second owner forwards these too. Each key adds a forward and its reply, and each write an early reply.
    let forwarding = match name {
        "XRANGE" => 2,
        "SET" | "MSET" => 3 * tickets,
        // Its voucher saves the two messages of a round.
        "ZADD" => 1,
        _ => 0,
    };
    [
        ("requests", alone.requests, requests),
        ("messages", alone.messages, messages),
        ("reads", alone.reads, reads),
        ("records", alone.records, records),
        ("allocations", alone.allocations, allocations),
        ("messages_at_second", at_second.messages, messages + forwarding),
        ("messages_of_50", batch.messages, alone.messages * (BATCH * tickets).div_ceil(WRITES_MAX.into())),
        ("allocations_in_50", batch.allocations.div_ceil(BATCH), allocations),
    ]
}

#[test]
fn commands_meet_their_budgets() {
    let (mut cluster, mut misses) = (Cluster::start(), Vec::new());
    for row in BUDGETS.trim().lines().skip(1) {
        let (name, cells) = row.split_once(' ').unwrap();
        let budgets: Vec<usize> = cells.split_whitespace().map(|cell| cell.parse().unwrap()).collect();
        print!("{name:10}");
        for (column, figure, limit) in measure_row(&mut cluster, name, budgets.try_into().unwrap()) {
            print!("  {column} {figure}/{limit}");
            if figure > limit {
                misses.push(format!("{name} has {figure} {column}, and the limit is {limit}"));
            }
        }
        println!();
    }
    assert!(misses.is_empty(), "{}", misses.join("\n"));
}

#[test]
fn a_non_owner_forwards_one_message_per_owner() {
    let mut cluster = Cluster::of(&["n0", "n1", "n2", "n3"]);
    let mut connections = [cluster.connect()];
    // Ten keys of various partitions for each of three first owners, interleaved. Equal owners give equal receipts.
    let (mut groups, mut keys) = (std::collections::BTreeMap::new(), Vec::new());
    for key in (0..2_000).map(|number| format!("k{number}")).filter(|key| cluster.rank(key).is_none()) {
        let owners = cluster.owners(&key);
        let (common, count) = groups.entry(owners[0]).or_insert((owners.clone(), 0_usize));
        if *common == owners && *count < 10 {
            *count += 1;
            keys.push(key);
        }
    }
    assert_eq!((groups.len(), keys.len()), (3, 30));
    let (names, pairs) = (keys.join(" "), words(30, |at| format!("{0} {0}", keys[at])));
    // A forward and its response add two messages to the owner's budget.
    for (command, output, budget) in
        [(format!("MSET {pairs}"), "+OK\r\n".to_string(), 6), (format!("MGET {names}"), encode(&names), 4)]
    {
        for round in 0..=WARM_UP_ROUNDS {
            let (outputs, Counts { requests, messages, .. }) = cluster.exchange(&mut connections, &[encode(&command)]);
            assert_eq!((&outputs[0], requests), (&output, 1));
            assert!(round < WARM_UP_ROUNDS || messages <= 3 * budget, "{messages} messages for {command}");
        }
    }
    let (outputs, counts) = cluster.exchange(&mut connections, &[encode(&format!("DEL {names} absent"))]);
    assert_eq!((outputs[0].as_str(), counts.requests), (":30\r\n", 1));
}

#[test]
fn each_call_keeps_the_order_of_its_keys_and_has_a_receipt() {
    let mut cluster = Cluster::start();
    let mut connections = [cluster.connect(), cluster.connect()];
    cluster.exchange(&mut connections, &[encode(&format!("MSET {}", words(300, |at| format!("k{at} {at}"))))]);
    let mget = encode(&format!("MGET {}", words(300, |at| format!("k{at}"))));
    let (outputs, _) = cluster.exchange(&mut connections, &[mget.clone(), mget]);
    assert_eq!(outputs, vec![encode(&words(300, |at| at.to_string())); 2]);
    let (receipts, _) = cluster.exchange(&mut connections, &[encode("TW.RECEIPT"), encode("TW.RECEIPT")]);
    assert!(receipts.iter().all(|receipt| receipt.contains("n0") && receipt.contains("300")), "{receipts:?}");
}

#[test]
fn a_read_before_a_write_is_repeated_if_the_owner_of_their_bundle_dies() {
    for (commands, writes_arrive, replies) in [
        ("GET @a\nSISMEMBER @a m\nINCR @b", false, ["*3\r\n$1\r\n5\r\n-WRONGTYPE", "\r\n:1\r\n"]),
        // The read must not see the increment that follows it.
        ("GET @a\nINCR @a\nINCR @b", true, ["*3\r\n$1\r\n5\r\n:6", "\r\n:1\r\n"]),
    ] {
        let mut cluster = Cluster::start();
        let tag = (0..100).map(|number| format!("{{{number}}}")).find(|tag| cluster.rank(tag) == Some(1)).unwrap();
        let mut connections = [cluster.connect()];
        cluster.exchange(&mut connections, &[encode(&format!("INCRBY {tag}a 5"))]);
        let input = encode(&format!("MULTI\n{}\nEXEC", commands.replace('@', &tag)));
        let output = cluster.exchange_while_owner_dies(&tag, &input, writes_arrive);
        assert!(output.contains(replies[0]) && output.ends_with(replies[1]), "{output}");
    }
}

#[test]
fn a_job_stays_in_a_list_if_the_owner_dies_while_a_script_takes_it() {
    // A popped job returns to its queue. A move is whole, so its job is in the second list alone.
    for (script, is_moved) in [
        ("local job = redis.call('LPOP', KEYS[1]) redis.call('INCR', KEYS[2]) return job", false),
        ("return redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'RIGHT')", true),
        ("local job = redis.call('LPOP', KEYS[1]) if job then redis.call('SADD', KEYS[2], job) end return job", false),
    ] {
        let mut cluster = Cluster::start();
        let queue = (0..100).map(|number| format!("{{{number}}}")).find(|tag| cluster.rank(tag) == Some(1)).unwrap();
        let eval = array(&["EVAL", script, "2", &queue, &format!("{queue}taken")]);
        // A node sends only a script that it already knows to a lane.
        let preload = format!("{eval}{}", encode(&format!("RPUSH {queue} job next")));
        assert_eq!(cluster.exchange_slowly(&preload), "$-1\r\n:2\r\n");
        let output = cluster.exchange_while_owner_dies(&queue, &eval, true);
        assert!(output.starts_with("-INCOMPLETE"), "{script}: {output}");
        cluster.rest(20_000_000);
        let mut range = |suffix| cluster.exchange_slowly(&encode(&format!("LRANGE {queue}{suffix} 0 -1")));
        if is_moved {
            assert_eq!([range(""), range("taken")], [encode("next"), encode("job")]);
        } else {
            assert_eq!(range(""), encode("job next"), "{script}");
        }
    }
}

#[test]
fn a_long_transaction_on_one_key_takes_a_request_per_batch() {
    let mut cluster = Cluster::start();
    let key = cluster.key_at(0);
    let commands = vec![format!("XADD {key} * kind click"); 500].join("\n");
    cluster.take_counts();
    let output = cluster.exchange_slowly(&encode(&format!("MULTI\n{commands}\nEXEC\nXLEN {key}")));
    assert!(output.ends_with(":500\r\n"), "{output}");
    let requests = cluster.take_counts().requests;
    assert!(requests <= 25, "{requests} requests");
}
