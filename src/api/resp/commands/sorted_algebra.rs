//! Unions, intersections and differences of sorted sets, and `ZRANGESTORE`.
//!
//! The keys may have different owners, so the node that received the command reads each input whole and combines them.
//! Every page counts against the command's memory budget, which fails the command before its first write.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;

use super::prelude::*;
use super::sorted_sets::{Listing, range_selection};
use super::steps::{Batches, check_no_op_id, steps};
use crate::api::resp::plan::Part;
use crate::data::failure::Invalid;
use crate::data::op::{DeadlineCondition, Key, Op, Reply, RequestError};
use crate::data::sorted::{self, MEMBER_BYTES_MAX, Position, Scored, SortedOp};
use crate::wire::message::PAGE_PLACES;

const GROUP: &str = "sorted-set";
const STORE: Flags = WRITE | DENYOOM | ISOLATED;

pub(super) const COMMANDS: &[Command] = &[
    plain("zunion", -3, READ | MOVABLE, GROUP, "Members of any of the sets", combine),
    plain("zinter", -3, READ | MOVABLE, GROUP, "Members of all of the sets", combine),
    plain("zdiff", -3, READ | MOVABLE, GROUP, "Members of the first set that are in no other", combine),
    plain("zintercard", -3, READ | MOVABLE, GROUP, "Count the intersection of sets", combine),
    keyed("zunionstore", -4, STORE | MOVABLE, GROUP, "Store the union of sets", store),
    keyed("zinterstore", -4, STORE | MOVABLE, GROUP, "Store the intersection of sets", store),
    keyed("zdiffstore", -4, STORE | MOVABLE, GROUP, "Store the difference of sets", store),
    Command { keys: (1, 2, 1), ..keyed("zrangestore", -5, STORE, GROUP, "Store a range of members", zrangestore) },
];

type Scores = HashMap<Bytes, f64>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Union,
    Intersection,
    Difference,
}

/// The operator of a command, and the options that follow its keys.
struct Query {
    operator: Operator,
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    /// The `LIMIT` of `ZINTERCARD`, or 0 for none.
    limit: u64,
}

impl Query {
    fn parse(name: &str, keys: usize, mut options: &[Bytes]) -> Result<Self, Refusal> {
        const BAD_LIMIT: &str = "ERR LIMIT can't be negative";
        let operator = match name {
            "zunion" | "zunionstore" => Operator::Union,
            "zdiff" | "zdiffstore" => Operator::Difference,
            _ => Operator::Intersection,
        };
        let counts = name == "zintercard";
        let combines_scores = !counts && operator != Operator::Difference;
        let mut query = Self { operator, weights: vec![1.0; keys], aggregate: sum, with_scores: false, limit: 0 };
        while let [option, operands @ ..] = options {
            options = match (word(option).as_str(), operands) {
                ("WEIGHTS", _) if combines_scores => {
                    let (weights, rest) = operands.split_at_checked(keys).ok_or(SYNTAX)?;
                    let weights: Option<_> = weights.iter().map(|weight| sorted::parse_score(weight)).collect();
                    query.weights = weights.ok_or("ERR weight value is not a float")?;
                    rest
                }
                ("AGGREGATE", [function, rest @ ..]) if combines_scores => {
                    query.aggregate = match word(function).as_str() {
                        "SUM" => sum,
                        "MIN" => lower,
                        "MAX" => higher,
                        _ => return Err(SYNTAX.into()),
                    };
                    rest
                }
                ("WITHSCORES", _) if !counts && !name.ends_with("store") => {
                    query.with_scores = true;
                    operands
                }
                ("LIMIT", [limit, rest @ ..]) if counts => {
                    query.limit = u64::try_from(integer_or(limit, BAD_LIMIT)?).map_err(|_| BAD_LIMIT)?;
                    rest
                }
                _ => return Err(SYNTAX.into()),
            };
        }
        Ok(query)
    }

