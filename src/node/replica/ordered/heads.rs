//! Keeps the parts of the indexes in memory that most commands need: each index's head, and the ends of a list.
//!
//! Both describe the committed index. A batch that has discarded a partition bypasses them, and so does a fork, whose store
//! changes between its batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::list_index::{Chain, IndexKey, ListEntry, index_prefix, row_in};
use super::score_index::{
    ASCENDING, LIST_HEADER, first_key, has_entries, section_start, sorted_section, unsorted_section,
};
use crate::data::id::Dot;
use crate::data::list::End;
use crate::data::path::{Component, split_row_key};
use crate::data::row::{Generation, Row};
use crate::data::section::Section;
use crate::node::replica::keys::upper_bound;
use crate::node::replica::{Overlay, Replica, corrupt, decode};
use crate::storage::{Space, StoreError};

/// The most entries that are remembered at one end of a list, and about the most bytes for all lists.
pub(super) const END_ENTRIES_MAX: usize = 128;
const ENDS_BYTES_MAX: usize = 1 << 20;
/// The estimated memory of a chain or an entry, besides its IDs and values.
const OVERHEAD_BYTES: usize = 320;

/// What a read must know about one key's index before it can scan it.
#[derive(Debug)]
pub(in crate::node::replica) enum Head {
    /// The chains, sorted by their generations.
    List(Vec<Chain>),
    /// Both fields may still reflect entries that have been removed.
    Sorted { generations: Vec<Generation>, has_unsorted: bool },
    /// The dot of each writer's first entry in a stream, sorted.
    Writers(Vec<Dot>),
}

impl Head {
    pub fn chains(&self) -> &[Chain] {
        if let Self::List(chains) = self { chains } else { &[] }
    }

    pub fn generations(&self) -> &[Generation] {
        if let Self::Sorted { generations, .. } = self { generations } else { &[] }
    }

    pub fn writers(&self) -> &[Dot] {
        if let Self::Writers(firsts) = self { firsts } else { &[] }
    }

    pub fn has_unsorted(&self) -> bool {
        matches!(self, Self::Sorted { has_unsorted: true, .. })
    }

    pub fn bytes(&self) -> usize {
        let ids = self.chains().iter().flat_map(|chain| chain.ends.iter().flatten());
        ids.map(|id| OVERHEAD_BYTES + id.len()).sum::<usize>()
            + 8 * self.generations().len()
            + size_of_val(self.writers())
    }
}

/// The outermost entries of the chains that were read since the indexes last changed. One scan thus gives a pop its element,
/// that element's row and hash, and the new end.
#[derive(Default)]
pub(super) struct ListEnds {
    by_chain: BTreeMap<IndexKey, [Vec<ListEntry>; 2]>,
    bytes: usize,
}

impl ListEnds {
    pub fn known(&self, prefix: &[u8], chain: &Chain, end: End) -> &[ListEntry] {
        self.by_chain.get(&chain.key(prefix, &[])[..]).map_or(&[], |ends| &ends[end as usize])
    }

    /// Returns at least `count` entries from one end, if the chain has as many. `count` is at most [`END_ENTRIES_MAX`].
    pub fn read(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        chain: &Chain,
        end: End,
        count: usize,
    ) -> Result<&[ListEntry], StoreError> {
        let known = self.known(prefix, chain, end).len();
        if known < count.min(chain.length as usize) {
            let entries = chain.entries(overlay, prefix, (end, None), count.max(2 * known).min(END_ENTRIES_MAX))?;
            if self.bytes > ENDS_BYTES_MAX {
                *self = Self::default();
            }
            let start = chain.key(prefix, &[]);
            self.bytes +=
                start.len() + entries.iter().map(|it| OVERHEAD_BYTES + it.id.len() + it.value.len()).sum::<usize>();
            self.by_chain.entry(start).or_default()[end as usize] = entries;
        }
        Ok(self.known(prefix, chain, end))
    }

