//! The arguments, requests and reply of an `XREAD` or `XREADGROUP`.

use bytes::Bytes;

use super::syntax;
use crate::api::resp::protocol::arguments::{integer, integer_or, is};
use crate::api::resp::protocol::error::{Refusal, SYNTAX};
use crate::api::resp::protocol::frame::{Frame, Version};
use crate::data::op::{Op, Reply};
use crate::data::stream::{Span, StreamId, StreamOp, entries_of};
use crate::data::stream_group::{GroupAction, GroupOp, GroupReply};

const UNBALANCED: &str = "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.";
const NEW_WITHOUT_GROUP: &str =
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.";
const END_WITH_GROUP: &str = "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of \
    this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty \
    result set.";

/// The options before `STREAMS`.
#[derive(Default)]
pub(crate) struct StreamRead {
    /// The names of the group and the consumer.
    pub group: Option<(Bytes, Bytes)>,
    /// The time after `BLOCK`, where 0 sets no limit.
    pub block_ms: Option<u64>,
    count: Option<u64>,
    pub no_ack: bool,
}

/// The place from which a command reads one stream.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Start {
    /// `$`, or `>` for a group.
    New,
    /// For a group, this selects the consumer's pending entries.
    After(StreamId),
}

/// The result of reading one stream.
pub(crate) enum Found {
    Entries(Frame),
    Nothing,
    NoStream,
    NoGroup,
}

/// A read that waits for entries.
pub(crate) struct BlockingRead {
    pub read: StreamRead,
    pub keys: Vec<Bytes>,
    pub starts: Vec<Start>,
    pub version: Version,
}

/// Returns a cheap read that finds out whether a group exists.
pub(crate) fn probe_group(group: Bytes) -> Op {
    let (from, to) = (StreamId::MIN, StreamId::MIN);
    GroupOp { group, action: GroupAction::Pending { from, to, count: 1, consumer: None, min_idle_ms: 0 } }.into()
}

/// Returns true if a command is valid, has `BLOCK`, and asks for no pending entries.
pub(crate) fn waits(arguments: &[Bytes]) -> bool {
    StreamRead::parse(arguments).is_ok_and(|(read, _, ids)| {
        let may_wait = |start: Start| start == Start::New || read.group.is_none();
        read.block_ms.is_some() && ids.iter().all(|id| read.start(id).is_ok_and(may_wait))
    })
}

/// Returns the command's reply, given the key and the entries of each stream that it lists.
pub(crate) fn reply(streams: Vec<(Frame, Frame)>, version: Version) -> Frame {
    match version {
        _ if streams.is_empty() => Frame::NullArray,
        Version::Two => Frame::Array(streams.into_iter().map(|(key, read)| Frame::Array(vec![key, read])).collect()),
        Version::Three => Frame::Map(streams),
    }
}

impl StreamRead {
    /// Returns the options, keys and IDs in `arguments`, which start with the command's name.
    pub fn parse(arguments: &[Bytes]) -> Result<(Self, &[Bytes], &[Bytes]), Refusal> {
        let (mut read, mut rest, has_group) = (Self::default(), &arguments[1..], is(&arguments[0], "XREADGROUP"));
        loop {
            match rest {
                [option, streams @ ..] if is(option, "STREAMS") && !streams.is_empty() => {
                    return match streams.split_at(streams.len() / 2) {
                        (keys, ids) if keys.len() != ids.len() => Err(UNBALANCED.into()),
                        _ if has_group && read.group.is_none() => Err("ERR Missing GROUP option for XREADGROUP".into()),
                        (keys, ids) => Ok((read, keys, ids)),
                    };
                }
                [option, ms, tail @ ..] if is(option, "BLOCK") => {
                    let ms = integer_or(ms, "ERR timeout is not an integer or out of range")?;
                    (read.block_ms, rest) = (Some(u64::try_from(ms).map_err(|_| "ERR timeout is negative")?), tail);
                }
                [option, count, tail @ ..] if is(option, "COUNT") => {
                    (read.count, rest) = (u64::try_from(integer(count)?).ok().filter(|count| *count > 0), tail);
                }
                [option, group, consumer, tail @ ..] if is(option, "GROUP") => {
                    (read.group, rest) = (Some((group.clone(), consumer.clone())), tail);
                }
                [option, tail @ ..] if is(option, "NOACK") => (read.no_ack, rest) = (true, tail),
                _ => return Err(SYNTAX.into()),
            }
            if !has_group && (read.no_ack || read.group.is_some()) {
                let name = if read.no_ack { "NOACK" } else { "GROUP" };
                let text = format!("ERR The {name} option is only supported by XREADGROUP. You called XREAD instead.");
                return Err(text.into());
            }
        }
    }

    pub fn start(&self, id: &[u8]) -> Result<Start, Refusal> {
        match (id, self.group.is_some()) {
            (b"$", false) | (b">", true) => Ok(Start::New),
            (b"$", true) => Err(END_WITH_GROUP.into()),
            (b">", false) => Err(NEW_WITHOUT_GROUP.into()),
            _ => syntax::id(id).map(Start::After),
        }
    }

    /// Returns a read that finds no entries, but shows a key of another type or a missing group. Without a group, it
    /// returns the stream's head.
    pub fn probe(&self) -> Op {
        self.group.as_ref().map_or_else(|| Op::from(StreamOp::Head), |(group, _)| probe_group(group.clone()))
    }

    pub fn op(&self, start: Start) -> Op {
        let count = self.count.unwrap_or(u64::MAX);
        let Some((group, consumer)) = self.group.clone() else {
            let low = if let Start::After(id) = start { id.successor() } else { None };
            return low.map_or_else(|| self.probe(), |low| Op::from(StreamOp::Range(Span { low, count, ..Span::ALL })));
        };
        let action = match start {
            Start::New => GroupAction::Read { consumer, count, no_ack: self.no_ack },
            Start::After(after) => GroupAction::Reread { consumer, after, count },
        };
        GroupOp { group, action }.into()
    }

    /// Decodes the reply to [`Self::op`] or [`Self::probe`]. A consumer's pending entries are listed even if there are none.
    pub fn found(&self, start: Start, reply: &Reply) -> Found {
        let entries = match self.group.as_ref().and_then(|_| GroupReply::of(reply)) {
            Some(GroupReply::NoStream) => return Found::NoStream,
            Some(GroupReply::NoGroup) => return Found::NoGroup,
            Some(GroupReply::Delivered { entries, .. }) if !entries.is_empty() || start != Start::New => Some(entries),
            _ => entries_of(reply).filter(|entries| !entries.is_empty()),
        };
        entries.map_or(Found::Nothing, |entries| Found::Entries(Frame::Array(syntax::entry_frames(&entries))))
    }

    pub fn no_group(&self, key: &[u8]) -> Refusal {
        let group = self.group.as_ref().map_or(&[][..], |(group, _)| &group[..]);
        let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
        format!("NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option").into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_read_of_new_entries_waits() {
        for (line, expected) in [
            ("xread block 0 streams a b $ 5", true),
            ("XREAD STREAMS BLOCK 0", false),
            ("XREAD BLOCK 0 STREAMS a >", false),
            ("XREADGROUP GROUP STREAMS c BLOCK 5 STREAMS a >", true),
            ("XREADGROUP GROUP BLOCK 5 STREAMS a >", false),
            ("XREADGROUP GROUP g c BLOCK 5 STREAMS a b > 0", false),
        ] {
            assert_eq!(waits(&line.split(' ').map(Bytes::from).collect::<Vec<_>>()), expected, "{line}");
        }
    }
}
