//! Increment deduplication on the replica.
//!
//! A retried increment can be stored twice: the first attempt inside a tally (one incarnation's running total), and the
//! retry in its own row under the operation ID. A replica that knows both writes a mutation that links them, so that
//! the increment counts once. The link goes into the tally's TTL generation, because the two attempts may have seen
//! different values and landed in different generations. A later retry in another generation also supersedes the tally's
//! copy, because its client may have given only the retry's generation a TTL.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::keys::upper_bound;
use super::log::log_entry;
use super::{LogEntry, Overlay, Replica, decode_row, get_row, try_scan};
use crate::data::clock::{Hlc, Now};
use crate::data::decimal::Decimal;
use crate::data::id::{Dot, Incarnation, OpId, Partition};
use crate::data::mutation::{Effect, Mutation};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, Path, field_prefix, key_prefix, parse_row_key, row_key};
use crate::data::provenance::SUPERSEDED;
use crate::data::row::{Generation, Holds, Put, Retried, Row, Tally, tally_holds, tally_value};
use crate::node::injected_bugs::InjectedBug;
use crate::storage::{Space, StoreError};
use crate::wire::increments::Increments;
use crate::wire::message::Scope;

/// An increment older than this many milliseconds is treated as a possible retry, because the in-memory cache of recent
/// operation IDs may have evicted its earlier attempt.
const RECENT_ATTEMPT_MS: u64 = 5_000;

/// A retried increment that has a row of its own and may also be contained in a tally (one node's sum of its own
/// increments).
struct Duplicate {
    /// The path of the row that stores the increment under its operation ID.
    path: Path,
    /// The dot that added the same increment to a tally (one node's sum of its own increments).
    tally: Dot,
    /// The TTL generation (the part of a key's history that shares one expiry) of the per-node counter total that also
    /// contains the increment.
    life: Generation,
}

impl Replica {
    /// Returns true if `entry` adds an increment to a tally (one node's sum of its own increments), and another attempt
    /// of that increment may be stored here. Call it before the entry is logged.
    pub(super) fn may_be_retry(&self, now: Now, partition: Partition, entry: &LogEntry) -> bool {
        let retries = self.partitions[partition.0 as usize].as_ref().is_some_and(|state| state.retries);
        entry.tally && retries && entry.op_id.is_some_and(|op_id| self.may_have_applied(now, op_id))
    }

    /// Returns false if no mutation has arrived here with this operation ID.
    pub(super) fn may_have_applied(&self, now: Now, op_id: OpId) -> bool {
        op_id.wall_ms().saturating_add(RECENT_ATTEMPT_MS) < now.wall_ms || self.knows_recent(op_id)
    }

    /// Returns the increments that may count twice after `dot` wrote the row at `path`: once in a tally (one node's sum
    /// of its own increments), and once in the row that a retry stored under the operation ID. If `again` is true, the
    /// retry's row is sought in every TTL generation (entries that share one expiry), not only in the tally's.
    fn duplicates_of_write(
        &self,
        overlay: &Overlay,
        partition: Partition,
        entry: &LogEntry,
        path: &Path,
        dot: Dot,
        again: bool,
    ) -> Result<Vec<Duplicate>, StoreError> {
        if path.op_id().is_some() {
            return Ok(self.duplicate_of_retry(overlay, partition, &entry.key, path)?.into_iter().collect());
        }
        let retries = self.partitions[partition.0 as usize].as_ref().is_some_and(|state| state.retries);
        let counts = entry.tally && matches!(path.component, Component::Counter | Component::FieldCounter);
        let (Some(op_id), Some(generation)) = (entry.op_id.filter(|_| counts && retries), path.generation()) else {
            return Ok(Vec::new());
        };
        let field = path.field();
        let generations = match again {
            true => retry_generations(overlay, &key_prefix(partition, &entry.key), field.as_deref())?,
            false => vec![generation],
        };
        let at = |other| Path::retry(field.as_deref(), other, op_id);
        Ok(generations.into_iter().map(|other| Duplicate { path: at(other), tally: dot, life: generation }).collect())
    }

