//! The list index: a replica's own record of each list's length and order.
//!
//! Like the score index, whose key space it shares, it is derived from the rows at the end of each batch. Its keys are in
//! list order. A scan starts at an ID from the header, and so skips the tombstones that a queue leaves beyond its ends.
//!
//! ```text
//! Meta key: 'z' | key prefix | section | ...                   value
//!   HEADER                                                     the key's chains: length, digest, first and last ID
//!   ENTRIES   number of generations u32 | generations | ID     0 | hash of the element's dots u64 | its row, if small
//! ```
//!
//! Elements with the same TTL generations share a chain, so a read skips an expired list without visiting it. An element
//! has several generations only after concurrent writes. An empty list has no entry.
//!
//! Each [`Section`] of a stream is indexed like a list of its own, under a longer prefix ([`index_prefix`]). The entry of a
//! group or a consumer has the hash 0 and no row, so it stays the same when its row is rewritten.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::heads::Head;
use super::score_index::{LIST_ENTRIES, LIST_HEADER, STREAM, TAG, section_start};
use crate::data::id::mix64;
use crate::data::list::End;
use crate::data::object::Object;
use crate::data::path::Path;
use crate::data::row::{Generation, Row};
use crate::data::section::Section;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::arena::Arena;
use crate::node::replica::rules::Rulebook;
use crate::node::replica::{Overlay, Replica, corrupt, decode, get_row};
use crate::storage::{Extent, Space, StoreError};
use crate::wire::codec;

/// The first byte of an entry's value.
pub(in crate::node) const ENTRY_FORM: u8 = 0;
/// The largest row that an entry copies. The entry then has 256 bytes, which the store's cache of sparse ranges still keeps.
const COPY_BYTES_MAX: usize = 247;

pub(super) type IndexKey = SmallVec<[u8; 128]>;

/// Returns the prefix under which a section of the key with the row-key prefix `prefix` is indexed.
pub(super) fn index_prefix(prefix: &[u8], section: &Section) -> IndexKey {
    let mut all = IndexKey::from_slice(prefix);
    if *section != Section::LIST {
        all.push(STREAM);
        all.extend_from_slice(section.as_bytes());
    }
    all
}

/// The part of an element's row that the index records.
pub(in crate::node::replica) struct Indexed {
    pub generations: Vec<Generation>,
    /// `None` if the index records nothing of the values.
    pub hash: Option<u64>,
}

impl Indexed {
    /// `rules` holds the key's expiry rows and markers. Returns `None` if all entries of the row are superseded.
    pub fn of(section: &Section, row: &Row, rules: &Object) -> Option<Self> {
        let Row::Field(entries) = row else { return None };
        let (mut generations, mut hash) = (Vec::new(), 0);
        for entry in entries {
            let Some(generation) = rules.generation_of_entry(entry.written()) else { continue };
            generations.push(generation);
            hash ^= mix64(mix64(entry.dot.incarnation.0) ^ entry.dot.counter);
        }
        generations.sort_unstable();
        generations.dedup();
        let hash = (!section.indexes_only_names()).then_some(hash);
        (!generations.is_empty()).then_some(Self { generations, hash })
    }
}

/// The elements of a list that have the same TTL generations. This type is part of the store format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::node::replica) struct Chain {
    pub generations: Vec<Generation>,
    pub length: u64,
    /// The exclusive or of the elements' hashes.
    pub digest: u64,
    /// The outermost IDs, indexed by [`End`].
    pub ends: [Option<Bytes>; 2],
}

/// One element's entry in the index.
#[derive(Clone)]
pub(super) struct ListEntry {
    pub id: Bytes,
    pub value: Bytes,
}

impl ListEntry {
    pub fn new(id: &[u8], value: &[u8]) -> Self {
        let mut both = shareable(&[id, value]);
        Self { id: both.split_to(id.len()), value: both }
    }
}

/// Concatenates `parts`. A short result takes one allocation, however often it is sliced or cloned.
pub(super) fn shareable(parts: &[&[u8]]) -> Bytes {
    let mut all = SmallVec::<[u8; 256]>::new();
    parts.iter().for_each(|part| all.extend_from_slice(part));
    Bytes::from_owner(all)
}

fn entry_value(arena: &mut Arena, hash: u64, row: &[u8]) -> Bytes {
    let copy: &[u8] = if row.len() <= COPY_BYTES_MAX { row } else { &[] };
    arena.concat(&[&[ENTRY_FORM][..], &hash.to_be_bytes()[..], copy])
}

/// Returns the hash of the element's dots in an entry's value.
pub(super) fn hash_in(value: &[u8]) -> Result<u64, StoreError> {
    let hash = value.strip_prefix(&[ENTRY_FORM]).and_then(|rest| rest.first_chunk());
    hash.map(|hash| u64::from_be_bytes(*hash)).ok_or_else(|| corrupt("a list's entry"))
}

/// Returns the encoded row in an entry's value, if the entry has a copy.
pub(super) fn row_in(value: &[u8]) -> Option<&[u8]> {
    value.strip_prefix(&[ENTRY_FORM])?.get(8..).filter(|row| !row.is_empty())
}

