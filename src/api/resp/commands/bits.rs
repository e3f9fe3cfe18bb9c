//! Commands on the bits of a string. Bit 0 is the highest bit of the first byte.
//!
//! A string is a last-writer-wins register, so a write reads the string and writes all of it again. It runs as one
//! unit, which keeps concurrent writes from overwriting each other unless the network is partitioned.

use std::ops::Range;

use bytes::Bytes;

use super::prelude::*;
use super::steps::{RETRY_READS_RESULT, check_no_op_id, read_string, rewrite};
use crate::data::op::{Condition, Key, Op, Reply, SetExpiry};

const GROUP: &str = "bitmap";
const CHANGE: Flags = WRITE | DENYOOM | ISOLATED;

pub(super) const COMMANDS: &[Command] = &[
    keyed("setbit", 4, CHANGE, GROUP, "Set or clear one bit", setbit),
    keyed("getbit", 3, READ | FAST, GROUP, "Get one bit", getbit),
    keyed("bitcount", -2, READ, GROUP, "Count the set bits", bitcount),
    keyed("bitpos", -3, READ, GROUP, "Find the first set or clear bit", bitpos),
    keyed("bitfield", -2, CHANGE, GROUP, "Read, write and increment integers inside a string", bitfield),
    keyed("bitfield_ro", -2, READ | FAST, GROUP, "Read integers inside a string", bitfield),
    Command { keys: (2, -1, 1), ..plain("bitop", -4, CHANGE, GROUP, "Store a bitwise combination of strings", bitop) },
];

const BAD_OFFSET: &str = "ERR bit offset is not an integer or out of range";
const BAD_TYPE: &str =
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
const RETRY_MISREPORTS: &str = "a retry could not return the first attempt's reply";

/// An integer inside a string.
#[derive(Clone, Copy)]
struct Field {
    offset: usize,
    width: usize,
    is_signed: bool,
}

impl Field {
    fn bit(offset: &[u8]) -> Result<Self, Refusal> {
        Ok(Self { offset: bit_offset(offset, 1)?, width: 1, is_signed: false })
    }

    /// Parses an encoding such as `i16`, and an offset in bits or, after `#`, in multiples of the width.
    fn parse(encoding: &[u8], offset: &[u8]) -> Result<Self, Refusal> {
        let (sign, digits) = encoding.split_first().ok_or(BAD_TYPE)?;
        let width = match (sign, integer_or(digits, BAD_TYPE)?) {
            (b'i', width @ 1..=64) | (b'u', width @ 1..=63) => width,
            _ => return Err(BAD_TYPE.into()),
        };
        let offset =
            offset.strip_prefix(b"#").map_or_else(|| bit_offset(offset, 1), |index| bit_offset(index, width))?;
        Ok(Self { offset, width: width as usize, is_signed: *sign == b'i' })
    }

    fn bits(self) -> Range<usize> {
        self.offset..self.offset + self.width
    }

    /// Returns the length of the shortest string that contains the field.
    fn string_length(self) -> usize {
        self.bits().end.div_ceil(8)
    }

    fn values(self) -> Range<i128> {
        let count = 1 << self.width;
        if self.is_signed { -count / 2..count / 2 } else { 0..count }
    }

    fn wrap(self, number: i128) -> i64 {
        let Range { start, end } = self.values();
        (start + (number - start).rem_euclid(end - start)) as i64
    }

    /// Reads the field. The bits beyond the end of the string are zero.
    fn get(self, string: &[u8]) -> i64 {
        let is_set = |at: usize| string.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0);
        self.wrap(self.bits().fold(0, |number, at| (number << 1) | i128::from(is_set(at))))
    }

    /// Writes `number`, and returns the field's new value. Returns `None` if `overflow` forbids the write.
    fn set(self, string: &mut [u8], number: i128, overflow: Overflow) -> Option<i64> {
        let values = self.values();
        let number = match overflow {
            Overflow::Wrap => self.wrap(number),
            Overflow::Saturate => number.clamp(values.start, values.end - 1) as i64,
            Overflow::Fail => values.contains(&number).then_some(number as i64)?,
        };
        for (shift, at) in self.bits().rev().enumerate() {
            let (byte, mask) = (&mut string[at / 8], 0x80 >> (at % 8));
            *byte = if (number >> shift) & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
        Some(number)
    }
}

