//! The consumer index: a group's pending entries by consumer, so that a query about one consumer skips those of the others.
//!
//! It exists only in memory, for the groups that were recently asked about. Surveys build it in steps from the list index, and it then
//! follows that index. A survey uses it only if its digest equals that of the list index, so no path that replaces rows must update it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::list_index::{Chain, Indexed, ListEntry, hash_in, index_prefix, row_in};
use super::score_index::pending_elements;
use crate::data::list::End;
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{key_prefix, lookup_key};
use crate::data::row::Row;
use crate::data::section::Section;
use crate::data::stream::StreamId;
use crate::node::replica::garbage::Abridgement;
use crate::node::replica::read::DescribedRows;
use crate::node::replica::rules::Rulebook;
use crate::node::replica::{Overlay, Replica, decode, get_row};
use crate::node::types::group::rows::PendingRow;
use crate::storage::{Space, StoreError};
use crate::wire::indexed::Description;
use crate::wire::indexed::holdings::{Holdings, Survey};
use crate::wire::message::{PAGE_BYTES, STEP_ROWS};

/// The index may use the object cache's capacity divided by this, on top of that cache's own memory.
const CAPACITY_DIVISOR: u64 = 4;
/// The estimated memory of one pending entry. A group, and a consumer's name, count as several.
const ENTRY_BYTES: u64 = 128;
const GROUP_ENTRIES: usize = 16;
/// One survey indexes this many entries. They have copies of their rows, so they cost far less than lookups.
const BUILT_MAX: usize = 4 * STEP_ROWS;

/// The consumer of a pending entry, and the hash that the list index has for it.
type Held = (Bytes, u64);

fn held_in(section: &Section, row: &Row, rules: &Object) -> Option<Held> {
    let Row::Field(values) = row else { return None };
    let current = values.iter().filter(|value| rules.generation_of_entry(value.written()).is_some());
    Some((PendingRow::consumer_of(current.max_by_key(|value| value.stamp)?)?, Indexed::of(section, row, rules)?.hash?))
}

#[derive(Default)]
struct Group {
    entries: BTreeMap<StreamId, Held>,
    by_consumer: BTreeMap<Bytes, BTreeSet<StreamId>>,
    digest: u64,
    name_bytes: usize,
    /// The number of the chain that the next step scans, and the last ID that has been indexed there.
    place: (usize, Option<Bytes>),
    /// The number of the latest survey.
    used: u64,
}

impl Group {
    /// Replaces what is known of one entry, and returns what was.
    fn set(&mut self, id: StreamId, held: Option<Held>) -> Option<Held> {
        let former = self.entries.remove(&id);
        if let Some((consumer, hash)) = &former {
            self.digest ^= hash;
            if self.by_consumer.get_mut(consumer).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.by_consumer.remove(consumer);
                self.name_bytes -= consumer.len();
            }
        }
        if let Some((consumer, hash)) = held {
            // All entries of a consumer share one copy of its name.
            let shared = self.by_consumer.get_key_value(&consumer).map(|(name, _)| name.clone());
            self.name_bytes += if shared.is_some() { 0 } else { consumer.len() };
            let consumer = shared.unwrap_or_else(|| Bytes::copy_from_slice(&consumer));
            self.by_consumer.entry(consumer.clone()).or_default().insert(id);
            self.entries.insert(id, (consumer, hash));
            self.digest ^= hash;
        }
        former
    }

    fn weight(&self) -> usize {
        GROUP_ENTRIES + self.entries.len() + 2 * self.by_consumer.len() + self.name_bytes / ENTRY_BYTES as usize
    }

    fn matches(&self, chains: &[Chain]) -> bool {
        let indexed = chains.iter().fold((0, 0), |(length, digest), it| (length + it.length, digest ^ it.digest));
        indexed == (self.entries.len() as u64, self.digest)
    }

    /// Indexes the next committed entries. Returns false if none were left.
    fn build(
        &mut self,
        overlay: &Overlay,
        (prefix, section): (&[u8], &Section),
        chains: &[Chain],
        rules: &mut Rulebook,
    ) -> Result<bool, StoreError> {
        let Some(chain) = chains.get(self.place.0) else { return Ok(false) };
        let start = (End::Left, self.place.1.as_deref());
        let entries = chain.entries(overlay, &index_prefix(prefix, section), start, BUILT_MAX)?;
        for ListEntry { id, value } in &entries {
            let path = section.path(id);
            let row: Option<Row> = match row_in(value) {
                Some(copy) => Some(decode(copy, "a row")?),
                None => get_row(&Overlay::new(overlay.store()), &lookup_key(prefix, &path))?,
            };
            rules.cover(overlay, prefix, row.as_ref().map(|row| (&path, row)))?;
            let consumer = row.and_then(|row| held_in(section, &row, &rules.known)).map(|(consumer, _)| consumer);
            if let Some(id) = StreamId::from_bytes(id) {
                self.set(id, consumer.zip(Some(hash_in(value)?)));
            }
        }
        self.place = match entries.get(BUILT_MAX - 1) {
            Some(last) => (self.place.0, Some(last.id.clone())),
            None => (self.place.0 + 1, None),
        };
        Ok(true)
    }

    fn answer(&self, survey: &Survey) -> Option<Holdings> {
        let mut holdings = Holdings { digest: self.digest, ..Holdings::default() };
        let Some(consumer) = &survey.consumer else {
            let fits = self.name_bytes + 16 * self.by_consumer.len() <= PAGE_BYTES;
            let counts = self.by_consumer.iter().map(|(name, ids)| (name.clone(), ids.len() as u64));
            holdings.counts = fits.then(|| counts.collect())?;
            holdings.ends = self.entries.keys().next().copied().zip(self.entries.keys().next_back().copied());
            return Some(holdings);
        };
        let start = survey.after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut ids = self.by_consumer.get(consumer).into_iter().flat_map(|ids| ids.range((start, Bound::Unbounded)));
        holdings.ids = ids.by_ref().take(survey.limit.clamp(1, STEP_ROWS as u64) as usize).copied().collect();
        holdings.has_more = ids.next().is_some();
        Some(holdings)
    }
}

