//! Set commands. An add wins over a concurrent remove.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::prelude::*;
use super::scan::page;
use super::steps::{RETRY_READS_RESULT, check_no_op_id};
use crate::api::resp::limits::budget::{self, BYTES_MAX, ENTRIES_MAX};
use crate::api::resp::retry;
use crate::data::collect::CollectTree;
use crate::data::id::mix64;
use crate::data::mutation::members_bytes;
use crate::data::op::{DeadlineCondition, Key, Op, Reply, RequestError};
use crate::wire::message::{PAGE_BYTES, PAGE_PLACES};

/// Maximum number of random members that a replica can pick without reading the whole set.
const PICKED_MAX: u32 = PAGE_PLACES / 2;
/// The number of members that a large `SPOP` removes with its first request, before the members' size is known.
const TAKEN_FIRST: u32 = 1_000;
/// The overhead in bytes that each set member adds, on top of its length, to the size of a page in a paged read.
const MEMBER_ROW_BYTES: usize = 32;

pub const COMMANDS: &[Command] = &[
    keyed("sadd", -3, WRITE | DENYOOM | FAST, "set", "Add members", sadd),
    keyed("srem", -3, WRITE | FAST, "set", "Remove members", srem),
    keyed("smembers", 2, READ, "set", "Get all members", smembers),
    keyed("sismember", 3, READ | FAST, "set", "Is this a member?", sismember),
    keyed("smismember", -3, READ | FAST, "set", "Which of these are members?", smismember),
    keyed("scard", 2, READ | FAST, "set", "Count the members", scard),
    keyed("spop", -2, WRITE | POPS | FAST, "set", "Remove and return random members", spop),
    keyed("srandmember", -2, READ, "set", "Get random members", srandmember),
    keyed("sscan", -3, READ, "set", "Iterate over the members", sscan),
    multi("sunion", -2, READ, 1, "set", "Members of any of the sets", combine),
    multi("sinter", -2, READ, 1, "set", "Members of all of the sets", combine),
    multi("sdiff", -2, READ, 1, "set", "Members of the first set that are in no other", combine),
    multi("sunionstore", -3, WRITE | DENYOOM, 1, "set", "Store the union of sets", store),
    multi("sinterstore", -3, WRITE | DENYOOM, 1, "set", "Store the intersection of sets", store),
    multi("sdiffstore", -3, WRITE | DENYOOM, 1, "set", "Store the difference of sets", store),
    Command {
        keys: (0, 0, 0),
        ..keyed("sintercard", -3, READ | MOVABLE, "set", "Count the intersection of sets", sintercard)
    },
];

fn sadd(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let members = distinct(&call.arguments[2..]);
    Ok(Plan::one(&call.arguments[1], Op::SetAdd { members }, shape::integer))
}

fn srem(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let members = distinct(&call.arguments[2..]);
    Ok(Plan::one(&call.arguments[1], Op::SetRemove { members }, shape::integer))
}

fn smembers(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(Plan::one(&call.arguments[1], Op::SetMembers, shape::set))
}

fn sismember(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let members = call.arguments[2..].to_vec();
    Ok(Plan::one(&call.arguments[1], Op::SetContains { members }, shape::first_bool))
}

fn smismember(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let members = call.arguments[2..].to_vec();
    Ok(Plan::one(&call.arguments[1], Op::SetContains { members }, shape::bools))
}

fn scard(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(Plan::one(&call.arguments[1], Op::SetLength, shape::integer))
}

fn spop(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let seed = call.facts.random_u64();
    let pick = |count| Op::SetPick { count, repeat: false, remove: true, seed };
    match call.arguments {
        [_, key] => Ok(Plan::one(key, pick(1), shape::first)),
        [_, key, count] => {
            let count = integer_or(count, "ERR value is out of range, must be positive")?;
            if count < 0 {
                return Err("ERR value is out of range, must be positive".into());
            }
            if count == 0 {
                // The read removes no member but still reports `WRONGTYPE` for a key of another type.
                return Ok(Plan::one(key, Op::SetPage { from: 0, limit: 1 }, |_| Frame::Set(Vec::new())));
            }
            let wanted = u32::try_from(count).unwrap_or(u32::MAX);
            if wanted <= TAKEN_FIRST {
                return Ok(Plan::one(key, pick(wanted), shape::set));
            }
            let (key, step_bytes_max) = (Key::new(key.clone()), call.server.options.message_size_max);
            Ok(Pop { key, wanted, seed, step_bytes_max, taken: Vec::new(), bytes: 0 }.next_step())
        }
        _ => Err(SYNTAX.into()),
    }
}

