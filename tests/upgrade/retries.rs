//! Writes under `TW.ID` that the old release answers, and that a client repeats after the upgrade.

use tidewater::Client;

use crate::cluster::{Cluster, NODES, Release};

const OPTIONS: (&str, &str) = ("TW.CONSISTENCY OWNERS yes TIMEOUT 10000", "OK");

/// Commands with their replies.
type Steps = &'static [(&'static str, &'static str)];

struct Script {
    before: Steps,
    retried: Steps,
    /// Later writes to the same keys, after which only a stored reply can equal the first one.
    after: Steps,
    /// The reads that show that each write took effect once.
    reads: Steps,
}

/// This release remembers an increment's ID, but stores no reply. A retry may therefore report an unknown outcome.
const OLDEST: Script = Script {
    before: &[("INCRBY retried:counter 5", "5")],
    retried: &[("INCRBY retried:counter 7", "12"), ("HINCRBY retried:hash count 3", "3")],
    after: &[],
    reads: &[("GET retried:counter", "12"), ("HGET retried:hash count", "3")],
};

/// The prefix `serial:` has a serial policy.
const LATEST: Script = Script {
    before: &[
        ("RPUSH retried:list a b c", "3"),
        ("ZADD retried:sorted 1 a 2 b", "2"),
        ("RPUSH serial:retried:list a b c", "3"),
        ("SADD retried:from moved stays", "2"),
        ("XADD retried:queue 1-0 item a", "1-0"),
        ("XGROUP CREATE retried:queue workers 0", "OK"),
    ],
    retried: &[
        ("LPOP retried:list", "a"),
        ("ZPOPMIN retried:sorted", "a 1"),
        ("INCRBY retried:counter 7", "7"),
        ("XADD retried:stream 1-* item a", "1-0"),
        ("INCRBY serial:retried:counter 9", "9"),
        ("LPOP serial:retried:list", "a"),
        ("SET serial:retried:lock holder NX", "OK"),
        ("PFADD retried:sketch a", "1"),
        ("XADD retried:capped MAXLEN ~ 5 1-* item a", "1-0"),
        ("XGROUP CREATECONSUMER retried:queue workers first", "1"),
        // The retries of these commands take another branch, which only the fingerprints of the stored replies correct.
        ("SMOVE retried:from retried:to moved", "1"),
        ("SMOVE retried:from retried:elsewhere late", "0"),
        ("COPY retried:list retried:copy", "1"),
    ],
    after: &[
        ("SADD retried:from late", "1"),
        ("INCR retried:counter", "8"),
        ("INCR serial:retried:counter", "10"),
        ("DEL serial:retried:lock", "1"),
    ],
    reads: &[
        ("LRANGE retried:list 0 -1", "b c"),
        ("ZRANGE retried:sorted 0 -1", "b"),
        ("GET retried:counter", "8"),
        ("XLEN retried:stream", "1"),
        ("GET serial:retried:counter", "10"),
        ("LRANGE serial:retried:list 0 -1", "b c"),
        ("EXISTS serial:retried:lock", "0"),
        ("XLEN retried:capped", "1"),
        ("SMISMEMBER retried:from moved stays late", "0 1 1"),
        ("SMEMBERS retried:to", "moved"),
        ("EXISTS retried:elsewhere", "0"),
        ("LRANGE retried:copy 0 -1", "b c"),
    ],
};

pub struct Retries {
    /// Each write with its operation ID, and its first reply.
    writes: Vec<(String, &'static str)>,
    reads: Steps,
}

impl Retries {
    pub async fn send_first_attempts(cluster: &Cluster) -> Self {
        let Script { before, retried, after, reads } = match cluster.release {
            Release::Oldest => OLDEST,
            Release::Latest => LATEST,
        };
        let with_id = |&(command, reply)| (format!("TW.ID {} -- {command}", Client::new_op_id()), reply);
        let retries = Self { writes: retried.iter().map(with_id).collect(), reads };
        let mut resp = cluster.resp(1).await;
        resp.expect(&[OPTIONS]).await;
        resp.expect(before).await;
        resp.expect(&retries.steps()).await;
        resp.expect(after).await;
        retries
    }

    /// Repeats each write at every node, and requires no second effect, and the first reply if the release has stored it.
    pub async fn check(&self, cluster: &Cluster) {
        for node in NODES {
            let mut resp = cluster.resp(node).await;
            resp.expect(&[OPTIONS]).await;
            for (line, first) in self.steps() {
                let reply = resp.call(line).await;
                let was_never_stored = cluster.release == Release::Oldest && reply == "TIMEOUT";
                assert!(reply == first || was_never_stored, "`{line}` at n{node}: {reply} instead of {first}");
            }
            resp.expect(self.reads).await;
        }
    }

    fn steps(&self) -> Vec<(&str, &str)> {
        self.writes.iter().map(|(line, reply)| (line.as_str(), *reply)).collect()
    }
}
