//! Reads a stream as a sequence of pieces, and writes or removes them. `COPY`, `RENAME`, export and import send the
//! requests. `docs/design/transfer.md` gives the reasons for their order.

use bytes::Bytes;

use crate::data::op::{Op, Reply};
use crate::data::stream::{Entry, Head, Span, StreamId, StreamOp, entries_of};
use crate::data::stream_group::{Consumer, GroupAction, GroupOp, GroupReply, Pending};

/// The number of pending entries that one request reads.
const PENDING_PAGE: u64 = 256;
/// Each row counts this much toward the size of a request besides its content, which also limits the number of rows.
const ROW_BYTES: usize = 1_024;

/// A part of a stream. A copy consists of the head, then the entries in the order of their IDs, and then the groups.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Piece {
    Head(Head),
    Entries(Vec<Entry>),
    Group(GroupPart),
}

/// A group with some of its consumers and pending entries.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct GroupPart {
    pub name: Bytes,
    /// The copy delivers the entries above this ID.
    pub start: StreamId,
    pub entries_read: Option<u64>,
    pub consumers: Vec<Consumer>,
    pub pending: Vec<Pending>,
}

impl GroupPart {
    fn op(&self, action: GroupAction) -> Op {
        GroupOp { group: self.name.clone(), action }.into()
    }
}

impl Piece {
    /// Returns the idempotent requests that write this piece. Only a request with a single ID or name exceeds `bytes_max`.
    pub fn writes(&self, bytes_max: usize) -> Vec<Op> {
        match self {
            Self::Head(head) => vec![Op::from(StreamOp::ImportHead(*head))],
            Self::Entries(entries) => {
                // An import skips the IDs that exist, so the entries of one ID must share a request.
                let batches = batches(entries.chunk_by(|one, two| one.id == two.id), bytes_max, |it| it.value.len());
                batches.into_iter().map(|entries| Op::from(StreamOp::Import { entries })).collect()
            }
            Self::Group(group) => {
                let (start, entries_read) = (Some(group.start), group.entries_read);
                let mut ops = vec![group.op(GroupAction::Create { start, entries_read, makes_stream: true })];
                for consumers in batches(group.consumers.chunks(1), bytes_max, |it| it.name.len()) {
                    ops.push(group.op(GroupAction::Import { consumers, pending: Vec::new() }));
                }
                for pending in batches(group.pending.chunks(1), bytes_max, |it| it.consumer.len()) {
                    ops.push(group.op(GroupAction::Import { consumers: Vec::new(), pending }));
                }
                ops
            }
        }
    }

    /// Returns the requests that remove this piece; see also [`rest_of_removal`]. Remove the head last, because a removal of
    /// entries writes it again.
    pub fn removals(&self, bytes_max: usize) -> Vec<Op> {
        match self {
            Self::Head(_) => vec![Op::from(StreamOp::RemoveHead)],
            Self::Entries(entries) => {
                let delete =
                    |batch: &[Entry]| Op::from(StreamOp::Delete { ids: batch.iter().map(|it| it.id).collect() });
                entries.chunks(bytes_max.div_ceil(ROW_BYTES)).map(delete).collect()
            }
            Self::Group(group) => vec![group.op(GroupAction::Destroy)],
        }
    }
}

/// Returns the request that continues one of [`Piece::removals`] after its `reply`, unless the removal is complete.
pub(crate) fn rest_of_removal(reply: &Reply) -> Option<Op> {
    let GroupReply::Partial { rest, .. } = GroupReply::of(reply)? else { return None };
    Some(Op::Group(rest))
}

/// Joins `runs` into batches of up to `bytes_max`, and splits none of them.
fn batches<'a, T: Clone + 'a>(
    runs: impl Iterator<Item = &'a [T]>,
    bytes_max: usize,
    size: fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let (mut batches, mut bytes) = (Vec::<Vec<T>>::new(), 0);
    for run in runs {
        let more: usize = run.iter().map(|row| size(row) + ROW_BYTES).sum();
        bytes += more;
        match batches.last_mut() {
            Some(batch) if bytes <= bytes_max => batch.extend_from_slice(run),
            _ => {
                batches.push(run.to_vec());
                bytes = more;
            }
        }
    }
    batches
}

/// The next read. An index names one of the reader's groups.
#[derive(Clone, Copy, Default)]
enum Stage {
    #[default]
    Groups,
    Position(usize),
    Head,
    Entries(Span),
    Pending(usize, StreamId),
    Consumers(usize),
    Done,
}

/// Reads the pieces of one stream. A missing stream has none.
#[derive(Clone, Default)]
pub(crate) struct StreamReader {
    stage: Stage,
    groups: Vec<GroupPart>,
    /// The copy ends at this ID, so that busy clients cannot prolong it.
    last_id: StreamId,
}

/// A reply does not fit the reader's request.
#[derive(Debug)]
pub(crate) struct UnexpectedReply;

