//! Answers a read of a list, a stream or a sorted set with one scan of its index, and without reading a row.

use bytes::Bytes;

use super::heads::Head;
use super::list_index::{Chain, index_prefix, row_in};
use super::score_index::{generation_start, has_entries, sorted_section};
use super::score_read::Found;
use crate::data::clock::AsOf;
use crate::data::list::{End, ListOp};
use crate::data::object::Object;
use crate::data::op::{Key, Reply};
use crate::data::path::{Component, key_prefix, split_row_key};
use crate::data::section::Section;
use crate::data::sorted::{Range, Selection};
use crate::data::stream::StreamOp;
use crate::data::types::Type;
use crate::node::replica::direct::only_value;
use crate::node::replica::rules::Rulebook;
use crate::node::replica::{Overlay, Replica};
use crate::storage::{Space, StoreError};
use crate::wire::indexed::expired::Expired;
use crate::wire::indexed::window::Window;

/// The most entries that a direct answer skips and returns. A longer read takes a walk, which lets other requests run.
const ENTRIES_MAX: u64 = 1_024;

fn only_live_chain<'a>(head: &'a Head, expiries: &Object, as_of: AsOf) -> Option<&'a Chain> {
    let is_live = |chain: &&Chain| chain.generations.iter().any(|it| expiries.is_alive(*it, None, as_of.wall_ms));
    let mut live = head.chains().iter().filter(is_live);
    live.next().filter(|_| live.next().is_none())
}

impl Replica {
    /// Returns the expiry rows of the generations in `head` as they apply, or the error that has left the indexes incomplete.
    fn expiries(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        prefix: &[u8],
        head: &Head,
        as_of: AsOf,
    ) -> Result<Object, StoreError> {
        self.scores.failure.clone().map_or(Ok(()), Err)?;
        if !self.mask(overlay, key)?.has_any(&[Component::Deadline]) {
            return Ok(Object::default());
        }
        let mut rules = Rulebook::load(overlay, prefix, self.thresholds)?;
        let chained = head.chains().iter().flat_map(|chain| chain.generations.iter());
        rules.cover_generations(overlay, prefix, chained.chain(head.generations()))?;
        rules.known.end_by(as_of);
        Ok(rules.known)
    }

    pub(in crate::node::replica) fn answer_from_list_index(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        op: &ListOp,
        as_of: AsOf,
    ) -> Result<Option<Reply>, StoreError> {
        let range = match *op {
            ListOp::Range { start, stop } => Some(Range::Rank(start, stop)),
            ListOp::Index { index } => Some(Range::Rank(index, index)),
            ListOp::Length => None,
            _ => return Ok(None),
        };
        let prefix = key_prefix(self.partition_of(key), key);
        let head = self.list_head(overlay, &prefix, &Section::LIST)?;
        let expiries = self.expiries(overlay, key, &prefix, &head, as_of)?;
        let Some(chain) = only_live_chain(&head, &expiries, as_of) else { return Ok(None) };
        let Some(range) = range else { return Ok(Some(Reply::Integer(chain.length as i64))) };
        let ranks = Selection::new(range).ranks(chain.length);
        let (take, behind) = (ranks.end - ranks.start, chain.length - ranks.end);
        let (from, mut skip) = if ranks.start <= behind { (End::Left, ranks.start) } else { (End::Right, behind) };
        if take == 0 || skip + take > ENTRIES_MAX {
            return Ok(None);
        }
        let (mut buffer, mut lengths) = (Vec::new(), Vec::with_capacity(take as usize));
        chain.scan(overlay, &prefix, (from, None), |_, entry| {
            if skip > 0 {
                skip -= 1;
                return true;
            }
            let Some(value) = row_in(entry).and_then(only_value) else { return false };
            buffer.extend_from_slice(value);
            lengths.push(value.len());
            lengths.len() < take as usize
        })?;
        if lengths.len() < take as usize {
            return Ok(None);
        }
        let mut buffer = Bytes::from(buffer);
        let mut values: Vec<Bytes> = lengths.into_iter().map(|length| buffer.split_to(length)).collect();
        if from == End::Right {
            values.reverse();
        }
        Ok(Some(if matches!(op, ListOp::Index { .. }) { Reply::Value(values.pop()) } else { Reply::Members(values) }))
    }

