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

/// The memory for one JSON value or array, with its copies in the record and in the requests that write it.
const ITEM_BYTES: usize = 256;
/// The memory for one JSON object. Even a single field takes a whole node of a B-tree.
const OBJECT_BYTES: usize = 768;
/// The number of copies that parsing and writing make of a payload's text.
const TEXT_COPIES: usize = 4;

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

/// Checks the version and the checksum of a payload, and returns its records.
pub(crate) fn verify(payload: &[u8]) -> Result<Records<'_>, PayloadError> {
    let mut fields = payload.splitn(4, |byte| *byte == b':');
    if fields.next() != Some(MAGIC.as_bytes()) {
        return Err(PayloadError::Foreign);
    }
    match (fields.next(), fields.next(), fields.next()) {
        (Some(version), ..) if version != VERSION.as_bytes() => Err(PayloadError::Version),
        (_, Some(sum), Some(records)) if sum == checksum(records).as_bytes() => Ok(Records(records)),
        _ => Err(PayloadError::Damaged),
    }
}

/// The unparsed records of a payload.
pub(crate) struct Records<'a>(&'a [u8]);

impl Records<'_> {
    /// Estimates the most memory that parsing the records and writing their value takes. It allocates nothing.
    pub fn memory_bytes(&self) -> usize {
        let (mut bytes, mut is_quoted, mut is_escaped) = (self.0.len() * TEXT_COPIES, false, false);
        for byte in self.0 {
            match byte {
                // Each line is parsed on its own, so an open quote must not hide the next line.
                b'\n' => (is_quoted, is_escaped) = (false, false),
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = is_quoted,
                b'"' => is_quoted = !is_quoted,
                b',' | b':' | b'[' if !is_quoted => bytes += ITEM_BYTES,
                b'{' if !is_quoted => bytes += OBJECT_BYTES,
                _ => {}
            }
        }
        bytes
    }

    /// Returns the value that was passed to [`encode`].
    pub fn parse(&self) -> Result<Value, PayloadError> {
        let lines = std::str::from_utf8(self.0).map_err(|_| PayloadError::Damaged)?.lines();
        Value::from_records(lines.map(|line| Record::parse(line).ok())).ok_or(PayloadError::Damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::sorted::MEMBER_BYTES_MAX;
    use crate::data::stream::Head;
    use crate::data::stream_group::NAME_BYTES_MAX;
    use crate::node::stream_copy::{GroupPart, Piece};

    const PINNED: &str = r#"TWDUMP:1:d8a2755118c52883:{"key":"","set":["a"]}"#;

    fn decode(payload: &[u8]) -> Result<Value, PayloadError> {
        verify(payload)?.parse()
    }

    #[test]
    fn the_memory_estimate_counts_structure_only_outside_strings() {
        for (text, items, objects) in
            [(r#"{"set":["a","b"]}"#, 3, 1), (r#"["{[,:\",{"]"#, 1, 0), (r#"["\\",{}]"#, 2, 1), ("\"\n[{}]", 1, 1)]
        {
            let expected = text.len() * TEXT_COPIES + items * ITEM_BYTES + objects * OBJECT_BYTES;
            assert_eq!(Records(text.as_bytes()).memory_bytes(), expected, "{text}");
        }
    }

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
