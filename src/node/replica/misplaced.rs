//! Detects misplaced writes: writes that land in the wrong TTL generation (the part of a key's history that shares one
//! expiry).
//!
//! A coordinator does not read other replicas before it adds to a key, so it may have missed an expiry, or the deletion
//! and re-creation of the key. Each owner checks the delta against its own rows and reports a mismatch in its
//! acknowledgement.

use std::cmp::Reverse;

use bytes::Bytes;

use super::garbage::Omit;
use super::{Location, Overlay, Replica};
use crate::data::clock::{AsOf, Now};
use crate::data::id::Dot;
use crate::data::mutation::{Delta, Effect, Entry, Mutation};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, row_key};
use crate::data::row::{Deadline, Row, tally_is_live};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::message::{BESIDE_MAX, GLANCE, LogRow, PlacementReport, Scope};

/// The state of an entry on this replica, when another node asks about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryHeld {
    /// The entry is live.
    Stands,
    /// The entry is an increment that a counter reset has removed. The reset also applies if the increment arrives
    /// later.
    Floored,
    /// The entry is absent: it never arrived, was removed or has expired.
    Nothing,
}

/// Returns the rows that can show where `delta` belongs: all but the write itself, and the links that tie its retries to it.
/// Without the write, such a link would look like a live increment.
pub(in crate::node) fn without_write(delta: &Delta, rows: impl IntoIterator<Item = (Path, Row)>) -> Object {
    let is_own = |dot| delta.mutations.iter().any(|mutation| mutation.dot == dot);
    Object::new(delta.left_out(rows).filter(|(_, row)| !matches!(row, Row::Retried(link) if link.linked().any(is_own))))
}

/// Returns the counter rows in the generation of `delta` that a reset has emptied, each with the last dot counter that it covers.
///
/// A reset lists no dots, so this replica may never have seen them. The coordinator would then take its total for a write
/// that has yet to arrive here, and for proof that the generation is live.
fn resets(delta: &Delta, rows: &[(Path, Row)]) -> Vec<(Path, u64)> {
    let reset = |(path, row): &(Path, Row)| match row {
        Row::Counter { tally, floor } if !tally_is_live(tally, floor) => floor.map(|floor| (path.clone(), floor.upto)),
        _ => None,
    };
    let generation = delta.generation();
    rows.iter().filter(|(path, _)| path.generation() == generation).filter_map(reset).collect()
}

impl Replica {
    /// Checks whether a delta writes into the wrong TTL generation (the part of a key's history that shares one
    /// expiry), as far as this replica knows. Call it before applying the delta. Returns a report for the coordinator,
    /// or `None` if this replica agrees with the coordinator's assumptions.
    ///
    /// The coordinator may have missed the generation's expiry, or missed that the key was deleted and re-created. This
    /// owner may equally be the stale one; the coordinator decides from the report. Preventing the case would need a
    /// quorum read before every addition. This check reads one row, two if the generation expires, and none if the
    /// partition never had an expiry.
    pub fn check_placement(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        delta: &Delta,
    ) -> Result<Option<Box<PlacementReport>>, StoreError> {
        self.check_placement_without(overlay, now, &self.locate(&delta.key), delta, |_| false)
    }

