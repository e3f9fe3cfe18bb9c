//! `XINFO STREAM FULL`. It reads the stream, then each group, and then each consumer's pending entries, so its reply is a
//! snapshot only if the command is serial.

use bytes::Bytes;

use super::prelude::*;
use super::streams;
use crate::api::resp::stream::syntax::{entry_frames, id_frame};
use crate::data::op::{Key, Op, Reply};
use crate::data::stream::{Info, Span, StreamId, StreamOp, entries_of};
use crate::data::stream_group::{Consumer, GroupAction, GroupInfo, GroupOp, GroupReply, Pending};

const DEFAULT_COUNT: u64 = 10;
/// The most groups and consumers, together, in one reply.
const NAMES_MAX: u64 = 10_000;

/// Plans the reply. `count` limits the entries and each list of pending entries. As in Redis, 0 means all, and a
/// negative number selects the default.
pub(super) fn plan(key: &Bytes, count: Option<i64>) -> Plan {
    let count = match count.and_then(|count| u64::try_from(count).ok()) {
        Some(0) => u64::MAX,
        given => given.unwrap_or(DEFAULT_COUNT),
    };
    let key = Key::new(key.clone());
    let reads = vec![
        (key.clone(), Op::from(StreamOp::Info)),
        (key.clone(), Op::from(StreamOp::Range(Span { count, ..Span::ALL }))),
        (key.clone(), Op::from(GroupOp { group: Bytes::new(), action: GroupAction::Groups })),
    ];
    Plan::many_then(reads, move |replies| {
        let Reply::StreamInfo(Some(info)) = &replies[0] else { return Plan::Now(Frame::error(error::NO_SUCH_KEY)) };
        let info = Info::clone(info);
        let Some(entries) = entries_of(&replies[1]) else { return Plan::Now(unexpected(&replies[1])) };
        let groups = match GroupReply::of(&replies[2]) {
            Some(GroupReply::Groups(groups)) => groups,
            Some(GroupReply::NoStream) => Vec::new(),
            _ => return Plan::Now(unexpected(&replies[2])),
        };
        if groups.iter().map(|group| 1 + group.consumers).sum::<u64>() > NAMES_MAX {
            let text = format!("ERR the stream has more than {NAMES_MAX} groups and consumers: use XINFO GROUPS");
            return Plan::Now(Frame::error(text));
        }
        let mut fields = streams::summary(&info);
        fields.push(("entries", Frame::Array(entry_frames(&entries))));
        Report { key, count, fields, groups }.read_consumers()
    })
}

/// The part of the reply that the first step has read.
struct Report {
    key: Key,
    count: u64,
    fields: Vec<(&'static str, Frame)>,
    groups: Vec<GroupInfo>,
}

impl Report {
    fn request(&self, group: &GroupInfo, action: GroupAction) -> (Key, Op) {
        (self.key.clone(), Op::from(GroupOp { group: group.name.clone(), action }))
    }

    fn read_consumers(self) -> Plan {
        let reads = self.groups.iter().map(|group| self.request(group, GroupAction::Consumers)).collect();
        Plan::many_then(reads, move |replies| self.read_pending(replies.iter().map(consumers_of).collect()))
    }

    /// Reads the pending entries of each group, followed by those of each of its `consumers` that has any.
    fn read_pending(self, consumers: Vec<Vec<Consumer>>) -> Plan {
        let (from, to, count) = (StreamId::MIN, StreamId::MAX, self.count);
        let mut reads = Vec::new();
        for (group, members) in self.groups.iter().zip(&consumers) {
            let busy = members.iter().filter(|it| it.pending > 0).map(|it| Some(it.name.clone()));
            for consumer in std::iter::once(None).chain(busy) {
                reads.push(self.request(group, GroupAction::Pending { from, to, count, consumer, min_idle_ms: 0 }));
            }
        }
        let Self { mut fields, groups, .. } = self;
        Plan::many(reads, move |replies| {
            let mut lists = replies.iter().map(pending_of);
            let frames =
                groups.into_iter().zip(consumers).map(|(group, members)| group_frame(group, members, &mut lists));
            fields.push(("groups", Frame::Array(frames.collect())));
            Frame::map(fields)
        })
    }
}

/// A group that has been destroyed meanwhile has no consumers.
fn consumers_of(reply: &Reply) -> Vec<Consumer> {
    match GroupReply::of(reply) {
        Some(GroupReply::Consumers { consumers, .. }) => consumers,
        _ => Vec::new(),
    }
}

/// A group that has been destroyed meanwhile has no pending entries.
fn pending_of(reply: &Reply) -> Vec<Pending> {
    match GroupReply::of(reply) {
        Some(GroupReply::Pending { pending, .. }) => pending,
        _ => Vec::new(),
    }
}

/// Describes a group. `lists` yields the pending entries in the order in which [`Report::read_pending`] has read them.
fn group_frame(group: GroupInfo, consumers: Vec<Consumer>, lists: &mut impl Iterator<Item = Vec<Pending>>) -> Frame {
    let pending = pending_frame(lists.next().unwrap_or_default(), true);
    let describe = |it: Consumer| {
        let own = if it.pending > 0 { lists.next().unwrap_or_default() } else { Vec::new() };
        Frame::map(vec![
            ("name", Frame::Bulk(it.name)),
            ("seen-time", Frame::unsigned(it.seen_ms)),
            ("active-time", it.active_ms.map_or(Frame::Integer(-1), Frame::unsigned)),
            ("pel-count", Frame::unsigned(it.pending)),
            ("pending", pending_frame(own, false)),
        ])
    };
    Frame::map(vec![
        ("name", Frame::Bulk(group.name)),
        ("last-delivered-id", id_frame(group.last_delivered)),
        ("entries-read", group.entries_read.map_or(Frame::Null, Frame::unsigned)),
        ("lag", group.lag.map_or(Frame::Null, Frame::unsigned)),
        ("pel-count", Frame::unsigned(group.pending)),
        ("pending", pending),
        ("consumers", Frame::Array(consumers.into_iter().map(describe).collect())),
    ])
}

fn pending_frame(pending: Vec<Pending>, names_consumer: bool) -> Frame {
    let describe = |it: Pending| {
        let mut row = vec![id_frame(it.id)];
        row.extend(names_consumer.then_some(Frame::Bulk(it.consumer)));
        row.extend([Frame::unsigned(it.delivered_ms), Frame::unsigned(it.deliveries)]);
        Frame::Array(row)
    };
    Frame::Array(pending.into_iter().map(describe).collect())
}
