//! Receives and parses request bodies within limits of size, time and memory.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use bytes::Bytes;
use http_body_util::BodyExt;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use tokio::time::timeout;

use super::memory::Charge;
use super::problem::Problem;

/// Time limits for receiving a whole body, and for each pause within it.
pub(super) const RECEIVE_TIME_MAX: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The most JSON values in one body. A value can be two bytes of text, but needs far more memory when parsed.
const VALUES_MAX: usize = 100_000;
/// The memory charged for each parsed value, besides its text.
const VALUE_BYTES: usize = 256;

/// Receives a body of at most `limit` bytes. The error for a larger body cites `setting` as the source of the limit.
pub(super) async fn receive(mut body: Body, limit: usize, setting: &str, charge: &Charge) -> Result<Bytes, Problem> {
    let too_large = || Problem::too_large(format!("the body has more than {limit} bytes ({setting})"));
    let too_slow = || Problem::new(StatusCode::REQUEST_TIMEOUT, "ERR", "the request's body arrived too slowly");
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    let receiving = async {
        let mut received = Vec::new();
        while let Some(frame) = timeout(PAUSE_MAX, body.frame()).await.map_err(|_| too_slow())? {
            let frame = frame.map_err(|error| Problem::malformed(format!("the body is incomplete: {error}")))?;
            let Ok(data) = frame.into_data() else { continue };
            if received.len() + data.len() > limit {
                return Err(too_large());
            }
            // A growing vector has up to twice the capacity that it needs.
            charge.grow(2 * data.len())?;
            received.extend_from_slice(&data);
        }
        received.shrink_to_fit();
        Ok(Bytes::from(received))
    };
    timeout(RECEIVE_TIME_MAX, receiving).await.map_err(|_| too_slow())?
}

/// Parses a JSON object, and charges the memory of the result.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8], charge: &Charge) -> Result<T, Problem> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(Problem::malformed("the body must be a JSON object"));
    }
    charge.grow(body.len() + count_values(body)? * VALUE_BYTES)?;
    serde_json::from_slice(body).map_err(|error| Problem::malformed(format!("the body is not valid: {error}")))
}

/// Deserializes a whole number. As in JSON Schema, a number with a zero fraction, such as `5.0`, is accepted.
pub(super) fn whole<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    optional_whole(deserializer)?.ok_or_else(|| Error::custom("expected a whole number, not null"))
}

pub(super) fn optional_whole<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    match Option::<f64>::deserialize(deserializer)? {
        Some(number) if f64::from(number as u32) != number => {
            Err(Error::custom(format_args!("expected a whole number from 0 to {}, not {number:?}", u32::MAX)))
        }
        number => Ok(number.map(|number| number as u32)),
    }
}

/// Returns an upper bound on the number of values in JSON text, without building them.
fn count_values(json: &[u8]) -> Result<usize, Problem> {
    let (mut values, mut is_in_string, mut is_escaped, mut previous) = (0, false, false, b' ');
    for &byte in json {
        if is_in_string {
            is_in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
            continue;
        }
        match byte {
            b'"' => is_in_string = true,
            // serde would read such an array as an object's fields in order, which the API does not promise.
            b'[' if previous != b':' => return Err(Problem::malformed("the body has an array inside an array")),
            b',' | b'[' | b'{' => values += 1,
            _ => {}
        }
        if !byte.is_ascii_whitespace() {
            previous = byte;
        }
    }
    if values > VALUES_MAX {
        return Err(Problem::too_large(format!("the body has more than {VALUES_MAX} JSON values: split the request")));
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_number_may_be_written_with_a_point() {
        let parse = |text| whole(&mut serde_json::Deserializer::from_str(text)).ok();
        assert_eq!(["5", "5.0", "5.5", "-1", "1e10", "null"].map(parse), [Some(5), Some(5), None, None, None, None]);
    }

    #[test]
    fn punctuation_in_strings_is_not_counted() {
        assert_eq!(count_values(br#"{"a": ["[,\",", "\\", 3]}"#).unwrap(), 4);
        let many = format!(r#"{{"a": [{}0]}}"#, "0,".repeat(VALUES_MAX));
        assert_eq!(count_values(many.as_bytes()).unwrap_err().status, 413);
    }
}