impl Chain {
    pub(super) fn key(&self, prefix: &[u8], id: &[u8]) -> IndexKey {
        let mut key = IndexKey::from_slice(&[TAG]);
        key.extend_from_slice(prefix);
        key.push(LIST_ENTRIES);
        key.extend((self.generations.len() as u32).to_be_bytes());
        key.extend(self.generations.iter().flat_map(|generation| generation.0.to_be_bytes()));
        key.extend_from_slice(id);
        key
    }

    pub fn is_beyond(&self, end: End, id: &[u8]) -> bool {
        self.ends[end as usize].as_ref().is_none_or(|outermost| end.precedes(id, outermost))
    }

    /// Visits the IDs and values of the entries from the end `from`, or from beyond `after`, until `visit` returns false.
    pub fn scan(
        &self,
        overlay: &Overlay,
        prefix: &[u8],
        (from, after): (End, Option<&[u8]>),
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let [Some(first), Some(last)] = &self.ends else { return Ok(()) };
        let behind = |id: &[u8]| {
            let mut key = self.key(prefix, id);
            key.push(0);
            key
        };
        let (mut low, mut high) = (self.key(prefix, first), behind(last));
        let id_start = low.len() - first.len();
        match after {
            Some(after) if from == End::Left => low = low.max(behind(after)),
            Some(after) => high = high.min(self.key(prefix, after)),
            None => {}
        }
        overlay
            .scan_in_order(Space::Meta, &low, &high, from == End::Right, &mut |at, value| visit(&at[id_start..], value))
    }

    /// Returns the first `count` entries that [`Self::scan`] visits, or at least one.
    pub(super) fn entries(
        &self,
        overlay: &Overlay,
        prefix: &[u8],
        start: (End, Option<&[u8]>),
        count: usize,
    ) -> Result<Vec<ListEntry>, StoreError> {
        let mut entries = Vec::new();
        self.scan(overlay, prefix, start, |id, value| {
            entries.push(ListEntry::new(id, value));
            entries.len() < count
        })?;
        Ok(entries)
    }
}

/// Counts an element in the chain of its generations, and returns the key and the value of its entry.
fn add(
    arena: &mut Arena,
    chains: &mut Vec<Chain>,
    prefix: &[u8],
    id: &[u8],
    Indexed { generations, hash }: Indexed,
    row: &[u8],
) -> (Bytes, Bytes) {
    let at = chains.partition_point(|chain| chain.generations < generations);
    if chains.get(at).is_none_or(|chain| chain.generations != generations) {
        chains.insert(at, Chain { generations, length: 0, digest: 0, ends: [None, None] });
    }
    let chain = &mut chains[at];
    let (hash, row) = hash.map(|hash| (hash, row)).unwrap_or_default();
    (chain.length, chain.digest) = (chain.length + 1, chain.digest ^ hash);
    for end in [End::Left, End::Right] {
        if chain.is_beyond(end, id) {
            chain.ends[end as usize] = Some(Bytes::copy_from_slice(id));
        }
    }
    (arena.concat(&[&chain.key(prefix, id)[..]]), entry_value(arena, hash, row))
}

