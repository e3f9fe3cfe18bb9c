//! Counter commands. Concurrent increments add up exactly, and a counter reads as a string.

use super::prelude::*;
use crate::api::resp::protocol::error::INFINITE_SUM;
use crate::data::decimal::Decimal;
use crate::data::op::Op;

pub const COMMANDS: &[Command] = &[
    keyed("incr", 2, WRITE | DENYOOM | FAST, "string", "Add one", incr),
    keyed("decr", 2, WRITE | DENYOOM | FAST, "string", "Subtract one", incr),
    keyed("incrby", 3, WRITE | DENYOOM | FAST, "string", "Add a number", incr),
    keyed("decrby", 3, WRITE | DENYOOM | FAST, "string", "Subtract a number", incr),
    keyed("incrbyfloat", 3, WRITE | DENYOOM | FAST, "string", "Add a decimal number", incrbyfloat),
];

fn incr(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let by = call.arguments.get(2).map_or(Ok(1), |by| integer(by))?;
    let by = match call.name.starts_with("decr") {
        true => by.checked_neg().ok_or("ERR decrement would overflow")?,
        false => by,
    };
    let op = Op::Increment { by: Decimal::from_integer(by), integer: true };
    Ok(Plan::one(&call.arguments[1], op, shape::integer))
}

fn incrbyfloat(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let by = decimal(&call.arguments[2], INFINITE_SUM)?;
    Ok(Plan::one(&call.arguments[1], Op::Increment { by, integer: false }, shape::decimal))
}
