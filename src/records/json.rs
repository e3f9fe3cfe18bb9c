//! The JSON form of bytes that may not be UTF-8.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde_json::{Value, json};

/// Encodes bytes as a JSON string, or as `{"base64": "..."}` if they are not valid UTF-8.
pub fn json_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::String(text.to_owned()),
        Err(_) => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
    }
}

/// Decodes the output of [`json_bytes`]. A JSON integer is accepted as its decimal text. The error message lists the
/// accepted forms.
pub fn bytes_of_json(value: &Value) -> Result<Bytes, String> {
    match value {
        Value::String(text) => Ok(Bytes::copy_from_slice(text.as_bytes())),
        Value::Number(number) if number.is_f64() => {
            Err(format!("{number} may have been written otherwise: put it in quotes"))
        }
        Value::Number(number) => Ok(Bytes::from(number.to_string())),
        Value::Object(fields) => match (fields.len(), fields.get("base64")) {
            (1, Some(Value::String(text))) => {
                let decoded = BASE64_STANDARD.decode(text);
                decoded.map(Bytes::from).map_err(|error| format!("the base64 is damaged: {error}"))
            }
            _ => Err("an object may only be {\"base64\": \"...\"} here".into()),
        },
        _ => Err("use a string, a number or {\"base64\": \"...\"}".into()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_round_trip_through_json(bytes in prop::collection::vec(any::<u8>(), 0..64), text in ".*") {
            prop_assert_eq!(bytes_of_json(&json_bytes(&bytes)), Ok(Bytes::from(bytes)));
            prop_assert_eq!(bytes_of_json(&json_bytes(text.as_bytes())), Ok(Bytes::from(text)));
        }
    }
}
