//! Finds the value that a write has put in the place of the entries that it removed.
//!
//! Most overwrites are one mutation. A sibling, or a string that replaces a collection, has another row than the entries
//! that it replaces, so its write adds and removes under separate dots. A replica that received only the removal would
//! lose the key, although no client has deleted it. The log therefore sends such a removal with its replacement.

use super::log_entry;
use crate::data::id::{Dot, Partition};
use crate::data::path::Component;
use crate::node::replica::{LogEntry, Overlay};
use crate::storage::StoreError;
use crate::wire::message::LogRow;

/// Returns the log entries of the values that the write of `removal` has added. Returns none for any other mutation.
pub(super) fn replacements(
    overlay: &Overlay,
    partition: Partition,
    removal: &LogRow,
) -> Result<Vec<(Dot, LogEntry)>, StoreError> {
    if removal.puts || removal.removes.is_empty() {
        return Ok(Vec::new());
    }
    // The dots of one write are consecutive.
    let earlier = nearest_value(overlay, partition, removal, (1..removal.dot.counter).rev())?;
    let later = nearest_value(overlay, partition, removal, removal.dot.counter + 1..)?;
    Ok(earlier.into_iter().chain(later).collect())
}

/// Follows `counters` to the first sibling or string, or to the end of the write of `removal`.
fn nearest_value(
    overlay: &Overlay,
    partition: Partition,
    removal: &LogRow,
    counters: impl Iterator<Item = u64>,
) -> Result<Option<(Dot, LogEntry)>, StoreError> {
    // A value that arrived by read repair has neither the operation ID nor the timestamp of its write.
    let may_belong = |entry: &LogEntry| {
        entry.key == removal.key && entry.op_id.zip(removal.op_id).is_none_or(|(one, other)| one == other)
    };
    for dot in counters.map(|counter| Dot { counter, ..removal.dot }) {
        let Some(entry) = log_entry(overlay, partition, dot)?.filter(may_belong) else { break };
        if entry.puts
            && entry.paths.iter().any(|path| matches!(path.component, Component::Sibling | Component::Register))
        {
            return Ok(Some((dot, entry)));
        }
        if entry.made != removal.made {
            break;
        }
    }
    Ok(None)
}
