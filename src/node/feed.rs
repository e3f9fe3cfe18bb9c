//! One call of the change feed: decides which partitions to ask for how many keys, and advances the cursor.
//!
//! A survey ends the call if nothing has changed. The first round counts the backlog of each partition. Further rounds divide the call's count among the partitions that
//! have a backlog or a reset. `shard::feed` finds an owner for each question. See `docs/design/change-feed.md`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;

use super::feed_survey::Survey;
use crate::data::failure::Invalid;
use crate::data::id::{Namespace, NodeId, Partition, hash64};
use crate::data::op::RequestError;
use crate::ring::recovery::EPOCH_LEAP;
use crate::ring::slot::slots_of;
use crate::ring::view::View;
use crate::wire::codec;
use crate::wire::feed::{Answer, COUNT_MAX, Changes, Folded, Position, Query, Question};
use crate::wire::feed_cursor::Cursor;
use crate::wire::page_reply::PageReply;

/// The most log entries and keys that one round reads, because one lane may have to read all of them in one batch.
pub(super) const ROUND_ENTRIES_MAX: u32 = 4_000;
const ROUNDS_MAX: u32 = 64;
/// The shortest page of a listing. It keeps a call from resetting more partitions than it can begin to list.
const LISTED_MIN: u32 = 32;
/// A call accepts no further keys beyond this size.
const KEY_BYTES_MAX: usize = 1 << 20;

/// The requests that a node sends at once. Each of its lanes takes part, and replies with one page.
#[derive(Debug)]
pub(crate) struct Round {
    pub work: Work,
    pub timeout_us: u64,
}

#[derive(Debug)]
pub(crate) enum Work {
    /// Each lane returns its `Summary`, or `None` if it has failed. The lane of the first partition adds those of the other
    /// `members`.
    Survey { partitions: Range<u16>, members: Vec<NodeId> },
    /// Each lane takes the questions of its partitions, and returns their [`Answers`].
    Questions(Arc<Questions>),
}

impl Work {
    /// Returns the number of ordinary inputs that take a lane about as long.
    pub fn inputs(&self) -> usize {
        match self {
            Self::Survey { members, .. } => members.len(),
            Self::Questions(questions) => questions.len(),
        }
    }
}

/// Each question has the dots that its position omits.
pub(crate) type Questions = BTreeMap<Partition, (Question, Option<Folded>)>;

pub(super) type Answers = Vec<(Partition, Result<Answer, RequestError>)>;

/// A partition that may have unread log entries, or unlisted keys after a reset.
struct Task {
    partition: Partition,
    backlog: u64,
    /// The position from which the partition starts again. The cursor takes it with the first page of the listing.
    reset: Option<Position>,
}

pub(crate) struct Call {
    query: Query,
    partitions: u16,
    cursor: Cursor,
    survey: Option<Survey>,
    is_surveyed: bool,
    waiting: VecDeque<Task>,
    asked: Vec<Task>,
    rounds: u32,
    keys: BTreeSet<Bytes>,
    key_bytes: usize,
    /// True once a page did not fit in the reply. The next call starts with its partition.
    has_overflowed: bool,
    resets: BTreeSet<Partition>,
    has_answer: bool,
    error: Option<RequestError>,
}