impl StreamReader {
    /// Returns the next read, or `None` after the last piece.
    pub fn request(&self) -> Option<Op> {
        Some(match self.stage {
            Stage::Groups => GroupPart::default().op(GroupAction::Groups),
            Stage::Position(at) => self.groups[at].op(GroupAction::Export),
            Stage::Head => Op::from(StreamOp::Head),
            Stage::Entries(span) => Op::from(StreamOp::Page(span)),
            Stage::Pending(at, from) => {
                let (to, count) = (self.last_id, PENDING_PAGE);
                self.groups.get(at)?.op(GroupAction::Pending { from, to, count, consumer: None, min_idle_ms: 0 })
            }
            Stage::Consumers(at) => self.groups[at].op(GroupAction::Consumers),
            Stage::Done => return None,
        })
    }

    /// Accepts the reply to [`request`](Self::request), and returns the piece that it contains, if any.
    pub fn accept(&mut self, reply: &Reply) -> Result<Option<Piece>, UnexpectedReply> {
        let (stage, piece) = self.advance(reply).ok_or(UnexpectedReply)?;
        self.stage = if matches!(stage, Stage::Position(at) if at == self.groups.len()) { Stage::Head } else { stage };
        Ok(piece)
    }

    fn advance(&mut self, reply: &Reply) -> Option<(Stage, Option<Piece>)> {
        let first_pending = |at| Stage::Pending(at, StreamId::MIN);
        Some(match self.stage {
            Stage::Head => match *reply {
                Reply::StreamHead(None) if self.groups.is_empty() => (Stage::Done, None),
                Reply::StreamHead(head) => {
                    let head = head.unwrap_or_default();
                    self.last_id = head.last_id;
                    (Stage::Entries(Span { high: head.last_id, ..Span::ALL }), Some(Piece::Head(head)))
                }
                _ => return None,
            },
            Stage::Entries(span) => {
                let entries = entries_of(reply)?;
                let next = span.rest(reply).map_or(first_pending(0), Stage::Entries);
                (next, (!entries.is_empty()).then_some(Piece::Entries(entries)))
            }
            stage => match (stage, GroupReply::of(reply)?) {
                (_, GroupReply::NoStream) => (Stage::Done, None),
                (Stage::Groups, GroupReply::Groups(groups)) => {
                    self.groups =
                        groups.into_iter().map(|it| GroupPart { name: it.name, ..GroupPart::default() }).collect();
                    (Stage::Position(0), None)
                }
                (Stage::Position(at), GroupReply::Position { start, entries_read }) => {
                    (self.groups[at].start, self.groups[at].entries_read) = (start, entries_read);
                    (Stage::Position(at + 1), None)
                }
                (Stage::Position(at), GroupReply::NoGroup) => {
                    self.groups.remove(at);
                    (stage, None)
                }
                (Stage::Pending(at, _), GroupReply::Pending { pending, .. }) => {
                    let Some(last) = pending.last() else { return Some((Stage::Consumers(at), None)) };
                    let from = last.id.successor().filter(|from| *from <= self.last_id);
                    let next = from.map_or(Stage::Consumers(at), |from| Stage::Pending(at, from));
                    (next, Some(Piece::Group(GroupPart { pending, ..self.groups[at].clone() })))
                }
                (Stage::Consumers(at), GroupReply::Consumers { consumers, .. }) => {
                    (first_pending(at + 1), Some(Piece::Group(GroupPart { consumers, ..self.groups[at].clone() })))
                }
                (Stage::Pending(at, _) | Stage::Consumers(at), GroupReply::NoGroup) => (first_pending(at + 1), None),
                _ => return None,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::stream_group::GroupInfo;

    #[test]
    fn the_entries_of_one_id_share_a_request() {
        let entries = [1, 2, 2, 3].map(|ms| Entry::new(StreamId { ms, seq: 0 }, ms, &[]));
        let expected = [0..1, 1..3, 3..4].map(|range| Op::from(StreamOp::Import { entries: entries[range].to_vec() }));
        assert_eq!(Piece::Entries(entries.to_vec()).writes(3 * ROW_BYTES), expected);
    }

    #[test]
    fn groups_that_are_destroyed_during_the_read_are_left_out() {
        let start = StreamId { ms: 7, seq: 0 };
        let info = |name| GroupInfo {
            name,
            consumers: 0,
            pending: 0,
            last_delivered: StreamId::MAX,
            entries_read: None,
            lag: None,
        };
        let position = Reply::from(GroupReply::Position { start, entries_read: None });
        let (mut reader, mut pieces) = (StreamReader::default(), Vec::new());
        for reply in [
            Reply::from(GroupReply::Groups(["a", "b", "c"].map(Bytes::from).map(info).to_vec())),
            position.clone(),
            position,
            Reply::from(GroupReply::NoGroup),
            Reply::StreamHead(Some(Head::default())),
            Reply::PairPage { pairs: Vec::new(), next: None },
            Reply::from(GroupReply::NoGroup),
            Reply::from(GroupReply::Pending { pending: Vec::new(), now_ms: 0 }),
            Reply::from(GroupReply::Consumers { consumers: Vec::new(), ends: None, now_ms: 0 }),
        ] {
            assert!(reader.request().is_some());
            pieces.extend(reader.accept(&reply).expect("it fits the request"));
        }
        assert_eq!(reader.request(), None);
        let group = GroupPart { name: "b".into(), start, ..GroupPart::default() };
        assert_eq!(pieces, [Piece::Head(Head::default()), Piece::Group(group)]);
    }
}
