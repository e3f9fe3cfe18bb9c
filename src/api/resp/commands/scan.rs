//! Scans over the keys of the cluster, and helpers for scans over one set or hash.
//!
//! Scans are stateless: a cursor is a position in hash order, in which keys, members and fields are stored. An item
//! that exists throughout a scan is returned once. An item added or removed during the scan may or may not be
//! returned.

use bytes::Bytes;

use super::prelude::*;
use crate::api::resp::keys::key_scan::in_redis;
use crate::api::resp::plan::{Goal, KeyScan};
use crate::api::resp::protocol::glob::Matcher;
use crate::data::types::Type;

/// The maximum `COUNT` of `SCAN`, `SSCAN` and `HSCAN`. A larger one is reduced to this value.
const COUNT_MAX: i64 = 10_000;

pub const COMMANDS: &[Command] = &[
    barrier(plain("scan", -2, READ, "generic", "Iterate over the keys of the whole cluster", scan)),
    barrier(plain("keys", 2, READ, "generic", "Get all matching keys by scanning the whole cluster", keys)),
    barrier(plain("randomkey", 1, READ, "generic", "Get a random key", randomkey)),
    barrier(plain("dbsize", 1, READ | FAST, "server", "Count the keys by scanning the whole cluster", dbsize)),
];

/// The parsed cursor and options of `SCAN`, `SSCAN` or `HSCAN`.
pub struct ScanOptions {
    pub cursor: u64,
    pub count: u32,
    pub pattern: Option<Bytes>,
    kind: Option<Type>,
    pub without_values: bool,
}

impl ScanOptions {
    /// Parses the cursor at argument index `at` and the options after it.
    pub fn parse(call: &Call<'_>, at: usize) -> Result<Self, Refusal> {
        let cursor = std::str::from_utf8(&call.arguments[at]).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or("ERR invalid cursor")?;
        let mut parsed = Self { cursor, count: 10, pattern: None, kind: None, without_values: false };
        let mut options = call.arguments[at + 1..].iter();
        while let Some(option) = options.next() {
            let option = word(option);
            if option == "NOVALUES" && call.name == "hscan" {
                parsed.without_values = true;
                continue;
            }
            let value = options.next().ok_or(SYNTAX)?;
            match option.as_str() {
                "COUNT" => match integer(value)? {
                    ..1 => return Err(SYNTAX.into()),
                    count => parsed.count = count.min(COUNT_MAX) as u32,
                },
                "MATCH" => parsed.pattern = (value.as_ref() != b"*").then(|| value.clone()),
                "TYPE" if call.name == "scan" => {
                    let mut kinds = Type::CODES.into_iter().map(|(kind, _)| in_redis(kind));
                    parsed.kind = kinds.find(|kind| is(value, kind.name()));
                    if parsed.kind.is_none() {
                        return Err(format!("ERR unknown type name '{}'", String::from_utf8_lossy(value)).into());
                    }
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(parsed)
    }
}

/// Builds an `SSCAN` or `HSCAN` reply from the next cursor and the items that match the pattern.
pub fn page<T>(
    items: Vec<T>,
    name: impl Fn(&T) -> &Bytes,
    next: Option<u64>,
    parsed: &ScanOptions,
    render: impl FnOnce(Vec<T>) -> Vec<Frame>,
) -> Frame {
    match Matcher::default().filter(parsed.pattern.as_ref(), items, name) {
        Ok(page) => Frame::Array(vec![Frame::text(next.unwrap_or(0).to_string()), Frame::Array(render(page))]),
        Err(refusal) => Frame::Error(refusal),
    }
}

fn key_scan(goal: Goal, pattern: Option<Bytes>, kind: Option<Type>) -> Plan {
    Plan::Walk(Box::new(KeyScan { goal, pattern, kind }))
}

fn scan(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let parsed = ScanOptions::parse(call, 1)?;
    Ok(key_scan(Goal::Page { cursor: parsed.cursor, count: parsed.count }, parsed.pattern, parsed.kind))
}

fn keys(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(key_scan(Goal::All, Some(call.arguments[1].clone()), None))
}

fn randomkey(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(key_scan(Goal::Any { seed: call.facts.random_u64() }, None, None))
}

fn dbsize(_: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(key_scan(Goal::Count, None, None))
}
