//! The list index: a replica's own record of each list's length and order.
//!
//! Like the score index, whose key space it shares, it is derived from the rows at the end of each batch. The elements
//! form a doubly linked chain, so both ends are reached by point lookups. A scan would step over the storage engine's
//! tombstones of all popped elements.
//!
//! ```text
//! Meta key: 'z' | key prefix | section | ...                   value
//!   HEADER                                                     the key's chains: length, digest, first and last ID
//!   LINKS     number of generations u32 | generations | ID     the neighbours' IDs, and a hash of the element's dots
//! ```
//!
//! Elements with the same TTL generations share a chain, so a read skips an expired list without visiting it. An element
//! has several generations only after concurrent writes. An empty list has no entry.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::score_index::{LIST_HEADER, LIST_LINKS, section_start};
use crate::data::id::mix64;
use crate::data::list::{self, End};
use crate::data::object::Object;
use crate::data::path::row_key;
use crate::data::row::{Generation, Row};
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::{Overlay, corrupt, decode, get_row};
use crate::storage::{Space, StoreError};
use crate::wire::codec;

/// A read from the left that wants more elements than this scans the links instead of following them.
const FOLLOWED_MAX: usize = 64;

/// The part of an element's row that the index records.
pub(in crate::node::replica) struct Indexed {
    pub generations: Vec<Generation>,
    pub hash: u64,
}

impl Indexed {
    /// `rules` holds the key's expiry rows and markers. Returns `None` if all entries of the row are superseded.
    pub fn of(row: &Row, rules: &Object) -> Option<Self> {
        let Row::Field(entries) = row else { return None };
        let (mut generations, mut hash) = (Vec::new(), 0);
        for entry in entries {
            let Some(generation) = rules.generation_of_entry(entry.written()) else { continue };
            generations.push(generation);
            hash ^= mix64(mix64(entry.dot.incarnation.0) ^ entry.dot.counter);
        }
        generations.sort_unstable();
        generations.dedup();
        (!generations.is_empty()).then_some(Self { generations, hash })
    }
}

/// The elements of a list that have the same TTL generations. This type and [`Link`] are part of the store format.
#[derive(Serialize, Deserialize)]
pub(in crate::node::replica) struct Chain {
    pub generations: Vec<Generation>,
    pub length: u64,
    /// The exclusive or of the elements' hashes.
    pub digest: u64,
    /// The outermost IDs, indexed by [`End`].
    ends: [Option<Bytes>; 2],
}

#[derive(Serialize, Deserialize)]
pub(in crate::node::replica) struct Link {
    /// The adjacent IDs, indexed by [`End`].
    neighbours: [Option<Bytes>; 2],
    pub hash: u64,
}

impl Chain {
    fn key(&self, prefix: &[u8], id: &[u8]) -> Vec<u8> {
        let mut key = section_start(prefix, LIST_LINKS);
        key.extend((self.generations.len() as u32).to_be_bytes());
        key.extend(self.generations.iter().flat_map(|generation| generation.0.to_be_bytes()));
        key.extend_from_slice(id);
        key
    }

    fn is_beyond(&self, end: End, id: &[u8]) -> bool {
        self.ends[end as usize].as_ref().is_none_or(|outermost| end.precedes(id, outermost))
    }

    /// Returns the link of `id`, if that element is in this chain.
    pub fn find(&self, overlay: &Overlay, prefix: &[u8], id: &[u8]) -> Result<Option<Link>, StoreError> {
        if self.is_beyond(End::Left, id) || self.is_beyond(End::Right, id) {
            return Ok(None);
        }
        overlay.get(Space::Meta, &self.key(prefix, id))?.map(|bytes| decode(&bytes, "a list's link")).transpose()
    }

    fn link(&self, overlay: &Overlay, prefix: &[u8], id: &[u8]) -> Result<Link, StoreError> {
        self.find(overlay, prefix, id)?.ok_or_else(|| corrupt("a list's index"))
    }

