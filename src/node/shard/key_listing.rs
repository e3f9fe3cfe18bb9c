//! Lists the live keys that this replica stores, and reads as little of their values as it can.
//!
//! A key's expiry is stored with its value, so a scan must read a key once. The lister remembers the result for a large
//! key, and later scans seek past that key's rows until they change or a part of them expires.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use crate::data::clock::AsOf;
use crate::data::object::Object;
use crate::data::op::{FULL_PAGE_KEYS, Key, ScanMode, ScanPage, ScanRequest};
use crate::data::path::{Component, Path, parse_row_key, row_prefix, split_row_key};
use crate::data::row::Row;
use crate::data::types::Type;
use crate::node::coordinator::plan;
use crate::node::replica::{Overlay, corrupt, decode, try_scan, upper_bound};
use crate::node::replies::REPLIES;
use crate::storage::{Extent, Space, StoreError};
use crate::wire::flush::FlushRecord;
use crate::wire::message::PAGE_BYTES;

/// A page ends after this many rows or bytes have been examined, even if it contains no live key yet.
const SCAN_ROWS_MAX: usize = 20_000;
const SCAN_BYTES_MAX: usize = 8 << 20;
/// The most rows that are loaded ahead of a page.
const PREFETCH_ROWS_MAX: usize = 1_024;
/// Number of rows of one key after which the scan tries to determine the key's type and skip its remaining rows.
const LARGE_ROWS: usize = 256;
/// The same number for set members and hash fields, each of which is live or not regardless of the rows after it.
const LARGE_ENTRIES: usize = 16;
/// A key is remembered if listing it has read this many bytes.
const LARGE_BYTES: usize = 4 << 10;
/// The estimated memory of a remembered key, besides two copies of its name.
const ENTRY_BYTES: usize = 160;

/// The result of examining one key.
#[derive(Clone)]
struct Listed {
    hash: u64,
    key: Key,
    /// `None` if the key has no live value.
    kind: Option<Type>,
    /// The Unix milliseconds in which no examined row expires.
    valid_ms: std::ops::Range<u64>,
}

/// One shard's source of scan pages.
pub(super) struct KeyLister {
    /// The large keys, by the prefix of their rows.
    large: BTreeMap<Vec<u8>, Listed>,
    /// The memory that `large` may still use. Nothing is evicted, because scans visit all keys in turn.
    free_bytes: usize,
}

/// A page that is being filled.
struct Page<'a> {
    scan: &'a ScanRequest,
    flushes: &'a [&'a FlushRecord],
    page: ScanPage,
    last_hash: Option<u64>,
    rows: usize,
    read_bytes: usize,
    key_bytes: usize,
    /// The large keys that were examined, with the prefixes of their rows.
    large: Vec<(Vec<u8>, Listed)>,
}

impl KeyLister {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { large: BTreeMap::new(), free_bytes: bytes_max as usize }
    }

    /// Lists one page of the live keys in the namespaces that `scan` selects, in key-hash order. The entries that
    /// `flushes` will remove do not count.
    pub(super) fn page(
        &mut self,
        overlay: &Overlay,
        scan: &ScanRequest,
        as_of: AsOf,
        flushes: &[&FlushRecord],
    ) -> Result<ScanPage, StoreError> {
        let page = self.read_page(overlay, scan, as_of, flushes)?;
        for (prefix, listed) in page.large {
            if is_settled(overlay, (as_of, flushes), &prefix) {
                self.forget(&prefix);
                if let Some(free_bytes) = self.free_bytes.checked_sub(entry_bytes(&prefix)) {
                    self.free_bytes = free_bytes;
                    self.large.insert(prefix, listed);
                }
            }
        }
        Ok(page.page)
    }

    /// Reads what [`KeyLister::page`] reads. A page has at least one row per key, so the first load covers that many.
    pub(super) fn rehearse(&self, overlay: &Overlay, scan: &ScanRequest, as_of: AsOf) -> Result<(), StoreError> {
        overlay.expect([self.extent(scan)])?;
        self.read_page(overlay, scan, as_of, &[]).map(drop)
    }

    fn read_page<'a>(
        &self,
        overlay: &Overlay,
        scan: &'a ScanRequest,
        as_of: AsOf,
        flushes: &'a [&'a FlushRecord],
    ) -> Result<Page<'a>, StoreError> {
        let (start, page) = (scan.partition.0.to_be_bytes(), ScanPage { keys: Vec::new(), next: None });
        let mut page =
            Page { scan, flushes, page, last_hash: None, rows: 0, read_bytes: 0, key_bytes: 0, large: Vec::new() };
        let mut from = match scan.after {
            None => start.to_vec(),
            Some(u64::MAX) => return Ok(page),
            Some(after) => [&start[..], &(after + 1).to_be_bytes()[..]].concat(),
        };
        let end = upper_bound(&start);
        for (prefix, listed) in self.large.range::<[u8], _>((Included(&from[..]), Excluded(&end[..]))) {
            page.read(overlay, std::mem::replace(&mut from, prefix.clone()), prefix, as_of)?;
            if page.ends_before(listed.hash) {
                break;
            }
            if is_settled(overlay, (as_of, flushes), prefix) && listed.valid_ms.contains(&as_of.wall_ms) {
                page.rows += 1;
                page.push(listed.clone());
                from = upper_bound(prefix);
            }
        }
        page.read(overlay, from, &end, as_of)?;
        Ok(page)
    }

    /// Returns the first rows that a page reads, up to the first key that it may skip.
    fn extent(&self, scan: &ScanRequest) -> Extent {
        let start = scan.partition.0.to_be_bytes();
        let from = [&start[..], &scan.after.map_or(0, |after| after.saturating_add(1)).to_be_bytes()].concat();
        let skipped = self.large.range(from.clone()..).next().filter(|(prefix, _)| prefix.starts_with(&start));
        let to = skipped.map_or_else(|| upper_bound(&start), |(prefix, _)| prefix.clone());
        Extent::range(Space::Rows, from, to, PREFETCH_ROWS_MAX.min(scan.page_keys() as usize + 1))
    }

    /// Forgets the keys that a batch has changed. Call it once per batch, just before the commit.
    pub(super) fn finish(&mut self, overlay: &Overlay) {
        if self.large.is_empty() {
            return;
        }
        if overlay.deleted_ranges(Space::Rows).next().is_some() {
            self.clear();
        }
        overlay.written(Space::Rows).filter_map(|(at, _)| row_prefix(at)).for_each(|prefix| self.forget(prefix));
    }

    /// Forgets all keys, because whole partitions have changed.
    pub(super) fn clear(&mut self) {
        self.free_bytes += std::mem::take(&mut self.large).keys().map(|prefix| entry_bytes(prefix)).sum::<usize>();
    }

    fn forget(&mut self, prefix: &[u8]) {
        if self.large.remove(prefix).is_some() {
            self.free_bytes += entry_bytes(prefix);
        }
    }
}

