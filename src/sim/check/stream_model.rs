//! The stream and the consumer group of the sequential `model`. As in Redis, the group's cursor is an ID.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::data::list::End;
use crate::data::op::Reply;
use crate::data::stream::{Entry, Keep, NewId, Span, StreamError, StreamId, StreamOp, Trim};
use crate::data::stream_group::{GroupAction, GroupReply};

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Stream {
    pub exists: bool,
    entries: Vec<Entry>,
    last: StreamId,
    added: u64,
    /// The last delivered ID, if the group exists.
    cursor: Option<StreamId>,
    pending: BTreeSet<StreamId>,
    consumers: BTreeSet<Bytes>,
}

impl Stream {
    pub fn apply(&mut self, op: StreamOp, time_ms: u64) -> Result<Reply, StreamError> {
        let (length, last) = (self.entries.len(), self.last);
        match op {
            StreamOp::Add { if_exists: true, .. } if !self.exists => return Ok(Reply::Value(None)),
            StreamOp::Add { id, fields, trim, .. } => {
                let next_in = |ms| StreamId { ms, seq: if ms == last.ms { last.seq + 1 } else { 0 } };
                let id = match id {
                    NewId::Auto => next_in(time_ms.max(last.ms)),
                    NewId::InMs(ms) => next_in(ms),
                    NewId::Exact(id) => id,
                };
                if id <= last {
                    return Err(StreamError::IdTooSmall);
                }
                (self.exists, self.last, self.added) = (true, id, self.added + 1);
                self.entries.push(Entry::new(id, self.added, &fields));
                trim.map(|trim| self.apply(StreamOp::Trim(trim), time_ms)).transpose()?;
                return Ok(Reply::Value(Some(id.to_string().into())));
            }
            StreamOp::Length => return Ok(Reply::Integer(length as i64)),
            StreamOp::Range(Span { low, high, from, count }) => {
                let all = self.entries.iter().filter(|entry| (low..=high).contains(&entry.id));
                let (all, count) = (all.map(|entry| (entry.id.to_bytes(), entry.value.clone())), count as usize);
                return Ok(Reply::Pairs(match from {
                    End::Left => all.take(count).collect(),
                    End::Right => all.rev().take(count).collect(),
                }));
            }
            StreamOp::Delete { ids } => self.entries.retain(|entry| !ids.contains(&entry.id)),
            StreamOp::Trim(Trim { keep: Keep::MinId(lowest), .. }) => self.entries.retain(|entry| entry.id >= lowest),
            StreamOp::Trim(Trim { keep: Keep::MaxLen(kept), .. }) => {
                self.entries.drain(..length.saturating_sub(kept as usize));
            }
            other => unreachable!("the serial workload does not send {other:?}"),
        }
        Ok(Reply::Integer((length - self.entries.len()) as i64))
    }

    pub fn apply_to_group(&mut self, action: GroupAction) -> GroupReply {
        match (action, self.cursor) {
            (GroupAction::Create { start, makes_stream: true, .. }, cursor) => {
                (self.exists, self.cursor) = (true, cursor.or(start).or(Some(self.last)));
                GroupReply::Count(cursor.is_none().into())
            }
            (GroupAction::Ack { .. }, None) => GroupReply::NoGroup,
            _ if !self.exists => GroupReply::NoStream,
            (_, None) => GroupReply::NoGroup,
            (GroupAction::Read { consumer, count, no_ack }, Some(cursor)) => {
                let entries =
                    Vec::from_iter(self.entries.iter().filter(|it| it.id > cursor).take(count as usize).cloned());
                self.cursor = Some(entries.last().map_or(cursor, |entry| entry.id));
                self.pending.extend(entries.iter().filter(|_| !no_ack).map(|entry| entry.id));
                let is_new_consumer = self.consumers.insert(consumer);
                GroupReply::Delivered { entries, deleted: Vec::new(), next: StreamId::MIN, is_new_consumer }
            }
            (GroupAction::Ack { ids }, _) => {
                GroupReply::Count(ids.iter().filter(|id| self.pending.remove(*id)).count() as u64)
            }
            (other, _) => unreachable!("the serial workload does not send {other:?}"),
        }
    }
}
