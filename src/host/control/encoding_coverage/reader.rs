//! A deserializer for the format of `wire::codec` that records which variants a value uses, and which it could use.

use std::any::type_name;
use std::collections::BTreeMap;

use serde::de::value::{Error, U64Deserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

use crate::data::context::with_interval_encoding;
use crate::wire::codec;

/// The only case of an option or a collection. An empty one would hide the enums inside its elements.
const NOT_EMPTY: &str = "(not empty)";

/// Maps each case of each type in the samples to whether some sample has that case. The cases of an enum are its variants.
#[derive(Default)]
pub(super) struct Coverage(BTreeMap<(&'static str, &'static str), bool>);

impl Coverage {
    /// Decodes all of `bytes`, which begin with a version byte, as a `T`.
    pub fn add<T: DeserializeOwned>(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let mut reader = Reader { rest: bytes, coverage: self };
        reader.take(1)?;
        let mut read = || T::deserialize(&mut reader);
        if codec::is_v7(bytes) { with_interval_encoding(read) } else { read() }?;
        if reader.rest.is_empty() { Ok(()) } else { Err(Error::custom("bytes are left over")) }
    }

    /// Returns the type and the name of each case that no sample has.
    pub fn missing(&self) -> Vec<(&'static str, &'static str)> {
        self.0.iter().filter(|(_, is_covered)| !**is_covered).map(|(case, _)| *case).collect()
    }

    /// Returns true if some sample contains the enum with this path below the crate's root.
    pub fn has_enum(&self, path: &str) -> bool {
        let path = format!("{}::{path}", env!("CARGO_CRATE_NAME"));
        self.0.keys().any(|(name, _)| name.split('<').next() == Some(&path))
    }

    fn record(&mut self, of: &'static str, case: &'static str, is_covered: bool) {
        *self.0.entry((of, case)).or_default() |= is_covered;
    }
}

struct Reader<'de> {
    rest: &'de [u8],
    coverage: &'de mut Coverage,
}

impl<'de> Reader<'de> {
    fn take(&mut self, count: usize) -> Result<&'de [u8], Error> {
        self.rest.split_off(..count).ok_or_else(|| Error::custom("the sample is truncated"))
    }

    fn little_endian(&mut self, width: usize) -> Result<u128, Error> {
        Ok(self.take(width)?.iter().rev().fold(0, |number, byte| (number << 8) | u128::from(*byte)))
    }

    /// Reads a number below 251, or one of the markers 251 to 254 and then a number of 2, 4, 8 or 16 bytes.
    fn varint(&mut self) -> Result<u128, Error> {
        match self.little_endian(1)? {
            marker @ 251.. => self.little_endian(2 << (marker - 251)),
            small => Ok(small),
        }
    }

    fn zigzag(&mut self) -> Result<i128, Error> {
        self.varint().map(|number| (number >> 1) as i128 ^ -((number & 1) as i128))
    }

    fn bytes(&mut self) -> Result<&'de [u8], Error> {
        let length = self.varint()?;
        self.take(length as usize)
    }

    /// Reads the number of elements of an option or a collection whose type is `of`.
    fn length(&mut self, of: &'static str) -> Result<usize, Error> {
        let length = self.varint()?;
        self.coverage.record(of, NOT_EMPTY, length > 0);
        Ok(length as usize)
    }
}

/// Defines the methods that pass one scalar from `$reader` to the visitor.
macro_rules! scalars {
    ($reader:ident; $($($method:ident)* => $visit:ident($value:expr);)*) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let $reader = self;
            visitor.$visit($value)
        }
    )*)*};
}

type Names = &'static [&'static str];

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    scalars! {
        reader;
        deserialize_bool => visit_bool(reader.little_endian(1)? == 1);
        deserialize_u8 => visit_u8(reader.little_endian(1)? as u8);
        deserialize_i8 => visit_i8(reader.little_endian(1)? as i8);
        deserialize_u16 deserialize_u32 deserialize_u64 => visit_u64(reader.varint()? as u64);
        deserialize_i16 deserialize_i32 deserialize_i64 => visit_i64(reader.zigzag()? as i64);
        deserialize_u128 => visit_u128(reader.varint()?);
        deserialize_i128 => visit_i128(reader.zigzag()?);
        deserialize_f32 => visit_f32(f32::from_bits(reader.little_endian(4)? as u32));
        deserialize_f64 => visit_f64(f64::from_bits(reader.little_endian(8)? as u64));
        deserialize_bytes deserialize_byte_buf => visit_borrowed_bytes(reader.bytes()?);
        deserialize_str deserialize_string => visit_str(str::from_utf8(reader.bytes()?).map_err(Error::custom)?);
    }

    serde::forward_to_deserialize_any!(char unit_struct tuple_struct identifier ignored_any);

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(format!("{} needs a method for {}", file!(), type_name::<V::Value>())))
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.length(type_name::<V::Value>())? == 0 { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements { left: self.length(type_name::<V::Value>())?, reader: self })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Elements { left: self.length(type_name::<V::Value>())?, reader: self })
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements { left: length, reader: self })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, variants: Names, visitor: V) -> Result<V::Value, Error> {
        // The index is read twice: here, and by `variant_seed`.
        let start = self.rest;
        let index = self.varint()? as usize;
        self.rest = start;
        for (at, variant) in variants.iter().enumerate() {
            // Serde's name of the type has no module, and several enums share a name.
            self.coverage.record(type_name::<V::Value>(), variant, at == index);
        }
        visitor.visit_enum(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> EnumAccess<'de> for &mut Reader<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(U64Deserializer::<Error>::new(self.varint()? as u64))?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Reader<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

/// The remaining elements of a sequence, entries of a map or fields of a struct.
struct Elements<'a, 'de> {
    left: usize,
    reader: &'a mut Reader<'de>,
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }
}

impl<'de> MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Serialize, Deserialize)]
    enum Outer {
        Plain,
        Nested(Option<Vec<Inner>>),
    }

    #[derive(Serialize, Deserialize)]
    enum Inner {
        Plain,
        Numbers { wide: u128, negative: i64 },
    }

    #[test]
    fn a_case_is_missing_until_every_nested_variant_has_a_sample() {
        let mut coverage = Coverage::default();
        let mut missing_after = |sample: Outer| {
            coverage.add::<Outer>(&codec::encode(&sample)).unwrap();
            coverage.missing()
        };
        let numbers = Inner::Numbers { wide: u128::MAX, negative: -300 };
        assert_eq!(missing_after(Outer::Plain), [(type_name::<Outer>(), "Nested")]);
        assert_eq!(missing_after(Outer::Nested(None)), [(type_name::<Option<Vec<Inner>>>(), NOT_EMPTY)]);
        assert_eq!(missing_after(Outer::Nested(Some(Vec::new()))), [(type_name::<Vec<Inner>>(), NOT_EMPTY)]);
        assert_eq!(missing_after(Outer::Nested(Some(vec![numbers]))), [(type_name::<Inner>(), "Plain")]);
        assert!(missing_after(Outer::Nested(Some(vec![Inner::Plain]))).is_empty());
    }

    #[test]
    fn a_truncated_or_overlong_sample_and_an_unknown_variant_are_refused() {
        for bytes in [&[5, 1][..], &[5, 0, 0], &[5, 2]] {
            assert!(Coverage::default().add::<Outer>(bytes).is_err(), "{bytes:?}");
        }
    }
}