/// Returns true if the key with this row `prefix` looks to this scan as it will to later ones.
fn is_settled(overlay: &Overlay, (as_of, flushes): (AsOf, &[&FlushRecord]), prefix: &[u8]) -> bool {
    flushes.is_empty() && !as_of.is_behind() && !overlay.touches(Space::Rows, prefix)
}

fn entry_bytes(prefix: &[u8]) -> usize {
    ENTRY_BYTES + 2 * prefix.len()
}

impl Page<'_> {
    /// Ends the page if it is full, unless the next key has the same `hash` as the last. Returns true if it has ended.
    fn ends_before(&mut self, hash: u64) -> bool {
        let keys = self.scan.page_keys();
        let divisor = if self.scan.mode != ScanMode::Full { FULL_PAGE_KEYS.div_ceil(keys) as usize } else { 1 };
        let is_full = self.page.keys.len() >= keys as usize
            || self.rows * divisor >= SCAN_ROWS_MAX
            || self.read_bytes * divisor > SCAN_BYTES_MAX
            || self.key_bytes * divisor > PAGE_BYTES;
        self.page.next = self.page.next.or(self.last_hash.filter(|last| is_full && *last != hash));
        self.page.next.is_some()
    }

    fn push(&mut self, Listed { hash, key, kind, .. }: Listed) {
        self.last_hash = Some(hash);
        self.key_bytes += key.bytes.len();
        let is_listed = key.namespace != REPLIES && self.scan.selects(&key);
        self.page.keys.extend(kind.filter(|_| is_listed).map(|kind| (key, kind)));
    }

    fn end_key(&mut self, prefix: &[u8], scanned: ScannedKey) {
        let (is_large, listed) = (scanned.bytes >= LARGE_BYTES, scanned.end());
        if is_large {
            self.large.push((prefix.to_vec(), listed.clone()));
        }
        self.push(listed);
    }

    /// Examines the keys whose rows are in `from..to`, until the page ends.
    fn read(&mut self, overlay: &Overlay, from: Vec<u8>, to: &[u8], as_of: AsOf) -> Result<(), StoreError> {
        let (mut current, mut current_prefix) = (None, Vec::new());
        let mut next = self.page.next.is_none().then_some(from);
        while let Some(from) = next.take() {
            try_scan(overlay, Space::Rows, &from, to, |at, value| {
                let (prefix, component, member) = split_row_key(at).ok_or_else(|| corrupt("a row key"))?;
                if let Some(before) = current.take_if(|_| current_prefix != prefix) {
                    self.end_key(&current_prefix, before);
                }
                let scanned = match &mut current {
                    Some(scanned) => scanned,
                    none => {
                        let (_, hash, key, _) = parse_row_key(at).ok_or_else(|| corrupt("a row key"))?;
                        if self.ends_before(hash) {
                            return Ok(false);
                        }
                        prefix.clone_into(&mut current_prefix);
                        let listed = Listed { hash, key, kind: None, valid_ms: as_of.wall_ms..u64::MAX };
                        none.insert(ScannedKey { listed, rows: Vec::new(), looked: 0, bytes: 0 })
                    }
                };
                self.rows += 1;
                self.read_bytes += value.len();
                scanned.bytes += value.len();
                let mut row: Row = decode(value, "a row")?;
                if as_of.is_behind() {
                    row.end_by(as_of);
                }
                let mut flushes = self.flushes.iter().filter(|flush| flush.selects(&scanned.listed.key));
                let resume = match flushes.try_fold(row, |row, flush| flush.cutoff.spared(row)) {
                    Some(row) => scanned.add(Path::new(component, member.to_vec()), row),
                    None => scanned.skip_flushed(),
                };
                next = match resume {
                    Resume::NextKey => Some(upper_bound(prefix)),
                    Resume::Members => Some([prefix, &[Component::Member as u8]].concat()),
                    Resume::NextRow => None,
                };
                Ok(next.is_none())
            })?;
        }
        if let Some(last) = current {
            self.end_key(&current_prefix, last);
        }
        Ok(())
    }
}

