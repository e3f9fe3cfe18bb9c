//! Keeps the indexes right when an expiry row or a marker changes the fate of entries that are already stored.
//!
//! The list index, the score index and the cached counts group a key's entries by the generation to which they belong
//! (`data::lifetime`). An expiry that arrives after its time, or a marker that arrives after another attempt, changes those
//! groups without changing the entries' rows. The replica then scans the key once, and writes the affected rows again. Rows
//! that arrive in order cause no scan.
//!
//! A read of a key's first rows finds generations by their expiry rows, so a generation of survivors gets one too. So does
//! a number's generation, if an increment has joined it without copying the number's TTL.

use std::collections::{BTreeMap, BTreeSet};

use super::garbage::Omit;
use super::keys::{after_components, component_start};
use super::{Overlay, Replica};
use crate::data::clock::{Hlc, Now, Stamp};
use crate::data::id::{OpId, Partition};
use crate::data::lifetime::ExpiryCopy;
use crate::data::mutation::{Effect, Mutation};
use crate::data::object::Object;
use crate::data::path::{Component, Path, expiry_key, lookup_key, parse_row_key, row_key};
use crate::data::provenance::Written;
use crate::data::row::{Generation, Put, Row};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::{Space, StoreError};
use crate::wire::codec;

/// What the current delta or page leaves to do, by row-key prefix.
#[derive(Default)]
pub(super) struct Regrouping(BTreeMap<Vec<u8>, Pending>);

#[derive(Default)]
struct Pending {
    needs_scan: bool,
    survivors: Vec<Written>,
    copy: Option<ExpiryCopy>,
}

impl Replica {
    /// Notes that an expiry row or a marker changes. `versions` holds the row before and after.
    pub(super) fn note_rule(&mut self, partition: Partition, prefix: &[u8], path: &Path, versions: [Option<&Row>; 2]) {
        let newest_ms = self.loaded(partition).map_or(u64::MAX, |state| state.newest.wall_ms());
        let may_have_survivors =
            |row: &Row| matches!(row, Row::Deadline(expiry) if expiry.cutoff_ms().is_some_and(|ms| ms <= newest_ms));
        // A serial command that makes an expiry final keeps its cutoff.
        let is_same = matches!(versions, [Some(Row::Deadline(old)), Some(Row::Deadline(new))] if old.cutoff_ms() == new.cutoff_ms());
        if path.is_marker() || !is_same && versions.into_iter().flatten().any(may_have_survivors) {
            self.regrouping.0.entry(prefix.to_vec()).or_default().needs_scan = true;
        }
    }

    /// Returns true if a write of the operation `op_id` to the row at `path` may change the fate of an entry whose row the batch
    /// does not write. `applied` holds the delta's earlier mutations, or none if this replica has skipped one of them.
    #[inline]
    pub(super) fn may_regroup(
        &self,
        now: Now,
        partition: Partition,
        op_id: Option<OpId>,
        path: &Path,
        applied: &[Mutation],
    ) -> bool {
        // An operation's removal markers concern only the rows of its last removal, which precedes them.
        if path.marked_entry().is_some() {
            return op_id.is_none() || !applied.iter().any(Mutation::is_removal);
        }
        path.component == Component::Deadline && (!path.is_marker() || self.may_hold_attempt(now, partition, op_id))
    }

    /// Returns false if this replica certainly stores no entry of the operation.
    fn may_hold_attempt(&self, now: Now, partition: Partition, op_id: Option<OpId>) -> bool {
        op_id.is_none_or(|op_id| self.may_have_applied(now, op_id))
            || self.id_gaps.contains_key(&partition)
            || self.loaded(partition).is_none_or(|state| state.unsure)
    }

    /// Returns the TTL that the string with this row-key prefix stores itself.
    fn own_expiry(&mut self, overlay: &Overlay, prefix: &[u8]) -> Result<Option<ExpiryCopy>, StoreError> {
        let row = self.fetch_row(overlay, &lookup_key(prefix, &Path::new(Component::Register, "")))?;
        Ok(if let Some(Row::Register(value)) = row { ExpiryCopy::of(&value) } else { None })
    }

