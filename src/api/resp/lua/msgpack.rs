//! The `cmsgpack` library, with the encoding choices and error texts of Redis's.

use mlua::{Error, Lua, LuaString, Table, Value};
use rmp::{Marker, decode, encode};

use super::meter::Meter;
use super::state::Run;

/// A table at this depth is packed as `nil`, which also ends a cycle.
const PACK_DEPTH_MAX: usize = 16;
const UNPACK_DEPTH_MAX: usize = 128;

/// Returns the functions from which `libraries.lua` builds the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let pack = |lua: &Lua, (values, count): (Table, usize)| {
        if count == 0 {
            return Err(Error::runtime("MessagePack pack needs input."));
        }
        let run = Run::of(lua);
        let mut packer = Packer { lua, meter: &run.meter, out: Vec::new() };
        (1..=count).try_for_each(|at| packer.value(&values.raw_get(at)?, 0))?;
        lua.create_string(packer.out)
    };
    let unpack = |lua: &Lua, (data, limit, offset): (LuaString, i64, i64)| {
        unpack(lua, &Run::of(lua).meter, &data.as_bytes(), limit, offset)
    };
    lua.create_table_from([("pack", lua.create_function(pack)?), ("unpack", lua.create_function(unpack)?)])
}

struct Packer<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    out: Vec<u8>,
}

fn written<T>(result: Result<T, impl std::fmt::Display>) -> mlua::Result<()> {
    result.map(drop).map_err(Error::runtime)
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        let (out, text_bytes) = (&mut self.out, value.as_string().map_or(0, |text| text.as_bytes().len()));
        self.meter.reserve(self.lua, out.len() + text_bytes)?;
        match value {
            Value::Boolean(is_true) => written(encode::write_bool(out, *is_true)),
            Value::Integer(number) => self.number(*number as f64),
            Value::Number(number) => self.number(*number),
            Value::String(text) => {
                written(encode::write_str_len(out, u32::try_from(text_bytes).map_err(Error::runtime)?))?;
                out.extend_from_slice(&text.as_bytes());
                Ok(())
            }
            Value::Table(table) if depth < PACK_DEPTH_MAX => self.table(table, depth + 1),
            _ => written(encode::write_nil(out)),
        }
    }

    /// Writes a number in the shortest form that keeps its value.
    fn number(&mut self, number: f64) -> mlua::Result<()> {
        if number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number) {
            written(encode::write_sint(&mut self.out, number as i64))
        } else if f64::from(number as f32) == number {
            written(encode::write_f32(&mut self.out, number as f32))
        } else {
            written(encode::write_f64(&mut self.out, number))
        }
    }

    /// Writes a table as an array if its keys are exactly 1 to n, and otherwise as a map.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let (mut count, mut highest) = (0_u32, 0);
        for entry in table.pairs::<Value, Value>() {
            self.meter.check_stop()?;
            count += 1;
            highest = highest.max(entry?.0.as_integer().filter(|index| *index > 0).unwrap_or(i64::MAX));
        }
        if highest == i64::from(count) {
            written(encode::write_array_len(&mut self.out, count))?;
            return (1..=count).try_for_each(|at| self.value(&table.raw_get(at)?, depth));
        }
        written(encode::write_map_len(&mut self.out, count))?;
        table.pairs::<Value, Value>().try_for_each(|entry| {
            let (name, value) = entry?;
            self.value(&name, depth)?;
            self.value(&value, depth)
        })
    }
}

/// Returns up to `limit` values from `offset` on, their number, and the next offset, which is -1 at the end.
fn unpack(lua: &Lua, meter: &Meter, data: &[u8], limit: i64, offset: i64) -> mlua::Result<(Table, i64, i64)> {
    if offset < 0 || limit < 0 {
        return Err(Error::runtime(format!("Invalid request to unpack with offset of {offset} and limit of {limit}.")));
    }
    let beyond = || Error::runtime(format!("Start offset {offset} greater than input length {}.", data.len()));
    let mut unpacker = Unpacker { lua, meter, rest: data.get(offset as usize..).ok_or_else(beyond)? };
    let (values, mut count) = (lua.create_table()?, 0);
    while count < limit && !unpacker.rest.is_empty() {
        count += 1;
        values.raw_set(count, unpacker.value(0)?)?;
    }
    Ok((values, count, if unpacker.rest.is_empty() { -1 } else { (data.len() - unpacker.rest.len()) as i64 }))
}

struct Unpacker<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    rest: &'a [u8],
}

fn present<T>(read: Option<T>) -> mlua::Result<T> {
    read.ok_or_else(|| Error::runtime("Missing bytes in input."))
}

impl Unpacker<'_> {
    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        use Marker::*;
        self.meter.checkpoint(self.lua, 0)?;
        if depth > UNPACK_DEPTH_MAX {
            return Err(Error::runtime(format!("MessagePack input has more than {UNPACK_DEPTH_MAX} levels.")));
        }
        let rest = &mut self.rest;
        Ok(match Marker::from_u8(*present(rest.first())?) {
            Null => present(decode::read_nil(rest).ok()).map(|()| Value::Nil)?,
            True | False => Value::Boolean(present(decode::read_bool(rest).ok())?),
            FixPos(_) | FixNeg(_) | U8 | U16 | U32 | U64 | I8 | I16 | I32 | I64 => {
                Value::Number(present(decode::read_int(rest).ok())?)
            }
            F32 => Value::Number(present(decode::read_f32(rest).ok())?.into()),
            F64 => Value::Number(present(decode::read_f64(rest).ok())?),
            FixStr(_) | Str8 | Str16 | Str32 => {
                let length = present(decode::read_str_len(rest).ok())? as usize;
                Value::String(self.lua.create_string(present(rest.split_off(..length))?)?)
            }
            FixArray(_) | Array16 | Array32 => {
                let table = self.lua.create_table()?;
                for at in 1..=present(decode::read_array_len(rest).ok())? {
                    table.raw_set(at, self.value(depth + 1)?)?;
                }
                Value::Table(table)
            }
            FixMap(_) | Map16 | Map32 => {
                let table = self.lua.create_table()?;
                for _ in 0..present(decode::read_map_len(rest).ok())? {
                    let name = self.value(depth + 1)?;
                    if name.is_nil() || name.as_number().is_some_and(f64::is_nan) {
                        return Err(Error::runtime("table index is nil or NaN"));
                    }
                    table.raw_set(name, self.value(depth + 1)?)?;
                }
                Value::Table(table)
            }
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }
}
