//! `cjson.encode` and `cjson.decode`.
//!
//! Encoding follows the output of Redis's `cjson`, which keeps bytes that are not UTF-8. Decoding builds Lua values
//! directly, so that the interpreter's memory limit applies to them.

use std::fmt;

use mlua::{Error, Lua, Table, Value};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::errors::out_of_memory;
use super::meter::Meter;

/// The maximum nesting of encoded tables. The parser has the same limit.
const DEPTH_MAX: usize = 128;
/// An array whose highest index exceeds this is refused as too sparse if more than half of its elements are `nil`.
const SPARSE_LENGTH_MAX: i64 = 10;

/// Returns `value` as JSON. Fails if the text exceeds the script's memory limit, or if the script must end.
pub(super) fn encode(lua: &Lua, value: &Value, meter: &Meter) -> mlua::Result<Vec<u8>> {
    let mut encoder = Encoder { lua, out: Vec::new(), meter };
    encoder.value(value, 0)?;
    Ok(encoder.out)
}

struct Encoder<'a> {
    lua: &'a Lua,
    out: Vec<u8>,
    meter: &'a Meter,
}

impl Encoder<'_> {
    fn put(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        self.meter.check_stop()?;
        if self.out.len() + bytes.len() > self.meter.bytes_max {
            return Err(out_of_memory());
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.meter.checkpoint(self.lua, self.out.len())?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.put(b"null"),
            Value::Boolean(is_true) => self.put(is_true.to_string().as_bytes()),
            Value::Number(number) if !number.is_finite() => Err(refused("number: must not be NaN or Inf")),
            Value::Integer(_) | Value::Number(_) => self.text(value),
            Value::String(_) => self.quoted(value),
            Value::Table(_) if depth == DEPTH_MAX => Err(refused("table: excessive nesting")),
            Value::Table(table) => match array_length(table)? {
                Some(length) => self.array(table, length, depth),
                None => self.object(table, depth),
            },
            other => Err(refused(&format!("{}: type not supported", other.type_name()))),
        }
    }

    fn array(&mut self, table: &Table, length: i64, depth: usize) -> mlua::Result<()> {
        for at in 1..=length {
            self.put(if at == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get::<Value>(at)?, depth + 1)?;
        }
        self.put(b"]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.put(b"{")?;
        for (at, entry) in table.pairs::<Value, Value>().enumerate() {
            let (name, value) = entry?;
            if at > 0 {
                self.put(b",")?;
            }
            self.quoted(&name)?;
            self.put(b":")?;
            self.value(&value, depth + 1)?;
        }
        self.put(b"}")
    }

    fn quoted(&mut self, value: &Value) -> mlua::Result<()> {
        self.put(b"\"")?;
        self.text(value)?;
        self.put(b"\"")
    }

    /// Writes a string with escapes, or a number with Lua's 14 significant digits.
    fn text(&mut self, value: &Value) -> mlua::Result<()> {
        let text = self.lua.coerce_string(value.clone())?;
        let text = text.ok_or_else(|| refused("table: a key must be a number or a string"))?.as_bytes();
        for byte in text.iter().copied() {
            match byte {
                b'"' | b'\\' | b'/' => self.put(&[b'\\', byte])?,
                0x08 => self.put(b"\\b")?,
                0x0c => self.put(b"\\f")?,
                b'\n' => self.put(b"\\n")?,
                b'\r' => self.put(b"\\r")?,
                b'\t' => self.put(b"\\t")?,
                _ if byte.is_ascii_control() => self.put(format!("\\u{byte:04x}").as_bytes())?,
                _ => self.put(&[byte])?,
            }
        }
        Ok(())
    }
}

/// Returns a table's highest key, or `None` if it is empty or has a key that is not a positive integer. Fails if the
/// array is too sparse (see [`SPARSE_LENGTH_MAX`]).
fn array_length(table: &Table) -> mlua::Result<Option<i64>> {
    let (mut length, mut count) = (0_i64, 0_i64);
    for entry in table.pairs::<Value, Value>() {
        match entry?.0 {
            Value::Integer(index) if index > 0 => (length, count) = (length.max(index), count + 1),
            _ => return Ok(None),
        }
    }
    if length > SPARSE_LENGTH_MAX.max(2 * count) {
        return Err(refused("table: excessively sparse array"));
    }
    Ok((length > 0).then_some(length))
}

fn refused(what: &str) -> Error {
    Error::runtime(format!("Cannot serialise {what}"))
}

/// Parses one JSON value. `null` becomes `cjson.null`.
pub(super) fn decode(lua: &Lua, text: &[u8], meter: &Meter) -> mlua::Result<Value> {
    let mut parser = serde_json::Deserializer::from_slice(text);
    let value = Builder { lua, meter }.deserialize(&mut parser).and_then(|value| parser.end().map(|()| value));
    // The builder fails only if an allocation is refused or the script must end.
    value.map_err(
        |error| if error.is_data() { out_of_memory() } else { Error::runtime(format!("invalid JSON: {error}")) },
    )
}

#[derive(Clone, Copy)]
struct Builder<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        self.meter.checkpoint(self.lua, 0).map_err(<D::Error as de::Error>::custom)?;
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Number(value as f64))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Number(value as f64))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Number(value))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Value, E> {
        self.lua.create_string(value).map(Value::String).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let table = self.lua.create_table().map_err(<A::Error as de::Error>::custom)?;
        while let Some(element) = elements.next_element_seed(self)? {
            table.raw_push(element).map_err(<A::Error as de::Error>::custom)?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let table = self.lua.create_table().map_err(<A::Error as de::Error>::custom)?;
        while let Some((name, value)) = entries.next_entry_seed(self, self)? {
            table.raw_set(name, value).map_err(<A::Error as de::Error>::custom)?;
        }
        Ok(Value::Table(table))
    }
}
