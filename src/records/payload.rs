//! The payload of `DUMP` and `RESTORE`: a version, a checksum, and the value's export records, one per line.
//!
//! ```text
//! TWDUMP:1:<hash64 of the records, as 16 hexadecimal digits>:{"key":"","set":["a","b"]}
//! ```
//!
//! Users store payloads, so every later release must read this version.

use bytes::Bytes;
use thiserror::Error;

use super::record::Record;
use super::value::Value;
use crate::data::id::hash64;

const MAGIC: &str = "TWDUMP";
const VERSION: &str = "1";

/// The reason why a payload holds no value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub(crate) enum PayloadError {
    #[error("the payload does not come from Tidewater; copy keys from Redis with `tidewater import --from`")]
    Foreign,
    #[error("this release does not know the payload's version")]
    Version,
    #[error("the payload is damaged")]
    Damaged,
}

fn checksum(records: &[u8]) -> String {
    format!("{:016x}", hash64(records))
}

/// Returns the payload of `value`, or `None` if the payload would exceed `bytes_max`.
pub(crate) fn encode(value: Value, bytes_max: usize) -> Option<Bytes> {
    if value.content_bytes() > bytes_max {
        return None;
    }
    let records = value.into_records().iter().map(Record::line).collect::<Vec<String>>().join("\n");
    let payload = format!("{MAGIC}:{VERSION}:{}:{records}", checksum(records.as_bytes()));
    (payload.len() <= bytes_max).then(|| Bytes::from(payload))
}

/// Reverses [`encode`].
pub(crate) fn decode(payload: &[u8]) -> Result<Value, PayloadError> {
    let mut fields = payload.splitn(4, |byte| *byte == b':');
    if fields.next() != Some(MAGIC.as_bytes()) {
        return Err(PayloadError::Foreign);
    }
    match (fields.next(), fields.next(), fields.next()) {
        (Some(version), ..) if version != VERSION.as_bytes() => Err(PayloadError::Version),
        (_, Some(sum), Some(records)) if sum == checksum(records).as_bytes() => {
            parse(records).ok_or(PayloadError::Damaged)
        }
        _ => Err(PayloadError::Damaged),
    }
}

fn parse(records: &[u8]) -> Option<Value> {
    let lines = std::str::from_utf8(records).ok()?.lines();
    Value::from_records(lines.map(|line| Record::parse(line).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::sorted::MEMBER_BYTES_MAX;
    use crate::data::stream::Head;
    use crate::data::stream_group::NAME_BYTES_MAX;
    use crate::node::stream_copy::{GroupPart, Piece};

    const PINNED: &str = r#"TWDUMP:1:d8a2755118c52883:{"key":"","set":["a"]}"#;

    #[test]
    fn version_1_stays_readable() {
        assert_eq!(decode(PINNED.as_bytes()), Ok(Value::Set(vec![Bytes::from("a")])));
    }

    #[test]
    fn binary_data_round_trips_within_the_limit() {
        let value = Value::Hash(vec![(Bytes::from_static(b"\xff\n"), Bytes::from_static(b"a:\r\n\0"))]);
        let payload = encode(value.clone(), usize::MAX).expect("no limit");
        assert_eq!(decode(&payload), Ok(value.clone()));
        assert_eq!(encode(value.clone(), payload.len() - 1), None);
        assert_eq!(encode(value, payload.len()), Some(payload));
    }

    #[test]
    fn every_truncation_and_changed_byte_is_refused() {
        for at in 0..PINNED.len() {
            let mut changed = PINNED.as_bytes().to_vec();
            changed[at] ^= 1;
            assert!(decode(&changed).is_err() && decode(&changed[..at]).is_err(), "{at}");
        }
        assert_eq!(decode(b"\x00\x01a\x0a\x00"), Err(PayloadError::Foreign));
        assert_eq!(decode(b"TWDUMP:2:"), Err(PayloadError::Version));
    }

    #[test]
    fn a_value_that_no_key_can_hold_is_refused() {
        let name = |bytes: usize| Bytes::from(vec![b'n'; bytes]);
        for excess in [0, 1] {
            let group = GroupPart { name: name(NAME_BYTES_MAX + excess), ..GroupPart::default() };
            let stream = Value::Stream(vec![Piece::Head(Head::default()), Piece::Group(group)]);
            for value in [stream, Value::SortedSet(vec![(name(MEMBER_BYTES_MAX + excess), 1.0)])] {
                assert_eq!(decode(&encode(value, usize::MAX).expect("no limit")).is_ok(), excess == 0);
            }
        }
    }

    #[test]
    fn records_that_are_not_one_value_are_refused() {
        for records in [
            "",
            r#"{"key":"","set":[]}"#,
            r#"{"key":"","counter":1}"#,
            r#"{"key":"","set":["a"],"list":["a"]}"#,
            r#"{"key":"","stream":{"group":"g"}}"#,
            "{\"key\":\"\",\"flag\":true}\n{\"key\":\"\",\"flag\":true}",
        ] {
            let payload = format!("{MAGIC}:{VERSION}:{}:{records}", checksum(records.as_bytes()));
            assert_eq!(decode(payload.as_bytes()), Err(PayloadError::Damaged), "{records}");
        }
    }
}
