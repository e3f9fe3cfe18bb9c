//! Lets reads skip the garbage of a *cluttered* key: one that has many rows which only wait for collection.
//!
//! A scan of such a key leaves the garbage out, and remembers the ranges in which it found nothing else. The next scan jumps
//! over them. No row is changed, and nothing is stored. `docs/design/garbage-collection.md` gives the rules.
//!
//! Invariant: a remembered range holds only *committed* garbage, so neither a rollback nor a discarded draft outdates it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::gaps::{Gaps, behind};
use super::keys::component_start;
use super::{Overlay, Replica, decode, decode_row, get_row, try_scan};
use crate::data::id::Incarnation;
use crate::data::op::Key;
use crate::data::path::{Component, Path, expiry_key, key_prefix, split_row_key};
use crate::data::row::{Generation, Row, tally_is_live};
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::needs::{Handling, Needs};
use crate::storage::{Space, StoreError};

/// One read passes about this much garbage outside the known ranges. It returns any further garbage, so that its own limit applies.
const PASSED_BYTES_MAX: usize = 1 << 20;
/// A scan fetches at most about this many bytes before it evaluates them.
const STEP_BYTES: usize = 64 << 10;
/// The memory limit of one shard's [`Clutter`], and the allowance for each key besides its name and its ranges.
const BYTES_MAX: usize = 16 << 20;
const KEY_BYTES: usize = 224;

/// The sizes from which skipping pays. No reply may depend on them.
#[derive(Clone, Copy)]
pub(crate) struct Thresholds {
    /// A key is cluttered once a read has met this many rows of garbage.
    cluttered_rows: usize,
    /// An expiry makes garbage only after this time, so that a small step of the clock outdates no range.
    grace_ms: u64,
    /// A scan fetches at most this many rows before it evaluates them.
    step_rows: usize,
    /// Each row of garbage counts as this many toward the size from which a range is remembered.
    row_weight: usize,
    /// The rules of a key are read whole if they are at most this many.
    pub(super) whole_rules: usize,
}

impl Thresholds {
    pub const REAL: Self = Self { cluttered_rows: 128, grace_ms: 1_000, step_rows: 64, row_weight: 1, whole_rules: 64 };
    /// For the small and short-lived keys of the simulator.
    pub const EAGER: Self = Self { cluttered_rows: 1, grace_ms: 10, step_rows: 2, row_weight: 64, whole_rules: 1 };
}

/// The garbage that a read may leave out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Omit {
    /// Removed increments, and the expiry rows and markers that have passed. A write that removes or replaces entries must
    /// still see the expired ones, because an absent owner may have extended their TTL.
    Removed,
    /// Also the members, fields and increments that have expired.
    Expired,
}

impl Omit {
    /// Returns what the reads of an operation may leave out.
    pub fn of(needs: Needs) -> Self {
        let removes_nothing =
            needs.is_read() || matches!(needs.handling, Handling::Increments | Handling::SetsExpiry { .. });
        if removes_nothing { Self::Expired } else { Self::Removed }
    }
}

/// What a read may leave out, and the time at which it evaluates expiry.
pub(crate) type Abridgement = (Omit, u64);

/// Returns true if a read of a cluttered key may leave out rows of this kind.
pub(crate) fn may_be_omitted(component: Component) -> bool {
    !matches!(component, Component::Register | Component::Flag | Component::Sibling)
}

/// If `row` is an expiry or a marker that had passed at `horizon_ms`, returns the time from which an entry survives it.
fn passed(row: &Row, horizon_ms: u64) -> Option<u64> {
    let Row::Deadline(expiry) = row else { return None };
    // A serial command must find an expiry in order to make it final.
    let is_final = expiry.stamp.incarnation != Incarnation::SERIAL || expiry.is_sealed();
    expiry.cutoff_ms().filter(|cutoff_ms| is_final && *cutoff_ms <= horizon_ms)
}