    /// If the row at `path` stores a retried increment that is known to be in a tally (one node's sum of its own
    /// increments) too, returns that duplicate.
    fn duplicate_of_retry(
        &self,
        overlay: &Overlay,
        partition: Partition,
        key: &Key,
        path: &Path,
    ) -> Result<Option<Duplicate>, StoreError> {
        let (Some(op_id), Some(own)) = (path.op_id(), path.generation()) else { return Ok(None) };
        let Some(known) = self.known_op(overlay, partition, op_id)?.filter(|known| known.tally) else {
            let announced = self.announced(partition, op_id).filter(|it| it.key == *key);
            return Ok(announced.map(|it| Duplicate {
                path: path.clone(),
                tally: it.dot,
                life: it.path.generation().unwrap_or(own),
            }));
        };
        let tally = known.dot;
        let paths = log_entry(overlay, partition, tally)?.into_iter().flat_map(|entry| entry.paths);
        let mut counted = paths.filter(|path| matches!(path.component, Component::Counter | Component::FieldCounter));
        let generation = match counted.next().and_then(|path| path.generation()) {
            Some(generation) => generation,
            // The entry was trimmed from the log, so find the generation from the tally rows.
            None => {
                let (prefix, field) = (key_prefix(partition, key), path.field());
                match tallies(overlay, &prefix, field.as_deref())?.generation_of(field.as_deref(), tally) {
                    Some(generation) => generation,
                    None => generation_of_link(overlay, &prefix, field.as_deref(), op_id, tally)?.unwrap_or(own),
                }
            }
        };
        Ok(Some(Duplicate { path: path.clone(), tally, life: generation }))
    }

    /// Links the row of each retried increment to the tally (one node's sum of its own increments) that also contains
    /// it, so that the increment counts once. The link is an ordinary replicated mutation, so replicas that cannot
    /// detect the duplicate learn of it; several replicas may write the same link.
    ///
    /// If the retry was removed, or supersedes the tally's copy, a tally with nothing but such copies is reset. Otherwise a
    /// deleted or expired counter would reappear with the value 0.
    fn link_duplicates(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        key: &Key,
        duplicates: Vec<Duplicate>,
    ) -> Result<(), StoreError> {
        for Duplicate { path, tally, life: generation } in duplicates {
            let prefix = key_prefix(self.partition_of(key), key);
            let Some(Row::Retried(retried)) = get_row(overlay, &row_key(&prefix, &path))? else { continue };
            let Some(op_id) = path.op_id() else { continue };
            let field = path.field();
            let counted = Path::tally(field.as_deref(), generation, tally.incarnation);
            let held = match get_row(overlay, &row_key(&prefix, &counted))? {
                Some(Row::Counter { tally: held, floor }) => {
                    held.filter(|_| tally_holds(&held, &floor, tally.counter) == Holds::Live)
                }
                _ => None,
            };
            let at = Path::retry(field.as_deref(), generation, op_id);
            let link = match get_row(overlay, &row_key(&prefix, &at))? {
                // If the tally is in another generation, a link is needed there only while the increment is live in it.
                _ if at != path && held.is_none() => continue,
                Some(Row::Retried(link)) => Some(link),
                _ => None,
            };
            let has_link = |dot| link.as_ref().is_some_and(|link| link.tallies.contains(&dot));
            let supersedes = match held {
                Some(held) if at != path => self.is_later_attempt(overlay, key, &retried, (held, tally))?,
                _ => false,
            };
            let is_void = retried.removed || supersedes || at == path && retried.is_void();
            let (amount, mut reset) = (retried.amount, None);
            if let Some(held) = held.filter(|_| is_void)
                && (held.holds_only(tally.counter) || self.has_only_void(overlay, key, &counted, (&at, amount))?)
            {
                reset = Some(Put::Floor { upto: held.dot.counter, total: held.total });
            }
            let mut effects = Vec::new();
            let mut put = |path: &Path, put: Put| {
                effects.push(Effect { path: path.clone(), removes: Vec::new(), put: Some(put) });
            };
            // The mark comes first, so that no replica takes the link or the reset for the increment's only state.
            if supersedes && !has_link(SUPERSEDED) {
                put(&at, Put::RetriedTallied { amount, tally: SUPERSEDED });
            }
            // The reset of a removed increment removes the whole tally, so another generation needs no link.
            let needs_link = reset.is_none() || supersedes || at == path;
            if let Some(reset) = reset {
                put(&counted, reset);
            } else if held.is_some() && retried.removed && !link.as_ref().is_some_and(|link| link.removed) {
                put(&at, Put::RetriedRemoved { amount });
            }
            if needs_link && !has_link(tally) {
                put(&at, Put::RetriedTallied { amount, tally });
            }
            if effects.is_empty() {
                continue;
            }
            self.build_and_apply(overlay, now, key, None, false, Hlc(0), |mint| {
                effects.into_iter().map(|effect| Mutation { dot: mint.dot(), effects: vec![effect] }).collect()
            })?;
        }
        Ok(())
    }