    fn evaluate(&self, inputs: Vec<Input>) -> Scores {
        let mut sets: Vec<_> = inputs.into_iter().map(|input| input.members).zip(&self.weights).collect();
        if self.operator != Operator::Difference {
            // A sum of doubles depends on its order, and Redis starts with the smallest set.
            sets.sort_by_key(|(members, _)| members.len());
        }
        let mut result = Scores::new();
        for (number, (members, weight)) in sets.into_iter().enumerate() {
            let weighted = members.into_iter().map(|(member, score)| (member, score * weight));
            match if number == 0 { Operator::Union } else { self.operator } {
                Operator::Union => weighted.for_each(|(member, score)| {
                    let score = zero_if_nan(score);
                    result.entry(member).and_modify(|old| *old = (self.aggregate)(*old, score)).or_insert(score);
                }),
                Operator::Intersection => {
                    let common = |(member, score): Scored| {
                        result.get(&member).map(|old| (member, (self.aggregate)(*old, score)))
                    };
                    result = weighted.filter_map(common).collect();
                }
                Operator::Difference => weighted.for_each(|(member, _)| {
                    result.remove(&member);
                }),
            }
        }
        result
    }
}

fn sum(one: f64, other: f64) -> f64 {
    zero_if_nan(one + other)
}

/// Keeps `old` on a tie, as Redis does. `f64::min` may return either of 0 and -0.
fn lower(old: f64, new: f64) -> f64 {
    if new < old { new } else { old }
}

fn higher(old: f64, new: f64) -> f64 {
    if new > old { new } else { old }
}

/// Gives `inf - inf` and `inf * 0` the value 0, as Redis does.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// Sorts the members for a reply. A weight can produce the score -0, which Redis reports and a [`Position`] loses.
fn ranked(scores: Scores) -> Vec<Scored> {
    let mut members: Vec<Scored> = scores.into_iter().collect();
    members.sort_by_cached_key(|(member, score)| Position::new(*score, member.clone()));
    members
}

fn in_order(members: impl IntoIterator<Item = Scored>) -> Vec<Position> {
    let mut positions: Vec<_> = members.into_iter().map(|(member, score)| Position::new(score, member)).collect();
    positions.sort_unstable();
    positions
}

/// The progress of reading one key.
struct Input {
    key: Key,
    members: Vec<Scored>,
    /// The next request, or `None` once the key has been read.
    next: Option<Op>,
    other_type: OtherType,
}

/// The treatment of a key that does not hold a sorted set.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherType {
    /// A set's members have the score 1.
    ReadAsSet,
    ReadAsEmpty,
    Fail,
}

impl Input {
    fn new(key: &Bytes, other_type: OtherType) -> Self {
        Self { key: Key::new(key.clone()), members: Vec::new(), next: Some(page(0)), other_type }
    }

    fn accept(&mut self, result: Part) -> Result<(), Frame> {
        self.next = None;
        match (result, self.other_type) {
            (Ok(Reply::Members(members)), _) => self.members = members.into_iter().map(|name| (name, 1.0)).collect(),
            (Ok(reply), _) => {
                let (members, next) = sorted::page_of(&reply).ok_or_else(|| unexpected(&reply))?;
                self.members.extend(members);
                self.next = next.map(page);
            }
            (Err(RequestError::WrongType), OtherType::ReadAsSet) => {
                (self.next, self.other_type) = (Some(Op::SetMembers), OtherType::Fail);
            }
            (Err(RequestError::WrongType), OtherType::ReadAsEmpty) => {}
            (Err(error), _) => return Err(error::frame(&error)),
        }
        Ok(())
    }
}

fn page(from: u64) -> Op {
    SortedOp::Page { from, limit: PAGE_PLACES }.into()
}

/// Reads all `inputs` side by side, and continues with `then`. `later` lists the keys that the command will write.
fn read(mut inputs: Vec<Input>, later: Vec<Bytes>, then: impl FnOnce(Vec<Input>) -> Plan + Send + 'static) -> Plan {
    let parts: Vec<_> = inputs.iter().filter_map(|input| Some((input.key.clone(), input.next.clone()?))).collect();
    if parts.is_empty() {
        return then(inputs);
    }
    Plan::with_results(parts, later, move |results| {
        let unfinished = inputs.iter_mut().filter(|input| input.next.is_some());
        match unfinished.zip(results).try_for_each(|(input, result)| input.accept(result)) {
            Ok(()) => read(inputs, Vec::new(), then),
            Err(error) => Plan::Now(error),
        }
    })
}

/// Parses `numkeys key... option...`. Redis reports a key of the wrong type before an invalid option, so the caller
/// returns the inner error only after its reads.
fn parse(name: &str, arguments: &[Bytes]) -> Result<(Vec<Input>, Result<Query, Refusal>), Refusal> {
    let Ok(count @ 1..) = usize::try_from(integer(&arguments[0])?) else {
        return Err(format!("ERR at least 1 input key is needed for '{name}' command").into());
    };
    let (keys, options) = arguments[1..].split_at_checked(count).ok_or(SYNTAX)?;
    Ok((keys.iter().map(|key| Input::new(key, OtherType::ReadAsSet)).collect(), Query::parse(name, count, options)))
}

