//! Scans over the keys of the cluster, and helpers for scans over one set or hash.
//!
//! Scans are stateless: a cursor is a position in hash order, in which keys, members and fields are stored. An item
//! that exists throughout a scan is returned at least once, and a key may be returned twice. An item added or removed
//! during the scan may or may not be returned.

use bytes::Bytes;

use super::{Command, FAST, READ, barrier, integer, is, keys::kind_name, plain, word};
use crate::api::resp::frame::Frame;
use crate::api::resp::glob::Effort;
use crate::api::resp::plan::{Goal, Plan, Walk};
use crate::api::resp::refusal::{Refusal, SYNTAX};
use crate::api::resp::session::Call;
use crate::data::op::Kind;

/// A larger `COUNT` is reduced to this value.
const COUNT_MAX: i64 = 10_000;

pub const COMMANDS: &[Command] = &[
    barrier(plain("scan", -2, READ, "generic", "Walk the keys of the whole cluster", scan)),
    barrier(plain("keys", 2, READ, "generic", "All keys of the cluster that match; costs a walk over all", keys)),
    barrier(plain("randomkey", 1, READ, "generic", "Some key of the cluster", randomkey)),
    barrier(plain("dbsize", 1, READ | FAST, "server", "Count the keys of the cluster; costs a walk over all", dbsize)),
];

/// The parsed cursor and options of `SCAN`, `SSCAN` or `HSCAN`.
pub struct Asked {
    pub cursor: u64,
    pub count: u32,
    pub pattern: Option<Bytes>,
    kind: Option<Kind>,
    /// True if `TYPE` names a Redis type that Tidewater does not have, so no key can match.
    of_no_kind: bool,
    pub without_values: bool,
}

/// Redis types that Tidewater does not have. Some clients scan every type in turn, so these give an empty result and
/// not an error.
const NOT_KEPT: [&str; 3] = ["list", "zset", "stream"];

impl Asked {
    /// Parses the cursor at argument index `at` and the options after it.
    pub fn parse(call: &Call<'_>, at: usize) -> Result<Self, Refusal> {
        let cursor = std::str::from_utf8(&call.arguments[at]).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or("ERR invalid cursor")?;
        let mut asked = Self { cursor, count: 10, pattern: None, kind: None, of_no_kind: false, without_values: false };
        let mut options = call.arguments[at + 1..].iter();
        while let Some(option) = options.next() {
            let option = word(option);
            if option == "NOVALUES" && call.name == "hscan" {
                asked.without_values = true;
                continue;
            }
            let value = options.next().ok_or(SYNTAX)?;
            match option.as_str() {
                "COUNT" => match integer(value)? {
                    ..1 => return Err(SYNTAX.into()),
                    count => asked.count = count.min(COUNT_MAX) as u32,
                },
                "MATCH" => asked.pattern = (value.as_ref() != b"*").then(|| value.clone()),
                "TYPE" if call.name == "scan" => {
                    let kinds = [Kind::String, Kind::Set, Kind::Hash, Kind::Siblings, Kind::Flag];
                    asked.kind = kinds.into_iter().find(|kind| is(value, kind_name(*kind)));
                    asked.of_no_kind = NOT_KEPT.into_iter().any(|name| is(value, name));
                    if asked.kind.is_none() && !asked.of_no_kind {
                        return Err(format!("ERR unknown type name '{}'", String::from_utf8_lossy(value)).into());
                    }
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(asked)
    }
}

/// Builds an `SSCAN` or `HSCAN` reply from the next cursor and the items that match the pattern.
pub fn page<T>(
    items: Vec<T>,
    name: impl Fn(&T) -> &Bytes,
    next: Option<u64>,
    asked: &Asked,
    told: impl FnOnce(Vec<T>) -> Vec<Frame>,
) -> Frame {
    match Effort::default().filter(asked.pattern.as_ref(), items, name) {
        Ok(page) => Frame::Array(vec![Frame::text(next.unwrap_or(0).to_string()), Frame::Array(told(page))]),
        Err(refusal) => Frame::Error(refusal),
    }
}

fn walk(goal: Goal, pattern: Option<Bytes>, kind: Option<Kind>) -> Plan {
    Plan::Walk(Box::new(Walk { goal, pattern, kind }))
}

fn scan(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let asked = Asked::parse(call, 1)?;
    if asked.of_no_kind {
        return Ok(Plan::Now(Frame::Array(vec![Frame::text("0"), Frame::Array(Vec::new())])));
    }
    Ok(walk(Goal::Page { cursor: asked.cursor, count: asked.count }, asked.pattern, asked.kind))
}

fn keys(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(walk(Goal::All, Some(call.arguments[1].clone()), None))
}

fn randomkey(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(walk(Goal::Any { seed: call.facts.random_u64() }, None, None))
}

fn dbsize(_: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(walk(Goal::Count, None, None))
}