    /// Visits the IDs from `first` to the right end, until `visit` returns false.
    fn scan(
        &self,
        overlay: &Overlay,
        prefix: &[u8],
        first: &[u8],
        mut visit: impl FnMut(Bytes) -> bool,
    ) -> Result<(), StoreError> {
        let Some(last) = &self.ends[End::Right as usize] else { return Ok(()) };
        let (from, to) = (self.key(prefix, first), [self.key(prefix, last), vec![0]].concat());
        overlay
            .scan(Space::Meta, &from, &to, &mut |at, _| visit(Bytes::copy_from_slice(&at[from.len() - first.len()..])))
    }

    /// Returns the IDs on both sides of `id`, which need not be in the chain.
    fn around(&self, overlay: &Overlay, prefix: &[u8], id: &[u8]) -> Result<[Option<Bytes>; 2], StoreError> {
        let [first, last] = self.ends.clone();
        if self.is_beyond(End::Left, id) {
            return Ok([None, first]);
        }
        if self.is_beyond(End::Right, id) {
            return Ok([last, None]);
        }
        let mut next = Bytes::new();
        self.scan(overlay, prefix, id, |found| {
            next = found;
            false
        })?;
        let [left, right] = self.link(overlay, prefix, &next)?.neighbours;
        Ok([left, if next == id { right } else { Some(next) }])
    }

    /// Returns up to `limit` IDs for which `is_wanted` holds, starting at the end `from` or beyond `after`.
    pub fn ids(
        &self,
        overlay: &Overlay,
        prefix: &[u8],
        (from, after): (End, Option<&Bytes>),
        limit: usize,
        is_wanted: impl Fn(&Bytes) -> bool,
    ) -> Result<Vec<Bytes>, StoreError> {
        let (mut ids, onward) = (Vec::new(), from.opposite() as usize);
        let mut visit = |id: Bytes| {
            ids.extend(Some(id).filter(&is_wanted));
            ids.len() < limit
        };
        let mut next = match after {
            Some(after) => self.around(overlay, prefix, after)?[onward].take(),
            None => self.ends[from as usize].clone(),
        };
        if let Some(first) = next.take_if(|_| from == End::Left && limit.min(self.length as usize) > FOLLOWED_MAX) {
            self.scan(overlay, prefix, &first, &mut visit)?;
        }
        while let Some(id) = next.filter(|id| visit(id.clone())) {
            next = self.link(overlay, prefix, &id)?.neighbours[onward].take();
        }
        Ok(ids)
    }

    /// Makes each of two `neighbours`, or the chain's end where there is none, point inward to its item of `targets`.
    fn connect(
        &mut self,
        overlay: &mut Overlay,
        prefix: &[u8],
        neighbours: &[Option<Bytes>; 2],
        targets: [Option<Bytes>; 2],
    ) -> Result<(), StoreError> {
        for (side, target) in targets.into_iter().enumerate() {
            let Some(neighbour) = &neighbours[side] else {
                self.ends[side] = target;
                continue;
            };
            let mut link = self.link(overlay, prefix, neighbour)?;
            link.neighbours[1 - side] = target;
            overlay.put(Space::Meta, self.key(prefix, neighbour), codec::encode(&link));
        }
        Ok(())
    }

    fn insert(&mut self, overlay: &mut Overlay, prefix: &[u8], id: &Bytes, hash: u64) -> Result<(), StoreError> {
        let neighbours = self.around(overlay, prefix, id)?;
        self.connect(overlay, prefix, &neighbours, [Some(id.clone()), Some(id.clone())])?;
        overlay.put(Space::Meta, self.key(prefix, id), codec::encode(&Link { neighbours, hash }));
        (self.length, self.digest) = (self.length + 1, self.digest ^ hash);
        Ok(())
    }