impl Call {
    pub fn new(query: &Query, view: &View) -> Result<Self, RequestError> {
        let (partitions, (shard, shards)) = (view.layout.partitions, query.shard);
        if query.namespace.0 >= Namespace::COUNT {
            return Err(Invalid::Namespace.into());
        } else if shard >= shards || shards > partitions {
            return Err(Invalid::FeedShard.into());
        }
        let mut cursor = match query.cursor.as_str() {
            "0" | "$" => Cursor::default(),
            text => Cursor::decode(text).ok_or(Invalid::FeedCursor)?,
        };
        // After a restore or a recovery, new serial writes can have dots that the cursor already contains.
        let source =
            hash64(&codec::encode(&(view.origin(), view.epoch() / EPOCH_LEAP, query.namespace, &query.prefix)));
        let is_foreign = std::mem::replace(&mut cursor.source, source) != source;
        let start_of = |shard: u16| (u32::from(shard) * u32::from(partitions) / u32::from(shards)) as u16;
        let share = start_of(shard)..start_of(shard + 1);
        cursor.retain(|partition| !is_foreign && share.contains(&partition.0));
        let first = cursor.first.clamp(share.start, share.end);
        let in_turn = (first..share.end).chain(share.start..first).map(Partition);
        Ok(Self {
            query: Query { count: query.count.clamp(1, COUNT_MAX), ..query.clone() },
            partitions,
            cursor,
            survey: Survey::new(view, share),
            is_surveyed: false,
            waiting: in_turn.map(|partition| Task { partition, backlog: 0, reset: None }).collect(),
            asked: Vec::new(),
            rounds: 0,
            keys: BTreeSet::new(),
            key_bytes: 0,
            has_overflowed: false,
            resets: BTreeSet::new(),
            has_answer: false,
            error: None,
        })
    }

    /// Returns true if a call that has run for `elapsed_us` must start no further round. The first round lists nothing.
    pub fn is_late(&self, elapsed_us: u64) -> bool {
        self.rounds > 1 && elapsed_us > self.query.timeout_us / 4
    }

    /// Returns the next round, or `None` if the reply is complete. A reply that is half full is not worth a further round.
    pub fn next_round(&mut self) -> Option<Arc<Round>> {
        let survey_us = if self.survey.is_some() { self.query.timeout_us / 8 } else { 0 };
        if let Some(survey) = self.survey.as_ref().filter(|_| !self.is_surveyed) {
            return Some(Arc::new(Round { work: survey.work(), timeout_us: survey_us }));
        }
        let is_full = 2 * self.keys.len() >= self.query.count as usize || self.key_bytes >= KEY_BYTES_MAX;
        if is_full || self.has_overflowed || self.waiting.is_empty() || self.rounds == ROUNDS_MAX {
            return None;
        }
        // Logs come first, because they are trimmed. A listing that has begun precedes a further reset.
        self.waiting.make_contiguous().sort_by_key(|task| (task.backlog == 0, task.reset.is_some()));
        // Most entries so far have repeated a key or failed the filter, so each further round reads twice as many.
        let doublings = self.rounds.saturating_sub(1).min(12);
        let mut left = ROUND_ENTRIES_MAX.min((self.query.count - self.keys.len() as u32) << doublings);
        let (listed, mut questions) = (LISTED_MIN.max(left / self.waiting.len() as u32), BTreeMap::new());
        let mut share = self.promote_listing(left);
        while left > 0
            && let Some(task) = self.waiting.pop_front()
        {
            let limit = match task.backlog.saturating_add(std::mem::take(&mut share)) {
                _ if self.rounds == 0 => 0,
                0 => listed.min(left),
                wanted => wanted.min(u64::from(left)) as u32,
            };
            let (position, folded) = match task.reset.clone() {
                Some(start) => (Some(Position { unlisted: Some(0), ..start }), None),
                None => (self.cursor.positions.get(&task.partition).cloned(), self.cursor.folded_at(task.partition)),
            };
            questions.insert(task.partition, (Question { namespace: self.query.namespace, position, limit }, folded));
            self.asked.push(task);
            left -= limit;
        }
        self.rounds += 1;
        let timeout_us = (self.query.timeout_us - survey_us) / 2;
        Some(Arc::new(Round { work: Work::Questions(Arc::new(questions)), timeout_us }))
    }

    /// Moves one listing ahead of the logs, so that new changes cannot starve it. Returns the number of keys that it may
    /// list after its own backlog, in a round of `entries`.
    fn promote_listing(&mut self, entries: u32) -> u64 {
        let (entries, backlog) = (u64::from(entries), self.waiting.iter().map(|task| task.backlog).sum::<u64>());
        let missing = u64::from(self.query.count) - self.keys.len() as u64;
        let share = (missing.min(entries) / 4).max(u64::from(backlog < entries));
        if backlog == 0 || share == 0 {
            return 0;
        }
        let can_list =
            |task: &Task| task.backlog < entries && (task.reset.is_some() || self.is_listing(task.partition));
        let Some(index) = self.waiting.iter().position(can_list) else { return 0 };
        self.waiting.make_contiguous()[..=index].rotate_right(1);
        share
    }