    /// Returns true if `retried` holds a live attempt that followed the one with the dot `tally` in the total `held`. A client's
    /// own operation ID can also reach a tally in its last attempt.
    fn is_later_attempt(
        &self,
        overlay: &Overlay,
        key: &Key,
        retried: &Retried,
        (held, tally): (Tally, Dot),
    ) -> Result<bool, StoreError> {
        if retried.removed {
            return Ok(false);
        }
        let logged_ms = log_entry(overlay, self.partition_of(key), tally)?.map(|entry| entry.made.wall_ms());
        let last_ms = held.provenance().map(|last| last.written_ms);
        let counted_ms = logged_ms.into_iter().chain(last_ms).min();
        Ok(counted_ms.is_some() && retried.attempted_ms() >= counted_ms)
    }

    /// Returns true if nothing remains of the tally at `counted` without its removed or superseded copies. One of those has its link
    /// at `at`. For example, a `DEL` has reset the tally's older increments, and removed the retry of its last one.
    fn has_only_void(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        counted: &Path,
        (at, amount): (&Path, Decimal),
    ) -> Result<bool, StoreError> {
        let scope = counted.field().map_or(Scope::Text, |field| Scope::Fields(vec![field]));
        let rows = Object::new(self.read(overlay, key, &scope)?).rows;
        let Some(total @ Row::Counter { tally, floor }) = rows.get(counted) else { return Ok(false) };
        let is_inside = |dot: Dot| tally.is_some_and(|it| it.dot.incarnation == dot.incarnation) && total.holds(dot);
        let links = rows.iter().filter(|(path, _)| *path != at && path.generation() == counted.generation());
        let removed = links.filter_map(|(_, row)| match row {
            Row::Retried(link) if link.is_void() && link.linked().any(is_inside) => Some(link.amount),
            _ => None,
        });
        Ok(removed.fold(amount, Decimal::saturating_add) == tally_value(tally, floor))
    }

    /// Makes each retried increment in a just-applied log entry count only once. `again` is true if another attempt of
    /// the increment may be stored here ([`Replica::may_be_retry`]).
    pub(super) fn deduplicate_entry(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        dot: Dot,
        entry: &LogEntry,
        again: bool,
    ) -> Result<(), StoreError> {
        let mut duplicates = Vec::new();
        for path in &entry.paths {
            duplicates.extend(self.duplicates_of_write(overlay, partition, entry, path, dot, again)?);
        }
        self.link_duplicates(overlay, now, &entry.key, duplicates)?;
        entry.paths.iter().try_for_each(|path| self.link_announced(overlay, now, partition, &entry.key, path))
    }

    /// Records the increments that a peer has sent along with a total.
    pub(crate) fn accept_increments(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        increments: &Increments,
    ) -> Result<(), StoreError> {
        let tallies = self.announced.entry(partition).or_default().extend(increments);
        tallies.iter().try_for_each(|(key, path)| self.link_announced(overlay, now, partition, key, path))
    }