/// The state of an `SPOP` that removes many members with several consecutive requests (steps). Each step's members fit
/// in one page of a paged read, because a larger step would make the replica read the whole set.
struct Pop {
    key: Key,
    wanted: u32,
    seed: u64,
    /// The maximum size in bytes of the members that one request of this `SPOP` can return.
    step_bytes_max: usize,
    taken: Vec<Bytes>,
    /// Total size of `taken` in bytes.
    bytes: usize,
}

impl Pop {
    /// Plans the next request (step) of this `SPOP`, or the reply if enough members are removed.
    ///
    /// Removed members exist only in `self.taken`. They are therefore returned even if a later step fails, and no step
    /// starts unless its result fits in the reply. The node puts back the members of a step with an unknown
    /// outcome, unless the client has an operation ID with which it can repeat the command.
    fn next_step(mut self) -> Plan {
        let count = self.next_count();
        if count == 0 || self.taken.len() + count > ENTRIES_MAX || self.bytes + self.step_bytes_max > BYTES_MAX {
            return self.answer();
        }
        let seed = mix64(self.seed ^ self.taken.len() as u64);
        let op = Op::SetPick { count: count as u32, repeat: false, remove: true, seed };
        Plan::with_results(vec![(self.key.clone(), op)], Vec::new(), move |mut parts| match parts.remove(0) {
            Ok(Reply::Members(members)) => {
                let is_last = members.len() < count;
                self.bytes += members.iter().map(Bytes::len).sum::<usize>();
                self.taken.extend(members);
                if is_last { self.answer() } else { self.next_step() }
            }
            Ok(other) => Plan::Now(unexpected(&other)),
            Err(error) if self.taken.is_empty() => Plan::Now(error::frame(&error)),
            Err(_) => self.answer(),
        })
    }

    /// Returns how many members the next request of this `SPOP` removes: enough to fill half of [`PAGE_BYTES`] at the
    /// average member size so far, but no more than the client still wants.
    fn next_count(&self) -> usize {
        let fitting = match self.taken.len() {
            0 => TAKEN_FIRST as usize,
            taken => PAGE_BYTES / 2 / (self.bytes / taken + MEMBER_ROW_BYTES),
        };
        fitting.clamp(1, PICKED_MAX as usize).min(self.wanted as usize - self.taken.len())
    }

    fn answer(self) -> Plan {
        Plan::Now(Frame::Set(Frame::bulks(self.taken)))
    }
}

fn srandmember(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let seed = call.facts.random_u64();
    let picked = |count, repeat| Op::SetPick { count, repeat, remove: false, seed };
    match call.arguments {
        [_, key] => Ok(Plan::one(key, picked(1, false), shape::first)),
        [_, key, count] => {
            let count = integer(count)?;
            check_pick_count(count)?;
            if count == 0 {
                return Ok(Plan::one(key, Op::SetPage { from: 0, limit: 1 }, |_| Frame::Array(Vec::new())));
            }
            let wanted = u32::try_from(count.unsigned_abs()).unwrap_or(u32::MAX);
            if wanted as usize <= budget::values_that_fit(call.server.options.value_size_max) {
                return Ok(Plan::one(key, picked(wanted, count < 0), shape::array));
            }
            // This many members could exceed the reply limit. Request distinct members only (twice the count, if
            // repetition is allowed), then repeat them here and check the size. For larger counts, read the whole set
            // in pages.
            let different = if count < 0 { (wanted * 2).min(PICKED_MAX).max(wanted) } else { wanted };
            let op = if different <= PICKED_MAX { picked(different, false) } else { Op::SetMembers };
            Ok(Plan::one_with(key, op, move |reply| match reply {
                Reply::Members(members) => budget::check_size(Frame::Array(Frame::bulks(pick(members, count, seed)))),
                other => unexpected(&other),
            }))
        }
        _ => Err(SYNTAX.into()),
    }
}