    /// Returns the value of the entry `id`, if that element is in the chain.
    pub fn find(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        chain: &Chain,
        id: &[u8],
    ) -> Result<Option<Bytes>, StoreError> {
        if chain.is_beyond(End::Left, id) || chain.is_beyond(End::Right, id) {
            return Ok(None);
        }
        for end in [End::Left, End::Right] {
            // The innermost known element is probably being popped, so its neighbour is needed next.
            let known = self.known(prefix, chain, end);
            let innermost = known.last().map(|entry| &entry.id).or(chain.ends[end as usize].as_ref());
            let count = if innermost.is_some_and(|it| it[..] == *id) { known.len().max(1) + 1 } else { 0 };
            let entries = self.read(overlay, prefix, chain, end, count.min(END_ENTRIES_MAX))?;
            if let Some(entry) = entries.get(entries.partition_point(|entry| end.precedes(&entry.id, id))) {
                return Ok((entry.id[..] == *id).then(|| entry.value.clone()));
            }
        }
        overlay.get(Space::Meta, &chain.key(prefix, id))
    }
}

impl Replica {
    fn bypasses_heads(&self, overlay: &Overlay) -> bool {
        self.journal.is_some() || overlay.deleted_ranges(Space::Rows).next().is_some()
    }

    pub(super) fn head(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        section: &[u8],
        load: impl FnOnce() -> Result<Head, StoreError>,
    ) -> Result<Arc<Head>, StoreError> {
        if self.bypasses_heads(overlay) {
            self.scores.ends = ListEnds::default();
            return load().map(Arc::new);
        }
        if let Some(head) = self.objects.head(prefix, section) {
            return Ok(head);
        }
        let head = Arc::new(load()?);
        self.objects.set_head(prefix, section, Some(head.clone()));
        Ok(head)
    }

    pub(super) fn list_head(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        section: &Section,
    ) -> Result<Arc<Head>, StoreError> {
        self.head(overlay, prefix, section.as_bytes(), || {
            let header = overlay.get(Space::Meta, &section_start(&index_prefix(prefix, section), LIST_HEADER))?;
            header.map_or(Ok(Vec::new()), |bytes| decode(&bytes, "a list's header")).map(Head::List)
        })
    }

    pub(super) fn sorted_head(&mut self, overlay: &Overlay, prefix: &[u8]) -> Result<Arc<Head>, StoreError> {
        self.head(overlay, prefix, &[ASCENDING], || {
            let (section, mut generations) = (sorted_section(prefix), Vec::new());
            let (mut from, to) = (section.clone(), upper_bound(&section));
            while let Some(first) = first_key(overlay, &from, &to)? {
                let generation = first[section.len()..].first_chunk().ok_or_else(|| corrupt("a score index key"))?;
                generations.push(Generation(u64::from_be_bytes(*generation)));
                from = upper_bound(&first[..section.len() + 8]);
            }
            Ok(Head::Sorted { generations, has_unsorted: has_entries(overlay, &unsorted_section(prefix))? })
        })
    }

    /// Drops a sorted set's cached head unless it leads a read to the new index entry `key`.
    pub(super) fn note_sorted_entry(&mut self, prefix: &[u8], key: &[u8]) {
        let Some(head) = self.objects.head(prefix, &[ASCENDING]) else { return };
        let rest = key[1 + prefix.len()..].strip_prefix(&[ASCENDING]).unwrap_or_default();
        if !head.generations().iter().any(|generation| rest.starts_with(&generation.0.to_be_bytes())) {
            self.objects.set_head(prefix, &[ASCENDING], None);
        }
    }

    /// Returns the row with the storage key `at`, or `Some(None)` if it is absent, provided that it belongs to a section whose
    /// index can answer.
    pub(in crate::node::replica) fn element_from_index(
        &mut self,
        overlay: &Overlay,
        at: &[u8],
    ) -> Result<Option<Option<Row>>, StoreError> {
        let Some((prefix, Component::Field, name)) = split_row_key(at) else { return Ok(None) };
        let Some((section, id)) = Section::split(name) else { return Ok(None) };
        // Every addition reads a stream's head, and every delivery its group. The cache of rows serves them without a scan.
        let prefers_cache = section == Section::HEAD || section.indexes_only_names();
        if prefers_cache || self.scores.failure.is_some() || overlay.touches(Space::Rows, at) {
            return Ok(None);
        }
        let (Some(head), Some(mask)) =
            (self.objects.head(prefix, section.as_bytes()), self.known_mask(overlay, prefix))
        else {
            return Ok(None);
        };
        for chain in head.chains() {
            if let Some(value) = self.scores.ends.find(overlay, &index_prefix(prefix, &section), chain, id)? {
                return row_in(&value).map(|row| decode(row, "a row").map(Some)).transpose();
            }
        }
        // The index omits a row that a marker has superseded.
        Ok((!mask.has_any(&[Component::Deadline])).then_some(None))
    }
}
