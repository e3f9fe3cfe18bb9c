//! The `struct` library, as Redis has it on a little-endian 64-bit machine.

use mlua::{Error, FromLua, Lua, LuaString, Table};

use super::meter::Meter;
use super::state::Run;

const INTEGER_BYTES_MAX: usize = 32;

/// Returns the functions from which `libraries.lua` builds the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let pack = lua.create_function(|lua, (format, values): (LuaString, Table)| {
        lua.create_string(Format::new(lua, &Run::of(lua).meter, &format.as_bytes()).pack(&values)?)
    })?;
    let unpack = lua.create_function(|lua, (format, data, position): (LuaString, LuaString, i64)| {
        Format::new(lua, &Run::of(lua).meter, &format.as_bytes()).unpack(&data.as_bytes(), position)
    })?;
    let size =
        lua.create_function(|lua, format: LuaString| Format::new(lua, &Run::of(lua).meter, &format.as_bytes()).size())?;
    lua.create_table_from([("pack", pack), ("unpack", unpack), ("size", size)])
}

/// One value or padding byte of a format.
struct Field {
    code: u8,
    /// The field's offset, after alignment.
    start: usize,
    /// The field's size, or 0 if that depends on the data.
    size: usize,
}

/// The unread part of a format string, and the options that are in force.
struct Format<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

fn fail<T>(text: impl std::fmt::Display) -> mlua::Result<T> {
    Err(Error::runtime(text))
}

fn argument<T: FromLua>(values: &Table, at: usize, kind: &str) -> mlua::Result<T> {
    values.raw_get(at).or_else(|_| fail(format!("bad argument #{} to 'pack' ({kind} expected)", at + 1)))
}

impl<'a> Format<'a> {
    fn new(lua: &'a Lua, meter: &'a Meter, rest: &'a [u8]) -> Self {
        Self { lua, meter, rest, is_big_endian: false, alignment: 1 }
    }

    fn number_or(&mut self, default: usize) -> mlua::Result<usize> {
        let digits;
        (digits, self.rest) = self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        match String::from_utf8_lossy(digits).parse::<i32>() {
            Ok(number) => Ok(number as usize),
            Err(_) if digits.is_empty() => Ok(default),
            Err(_) => fail("integral size overflow"),
        }
    }

    /// Returns the next field, which follows `offset` bytes of data.
    fn field(&mut self, offset: usize) -> mlua::Result<Option<Field>> {
        while let Some(&code) = self.rest.split_off_first().filter(|code| **code != 0) {
            self.meter.checkpoint(self.lua, 0)?;
            let size = match code {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'i' | b'I' => self.number_or(4)?,
                b'c' => return Ok(Some(Field { code, start: offset, size: self.number_or(1)? })),
                b's' => 0,
                _ => {
                    self.set_option(code)?;
                    continue;
                }
            };
            if size > INTEGER_BYTES_MAX {
                return fail(format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"));
            }
            let mask = size.clamp(1, self.alignment) - 1;
            return Ok(Some(Field { code, start: offset + ((mask + 1 - (offset & mask)) & mask), size }));
        }
        Ok(None)
    }

    fn set_option(&mut self, code: u8) -> mlua::Result<()> {
        match code {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = code == b'>',
            b'!' => match self.number_or(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                alignment => return fail(format!("alignment {alignment} is not a power of 2")),
            },
            _ => return fail(format!("invalid format option '{}'", char::from(code))),
        }
        Ok(())
    }

    fn size(mut self) -> mlua::Result<usize> {
        let mut offset = 0;
        while let Some(Field { code, start, size }) = self.field(offset)? {
            if size == 0 && matches!(code, b'c' | b's') {
                return fail("options 'c0' and 's' have no fixed size");
            }
            offset = start + size;
        }
        Ok(offset)
    }

    fn pack(mut self, values: &Table) -> mlua::Result<Vec<u8>> {
        let (mut out, mut used) = (Vec::new(), 0);
        while let Some(Field { code, start, size }) = self.field(out.len())? {
            out.resize(start, 0);
            used += usize::from(code != b'x');
            match code {
                b'x' => out.push(0),
                b'c' | b's' => {
                    let text = argument::<LuaString>(values, used, "string")?.as_bytes();
                    let Some(text) = text.get(..if size == 0 { text.len() } else { size }) else {
                        return fail(format!("bad argument #{} to 'pack' (string too short)", used + 1));
                    };
                    self.meter.reserve(self.lua, start + text.len())?;
                    out.extend_from_slice(text);
                    out.extend((code == b's').then_some(0));
                }
                _ => {
                    out.extend(to_bits(code, argument(values, used, "number")?).to_le_bytes());
                    out.resize(start + size, 0);
                    if self.is_big_endian {
                        out[start..].reverse();
                    }
                }
            }
        }
        Ok(out)
    }

    /// Returns the values from the 1-based `position` on, followed by the next position, and their number.
    fn unpack(mut self, data: &[u8], position: i64) -> mlua::Result<(Table, usize)> {
        if position < 1 {
            return fail("bad argument #3 to 'unpack' (offset must be 1 or greater)");
        }
        let (values, mut offset) = (self.lua.create_table()?, position as usize - 1);
        while let Some(Field { code, start, size }) = self.field(offset)? {
            let too_short = || Error::runtime("bad argument #2 to 'unpack' (data string too short)");
            let rest = data.get(start..).ok_or_else(too_short)?;
            let size = match (code, size) {
                (b's', _) => {
                    rest.iter().position(|byte| *byte == 0).map_or_else(|| fail("unfinished string in data"), Ok)?
                }
                (b'c', 0) => values.raw_pop::<usize>().or_else(|_| fail("format 'c0' needs a previous size"))?,
                _ => size,
            };
            let bytes = rest.get(..size).ok_or_else(too_short)?;
            match code {
                b'x' => {}
                b'c' | b's' => values.raw_push(self.lua.create_string(bytes)?)?,
                _ => values.raw_push(self.number(code, bytes))?,
            }
            offset = start + size + usize::from(code == b's');
        }
        values.raw_push(offset + 1)?;
        let count = values.raw_len();
        Ok((values, count))
    }

    fn number(&self, code: u8, bytes: &[u8]) -> f64 {
        let append = |bits: u64, byte: &u8| (bits << 8) | u64::from(*byte);
        let bits = if self.is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
        let unused = 64 - 8 * bytes.len().clamp(1, 8);
        match code {
            b'f' => f32::from_bits(bits as u32).into(),
            b'd' => f64::from_bits(bits),
            _ if code.is_ascii_lowercase() => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

fn to_bits(code: u8, number: f64) -> u64 {
    match code {
        b'f' => (number as f32).to_bits().into(),
        b'd' => number.to_bits(),
        _ if number < 0.0 => number as i64 as u64,
        _ => number as u64,
    }
}