fn sscan(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let options = super::scan::ScanOptions::parse(call, 2)?;
    let op = Op::SetPage { from: options.cursor, limit: options.count };
    Ok(Plan::one_with(&call.arguments[1], op, move |reply| match reply {
        Reply::MemberPage { members, next } => page(members, |member| member, next, &options, Frame::bulks),
        other => unexpected(&other),
    }))
}

/// Computes the union, intersection or difference of `sets`, depending on the command `name`. The result is sorted.
fn combined(name: &str, sets: Vec<Reply>) -> Result<Vec<Bytes>, Frame> {
    let mut members = Vec::with_capacity(sets.len());
    for reply in sets {
        match reply {
            Reply::Members(set) => members.push(set),
            other => return Err(unexpected(&other)),
        }
    }
    let mut sets = members.into_iter();
    let mut result: BTreeSet<Bytes> = sets.next().unwrap_or_default().into_iter().collect_tree();
    for set in sets {
        if name.starts_with("sunion") {
            result.extend(set);
        } else if name.starts_with("sinter") {
            let other: BTreeSet<Bytes> = set.into_iter().collect_tree();
            result.retain(|member| other.contains(member));
        } else {
            set.iter().for_each(|member| {
                result.remove(member);
            });
        }
    }
    Ok(result.into_iter().collect())
}

fn combine(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let name = call.name;
    Ok(Plan::each(
        &call.arguments[1..],
        |_| Op::SetMembers,
        move |sets| match combined(name, sets) {
            Ok(members) => Frame::Set(Frame::bulks(members)),
            Err(frame) => frame,
        },
    ))
}