    /// If the row at `path` is a tally that has come to contain announced increments, links the rows of their retries to it.
    #[inline]
    fn link_announced(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        key: &Key,
        path: &Path,
    ) -> Result<(), StoreError> {
        if !matches!(path.component, Component::Counter | Component::FieldCounter)
            || self.planted == InjectedBug::OperationsForgotten
        {
            return Ok(());
        }
        let Some(announced) = self.announced.get_mut(&partition) else { return Ok(()) };
        let awaited = announced.awaited_at(key, path);
        let Some(life) = path.generation().filter(|_| !awaited.is_empty()) else { return Ok(()) };
        let (prefix, field) = (key_prefix(partition, key), path.field());
        let Some(Row::Counter { tally, floor }) = get_row(overlay, &row_key(&prefix, path))? else { return Ok(()) };
        let upto = tally.map_or(0, |tally| tally.dot.counter).max(floor.map_or(0, |floor| floor.upto));
        let (generations, mut duplicates) = (retry_generations(overlay, &prefix, field.as_deref())?, Vec::new());
        for (dot, op_id) in awaited.into_iter().filter(|(dot, _)| dot.counter <= upto) {
            announced.mark_arrived(op_id, dot);
            let retries = generations.iter().map(|other| Path::retry(field.as_deref(), *other, op_id));
            duplicates.extend(retries.map(|path| Duplicate { path, tally: dot, life }));
        }
        self.link_duplicates(overlay, now, key, duplicates)
    }

    /// If the row at `path`, which arrived without a log entry, holds a retried increment, makes it count only once.
    pub(super) fn deduplicate_row(
        &mut self,
        overlay: &mut Overlay,
        now: Now,
        partition: Partition,
        key: &Key,
        path: &Path,
    ) -> Result<(), StoreError> {
        match self.duplicate_of_retry(overlay, partition, key, path)? {
            Some(claim) => self.link_duplicates(overlay, now, key, vec![claim]),
            None => self.link_announced(overlay, now, partition, key, path),
        }
    }
}

/// Returns the TTL generations (parts of a key's history that each share one expiry) in which a counter has rows of
/// retried increments. `field` is the counter's hash field, or `None` for a string. Costs one seek per generation,
/// however many rows each has.
fn retry_generations(overlay: &Overlay, prefix: &[u8], field: Option<&[u8]>) -> Result<Vec<Generation>, StoreError> {
    let (mut generations, mut next) = (Vec::new(), Some(Generation(0)));
    while let Some(from) = next {
        let from = row_key(prefix, &Path::retry(field, from, OpId([0; 16])));
        let mut generation = None;
        overlay.scan(
            Space::Rows,
            &from,
            &end_of(prefix, [Component::Retry, Component::FieldRetry], field),
            &mut |at, _| {
                generation = parse_row_key(at).and_then(|(.., path)| path.generation());
                false
            },
        )?;
        generations.extend(generation);
        next = generation.and_then(|generation| generation.0.checked_add(1)).map(Generation);
    }
    Ok(generations)
}

/// Returns the TTL generation in which the increment `op_id` is already linked to `tally`.
fn generation_of_link(
    overlay: &Overlay,
    prefix: &[u8],
    field: Option<&[u8]>,
    op_id: OpId,
    tally: Dot,
) -> Result<Option<Generation>, StoreError> {
    for generation in retry_generations(overlay, prefix, field)? {
        let row = get_row(overlay, &row_key(prefix, &Path::retry(field, generation, op_id)))?;
        if matches!(row, Some(Row::Retried(link)) if link.tallies.contains(&tally)) {
            return Ok(Some(generation));
        }
    }
    Ok(None)
}

/// Returns all of a counter's tally rows (each is one node's sum of its own increments), expired or not. `field` is the
/// counter's hash field, or `None` for a string.
fn tallies(overlay: &Overlay, prefix: &[u8], field: Option<&[u8]>) -> Result<Object, StoreError> {
    let from = row_key(prefix, &Path::tally(field, Generation(0), Incarnation(0)));
    let mut rows = BTreeMap::new();
    let end = end_of(prefix, [Component::Counter, Component::FieldCounter], field);
    try_scan(overlay, Space::Rows, &from, &end, |at, value| {
        rows.extend([decode_row(at, value)?]);
        Ok(true)
    })?;
    Ok(Object { rows })
}

/// Returns the exclusive end key of one kind of counter row: component `plain` for a string's counter, or `in_field`
/// for the counter of `field`.
fn end_of(prefix: &[u8], [plain, in_field]: [Component; 2], field: Option<&[u8]>) -> Vec<u8> {
    let path = match field {
        None => Path::new(plain, Bytes::new()),
        Some(field) => Path::new(in_field, field_prefix(field)),
    };
    upper_bound(&row_key(prefix, &path))
}
