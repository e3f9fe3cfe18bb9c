//! Sorted-set commands. Each acts on one key with one request.

use std::ops::Bound;

use bytes::Bytes;

use super::prelude::*;
use super::scan::{ScanOptions, page};
use crate::api::resp::limits::budget;
use crate::api::resp::pop::sorted_pop;
use crate::api::resp::protocol::error::NOT_FLOAT;
use crate::api::resp::protocol::frame::Version;
use crate::data::op::{Condition, Reply};
use crate::data::sorted::{self, Range, ScoreChange, ScoreRule, Scored, Selection, SortedOp};

const GROUP: &str = "sorted-set";

pub(super) const COMMANDS: &[Command] = &[
    keyed("zadd", -4, WRITE | DENYOOM | FAST, GROUP, "Add members or set their scores", zadd),
    keyed("zincrby", 4, WRITE | DENYOOM | FAST, GROUP, "Add a number to a member's score", zincrby),
    keyed("zrem", -3, WRITE | FAST, GROUP, "Remove members", zrem),
    keyed("zscore", 3, READ | FAST, GROUP, "Get a member's score", zscore),
    keyed("zmscore", -3, READ | FAST, GROUP, "Get the scores of members", zmscore),
    keyed("zcard", 2, READ | FAST, GROUP, "Count the members", zcount),
    keyed("zcount", 4, READ | FAST, GROUP, "Count the members in a range of scores", zcount),
    keyed("zlexcount", 4, READ | FAST, GROUP, "Count the members in a range of names", zcount),
    keyed("zrank", -3, READ | FAST, GROUP, "Get a member's rank, lowest score first", zrank),
    keyed("zrevrank", -3, READ | FAST, GROUP, "Get a member's rank, highest score first", zrank),
    keyed("zrange", -4, READ, GROUP, "Get a range of members", zrange),
    keyed("zrevrange", -4, READ, GROUP, "Get a range of ranks, highest score first", zrange),
    keyed("zrangebyscore", -4, READ, GROUP, "Get a range of scores", zrange),
    keyed("zrevrangebyscore", -4, READ, GROUP, "Get a range of scores, highest first", zrange),
    keyed("zrangebylex", -4, READ, GROUP, "Get a range of names", zrange),
    keyed("zrevrangebylex", -4, READ, GROUP, "Get a range of names, last first", zrange),
    keyed("zremrangebyrank", 4, WRITE, GROUP, "Remove a range of ranks", zremrange),
    keyed("zremrangebyscore", 4, WRITE, GROUP, "Remove a range of scores", zremrange),
    keyed("zremrangebylex", 4, WRITE, GROUP, "Remove a range of names", zremrange),
    keyed("zpopmin", -2, WRITE | POPS | FAST, GROUP, "Remove and return the members with the lowest scores", zpop),
    keyed("zpopmax", -2, WRITE | POPS | FAST, GROUP, "Remove and return the members with the highest scores", zpop),
    keyed("zrandmember", -2, READ, GROUP, "Get random members", zrandmember),
    keyed("zscan", -3, READ, GROUP, "Iterate over the members", zscan),
];

/// With a negative count, `ZRANDMEMBER` fetches at most this many distinct members and picks from them with repetition.
const REPEATED_FROM_MAX: u64 = 10_000;

pub(super) fn score(argument: &[u8]) -> Result<f64, Refusal> {
    sorted::parse_score(argument).ok_or(Refusal::Borrowed(NOT_FLOAT))
}

pub(super) fn double(score: f64) -> Frame {
    Frame::Double(sorted::format_score(score))
}

/// How a reply lists members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listing {
    Names,
    /// Each member is followed by its score.
    Flat,
    /// Each member and its score form an array.
    Pairs,
}

impl Listing {
    pub(super) fn of(call: &Call<'_>, with_scores: bool) -> Self {
        match (with_scores, call.session.version) {
            (false, _) => Listing::Names,
            (true, Version::Two) => Listing::Flat,
            (true, Version::Three) => Listing::Pairs,
        }
    }

    pub(super) fn frame(self, members: Vec<Scored>) -> Frame {
        let pair = |(member, score): Scored| [Frame::Bulk(member), double(score)];
        let members = members.into_iter();
        Frame::Array(match self {
            Listing::Names => Frame::bulks(members.map(|(member, _)| member)),
            Listing::Flat => members.flat_map(pair).collect(),
            Listing::Pairs => members.map(|scored| Frame::Array(pair(scored).into())).collect(),
        })
    }

    /// Plans `op`, whose reply lists members.
    fn plan(self, key: &Bytes, op: SortedOp) -> Plan {
        Plan::one_with(key, op.into(), move |reply| match sorted::members_of(&reply) {
            Some(members) => self.frame(members),
            None => unexpected(&reply),
        })
    }
}

fn first_score(reply: Reply) -> Frame {
    match sorted::scores_of(&reply).as_deref() {
        Some([score]) => score.map_or(Frame::Null, double),
        _ => unexpected(&reply),
    }
}

