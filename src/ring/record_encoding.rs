//! The encoded form of the cluster record. Without its optional settings and salt, it has the bytes of protocol version 6.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::attendance::Attendance;
use super::circle::Fallbacks;
use super::layout::Layout;
use super::policy::Policy;
use super::record::{Change, Record};
use crate::data::choices::Choices;
use crate::data::id::NodeId;
use crate::data::notification::Notified;

#[derive(Serialize, Deserialize)]
pub(super) struct EncodedRecord {
    origin: u64,
    epoch: u64,
    settled: u64,
    version: u16,
    layout: Layout,
    optional: OptionalParts,
    evicted: BTreeSet<NodeId>,
    joined: BTreeMap<NodeId, u64>,
}

/// The first two variants are encoded like an `Option<Change>`. A later release may only append variants.
#[derive(Serialize, Deserialize)]
enum OptionalParts {
    None,
    Change(Change),
    /// Needs cluster version 7.
    All {
        change: Option<Change>,
        policies: BTreeSet<Policy>,
        salt: u64,
    },
    /// This and the following variant need cluster version 8.
    WithFallbacks {
        change: Option<Change>,
        policies: BTreeSet<Policy>,
        salt: u64,
        fallbacks: Fallbacks,
    },
    WithLevels {
        change: Option<Change>,
        policies: BTreeSet<Policy>,
        salt: u64,
        fallbacks: Fallbacks,
        levels: BTreeMap<Policy, Choices>,
    },
    /// Needs cluster version 9.
    WithNotified {
        change: Option<Change>,
        policies: BTreeSet<Policy>,
        salt: u64,
        fallbacks: Fallbacks,
        levels: BTreeMap<Policy, Choices>,
        notified: Notified,
    },
    /// Needs cluster version 10.
    WithAttendance {
        change: Option<Change>,
        policies: BTreeSet<Policy>,
        salt: u64,
        fallbacks: Fallbacks,
        levels: BTreeMap<Policy, Choices>,
        notified: Notified,
        attendance: Attendance,
    },
}

impl From<Record> for EncodedRecord {
    fn from(record: Record) -> Self {
        let Record {
            origin,
            epoch,
            settled,
            version,
            layout,
            change,
            evicted,
            joined,
            policies,
            levels,
            salt,
            fallbacks,
            notified,
            attendance,
        } = record;
        let optional = match change {
            change if attendance != Attendance::FULL => {
                OptionalParts::WithAttendance { change, policies, salt, fallbacks, levels, notified, attendance }
            }
            change if !notified.is_empty() => {
                OptionalParts::WithNotified { change, policies, salt, fallbacks, levels, notified }
            }
            change if !levels.is_empty() => OptionalParts::WithLevels { change, policies, salt, fallbacks, levels },
            change if !fallbacks.is_all() => OptionalParts::WithFallbacks { change, policies, salt, fallbacks },
            change if !policies.is_empty() || salt != 0 => OptionalParts::All { change, policies, salt },
            Some(change) => OptionalParts::Change(change),
            None => OptionalParts::None,
        };
        Self { origin, epoch, settled, version, layout, optional, evicted, joined }
    }
}

impl From<EncodedRecord> for Record {
    fn from(encoded: EncodedRecord) -> Self {
        let EncodedRecord { origin, epoch, settled, version, layout, optional, evicted, joined } = encoded;
        let mut record = Self { origin, epoch, settled, version, evicted, joined, ..Self::first(layout) };
        match optional {
            OptionalParts::None => {}
            OptionalParts::Change(change) => record.change = Some(change),
            OptionalParts::All { change, policies, salt } => record = Self { change, policies, salt, ..record },
            OptionalParts::WithFallbacks { change, policies, salt, fallbacks } => {
                record = Self { change, policies, salt, fallbacks, ..record };
            }
            OptionalParts::WithLevels { change, policies, salt, fallbacks, levels } => {
                record = Self { change, policies, salt, fallbacks, levels, ..record };
            }
            OptionalParts::WithNotified { change, policies, salt, fallbacks, levels, notified } => {
                record = Self { change, policies, salt, fallbacks, levels, notified, ..record };
            }
            OptionalParts::WithAttendance { change, policies, salt, fallbacks, levels, notified, attendance } => {
                record = Self { change, policies, salt, fallbacks, levels, notified, attendance, ..record };
            }
        }
        record
    }
}
