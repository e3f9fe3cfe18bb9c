//! The bodies of the fuzz targets in `fuzz`. They live in the library because some parsers are private to it.
//!
//! Each function accepts any input, and panics only if it has found a bug.

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::resp::protocol::parser::{Command, Limits, Parser};
use crate::data::acl::password::Salt;
use crate::data::acl::rules::{self, Rule};
use crate::data::acl::user::User;
use crate::data::id::{NodeId, StoreId};
use crate::data::mutation::Delta;
use crate::data::path::parse_row_key;
use crate::data::row::Row;
use crate::node::membership::{Membership, SwimOptions};
use crate::records::record::Record;
use crate::transfer::from_redis::hyperloglog;
use crate::wire::client::{ClientFrame, ServerFrame};
use crate::wire::codec;
use crate::wire::frame::FrameReader;
use crate::wire::message::Body;
use crate::wire::peer_frame::PeerFrame;

const BYTES_MAX: usize = 1 << 16;

/// Parses RESP commands. The result must not depend on how the input is split into reads.
pub fn resp(input: &[u8]) {
    let parse = |read_bytes: usize| {
        let mut parser = Parser::new(Limits { argument_bytes_max: 64, command_bytes_max: 256 });
        let (mut buffer, mut commands) = (BytesMut::new(), Vec::<Command>::new());
        for read in input.chunks(read_bytes) {
            buffer.extend_from_slice(read);
            loop {
                match parser.next(&mut buffer, true) {
                    Ok(Some(command)) => commands.push(command),
                    Ok(None) => break,
                    Err(_) => return commands,
                }
            }
        }
        commands
    };
    assert_eq!(parse(usize::MAX), parse(3));
}

/// Splits a stream into frames. The result must not depend on how the input is split into reads.
pub fn frames(input: &[u8]) {
    let split = |read_bytes: usize| {
        let (mut reader, mut frames) = (FrameReader::new(1 << 10), Vec::new());
        for read in input.chunks(read_bytes) {
            reader.push(read);
            loop {
                match reader.next_frame() {
                    Ok(Some(frame)) => frames.push(frame),
                    Ok(None) => break,
                    Err(_) => return frames,
                }
            }
        }
        frames
    };
    assert_eq!(split(usize::MAX), split(3));
}

/// Decodes every kind of message, and unpacks the pages of the log.
pub fn messages(input: &[u8]) {
    if let Some(ClientFrame::Request { request, .. }) = decode_stably::<ClientFrame>(input) {
        let _ = (request.check_form(), request.payload_bytes());
    }
    decode_stably::<ServerFrame>(input);
    if let Some(Body::PullReply { entries, .. }) = decode_stably::<Body>(input) {
        entries.unpack();
    }
    let _ = PeerFrame::decode_shared(&input.to_vec().into(), BYTES_MAX).map(PeerFrame::into_batch);
}

/// Passes a datagram to the failure detector, and then runs the detector's timers.
pub fn swim(input: &[u8]) {
    let members = [NodeId(1), NodeId(2), NodeId(3)];
    for (me, from) in [(members[1], members[0]), (members[0], members[1])] {
        let mut membership = Membership::new(me, 11, StoreId(21), &members, SwimOptions::default(), 0);
        membership.handle_datagram(1, from, input);
        for second in 1..5 {
            membership.handle_timeout(second * 1_000_000);
        }
        assert!(membership.up().iter().all(|node| members.contains(node)));
    }
}

/// Decodes the keys and values of a store.
pub fn rows(input: &[u8]) {
    if let Some((.., path)) = parse_row_key(input) {
        let _ = (path.op_id(), path.generation(), path.field(), path.place());
    }
    if let Some(row) = decode_stably::<Row>(input) {
        let _ = (row.dots(), row.removable(), row.stamp());
    }
    decode_stably::<Delta>(input);
}

/// Parses an import record, and a HyperLogLog of Redis. A record must survive being exported and parsed again.
pub fn import(input: &[u8]) {
    hyperloglog::decode(input);
    let Ok(record) = Record::parse(&String::from_utf8_lossy(input)) else { return };
    record.steps(record.shared_deadline());
    let line = record.line();
    assert_eq!(Record::parse(&line).expect("an exported record parses").line(), line);
}

/// Parses ACL rules that are separated by spaces, and applies them to a new user.
pub fn acl(input: &[u8]) {
    let parsed: Vec<Rule> = input.split(|byte| *byte == b' ').filter_map(|rule| Rule::parse(rule).ok()).collect();
    rules::describe(&parsed);
    if let Ok(user) = rules::apply(&User::default(), &parsed, Salt::default()) {
        assert!(user.intersect(&User::initial_default()).is_within(&user));
        rules::describe(&user.key_rules());
    }
}

/// Decodes a value. If that succeeds, encoding the value must give bytes that decode to the same value.
fn decode_stably<T: Serialize + DeserializeOwned>(input: &[u8]) -> Option<T> {
    let value: T = codec::decode_message(input, BYTES_MAX).ok()?;
    // The encodings are compared, because a score may be NaN, which does not equal itself.
    let encoded = codec::encode_message(&value);
    assert_eq!(
        codec::decode_message::<T>(&encoded, 2 * BYTES_MAX).map(|again| codec::encode_message(&again)),
        Ok(encoded)
    );
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_targets_accept_samples_and_their_prefixes() {
        let pinned = include_str!("../tests/compat/release/encodings.txt").lines();
        let mut samples: Vec<Vec<u8>> = pinned.filter_map(|line| hex::decode(line.split(' ').nth(1)?).ok()).collect();
        assert!(samples.len() > 30);
        samples.push(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nSET a \"b\\x00\"\r\n".to_vec());
        samples.push(br#"{"key":"k","db":3,"hash":{"f":"v"},"counter":"0.5","expire_at_ms":1}"#.to_vec());
        samples.push(b"on >secret ~a:* %R~b:* &news +@read -@admin".to_vec());
        for sample in samples {
            for length in 0..=sample.len() {
                for target in [resp, frames, messages, swim, rows, import, acl] {
                    target(&sample[..length]);
                }
            }
        }
    }
}
