//! The index entries that only earlier releases read: the links between a list's elements, and a descending copy of the
//! score index. A replica writes them below cluster version 9, so that a downgrade finds them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::list_index::{Chain, ListEntry, hash_in};
use super::score_index::{ASCENDING, DESCENDING, LIST_ENTRIES, TAG, first_key, section_start};
use crate::data::id::Partition;
use crate::data::list::End;
use crate::data::path::row_prefix;
use crate::node::replica::keys::upper_bound;
use crate::node::replica::{Overlay, Replica, corrupt, decode};
use crate::ring::capability::Capability;
use crate::storage::{Space, StoreError};
use crate::wire::codec;

/// The most keys that one step of the clean-up visits, and the most entries that it deletes.
const STEP_KEYS: usize = 128;
const STEP_ENTRIES: usize = 2_048;

#[derive(Serialize, Deserialize)]
struct Link {
    /// The adjacent IDs, indexed by [`End`].
    neighbours: [Option<Bytes>; 2],
    hash: u64,
}

pub(super) fn hash_in_link(value: &[u8]) -> Result<u64, StoreError> {
    decode::<Link>(value, "a list's link").map(|link| link.hash)
}

/// Writes the links of the `changed` elements and of their neighbours. The chain already reflects the changes.
pub(super) fn link(
    overlay: &mut Overlay,
    prefix: &[u8],
    chain: &Chain,
    changed: &[(Bytes, Bytes)],
) -> Result<(), StoreError> {
    let mut rest = changed;
    while let Some((id, _)) = rest.first() {
        // A run has two more entries on each side: one whose link changes, and that one's outer neighbour.
        let mut run = chain.entries(overlay, prefix, (End::Right, Some(&id[..])), 2)?;
        run.reverse();
        let (first, previous, mut unchanged) = (run.len() / 2, run.last().map(|entry| entry.id.clone()), 0);
        chain.scan(overlay, prefix, (End::Left, previous.as_deref()), |id, value| {
            unchanged = if rest.binary_search_by(|(other, _)| other[..].cmp(id)).is_ok() { 0 } else { unchanged + 1 };
            run.push(ListEntry::new(id, value));
            unchanged < 2
        })?;
        for (at, entry) in run.iter().enumerate().take(run.len() - unchanged / 2).skip(first) {
            let neighbours = [at.wrapping_sub(1), at + 1].map(|at| run.get(at).map(|entry| entry.id.clone()));
            let link = Link { neighbours, hash: hash_in(&entry.value)? };
            overlay.put(Space::Meta, chain.key(prefix, &entry.id).to_vec(), codec::encode(&link));
        }
        rest = &rest[rest.partition_point(|(id, _)| unchanged < 2 || *id <= run[run.len() - 2].id)..];
    }
    Ok(())
}

/// Returns the descending twin of the index key `key`, if that is in the ascending section.
pub(super) fn descending(prefix: &[u8], key: &[u8]) -> Option<Vec<u8>> {
    let (generation, position) = key[1 + prefix.len()..].strip_prefix(&[ASCENDING])?.split_at_checked(8)?;
    let mut twin = section_start(prefix, DESCENDING);
    twin.extend(generation.iter().copied().chain(position.iter().map(|byte| !byte)));
    Some(twin)
}

/// Converts the index `entries` of one key to their form below cluster version 9.
pub(crate) fn earlier_forms(prefix: &[u8], mut entries: Vec<(Vec<u8>, Vec<u8>)>) -> Vec<(Vec<u8>, Vec<u8>)> {
    entries.sort();
    let (section, mut earlier) = (section_start(prefix, LIST_ENTRIES), Vec::new());
    for (at, (key, value)) in entries.iter().enumerate() {
        earlier.extend(descending(prefix, key).map(|twin| (twin, value.clone())));
        let generations = key.strip_prefix(&section[..]).and_then(|rest| rest.first_chunk::<4>());
        let link = generations.zip(hash_in(value).ok()).map(|(generations, hash)| {
            let chain = &key[..section.len() + 4 + 8 * u32::from_be_bytes(*generations) as usize];
            let id_at = |at: usize| entries.get(at)?.0.strip_prefix(chain).map(Bytes::copy_from_slice);
            codec::encode(&Link { neighbours: [at.wrapping_sub(1), at + 1].map(id_at), hash }).to_vec()
        });
        earlier.push((key.clone(), link.unwrap_or_else(|| value.clone())));
    }
    earlier
}

/// Returns true if the value `stored` at an index key is an earlier form of what the rows imply there.
pub(crate) fn is_earlier_form(key: &[u8], stored: &[u8], implied: Option<&[u8]>) -> bool {
    match row_prefix(&key[1..]).map(|prefix| key[1 + prefix.len()]) {
        Some(DESCENDING) => true,
        Some(LIST_ENTRIES) => implied.is_some_and(|implied| hash_in_link(stored) == hash_in(implied)),
        _ => false,
    }
}

impl Replica {
    /// Runs one bounded step of deleting the descending sections. A replica makes one pass after each start or snapshot.
    pub(crate) fn delete_descending_entries(&mut self, overlay: &mut Overlay) -> Result<(), StoreError> {
        if !Capability::ShortIndexes.is_in(self.cluster_version) {
            self.scores.cleaned_upto.clear();
            return Ok(());
        }
        let (end, mut found) = ([TAG + 1], Vec::new());
        for _ in 0..STEP_KEYS {
            let from = self.scores.cleaned_upto.as_slice().max(&[TAG][..]);
            if found.len() >= STEP_ENTRIES || from == end {
                break;
            }
            let Some(key) = first_key(overlay, from, &end)? else {
                self.scores.cleaned_upto = end.to_vec();
                break;
            };
            let prefix = row_prefix(&key[1..]).ok_or_else(|| corrupt("an index key"))?;
            let is_mine = self.share.contains(Partition(u16::from_be_bytes([key[1], key[2]])));
            let mut next = upper_bound(&key[..if is_mine { 1 + prefix.len() } else { 3 }]);
            if is_mine {
                let [start, to] = [DESCENDING, DESCENDING + 1].map(|section| section_start(prefix, section));
                overlay.scan(Space::Meta, start.as_slice().max(key.as_slice()), &to, &mut |at, _| {
                    found.push(at.to_vec());
                    if found.len() >= STEP_ENTRIES {
                        next = at.to_vec();
                    }
                    found.len() < STEP_ENTRIES
                })?;
            }
            self.scores.cleaned_upto = next;
        }
        found.into_iter().for_each(|key| overlay.delete(Space::Meta, key));
        Ok(())
    }
}
