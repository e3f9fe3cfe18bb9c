//! Converts a store of formats 6 to 12 to the latest format. No other module knows the earlier forms.
//!
//! A migration runs before a node starts, in a restore, and on the scratch copy of a backup that is verified. It needs no other
//! node, because all members derive equal results from equal records. Rows, logs, hints and serial votes stay as they are.
//!
//! | Step | Converts | Module |
//! |---|---|---|
//! | 1 | the cluster record and its vote; the users | `record`, `users` |
//! | 2 | the partition checkpoints that list every dot | `contexts` |
//! | 3 | the indexes of lists, sorted sets and streams | `indexes` |
//! | 4 | the keys that the earlier release could not index | `indexes` |
//!
//! Stored replies are not converted, because they soon expire. `replies` decodes them when a retry asks for one.
//!
//! Every batch stores the position of the next one, so a migration continues after a crash at any point.
//!
//! ```text
//! Meta  'Migration'  ->  Mark; a store without one has an earlier format, or is new
//! ```

mod contexts;
mod indexes;
mod record;
pub(crate) mod replies;
mod users;

use std::fmt;

use serde::{Deserialize, Serialize};

use super::backup::STORE_ID_KEY;
use super::control::{ControlState, is_store_empty};
use super::replica::decode;
use super::replica::ordered::score_index::TAG as INDEX_TAG;
use crate::ring::layout::Layout;
use crate::ring::record::{LATEST_VERSION, OLDEST_VERSION};
use crate::storage::folder::FORMAT;
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::codec::{self, DecodeError};
pub(crate) use contexts::inventory;
pub(crate) use record::control_state;

const KEY: &[u8] = b"Migration";
/// One batch reads at most this many entries.
const BATCH_ENTRIES: usize = if cfg!(test) { 16 } else { 50_000 };
/// The store format and the cluster version of every earlier release's backups.
const EARLIER_BACKUPS: [(u64, u16); 6] = [(7, 6), (8, 7), (9, 8), (10, 9), (11, 9), (12, 10)];

/// The stored state of the migration.
#[derive(Serialize, Deserialize)]
enum Mark {
    Running(Migration),
    Done { format: u64 },
}

/// A step that reads a range of keys in batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Step {
    Checkpoints,
    Indexes,
    UnindexedKeys,
}

/// A migration that has begun and not ended.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Migration {
    /// The cluster version at which the earlier release ran.
    earlier_version: u16,
    /// The number of partitions, which only serves to show the progress. It is 0 if the store has no record.
    partitions: u16,
    step: Step,
    /// The first key of the step's range that no batch has read.
    next: Vec<u8>,
}

/// Returns true if this program can restore a backup with this store format and cluster version.
pub(crate) fn can_restore(format: u64, version: u16) -> bool {
    let is_current = format == FORMAT && (OLDEST_VERSION..=LATEST_VERSION).contains(&version);
    is_current || EARLIER_BACKUPS.contains(&(format, version))
}

/// Migrates `store` in one call. See [`Migration::resume`].
pub(crate) fn run(store: &dyn Storage, configured: Option<&Layout>) -> Result<(), StoreError> {
    let mut rest = Migration::resume(store, configured)?;
    while let Some(migration) = rest {
        rest = migration.advance(store)?;
    }
    Ok(())
}

impl Migration {
    /// Returns what is left of the store's migration, which begins now unless it has begun. Returns `None` if the store has the
    /// latest format. `configured` is the `[layout]` of the node's settings, from which a store without a record gets one.
    pub(crate) fn resume(store: &dyn Storage, configured: Option<&Layout>) -> Result<Option<Self>, StoreError> {
        match store.get(Space::Meta, KEY)?.map(|bytes| decode(&bytes, "the mark of the migration")).transpose()? {
            Some(Mark::Running(migration)) => Ok(Some(migration)),
            Some(Mark::Done { .. }) => Ok(None),
            None => Self::begin(store, configured),
        }
    }

    fn begin(store: &dyn Storage, configured: Option<&Layout>) -> Result<Option<Self>, StoreError> {
        let has_data = !is_store_empty(store)?;
        let (state, earlier_version) = record::convert(store, configured, has_data)?;
        if state.is_none() && !has_data && store.get(Space::Meta, STORE_ID_KEY)?.is_none() {
            return commit(store, Batch::new(), None);
        }
        let mut batch = state.as_ref().map(|state| ControlState::batch(state, store)).unwrap_or_default();
        users::convert(store, has_data, &mut batch)?;
        batch.delete(Space::Meta, indexes::EARLIER_MARK);
        let partitions = state.map_or(0, |state| state.record.layout.partitions);
        let step = Step::Checkpoints;
        commit(store, batch, Some(Self { earlier_version, partitions, step, next: step.range().1 }))
    }

