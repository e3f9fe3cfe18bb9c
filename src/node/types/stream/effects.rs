//! Computes the reply and the mutations of an operation on a stream from the results of its queries.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::select::{Selected, TRIM_STEP, select};
use super::walk::{Listed, Query, Read, Steps};
use crate::data::collect::CollectTree;
use crate::data::failure::Invalid;
use crate::data::id::Incarnation;
use crate::data::mutation::Effect;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::provenance::OperationTag;
use crate::data::row::{Put, Register, Row};
use crate::data::section::Section;
use crate::data::stream::{self, Entry, Head, Info, Keep, StreamError, StreamId, StreamOp, Trim};
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::generation::generation_for_addition;
use crate::node::types::walk::WalkLimits;
use crate::node::types::{Facts, Found, Mutations};

impl Steps for StreamOp {
    fn query(&self, read: &mut Read, _: WalkLimits, _: u64) -> Result<Option<Query>, RequestError> {
        Ok(select(self, &read.lists).err().map(|query| *query))
    }

    fn reply(&self, lists: &[Listed], &Found { object, wall_ms, .. }: &Found) -> Reply {
        let Selected { main, oldest, groups, .. } = select(self, lists).expect("all queries have run");
        let pairs = || {
            let mut pairs = Vec::with_capacity(main.names.len());
            for name in &main.names {
                let written = stream::values(object, &Section::ENTRIES, name, wall_ms);
                pairs.extend(written.filter_map(|it| Some((name.clone(), it.payload.clone()?))));
            }
            pairs
        };
        match self {
            Self::Range(_) => Reply::Pairs(pairs()),
            Self::Page(_) => Reply::PairPage { pairs: pairs(), next: main.has_more.then_some(0) },
            Self::Exists => Reply::Bool(groups > 0 || head_of(main, object, wall_ms).is_some()),
            Self::Head => Reply::StreamHead(head_of(main, object, wall_ms)),
            Self::Info => {
                let [first, last] = [oldest, &main.names[..]].map(|names| first_entry(names, object, wall_ms));
                let head = head_of(main, object, wall_ms).or((groups > 0).then(Head::default));
                Reply::StreamInfo(
                    head.map(|head| Box::new(Info { head, length: length_of(main), groups, first, last })),
                )
            }
            _ => Reply::Integer(length_of(main) as i64),
        }
    }

