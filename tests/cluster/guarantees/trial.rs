//! Runs many cases through one network fault, first with all members up and then with n4 down.
//!
//! Each case runs alone, in a transaction and in a script, on a key of its own. n1 is the first owner of every key, and n2 is an
//! owner too.

use futures_util::future::join_all;

use super::caller::{Caller, Form, Route};
use super::{ALL, DEFAULT, ONE, STRICT, settle, sleep_ms, tag_without};
use crate::common::Cluster;

pub trait Case {
    /// Returns the commands that every owner applies before the fault.
    fn setup(&self) -> Vec<&'static str>;

    /// Runs during the fault. Returns `None` if a failed command leaves the key's final state unknown.
    async fn run(&self, caller: &mut Caller<'_>) -> Option<Expectation>;
}

type Predicate = dyn Fn(&[String]) -> bool;

/// A read, and the condition that its reply must meet after the fault.
pub struct Expectation {
    read: &'static str,
    holds: Box<Predicate>,
}

impl Expectation {
    pub fn new(read: &'static str, holds: impl Fn(&[String]) -> bool + 'static) -> Self {
        Self { read, holds: Box::new(holds) }
    }

    pub fn absent() -> Self {
        Self::new("EXISTS @", |reply| reply == [":0"])
    }
}

struct Outcome {
    key: String,
    log: Vec<String>,
    expectation: Expectation,
}

/// Runs `cases` during `fault`, a subcommand of `tidewater faults` in which `REST` stands for the running nodes after n2.
pub async fn run(mut cluster: Cluster, fault: &str, cases: &[impl Case]) {
    let (without_n4, with_n4) = (tag_without(&cluster, "n4").await, tag_without(&cluster, "n3").await);
    let mut violations = Vec::new();
    for is_down in [false, true] {
        // The second client asks a node that owns no copy, or needs a fallback node because an owner is down.
        let second =
            if is_down { (&with_n4, Route::alone(2, DEFAULT)) } else { (&without_n4, Route::alone(4, STRICT)) };
        let (sites, mut runs) = ([(&without_n4, Route::alone(2, STRICT)), second], Vec::new());
        for (number, case) in cases.iter().enumerate() {
            for (at, form) in [Form::Alone, Form::Alone, Form::Transaction, Form::Script].into_iter().enumerate() {
                let (tag, route) = sites[(number + at) % 2];
                runs.push((case, format!("case:{tag}:{is_down}:{number}:{at}"), Route { form, ..route }));
            }
        }
        for group in runs.chunks(32) {
            join_all(group.iter().map(|(case, key, _)| set_up(&cluster, key, case.setup()))).await;
        }
        settle(&cluster).await;
        if is_down {
            cluster.stop(4).await;
            cluster.until_connected(&[1, 2, 3]).await;
        }

        let mut callers = Vec::new();
        for (_, key, route) in &runs {
            callers.push(Caller::connect(&cluster, key.clone(), *route).await);
        }
        inject(&cluster, &fault.replace("REST", if is_down { "n3" } else { "n3,n4" }), &without_n4).await;
        let expectations = join_all(runs.iter().zip(&mut callers).map(|((case, ..), caller)| case.run(caller))).await;
        let outcomes: Vec<Outcome> = (callers.into_iter().zip(expectations))
            .filter_map(|(Caller { key, log, .. }, expectation)| Some(Outcome { key, log, expectation: expectation? }))
            .collect();
        println!("{} of {} keys have a known outcome", outcomes.len(), runs.len());
        assert!(outcomes.len() * 4 >= runs.len(), "too many commands have failed");

        if is_down {
            cluster.restart(4).await;
        }
        cluster.operate("faults heal").await.expect(0);
        settle(&cluster).await;
        for group in outcomes.chunks(32) {
            violations
                .extend(join_all(group.iter().map(|outcome| violation(&cluster, outcome))).await.into_iter().flatten());
        }
    }
    assert!(violations.is_empty(), "{} keys are wrong:\n{}", violations.len(), violations.join("\n"));
}

async fn set_up(cluster: &Cluster, key: &str, commands: Vec<&str>) {
    let mut caller = Caller::connect(cluster, key.to_owned(), Route::alone(1, ALL)).await;
    for command in commands {
        assert!(caller.send(command).await.is_some(), "{key}: {:#?}", caller.log);
    }
}

/// Injects a fault while n1 writes to the partition of `tag`. A first owner that has just written runs a forwarded command
/// without asking another owner first, so it runs the command even if its own packets are lost.
async fn inject(cluster: &Cluster, fault: &str, tag: &str) {
    let mut caller = Caller::connect(cluster, format!("busy:{tag}"), Route::alone(2, STRICT)).await;
    let write = async {
        loop {
            caller.send("RPUSH @ line").await;
            sleep_ms(5).await;
        }
    };
    let command = async {
        sleep_ms(200).await;
        cluster.operate(&format!("faults {fault}")).await.expect(0);
    };
    tokio::select! {
        () = write => {}
        () = command => {}
    }
}

/// Reads the merged key and then each node's copy, and describes the first reply that is wrong.
async fn violation(cluster: &Cluster, Outcome { key, log, expectation }: &Outcome) -> Option<String> {
    let mut caller = Caller::connect(cluster, key.clone(), Route::alone(1, ALL)).await;
    for route in [caller.route].into_iter().chain((1..=4).map(|node| Route::alone(node, ONE))) {
        if !(expectation.holds)(&caller.insist(route, expectation.read).await) {
            return Some(format!("{key}: {}; after the fault: {}", log.join("; "), caller.log.join("; ")));
        }
    }
    None
}
