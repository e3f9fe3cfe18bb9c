//! `DUMP` and `RESTORE`, which are the two halves of a `COPY` with the value in the client's hands between them.

use bytes::Bytes;

use super::prelude::*;
use super::steps::{Batches, check_no_op_id, step};
use super::whole_value::{self, Destination};
use crate::api::resp::limits::memory::{self, Account, Threshold};
use crate::data::op::{Key, Op, Reply};
use crate::data::types::Type;
use crate::records::payload::{self, PayloadError};

pub(super) const COMMANDS: &[Command] = &[
    keyed("dump", 2, READ, "generic", "Serialize a value", dump),
    keyed("restore", -4, WRITE | DENYOOM | ISOLATED, "generic", "Write a serialized value", restore),
];

const BUSY_KEY: &str = "BUSYKEY Target key name already exists.";

fn dump(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    // `RESTORE` could not receive a longer argument.
    let (key, bytes_max) = (Key::new(call.arguments[1].clone()), call.server.options.value_size_max);
    Ok(step(key.clone(), Op::Kinds, move |reply| {
        let Some(types) = Type::of_reply(&reply) else { return Plan::Now(unexpected(&reply)) };
        whole_value::read(key, &types, move |value| {
            Plan::Now(match value.map(|value| payload::encode(value, bytes_max)) {
                None => Frame::Null,
                Some(Some(encoded)) => Frame::Bulk(encoded),
                Some(None) => Frame::error(format!(
                    "ERR the payload would exceed the {bytes_max} bytes of limits.value_size_max: use COPY or \
                     `tidewater export`"
                )),
            })
        })
    }))
}

/// The options of `RESTORE` that have an effect.
#[derive(Default)]
struct Options {
    replaces: bool,
    is_absolute: bool,
}

impl Options {
    /// `IDLETIME` and `FREQ` are hints for eviction, and exclude each other. They are only checked, because nothing is evicted.
    fn parse(words: &[Bytes]) -> Result<Self, Refusal> {
        let (mut options, mut words) = (Self::default(), words.iter());
        let (mut has_idle_time, mut has_frequency) = (false, false);
        while let Some(option) = words.next() {
            match word(option).as_str() {
                "REPLACE" => options.replaces = true,
                "ABSTTL" => options.is_absolute = true,
                "IDLETIME" if !has_frequency => {
                    has_idle_time = true;
                    if integer(words.next().ok_or(SYNTAX)?)? < 0 {
                        return Err("ERR Invalid IDLETIME value, must be >= 0".into());
                    }
                }
                "FREQ" if !has_idle_time => {
                    has_frequency = true;
                    if !(0..=255).contains(&integer(words.next().ok_or(SYNTAX)?)?) {
                        return Err("ERR Invalid FREQ value, must be >= 0 and <= 255".into());
                    }
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(options)
    }
}

fn bad_payload(why: PayloadError) -> String {
    format!("ERR DUMP payload version or checksum are wrong: {why}")
}

fn restore(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    check_no_op_id(call, "a retry would find the key that the first attempt has written")?;
    let Options { replaces, is_absolute } = Options::parse(&call.arguments[4..])?;
    let now_ms = call.facts.wall_ms();
    let at_ms = match u64::try_from(integer(&call.arguments[2])?) {
        Err(_) => return Err("ERR Invalid TTL value, must be >= 0".into()),
        Ok(0) => None,
        Ok(at_ms) if is_absolute => Some(at_ms),
        Ok(ttl_ms) => Some(now_ms.saturating_add(ttl_ms)),
    };
    if at_ms.is_some_and(|at_ms| i64::try_from(at_ms).is_err()) {
        return Err(error::invalid_expire(call.name));
    }
    let has_expired = at_ms.is_some_and(|at_ms| at_ms <= now_ms);
    let records = payload::verify(&call.arguments[3]).map_err(bad_payload)?;
    let (bytes, bytes_max) = (records.memory_bytes(), call.server.memory.limit());
    if bytes > bytes_max {
        return Err(format!(
            "ERR the payload has too many entries: restoring it could take {bytes} bytes, but the node has {bytes_max} \
             for client buffers (setting memory); use COPY or `tidewater import`"
        )
        .into());
    }
    // The charge precedes the check, so that concurrent commands count each other.
    let mut account = Account::new(call.server.memory.clone());
    account.charge(bytes);
    if !account.allows(bytes, Threshold::Reject) {
        return Ok(Plan::Now(error::frame(&memory::exhausted())));
    }
    let value = records.parse().map_err(bad_payload)?;
    let key = Key::new(call.arguments[1].clone());
    let (read, later) = (vec![(key.clone(), Op::Exists)], vec![key.bytes.clone()]);
    let to =
        Destination { key, replaces, occupied: Frame::error(BUSY_KEY), is_move: false, batches: Batches::of(call) };
    Ok(Plan::with_results(read, later, move |mut results| match results.remove(0) {
        Err(error) => Plan::Now(error::frame(&error)),
        Ok(Reply::Bool(true)) if !replaces => Plan::Now(to.occupied),
        Ok(_) if has_expired && replaces => step(to.key, Op::Delete, |_| Plan::Now(Frame::OK)),
        Ok(_) if has_expired => Plan::Now(Frame::OK),
        Ok(_) => to.write(value, at_ms, move |_| {
            drop(account);
            Plan::Now(Frame::OK)
        }),
    }))
}