    fn write(&self, lists: &[Listed], out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let Selected { main, oldest, taken, .. } = select(self, lists).expect("all queries have run");
        let Facts { object, wall_ms, planted, .. } = *facts;
        let marked = facts.op_id.filter(|op_id| object.winner(OperationTag::of(*op_id)).is_some());
        let former = marked.and_then(|op_id| superseded_head(self, OperationTag::of(op_id), main, object));
        let stored = head_of(main, object, wall_ms).into_iter().chain(former).reduce(Head::joined);
        // The length may include the entry that this attempt supersedes, unless the last entry predates the operation.
        let may_count_own = marked.zip(main.names.first()).is_some_and(|(op_id, last)| {
            stream::values(object, &Section::ENTRIES, last, wall_ms)
                .all(|value| value.written().provenance.is_some_and(|it| it.written_ms > op_id.wall_ms()))
        });
        let own = facts.op_id.and_then(|op_id| own_entry(OperationTag::of(op_id), taken, object));
        let is_capped = matches!(self, Self::Add { trim: Some(Trim { keep: Keep::MaxLen(2..), .. }), .. });
        let oldest = &oldest[..oldest.len().saturating_sub(usize::from(is_capped && (may_count_own || own.is_some())))];
        let mut head = stored.unwrap_or_default();
        let exists = |id: &StreamId| Entry::all_at(object, *id, wall_ms).next().is_some();
        let reaches_end = oldest.last() >= main.names.first();
        // Entries that are so large that a step of them exceeds one request must still be trimmed.
        let in_steps = |trim: &Trim, empties: bool| {
            let is_rounded = trim.is_approximate && !empties && !lists.iter().any(|listed| listed.has_more);
            &oldest[..oldest.len() - if is_rounded { oldest.len() % TRIM_STEP as usize } else { 0 }]
        };
        match self {
            Self::Add { if_exists: true, .. } if stored.is_none() => return Ok(Reply::Value(None)),
            Self::Add { id, fields, trim, .. } => {
                let is_tagged =
                    out.mint.incarnation != Incarnation::SERIAL && planted != InjectedBug::StreamIdsUntagged;
                let id = match (id.after(head.last_id, wall_ms, is_tagged.then(|| out.mint.peek())), own) {
                    (Err(_), Some((id, value))) => {
                        let name = id.to_bytes();
                        rewrite(out, facts, &name, value);
                        if let Some(trim) = trim {
                            // The later entries have followed this operation, so its trim leaves them.
                            let gone = in_steps(trim, false);
                            remove(out, facts, &gone[..gone.partition_point(|it| *it < name)], None);
                        }
                        return Ok(Reply::Value(Some(id.to_string().into())));
                    }
                    (new, _) => new?,
                };
                (head.last_id, head.entries_added) = (id, head.entries_added.saturating_add(1));
                let drops_new = |trim: Trim| match trim.keep {
                    Keep::MaxLen(most) => most == 0,
                    Keep::MinId(lowest) => id < lowest,
                };
                let empties = reaches_end && trim.is_some_and(drops_new);
                if !empties {
                    put(
                        out,
                        facts,
                        &Section::ENTRIES,
                        [(id.to_bytes(), Entry::new(id, head.entries_added, fields).value)],
                    );
                }
                if let Some(trim) = trim {
                    remove(out, facts, in_steps(trim, empties), empties.then_some(head));
                }
                return Ok(Reply::Value(Some(id.to_string().into())));
            }
            Self::Trim(trim) => {
                let gone = in_steps(trim, reaches_end);
                // A marker supersedes any head that another attempt has written.
                let needs_head = (reaches_end || marked.is_some()) && !gone.is_empty();
                return Ok(remove(out, facts, gone, stored.filter(|_| needs_head)));
            }
            Self::Delete { ids } => {
                let gone: BTreeSet<StreamId> = ids.iter().copied().filter(exists).collect_tree();
                let head = gone.last().map(|id| Head { max_deleted_id: head.max_deleted_id.max(*id), ..head });
                return Ok(remove(out, facts, &Vec::from_iter(gone.into_iter().map(StreamId::to_bytes)), head));
            }
            Self::SetId { .. } if stored.is_none() => return Err(Invalid::NoSuchKey.into()),
            &Self::SetId { last_id, entries_added, max_deleted_id } => {
                if last_id < head.max_deleted_id {
                    return Err(StreamError::BelowDeleted.into());
                } else if main.names.first().is_some_and(|last| last_id.to_bytes() < *last) {
                    return Err(StreamError::BelowLastEntry.into());
                } else if entries_added.is_some_and(|added| added < length_of(main)) {
                    return Err(StreamError::TooFewAdded.into());
                }
                let max_deleted_id = max_deleted_id.filter(|id| *id != StreamId::MIN).unwrap_or(head.max_deleted_id);
                put_head(
                    out,
                    facts,
                    Head { last_id, entries_added: entries_added.unwrap_or(head.entries_added), max_deleted_id },
                );
            }
            Self::Import { entries } => {
                let new = entries.iter().filter(|entry| !exists(&entry.id));
                put(out, facts, &Section::ENTRIES, new.map(|entry| (entry.id.to_bytes(), entry.value.clone())));
            }
            Self::ImportHead(new) => {
                // After an `XSETID`, the ordinals of the entries may exceed the count in their head.
                let entries_added = if new.last_id >= head.last_id { new.entries_added } else { head.entries_added };
                put_head(out, facts, Head { entries_added, ..head.joined(*new) });
            }
            Self::RemoveHead => out.remove(vec![Section::HEAD.path(&[])], object),
            Self::Length | Self::Range(_) | Self::Page(_) | Self::Head | Self::Info | Self::Exists => {}
        }
        Ok(Reply::Bool(true))
    }
}

/// While the owners differ, the length is an estimate. The search for the `last` entry is not.
fn length_of(last: &Listed) -> u64 {
    if last.names.is_empty() { 0 } else { last.length.max(1) }
}

