//! Clients of all nodes share sets, hashes, sorted sets and queues, before, during and after a network cut.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::caller::{Caller, Route};
use super::history::{self, Action, Call};
use super::{ALL, DEFAULT, LONGEST, ONE, STRICT, settle, sleep_ms, start, tag_without};
use crate::common::{Cluster, run_test};

/// n1 is the first owner of every key, and n4 owns none.
const CUTS: [&str; 3] = ["n1 n2,n3,n4 --one-way", "n1,n4 n2,n3", "n2,n3,n4 n1 --one-way"];
/// The node and the options of each client of a key.
const CLIENTS: [(u16, &str); 6] = [(1, ONE), (2, STRICT), (3, STRICT), (4, STRICT), (2, DEFAULT), (4, DEFAULT)];
const SHORT_TTL: Duration = Duration::from_millis(300);

/// The commands of a collection, in which `#` stands for an element.
struct Collection {
    name: &'static str,
    add: &'static str,
    remove: &'static str,
    pop: Option<&'static str>,
    read: &'static str,
}

static COLLECTIONS: [Collection; 4] = [
    Collection { name: "set", add: "SADD @ #", remove: "SREM @ #", pop: Some("SPOP @"), read: "SMEMBERS @" },
    Collection { name: "hash", add: "HSET @ # 1", remove: "HDEL @ #", pop: None, read: "HKEYS @" },
    Collection { name: "sorted", add: "ZADD @ 1 #", remove: "ZREM @ #", pop: Some("ZPOPMIN @"), read: "ZRANGE @ 0 -1" },
    Collection { name: "queue", add: "RPUSH @ #", remove: "LREM @ 0 #", pop: Some("LPOP @"), read: "LRANGE @ 0 -1" },
];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Ttl {
    None,
    OutlastsTest,
    /// The client with this index lets the key expire during the cut.
    ShortBy(usize),
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Connected,
    Cut,
    Over,
}

struct SharedKey {
    name: String,
    collection: &'static Collection,
    ttl: Ttl,
    /// Half of the keys get no pops, because a failed one makes the checks inexact.
    has_pops: bool,
}

impl SharedKey {
    async fn call(&self, caller: &mut Caller<'_>, action: Action) -> Call {
        let command = match &action {
            Action::Add(element) => self.collection.add.replace('#', element),
            Action::Remove(element) => self.collection.remove.replace('#', element),
            Action::Pop => self.collection.pop.expect("the collection has a pop").to_owned(),
            Action::Expire(ttl) => format!("PEXPIRE @ {}", ttl.as_millis()),
            Action::Read => self.collection.read.to_owned(),
        };
        let began = Instant::now();
        let reply = caller.send(&command).await;
        Call { action, is_strict: caller.route.options.contains(STRICT), began, ended: Instant::now(), reply }
    }

    /// Creates the key, and runs its clients until the phase is `Over`.
    async fn run(&self, cluster: &Cluster, phase: &Cell<Phase>) -> Vec<Call> {
        let mut caller = Caller::connect(cluster, self.name.clone(), Route::alone(1, STRICT)).await;
        let mut calls = vec![self.call(&mut caller, Action::Add("first".into())).await];
        if self.ttl == Ttl::OutlastsTest {
            caller.insist(caller.route, "EXPIRE @ 3600").await;
        }
        calls.extend(join_all((0..CLIENTS.len()).map(|client| self.run_client(cluster, client, phase))).await.concat());
        calls
    }

    async fn run_client(&self, cluster: &Cluster, client: usize, phase: &Cell<Phase>) -> Vec<Call> {
        let (node, options) = CLIENTS[client];
        let mut caller = Caller::connect(cluster, self.name.clone(), Route::alone(node, options)).await;
        let (mut calls, mut must_expire) = (Vec::new(), self.ttl == Ttl::ShortBy(client));
        // The clients begin at different steps, so that a cut meets every kind of command.
        for step in (client..).take_while(|_| phase.get() != Phase::Over) {
            let element = format!("e{step}c{client}");
            let action = match step % 6 {
                _ if phase.get() == Phase::Cut && std::mem::take(&mut must_expire) => Action::Expire(SHORT_TTL),
                2 if self.has_pops => Action::Pop,
                5 => Action::Read,
                _ => Action::Add(element.clone()),
            };
            let call = self.call(&mut caller, action).await;
            let removes = step % 3 == 1 && matches!(call.action, Action::Add(_)) && call.reply.is_some();
            calls.push(call);
            if removes {
                calls.push(self.call(&mut caller, Action::Remove(element)).await);
            }
            sleep_ms(200 + 20 * client as u64).await;
        }
        calls
    }

    async fn violations(&self, cluster: &Cluster, calls: &[Call]) -> Vec<String> {
        let mut caller = Caller::connect(cluster, self.name.clone(), Route::alone(1, ALL)).await;
        let began = Instant::now();
        let mut merged = caller.insist(caller.route, self.collection.read).await;
        let last =
            Call { action: Action::Read, is_strict: true, began, ended: Instant::now(), reply: Some(merged.clone()) };
        let mut found = history::violations(calls, &last);
        merged.sort();
        for node in 1..=3 {
            let mut copy = caller.insist(Route::alone(node, ONE), self.collection.read).await;
            copy.sort();
            found.extend((copy != merged).then(|| format!("n{node} has {copy:?} instead of {merged:?}")));
        }
        found.into_iter().map(|violation| format!("{}: {violation}", self.name)).collect()
    }
}

#[test]
fn no_write_is_lost_and_no_removed_element_returns_through_a_cut() {
    run_test(LONGEST, async {
        let cluster = start().await;
        let (tag, mut violations) = (tag_without(&cluster, "n4").await, Vec::new());
        for (number, cut) in CUTS.into_iter().enumerate() {
            let mut keys = Vec::new();
            for collection in &COLLECTIONS {
                for (at, ttl) in
                    [Ttl::None, Ttl::OutlastsTest, Ttl::ShortBy(0), Ttl::ShortBy(1)].into_iter().enumerate()
                {
                    keys.push(SharedKey {
                        name: format!("{tag}:cut{number}:{}:{ttl:?}", collection.name),
                        collection,
                        ttl,
                        has_pops: collection.pop.is_some() && (number + at).is_multiple_of(2),
                    });
                }
            }
            let phase = Cell::new(Phase::Connected);
            let operator = async {
                sleep_ms(1_000).await;
                cluster.operate(&format!("faults cut {cut}")).await.expect(0);
                phase.set(Phase::Cut);
                let began = Instant::now();
                sleep_ms(5_000).await;
                let during = began..Instant::now();
                phase.set(Phase::Connected);
                cluster.operate("faults heal").await.expect(0);
                cluster.until_all_see_each_other().await;
                sleep_ms(500).await;
                phase.set(Phase::Over);
                during
            };
            let (during, histories) =
                tokio::join!(operator, join_all(keys.iter().map(|key| key.run(&cluster, &phase))));
            tokio::time::sleep(SHORT_TTL).await;
            settle(&cluster).await;
            let additions = histories.iter().flat_map(|calls| history::additions(calls));
            let acknowledged = additions.filter(|(_, call)| during.contains(&call.began)).count();
            println!("{acknowledged} additions were acknowledged during the cut {cut}");
            assert!(acknowledged >= keys.len(), "too many commands have failed");
            for (key, calls) in keys.iter().zip(&histories) {
                violations.extend(key.violations(&cluster, calls).await);
            }
        }
        assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
    });
}