    fn is_listing(&self, partition: Partition) -> bool {
        self.cursor.positions.get(&partition).is_some_and(|position| position.unlisted.is_some())
    }

    /// Accepts the lanes' replies to the last round. A partition without an answer keeps its position.
    pub fn accept(&mut self, pages: Vec<Result<PageReply, RequestError>>) {
        if let Some(survey) = self.survey.as_mut().filter(|_| !self.is_surveyed) {
            self.is_surveyed = true;
            survey.accept(pages);
            if survey.has_revived(&self.cursor) {
                // Each further write of that incarnation would reset a partition, so the cursor gives up its digests at once.
                let folded = self.cursor.folded.clone();
                self.cursor.retain(|partition| !folded.contains_key(&partition));
            } else if survey.is_caught_up(&self.cursor) {
                self.waiting.clear();
            }
            return;
        }
        let (mut answers, mut cause) = (BTreeMap::new(), RequestError::overloaded("no lane has answered"));
        for page in pages {
            match page {
                Ok(PageReply::Changes(share)) => answers.extend(share),
                Ok(_) => cause = RequestError::Protocol("expected a page of the change feed".into()),
                Err(error) => cause = error,
            }
        }
        for task in std::mem::take(&mut self.asked) {
            match answers.remove(&task.partition).unwrap_or_else(|| Err(cause.clone())) {
                Ok(answer) => self.advance(task, answer),
                Err(error) => self.error = Some(error),
            }
        }
    }

    fn advance(&mut self, task: Task, mut answer: Answer) {
        let partition = task.partition;
        self.has_answer = true;
        if let Answer::Page { keys, .. } = &mut answer {
            keys.retain(|key| key.starts_with(&self.query.prefix) && !self.keys.contains(key));
            // The first round that lists keys stays within the count, so every call makes progress.
            self.has_overflowed |= self.key_bytes >= KEY_BYTES_MAX
                || self.rounds > 2 && self.keys.len() + keys.len() > self.query.count as usize;
        }
        match answer {
            Answer::Reset(start) if self.query.cursor == "$" => self.cursor.restart(partition, start),
            Answer::Reset(start) => self.waiting.push_back(Task { partition, backlog: 0, reset: Some(start) }),
            Answer::Page { position, keys, backlog } if !self.has_overflowed => {
                if let Some(position) = position {
                    if task.reset.is_some() {
                        self.resets.insert(partition);
                        self.cursor.restart(partition, position);
                    } else {
                        self.cursor.advance(partition, position);
                    }
                    if self.rounds > 1 {
                        self.cursor.first = partition.0 + 1;
                    }
                }
                for key in keys {
                    self.key_bytes += key.len();
                    self.keys.insert(key);
                }
                if backlog > 0 || self.is_listing(partition) {
                    self.waiting.push_back(Task { partition, backlog, reset: None });
                }
            }
            Answer::Page { .. } | Answer::Declined => self.waiting.push_back(task),
        }
    }

    /// Returns the reply. It fails if no partition has answered, or if a cursor that starts now would lack a partition.
    pub fn finish(mut self) -> Result<Changes, RequestError> {
        let caught_up = match self.error {
            Some(error) if !self.has_answer || self.query.cursor == "$" => return Err(error),
            Some(_) => false,
            None => self.waiting.is_empty(),
        };
        let mut resets: Vec<RangeInclusive<u16>> = Vec::new();
        for partition in self.resets {
            let (first, last) = slots_of(partition, self.partitions).into_inner();
            match resets.last_mut() {
                Some(range) if *range.end() + 1 == first => *range = *range.start()..=last,
                _ => resets.push(first..=last),
            }
        }
        if let Some(survey) = &self.survey {
            survey.fold_ended(&mut self.cursor);
        }
        let cursor = self.cursor.encode();
        Ok(Changes { cursor, keys: self.keys.into_iter().collect(), resets, caught_up })
    }
}
