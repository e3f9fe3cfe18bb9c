//! Keeps the recovery of a failed pop from reviving an element that another command has removed.
//!
//! For example, only n1 stores `ZPOPMIN jobs`, which takes `x` and fails. A client of n2 still sees `x`, and removes it. After
//! the network heals, the rows show only that `x` is gone, and not that two commands have removed it.
//!
//! A removal that may have missed a pop therefore leaves a *note* that lists its elements. A key's notes are the expiring fields of a
//! hash beside the stored replies, so none replaces another. A change of the TTL leaves an expiring string. The stored reply of a pop lists
//! its entries, and the node puts back only those that no note of another operation covers.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::replica::DotAllocator;
use super::replies::reserved_key;
use super::types::mutations::Mutations;
use crate::data::clock::Hlc;
use crate::data::collect::CollectTree;
use crate::data::id::{OpId, hash64};
use crate::data::mutation::{Delta, Effect, Mutation};
use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply};
use crate::data::path::{Path, key_hash};
use crate::data::row::{Generation, Put};
use crate::data::types::Type;
use crate::ring::slot::slot;
use crate::wire::codec;

/// The most elements in one note. A larger removal leaves several notes.
const NOTE_ELEMENTS_MAX: usize = 1_024;
/// The most notes that one read returns.
const PAGE_NOTES: u32 = 256;
/// A key's live notes share about this many TTL generations, because every read returns all expiry rows.
const GENERATIONS: u64 = 16;

/// An element that a write removes. It is encoded by position, and is part of the store format.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Removed {
    /// A hash of the member, or of the list element's ID.
    name: u64,
    written: Hlc,
    expires_ms: Option<u64>,
}

/// The note of a removal. It is encoded by position, and is part of the store format.
#[derive(Debug, Serialize, Deserialize)]
struct RemovalNote {
    by: Option<OpId>,
    /// The name of each element, and the time until which the removed entries were written.
    elements: Vec<(u64, Hlc)>,
}

/// The note of a change of the TTL. It is encoded by position, and is part of the store format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ExpiryNote {
    /// The note covers the entries that were written until then.
    written: Hlc,
    expires_ms: Option<u64>,
}

/// Returns the hash that holds the notes of the removals from `key`. Both lie in one slot.
pub(crate) fn removals_key(key: &Key) -> Key {
    reserved_key(slot(&key.bytes), &[b"removals", &key_hash(key).to_be_bytes(), b"note"])
}

/// Returns the mutations that add the notes of the operation `by` to that hash, for at least `keep_ms`.
pub(crate) fn add_notes(
    dots: &mut DotAllocator,
    by: Option<OpId>,
    removed: &[Removed],
    wall_ms: u64,
    keep_ms: u64,
) -> Vec<Mutation> {
    let until_ms = (wall_ms + keep_ms).next_multiple_of((keep_ms / GENERATIONS).max(1));
    let (stamp, generation, no_rows) = (dots.stamp, Generation(until_ms), Object::default());
    let mut out = Mutations::new(dots);
    out.put(Path::deadline(generation), &no_rows, Put::Deadline { stamp, at_ms: Some(until_ms) });
    for (number, part) in removed.chunks(NOTE_ELEMENTS_MAX).enumerate() {
        let note = RemovalNote { by, elements: part.iter().map(|it| (it.name, it.written)).collect() };
        out.put_field(&no_rows, &codec::encode(&(stamp, number)), generation, codec::encode(&note));
    }
    out.list
}

impl ExpiryNote {
    /// Returns the string that holds the note about `key`. Both lie in one slot.
    pub fn key(key: &Key) -> Key {
        reserved_key(slot(&key.bytes), &[b"ttl", &key_hash(key).to_be_bytes(), b"note"])
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        codec::decode(value, codec::MESSAGE_BYTES_MAX).ok()
    }

    /// Returns the note for `delta`, if it changes the TTL of elements in `object`.
    pub fn of(delta: &Delta, object: &Object) -> Option<Self> {
        let expiry = |effect: &Effect| match effect.put {
            Some(Put::Deadline { stamp, at_ms }) => Some(Self { written: stamp.hlc, expires_ms: at_ms }),
            _ => None,
        };
        effects(delta)
            .filter(|effect| !effect.path.is_marker())
            .find_map(expiry)
            .filter(|_| object.rows.keys().any(can_be_popped))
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
}

/// Compares the elements of a failed pop with the notes of their key, one page at a time.
pub(crate) struct PoppedElements {
    pop: Option<OpId>,
    elements: Vec<Removed>,
    /// For each element's name, the time of the latest entry that another operation has removed.
    removed: BTreeMap<u64, Option<Hlc>>,
    cursor: Option<u64>,
}

impl PoppedElements {
    pub fn new(pop: Option<OpId>, elements: Vec<Removed>) -> Self {
        let removed = elements.iter().map(|element| (element.name, None)).collect_tree();
        Self { pop, elements, removed, cursor: Some(0) }
    }

