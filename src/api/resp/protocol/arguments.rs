//! Parses the arguments of commands, with the rules and error texts of Redis.

use bytes::Bytes;

use super::error::{self, Refusal};
use crate::api::resp::context::Call;
use crate::data::decimal::Decimal;
use crate::data::id::OpId;

/// Returns Redis's error for an unknown subcommand.
pub fn unknown_subcommand(call: &Call<'_>) -> Refusal {
    let asked = String::from_utf8_lossy(&call.arguments[1][..call.arguments[1].len().min(128)]).into_owned();
    format!("ERR unknown subcommand '{asked}'. Try {} HELP.", call.name.to_ascii_uppercase()).into()
}

/// Returns true if `argument` equals `word`, ignoring ASCII case.
pub fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// Returns `argument` in upper case for keyword matching, truncated to 32 bytes (longer than any keyword).
pub fn word(argument: &[u8]) -> String {
    String::from_utf8_lossy(&argument[..argument.len().min(32)]).to_ascii_uppercase()
}

/// Parses a 64-bit integer by Redis's rules, or returns the error `refusal`.
pub fn integer_or(argument: &[u8], refusal: &'static str) -> Result<i64, Refusal> {
    Decimal::parse_integer(argument).and_then(Decimal::to_integer).ok_or(Refusal::Borrowed(refusal))
}

/// Parses a 64-bit integer by Redis's rules.
pub fn integer(argument: &[u8]) -> Result<i64, Refusal> {
    integer_or(argument, error::NOT_INTEGER)
}

/// Parses a decimal increment. Infinity returns the error `infinite`, because Redis parses it and then rejects the
/// result with a command-specific text.
pub fn decimal(argument: &[u8], infinite: &'static str) -> Result<Decimal, Refusal> {
    let unsigned = argument.strip_prefix(b"-").or_else(|| argument.strip_prefix(b"+")).unwrap_or(argument);
    if is(unsigned, "inf") || is(unsigned, "infinity") {
        return Err(Refusal::Borrowed(infinite));
    }
    Decimal::parse(argument).ok_or(Refusal::Borrowed(error::NOT_FLOAT))
}

/// Checks the argument count of a subcommand. The error names it as Redis does, for example `config|get`.
pub fn subcommand_arity(call: &Call<'_>, allowed: impl std::ops::RangeBounds<usize>) -> Result<(), Refusal> {
    if allowed.contains(&call.arguments.len()) { Ok(()) } else { Err(wrong_subcommand_arity(call)) }
}

/// Returns Redis's error for a subcommand that has too few or too many arguments.
pub(in crate::api::resp) fn wrong_subcommand_arity(call: &Call<'_>) -> Refusal {
    let subcommand = String::from_utf8_lossy(&call.arguments[1]).to_ascii_lowercase();
    error::wrong_arity(&format!("{}|{subcommand}", call.name))
}

/// Returns `values` without duplicates, in order of first occurrence.
pub fn distinct(values: &[Bytes]) -> Vec<Bytes> {
    if values.len() == 1 {
        return values.to_vec();
    }
    let mut seen = std::collections::HashSet::with_capacity(values.len());
    values.iter().filter(|value| seen.insert(&***value)).cloned().collect()
}

/// Parses an operation ID supplied by a client.
pub fn parse_op_id(text: &Bytes) -> Result<OpId, Refusal> {
    std::str::from_utf8(text).ok().and_then(OpId::parse).ok_or_else(|| {
        "ERR the operation id must be a UUID of version 7, such as 0190163d-8694-739b-aea5-966c26f8ad91".into()
    })
}