/// Decides which rows of one key are garbage.
struct Sieve {
    omit: Omit,
    /// True for a serial command, which also makes the expiries of plain writes final.
    is_serial: bool,
    horizon_ms: u64,
    op_id_window_ms: u64,
    /// The result of [`passed`] for the generations that are known so far.
    cutoffs: BTreeMap<Generation, Option<u64>>,
}

impl Sieve {
    fn is_garbage(&self, path: &Path, row: &Row) -> bool {
        let is_too_old = || path.op_id().is_some_and(|id| id.wall_ms() + self.op_id_window_ms < self.horizon_ms);
        match row {
            // Without its expiry row, a generation that can restart would look usable.
            Row::Deadline(expiry) => {
                let is_needed =
                    |generation: Generation| generation.can_restart() || self.is_serial && !expiry.is_sealed();
                passed(row, self.horizon_ms).is_some() && !path.generation().is_some_and(is_needed)
            }
            Row::Counter { tally, floor } if !tally_is_live(tally, floor) => true,
            // The fate of a linked retry depends on its tally.
            Row::Retried(retried) if retried.linked().next().is_some() => false,
            // The score index depends on the removed retries of a field too.
            Row::Retried(retried) if retried.removed && is_too_old() => {
                path.component == Component::Retry || self.omit == Omit::Expired
            }
            _ if self.omit == Omit::Removed || !may_be_omitted(path.component) => false,
            _ => row.entries(path).all(|entry| {
                let cutoff_ms = self.cutoffs.get(&entry.life).copied().flatten();
                cutoff_ms.is_some_and(|cutoff_ms| entry.provenance.is_none_or(|it| it.written_ms < cutoff_ms))
            }),
        }
    }

    /// Looks up the expiry rows on which the verdict about a row depends.
    fn prepare(&mut self, overlay: &Overlay, prefix: &[u8], path: &Path, row: &Row) -> Result<(), StoreError> {
        let (omit, horizon_ms) = (self.omit, self.horizon_ms);
        for entry in row.entries(path).filter(|_| omit == Omit::Expired) {
            if let Entry::Vacant(unknown) = self.cutoffs.entry(entry.life) {
                let at = expiry_key(prefix, entry.life);
                let expiry = if overlay.touches(Space::Rows, &at) { None } else { get_row(overlay, &at)? };
                unknown.insert(expiry.and_then(|expiry| passed(&expiry, horizon_ms)));
            }
        }
        Ok(())
    }
}

/// The known garbage of one key.
#[derive(Default)]
struct KeyGarbage {
    /// For each variant of [`Omit`], the ranges of plain requests and those of serial commands.
    gaps: [[Gaps; 2]; 2],
    /// Every expiry on which a range depends had passed at this time.
    horizon_ms: u64,
}

impl KeyGarbage {
    fn bytes(&self, prefix: &[u8]) -> usize {
        KEY_BYTES + prefix.len() + self.gaps.iter().flatten().map(|gaps| gaps.bytes).sum::<usize>()
    }

    /// Forgets the expired entries if the batch changes an expiry that has passed. `at` is the key of a written expiry row.
    fn follow_expiry(&mut self, overlay: &Overlay, at: &[u8]) {
        let has_passed =
            |value: &[u8]| decode::<Row>(value, "a row").ok().is_none_or(|row| passed(&row, self.horizon_ms).is_some());
        let may_revive = match (overlay.store().get(Space::Rows, at), overlay.get(Space::Rows, at)) {
            (Ok(old), Ok(new)) => old != new && old.as_deref().is_some_and(has_passed),
            _ => true,
        };
        if may_revive {
            self.gaps[Omit::Expired as usize] = Default::default();
        }
    }
}

/// One shard's cluttered keys, by row-key prefix.
#[derive(Default)]
pub(super) struct Clutter {
    by_prefix: BTreeMap<Vec<u8>, KeyGarbage>,
    bytes: usize,
}

impl Clutter {
    fn take(&mut self, prefix: &[u8]) -> Option<(Vec<u8>, KeyGarbage)> {
        self.by_prefix.remove_entry(prefix).inspect(|(_, known)| self.bytes -= known.bytes(prefix))
    }

