//! Runs a call of the change feed for any frontend.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::access::Caller;
use super::member::Member;
use super::telemetry::Scope;
use super::{clock, runtime};
use crate::data::acl::Action;
use crate::data::op::RequestError;
use crate::node::feed::Call;
use crate::wire::feed::{BLOCK_MS_MAX, Changes, POLL_MS, Query};

/// The name of the feed in access rules.
pub(crate) const COMMAND: &str = "tw.changes";
/// The size of the log that a node keeps for the feed, unless `feed.retain` is a time.
pub(super) const RETAINED_BYTES: u64 = 32 << 20;
/// The longest time for which a waiting call withholds a cursor that has moved. It is well below the shortest `feed.retain`.
const WITHHELD_US_MAX: u64 = 4_000_000;
/// The estimated memory of a decoded cursor, with its copies in questions and answers, per byte of its text.
const MEMORY_PER_CURSOR_BYTE: usize = 32;

/// The memory budget for the decoded cursors of all frontends of a node.
pub(crate) struct CursorMemory {
    limit: usize,
    used: AtomicUsize,
}

impl CursorMemory {
    pub fn new(limit: usize) -> Self {
        Self { limit, used: AtomicUsize::new(0) }
    }

    /// Admits a cursor if the others are below the limit, so that a cursor of any valid size can be served.
    fn charge(&self, cursor: &str) -> Result<CursorCharge<'_>, RequestError> {
        let bytes = cursor.len() * MEMORY_PER_CURSOR_BYTE;
        match self.used.try_update(Relaxed, Relaxed, |used| (used < self.limit).then_some(used + bytes)) {
            Ok(_) => Ok(CursorCharge { memory: self, bytes }),
            Err(_) => Err(RequestError::overloaded("the memory for feed cursors is exhausted (setting memory)")),
        }
    }
}

/// The part of the budget that one call holds. Dropping it releases the memory.
struct CursorCharge<'a> {
    memory: &'a CursorMemory,
    bytes: usize,
}

impl Drop for CursorCharge<'_> {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(self.bytes, Relaxed);
    }
}

/// Returns the new end of a wait. If the call fails, the log must still reach back to the cursor that the consumer has.
fn wait_end_us(until_us: u64, now_us: u64, has_moved: bool) -> u64 {
    if has_moved { until_us.min(now_us + WITHHELD_US_MAX) } else { until_us }
}

/// Returns the next changes to the keys that `caller` may read. The wait for a change ends early once the client `has_left`.
pub(crate) async fn changes(
    node: &dyn Member,
    mut query: Query,
    caller: Option<&Caller>,
    has_left: impl Fn() -> bool,
) -> Result<Changes, RequestError> {
    let caller = caller.map(|caller| caller.running(COMMAND));
    let authorize = || caller.iter().try_for_each(|it| it.authorize(Action::Scan, COMMAND));
    authorize()?;
    let mut until_us = clock::mono_us() + query.block_ms.min(BLOCK_MS_MAX) * 1_000;
    loop {
        let mut changes = read(node, &query).await?;
        changes.keys.retain(|key| caller.as_ref().is_none_or(|caller| caller.allows(Action::Read(key))));
        // The cursor must not pass keys that were hidden only because the user has lost the right to the feed.
        authorize()?;
        let has_moved = changes.cursor != query.cursor;
        until_us = wait_end_us(until_us, clock::mono_us(), has_moved);
        let left_us = until_us.saturating_sub(clock::mono_us());
        if !changes.is_empty() || left_us == 0 || has_left() {
            return Ok(changes);
        }
        if changes.caught_up || !has_moved {
            runtime::sleep(Duration::from_micros(left_us.min(POLL_MS * 1_000))).await;
        }
        query.cursor = changes.cursor;
        if let Some(scope) = Scope::current() {
            scope.resume(clock::mono_us());
        }
    }
}

/// Runs the rounds of one call. Owners that have just started or met decline until they have exchanged reports.
async fn read(node: &dyn Member, query: &Query) -> Result<Changes, RequestError> {
    let _charge = node.cursor_memory().map(|memory| memory.charge(&query.cursor)).transpose()?;
    let began_us = clock::mono_us();
    let elapsed_us = || clock::mono_us().saturating_sub(began_us);
    loop {
        let mut call = Call::new(query, &node.view())?;
        while !call.is_late(elapsed_us())
            && let Some(round) = call.next_round()
        {
            call.accept(node.feed(round).await);
        }
        match call.finish() {
            Err(RequestError::Unavailable { missing, .. })
                if missing.is_empty() && elapsed_us() < query.timeout_us / 4 => {}
            result => return result,
        }
        runtime::sleep(Duration::from_micros((query.timeout_us / 4).min(POLL_MS * 1_000))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_refused_while_others_exhaust_the_budget() {
        let memory = CursorMemory::new(4 * MEMORY_PER_CURSOR_BYTE);
        let (_small, large) = (memory.charge("abc").unwrap(), memory.charge("beyond the limit").unwrap());
        assert!(matches!(memory.charge("a"), Err(RequestError::Overloaded(_))));
        drop(large);
        assert!(memory.charge("a").is_ok());
        assert_eq!(memory.used.load(Relaxed), 3 * MEMORY_PER_CURSOR_BYTE);
    }

    #[test]
    fn a_wait_ends_soon_after_the_first_move_of_its_cursor() {
        let poll = |until_us, second: u64| wait_end_us(until_us, second * 1_000_000, second >= 10);
        assert_eq!([10, 14].map(|seconds| (0..seconds).fold(30_000_000, poll)), [30_000_000, 14_000_000]);
    }
}
