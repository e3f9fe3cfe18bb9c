//! `MEMORY USAGE`, which estimates the size of a key on one replica, before compression.

use bytes::Bytes;

use super::prelude::*;
use super::steps::{STEP_ENTRIES_MAX, step};
use super::whole_value;
use crate::data::hyperloglog::REGISTERS;
use crate::data::list::{self, End, ListOp};
use crate::data::op::{Key, Op, Reply};
use crate::data::sorted::{Range, SortedOp};
use crate::data::stream::{Span, StreamOp};
use crate::data::types::Type;

pub(super) const COMMANDS: &[Command] =
    &[Command { keys: (2, 2, 1), ..plain("memory", -2, READ, "server", "Estimate a key's size", memory) }];

/// The assumed size of the metadata of a key, and of each entry of a collection.
const ROW_BYTES: u64 = 48;
const DEFAULT_SAMPLES: u32 = 5;
const SAMPLES_MAX: u32 = STEP_ENTRIES_MAX as u32;

fn memory(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let name = word(&call.arguments[1]);
    match name.as_str() {
        "USAGE" => {
            subcommand_arity(call, 3..)?;
            Ok(usage(Key::new(call.arguments[2].clone()), samples(&call.arguments[3..])?))
        }
        "HELP" => Ok(Plan::Now(Frame::lines(&["MEMORY USAGE <key> [SAMPLES <count>]"]))),
        "DOCTOR" | "MALLOC-STATS" | "PURGE" | "STATS" => {
            Err(format!("ERR MEMORY {name} is not supported: values are stored on disk; use INFO").into())
        }
        _ => Err(unknown_subcommand(call)),
    }
}

/// Returns the number of entries to sample. Redis samples all entries for 0.
fn samples(options: &[Bytes]) -> Result<u32, Refusal> {
    match options {
        [] => Ok(DEFAULT_SAMPLES),
        [option, count] if is(option, "SAMPLES") => match integer(count)? {
            0 => Ok(SAMPLES_MAX),
            count @ 1.. => Ok(count.min(i64::from(SAMPLES_MAX)) as u32),
            _ => Err(SYNTAX.into()),
        },
        _ => Err(SYNTAX.into()),
    }
}

fn usage(key: Key, limit: u32) -> Plan {
    let key_bytes = key.bytes.len() as u64 + ROW_BYTES;
    let total = move |value_bytes: u64| Frame::unsigned(key_bytes.saturating_add(value_bytes));
    step(key.clone(), Op::Kind, move |reply| {
        let Some(types) = Type::of_reply(&reply) else { return Plan::Now(unexpected(&reply)) };
        let Some(&kind) = types.first() else { return Plan::Now(Frame::Null) };
        let (length, page) = match kind {
            Type::Set => (Op::SetLength, Op::SetPage { from: 0, limit }),
            Type::Hash => (Op::HashLength, Op::HashPage { from: 0, limit }),
            Type::SortedSet => {
                (Op::from(SortedOp::Count { range: Range::ALL }), Op::from(SortedOp::Page { from: 0, limit }))
            }
            Type::List => {
                (Op::from(ListOp::Length), Op::from(ListOp::Page { from: End::Left, after: None, skip: 0, limit }))
            }
            Type::Stream => {
                (Op::from(StreamOp::Length), Op::from(StreamOp::Page(Span { count: u64::from(limit), ..Span::ALL })))
            }
            Type::HyperLogLog => return Plan::Now(total(REGISTERS as u64)),
            Type::String | Type::Siblings | Type::Flag => {
                return whole_value::read(key, &[kind], move |value| {
                    Plan::Now(value.map_or(Frame::Null, |value| total(value.content_bytes() as u64)))
                });
            }
        };
        Plan::many(vec![(key.clone(), length), (key, page)], move |replies| {
            let (Reply::Integer(length), Some(sizes)) = (&replies[0], entry_sizes(kind, &replies[1])) else {
                return unexpected(&replies[1]);
            };
            let average = sizes.iter().sum::<usize>() / sizes.len().max(1);
            total(length.unsigned_abs().saturating_mul(average as u64 + ROW_BYTES))
        })
    })
}

/// Returns the size of each entry in a page of a collection.
fn entry_sizes(kind: Type, page: &Reply) -> Option<Vec<usize>> {
    Some(match page {
        _ if kind == Type::List => list::page_of(page)?.0.iter().map(|it| it.id.len() + it.value.len()).collect(),
        Reply::MemberPage { members, .. } => members.iter().map(Bytes::len).collect(),
        Reply::PairPage { pairs, .. } => pairs.iter().map(|(name, value)| name.len() + value.len()).collect(),
        _ => return None,
    })
}