    fn keep(&mut self, prefix: Vec<u8>, known: KeyGarbage) {
        self.take(&prefix);
        self.bytes += known.bytes(&prefix);
        while self.bytes > BYTES_MAX
            && let Some((prefix, evicted)) = self.by_prefix.pop_first()
        {
            self.bytes -= evicted.bytes(&prefix);
        }
        self.by_prefix.insert(prefix, known);
    }

    /// Marks a key as cluttered.
    pub fn add(&mut self, prefix: &[u8]) {
        if !self.by_prefix.contains_key(prefix) {
            self.keep(prefix.to_vec(), KeyGarbage::default());
        }
    }

    /// Adjusts the ranges to the batch that is about to be committed.
    pub fn follow(&mut self, overlay: &Overlay, planted: InjectedBug) {
        if self.by_prefix.is_empty() {
            return;
        }
        if overlay.deleted_ranges(Space::Rows).next().is_some() {
            *self = Self::default();
        }
        for (at, value) in overlay.written(Space::Rows) {
            let Some((prefix, component, _)) = split_row_key(at) else { continue };
            let Some((prefix, mut known)) = self.take(prefix) else { continue };
            match value {
                // Garbage collection has reached the key.
                None if component == Component::Deadline || component.counts() => continue,
                None => {}
                Some(_) => known.gaps.iter_mut().flatten().for_each(|gaps| gaps.split(at)),
            }
            if component == Component::Deadline && planted != InjectedBug::RevivedEntriesSkipped {
                known.follow_expiry(overlay, at);
            }
            self.keep(prefix, known);
        }
    }
}

/// The scans of one read of one key. The default skips nothing.
#[derive(Default)]
pub(super) struct Skips(Option<Box<Skipping>>);

struct Skipping {
    prefix: Vec<u8>,
    known: KeyGarbage,
    sieve: Sieve,
    thresholds: Thresholds,
    passed_bytes: usize,
}

impl Skips {
    pub fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// Visits the rows in `from..to` in order, until `visit` returns false. Only if this is active may `visit` use the store.
    pub fn scan(
        &mut self,
        overlay: &Overlay,
        from: &[u8],
        to: &[u8],
        mut visit: impl FnMut(Path, Row) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let Some(skipping) = &mut self.0 else {
            return try_scan(overlay, Space::Rows, from, to, |at, value| {
                let (path, row) = decode_row(at, value)?;
                visit(path, row)
            });
        };
        let common = &from[..from.iter().zip(to).take_while(|(one, other)| one == other).count()];
        overlay.written_keys(Space::Rows, common).for_each(|at| skipping.gaps().split(at));
        let result = skipping.scan(overlay, from, to, &mut visit);
        overlay.written_keys(Space::Rows, common).for_each(|at| skipping.gaps().split(at));
        result
    }
}

impl Skipping {
    fn gaps(&mut self) -> &mut Gaps {
        &mut self.known.gaps[self.sieve.omit as usize][usize::from(self.sieve.is_serial)]
    }

    fn scan(
        &mut self,
        overlay: &Overlay,
        from: &[u8],
        to: &[u8],
        visit: &mut impl FnMut(Path, Row) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        // The scan has found only garbage since `start`, and `count` rows of it were outside the known ranges.
        let (mut next, mut start, mut count) = (from.to_vec(), from.to_vec(), 0_usize);
        while next.as_slice() < to {
            if let Some(end) = self.gaps().end_around(&next) {
                next = end.to_vec();
                continue;
            }
            let until = self.gaps().start_after(&next).map_or(to, |gap| gap.min(to)).to_vec();
            let (mut rows, mut bytes, mut rest) = (Vec::new(), 0, None);
            try_scan(overlay, Space::Rows, &next, &until, |at, value| {
                rows.push((at.to_vec(), value.len(), decode_row(at, value)?));
                bytes += at.len() + value.len();
                rest = (rows.len() >= self.thresholds.step_rows || bytes >= STEP_BYTES).then(|| behind(at));
                Ok(rest.is_none())
            })?;
            next = rest.unwrap_or(until);
            for (at, size, (path, row)) in rows {
                if self.passed_bytes < PASSED_BYTES_MAX {
                    self.sieve.prepare(overlay, &self.prefix, &path, &row)?;
                    if self.sieve.is_garbage(&path, &row) {
                        self.passed_bytes += at.len() + size;
                        count += self.thresholds.row_weight;
                        continue;
                    }
                }
                self.gaps().add(std::mem::replace(&mut start, behind(&at)), at, std::mem::take(&mut count));
                if !visit(path, row)? {
                    return Ok(());
                }
            }
        }
        if start.as_slice() < to {
            self.gaps().add(start, to.to_vec(), count);
        }
        Ok(())
    }
}

