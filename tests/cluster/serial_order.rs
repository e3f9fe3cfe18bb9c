//! A healthy cluster answers as one Redis does: the replies to majority writes, and to transactions and scripts in one slot, have
//! one serial order through any nodes.

#[path = "../../src/sim/redis/order/model.rs"]
mod model;

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join, join_all};

use crate::common::{Cluster, Resp, run_test};
use model::{Call, Request, Round, has_serial_order};

const CLIENTS: u16 = 4;
const REQUESTS: usize = 4;
const LARGE_BYTES: usize = 1 << 20;

/// The state that the clients of a test share.
#[derive(Default)]
struct Race {
    clock: Cell<u64>,
    random: Cell<u64>,
    rounds: Cell<usize>,
}

impl Race {
    fn below(&self, count: usize) -> usize {
        self.random.set(self.random.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        (self.random.get() >> 33) as usize % count
    }

    async fn send(&self, resp: &mut Resp, round: &Round, request: Request) -> Call {
        let (lines, began) = (round.lines(&request), self.clock.replace(self.clock.get() + 1));
        resp.send(format!("{}\r\n", lines.join("\r\n")).as_bytes()).await;
        let mut reply = Vec::new();
        for _ in &lines {
            reply = resp.flat_reply().await;
        }
        let reply = reply.iter().map(|item| item.trim_start_matches(['+', '-', ':']).to_owned()).collect();
        Call { request, reply, began, ended: self.clock.replace(self.clock.get() + 1) }
    }

    /// Runs one round with clients of the nodes at these addresses.
    async fn round(&self, addresses: &[String]) {
        let round = Round::new("order:", self.rounds.replace(self.rounds.get() + 1));
        let connect = async || Resp::connect(&addresses[self.below(addresses.len())]).await;
        let client = async |_| {
            let (mut resp, mut calls) = (connect().await, Vec::new());
            for _ in 0..REQUESTS {
                let request = round.draw(&mut |count| self.below(count));
                calls.push(self.send(&mut resp, &round, request).await);
            }
            calls
        };
        let mut calls = Vec::from_iter(join_all((0..CLIENTS).map(client)).await.into_iter().flatten());
        calls.push(self.send(&mut connect().await, &round, round.final_read()).await);
        calls.sort_by_key(|call| call.began);
        let lines = Vec::from_iter(calls.iter().map(|call| format!("{call:?}")));
        assert!(has_serial_order(&calls), "no serial order explains these replies:\n{}", lines.join("\n"));
    }

    /// Runs rounds for as long as `work` takes.
    async fn beside(&self, addresses: &[String], work: impl Future<Output = ()>) {
        let is_done = Cell::new(false);
        let rounds = async {
            while !is_done.get() {
                self.round(addresses).await;
            }
        };
        let work = async {
            work.await;
            is_done.set(true);
        };
        join(rounds, work).await;
    }
}

async fn replies_have_one_serial_order(nodes: u16) {
    let mut cluster = Cluster::make_alone(nodes).await.with("layout", "partitions = 64").started().await;
    let settle = async |cluster: &Cluster| {
        cluster.until_all_see_each_other().await;
        cluster.operate("status --wait in-sync --timeout 90s").await.expect(0);
    };
    settle(&cluster).await;
    let (race, all) = (Race::default(), Vec::from_iter((1..=nodes).map(|number| cluster.node(number).resp.clone())));
    for _ in 0..50 {
        race.round(&all).await;
    }
    let large_values = async {
        for number in 0..4 * nodes {
            let (key, mut resp) = (format!("large:{number}"), cluster.resp(1 + number % nodes).await);
            assert_eq!(resp.ask(&[b"SET", key.as_bytes(), &vec![b'v'; LARGE_BYTES]]).await, "+OK");
        }
    };
    race.beside(&all, large_values).await;
    for number in 1..=nodes {
        let mut others = all.clone();
        others.remove(usize::from(number - 1));
        let restart = async {
            cluster.stop(number).await;
            cluster.restart(number).await;
            settle(&cluster).await;
        };
        race.beside(&others, restart).await;
    }
}

#[test]
fn three_nodes_give_one_serial_order_beside_large_values_and_through_a_rolling_restart() {
    run_test(Duration::from_secs(240), replies_have_one_serial_order(3));
}

#[test]
fn five_nodes_give_one_serial_order_beside_large_values_and_through_a_rolling_restart() {
    run_test(Duration::from_secs(300), replies_have_one_serial_order(5));
}
