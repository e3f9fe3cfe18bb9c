//! A checked load of transactions and scripts, with one Redis client for each kind of unit.
//!
//! Each unit adds the number of its round to a set, and increments a counter. Each round begins at the next node.

use std::sync::Arc;
use std::time::Duration;

use tidewater::Client;

use crate::cluster::{Cluster, NODES};
use crate::common::{Rounds, Workers};
use crate::failover::Failover;

#[derive(Clone, Copy, PartialEq)]
enum Unit {
    /// Each command has an operation ID, so a repeated transaction counts once.
    Transaction,
    /// The commands have no operation IDs, so a repetition may count again.
    PlainTransaction,
    /// The script increments only if the member is new. It is atomic, so a repetition counts once.
    SerialScript,
    /// A repetition of this script may count again.
    Script,
}

/// Each client's unit, set and counter. The test sets policies for the prefixes `serial:` and `levels:`.
const CLIENTS: [(Unit, &str, &str); 10] = [
    (Unit::PlainTransaction, "{group}:set", "{group}:counter"),
    (Unit::PlainTransaction, "{other-group}:set", "{other-group}:counter"),
    (Unit::PlainTransaction, "{first-group}:set", "{second-group}:counter"),
    (Unit::Transaction, "{one-slot}:set", "{one-slot}:counter"),
    (Unit::Transaction, "{first-slot}:set", "{second-slot}:counter"),
    (Unit::Transaction, "serial:{transaction}:set", "serial:{transaction}:counter"),
    (Unit::Transaction, "levels:{transaction}:set", "levels:{transaction}:counter"),
    (Unit::SerialScript, "serial:{script}:set", "serial:{script}:counter"),
    (Unit::Script, "{script}:set", "{script}:counter"),
    (Unit::Script, "levels:{first-slot}:set", "levels:{second-slot}:counter"),
];

impl Unit {
    fn lines(self, set: &str, counter: &str, round: u32) -> Vec<String> {
        let once = |command: String| format!("TW.ID {} -- {command}", Client::new_op_id());
        // The script has no spaces, because they separate the arguments.
        let script = |amount: &str| {
            let source = format!(
                "return(function(new)return{{new,redis.call('INCRBY',KEYS[2],{amount})}}end)\
                 (redis.call('SADD',KEYS[1],ARGV[1]))"
            );
            format!("EVAL {source} 2 {set} {counter} {round}")
        };
        let options = "TW.CONSISTENCY OWNERS yes TIMEOUT 10000".to_owned();
        match self {
            Self::Transaction => {
                let (add, count) = (once(format!("SADD {set} {round}")), once(format!("INCR {counter}")));
                vec![options, "MULTI".into(), add, count, "EXEC".into()]
            }
            Self::PlainTransaction => {
                vec![options, "MULTI".into(), format!("SADD {set} {round}"), format!("INCR {counter}"), "EXEC".into()]
            }
            Self::SerialScript => vec![options, script("new")],
            Self::Script => vec![options, script("1")],
        }
    }
}

#[derive(Default)]
struct Totals {
    units: usize,
    attempts: usize,
}

async fn run(nodes: Failover, (unit, set, counter): (Unit, &str, &str), rounds: Arc<Rounds>) -> Totals {
    let mut totals = Totals::default();
    for round in rounds.numbers() {
        let lines = unit.lines(set, counter, round);
        let (attempts, reply) = nodes.send(&lines, round as usize).await;
        totals = Totals { units: totals.units + 1, attempts: totals.attempts + attempts };
        let numbers: Vec<_> = reply.split(' ').map(str::parse::<usize>).collect();
        let [Ok(0 | 1), Ok(count)] = numbers[..] else { panic!("{lines:?}: {reply}") };
        // The reply to any other increment depends on the coordinator's own copy.
        assert!(!counter.starts_with("serial:") || count == totals.units, "{lines:?}: {reply}");
        rounds.finish(true, Duration::from_millis(200)).await;
    }
    totals
}

/// The running load.
pub struct UnitLoad(Workers<Totals>);

impl UnitLoad {
    pub fn start(cluster: &Cluster) -> Self {
        let mut clients = Workers::default();
        for client in CLIENTS {
            clients.spawn(|rounds| run(Failover::new(cluster), client, rounds));
        }
        Self(clients)
    }

    /// Waits until each client has finished its current round, and then one that began at each node.
    pub async fn until_served(&self) {
        self.0.until_served(1 + NODES.len() as u64).await;
    }

    /// Stops the load, and checks that both writes of every unit took effect, and no more often than the unit allows.
    pub async fn stop_and_check(self, cluster: &Cluster) {
        let totals = self.0.stop().await;
        let mut resp = cluster.resp(1).await;
        resp.expect(&[("TW.CONSISTENCY READ all OWNERS yes TIMEOUT 10000", "OK")]).await;
        for ((unit, set, counter), Totals { units, attempts }) in CLIENTS.into_iter().zip(totals) {
            println!("the client of {set} ran {units} units in {attempts} attempts");
            let members = resp.call(&format!("SMEMBERS {set}")).await;
            let mut members: Vec<usize> = members.split(' ').map(|member| member.parse().expect(set)).collect();
            members.sort_unstable();
            assert_eq!(members, Vec::from_iter(0..units), "{set}");
            let count: usize = resp.call(&format!("GET {counter}")).await.parse().expect(counter);
            let allowed = units..=if matches!(unit, Unit::Script | Unit::PlainTransaction) { attempts } else { units };
            assert!(allowed.contains(&count), "{counter} is {count}, not in {allowed:?}");
        }
    }
}