impl Replica {
    /// Returns true if [`Replica::read_live`] may leave out rows of the key.
    #[inline]
    pub(crate) fn is_cluttered(&self, key: &Key) -> bool {
        let keys = &self.clutter.by_prefix;
        !keys.is_empty() && keys.contains_key(&key_prefix(self.partition_of(key), key)[..])
    }

    fn sieve(&self, omit: Omit, horizon_ms: u64) -> Sieve {
        let is_serial = self.incarnation == Incarnation::SERIAL;
        Sieve { omit, is_serial, horizon_ms, op_id_window_ms: self.op_id_window_ms, cutoffs: BTreeMap::new() }
    }

    /// Returns true if enough of `rows`, which are sorted by path, are garbage to call their key cluttered.
    pub(super) fn shows_clutter<'a>(
        &self,
        rows: impl ExactSizeIterator<Item = (&'a Path, &'a Row)>,
        wall_ms: u64,
    ) -> bool {
        if rows.len() < self.thresholds.cluttered_rows {
            return false;
        }
        let (mut sieve, mut count) = (self.sieve(Omit::Expired, wall_ms.saturating_sub(self.thresholds.grace_ms)), 0);
        for (path, row) in rows {
            if let Some(cutoff_ms) = passed(row, sieve.horizon_ms) {
                sieve.cutoffs.extend(path.generation().map(|generation| (generation, Some(cutoff_ms))));
            }
            count += usize::from(sieve.is_garbage(path, row));
        }
        count >= self.thresholds.cluttered_rows
    }

    /// Runs a read whose scans skip garbage if the key with this row-key prefix is cluttered. Without `wall_ms`, the time of
    /// the key's last read applies. The known ranges outlast a failure of `read`, because a rehearsal fails at every cache miss.
    pub(super) fn with_skips<T>(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        (omit, wall_ms): (Omit, Option<u64>),
        read: impl FnOnce(&mut Self, &mut Skips) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut skips = self.take_skips(overlay, prefix, omit, wall_ms);
        let result = read(self, &mut skips);
        if let Some(skipping) = skips.0 {
            let Skipping { prefix, known, .. } = *skipping;
            self.clutter.keep(prefix, known);
        }
        result
    }

    fn take_skips(&mut self, overlay: &Overlay, prefix: &[u8], omit: Omit, wall_ms: Option<u64>) -> Skips {
        let is_discarding = || overlay.deleted_ranges(Space::Rows).next().is_some();
        let Some((prefix, mut known)) = self.clutter.take(prefix).filter(|_| !is_discarding()) else {
            return Skips::default();
        };
        // The clock has been set back.
        if wall_ms.is_some_and(|wall_ms| wall_ms < known.horizon_ms) {
            known = KeyGarbage::default();
        }
        if omit == Omit::Expired {
            let expiries = component_start(&prefix, Component::Deadline as u8);
            overlay.written_keys(Space::Rows, &expiries).for_each(|at| known.follow_expiry(overlay, at));
        }
        known.horizon_ms = known.horizon_ms.max(wall_ms.unwrap_or(0).saturating_sub(self.thresholds.grace_ms));
        let sieve = self.sieve(omit, known.horizon_ms);
        Skips(Some(Box::new(Skipping { prefix, known, sieve, thresholds: self.thresholds, passed_bytes: 0 })))
    }
}