    /// Notes the entries that need an expiry row in a row that is being written. A bounded probe always finds a string's value.
    pub(super) fn note_entries(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        prefix: &[u8],
        path: &Path,
        row: &Row,
    ) -> Result<(), StoreError> {
        if path.component < Component::Counter || !self.state(overlay, partition)?.ends {
            return Ok(());
        }
        let may_need_copy =
            matches!(path.component, Component::Counter | Component::Retry) && path.generation() != Some(Generation(0));
        if !may_need_copy && self.known_mask(overlay, prefix).is_some_and(|mask| !mask.has_any(&[Component::Deadline]))
        {
            return Ok(());
        }
        for entry in row.unremoved_entries(path) {
            let Some(provenance) = entry.provenance else { continue };
            if let Some(Row::Deadline(expiry)) = self.fetch_row(overlay, &expiry_key(prefix, entry.life))? {
                if expiry.cutoff_ms().is_some_and(|cutoff_ms| cutoff_ms <= provenance.written_ms) {
                    self.regrouping.0.entry(prefix.to_vec()).or_default().survivors.push(entry);
                }
            } else if may_need_copy
                && let Some(copy) = self.own_expiry(overlay, prefix)?.filter(|copy| copy.generation == entry.life)
            {
                self.regrouping.0.entry(prefix.to_vec()).or_default().copy = Some(copy);
            }
        }
        Ok(())
    }

    /// Does the work that has been noted. Call this at the end of each delta or page.
    #[inline]
    pub(super) fn regroup(&mut self, overlay: &mut Overlay, now: Now) -> Result<(), StoreError> {
        if self.regrouping.0.is_empty() {
            return Ok(());
        }
        let pending = std::mem::take(&mut self.regrouping.0);
        pending.into_iter().try_for_each(|(prefix, pending)| self.regroup_key(overlay, now, &prefix, pending))
    }

    fn regroup_key(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        prefix: &[u8],
        pending: Pending,
    ) -> Result<(), StoreError> {
        let mut rules = self.rules(overlay, prefix)?;
        let successor_of =
            |rules: &Object, entry: Written| rules.generation_of_entry(entry).filter(|now| *now != entry.life);
        let (mut successors, mut moved) = (BTreeSet::new(), Vec::new());
        for entry in pending.survivors {
            rules.current.cover_entry(overlay, prefix, entry)?;
            successors.extend(successor_of(&rules.current.known, entry));
        }
        rules.current.cover_generations(overlay, prefix, pending.copy.as_ref().map(|copy| &copy.generation))?;
        if pending.needs_scan && self.planted != InjectedBug::IndexesNotRegrouped {
            let (overlay, from) = (&*overlay, component_start(prefix, Component::Counter as u8));
            self.with_skips(overlay, prefix, (Omit::Removed, None), |_, skips| {
                if !skips.is_active() {
                    rules.complete(overlay, prefix)?;
                }
                skips.scan(overlay, &from, &after_components(prefix), |path, row| {
                    rules.cover(overlay, prefix, [(&path, &row)])?;
                    let (current, committed) = (&rules.current.known, rules.committed());
                    successors.extend(row.unremoved_entries(&path).filter_map(|entry| successor_of(current, entry)));
                    if path.component >= Component::Field
                        && row
                            .entries(&path)
                            .any(|it| current.generation_of_entry(it) != committed.generation_of_entry(it))
                    {
                        moved.push((row_key(prefix, &path), codec::encode(&row)));
                    }
                    Ok(true)
                })
            })?;
            if self.shows_clutter(rules.current.known.rows.iter(), now.wall_ms) {
                self.clutter.add(prefix);
            }
        }
        moved.into_iter().for_each(|(at, value)| overlay.put(Space::Rows, at, value));

        // The fork of a serial leader may write only what its proposal holds.
        if self.journal.is_some() {
            return Ok(());
        }
        if let Some(copy) = pending.copy.filter(|copy| rules.current.known.expiry(copy.generation).is_none())
            && let Some((.., key, _)) = parse_row_key(&lookup_key(prefix, &Path::deadline(copy.generation)))
        {
            self.build_and_apply(overlay, now, &key, None, false, Hlc(0), |mint| vec![copy.mutation(mint.dot())])?;
        }
        successors.retain(|generation| rules.current.known.expiry(*generation).is_none());
        for path in successors.into_iter().map(Path::deadline) {
            let Some((.., key, _)) = parse_row_key(&lookup_key(prefix, &path)) else { continue };
            self.build_and_apply(overlay, now, &key, None, false, Hlc(0), |mint| {
                // Every `EXPIRE` of the survivors has a later timestamp.
                let dot = mint.dot();
                let put = Some(Put::Deadline { stamp: Stamp { hlc: Hlc(dot.counter), ..mint.stamp }, at_ms: None });
                vec![Mutation { dot, effects: vec![Effect { path, removes: Vec::new(), put }] }]
            })?;
        }
        Ok(())
    }
}