impl Replica {
    /// Reads the index entries that a change of the rows at `paths` replaces.
    pub(in crate::node::replica) fn rehearse_index_changes<'a>(
        &mut self,
        overlay: &Overlay,
        row_prefix: &[u8],
        paths: impl Iterator<Item = &'a Path>,
    ) -> Result<(), StoreError> {
        let mut sections = BTreeMap::<Section, Vec<&[u8]>>::new();
        for (section, id) in paths.filter_map(|path| Section::split(&path.member)) {
            sections.entry(section).or_default().push(id);
        }
        for (section, ids) in sections {
            if section == Section::ENTRIES {
                self.writers_head(overlay, row_prefix)?;
            }
            let prefix = index_prefix(row_prefix, &section);
            for chain in self.list_head(overlay, row_prefix, &section)?.chains() {
                let inside =
                    ids.iter().filter(|id| !chain.is_beyond(End::Left, id) && !chain.is_beyond(End::Right, id));
                overlay.expect(inside.map(|id| Extent::entry(Space::Meta, chain.key(&prefix, id).to_vec())))?;
                // The removal of an end needs its neighbour too.
                self.scores.ends.find(overlay, &prefix, chain, ids[0])?;
            }
        }
        Ok(())
    }

    /// Re-indexes the elements of one list that the current batch has changed. `changed` has their IDs, in order, and row keys.
    pub(super) fn index_list(
        &mut self,
        overlay: &mut Overlay,
        row_prefix: &[u8],
        section: &Section,
        changed: &[(Bytes, Bytes)],
        rules: &mut Rulebook,
    ) -> Result<(), StoreError> {
        if section.indexes_only_names() && self.are_names_indexed(overlay, row_prefix, section, changed, rules)? {
            return Ok(());
        }
        let prefix: &[u8] = &index_prefix(row_prefix, section);
        let mut chains = self.list_head(overlay, row_prefix, section)?.chains().to_vec();
        for chain in &mut chains {
            self.unindex(overlay, prefix, chain, changed)?;
        }
        for (id, at) in changed {
            let Some(row) = overlay.get(Space::Rows, at)? else { continue };
            let decoded: Row = decode(&row, "a row")?;
            if !rules.is_whole() {
                rules.cover(overlay, row_prefix, [(&section.path(id), &decoded)])?;
            }
            if let Some(indexed) = Indexed::of(section, &decoded, &rules.known) {
                let (key, value) = add(&mut self.arena, &mut chains, prefix, id, indexed, &row);
                overlay.put(Space::Meta, key, value);
            }
        }
        self.index_consumers(overlay, (row_prefix, section), changed, &rules.known)?;
        chains.retain(|chain| chain.ends[0].is_some());
        match self.arena.concat(&[&[TAG][..], prefix, &[LIST_HEADER][..]]) {
            header if chains.is_empty() => overlay.delete(Space::Meta, header),
            header => overlay.put(Space::Meta, header, self.arena.encode(&chains)),
        }
        if self.planted != InjectedBug::IndexHeadsKept {
            self.objects.set_head(row_prefix, section.as_bytes(), Some(Arc::new(Head::List(chains))));
        }
        Ok(())
    }

    /// Returns true if each of the `changed` rows still exists, and is already in the chain of its generations.
    fn are_names_indexed(
        &mut self,
        overlay: &Overlay,
        row_prefix: &[u8],
        section: &Section,
        changed: &[(Bytes, Bytes)],
        rules: &mut Rulebook,
    ) -> Result<bool, StoreError> {
        let (head, prefix) = (self.list_head(overlay, row_prefix, section)?, index_prefix(row_prefix, section));
        for (id, at) in changed {
            let Some(row) = get_row(overlay, at)? else { return Ok(false) };
            if !rules.is_whole() {
                rules.cover(overlay, row_prefix, [(&section.path(id), &row)])?;
            }
            let Some(Indexed { generations, .. }) = Indexed::of(section, &row, &rules.known) else { return Ok(false) };
            let Some(chain) = head.chains().iter().find(|it| it.generations == generations) else { return Ok(false) };
            let is_end = chain.ends.iter().flatten().any(|end| end == id);
            if !is_end && overlay.get(Space::Meta, &chain.key(&prefix, id))?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes the `changed` elements from one chain.
    fn unindex(
        &mut self,
        overlay: &mut Overlay,
        prefix: &[u8],
        chain: &mut Chain,
        changed: &[(Bytes, Bytes)],
    ) -> Result<(), StoreError> {
        // All reads come first, because the remembered ends must hold only committed entries.
        let mut removed = SmallVec::<[_; 4]>::new();
        for (id, at) in changed {
            if let Some(value) = self.scores.ends.find(overlay, prefix, chain, id)? {
                removed.push((id, at, hash_in(&value)?));
            }
        }
        let stays = |id: &[u8]| changed.binary_search_by(|(other, _)| other[..].cmp(id)).is_err();
        for end in [End::Left, End::Right] {
            if chain.ends[end as usize].as_deref().is_none_or(stays) {
                continue;
            }
            let known = self.scores.ends.known(prefix, chain, end).iter().find(|entry| stays(&entry.id));
            let mut next = known.map(|entry| entry.id.clone());
            if next.is_none() && chain.length > removed.len() as u64 {
                chain.scan(overlay, prefix, (end, None), |id, _| {
                    next = stays(id).then(|| Bytes::copy_from_slice(id));
                    next.is_none()
                })?;
            }
            chain.ends[end as usize] = next;
        }
        for (id, at, hash) in removed {
            let is_counted = self.planted == InjectedBug::ListCountStale && overlay.get(Space::Rows, at)?.is_some();
            (chain.length, chain.digest) = (chain.length.saturating_sub(u64::from(!is_counted)), chain.digest ^ hash);
            overlay.delete(Space::Meta, self.arena.concat(&[&chain.key(prefix, id)[..]]));
        }
        Ok(())
    }
}

/// Returns the index entries that the rows of one key imply.
pub(super) fn implied_by(prefix: &[u8], object: &Object) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut arena, mut headers) = (Arena::default(), BTreeMap::<Vec<u8>, Vec<Chain>>::new());
    let mut entries = Vec::from_iter(object.rows.iter().filter_map(|(path, row)| {
        let (section, id) = Section::split(&path.member)?;
        let indexed = Indexed::of(&section, row, object)?;
        let prefix = index_prefix(prefix, &section);
        let chains = headers.entry(section_start(&prefix, LIST_HEADER)).or_default();
        let (key, value) = add(&mut arena, chains, &prefix, id, indexed, &codec::encode(row));
        Some((key.to_vec(), value.to_vec()))
    }));
    entries.extend(headers.into_iter().map(|(key, chains)| (key, codec::encode(&chains).to_vec())));
    entries
}
