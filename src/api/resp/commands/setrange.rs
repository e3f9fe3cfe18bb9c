//! `SETRANGE`. A string is a last-writer-wins register, so the command reads the string and writes all of it again, as
//! one unit. Of the changes on two sides of a network partition, only one survives.

use super::prelude::*;
use super::steps::{RETRY_READS_RESULT, check_no_op_id, read_string, rewrite};

pub const COMMANDS: &[Command] =
    &[keyed("setrange", 4, WRITE | DENYOOM | ISOLATED, "string", "Overwrite a part of a value", setrange)];

fn setrange(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let offset = usize::try_from(integer(&call.arguments[2])?).map_err(|_| "ERR offset is out of range")?;
    let bytes = call.arguments[3].clone();
    if bytes.is_empty() {
        return Ok(read_string(&call.arguments[1], |value| Frame::Integer(value.map_or(0, <[u8]>::len) as i64)));
    }
    check_no_op_id(call, RETRY_READS_RESULT)?;
    let end = offset.saturating_add(bytes.len());
    Ok(rewrite(call, end, move |value| {
        value[offset..end].copy_from_slice(&bytes);
        Frame::Integer(value.len() as i64)
    }))
}
