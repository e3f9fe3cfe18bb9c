//! A command finds nothing to change, because a slow link still carries an earlier write.

use super::caller::{Caller, Route};
use super::trial::{self, Case, Expectation};
use super::types::TYPES;
use super::{DEFAULT, LONGEST, ONE, STRICT, sleep_ms, start};
use crate::common::run_test;

struct Invalidation {
    fill: &'static str,
    removal: &'static str,
    options: &'static str,
    has_older_value: bool,
}

impl Case for Invalidation {
    fn setup(&self) -> Vec<&'static str> {
        if self.has_older_value { vec!["SET @ old"] } else { Vec::new() }
    }

    async fn run(&self, caller: &mut Caller<'_>) -> Option<Expectation> {
        caller.send_by(Route::alone(1, DEFAULT), self.fill).await?;
        // Timestamps of two nodes within one millisecond can have either order.
        sleep_ms(2).await;
        let reply = caller.send_by(Route { options: self.options, ..caller.route }, self.removal).await?;
        // A `GETDEL` that returns no value has taken none.
        (reply != ["(nil)"]).then(Expectation::absent)
    }
}

#[test]
fn a_later_deletion_of_a_string_wins_under_the_policy_of_a_cache() {
    let mut cases = Vec::new();
    for fill in ["SET @ fresh", "SET @ fresh EX 3600", "SET @ fresh NX", "APPEND @ fresh"] {
        for (removal, options) in
            [("DEL @", DEFAULT), ("UNLINK @", DEFAULT), ("GETDEL @", DEFAULT), ("DEL @", "READ quorum WRITE quorum")]
        {
            cases.extend([false, true].map(|has_older_value| Invalidation { fill, removal, options, has_older_value }));
        }
    }
    run_test(LONGEST, async {
        let cluster = start().await;
        cluster.operate("policy add --prefix case: --read one --write one").await.expect(0);
        trial::run(cluster, "delay n1 n2,REST 300ms --one-way", &cases).await;
    });
}

/// A command that has no further effect when the client repeats it at a higher level.
struct Repetition {
    setup: Vec<&'static str>,
    command: &'static str,
    read: &'static str,
}

impl Case for Repetition {
    fn setup(&self) -> Vec<&'static str> {
        self.setup.clone()
    }

    async fn run(&self, caller: &mut Caller<'_>) -> Option<Expectation> {
        // Either level needs n2, because a route is sloppy only if the third owner is down.
        let options = if caller.route.options == STRICT { "WRITE all OWNERS yes" } else { "READ one OWNERS yes" };
        caller.send_by(Route::alone(1, ONE), self.command).await?;
        caller.send_by(Route { node: 1, options, ..caller.route }, self.command).await?;
        let at_once = caller.send_by(Route::alone(2, "READ one OWNERS yes"), self.read).await?;
        Some(Expectation::new(self.read, move |at_last| at_last == at_once))
    }
}

#[test]
fn a_command_that_finds_its_work_done_still_meets_its_write_level() {
    let mut cases = Vec::new();
    for of in &TYPES {
        let case = |command, read| Repetition { setup: vec![of.create, of.writes[0]], command, read };
        let partial = of.removals.iter().copied().filter(|removal| *removal != "UNLINK @");
        cases.extend(partial.map(|removal| case(removal, of.read)));
        cases.push(case("DEL @", "EXISTS @"));
    }
    for (setup, command, read) in [
        (None, "SET @ fresh NX", "GET @"),
        (None, "SADD @ fresh", "SMEMBERS @"),
        (None, "HSETNX @ fresh 1", "HKEYS @"),
        (None, "ZADD @ NX 1 fresh", "ZSCORE @ fresh"),
        (None, "PFADD @ fresh", "PFCOUNT @"),
        (Some("ZADD @ 1 old"), "ZADD @ GT 2 old", "ZSCORE @ old"),
        (Some("SET @ old EX 3600"), "PERSIST @", "EXPIRETIME @"),
        (Some("SADD @ old"), "EXPIRE @ 3600 NX", "EXPIRETIME @"),
    ] {
        cases.push(Repetition { setup: Vec::from_iter(setup), command, read });
    }
    run_test(LONGEST, async { trial::run(start().await, "delay n1,REST n2 400ms --one-way", &cases).await });
}
