//! The dot index: a replica's own list of each stream's entries in the order of their dots, for consumer groups.
//!
//! Like the score index, whose key space it shares, it is derived from the rows at the end of each batch. It also lists
//! expired and superseded entries, so no expiry row or marker changes it.
//!
//! ```text
//! Meta key: 'z' | key prefix | section | ...        value
//!   WRITERS                                         the dot of each writer's first entry
//!   DOTS      incarnation u64 | counter u64         the entry's ID
//! ```
//!
//! A scan starts no earlier than a writer's first entry, and so skips the tombstones of trimmed entries.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::heads::Head;
use super::list_index::IndexKey;
use super::score_index::{DOTS, TAG, WRITERS, first_key, section_start};
use crate::data::id::Dot;
use crate::data::object::Object;
use crate::data::row::Row;
use crate::data::section::Section;
use crate::node::replica::keys::{dot_bytes, parse_dot};
use crate::node::replica::{Overlay, Replica, decode, get_row};
use crate::storage::{Space, StoreError};
use crate::wire::codec;

pub(super) fn dot_key(prefix: &[u8], dot: Dot) -> IndexKey {
    [TAG].into_iter().chain(prefix.iter().copied()).chain([DOTS]).chain(dot_bytes(dot)).collect()
}

pub(super) fn dot_at(key: &[u8]) -> Option<Dot> {
    parse_dot(key.last_chunk::<16>()?)
}

pub(super) fn dots_in(row: Option<&Row>) -> SmallVec<[Dot; 2]> {
    if let Some(Row::Field(values)) = row { values.iter().map(|value| value.dot).collect() } else { SmallVec::new() }
}

/// The dot of each writer's first entry, sorted.
type Firsts = SmallVec<[Dot; 4]>;

/// Makes `dot` its writer's first one, unless an earlier one is known.
fn note_first(firsts: &mut Firsts, dot: Dot) {
    match firsts.binary_search_by_key(&dot.incarnation, |first| first.incarnation) {
        Ok(at) => firsts[at] = firsts[at].min(dot),
        Err(at) => firsts.insert(at, dot),
    }
}

impl Replica {
    pub(super) fn writers_head(&mut self, overlay: &Overlay, prefix: &[u8]) -> Result<Arc<Head>, StoreError> {
        self.head(overlay, prefix, &[WRITERS], || {
            let header = overlay.get(Space::Meta, &section_start(prefix, WRITERS))?;
            header.map_or(Ok(Vec::new()), |bytes| decode(&bytes, "a stream's writers")).map(Head::Writers)
        })
    }

    /// Re-indexes the entries of one stream that the current batch has changed. `changed` has their IDs and row keys.
    pub(super) fn index_dots(
        &mut self,
        overlay: &mut Overlay,
        prefix: &[u8],
        changed: &[(Bytes, Bytes)],
    ) -> Result<(), StoreError> {
        let head = self.writers_head(overlay, prefix)?;
        let (mut firsts, mut removed_firsts) = (Firsts::from_slice(head.writers()), Firsts::new());
        for (id, at) in changed {
            let old = dots_in(self.scores.take_former_row(overlay, at)?.as_ref());
            let new = dots_in(get_row(overlay, at)?.as_ref());
            for dot in old.into_iter().filter(|dot| !new.contains(dot)) {
                overlay.delete(Space::Meta, self.arena.concat(&[&dot_key(prefix, dot)[..]]));
                removed_firsts.extend(firsts.binary_search(&dot).map(|at| firsts.remove(at)));
            }
            for dot in new {
                overlay.put(Space::Meta, self.arena.concat(&[&dot_key(prefix, dot)[..]]), id.clone());
                note_first(&mut firsts, dot);
            }
        }
        for dot in removed_firsts {
            let next = first_key(overlay, &dot_key(prefix, dot), &dot_key(prefix, Dot { counter: u64::MAX, ..dot }))?;
            if let Some(next) = next.as_deref().and_then(dot_at) {
                note_first(&mut firsts, next);
            }
        }
        if firsts.as_slice() != head.writers() {
            let firsts = firsts.into_vec();
            match section_start(prefix, WRITERS) {
                header if firsts.is_empty() => overlay.delete(Space::Meta, header),
                header => overlay.put(Space::Meta, header, self.arena.encode(&firsts)),
            }
            self.objects.set_head(prefix, &[WRITERS], Some(Arc::new(Head::Writers(firsts))));
        }
        Ok(())
    }
}

/// Returns the index entries that the rows of one key imply.
pub(super) fn implied_by(prefix: &[u8], object: &Object) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut entries, mut firsts) = (Vec::new(), Firsts::new());
    for (id, row) in object.rows.iter().filter_map(|(path, row)| Some((Section::ENTRIES.name_at(path)?, row))) {
        for dot in dots_in(Some(row)) {
            entries.push((dot_key(prefix, dot).to_vec(), id.to_vec()));
            note_first(&mut firsts, dot);
        }
    }
    entries.extend(
        (!firsts.is_empty()).then(|| (section_start(prefix, WRITERS), codec::encode(&firsts.as_slice()).to_vec())),
    );
    entries
}

#[cfg(test)]
mod tests {
    use super::super::list_index::index_prefix;
    use super::{Dot, Section, WRITERS, dot_key, section_start};
    use crate::data::id::Incarnation;

    #[test]
    fn the_sections_and_index_keys_of_a_stream_are_part_of_the_store_format() {
        for (section, prefix) in [
            (Section::ENTRIES, "k\x06te"),
            (Section::HEAD, "k\x06th"),
            (Section::GROUPS, "k\x06tg"),
            (Section::pending(b"g"), "k\x06tp\0\0\0\x01g"),
            (Section::consumers(b"g"), "k\x06tc\0\0\0\x01g"),
        ] {
            assert_eq!(&index_prefix(b"k", &section)[..], prefix.as_bytes());
        }
        assert_eq!(section_start(b"k", WRITERS), b"zk\x07");
        let dot = Dot { incarnation: Incarnation(1), counter: 2 };
        assert_eq!(&dot_key(b"k", dot)[..], b"zk\x08\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02");
    }
}