fn zadd(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    const OPTIONS: [&str; 6] = ["NX", "XX", "GT", "LT", "CH", "INCR"];
    let given = call.arguments[2..].iter().take_while(|argument| OPTIONS.iter().any(|option| is(argument, option)));
    let (options, pairs) = call.arguments[2..].split_at(given.count());
    let [absent, present, greater, less, counts_changes, increments] =
        OPTIONS.map(|option| options.iter().any(|argument| is(argument, option)));
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(SYNTAX.into());
    }
    let presence = match (absent, present) {
        (true, true) => return Err("ERR XX and NX options at the same time are not compatible".into()),
        (true, false) => Condition::Absent,
        (false, true) => Condition::Present,
        (false, false) => Condition::Always,
    };
    let change = match (greater, less, absent) {
        (false, false, _) => ScoreChange::Any,
        (true, false, false) => ScoreChange::Greater,
        (false, true, false) => ScoreChange::Less,
        _ => return Err("ERR GT, LT, and/or NX options at the same time are not compatible".into()),
    };
    let (key, rule) = (&call.arguments[1], ScoreRule { presence, change });
    if increments {
        let [by, member] = pairs else {
            return Err("ERR INCR option supports a single increment-element pair".into());
        };
        let op = SortedOp::Increment { member: member.clone(), by: score(by)?, rule };
        return Ok(Plan::one(key, op.into(), first_score));
    }
    let members = pairs.as_chunks::<2>().0.iter().map(|pair| Ok((pair[1].clone(), score(&pair[0])?)));
    let members = members.collect::<Result<Vec<Scored>, Refusal>>()?;
    Ok(Plan::one(key, SortedOp::Add { members, rule, counts_changes }.into(), shape::integer))
}

fn zincrby(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (by, member) = (score(&call.arguments[2])?, call.arguments[3].clone());
    let op = SortedOp::Increment { member, by, rule: ScoreRule::ALWAYS };
    Ok(Plan::one(&call.arguments[1], op.into(), first_score))
}

fn zrem(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let op = SortedOp::Remove { members: call.arguments[2..].to_vec() };
    Ok(Plan::one(&call.arguments[1], op.into(), shape::integer))
}

fn zscore(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let op = SortedOp::Scores { members: call.arguments[2..].to_vec() };
    Ok(Plan::one(&call.arguments[1], op.into(), first_score))
}

fn zmscore(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let op = SortedOp::Scores { members: call.arguments[2..].to_vec() };
    Ok(Plan::one(&call.arguments[1], op.into(), |reply| match sorted::scores_of(&reply) {
        Some(scores) => Frame::Array(scores.into_iter().map(|score| score.map_or(Frame::Null, double)).collect()),
        None => unexpected(&reply),
    }))
}

/// The quantity that the two ends of a range refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Name,
}

impl By {
    fn of_command(name: &str) -> Self {
        match name {
            _ if name.contains("lex") => By::Name,
            _ if name.ends_with("byscore") || name == "zcount" => By::Score,
            _ => By::Rank,
        }
    }

    pub(super) fn range(self, min: &Bytes, max: &Bytes) -> Result<Range, Refusal> {
        Ok(match self {
            By::Rank => Range::Rank(integer(min)?, integer(max)?),
            By::Score => Range::Score(score_bound(min)?, score_bound(max)?),
            By::Name => match (name_bound(min)?, name_bound(max)?) {
                // No name comes after `+` or before `-`, and none before the empty name.
                _ if &min[..] == b"+" || &max[..] == b"-" => {
                    Range::Name(Bound::Unbounded, Bound::Excluded(Bytes::new()))
                }
                (min, max) => Range::Name(min, max),
            },
        })
    }
}

fn score_bound(argument: &[u8]) -> Result<Bound<f64>, Refusal> {
    let number = |text: &[u8]| match std::str::from_utf8(text).ok().map(str::parse::<f64>) {
        _ if text.is_empty() => Ok(0.0),
        Some(Ok(score)) if !score.is_nan() => Ok(score),
        _ => Err(Refusal::Borrowed("ERR min or max is not a float")),
    };
    match argument.strip_prefix(b"(") {
        Some(text) => number(text).map(Bound::Excluded),
        None => number(argument).map(Bound::Included),
    }
}

fn name_bound(argument: &Bytes) -> Result<Bound<Bytes>, Refusal> {
    match &argument[..] {
        b"+" | b"-" => Ok(Bound::Unbounded),
        [b'[', ..] => Ok(Bound::Included(argument.slice(1..))),
        [b'(', ..] => Ok(Bound::Excluded(argument.slice(1..))),
        _ => Err("ERR min or max not valid string range item".into()),
    }
}

fn zcount(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let range = match call.arguments {
        [_, _, min, max] => By::of_command(call.name).range(min, max)?,
        _ => Range::ALL,
    };
    Ok(Plan::one(&call.arguments[1], SortedOp::Count { range }.into(), shape::integer))
}

