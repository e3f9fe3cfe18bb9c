//! The commands that take elements from the first of several keys, move an element, or wait for one.
//!
//! A handler plans one attempt, which is the whole command in a transaction or script. Elsewhere `blocking` waits.

use std::time::Duration;

use bytes::Bytes;

use super::prelude::*;
use super::sorted_sets::{Listing, double};
use crate::api::resp::pop::{Pop, Side, Take, is_empty};
use crate::data::list::{self, End, ListOp};
use crate::data::op::{Key, Reply};
use crate::data::sorted;
use crate::node::injected_bugs::InjectedBug;

const WAITS: Flags = WRITE | BLOCKING;
const MOVES: Flags = WRITE | DENYOOM | ISOLATED;
const SORTED: &str = "sorted-set";

pub(super) const COMMANDS: &[Command] = &[
    plain(
        "lmpop",
        -4,
        WRITE | POPS | MOVABLE,
        "list",
        "Remove and return elements of the first list that has any",
        take,
    ),
    plain("zmpop", -4, WRITE | POPS | MOVABLE, SORTED, "Remove and return members of the first set that has any", take),
    plain("blmpop", -5, WAITS | MOVABLE, "list", "Wait for elements, and pop them", take),
    plain("bzmpop", -5, WAITS | MOVABLE, SORTED, "Wait for members, and pop them", take),
    keys_to(-2, plain("blpop", -3, WAITS, "list", "Wait for an element, and pop the first", take)),
    keys_to(-2, plain("brpop", -3, WAITS, "list", "Wait for an element, and pop the last", take)),
    keys_to(-2, plain("bzpopmin", -3, WAITS | FAST, SORTED, "Wait for a member, and pop the lowest", take)),
    keys_to(-2, plain("bzpopmax", -3, WAITS | FAST, SORTED, "Wait for a member, and pop the highest", take)),
    keys_to(2, plain("lmove", 5, MOVES, "list", "Move an element to another list", take)),
    keys_to(2, plain("rpoplpush", 3, MOVES, "list", "Move the last element to the head of another list", take)),
    keys_to(2, plain("blmove", 6, MOVES | BLOCKING, "list", "Wait for an element, and move it", take)),
    keys_to(2, plain("brpoplpush", 4, MOVES | BLOCKING, "list", "Wait for an element, and move the last", take)),
];

pub(super) const TASKS: &[task::Entry] =
    &[(&["blmpop", "bzmpop", "blpop", "brpop", "bzpopmin", "bzpopmax", "blmove", "brpoplpush"], |call, plan| {
        Ok(Task::Blocking(Box::new(task::Awaited::Elements(Take::parse(call.name, call.arguments)?)), plan))
    })];

const fn keys_to(last: i64, command: Command) -> Command {
    Command { keys: (1, last, 1), ..command }
}

impl Pop {
    /// Returns the reply of a command that has tried several keys.
    pub(in crate::api::resp) fn frame(self, key: Bytes, popped: Reply) -> Frame {
        if is_empty(&popped) {
            return Frame::NullArray;
        }
        let mut reply = vec![Frame::Bulk(key)];
        match (self.side, self.count, sorted::members_of(&popped)) {
            (Side::List(_), None, _) => reply.push(shape::first(popped)),
            (Side::List(_), Some(_), _) => reply.push(shape::array(popped)),
            (_, None, Some(members)) => {
                reply.extend(members.into_iter().flat_map(|(member, score)| [Frame::Bulk(member), double(score)]));
            }
            (_, Some(_), Some(members)) => reply.push(Listing::Pairs.frame(members)),
            (_, _, None) => return unexpected(&popped),
        }
        Frame::Array(reply)
    }
}

impl Take {
    /// Parses a call of the command `name`, which has the right number of `arguments`.
    fn parse(name: &str, arguments: &[Bytes]) -> Result<Self, Refusal> {
        let (name, rest, timeout) = match (name.strip_prefix('b'), &arguments[1..]) {
            (Some(name @ ("lmpop" | "zmpop")), [timeout, rest @ ..]) | (Some(name), [rest @ .., timeout]) => {
                (name, rest, Some(timeout))
            }
            (_, rest) => (name, rest, None),
        };
        let one = |side| Pop { side, count: None };
        let ((sources, pop), destination) = match name {
            "lmpop" | "zmpop" => (counted(name, rest)?, None),
            "lmove" => ((&rest[..1], one(Side::List(end(&rest[2])?))), Some((rest[1].clone(), end(&rest[3])?))),
            "rpoplpush" => ((&rest[..1], one(Side::List(End::Right))), Some((rest[1].clone(), End::Left))),
            "lpop" => ((rest, one(Side::List(End::Left))), None),
            "rpop" => ((rest, one(Side::List(End::Right))), None),
            _ => ((rest, one(Side::Sorted { highest: name == "zpopmax" })), None),
        };
        let timeout = timeout.map(|timeout| seconds(timeout)).transpose()?.filter(|timeout| !timeout.is_zero());
        Ok(Self { sources: sources.to_vec(), pop, destination, timeout })
    }
}