    pub(in crate::node::replica) fn answer_from_stream_index(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        op: &StreamOp,
        as_of: AsOf,
    ) -> Result<Option<Reply>, StoreError> {
        let span = match op {
            StreamOp::Range(span) if span.count > 0 => Some(*span),
            StreamOp::Length => None,
            _ => return Ok(None),
        };
        let prefix = key_prefix(self.partition_of(key), key);
        let head = self.list_head(overlay, &prefix, &Section::ENTRIES)?;
        let expiries = self.expiries(overlay, key, &prefix, &head, as_of)?;
        let Some(chain) = only_live_chain(&head, &expiries, as_of) else { return Ok(None) };
        let Some(span) = span else { return Ok(Some(Reply::Integer(chain.length as i64))) };
        let ((after, until), mut is_complete) = (span.bounds(), true);
        let (mut buffer, mut lengths) = (Vec::<u8>::new(), Vec::<(usize, usize)>::new());
        chain.scan(
            overlay,
            &index_prefix(&prefix, &Section::ENTRIES),
            (span.from, after.as_deref()),
            |id, entry| {
                if until.as_ref().is_some_and(|until| span.from.precedes(until, id)) {
                    return false;
                }
                let Some(value) = row_in(entry).and_then(only_value).filter(|_| lengths.len() < ENTRIES_MAX as usize)
                else {
                    is_complete = false;
                    return false;
                };
                buffer.extend_from_slice(id);
                buffer.extend_from_slice(value);
                lengths.push((id.len(), value.len()));
                span.count > lengths.len() as u64
            },
        )?;
        let mut buffer = Bytes::from(buffer);
        let pairs = lengths.into_iter().map(|(id, value)| (buffer.split_to(id), buffer.split_to(value)));
        Ok(is_complete.then(|| Reply::Pairs(pairs.collect())))
    }

    pub(in crate::node::replica) fn answer_from_score_index(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        selection: &Selection,
        as_of: AsOf,
    ) -> Result<Option<Reply>, StoreError> {
        let needs_length = matches!(selection.range, Range::Rank(start, stop) if start < 0 || stop < -1);
        let ranks = selection.ranks(u64::MAX);
        if needs_length || ranks.is_empty() || ranks.start >= ENTRIES_MAX {
            return Ok(None);
        }
        // The index may count a retried increment twice, which only a read of the rows can correct or report.
        if self.mask(overlay, key)?.has_any(&[Component::FieldRetry]) {
            return Ok(None);
        }
        let prefix = key_prefix(self.partition_of(key), key);
        let head = self.sorted_head(overlay, &prefix)?;
        let expiries = self.expiries(overlay, key, &prefix, &head, as_of)?;
        let mut live = head.generations().iter().filter(|it| expiries.is_alive(**it, None, as_of.wall_ms));
        let (Some(generation), None, false) = (live.next(), live.next(), head.has_unsorted()) else { return Ok(None) };
        let (range, reverse, limit) = (selection.range.clone(), selection.reverse, ranks.end.min(ENTRIES_MAX) as u32);
        let window = Window {
            range,
            reverse,
            after: None,
            before: None,
            expired: Expired::default(),
            limit,
            counts_only: false,
        };
        let mut found = Found::default();
        found.scan(overlay, &generation_start(&prefix, *generation), &window)?;
        let Found { positions, unsure, ends } = found;
        let is_complete = ends.is_empty() || positions.len() as u64 == ranks.end;
        if !is_complete || !unsure.is_empty() || positions.is_empty() {
            return Ok(None);
        }
        let mut scores = Bytes::from_iter(positions.iter().flat_map(|position| position.score().to_be_bytes()));
        let mut pairs = Vec::from_iter(positions.into_iter().map(|position| (position.member, scores.split_to(8))));
        pairs.drain(..pairs.len().min(ranks.start as usize));
        Ok(Some(Reply::Pairs(pairs)))
    }

    /// Returns true if the index proves that the key has a live member of a sorted set. False proves nothing.
    pub(crate) fn has_sorted_member(&mut self, overlay: &Overlay, key: &Key) -> Result<bool, StoreError> {
        let prefix = key_prefix(self.partition_of(key), key);
        if self.mask(overlay, key)?.has_any(&[Component::Deadline]) || self.journal.is_some() {
            return Ok(false);
        }
        // Any change but a new score may have removed the members that the index still lists.
        if let Some(at) = overlay.written_keys(Space::Rows, &prefix).next() {
            let is_score = matches!(split_row_key(at), Some((_, Component::Field, name)) if Type::of_field(name) == Type::SortedSet);
            return Ok(is_score && overlay.get(Space::Rows, at)?.is_some());
        }
        has_entries(overlay, &sorted_section(&prefix))
    }
}