fn zrank(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let with_score = match &call.arguments[3..] {
        [] => false,
        [option] if is(option, "WITHSCORE") => true,
        [_] => return Err(SYNTAX.into()),
        _ => return Err(error::wrong_arity(call.name)),
    };
    let op = SortedOp::Rank { member: call.arguments[2].clone(), reverse: call.name == "zrevrank" };
    Ok(Plan::one_with(&call.arguments[1], op.into(), move |reply| match (sorted::rank_of(&reply), with_score) {
        (Some(Some((rank, _))), false) => Frame::Integer(rank as i64),
        (Some(Some((rank, score))), true) => Frame::Array(vec![Frame::Integer(rank as i64), double(score)]),
        (Some(None), false) => Frame::Null,
        (Some(None), true) => Frame::NullArray,
        (None, _) => unexpected(&reply),
    }))
}

fn zrange(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (selection, with_scores) = range_selection(call.name, &call.arguments[2..])?;
    Ok(Listing::of(call, with_scores).plan(&call.arguments[1], SortedOp::Range { selection }))
}

/// Parses the two ends of a range and the options after them. Also returns true for `WITHSCORES`.
pub(super) fn range_selection(name: &str, arguments: &[Bytes]) -> Result<(Selection, bool), Refusal> {
    let (mut by, mut reverse) = (By::of_command(name), name.starts_with("zrev"));
    let (mut with_scores, mut offset, mut limit) = (false, 0, -1);
    let is_general = matches!(name, "zrange" | "zrangestore");
    let mut options = arguments[2..].iter();
    while let Some(option) = options.next() {
        match word(option).as_str() {
            "WITHSCORES" if name != "zrangestore" => with_scores = true,
            "LIMIT" => {
                let (Some(first), Some(count)) = (options.next(), options.next()) else { return Err(SYNTAX.into()) };
                (offset, limit) = (integer(first)?, integer(count)?);
            }
            "REV" if is_general && !reverse => reverse = true,
            "BYSCORE" if is_general && by == By::Rank => by = By::Score,
            "BYLEX" if is_general && by == By::Rank => by = By::Name,
            _ => return Err(SYNTAX.into()),
        }
    }
    if by == By::Rank && limit != -1 {
        return Err("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX".into());
    }
    if by == By::Name && with_scores {
        return Err("ERR syntax error, WITHSCORES not supported in combination with BYLEX".into());
    }
    let (first, last) = (&arguments[0], &arguments[1]);
    let range = if reverse && by != By::Rank { by.range(last, first)? } else { by.range(first, last)? };
    let (offset, limit) = match u64::try_from(offset) {
        _ if by == By::Rank => (0, None),
        Ok(offset) => (offset, u64::try_from(limit).ok()),
        Err(_) => (0, Some(0)),
    };
    Ok((Selection { range, reverse, offset, limit }, with_scores))
}

fn zremrange(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let selection = Selection::new(By::of_command(call.name).range(&call.arguments[2], &call.arguments[3])?);
    Ok(Plan::one(&call.arguments[1], SortedOp::RemoveRange { selection, returns: false }.into(), shape::integer))
}

fn zpop(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    const NEGATIVE: &str = "ERR value is out of range, must be positive";
    let (count, listing) = match &call.arguments[2..] {
        [] => (1, Listing::Flat),
        [count] => (u64::try_from(integer_or(count, NEGATIVE)?).map_err(|_| NEGATIVE)?, Listing::of(call, true)),
        _ => return Err(SYNTAX.into()),
    };
    Ok(listing.plan(&call.arguments[1], sorted_pop(count, call.name == "zpopmax")))
}

fn zrandmember(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (key, seed) = (&call.arguments[1], call.facts.random_u64());
    let Some(count) = call.arguments.get(2) else {
        return Ok(Plan::one(key, SortedOp::Pick { count: 1, seed }.into(), |reply| match reply {
            Reply::Pairs(pairs) => Frame::bulk(pairs.into_iter().next().map(|(member, _)| member)),
            other => unexpected(&other),
        }));
    };
    let count = integer(count)?;
    let listing = match &call.arguments[3..] {
        [] => Listing::Names,
        [option] if is(option, "WITHSCORES") => Listing::of(call, true),
        _ => return Err(SYNTAX.into()),
    };
    if count >= 0 {
        return Ok(listing.plan(key, SortedOp::Pick { count: u32::try_from(count).unwrap_or(u32::MAX), seed }));
    }
    check_pick_count(count)?;
    let op = SortedOp::Pick { count: (count.unsigned_abs() * 16).min(REPEATED_FROM_MAX) as u32, seed };
    Ok(Plan::one_with(key, op.into(), move |reply| match sorted::members_of(&reply) {
        Some(members) => budget::check_size(listing.frame(pick(members, count, seed))),
        None => unexpected(&reply),
    }))
}

fn zscan(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let options = ScanOptions::parse(call, 2)?;
    let op = SortedOp::Page { from: options.cursor, limit: options.count };
    Ok(Plan::one_with(&call.arguments[1], op.into(), move |reply| {
        let Some((members, next)) = sorted::page_of(&reply) else { return unexpected(&reply) };
        let pair = |(member, score): Scored| [Frame::Bulk(member), Frame::text(sorted::format_score(score))];
        page(members, |(member, _)| member, next, &options, |members| members.into_iter().flat_map(pair).collect())
    }))
}
