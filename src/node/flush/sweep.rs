//! The scan that finds the keys of one flushed partition.
//!
//! A page lists one type per key, but concurrent writes can leave several. A second pass therefore removes all parts of the
//! keys that remain. A pass in which a removal has failed runs to its end, and is then repeated.

use super::removal::ALL_PARTS;
use crate::data::consistency::{Consistency, Level};
use crate::data::flush::KeyPart;
use crate::data::id::Partition;
use crate::data::op::{Key, RequestError, ScanMode, ScanPage, ScanRequest};
use crate::data::types::Type;
use crate::ring::view::View;
use crate::wire::flush::FlushRecord;

/// The first page is short, so that all partitions of a small database fit into one round.
const FIRST_PAGE_KEYS: u32 = 4;
const PAGE_KEYS_MAX: u32 = 256;
const GROWTH: u32 = 16;
/// The pause after a failed page doubles, up to about ten seconds.
const FIRST_PAUSE_US: u64 = 20_000;
const DOUBLINGS_MAX: u32 = 9;
/// The client learns of an overload after this many failed pages of one partition.
const OVERLOADS_MAX: u32 = 5;

pub(super) struct Sweep {
    stage: Stage,
    pass: Pass,
    /// The pass that must follow the current one.
    next_pass: Option<Pass>,
    after: Option<u64>,
    limit: u32,
    /// The number of failed pages.
    failures: u32,
    /// The error of a key that no retry can remove.
    pub skipped: Option<RequestError>,
}

#[derive(Clone, Copy, PartialEq)]
enum Pass {
    ListedType,
    AllParts,
}

enum Stage {
    /// The next page is due at this monotonic time.
    Due(u64),
    Listing,
    Removing {
        keys: Vec<(Key, Type)>,
        running: usize,
        has_failed: bool,
    },
    Finished,
}

impl Sweep {
    pub fn starting_at(at_us: u64) -> Self {
        let (stage, pass) = (Stage::Due(at_us), Pass::ListedType);
        Self { stage, pass, next_pass: None, after: None, limit: FIRST_PAGE_KEYS, failures: 0, skipped: None }
    }

    pub fn due_us(&self) -> Option<u64> {
        if let Stage::Due(at_us) = self.stage { Some(at_us) } else { None }
    }

    pub fn is_finished(&self) -> bool {
        matches!(self.stage, Stage::Finished)
    }

    pub fn is_paused(&self) -> bool {
        self.failures > 0 && self.due_us().is_some()
    }

    pub fn end_pause(&mut self) {
        if self.is_paused() {
            self.stage = Stage::Due(0);
        }
    }

    /// Returns the number of keys that the sweep holds or has asked for.
    pub fn listed(&self) -> usize {
        match &self.stage {
            Stage::Listing => self.limit as usize,
            Stage::Removing { keys, .. } => keys.len(),
            Stage::Due(_) | Stage::Finished => 0,
        }
    }

    /// Returns the request for the next page.
    pub fn list(&mut self, partition: Partition, record: &FlushRecord, view: &View, timeout_us: u64) -> ScanRequest {
        self.stage = Stage::Listing;
        let read = possible(record.consistency, view).read;
        ScanRequest {
            partition,
            after: self.after,
            limit: self.limit,
            timeout_us,
            majority: read != Level::Count(1),
            namespace: record.namespace,
            mode: ScanMode::Stored,
            owners_min: read.needed(view.layout.replicas),
        }
    }

    /// Returns the consistency of a removal. Only owners count, because a fallback node does not know a key's entries. At
    /// the read level `one`, the removal reads a quorum if it can, as the scan does.
    pub fn consistency(&self, partition: Partition, record: &FlushRecord, view: &View) -> Consistency {
        let asked = possible(record.consistency, view);
        let has_majority = view.owners(partition).filter(|owner| view.is_up(*owner)).count() * 2 > view.owner_count();
        let write = if asked.write == Level::Any { Level::Count(1) } else { asked.write };
        match asked.read {
            Level::Count(1) if has_majority && self.failures == 0 => Consistency { read: Level::Quorum, ..asked },
            Level::Count(1) => asked,
            // Only owners can answer anyway, and a sloppy quorum may include one that is catching up.
            _ if view.stand_ins(partition).next().is_none() => asked,
            _ => Consistency { write, owners_only: true, ..asked },
        }
    }