    /// Converts and commits one batch. Returns what is left, or `None` once the store has the latest format and is fsynced.
    pub(crate) fn advance(self, store: &dyn Storage) -> Result<Option<Self>, StoreError> {
        let mut batch = Batch::new();
        let next = match self.step {
            Step::Checkpoints => self.scan(store, |key, value| contexts::convert_checkpoint(key, value, &mut batch))?,
            Step::Indexes => {
                let mut outdated = None;
                let next = self.scan(store, |key, value| {
                    outdated = indexes::convert_entry(key, value, &mut batch)?.map(<[u8]>::to_vec);
                    Ok(outdated.is_none())
                })?;
                match outdated {
                    Some(prefix) => Some([&[INDEX_TAG][..], &indexes::rebuild(store, &prefix, &mut batch)?].concat()),
                    None => next,
                }
            }
            Step::UnindexedKeys => {
                let (types, mut unindexed) = (indexes::types_after(self.earlier_version), None);
                let next = self.scan(store, |key, _| {
                    unindexed = indexes::prefix_if_of(&types, key).map(<[u8]>::to_vec);
                    Ok(unindexed.is_none())
                })?;
                match unindexed {
                    Some(prefix) => Some(indexes::rebuild(store, &prefix, &mut batch)?),
                    None => next,
                }
            }
        };
        let rest = match next {
            Some(next) => Some(Self { next, ..self }),
            None => self.next_step().map(|step| Self { step, next: step.range().1, ..self }),
        };
        commit(store, batch, rest)
    }

    fn next_step(&self) -> Option<Step> {
        match self.step {
            Step::Checkpoints => Some(Step::Indexes),
            Step::Indexes => (!indexes::types_after(self.earlier_version).is_empty()).then_some(Step::UnindexedKeys),
            Step::UnindexedKeys => None,
        }
    }

    /// Visits the step's next entries until `visit` returns false. Returns the key with which the next batch starts, or `None`
    /// at the end of the range.
    fn scan(
        &self,
        store: &dyn Storage,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, StoreError>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let ((space, _, end), mut entries, mut stop) = (self.step.range(), 0, Ok(None));
        store.scan_once(space, &self.next, &end, &mut |key, value| {
            entries += 1;
            stop =
                visit(key, value).map(|goes_on| (!goes_on || entries == BATCH_ENTRIES).then(|| [key, &[0]].concat()));
            matches!(stop, Ok(None))
        })?;
        stop
    }
}

impl Step {
    /// Returns the keys that the step reads. Each continues with the number of its partition after the range's start.
    fn range(self) -> (Space, Vec<u8>, Vec<u8>) {
        match self {
            Self::Checkpoints => (Space::Meta, vec![contexts::CHECKPOINT_TAG], vec![contexts::CHECKPOINT_TAG + 1]),
            Self::Indexes => (Space::Meta, vec![INDEX_TAG], vec![INDEX_TAG + 1]),
            Self::UnindexedKeys => (Space::Rows, Vec::new(), vec![u8::MAX; 16]),
        }
    }
}

/// Shows the progress, as in `converting the indexes, at partition 17 of 1024`.
impl fmt::Display for Migration {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let doing = match self.step {
            Step::Checkpoints => "converting the checkpoints",
            Step::Indexes => "converting the indexes",
            Step::UnindexedKeys => "reading all rows to complete the indexes",
        };
        let number = self.next[self.step.range().1.len()..].first_chunk();
        write!(out, "{doing}, at partition {}", number.map_or(0, |number| u16::from_be_bytes(*number)))?;
        if self.partitions > 0 { write!(out, " of {}", self.partitions) } else { Ok(()) }
    }
}

/// Commits `batch` together with the `rest` of the migration, and returns that rest. Only the last batch is fsynced: a power cut
/// takes a position back together with the batches that it covers.
fn commit(store: &dyn Storage, mut batch: Batch, rest: Option<Migration>) -> Result<Option<Migration>, StoreError> {
    let mark = rest.map_or(Mark::Done { format: FORMAT }, Mark::Running);
    batch.put(Space::Meta, KEY, codec::encode(&mark));
    store.commit(&batch, matches!(mark, Mark::Done { .. }))?;
    Ok(match mark {
        Mark::Running(rest) => Some(rest),
        Mark::Done { .. } => None,
    })
}

fn undecodable(what: &str, error: &DecodeError) -> StoreError {
    StoreError::Corrupt { doing: "migrating the store", message: format!("{what}: {error}") }
}

#[cfg(test)]
mod tests;
