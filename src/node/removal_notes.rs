//! Keeps the recovery of a failed pop from reviving an element that another command has removed.
//!
//! For example, only n1 stores `ZPOPMIN jobs`, which takes `x` and fails. A client of n2 still sees `x`, and removes it. After
//! the network heals, the rows show only that `x` is gone, and not that two commands have removed it.
//!
//! A removal that may have missed a pop therefore leaves a *note* for each element, and so does a change of the TTL for its key.
//! Notes are expiring strings beside the stored replies. The stored reply of a pop lists its entries, and the node puts back
//! only those that no note of another operation covers.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::replies::reserved_key;
use crate::data::clock::Hlc;
use crate::data::id::{OpId, hash64};
use crate::data::mutation::{Delta, Effect};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Path, key_hash};
use crate::data::row::Put;
use crate::data::types::Type;
use crate::ring::slot::slot;
use crate::wire::codec;

/// A removal of more elements leaves one note, which covers all that the key has held so far.
const NOTES_MAX: usize = 16;

/// An element that a write removes. It is encoded by position, and is part of the store format.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Removed {
    /// A hash of the member, or of the list element's ID.
    name: u64,
    written: Hlc,
    expires_ms: Option<u64>,
}

/// The elements or the expiry that a note describes. Its encoding is part of the note's key.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) enum Subject {
    Element(u64),
    ManyElements,
    Expiry,
}

/// The value of a note. It is encoded by position, and is part of the store format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Note {
    by: Option<OpId>,
    /// The note covers the entries that were written until then.
    written: Hlc,
    /// The new expiry, for [`Subject::Expiry`].
    expires_ms: Option<u64>,
}

impl Subject {
    /// Returns the key of the note about `key`. Both lie in one slot.
    pub fn key(self, key: &Key) -> Key {
        reserved_key(slot(&key.bytes), &[b"note", &key_hash(key).to_be_bytes(), &codec::encode(&self)])
    }
}

impl Note {
    pub fn decode(value: &[u8]) -> Option<Self> {
        codec::decode(value, codec::MESSAGE_BYTES_MAX).ok()
    }

    /// Returns the notes for `delta`, which was planned from `object`. No entry of the key is later than `newest`.
    pub fn of(delta: &Delta, object: &Object, newest: Hlc) -> Vec<(Subject, Self)> {
        let note = |written, expires_ms| Self { by: delta.op_id, written, expires_ms };
        let removed = Removed::by(delta, object);
        let newest = removed.iter().map(|it| it.written).fold(newest, Hlc::max);
        if removed.len() > NOTES_MAX {
            return vec![(Subject::ManyElements, note(newest, None))];
        }
        let expiry = |effect: &Effect| match effect.put {
            Some(Put::Deadline { stamp, at_ms }) => Some((Subject::Expiry, note(stamp.hlc, at_ms))),
            _ => None,
        };
        let expiry =
            effects(delta).find_map(expiry).filter(|_| removed.is_empty() && object.rows.keys().any(can_be_popped));
        removed.iter().map(|it| (it.subject(), note(it.written, None))).chain(expiry).collect()
    }
}

impl Removed {
    /// Returns the elements that the removal `delta` takes from `object`, in the order of their members or IDs.
    pub fn by(delta: &Delta, object: &Object) -> Vec<Self> {
        let mut removed: BTreeMap<Bytes, Self> = BTreeMap::new();
        for Effect { path, .. } in effects(delta).filter(|effect| can_be_popped(&effect.path)) {
            let Some(row) = object.rows.get(path) else { continue };
            let name = path.field().unwrap_or_else(|| path.member.clone());
            let first = Self { name: hash64(&name), written: Hlc(0), expires_ms: Some(0) };
            let element = removed.entry(name).or_insert(first);
            element.written = element.written.max(row.latest(path));
            for generation in row.entries(path).filter_map(|entry| object.generation_of_entry(entry)) {
                let at_ms = object.expiry(generation).and_then(|expiry| expiry.at_ms);
                element.expires_ms = element.expires_ms.zip(at_ms).map(|(one, other)| one.max(other));
            }
        }
        removed.into_values().collect()
    }

    pub fn subject(self) -> Subject {
        Subject::Element(self.name)
    }

    /// Returns true if the element would be gone by now even without `pop`, given the notes of removals and of an expiry.
    pub fn is_gone(self, pop: Option<OpId>, removals: [Option<Note>; 2], expiry: Option<Note>, wall_ms: u64) -> bool {
        let covers = |note: &Note| note.by != pop && note.written >= self.written;
        let expires_ms = expiry.filter(covers).map_or(self.expires_ms, |note| note.expires_ms);
        removals.iter().flatten().any(covers) || expires_ms.is_some_and(|at_ms| at_ms <= wall_ms)
    }
}

fn effects(delta: &Delta) -> impl Iterator<Item = &Effect> {
    delta.mutations.iter().flat_map(|mutation| &mutation.effects)
}

fn can_be_popped(path: &Path) -> bool {
    matches!(Type::of_path(path), Some(Type::List | Type::Set | Type::SortedSet))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_covers_earlier_entries_for_other_operations() {
        let (pop, other) = (Some(OpId([1; 16])), Some(OpId([2; 16])));
        let element = Removed { name: 1, written: Hlc(5), expires_ms: Some(100) };
        let note = |by, written, expires_ms| Some(Note { by, written: Hlc(written), expires_ms });
        for (removal, expiry, wall_ms, is_gone) in [
            (None, None, 99, false),
            (None, None, 100, true),
            (note(other, 5, None), None, 0, true),
            (note(other, 4, None), None, 0, false),
            (note(pop, 5, None), None, 0, false),
            (None, note(other, 6, None), 100, false),
            (None, note(other, 6, Some(50)), 50, true),
            (None, note(other, 4, Some(50)), 50, false),
        ] {
            assert_eq!(element.is_gone(pop, [removal, None], expiry, wall_ms), is_gone, "{removal:?}, {expiry:?}");
        }
    }
}
