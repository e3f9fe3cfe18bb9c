//! Stream IDs and entries as Redis writes them.

use std::fmt::Write as _;

use bytes::{Bytes, BytesMut};

use crate::api::resp::protocol::error::Refusal;
use crate::api::resp::protocol::frame::{Frame, bulk, head};
use crate::data::stream::{Entry, NewId, StreamId};

const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";
/// The length of an automatic ID as text.
const ID_BYTES: usize = 30;

fn number(digits: &[u8]) -> Result<u64, Refusal> {
    let parsed = std::str::from_utf8(digits.trim_ascii_start()).ok().and_then(|digits| digits.parse().ok());
    parsed.ok_or(Refusal::Borrowed(INVALID_ID))
}

/// Parses `ms-seq`, or `ms` with the default `seq`.
fn id_or(argument: &[u8], seq: u64) -> Result<StreamId, Refusal> {
    Ok(match argument.iter().position(|byte| *byte == b'-') {
        Some(at) => StreamId { ms: number(&argument[..at])?, seq: number(&argument[at + 1..])? },
        None => StreamId { ms: number(argument)?, seq },
    })
}

pub(crate) fn id(argument: &[u8]) -> Result<StreamId, Refusal> {
    id_or(argument, 0)
}

pub(crate) fn ids(arguments: &[Bytes]) -> Result<Vec<StreamId>, Refusal> {
    arguments.iter().map(|argument| id(argument)).collect()
}

pub(crate) fn new_id(argument: &[u8]) -> Result<NewId, Refusal> {
    match argument {
        b"*" => Ok(NewId::Auto),
        [ms @ .., b'-', b'*'] => number(ms).map(NewId::InMs),
        _ => id(argument).map(NewId::Exact),
    }
}

/// Parses `-`, `+`, or an ID with the default `seq`.
pub(crate) fn bound(argument: &[u8], seq: u64) -> Result<StreamId, Refusal> {
    match argument {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => id_or(argument, seq),
    }
}

/// Returns the lowest ID of an interval. The prefix `(` excludes the given ID.
pub(crate) fn low(argument: &[u8]) -> Result<StreamId, Refusal> {
    let Some(excluded) = argument.strip_prefix(b"(") else { return bound(argument, 0) };
    id(excluded)?.successor().ok_or(Refusal::Borrowed("ERR invalid start ID for the interval"))
}

/// Returns the highest ID of an interval.
pub(crate) fn high(argument: &[u8]) -> Result<StreamId, Refusal> {
    let Some(excluded) = argument.strip_prefix(b"(") else { return bound(argument, u64::MAX) };
    id_or(excluded, u64::MAX)?.predecessor().ok_or(Refusal::Borrowed("ERR invalid end ID for the interval"))
}

pub(crate) fn id_frame(id: StreamId) -> Frame {
    Frame::Bulk(id.to_string().into())
}

/// Formats entries, whose IDs share one buffer. An entry without fields is a pending one that has been deleted.
pub(crate) fn entry_frames(entries: &[Entry]) -> Vec<Frame> {
    let mut ids = BytesMut::with_capacity(entries.len() * ID_BYTES);
    let frame = |entry: &Entry| {
        let _ = write!(ids, "{}", entry.id);
        let fields = Frame::bulks(entry.fields());
        let fields = if fields.is_empty() { Frame::NullArray } else { Frame::Array(fields) };
        Frame::Array(vec![Frame::Bulk(ids.split().freeze()), fields])
    };
    entries.iter().map(frame).collect()
}

/// Appends the array of [`entry_frames`] for the reply to a range, without building the frames.
pub(crate) fn encode_entries(entries: Vec<(Bytes, Bytes)>, out: &mut BytesMut) {
    let (mut text, mut fields) = (String::with_capacity(ID_BYTES), Vec::<Bytes>::new());
    head(b'*', entries.len() as i64, out);
    for (name, value) in entries {
        let entry = Entry { id: StreamId::from_bytes(&name).unwrap_or_default(), value };
        text.clear();
        let _ = write!(text, "{}", entry.id);
        fields.extend(entry.fields());
        head(b'*', 2, out);
        bulk(text.as_bytes(), out);
        head(b'*', fields.len() as i64, out);
        fields.drain(..).for_each(|field| bulk(&field, out));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_sequence_number_widens_an_interval_before_an_exclusion_narrows_it() {
        let five = |seq| Ok::<_, Refusal>(StreamId { ms: 5, seq });
        assert_eq!([low(b"5"), low(b"(5"), low(b"(5-7")], [0, 1, 8].map(five));
        assert_eq!([high(b"5"), high(b"(5"), high(b"(6-0")], [u64::MAX, u64::MAX - 1, u64::MAX].map(five));
        assert_eq!(new_id(b"5-*"), Ok(NewId::InMs(5)));
        for invalid in ["", "(", "(-", "5-", "-5", "5-*", "1-2-3", "18446744073709551616"] {
            assert_eq!(low(invalid.as_bytes()).unwrap_err(), INVALID_ID, "{invalid}");
        }
    }
}