fn combine(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (inputs, query) = parse(call.name, &call.arguments[1..])?;
    let listing = Listing::of(call, query.as_ref().is_ok_and(|query| query.with_scores));
    let counts = call.name == "zintercard";
    Ok(read(inputs, Vec::new(), move |inputs| {
        Plan::Now(match query.map(|query| (query.evaluate(inputs), query.limit)) {
            Ok((result, 0)) if counts => Frame::unsigned(result.len() as u64),
            Ok((result, limit)) if counts => Frame::unsigned(limit.min(result.len() as u64)),
            Ok((result, _)) => listing.frame(ranked(result)),
            Err(refusal) => Frame::Error(refusal),
        })
    }))
}

fn store(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (inputs, query) = parse(call.name, &call.arguments[2..])?;
    let destination = Destination::of(call)?;
    Ok(read(inputs, vec![destination.key.clone()], move |inputs| match query {
        Ok(query) => destination.replace(query.evaluate(inputs)),
        Err(refusal) => Plan::Now(Frame::Error(refusal)),
    }))
}

fn zrangestore(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    if call.arguments[5..].iter().any(|option| is(option, "WITHSCORES")) {
        return Err(SYNTAX.into());
    }
    let (selection, _) = range_selection(call.name, &call.arguments[3..])?;
    let (source, destination) = (Input::new(&call.arguments[2], OtherType::Fail), Destination::of(call)?);
    let range = vec![(source.key.clone(), Op::from(SortedOp::Range { selection: selection.clone() }))];
    Ok(Plan::with_results(range, vec![destination.key.clone()], move |mut results| match results.remove(0) {
        Ok(reply) => match sorted::members_of(&reply) {
            Some(members) => destination.replace(members.into_iter().collect()),
            None => Plan::Now(unexpected(&reply)),
        },
        // The range does not fit in one reply.
        Err(RequestError::CollectionTooLarge { .. }) => read(vec![source], Vec::new(), move |mut inputs| {
            let selected = selection.apply(in_order(inputs.remove(0).members), 0);
            destination.replace(selected.into_iter().map(Position::scored).collect())
        }),
        Err(error) => Plan::Now(error::frame(&error)),
    }))
}

/// The key that receives a command's result.
struct Destination {
    key: Bytes,
    batches: Batches,
}

impl Destination {
    fn of(call: &Call<'_>) -> Result<Self, Refusal> {
        check_no_op_id(call, "a retry could mix two different results")?;
        Ok(Self { key: call.arguments[1].clone(), batches: Batches::of(call) })
    }

    /// Replaces the key's contents with `result`.
    ///
    /// The key may be an input whose members exist nowhere else. The plan therefore adds the result before it removes the
    /// other members, and deletes only a key of another type. It first removes the TTL, which a full disk refuses.
    fn replace(self, result: Scores) -> Plan {
        let Some(longest) = result.keys().map(Bytes::len).max() else {
            return Plan::one(&self.key, Op::Delete, |_| Frame::Integer(0));
        };
        if longest > MEMBER_BYTES_MAX {
            let invalid = Invalid::MemberTooLarge { size: longest as u64, limit: MEMBER_BYTES_MAX as u64 };
            return Plan::Now(error::frame(&invalid.into()));
        }
        read(vec![Input::new(&self.key, OtherType::ReadAsEmpty)], Vec::new(), move |mut inputs| {
            let Input { key, members: held, .. } = inputs.remove(0);
            let mut ops = VecDeque::from([Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Some }]);
            ops.extend(held.is_empty().then_some(Op::Delete));
            let held = held.into_iter().map(|(member, _)| member);
            let surplus: Vec<Bytes> = held.filter(|member| !result.contains_key(member)).collect();
            let count = Frame::unsigned(result.len() as u64);
            ops.extend(self.batches.score_writes(&Vec::from_iter(result)));
            ops.extend(self.batches.split(&surplus, Bytes::len, |members| Op::from(SortedOp::Remove { members })));
            steps(key, ops, error::frame, Box::new(move || Plan::Now(count)))
        })
    }
}