    /// Removes `id` from the chain. Returns false if the chain does not have it.
    fn remove(&mut self, overlay: &mut Overlay, prefix: &[u8], id: &[u8]) -> Result<bool, StoreError> {
        let Some(Link { neighbours, hash }) = self.find(overlay, prefix, id)? else { return Ok(false) };
        let [left, right] = neighbours.clone();
        self.connect(overlay, prefix, &neighbours, [right, left])?;
        overlay.delete(Space::Meta, self.key(prefix, id));
        (self.length, self.digest) = (self.length.saturating_sub(1), self.digest ^ hash);
        Ok(true)
    }
}

/// Returns the chains of the key with this row-key prefix, sorted by their generations.
pub(super) fn chains(overlay: &Overlay, prefix: &[u8]) -> Result<Vec<Chain>, StoreError> {
    let header = overlay.get(Space::Meta, &section_start(prefix, LIST_HEADER))?;
    header.map_or(Ok(Vec::new()), |bytes| decode(&bytes, "a list's header"))
}

/// Re-indexes the elements `ids` of one list, which the current batch has changed. `ids` is sorted.
pub(super) fn update(
    overlay: &mut Overlay,
    prefix: &[u8],
    ids: &[Bytes],
    rules: &Object,
    bug: InjectedBug,
) -> Result<(), StoreError> {
    let mut chains = chains(overlay, prefix)?;
    let mut added: BTreeMap<Vec<Generation>, Vec<(&Bytes, u64)>> = BTreeMap::new();
    for id in ids {
        let row = get_row(overlay, &row_key(prefix, &list::path(id)))?;
        for chain in &mut chains {
            let is_replaced = chain.remove(overlay, prefix, id)? && row.is_some();
            chain.length += u64::from(is_replaced && bug == InjectedBug::ListCountStale);
        }
        if let Some(Indexed { generations, hash }) = row.and_then(|row| Indexed::of(&row, rules)) {
            added.entry(generations).or_default().push((id, hash));
        }
    }
    for (generations, mut elements) in added {
        let at = chains.partition_point(|chain| chain.generations < generations);
        if chains.get(at).is_none_or(|chain| chain.generations != generations) {
            chains.insert(at, Chain { generations, length: 0, digest: 0, ends: [None, None] });
        }
        // In this order each pushed element is the outermost one, and needs no search.
        let on_the_left = elements.partition_point(|(id, _)| chains[at].is_beyond(End::Left, id));
        elements[..on_the_left].reverse();
        elements.into_iter().try_for_each(|(id, hash)| chains[at].insert(overlay, prefix, id, hash))?;
    }
    chains.retain(|chain| chain.ends[0].is_some());
    match section_start(prefix, LIST_HEADER) {
        header if chains.is_empty() => overlay.delete(Space::Meta, header),
        header => overlay.put(Space::Meta, header, codec::encode(&chains)),
    }
    Ok(())
}

/// Returns the index entries that the rows of one key imply, for the simulator to compare with the stored ones.
pub(super) fn implied_by(prefix: &[u8], object: &Object) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut grouped: BTreeMap<Vec<Generation>, Vec<(Bytes, u64)>> = BTreeMap::new();
    for (id, row) in object.rows.iter().filter_map(|(path, row)| Some((list::id_at(path)?, Indexed::of(row, object)?)))
    {
        grouped.entry(row.generations).or_default().push((id, row.hash));
    }
    let (mut chains, mut entries) = (Vec::new(), Vec::new());
    for (generations, all) in grouped {
        let id_at = |at: usize| all.get(at).map(|(id, _)| id.clone());
        let digest = all.iter().fold(0, |digest, (_, hash)| digest ^ hash);
        let chain = Chain { generations, length: all.len() as u64, digest, ends: [0, all.len() - 1].map(id_at) };
        for (at, (id, hash)) in all.iter().enumerate() {
            let link = Link { neighbours: [at.wrapping_sub(1), at + 1].map(id_at), hash: *hash };
            entries.push((chain.key(prefix, id), codec::encode(&link).to_vec()));
        }
        chains.push(chain);
    }
    entries.extend((!chains.is_empty()).then(|| (section_start(prefix, LIST_HEADER), codec::encode(&chains).to_vec())));
    entries
}