    /// Records a page. Returns an error of which the client should learn.
    pub fn take_page(&mut self, page: Result<ScanPage, RequestError>, now_us: u64) -> Option<RequestError> {
        match page {
            Ok(ScanPage { keys, next }) => {
                if self.pass == Pass::ListedType && !keys.is_empty() {
                    self.next_pass.get_or_insert(Pass::AllParts);
                }
                self.limit = if next.is_some() { PAGE_KEYS_MAX.min(self.limit * GROWTH) } else { self.limit };
                (self.after, self.stage) = (next, Stage::Removing { keys, running: 0, has_failed: false });
                self.end_page(now_us);
                None
            }
            Err(error) => {
                // Busy nodes may not finish a wide round in time. Long pages make the next round narrow.
                self.limit = PAGE_KEYS_MAX;
                let error = self.lasting(error);
                self.pause(now_us);
                error
            }
        }
    }

    /// Returns a listed key whose removal has not begun, and the parts to remove.
    pub fn next_key(&mut self) -> Option<(Key, &'static [KeyPart])> {
        let Stage::Removing { keys, running, .. } = &mut self.stage else { return None };
        let (key, kind) = keys.pop()?;
        *running += 1;
        let parts: &[KeyPart] = match (self.pass, kind) {
            (Pass::AllParts, _) => ALL_PARTS,
            (_, Type::Set) => &[KeyPart::Members],
            (_, Type::Hash | Type::SortedSet | Type::HyperLogLog | Type::List | Type::Stream) => &[KeyPart::Fields],
            (_, Type::String | Type::Siblings | Type::Flag) => &[KeyPart::Rest],
        };
        Some((key, parts))
    }

    /// Records the end of a key's removal. Returns an error of which the client should learn.
    pub fn take_removal(&mut self, result: Result<(), RequestError>, now_us: u64) -> Option<RequestError> {
        let Stage::Removing { keys, running, has_failed } = &mut self.stage else { return None };
        *running -= 1;
        let mut lasting = None;
        match result {
            Err(error) if error.retryable() => {
                keys.clear();
                (*has_failed, self.next_pass) = (true, Some(self.pass));
                lasting = self.lasting(error);
            }
            Err(error) if self.pass == Pass::AllParts => self.skipped = Some(error),
            Ok(()) | Err(_) => {}
        }
        self.end_page(now_us);
        lasting
    }

    /// Returns `error` if earlier attempts have failed too.
    fn lasting(&self, error: RequestError) -> Option<RequestError> {
        let retries = if matches!(error, RequestError::Overloaded(_)) { OVERLOADS_MAX } else { 1 };
        (self.failures >= retries).then_some(error)
    }

    fn pause(&mut self, now_us: u64) {
        self.stage = Stage::Due(now_us + (FIRST_PAUSE_US << self.failures.min(DOUBLINGS_MAX)));
        self.failures += 1;
    }

    /// Moves on to the next page once all removals of the current one have ended.
    fn end_page(&mut self, now_us: u64) {
        match &self.stage {
            Stage::Removing { running: 0, has_failed: true, .. } => self.pause(now_us),
            Stage::Removing { keys, running: 0, .. } if keys.is_empty() => self.stage = Stage::Due(now_us),
            _ => return,
        }
        if self.after.is_none() {
            match self.next_pass.take() {
                Some(pass) => self.pass = pass,
                None => self.stage = Stage::Finished,
            }
        }
    }
}

/// Returns `asked`, or the default if a layout change has made that impossible.
fn possible(asked: Consistency, view: &View) -> Consistency {
    let is_possible = asked.check(view.layout.replicas).and(asked.check_zones(view.zone_names().len())).is_ok();
    if is_possible { asked } else { Consistency::default() }
}
