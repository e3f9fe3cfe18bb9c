//! Reads a key's *rules*: the expiry rows and markers that decide the fate of its entries.
//!
//! Nearly every key has a few, which one scan reads. Of a key with many, most are garbage, so only those are looked up on
//! which the entries at hand depend.

use std::collections::BTreeSet;

use super::garbage::Thresholds;
use super::keys::component_start;
use super::{Overlay, Replica, decode_row, get_row, try_scan};
use crate::data::object::Object;
use crate::data::path::{Component, Path, lookup_key};
use crate::data::provenance::Written;
use crate::data::row::{Generation, Row};
use crate::storage::{Space, StoreError};

/// A rulebook tries a scan only after this many lookups.
const LOOKUPS_MIN: usize = 64;
/// One lookup costs about as much as this many steps of a scan.
const STEPS_PER_LOOKUP: usize = 4;

/// Reads the rules of the key with this row-key prefix, unless they are more than `most`.
fn few_rules(overlay: &Overlay, prefix: &[u8], most: usize) -> Result<Option<Object>, StoreError> {
    let ([from, to], mut rules) =
        ([0, 1].map(|next| component_start(prefix, Component::Deadline as u8 + next)), Object::default());
    try_scan(overlay, Space::Rows, &from, &to, |at, value| {
        rules.rows.extend([decode_row(at, value)?]);
        Ok(rules.rows.len() <= most)
    })?;
    Ok((rules.rows.len() <= most).then_some(rules))
}

/// Reads all rules of the key with this row-key prefix.
pub(super) fn stored_rules(overlay: &Overlay, prefix: &[u8]) -> Result<Object, StoreError> {
    few_rules(overlay, prefix, usize::MAX).map(Option::unwrap_or_default)
}

/// The rules of one key, or at least those of the rows and generations that have been *covered*.
#[derive(Default)]
pub(super) struct Rulebook {
    pub known: Object,
    /// The rules that have been looked up, or `None` if `known` is complete.
    asked: Option<BTreeSet<Path>>,
    /// All rules, once the lookups have cost as much as a scan.
    scanned: Option<Object>,
}

impl Rulebook {
    pub fn whole(known: Object) -> Self {
        Self { known, asked: None, scanned: None }
    }

    pub fn partial(known: Object) -> Self {
        Self { known, asked: Some(BTreeSet::new()), scanned: None }
    }

    pub fn load(overlay: &Overlay, prefix: &[u8], thresholds: Thresholds) -> Result<Self, StoreError> {
        Ok(few_rules(overlay, prefix, thresholds.whole_rules)?
            .map_or_else(|| Self::partial(Object::default()), Self::whole))
    }

    pub fn is_whole(&self) -> bool {
        self.asked.is_none()
    }

    /// Returns true if the rule at `path` exists and was not known before.
    fn fetch(&mut self, overlay: &Overlay, prefix: &[u8], path: Path) -> Result<bool, StoreError> {
        let Some(asked) = &mut self.asked else { return Ok(false) };
        if self.known.rows.contains_key(&path) || !asked.insert(path.clone()) {
            return Ok(false);
        }
        if self.scanned.is_none() && asked.len() >= LOOKUPS_MIN && asked.len().is_power_of_two() {
            self.scanned = few_rules(overlay, prefix, STEPS_PER_LOOKUP * asked.len())?;
        }
        let row = match &mut self.scanned {
            Some(all) => all.rows.remove(&path),
            None => get_row(overlay, &lookup_key(prefix, &path))?,
        };
        let exists = row.is_some();
        self.known.rows.extend(row.map(|row| (path, row)));
        Ok(exists)
    }

    pub fn cover_generations<'a>(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        generations: impl IntoIterator<Item = &'a Generation>,
    ) -> Result<(), StoreError> {
        if self.is_whole() {
            return Ok(());
        }
        generations.into_iter().try_for_each(|it| self.fetch(overlay, prefix, Path::deadline(*it)).map(drop))
    }

    /// Adds the markers of the entries in `rows`, and the expiry rows of the generations that they have been in.
    pub fn cover<'a>(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        rows: impl IntoIterator<Item = (&'a Path, &'a Row)>,
    ) -> Result<(), StoreError> {
        if self.is_whole() {
            return Ok(());
        }
        for (path, row) in rows {
            row.entries(path).try_for_each(|entry| self.cover_entry(overlay, prefix, entry))?;
        }
        Ok(())
    }

    pub fn cover_entry(&mut self, overlay: &Overlay, prefix: &[u8], entry: Written) -> Result<(), StoreError> {
        for marker in entry.markers() {
            self.fetch(overlay, prefix, marker)?;
        }
        // Each expiry row may show that the entry has survived into a further generation.
        loop {
            let last = self.known.lineage(entry).last().unwrap_or(entry.life);
            if !self.fetch(overlay, prefix, Path::deadline(last))? {
                return Ok(());
            }
        }
    }
}

/// A key's rules before and after the current batch.
#[derive(Default)]
pub(super) struct Rules {
    pub current: Rulebook,
    /// `None` if the batch has changed none of them.
    former: Option<Rulebook>,
}

impl Rules {
    pub fn committed(&self) -> &Object {
        &self.former.as_ref().unwrap_or(&self.current).known
    }

    /// Reads the remaining rules, so that covering a row no longer uses the store.
    pub fn complete(&mut self, overlay: &Overlay, prefix: &[u8]) -> Result<(), StoreError> {
        if let Some(former) = self.former.as_mut().filter(|former| !former.is_whole()) {
            *former = Rulebook::whole(stored_rules(&Overlay::new(overlay.store()), prefix)?);
        }
        if !self.current.is_whole() {
            self.current = Rulebook::whole(stored_rules(overlay, prefix)?);
        }
        Ok(())
    }

    /// Like [`Rulebook::cover`], for both states.
    pub fn cover<'a>(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        rows: impl IntoIterator<Item = (&'a Path, &'a Row)> + Copy,
    ) -> Result<(), StoreError> {
        if let Some(former) = &mut self.former {
            former.cover(&Overlay::new(overlay.store()), prefix, rows)?;
        }
        self.current.cover(overlay, prefix, rows)
    }
}

impl Replica {
    pub(super) fn rules(&self, overlay: &Overlay, prefix: &[u8]) -> Result<Rules, StoreError> {
        let has_changed = overlay.touches(Space::Rows, &lookup_key(prefix, &Path::new(Component::Deadline, "")));
        let former =
            has_changed.then(|| Rulebook::load(&Overlay::new(overlay.store()), prefix, self.thresholds)).transpose()?;
        let may_have = self.known_mask(overlay, prefix).is_none_or(|mask| mask.has_any(&[Component::Deadline]));
        Ok(Rules {
            current: if may_have { Rulebook::load(overlay, prefix, self.thresholds)? } else { Rulebook::default() },
            former,
        })
    }
}