    /// Returns the next read of [`removals_key`], or `None` after the last page.
    pub fn next_read(&mut self) -> Option<Op> {
        self.cursor.take().map(|from| Op::HashPage { from, limit: PAGE_NOTES })
    }

    pub fn take_page(&mut self, page: Reply) {
        let Reply::PairPage { pairs, next } = page else { return };
        self.cursor = next;
        let notes =
            pairs.iter().filter_map(|(_, note)| codec::decode::<RemovalNote>(note, codec::MESSAGE_BYTES_MAX).ok());
        for (name, written) in notes.filter(|note| note.by != self.pop).flat_map(|note| note.elements) {
            self.removed.entry(name).and_modify(|latest| *latest = Some(written).max(*latest));
        }
    }

    /// Returns, for each element, whether it would be gone by now even without the pop.
    pub fn gone(&self, expiry: Option<ExpiryNote>, wall_ms: u64) -> Vec<bool> {
        let is_gone = |it: &Removed| {
            let expires_ms =
                expiry.filter(|note| note.written >= it.written).map_or(it.expires_ms, |note| note.expires_ms);
            self.removed[&it.name] >= Some(it.written) || expires_ms.is_some_and(|at_ms| at_ms <= wall_ms)
        };
        self.elements.iter().map(is_gone).collect()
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
    use crate::data::id::NodeId;
    use crate::node::io::ShardOptions;
    use crate::node::replies::StoredReply;

    /// Replies and notes expire within a day, so no sample store can pin them.
    #[test]
    fn the_reply_of_a_pop_and_the_notes_keep_their_encodings() {
        const REPLY: &[u8] = &[7, 0, 6, 2, 1, b'a', 1, b'b', 0, 0, 9, 2, 11, 12, 1, 13, 14, 15, 0];
        let result = Ok(Reply::Members(vec!["a".into(), "b".into()]));
        let reply = StoredReply { result, unchanged: false, place: None };
        let popped = vec![
            Removed { name: 11, written: Hlc(12), expires_ms: Some(13) },
            Removed { name: 14, written: Hlc(15), expires_ms: None },
        ];
        assert_eq!(reply.encode_with(Some(9), &popped, &ShardOptions::new(NodeId(1))), REPLY);
        assert_eq!(StoredReply::decode_whole(&REPLY[..11]), Some((reply.clone(), 9, Vec::new())));
        assert_eq!(StoredReply::decode_whole(REPLY), Some((reply.clone(), 9, popped.clone())));
        const OF_FORMAT_10: &[u8] = &[5, 0, 6, 2, 1, b'a', 1, b'b', 0, 0, 9, 2, 11, 12, 1, 13, 14, 15, 0];
        assert_eq!(StoredReply::decode_whole(OF_FORMAT_10), Some((reply, 9, popped)));

        let removal = RemovalNote { by: Some(OpId([7; 16])), elements: vec![(11, Hlc(12))] };
        assert_eq!(codec::encode(&removal), [&[5_u8, 1, 16][..], &[7; 16], &[1, 11, 12]].concat());
        assert_eq!(codec::encode(&ExpiryNote { written: Hlc(12), expires_ms: Some(13) })[..], [5, 12, 1, 13]);
    }

    #[test]
    fn a_note_covers_earlier_entries_for_other_operations() {
        let (pop, other) = (Some(OpId([1; 16])), Some(OpId([2; 16])));
        let element = Removed { name: 1, written: Hlc(5), expires_ms: Some(100) };
        let removal = |by, name, written| Some(RemovalNote { by, elements: vec![(name, Hlc(written))] });
        let expiry = |written, expires_ms| Some(ExpiryNote { written: Hlc(written), expires_ms });
        for (removal, expiry, wall_ms, is_gone) in [
            (None, None, 99, false),
            (None, None, 100, true),
            (removal(other, 1, 5), None, 0, true),
            (removal(other, 2, 5), None, 0, false),
            (removal(other, 1, 4), None, 0, false),
            (removal(pop, 1, 5), None, 0, false),
            (None, expiry(6, None), 100, false),
            (None, expiry(6, Some(50)), 50, true),
            (None, expiry(4, Some(50)), 50, false),
        ] {
            let mut popped = PoppedElements::new(pop, vec![element]);
            let pairs = removal.iter().map(|note| (Bytes::new(), codec::encode(note))).collect();
            popped.take_page(Reply::PairPage { pairs, next: None });
            assert_eq!(popped.gone(expiry, wall_ms), [is_gone], "{removal:?}, {expiry:?}");
        }
    }
}