    /// Like [`Self::check_placement`], but an entry whose dot `is_moving` does not show that its generation is live.
    pub(crate) fn check_placement_without(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        &Location { partition, ref prefix }: &Location,
        delta: &Delta,
        is_moving: impl Fn(Dot) -> bool,
    ) -> Result<Option<Box<PlacementReport>>, StoreError> {
        let (Some(basis), Some(generation)) = (delta.expiry_basis(), delta.generation()) else { return Ok(None) };
        if self.planted == InjectedBug::StraysNotTold {
            return Ok(None);
        }
        let state = self.state(overlay, partition)?;
        if basis.deadline.is_none() && !state.ends {
            return Ok(None);
        }
        let as_of = self.as_of(overlay, now, partition)?;
        let remembered = self.known_mask(overlay, prefix);
        // A string's counter expires with its register, which may carry an expiry of its own.
        let counts = delta.counts_a_string();
        let matters: &[Component] =
            if counts { &[Component::Deadline, Component::Register] } else { &[Component::Deadline] };
        if basis.beside.is_none() && remembered.is_some_and(|mask| !mask.has_any(matters)) {
            return Ok(None);
        }
        let (mut news, mut ends_ms, mut has_ended) = (None, None, false);
        let deadline = Path::deadline(generation);
        let mut effects = delta.mutations.iter().flat_map(|mutation| &mutation.effects);
        let own = effects.find(|effect| effect.path == deadline).and_then(|effect| effect.put.as_ref()?.stamp());
        // A delta that both starts a generation and sets its expiry cannot have missed an earlier expiry.
        let begins = own.is_some() && basis.deadline.is_none();
        if let Some(Row::Deadline(held)) = self.row(overlay, &row_key(prefix, &deadline))?
            && !begins
        {
            news = (Some(held.stamp) > basis.deadline.max(own)).then_some(held.stamp);
            ends_ms = held.at_ms;
            // The coordinator's clock decides whether the write becomes a survivor, and may be ahead of this one.
            let written = delta.mutations.iter().flat_map(|one| &one.effects).rev().find_map(Effect::provenance);
            has_ended = held.at_ms.is_some_and(|at_ms| as_of.has_ended(held.stamp, at_ms))
                || written.zip(held.cutoff_ms()).is_some_and(|(it, cutoff_ms)| it.written_ms >= cutoff_ms);
        }
        let (mut gone, mut floored) = (false, None);
        if let Some(entry) = &basis.beside {
            let held = self.held(overlay, &delta.key, entry, as_of)?;
            // A counter reset also removes contributions that have not arrived yet.
            floored = (held == EntryHeld::Floored).then_some(entry.dot);
            let state = self.state(overlay, partition)?;
            let is_known = floored.is_some() || state.seen.contains(entry.dot) || state.dead.contains(&entry.dot);
            // Anti-entropy may have delivered this delta already. The anchor is then gone because the delta itself
            // replaced it.
            let replaces = |mutation: &Mutation| {
                mutation.effects.iter().any(|effect| effect.removes.contains(&entry.dot))
                    && state.seen.contains(mutation.dot)
            };
            let is_known = is_known && !delta.mutations.iter().any(replaces);
            gone = is_known && (held != EntryHeld::Stands || is_moving(entry.dot));
        }
        let valued = counts && {
            let path = Path::new(Component::Register, Bytes::new());
            match self.fetch_row(overlay, &row_key(prefix, &path))? {
                Some(Row::Register(register)) if register.payload.is_some() && register.life != generation => {
                    let expiry = self.row(overlay, &row_key(prefix, &Path::deadline(register.life)))?;
                    register.deadline_ms.is_some()
                        || matches!(expiry, Some(Row::Deadline(Deadline { at_ms: Some(_), .. })))
                }
                _ => false,
            }
        };
        if news.is_none() && !gone && !valued {
            return Ok(None);
        }
        let rows = if delta.puts_a_value() {
            Vec::new()
        } else {
            self.read_live(overlay, &delta.key, &Scope::Glance, (Omit::Expired, now.wall_ms))?
        };
        let mut is_truncated = rows.len() >= GLANCE;
        let resets = resets(delta, &rows);
        let mut object = without_write(delta, rows);
        object.end_by(as_of);
        let stays = |entry: &Entry| entry.life != generation || !is_moving(entry.dot);
        // The first rows may all be expired or moving. Reporting the key as empty would then make the
        // coordinator relocate the write to a new generation, on which no client would set a TTL.
        let mut most = BESIDE_MAX + delta.mutations.len();
        while is_truncated
            && !object.visible_entries(now.wall_ms).any(|entry| stays(&entry))
            && self.planted != InjectedBug::GenerationsUnordered
        {
            let rows = self.read_visible(overlay, &delta.key, now.wall_ms, most)?;
            is_truncated = rows.len() >= most;
            most *= 2;
            object = without_write(delta, rows);
            object.end_by(as_of);
        }
        let mut beside: Vec<Entry> = object.visible_entries(now.wall_ms).filter(stays).collect();
        // A coordinator for which the closed row is no news has a later one.
        beside.retain(|entry| !object.is_closed(entry.life) || entry.life == generation && news.is_none());
        // Other misplaced writes look like survivors until they are moved too. Only a TTL makes survivors worth joining.
        let (ended, successor) = (news.is_some() && has_ended, generation.successor());
        if ended {
            let survivors_expire = object.deadline_of(successor, None).is_some();
            beside.retain(|entry| entry.life != generation && (entry.life != successor || survivors_expire));
        }
        let ends = |entry: &Entry| object.deadline_of(entry.life, None).unwrap_or(u64::MAX);
        // List the coordinator's own entries last, oldest first: its recent writes may be misplaced for the same
        // reason.
        let made_by = delta.mutations.first().map(|mutation| mutation.dot.incarnation);
        let newness = |dot: Dot| (Some(dot.incarnation) == made_by).then_some(dot.counter);
        beside.sort_by_key(|entry| (Reverse((ends(entry), entry.life)), newness(entry.dot), entry.dot));
        beside.truncate(BESIDE_MAX);
        let apart = beside.first().is_some_and(|entry| object.deadline_of(entry.life, None) != ends_ms);
        // Pre-removed dots count as known too.
        let state = self.state(overlay, partition)?;
        let mut seen = state.seen.clone();
        for dot in state.dead.iter().copied().chain(floored) {
            seen.insert(dot);
        }
        Ok(Some(Box::new(PlacementReport { news, ended, beside, apart, gone, seen, resets })))
    }

