//! Collects markers, and the entries that they supersede.
//!
//! Once the watermark has passed an operation's last possible attempt, every owner has all of its entries and its final marker.
//! Likewise, no entry that a removal marker supersedes can appear once the watermark has passed that marker's time.
//! Each owner then drops the superseded entries, and the marker last. One scan of a key serves all its markers that are due.

use super::{Collected, STEP_MAX};
use crate::data::object::Object;
use crate::data::path::{Component, row_key};
use crate::data::row::Row;
use crate::node::gc_watermark::GcBounds;
use crate::node::replica::keys::{after_components, component_start};
use crate::node::replica::rules::stored_rules;
use crate::node::replica::{Overlay, decode_row, get_row, try_scan};
use crate::storage::{Space, StoreError};
use crate::wire::codec;

/// A scan of one key for superseded entries.
pub(super) struct MarkerScan {
    prefix: Vec<u8>,
    /// The markers that the end of the scan drops.
    due: Object,
    from: Vec<u8>,
}

impl MarkerScan {
    pub fn new(overlay: &Overlay, prefix: &[u8], cut: &GcBounds) -> Result<Self, StoreError> {
        let mut due = stored_rules(overlay, prefix)?;
        due.rows.retain(|path, row| path.is_marker() && matches!(row, Row::Deadline(it) if super::has_passed(it, cut)));
        Ok(Self { prefix: prefix.to_vec(), due, from: component_start(prefix, Component::Flag as u8) })
    }

    /// Examines the next rows. Returns the scan unless it has ended.
    pub fn step(
        mut self,
        overlay: &mut Overlay,
        cut: &GcBounds,
        collected: &mut Collected,
    ) -> Result<Option<Self>, StoreError> {
        let mut rows = Vec::new();
        try_scan(overlay, Space::Rows, &self.from, &after_components(&self.prefix), |at, value| {
            rows.push(decode_row(at, value)?);
            Ok(rows.len() <= STEP_MAX)
        })?;
        let next = rows.get(STEP_MAX).map(|(path, _)| row_key(&self.prefix, path));
        for (path, row) in rows.into_iter().take(STEP_MAX) {
            let dots: Vec<_> =
                row.entries(&path).filter(|entry| self.due.is_superseded(*entry)).map(|entry| entry.dot).collect();
            if !dots.iter().all(|dot| cut.target.contains(*dot)) {
                return Ok(None);
            }
            if !dots.is_empty() {
                collected.expired_rows += 1;
                match row.without(&dots) {
                    Some(rest) => overlay.put(Space::Rows, row_key(&self.prefix, &path), codec::encode(&rest)),
                    None => overlay.delete(Space::Rows, row_key(&self.prefix, &path)),
                }
            }
        }
        if let Some(next) = next {
            self.from = next;
            return Ok(Some(self));
        }
        for (path, marker) in self.due.rows {
            let at = row_key(&self.prefix, &path);
            if get_row(overlay, &at)? == Some(marker) {
                overlay.delete(Space::Rows, at);
                collected.deadlines += 1;
            }
        }
        Ok(None)
    }
}
