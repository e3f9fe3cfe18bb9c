//! Finds the dots and the times that determine one key's state, for session tokens.

use std::ops::RangeInclusive;

use super::garbage::Omit;
use super::log::log_entry;
use super::{Overlay, Replica};
use crate::data::id::Partition;
use crate::data::op::Key;
use crate::data::path::key_prefix;
use crate::data::row::Row;
use crate::data::token::Dots;
use crate::storage::StoreError;
use crate::wire::message::Scope;

/// The most log entries that one request looks up in order to keep other keys' dots out of its token.
const LOOKUPS_MAX: usize = 16;

impl Replica {
    /// Returns dots with which any replica has at least this replica's state of the key.
    ///
    /// A removal leaves no row, so the result is the whole causal context. Only a key that has never held anything but
    /// a string needs just the dot of its value or tombstone.
    pub(crate) fn dots_behind(
        &mut self,
        overlay: &mut Overlay,
        partition: Partition,
        key: &Key,
    ) -> Result<Dots, StoreError> {
        let state = self.state(overlay, partition)?;
        // Writes that were removed before they arrived here have not marked the key as mixed, but left it empty.
        if !state.mixed.has(&key_prefix(partition, key))
            && let Some((_, row)) = self.read(overlay, key, &Scope::Text)?.first()
        {
            return Ok(row.dots().into_iter().collect());
        }
        Ok(self.state(overlay, partition)?.seen.intervals().collect())
    }

    /// Returns `dots` without those that the log attributes to other keys, or all of `dots` if they are many.
    pub(crate) fn dots_of_key(
        overlay: &Overlay,
        partition: Partition,
        key: &Key,
        dots: Dots,
    ) -> Result<Dots, StoreError> {
        if dots.iter().nth(LOOKUPS_MAX).is_some() {
            return Ok(dots);
        }
        let mut own = Vec::new();
        for dot in dots.iter() {
            own.extend(log_entry(overlay, partition, dot)?.is_none_or(|entry| entry.key == *key).then_some(dot));
        }
        Ok(own.into_iter().collect())
    }

    /// Returns true if a part of the key expires within this range of Unix milliseconds.
    pub(crate) fn expires_in(
        &mut self,
        overlay: &mut Overlay,
        key: &Key,
        ms: RangeInclusive<u64>,
    ) -> Result<bool, StoreError> {
        let rows = self.read_live(overlay, key, &Scope::Text, (Omit::Expired, *ms.start()))?;
        let mut expiries = rows.into_iter().filter_map(|(_, row)| match row {
            Row::Register(register) => register.deadline_ms,
            Row::Deadline(deadline) => deadline.at_ms,
            _ => None,
        });
        Ok(expiries.any(|at_ms| ms.contains(&at_ms)))
    }
}