/// Parses an offset in units of `unit` bits. As in Redis, the result must be below 2^32.
fn bit_offset(argument: &[u8], unit: i64) -> Result<usize, Refusal> {
    let offset = u32::try_from(integer_or(argument, BAD_OFFSET)?.saturating_mul(unit)).map_err(|_| BAD_OFFSET)?;
    Ok(offset as usize)
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// A subcommand of `BITFIELD`.
#[derive(Clone, Copy)]
enum Access {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

impl Access {
    fn apply(self, field: Field, string: &mut [u8]) -> Frame {
        let old = field.get(string);
        let result = match self {
            Access::Get => Some(old),
            Access::Set(number, overflow) => {
                // Redis takes a negative number for an unsigned field as a very large one.
                let number = if field.is_signed { i128::from(number) } else { i128::from(number as u64) };
                field.set(string, number, overflow).map(|_| old)
            }
            Access::Increment(by, overflow) => field.set(string, i128::from(old) + i128::from(by), overflow),
        };
        result.map_or(Frame::Null, Frame::Integer)
    }
}

fn setbit(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let field = Field::bit(&call.arguments[2])?;
    let Ok(bit @ (0 | 1)) = integer(&call.arguments[3]) else {
        return Err("ERR bit is not an integer or out of range".into());
    };
    check_no_op_id(call, RETRY_MISREPORTS)?;
    Ok(rewrite(call, field.string_length(), move |string| Access::Set(bit, Overflow::Wrap).apply(field, string)))
}

fn getbit(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let field = Field::bit(&call.arguments[2])?;
    Ok(read_string(&call.arguments[1], move |string| Frame::Integer(field.get(string.unwrap_or_default()))))
}

fn bitfield(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let accesses = subcommands(&call.arguments[2..])?;
    let written = accesses.iter().filter(|(_, access)| !matches!(access, Access::Get));
    let Some(length) = written.map(|(field, _)| field.string_length()).max() else {
        return Ok(read_string(&call.arguments[1], move |string| {
            let string = string.unwrap_or_default();
            Frame::Array(accesses.iter().map(|(field, _)| Frame::Integer(field.get(string))).collect())
        }));
    };
    if call.name == "bitfield_ro" {
        return Err("ERR BITFIELD_RO only supports the GET subcommand".into());
    }
    check_no_op_id(call, RETRY_MISREPORTS)?;
    Ok(rewrite(call, length, move |string| {
        Frame::Array(accesses.iter().map(|(field, access)| access.apply(*field, string)).collect())
    }))
}

fn subcommands(mut arguments: &[Bytes]) -> Result<Vec<(Field, Access)>, Refusal> {
    let (mut accesses, mut overflow) = (Vec::new(), Overflow::Wrap);
    while let [name, operands @ ..] = arguments {
        arguments = match (word(name).as_str(), operands) {
            ("GET", [encoding, offset, rest @ ..]) => {
                accesses.push((Field::parse(encoding, offset)?, Access::Get));
                rest
            }
            (name @ ("SET" | "INCRBY"), [encoding, offset, number, rest @ ..]) => {
                let access = if name == "SET" { Access::Set } else { Access::Increment };
                accesses.push((Field::parse(encoding, offset)?, access(integer(number)?, overflow)));
                rest
            }
            ("OVERFLOW", [mode, rest @ ..]) => {
                overflow = match word(mode).as_str() {
                    "WRAP" => Overflow::Wrap,
                    "SAT" => Overflow::Saturate,
                    "FAIL" => Overflow::Fail,
                    _ => return Err("ERR Invalid OVERFLOW type specified".into()),
                };
                rest
            }
            _ => return Err(SYNTAX.into()),
        };
    }
    Ok(accesses)
}

/// The range of `BITCOUNT` or `BITPOS`, in units of `unit` bits. A negative index counts from the end of the string.
struct Span {
    start: i64,
    end: i64,
    unit: usize,
}

impl Span {
    /// Parses `[start [end [BYTE | BIT]]]`.
    fn parse(arguments: &[Bytes]) -> Result<Self, Refusal> {
        let unit = match arguments.get(2..).unwrap_or_default() {
            [] => Ok(8),
            [unit] if is(unit, "BYTE") => Ok(8),
            [unit] if is(unit, "BIT") => Ok(1),
            [_] => Err(SYNTAX),
            _ => return Err(SYNTAX.into()),
        };
        let index = |at: usize, default| arguments.get(at).map_or(Ok(default), |index| integer(index));
        Ok(Self { start: index(0, 0)?, end: index(1, -1)?, unit: unit? })
    }

    fn bits(&self, string: &[u8]) -> Range<usize> {
        let length = (string.len() * 8 / self.unit) as i64;
        let index = |index: i64| if index < 0 { (length + index).max(0) } else { index };
        let (first, last) = (index(self.start), index(self.end).min(length - 1));
        if first > last { 0..0 } else { first as usize * self.unit..(last as usize + 1) * self.unit }
    }
}

/// Returns the index of each byte that overlaps `bits`, with a mask of the overlap.
fn masks(bits: Range<usize>) -> impl Iterator<Item = (usize, u8)> {
    (bits.start / 8..bits.end.div_ceil(8)).map(move |at| {
        (at, (0xff >> bits.start.saturating_sub(at * 8)) & (0xff << (at * 8 + 8).saturating_sub(bits.end)))
    })
}

fn bitcount(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let span = if call.arguments.len() == 3 { Err(SYNTAX.into()) } else { Span::parse(&call.arguments[2..]) };
    // Redis checks the range only if the key exists.
    Ok(read_string(&call.arguments[1], move |string| match (string, span) {
        (None, _) => Frame::Integer(0),
        (_, Err(refusal)) => Frame::Error(refusal),
        (_, Ok(span)) if span.start < 0 && span.end < span.start => Frame::Integer(0),
        (Some(string), Ok(span)) => {
            Frame::Integer(masks(span.bits(string)).map(|(at, mask)| i64::from((string[at] & mask).count_ones())).sum())
        }
    }))
}

fn bitpos(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let bit @ (0 | 1) = integer(&call.arguments[2])? else { return Err("ERR The bit argument must be 1 or 0.".into()) };
    let (span, has_end) = (Span::parse(&call.arguments[3..]), call.arguments.len() > 4);
    Ok(read_string(&call.arguments[1], move |string| match (string, span) {
        (None, _) => Frame::Integer(if bit == 1 { -1 } else { 0 }),
        (_, Err(refusal)) => Frame::Error(refusal),
        (Some(string), Ok(span)) => {
            let bits = span.bits(string);
            // Without an end, the string counts as padded with zeros.
            let padding = (bit == 0 && !has_end && !bits.is_empty()).then_some(bits.end);
            let found = masks(bits).find_map(|(at, mask)| {
                let matching = mask & if bit == 1 { string[at] } else { !string[at] };
                (matching != 0).then(|| at * 8 + matching.leading_zeros() as usize)
            });
            Frame::Integer(found.or(padding).map_or(-1, |at| at as i64))
        }
    }))
}

fn bitop(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let (destination, sources) = (call.arguments[2].clone(), &call.arguments[3..]);
    let combine: fn(&[Bytes]) -> Vec<u8> = match word(&call.arguments[1]).as_str() {
        "AND" => |strings| fold(strings, 0xff, |result, byte| result & byte),
        "OR" => |strings| fold(strings, 0, |result, byte| result | byte),
        "XOR" => |strings| fold(strings, 0, |result, byte| result ^ byte),
        "NOT" if sources.len() == 1 => |strings| fold(strings, 0, |_, byte| !byte),
        "NOT" => return Err("ERR BITOP NOT must be called with a single source key.".into()),
        _ => return Err(SYNTAX.into()),
    };
    if sources.contains(&destination) && (is(&call.arguments[1], "XOR") || is(&call.arguments[1], "NOT")) {
        check_no_op_id(call, RETRY_READS_RESULT)?;
    }
    let reads = sources.iter().map(|key| (Key::new(key.clone()), Op::Get)).collect();
    Ok(Plan::with_results(reads, vec![destination.clone()], move |results| {
        let mut strings = Vec::new();
        for result in results {
            match result {
                Ok(Reply::Value(string)) => strings.push(string.unwrap_or_default()),
                Ok(other) => return Plan::Now(unexpected(&other)),
                Err(error) => return Plan::Now(error::frame(&error)),
            }
        }
        let value = Bytes::from(combine(&strings));
        let length = value.len() as i64;
        let set = Op::Set { value, expiry: SetExpiry::Never, condition: Condition::Always, old: false };
        Plan::one_with(&destination, if length == 0 { Op::Delete } else { set }, move |_| Frame::Integer(length))
    }))
}

/// Combines `strings` byte by byte, as if the shorter ones were padded with zeros.
fn fold(strings: &[Bytes], initial: u8, combine: impl Fn(u8, u8) -> u8) -> Vec<u8> {
    let lengths = || strings.iter().map(Bytes::len);
    let mut result = vec![initial; lengths().min().unwrap_or(0)];
    // Combining with the padding once has the same effect as doing so for every short string.
    result.resize(lengths().max().unwrap_or(0), combine(initial, 0));
    for string in strings {
        result.iter_mut().zip(string).for_each(|(result, byte)| *result = combine(*result, *byte));
    }
    result
}
