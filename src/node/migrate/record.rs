//! Converts the cluster record and the vote on its successor.
//!
//! The version rises in both, and the epoch, salt, phase and ballots stay. Members that held equal records therefore hold equal
//! ones afterwards, without a vote, and an interrupted vote or layout change continues.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::data::choices::Choices;
use crate::data::id::NodeId;
use crate::data::notification::Notified;
use crate::node::control::{ControlState, FounderMark, STATE_KEY};
use crate::node::replica::decode;
use crate::ring::attendance::Attendance;
use crate::ring::circle::Fallbacks;
use crate::ring::layout::Layout;
use crate::ring::policy::Policy;
use crate::ring::record::{Change, OLDEST_VERSION, Record};
use crate::storage::{Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::control::{Ballot, Vote};

/// The cluster version that had no record. It was also the version of every node that had not found its cluster yet.
const VERSION_WITHOUT_RECORD: u16 = 5;

#[derive(Deserialize)]
struct EarlierState {
    record: EarlierRecord,
    promised: Option<Ballot>,
    accepted: Option<(Ballot, EarlierRecord)>,
    may_vote: bool,
    is_retired: bool,
}

#[derive(Deserialize)]
pub(super) struct EarlierRecord {
    origin: u64,
    epoch: u64,
    settled: u64,
    version: u16,
    layout: Layout,
    settings: Settings,
    evicted: BTreeSet<NodeId>,
    joined: BTreeMap<NodeId, u64>,
}

/// The seven forms of the record's middle. Each repeats the fields of the one before it.
#[derive(Deserialize)]
enum Settings {
    None,
    Change(Change),
    Policies(Basics),
    Fallbacks(Basics, Fallbacks),
    Levels(Basics, Fallbacks, Levels),
    Notified(Basics, Fallbacks, Levels, Notified),
    Attendance(Basics, Fallbacks, Levels, Notified, Attendance),
}

type Levels = BTreeMap<Policy, Choices>;

#[derive(Default, Deserialize)]
struct Basics {
    change: Option<Change>,
    policies: BTreeSet<Policy>,
    salt: u64,
}

impl From<EarlierRecord> for Record {
    fn from(earlier: EarlierRecord) -> Self {
        let EarlierRecord { origin, epoch, settled, version, layout, settings, evicted, joined } = earlier;
        let has_majority = epoch == 0 && version > VERSION_WITHOUT_RECORD;
        let plain = Self {
            origin,
            epoch,
            has_majority,
            settled,
            version: OLDEST_VERSION,
            evicted,
            joined,
            ..Self::first(layout)
        };
        let (Basics { change, policies, salt }, record) = match settings {
            Settings::None => (Basics::default(), plain),
            Settings::Change(change) => (Basics { change: Some(change), ..Basics::default() }, plain),
            Settings::Policies(basics) => (basics, plain),
            Settings::Fallbacks(basics, fallbacks) => (basics, Self { fallbacks, ..plain }),
            Settings::Levels(basics, fallbacks, levels) => (basics, Self { fallbacks, levels, ..plain }),
            Settings::Notified(basics, fallbacks, levels, notified) => {
                (basics, Self { fallbacks, levels, notified, ..plain })
            }
            Settings::Attendance(basics, fallbacks, levels, notified, attendance) => {
                (basics, Self { fallbacks, levels, notified, attendance, ..plain })
            }
        };
        Self { change, policies, salt, ..record }
    }
}

/// Reads the control state of a store that may not be migrated yet.
pub(crate) fn control_state(store: &dyn Storage) -> Result<Option<ControlState>, StoreError> {
    Ok(read(store)?.map(|(state, _)| state))
}

/// Returns the stored state in its latest form, and the cluster version with which it was stored.
fn read(store: &dyn Storage) -> Result<Option<(ControlState, u16)>, StoreError> {
    let Some(bytes) = store.get(Space::Meta, STATE_KEY)? else { return Ok(None) };
    if codec::is_revised(&bytes) {
        return Ok(ControlState::load(store)?.map(|state| (state, OLDEST_VERSION)));
    }
    let EarlierState { record, promised, accepted, may_vote, is_retired } = decode(&bytes, "the cluster record")?;
    let (version, accepted) = (record.version, accepted.map(|(ballot, record)| (ballot, record.into())));
    Ok(Some((ControlState { record: record.into(), vote: Vote { promised, accepted }, may_vote, is_retired }, version)))
}

/// Returns the state that the migrated store must have, if any, and the cluster version at which the earlier release ran.
///
/// A cluster that has served without a record continues under a provisional one, whose salt of 0 wins against that of any
/// emptied members. A founder has not served, and may be an emptied member of a cluster with policies, so it stays unfounded.
pub(super) fn convert(
    store: &dyn Storage,
    configured: Option<&Layout>,
    has_data: bool,
) -> Result<(Option<ControlState>, u16), StoreError> {
    let (mut state, version) = read(store)?.unzip();
    let is_unfounded = state.as_ref().is_none_or(|state| !state.record.is_founded());
    if is_unfounded && has_data && !FounderMark::exists(store)? {
        state = state.or_else(|| configured.cloned().map(Record::first).map(ControlState::new));
        state.iter_mut().for_each(|state| (state.record.has_majority, state.record.version) = (true, OLDEST_VERSION));
    }
    Ok((state, version.unwrap_or(VERSION_WITHOUT_RECORD)))
}
