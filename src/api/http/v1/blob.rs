//! Byte strings in JSON: a string if they are readable text, otherwise `{"base64": "..."}`.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde::de::{self, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::openapi::schema::AdditionalProperties;
use utoipa::openapi::{ObjectBuilder, OneOfBuilder, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

const BASE64_PATTERN: &str = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";

/// A key, value, member or field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Blob(pub Bytes);

impl Blob {
    pub fn list(items: Vec<Bytes>) -> Vec<Self> {
        items.into_iter().map(Self).collect()
    }

    pub fn into_bytes(items: Vec<Self>) -> Vec<Bytes> {
        items.into_iter().map(|item| item.0).collect()
    }

    /// Returns the bytes as text if they are UTF-8 without control characters that JSON escapes as `\u00XX`. The JSON
    /// form of such text is at most twice as long as the bytes.
    fn text(&self) -> Option<&str> {
        let is_plain = self.0.iter().all(|byte| *byte >= b' ' || b"\t\n\r".contains(byte));
        std::str::from_utf8(&self.0).ok().filter(|_| is_plain)
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Some(text) = self.text() {
            return serializer.serialize_str(text);
        }
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_entry("base64", &BASE64_STANDARD.encode(&self.0))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(BlobVisitor)
    }
}

struct BlobVisitor;

impl<'de> Visitor<'de> for BlobVisitor {
    type Value = Blob;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(r#"a string or {"base64": "..."}"#)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Blob, E> {
        Ok(Blob(Bytes::copy_from_slice(text.as_bytes())))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Blob, A::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Encoded {
            base64: String,
        }
        let encoded = Encoded::deserialize(de::value::MapAccessDeserializer::new(map))?;
        match BASE64_STANDARD.decode(encoded.base64) {
            Ok(bytes) => Ok(Blob(bytes.into())),
            Err(error) => Err(de::Error::custom(format_args!("invalid base64: {error}"))),
        }
    }
}

impl PartialSchema for Blob {
    fn schema() -> RefOr<Schema> {
        let string = || ObjectBuilder::new().schema_type(Type::String);
        let encoded = ObjectBuilder::new()
            .property("base64", string().pattern(Some(BASE64_PATTERN)))
            .required("base64")
            .additional_properties(Some(AdditionalProperties::<Schema>::FreeForm(false)));
        let description = "Bytes: a string stands for its UTF-8 encoding. Replies use base64 for anything but text.";
        OneOfBuilder::new().item(string()).item(encoded).description(Some(description)).into()
    }
}

impl ToSchema for Blob {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_survive_json() {
        let cases: [(&[u8], &str); 4] = [
            (b"", r#""""#),
            ("é\n".as_bytes(), r#""é\n""#),
            (b"\xff", r#"{"base64":"/w=="}"#),
            (b"\0", r#"{"base64":"AA=="}"#),
        ];
        for (bytes, json) in cases {
            let blob = Blob(Bytes::from_static(bytes));
            assert_eq!(serde_json::to_string(&blob).unwrap(), json);
            assert_eq!(serde_json::from_str::<Blob>(json).unwrap(), blob);
        }
        for wrong in ["1", "null", "{}", r#"{"base64":"*"}"#, r#"{"base64":"","more":1}"#] {
            assert!(serde_json::from_str::<Blob>(wrong).is_err(), "{wrong}");
        }
    }
}