fn sintercard(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let count = integer_or(&call.arguments[1], "ERR numkeys should be greater than 0")?;
    if count <= 0 {
        return Err("ERR numkeys should be greater than 0".into());
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count > call.arguments.len() - 2 {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    let limit = match &call.arguments[2 + count..] {
        [] => 0,
        [option, limit] if is(option, "LIMIT") => integer_or(limit, "ERR LIMIT can't be negative")?,
        _ => return Err(SYNTAX.into()),
    };
    if limit < 0 {
        return Err("ERR LIMIT can't be negative".into());
    }
    Ok(Plan::each(
        &call.arguments[2..2 + count],
        |_| Op::SetMembers,
        move |sets| match combined("sinter", sets) {
            Ok(members) => {
                let length = members.len() as i64;
                Frame::Integer(if limit == 0 { length } else { length.min(limit) })
            }
            Err(frame) => frame,
        },
    ))
}

/// Implements `SUNIONSTORE`, `SINTERSTORE` and `SDIFFSTORE`: reads the sets, then replaces the destination.
fn store(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let name = call.name;
    let destination = call.arguments[1].clone();
    if name == "sdiffstore" && call.arguments[3..].contains(&destination) {
        check_no_op_id(call, RETRY_READS_RESULT)?;
    }
    // The coordinator applies the same limit, because it may have to resend a write together with the rows it replaces.
    let bytes_max = call.server.options.message_size_max / 2;
    let is_named = call.is_named;
    let mut keys = call.arguments[2..].to_vec();
    let sources = keys.len();
    // The destination's current members are needed too; it may already be one of the sources.
    let held_at = keys.iter().position(|key| *key == destination).unwrap_or(sources);
    if held_at == sources {
        keys.push(destination.clone());
    }
    let parts = keys.into_iter().map(|key| (Key::new(key), Op::SetMembers)).collect();
    Ok(Plan::with_results(parts, vec![destination.clone()], move |mut parts| {
        let held = parts[held_at].clone();
        parts.truncate(sources);
        let members = match parts.into_iter().collect::<Result<Vec<Reply>, RequestError>>() {
            Ok(sets) => match combined(name, sets) {
                Ok(members) => members,
                Err(frame) => return Plan::Now(frame),
            },
            Err(error) => return Plan::Now(error::frame(&error)),
        };
        match held {
            Ok(Reply::Members(held)) => replace(destination, Some(held), members, bytes_max, is_named),
            Ok(other) => Plan::Now(unexpected(&other)),
            Err(RequestError::WrongType) => replace(destination, None, members, bytes_max, is_named),
            Err(error) => Plan::Now(error::frame(&error)),
        }
    }))
}

/// Plans the writes that replace the contents of `key` with the sorted `members`. `held` is the key's current members,
/// or `None` if it has another type. `is_named` is true if the client supplied an operation ID.
///
/// The steps are not atomic, and the destination may also be a source whose members exist nowhere else. The order
/// ensures that an interrupted command leaves a set with extra members or without its TTL, but never with members
/// missing. Readers can see the intermediate states.
///
/// 1. Remove the TTL, so that the result does not expire with the old value. Unlike a delete, this step fails on a full
///    disk, before any data is removed.
/// 2. Delete the key if it has another type. Such a key cannot be a source, so only data meant to be overwritten is
///    lost. A value of another type that concurrent writes left next to a set is kept.
/// 3. Add the new members.
/// 4. Remove the surplus members by name.
///
/// If a step would exceed `bytes_max`, the command is rejected before the first step.
fn replace(key: Bytes, held: Option<Vec<Bytes>>, members: Vec<Bytes>, bytes_max: usize, is_named: bool) -> Plan {
    if members.is_empty() {
        return Plan::one(&key, Op::Delete, |_| Frame::Integer(0));
    }
    let has_other_type = held.is_none();
    let held = held.unwrap_or_default();
    let count = members.len() as i64;
    let (kept, surplus): (Vec<Bytes>, Vec<Bytes>) =
        held.into_iter().partition(|member| members.binary_search(member).is_ok());
    let is_too_large = |members: &[Bytes], held| members.len() > 1 && members_bytes(&key, members, held) > bytes_max;
    if is_too_large(&members, kept.len()) || is_too_large(&surplus, 0) {
        return Plan::Now(error::frame(&RequestError::CollectionTooLarge { entries: 0, bytes: bytes_max as u64 }));
    }
    let adds_members = kept.len() < members.len();
    let (key, done) = (Key::new(key), Plan::Now(Frame::Integer(count)));
    let remove_ttl = Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Some };
    write_before_removal(key.clone(), remove_ttl, has_other_type, move |_| {
        remove(key.clone(), has_other_type.then_some(Op::Delete), move |_| {
            write_before_removal(key.clone(), Op::SetAdd { members }, !surplus.is_empty(), move |added| {
                // This result means that an earlier attempt with the same operation ID already added its members. The
                // sources may have changed since, so those members must not be removed as surplus.
                let done_before = is_named && added == Reply::Integer(0) && adds_members;
                let removal = (!surplus.is_empty() && !done_before).then_some(Op::SetRemove { members: surplus });
                // If members were missing, the earlier attempt may have chosen its surplus for another result.
                remove(
                    key,
                    removal,
                    move |is_overruled| if is_overruled && adds_members { retry::outdated() } else { done },
                )
            })
        })
    })
}

/// Plans `op`. Unless a removal `follows`, its placeholder goes along, and so costs no round trip.
fn write_before_removal(key: Key, op: Op, follows: bool, next: impl FnOnce(Reply) -> Plan + Send + 'static) -> Plan {
    let mut parts = vec![(key.clone(), op)];
    parts.extend((!follows).then(|| (key, retry::placeholder())));
    Plan::with_results(parts, Vec::new(), move |mut results| {
        match (results.remove(0), results.into_iter().try_for_each(retry::either_way)) {
            (Ok(reply), Ok(())) => next(reply),
            (Err(error), _) | (_, Err(error)) => Plan::Now(error::frame(&error)),
        }
    })
}

/// Plans `removal`, if there is one. `next` receives true if an earlier attempt has already taken this step in another way.
fn remove(key: Key, removal: Option<Op>, next: impl FnOnce(bool) -> Plan + Send + 'static) -> Plan {
    let Some(op) = removal else { return next(false) };
    Plan::with_results(vec![(key, op)], Vec::new(), move |mut results| match results.remove(0) {
        Err(error) if !retry::is_overruled(&error) => Plan::Now(error::frame(&error)),
        result => next(result.is_err()),
    })
}
