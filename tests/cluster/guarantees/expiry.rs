//! A key expires on one side of a network partition, and the other side writes to it afterwards.

use super::caller::{Caller, Route};
use super::trial::{self, Case, Expectation};
use super::types::{TYPES, Type};
use super::{LONGEST, ONE, sleep_ms, start};
use crate::common::run_test;

#[derive(Clone, Copy, PartialEq)]
enum Expiry {
    /// n1 lets a key expire that all owners have. The majority writes after this many milliseconds.
    InMinority(u64),
    /// The majority creates a key that expires. n1 has never seen that key, and creates it too.
    InMajority,
}

struct LaterWrite {
    of: &'static Type,
    command: &'static str,
    expiry: Expiry,
}

impl Case for LaterWrite {
    fn setup(&self) -> Vec<&'static str> {
        if self.expiry == Expiry::InMajority { Vec::new() } else { vec![self.of.create] }
    }

    async fn run(&self, caller: &mut Caller<'_>) -> Option<Expectation> {
        let (majority, minority) = (caller.route, Route { node: 1, options: ONE, ..caller.route });
        let (expirer, writer, pause_ms) = match self.expiry {
            Expiry::InMinority(pause_ms) => (minority, majority, pause_ms),
            Expiry::InMajority => {
                caller.send_by(Route::alone(majority.node, majority.options), self.of.create).await?;
                (majority, minority, 0)
            }
        };
        // An expiry that passes while its command is queued would act as a deletion.
        caller.send_by(expirer, "PEXPIRE @ 300").await?;
        sleep_ms(320 + pause_ms).await;
        caller.send_by(writer, self.command).await?;
        let of = self.of;
        Some(Expectation::new(of.read, move |reply| {
            of.count_fresh(reply) == 1 && reply.iter().all(|item| item != "old")
        }))
    }
}

#[test]
fn an_expiry_removes_only_the_writes_before_it() {
    let mut cases = Vec::new();
    // The majority writes both before and after it has noticed the cut.
    for expiry in [Expiry::InMinority(0), Expiry::InMinority(4_000), Expiry::InMajority] {
        for of in &TYPES {
            cases.extend(of.writes_to(expiry != Expiry::InMajority).map(|command| LaterWrite { of, command, expiry }));
        }
    }
    run_test(LONGEST, async { trial::run(start().await, "cut n1 n2,REST", &cases).await });
}