/// The key that a scan is examining, with the rows needed to determine its type.
struct ScannedKey {
    /// The result according to the rows already examined and discarded.
    listed: Listed,
    rows: Vec<(Path, Row)>,
    looked: usize,
    bytes: usize,
}

/// Where a local scan continues after a row.
enum Resume {
    /// At the next row.
    NextRow,
    /// Skip ahead to the key's set members. The rows in between cannot change the key's type, but a live member would
    /// make it a set.
    Members,
    /// At the next key.
    NextKey,
}

impl ScannedKey {
    /// Counts a row that a flush will remove. A write after the flush would have removed it, so a large key is skipped.
    fn skip_flushed(&mut self) -> Resume {
        self.looked += 1;
        if self.looked > SCAN_ROWS_MAX || self.bytes > SCAN_BYTES_MAX { Resume::NextKey } else { Resume::NextRow }
    }

    /// Adds one row of the key and decides which rows can be skipped.
    fn add(&mut self, path: Path, row: Row) -> Resume {
        let (component, valid_ms) = (path.component, &mut self.listed.valid_ms);
        let wall_ms = valid_ms.start;
        valid_ms.end = expiries(&row).filter(|at_ms| *at_ms > wall_ms).fold(valid_ms.end, u64::min);
        self.looked += 1;
        self.rows.push((path, row));
        let rows_min = match component {
            Component::Member | Component::Field if self.bytes >= LARGE_BYTES * self.looked => 1,
            Component::Member | Component::Field if self.looked <= LARGE_ENTRIES => LARGE_ENTRIES,
            _ => LARGE_ROWS,
        };
        if self.rows.len() < rows_min || !self.rows.len().is_power_of_two() {
            return Resume::NextRow;
        }
        let object = Object::new(std::mem::take(&mut self.rows));
        let kind = plan::kind(&object, wall_ms).or(self.listed.kind);
        let was_known = std::mem::replace(&mut self.listed.kind, kind).is_some();
        if matches!(kind, Some(Type::String | Type::Set)) {
            return Resume::NextKey;
        }
        if self.looked > SCAN_ROWS_MAX {
            let may_be_live =
                component <= Component::Deadline || object.will_end(wall_ms) || object.endless_generation().is_some();
            // At the row limit, assume that the key is live. Listing an expired key is better than omitting a live one
            // or blocking the shard.
            let last_type = || object.rows.iter().last().and_then(|(path, _)| Type::of_path(path));
            self.listed.kind = kind.or_else(|| may_be_live.then(|| last_type().unwrap_or(Type::String)));
            return Resume::NextKey;
        }
        // Keep the rows that carry expiry times: they decide whether later rows are live.
        let carry_expiry = [Component::Register, Component::Deadline];
        self.rows = object.rows.into_iter().filter(|(path, _)| carry_expiry.contains(&path.component)).collect();
        if kind.is_some() && !was_known && component < Component::Member { Resume::Members } else { Resume::NextRow }
    }

    fn end(self) -> Listed {
        let wall_ms = self.listed.valid_ms.start;
        let kind = match &self.rows[..] {
            [(_, Row::Register(text))]
                if text.payload.is_some() && text.deadline_ms.is_none_or(|at_ms| at_ms > wall_ms) =>
            {
                Some(Type::String)
            }
            _ => plan::kind(&Object::new(self.rows), wall_ms).or(self.listed.kind),
        };
        Listed { kind, ..self.listed }
    }
}

/// Returns the expiry times that a row holds, in Unix milliseconds.
fn expiries(row: &Row) -> impl Iterator<Item = u64> {
    let (registers, at_ms) = match row {
        Row::Register(register) => (std::slice::from_ref(register), None),
        Row::Field(registers) => (&registers[..], None),
        Row::Deadline(deadline) => (&[][..], deadline.at_ms),
        Row::Births(_) | Row::Sibling(_) | Row::Counter { .. } | Row::Retried(_) => (&[][..], None),
    };
    registers.iter().filter_map(|register| register.deadline_ms).chain(at_ms)
}