    /// Returns the state of `entry` on this replica. An increment that a counter reset covers is reported as reset,
    /// even if its node has added further increments to the same row since.
    pub fn held(&self, overlay: &Overlay, key: &Key, entry: &Entry, as_of: AsOf) -> Result<EntryHeld, StoreError> {
        let prefix = key_prefix(self.partition_of(key), key);
        let row = self.row(overlay, &row_key(&prefix, &entry.path))?;
        if let Some(Row::Counter { floor: Some(floor), .. }) = &row
            && floor.upto >= entry.dot.counter
        {
            return Ok(EntryHeld::Floored);
        }
        // The anchor may be a survivor, so its row may name another generation.
        let stored = row
            .iter()
            .flat_map(|row| row.entries(&entry.path))
            .find(|held| held.dot == entry.dot || entry.path.component.counts());
        let entry = &Entry { life: stored.map_or(entry.life, |held| held.life), ..entry.clone() };
        let mut object = Object::new(row.map(|row| (entry.path.clone(), row)));
        object.end_by(as_of);
        let stands = object.visible_entries(as_of.wall_ms).any(|held| entry.is_in(&held));
        Ok(if stands { EntryHeld::Stands } else { EntryHeld::Nothing })
    }

    /// Returns true if the operation with the mutations `entries` wrote only into TTL generations (entries that share
    /// one expiry) that had expired before the write, as far as this replica knows. Call it before applying them.
    pub fn came_too_late(&mut self, overlay: &mut Overlay, now: Now, entries: &[LogRow]) -> Result<bool, StoreError> {
        let mut late = false;
        for entry in entries {
            let partition = self.partition_of(&entry.key);
            let state = self.state(overlay, partition)?;
            if !entry.puts || !state.ends {
                continue;
            }
            if state.seen.contains(entry.dot) {
                return Ok(false);
            }
            let prefix = key_prefix(partition, &entry.key);
            for (path, row) in &entry.rows {
                let object = Object::new(row.clone().map(|row| (path.clone(), row)));
                // The tally may have grown since, and then carries a later dot.
                let counted = path.component.counts() && row.as_ref().is_some_and(|row| row.holds(entry.dot));
                for held in object.visible_entries(0).filter(|held| held.dot == entry.dot || counted) {
                    let path = Path::deadline(held.life);
                    // The operation may have set a new expiry itself.
                    let own = entries.iter().flat_map(|entry| &entry.rows).find(|(at, _)| *at == path);
                    let own = own.and_then(|(_, row)| row.clone());
                    let deadline = match (self.row(overlay, &row_key(&prefix, &path))?, own) {
                        (Some(held), Some(own)) => Some(held.joined(own)),
                        (held, own) => held.or(own),
                    };
                    let Some(Row::Deadline(Deadline { at_ms: Some(at_ms), stamp, .. })) = deadline else {
                        return Ok(false);
                    };
                    // The hybrid clock may run ahead of the wall clock. A generation that has not expired by now had
                    // not expired at the write either.
                    if at_ms > entry.made.wall_ms() || !self.as_of(overlay, now, partition)?.has_ended(stamp, at_ms) {
                        return Ok(false);
                    }
                    late = true;
                }
            }
        }
        Ok(late)
    }
}