/// The indexed groups of one shard, by the prefix of their pending entries in the list index.
#[derive(Default)]
pub(in crate::node::replica) struct ConsumerIndex {
    groups: BTreeMap<Vec<u8>, Group>,
    weight: usize,
    surveys: u64,
}

impl ConsumerIndex {
    fn take(&mut self, indexed: &[u8]) -> Option<Group> {
        self.groups.remove(indexed).inspect(|group| self.weight -= group.weight())
    }

    /// Keeps a group. Beyond `weight_max`, drops the half of the groups that were asked about longest ago.
    fn keep(&mut self, indexed: &[u8], group: Group, weight_max: usize) {
        self.weight += group.weight();
        self.groups.insert(indexed.to_vec(), group);
        while self.weight > weight_max {
            let mut uses = Vec::from_iter(self.groups.values().map(|group| group.used));
            let middle = (uses.len() - 1) / 2;
            let last_dropped = *uses.select_nth_unstable(middle).1;
            self.groups.retain(|_, group| group.used > last_dropped);
            self.weight = self.groups.values().map(Group::weight).sum();
        }
    }
}

impl Replica {
    fn consumer_weight_max(&self) -> usize {
        (self.objects.capacity() / CAPACITY_DIVISOR / ENTRY_BYTES) as usize
    }

    /// Returns the key's expiry rows, and the [`Holdings`] if this replica can answer.
    pub(in crate::node::replica) fn read_holdings(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        survey: &Survey,
        how: Option<Abridgement>,
    ) -> Result<DescribedRows, StoreError> {
        self.scores.failure.clone().map_or(Ok(()), Err)?;
        let (prefix, section) = (key_prefix(self.partition_of(key), key), Section::pending(&survey.group));
        let (mut rules, head) =
            (self.listed_rules(overlay, key, &prefix, how)?, self.list_head(overlay, &prefix, &section)?);
        let (indexed, chains) = (index_prefix(&prefix, &section), head.chains());
        let mut generations = BTreeSet::from_iter(chains.iter().flat_map(|chain| chain.generations.iter().copied()));
        // The list index does not reflect the current batch yet.
        let mut changes = Vec::new();
        for (name, at) in pending_elements(overlay, &prefix, &section) {
            let (path, row) = (section.path(&name), get_row(overlay, &at)?);
            rules.cover(overlay, &prefix, row.as_ref().map(|row| (&path, row)))?;
            let current = row.as_ref().and_then(|row| Indexed::of(&section, row, &rules.known));
            generations.extend(current.into_iter().flat_map(|current| current.generations));
            changes.extend(
                StreamId::from_bytes(&name).zip(Some(row.and_then(|row| held_in(&section, &row, &rules.known)))),
            );
        }
        rules.cover_generations(overlay, &prefix, &generations)?;

        // A group that cannot be kept must fit into one step.
        let (length, weight_max) =
            (chains.iter().map(|chain| chain.length as usize).sum::<usize>(), self.consumer_weight_max());
        let mut group = self.consumers.take(&indexed).unwrap_or_default();
        let mut built = Ok(true);
        if !group.matches(chains) {
            let may_build = length < BUILT_MAX && chains.len() == 1 || 2 * (length + GROUP_ENTRIES) <= weight_max;
            built = if may_build { group.build(overlay, (&prefix, &section), chains, &mut rules) } else { Ok(false) };
        }
        let holdings = if group.matches(chains) {
            let former = Vec::from_iter(changes.into_iter().map(|(id, held)| (id, group.set(id, held))));
            let answer = group.answer(survey);
            former.into_iter().for_each(|(id, held)| drop(group.set(id, held)));
            answer.map(|answer| Holdings { generations: generations.into_iter().collect(), ..answer })
        } else {
            let may_go_on = built == Ok(true) && group.weight() <= weight_max;
            may_go_on.then(|| Holdings { is_unfinished: true, ..Holdings::default() })
        };
        // A scan that has ended without a match has met an outdated index, which the next survey builds anew.
        if built != Ok(false) && length > 0 {
            self.consumers.surveys += 1;
            self.consumers.keep(&indexed, Group { used: self.consumers.surveys, ..group }, weight_max);
        }
        built?;
        Ok((Vec::from_iter(rules.known.rows), holdings.map(|holdings| Box::new(Description::Holdings(holdings)))))
    }

    /// Follows the `changed` rows of a section, whose names and row keys are given, if the section is an indexed group's.
    pub(super) fn index_consumers(
        &mut self,
        overlay: &Overlay,
        (prefix, section): (&[u8], &Section),
        changed: &[(Bytes, Bytes)],
        rules: &Object,
    ) -> Result<(), StoreError> {
        if self.consumers.groups.is_empty() {
            return Ok(());
        }
        let indexed = index_prefix(prefix, section);
        let Some(mut group) = self.consumers.take(&indexed) else { return Ok(()) };
        for (name, at) in changed {
            let row: Option<Row> = overlay.get(Space::Rows, at)?.map(|row| decode(&row, "a row")).transpose()?;
            if let Some(id) = StreamId::from_bytes(name) {
                group.set(id, row.and_then(|row| held_in(section, &row, rules)));
            }
        }
        self.consumers.keep(&indexed, group, self.consumer_weight_max());
        Ok(())
    }
}
