//! The workload of streams, which the clients of `level_load` send. A key's first letter determines its operations:
//!
//! | Letter | Key |
//! |---|---|
//! | `E` | a stream of unique values with automatic IDs, readers, `XDEL` and one consumer group |
//! | `I` | like `E`, with trims |
//! | `H` | a serial stream, which also has explicit IDs, `DEL` and expiry |
//! | `Y` | a plain stream with every operation, sessions and maximum ages; the fates of its rows and its indexes are checked |

use bytes::Bytes;

use super::level_load::{PlannedRequest, Script};
use crate::data::list::End;
use crate::data::op::{DeadlineCondition, Key, Op, Reply};
use crate::data::operation::Operation;
use crate::data::stream::{Entry, Keep, NewId, Span, StreamId, StreamOp, Trim, entries_of};
use crate::data::stream_group::{Claim, GroupAction, GroupOp, GroupReply};
use crate::data::terms::Terms;

pub(crate) const KINDS: &[u8] = b"EIHY";
pub(crate) const GROUP: &[u8] = b"g";

pub(crate) fn stream_op(op: &Op) -> Option<StreamOp> {
    let Operation::Stream(op) = op.operation() else { return None };
    Some(op.clone())
}

pub(crate) fn group_action(op: &Op) -> Option<GroupAction> {
    let Operation::Group(op) = op.operation() else { return None };
    Some(op.action.clone())
}

pub(crate) fn on_group(action: GroupAction) -> Op {
    GroupOp { group: Bytes::from_static(GROUP), action }.into()
}

/// Returns the ID in a reply to `XADD`.
pub(crate) fn added_id(reply: &Reply) -> Option<StreamId> {
    if let Reply::Value(Some(text)) = reply { StreamId::parse(text) } else { None }
}

/// Returns the entries in a reply to a range, a group's read or a claim.
pub(crate) fn returned(reply: &Reply) -> Vec<Entry> {
    match GroupReply::of(reply) {
        Some(GroupReply::Delivered { entries, .. }) => entries,
        _ => entries_of(reply).unwrap_or_default(),
    }
}

impl Script<'_> {
    pub(super) fn on_stream(&mut self, key: Key) -> PlannedRequest {
        let (kind, last) = (key.bytes[0], self.read.get(&key).cloned());
        let mut ids = Vec::from_iter(last.iter().flat_map(returned).map(|entry| entry.id));
        ids.extend(last.as_ref().and_then(added_id));
        let op = match last.as_ref().and_then(GroupReply::of) {
            Some(GroupReply::NoStream | GroupReply::NoGroup) => {
                let start = self.random.chance(700_000).then_some(StreamId::MIN);
                on_group(GroupAction::Create { start, entries_read: None, makes_stream: true })
            }
            Some(GroupReply::Partial { rest, .. }) => Op::Group(rest),
            // A client acknowledges only the entries that the group has given it.
            Some(GroupReply::Delivered { .. }) if !ids.is_empty() && self.random.chance(700_000) => {
                on_group(GroupAction::Ack { ids })
            }
            _ if kind == b'Y' && self.random.chance(300_000) => self.rare_stream_op(ids),
            _ => self.common_stream_op(kind, ids),
        };
        let terms = match (kind, self.random.below(4)) {
            (b'H', _) => Terms { serial: Some(true), ..Terms::default() },
            (b'Y', 0) => Terms { session: Some(Default::default()), ..Terms::default() },
            (b'Y', 1) if op.is_read() => Terms { max_age_ms: Some(200), ..Terms::default() },
            _ => Terms::default(),
        };
        PlannedRequest { key, op, consistency: self.any_consistency(), terms }
    }

    /// Returns an ID from the last 600 ms or the next 200.
    fn nearby_id(&mut self) -> StreamId {
        StreamId { ms: self.wall_ms + 200 - self.random.below(800), seq: self.random.below(2) }
    }

    fn consumer(&mut self) -> Bytes {
        format!("c{}", self.random.below(2)).into()
    }

    /// `ids` are those in the client's previous reply.
    fn common_stream_op(&mut self, kind: u8, ids: Vec<StreamId>) -> Op {
        let (id, consumer, count) = (self.nearby_id(), self.consumer(), *self.random.pick(&[1, 3, 20]));
        let keep = *self.random.pick(&[Keep::MaxLen(0), Keep::MaxLen(3), Keep::MaxLen(10), Keep::MinId(id)]);
        let trim = Trim { keep, is_approximate: kind != b'H' && self.random.chance(300_000), limit: 0 };
        let has_history = b"EI".contains(&kind);
        let op = match self.random.below(40) {
            0 if !has_history => {
                return Op::SetDeadline { at_ms: Some(self.expiry_ms()), condition: DeadlineCondition::Always };
            }
            // The model does not know the limit on the entries of one deletion.
            1 if kind == b'Y' || kind == b'H' && self.plan.entries_max > 1_000 => return Op::Delete,
            2..=9 => return on_group(GroupAction::Read { consumer, count, no_ack: !has_history && count == 3 }),
            10 if kind != b'H' => return on_group(GroupAction::Reread { consumer, after: StreamId::MIN, count }),
            11 if kind != b'H' => {
                let claim = Claim { consumer, ..Claim::default() };
                return on_group(GroupAction::AutoClaim { claim, from: StreamId::MIN, count });
            }
            12 => StreamOp::Length,
            13 | 14 => StreamOp::Range(Span { from: End::Right, count, ..Span::ALL }),
            15 => StreamOp::Range(Span { high: id, count, ..Span::ALL }),
            16..=19 => StreamOp::Range(Span { low: id, ..Span::ALL }),
            20 | 21 if !ids.is_empty() => StreamOp::Delete { ids: vec![*self.random.pick(&ids)] },
            22 if kind != b'E' => StreamOp::Trim(trim),
            choice => {
                let choices = [NewId::Auto, NewId::Auto, NewId::InMs(id.ms), NewId::Exact(id)];
                let id = if has_history { NewId::Auto } else { *self.random.pick(&choices) };
                let trim = (kind != b'E' && choice >= 38).then_some(trim);
                StreamOp::Add { id, fields: vec!["v".into(), self.value()], if_exists: choice == 23, trim }
            }
        };
        op.into()
    }

    fn rare_stream_op(&mut self, ids: Vec<StreamId>) -> Op {
        let (id, consumer, from) = (self.nearby_id(), self.consumer(), StreamId::MIN);
        on_group(match self.random.below(14) {
            0 => return Op::HashAll,
            1 => return Op::from(StreamOp::Info),
            2 => return Op::from(StreamOp::Page(Span::ALL)),
            3 => return Op::from(StreamOp::SetId { last_id: id, entries_added: None, max_deleted_id: None }),
            4 => return Op::from(StreamOp::Import { entries: vec![Entry::new(id, 1, &["v".into(), self.value()])] }),
            5 => GroupAction::SetId { start: self.random.chance(700_000).then_some(id), entries_read: None },
            6 => GroupAction::Destroy,
            7 => GroupAction::CreateConsumer { consumer },
            8 => GroupAction::DeleteConsumer { consumer, from },
            9 => GroupAction::Claim { claim: Claim { consumer, force: true, ..Claim::default() }, ids },
            10 => GroupAction::Pending { from, to: id, count: 5, consumer: Some(consumer), min_idle_ms: 0 },
            11 => GroupAction::Consumers,
            12 => GroupAction::Groups,
            _ => GroupAction::Export,
        })
    }
}