fn end(argument: &[u8]) -> Result<End, Refusal> {
    match word(argument).as_str() {
        "LEFT" => Ok(End::Left),
        "RIGHT" => Ok(End::Right),
        _ => Err(SYNTAX.into()),
    }
}

fn seconds(argument: &[u8]) -> Result<Duration, Refusal> {
    let ms = (sorted::parse_score(argument).ok_or("ERR timeout is not a float or out of range")? * 1_000.0).ceil();
    if ms < 0.0 {
        return Err("ERR timeout is negative".into());
    }
    if ms < i64::MAX as f64 { Ok(Duration::from_millis(ms as u64)) } else { Err("ERR timeout is out of range".into()) }
}

fn positive(argument: &[u8], refusal: &'static str) -> Result<u64, Refusal> {
    u64::try_from(integer_or(argument, refusal)?).ok().filter(|number| *number > 0).ok_or(Refusal::Borrowed(refusal))
}

/// Parses `numkeys key... side [COUNT count]`.
fn counted<'a>(name: &str, arguments: &'a [Bytes]) -> Result<(&'a [Bytes], Pop), Refusal> {
    let keys = positive(&arguments[0], "ERR numkeys should be greater than 0")?;
    let Some((keys, [side, options @ ..])) = arguments[1..].split_at_checked(keys as usize) else {
        return Err(SYNTAX.into());
    };
    let side = match name {
        "lmpop" => Side::List(end(side)?),
        _ if is(side, "MIN") || is(side, "MAX") => Side::Sorted { highest: is(side, "MAX") },
        _ => return Err(SYNTAX.into()),
    };
    let (count, surplus) = match options {
        [option, count, rest @ ..] if is(option, "COUNT") => {
            (positive(count, "ERR count should be greater than 0")?, rest)
        }
        rest => (1, rest),
    };
    if surplus.is_empty() { Ok((keys, Pop { side, count: Some(count) })) } else { Err(SYNTAX.into()) }
}

fn take(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let Take { mut sources, pop, destination, .. } = Take::parse(call.name, call.arguments)?;
    if call.is_named && (destination.is_some() || call.name.starts_with('b')) {
        let name = call.name.to_ascii_uppercase();
        return Err(format!("ERR TW.ID cannot cover {name}, because a retry could find another element").into());
    }
    Ok(match destination {
        Some(destination) => move_element(sources.remove(0), pop, destination, call.facts.injected_bug()),
        None => pop_first(sources[1..].to_vec(), sources.into_iter(), pop),
    })
}

/// Plans `pop` on one key after another until a key yields elements. The first step declares the `later` keys.
fn pop_first(later: Vec<Bytes>, mut keys: std::vec::IntoIter<Bytes>, pop: Pop) -> Plan {
    let Some(key) = keys.next() else { return Plan::Now(Frame::NullArray) };
    if keys.len() == 0 {
        return Plan::one_with(&key.clone(), pop.op(), move |reply| pop.frame(key, reply));
    }
    Plan::with_results(vec![(Key::new(key.clone()), pop.op())], later, move |mut results| match results.remove(0) {
        Ok(reply) if is_empty(&reply) => pop_first(Vec::new(), keys, pop),
        Ok(reply) => Plan::Now(pop.frame(key, reply)),
        Err(error) => Plan::Now(error::frame(&error)),
    })
}

/// Plans a move. It pushes before it removes, so that a failure in between leaves the element in both lists.
fn move_element(source: Bytes, pop: Pop, (destination, end): (Bytes, End), bug: InjectedBug) -> Plan {
    let written = vec![source.clone(), destination.clone()];
    Plan::with_results(vec![(Key::new(source.clone()), pop.probe())], written, move |mut results| {
        let element = match results.remove(0) {
            Ok(page) => list::page_of(&page).and_then(|(mut elements, _)| elements.pop()),
            Err(error) => return Plan::Now(error::frame(&error)),
        };
        let Some(list::Element { id, value }) = element else { return Plan::Now(Frame::Null) };
        let push = ListOp::Push { end, values: vec![value.clone()], if_exists: false };
        let mut steps = [(destination, push), (source, ListOp::RemoveId { id })];
        steps.rotate_left(usize::from(bug == InjectedBug::MoveRemovesFirst));
        let [(first_key, first), (second_key, second)] = steps;
        Plan::then(&first_key, first.into(), move |_| {
            Plan::one_with(&second_key, second.into(), move |_| Frame::Bulk(value))
        })
    })
}
