//! Checks that a short transaction or script in one slot is whole or absent after any one fault.
//!
//! Each unit has keys of its own, whose content every owner holds. The model gives their states without and with the unit. The keys
//! must be in one of these states while the failing node is away, and after convergence. No exemption applies, except that the driver
//! puts popped elements back if it could not deliver them.

use std::time::Duration;

use super::model::{Keys, NULL, Outcome, Request, Round};
use super::probe::{Expectation, Probe, STRICT, effect_of, fill, read_content};
use crate::host::runtime::sleep;
use crate::sim::plan::tail::SETUP_US;
use crate::sim::redis::client::Effect;
use crate::sim::redis::timed::sleep_until;

pub(super) const PROBES: usize = 40;
/// The pauses before the reads during the outage. The unit's last messages arrive within the first.
const PAUSES_MS: [u64; 2] = [200, 600];

pub(super) async fn run(mut probe: Probe) {
    let (outage, node, content) = (probe.outage, probe.any_node(), fill(&probe.round));
    sleep_until(SETUP_US + probe.client.random.below(1_000_000)).await;
    if effect_of(&probe.send(node, "WRITE all OWNERS yes", &content).await) != Effect::Applied {
        return;
    }
    let unit = draw_unit(&mut probe);
    let at_us = match probe.client.random.below(8) {
        0 => probe.client.random.between(outage.from_us, outage.until_us),
        1 => outage.until_us + probe.client.random.skewed(200_000),
        _ => outage.from_us - probe.client.random.skewed(probe.flight_us),
    };
    sleep_until(at_us).await;
    let options = probe.options;
    let reply = probe.send(node, options, &unit).await;
    let effect = effect_of(&reply);
    probe.cover(if effect == Effect::Unknown { "sim_units_unknown" } else { "sim_units_decided" });
    let states = whole_states(Keys::default().outcomes(&content).remove(0).keys, &unit, effect);
    let finding = format!("{unit:?} at n{node} got {reply:?}, and is not whole or absent accordingly");
    let read = read_content(&probe.round);
    let during = expectation(&probe.round, &states, &read, format!("{finding} during the outage"));
    probe.expect_finally(expectation(&probe.round, &states, &probe.round.final_read(), finding));
    for pause_ms in PAUSES_MS {
        sleep(Duration::from_millis(pause_ms)).await;
        if !outage.removes_node() || !probe.is_before_return() {
            return;
        }
        let reader = probe.other_node();
        let reply = probe.send(reader, STRICT, &read).await;
        if effect_of(&reply) == Effect::Applied && probe.is_before_return() {
            probe.cover("sim_units_read_in_outage");
            probe.expect_now(&during, reply);
        }
    }
}

/// Draws a request that has several commands or keys.
fn draw_unit(probe: &mut Probe) -> Request {
    loop {
        let request = probe.draw();
        if request.commands.len() > 1 || probe.round.keys.iter().all(|key| request.commands[0].contains(key.as_str())) {
            return request;
        }
    }
}

fn expectation(round: &Round, states: &[Keys], read: &Request, finding: String) -> Expectation {
    let outcomes = states.iter().flat_map(|keys| keys.outcomes(read));
    Expectation { lines: round.lines(read), allowed: outcomes.map(|it| it.replies.concat()).collect(), finding }
}

/// Returns the states in which `unit` may leave the keys.
fn whole_states(before: Keys, unit: &Request, effect: Effect) -> Vec<Keys> {
    let outcomes = before.outcomes(unit).into_iter();
    match effect {
        Effect::NotApplied => vec![before],
        Effect::Applied => outcomes.map(|outcome| outcome.keys).collect(),
        Effect::Unknown => outcomes.flat_map(|outcome| with_elements_put_back(unit, outcome)).chain([before]).collect(),
    }
}

/// Returns the state of `outcome`, and the states in which some of the popped elements have returned, the last one first.
fn with_elements_put_back(unit: &Request, Outcome { keys, replies }: Outcome) -> Vec<Keys> {
    let mut states = vec![keys];
    for (command, reply) in unit.commands.iter().zip(&replies).rev() {
        let undo = match (command.split_once(' '), &reply[..]) {
            (_, [element]) if element == NULL => continue,
            (Some(("LPOP", key)), [element]) => format!("LPUSH {key} {element}"),
            (Some(("RPOP", key)), [element]) => format!("RPUSH {key} {element}"),
            (Some(("SPOP", key)), [member]) => format!("SADD {key} {member}"),
            (Some(("ZPOPMIN", key)), [member, score]) => format!("ZADD {key} {score} {member}"),
            _ => continue,
        };
        let undo = Request { form: unit.form, commands: vec![undo] };
        let undone = Vec::from_iter(states.iter().flat_map(|keys| keys.outcomes(&undo)).map(|outcome| outcome.keys));
        states.extend(undone);
    }
    states
}

#[cfg(test)]
mod tests {
    use super::super::model::Form;
    use super::*;

    fn script(commands: &[&str]) -> Request {
        Request { form: Form::Script, commands: commands.iter().map(|command| command.to_string()).collect() }
    }

    /// Returns true if `unit` may leave the list `a`, which was `1 2`, and the list `b` with this content.
    fn allows(unit: &[&str], effect: Effect, content: [&str; 2]) -> bool {
        let before = Keys::default().outcomes(&script(&["RPUSH a 1 2"])).remove(0).keys;
        let (states, read) = (whole_states(before, &script(unit), effect), script(&["LRANGE a 0 -1", "LRANGE b 0 -1"]));
        states
            .iter()
            .flat_map(|keys| keys.outcomes(&read))
            .any(|it| it.replies.iter().map(|list| list.join(" ")).eq(content))
    }

    #[test]
    fn a_moved_element_is_in_exactly_one_list() {
        let allows = |effect, content| allows(&["RPOPLPUSH a b"], effect, content);
        assert!(allows(Effect::Unknown, ["1 2", ""]) && allows(Effect::Unknown, ["1", "2"]));
        assert!(!allows(Effect::Unknown, ["1 2", "2"]) && !allows(Effect::Unknown, ["1", ""]));
        assert!(!allows(Effect::Applied, ["1 2", ""]) && !allows(Effect::NotApplied, ["1", "2"]));
    }

    #[test]
    fn only_an_undelivered_element_is_put_back() {
        let allows = |effect, content| allows(&["LPOP a", "RPUSH b 3"], effect, content);
        assert!(allows(Effect::Unknown, ["1 2", "3"]) && !allows(Effect::Applied, ["1 2", "3"]));
        assert!(!allows(Effect::Unknown, ["2", ""]));
    }
}