fn first_entry(names: &[Bytes], object: &Object, wall_ms: u64) -> Option<Entry> {
    Entry::all_at(object, StreamId::from_bytes(names.first()?)?, wall_ms).next()
}

/// Returns the head from the result of [`Query::last_entry`], or `None` if the stream has no head and no entry.
pub(crate) fn head_of(last: &Listed, object: &Object, wall_ms: u64) -> Option<Head> {
    let head = Head::of(object, first_entry(&last.names, object, wall_ms).as_ref(), wall_ms)?;
    Some(Head { entries_added: head.entries_added.max(length_of(last)), ..head })
}

/// Returns the head on which a retry must build if its marker hides the stream's head or last entry. Read repair can bring
/// those rows of an earlier attempt without its operation ID.
fn superseded_head(op: &StreamOp, tag: OperationTag, last: &Listed, object: &Object) -> Option<Head> {
    let own = |section: &Section, name: &[u8]| -> Option<Bytes> {
        let Row::Field(values) = object.rows.get(&section.path(name))? else { return None };
        let mut hidden = values.iter().filter(|value| object.is_superseded(value.written()));
        hidden.find(|value| value.written().provenance.is_some_and(|it| it.operation == Some(tag)))?.payload.clone()
    };
    let of_entry = last.names.first().and_then(|name| {
        let entry = Entry { id: StreamId::from_bytes(name)?, value: own(&Section::ENTRIES, name)? };
        Some(Head { last_id: entry.id, entries_added: entry.ordinal(), ..Head::default() })
    });
    let head = own(&Section::HEAD, &[]).and_then(|value| Head::decode(&value)).or(of_entry)?;
    if !matches!(op, StreamOp::Add { .. }) {
        return Some(head);
    }
    // The new entry may take the ID and the ordinal number of the superseded one.
    Some(Head { last_id: head.last_id.predecessor()?, entries_added: head.entries_added.saturating_sub(1), ..head })
}

/// Returns the entry among `names` that an earlier attempt of the operation has added.
fn own_entry<'a>(tag: OperationTag, names: &[Bytes], object: &'a Object) -> Option<(StreamId, &'a Register)> {
    names.iter().find_map(|name| {
        let Row::Field(values) = object.rows.get(&Section::ENTRIES.path(name))? else { return None };
        let own = values.iter().find(|value| value.written().provenance.is_some_and(|it| it.operation == Some(tag)));
        StreamId::from_bytes(name).zip(own)
    })
}

/// Writes an entry again as part of this attempt, and leaves any other entry with its ID.
fn rewrite(out: &mut Mutations, facts: &Facts, name: &[u8], value: &Register) {
    let (stamp, life) = (out.mint.stamp, generation_for_addition(out, facts, None));
    let put = value.payload.clone().map(|payload| Put::Field { stamp, life, payload });
    out.push(vec![Effect { path: Section::ENTRIES.path(name), removes: vec![value.dot], put }]);
}

fn put(out: &mut Mutations, facts: &Facts, section: &Section, rows: impl IntoIterator<Item = (Bytes, Bytes)>) {
    let (stamp, mut generation) = (out.mint.stamp, None);
    for (name, payload) in rows {
        let life = *generation.get_or_insert_with(|| generation_for_addition(out, facts, None));
        out.put(section.path(&name), facts.object, Put::Field { stamp, life, payload });
    }
}

fn put_head(out: &mut Mutations, facts: &Facts, head: Head) {
    put(out, facts, &Section::HEAD, [(Bytes::new(), head.encode())]);
}

/// Removes entries, and returns their number. The new `head` comes first, because anti-entropy may deliver a write in parts.
fn remove(out: &mut Mutations, facts: &Facts, names: &[Bytes], head: Option<Head>) -> Reply {
    if let Some(head) = head.filter(|_| facts.planted != InjectedBug::StreamHeadsUnwritten) {
        put_head(out, facts, head);
    }
    out.remove(names.iter().map(|name| Section::ENTRIES.path(name)).collect(), facts.object);
    Reply::Integer(names.len() as i64)
}
