//! Limits the size of one command's reply, summed over all its keys and pages. A short command can name a large value
//! many times, and the whole reply is built in memory before it is sent.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::api::resp::limits::memory::{self, Account, ClientMemory, Threshold};
use crate::api::resp::plan::Scope;
use crate::api::resp::protocol::frame::Frame;
use crate::data::op::{Op, Reply, RequestError};
use crate::host::access::Caller;
use crate::host::locks::lock_anyway as lock;
use crate::host::reply::HungUp;
use crate::wire::codec;
use crate::wire::message::PAGE_BYTES;

/// Maximum number of entries in one reply.
pub const ENTRIES_MAX: usize = 4_000_000;
/// Maximum size of one reply in bytes.
pub const BYTES_MAX: usize = 256 << 20;

/// Tracks how much data one multi-request command has collected for its reply.
pub struct Budget {
    /// Maximum size of a stored value.
    value_bytes_max: usize,
    entries: AtomicUsize,
    bytes: AtomicUsize,
    /// The number of responses received for this command, not counting pages of a set or hash that is read in full.
    replies: AtomicUsize,
    largest_bytes: AtomicUsize,
    /// Charges the collected data to the node's client buffer budget.
    account: Option<Mutex<Account>>,
    /// True once the node's client buffer budget has refused memory for this reply.
    is_denied: AtomicBool,
    /// Set when the client closes the connection, even only its sending side. A multi-step command then stops, because
    /// its next step could remove data that the client has since written again through another node.
    pub hung_up: Arc<HungUp>,
    /// The keys that the command may list. Kept here because a key scan's plan has no field for its namespace.
    pub(in crate::api::resp) key_scope: Scope,
    /// The user whose rights limit the command's requests and scans.
    caller: Option<Caller>,
}

/// After a command has received this many responses, its later ones are assumed to be at most `LARGER_BY` times the
/// largest so far.
const REPLIES_KNOWN: usize = 16;
const LARGER_BY: usize = 4;
/// The smallest size assumed for a future response when estimating how many requests of a command may be in flight.
const PIECE_BYTES_MIN: usize = 64 << 10;

impl Budget {
    pub fn new(value_bytes_max: usize, hung_up: Arc<HungUp>) -> Self {
        let none = AtomicUsize::default;
        Self {
            value_bytes_max,
            entries: none(),
            bytes: none(),
            replies: none(),
            largest_bytes: none(),
            account: None,
            is_denied: AtomicBool::new(false),
            hung_up,
            key_scope: Scope::default(),
            caller: None,
        }
    }

    /// Makes the command's key scans cover `key_scope`.
    pub(in crate::api::resp) fn scanning(self, key_scope: Scope) -> Self {
        Self { key_scope, ..self }
    }

    /// Limits the command to the rights of `caller`.
    pub(in crate::api::resp) fn for_caller(self, caller: Option<Caller>) -> Self {
        Self { caller, ..self }
    }

    /// Returns a fresh budget for one command of a transaction or script. It has its own `hung_up` flag, so the command
    /// does not stop when the client disconnects.
    pub(in crate::api::resp) fn detached(&self) -> Self {
        Self::new(self.value_bytes_max, Arc::default()).scanning(self.key_scope).for_caller(self.caller.clone())
    }

    pub(in crate::api::resp) fn caller(&self) -> Option<&Caller> {
        self.caller.as_ref()
    }

    /// Makes the collected data also count against the node's client buffer budget.
    pub(in crate::api::resp) fn charged_to(self, memory: Arc<ClientMemory>) -> Self {
        Self { account: Some(Mutex::new(Account::new(memory))), ..self }
    }

    /// Returns the `OVERLOADED` error if the command was stopped because the node ran out of memory for client buffers.
    /// Returns `None` otherwise, even if the reply exceeded its own size limit.
    pub(in crate::api::resp) fn memory_error(&self) -> Option<RequestError> {
        self.is_denied.load(Ordering::Relaxed).then(memory::exhausted)
    }

    /// Counts `entries` and `bytes` as collected for the reply. Returns false once the reply is over its size limit or
    /// the node has no buffer memory for it.
    pub fn take(&self, entries: usize, bytes: usize) -> bool {
        let all_entries = self.entries.fetch_add(entries, Ordering::Relaxed) + entries;
        let all_bytes = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        // Results of writes add no entries, so a command is never stopped between its writes.
        if let Some(account) = self.account.as_ref().filter(|_| entries > 0) {
            let mut account = lock(account);
            let total = all_bytes + all_entries * size_of::<Frame>();
            self.is_denied.fetch_or(!account.allows(total, Threshold::Reject), Ordering::Relaxed);
            account.charge(total);
        }
        !self.is_spent()
    }

    /// Counts the values in `reply` against the size limit of the command's reply. Not for pages of a set or hash.
    pub fn take_reply(&self, reply: &Reply) {
        let (entries, bytes) = match reply {
            Reply::Value(Some(value)) => (1, value.len()),
            Reply::Values(values) => (values.len(), values.iter().flatten().map(Bytes::len).sum()),
            Reply::Pairs(pairs) | Reply::PairPage { pairs, .. } => {
                (pairs.len(), pairs.iter().map(|(name, value)| name.len() + value.len()).sum())
            }
            Reply::Siblings { values, .. } => (values.len(), values.iter().map(Bytes::len).sum()),
            Reply::StreamHead(_) | Reply::StreamInfo(_) | Reply::Group(_) | Reply::Verdict(_) => {
                (1, codec::encoded_len(reply))
            }
            _ => (0, 0),
        };
        self.take(entries, bytes);
        self.largest_bytes.fetch_max(bytes, Ordering::Relaxed);
        self.replies.fetch_add(1, Ordering::Relaxed);
    }

    pub fn is_spent(&self) -> bool {
        self.entries.load(Ordering::Relaxed) > ENTRIES_MAX
            || self.bytes.load(Ordering::Relaxed) > BYTES_MAX
            || self.is_denied.load(Ordering::Relaxed)
    }

    /// Returns how many requests like `op` can be in flight without their responses exceeding the remaining budget.
    /// Responses are assumed to have the maximum size until enough have arrived to estimate it.
    pub fn room_for(&self, op: &Op) -> usize {
        let left = BYTES_MAX.saturating_sub(self.bytes.load(Ordering::Relaxed));
        let mut piece = self.largest_piece(op);
        if self.replies.load(Ordering::Relaxed) >= REPLIES_KNOWN {
            let largest = self.largest_bytes.load(Ordering::Relaxed);
            piece = piece.min(largest.saturating_mul(LARGER_BY).max(PIECE_BYTES_MIN));
        }
        left / piece.max(1)
    }

    /// Returns the maximum size of one response to `op`.
    fn largest_piece(&self, op: &Op) -> usize {
        match op {
            Op::Get => self.value_bytes_max,
            // These are read in pages, and the last entry of a page can exceed the page size.
            Op::SetMembers | Op::HashAll => self.value_bytes_max.saturating_add(PAGE_BYTES),
            Op::Stream(_) | Op::Group(_) => self.value_bytes_max.saturating_add(8 * PAGE_BYTES),
            Op::Sorted(_) | Op::List(_) if op.is_read() => self.value_bytes_max.saturating_add(PAGE_BYTES),
            _ => 0,
        }
    }
}

/// Returns how many values of the maximum size fit in one reply.
pub fn values_that_fit(value_bytes_max: usize) -> usize {
    (BYTES_MAX / value_bytes_max.max(1)).max(1)
}

pub fn too_large() -> Frame {
    Frame::error(format!(
        "ERR the reply would exceed {ENTRIES_MAX} entries or {BYTES_MAX} bytes: request less at once, or read in pages \
         (SSCAN, HSCAN)"
    ))
}

/// Returns `answer`, or an error if its encoding would exceed [`BYTES_MAX`]. Used for replies that repeat values: the
/// copies share memory until they are encoded, so counting the bytes read underestimates the size.
pub fn check_size(answer: Frame) -> Frame {
    if written_bytes(&answer) > BYTES_MAX { too_large() } else { answer }
}

fn written_bytes(frame: &Frame) -> usize {
    match frame {
        Frame::Bulk(value) => value.len(),
        Frame::Array(frames) => frames.iter().map(written_bytes).sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn responses_in_flight_always_fit_the_budget() {
        let budget = Budget::new(8 * MIB, Arc::default());
        assert_eq!(budget.room_for(&Op::Get), 32);
        assert!(budget.room_for(&Op::Exists) > 1_000_000, "tiny responses are not throttled");
        budget.take_reply(&Reply::Value(Some(vec![0; 8 * MIB].into())));
        assert_eq!(budget.room_for(&Op::Get), 31);
        assert!(budget.take(1, 248 * MIB), "exactly at the limit");
        assert_eq!(budget.room_for(&Op::Get), 0);
        assert!(!budget.take(1, 1) && budget.is_spent());
    }

    #[test]
    fn small_values_are_read_many_at_once() {
        let budget = Budget::new(8 * MIB, Arc::default());
        let small = Reply::Value(Some(vec![0; 100].into()));
        (1..REPLIES_KNOWN).for_each(|_| budget.take_reply(&small));
        assert_eq!(budget.room_for(&Op::Get), 31);
        budget.take_reply(&small);
        assert!(budget.room_for(&Op::Get) > 4_000);
        budget.take_reply(&Reply::Value(Some(vec![0; 4 * MIB].into())));
        assert_eq!(budget.room_for(&Op::Get), 31, "one large value raises the estimate");
    }

    #[test]
    fn the_entry_count_is_limited() {
        let budget = Budget::new(1, Arc::default());
        assert!(budget.take(ENTRIES_MAX, 0));
        budget.take_reply(&Reply::Values(vec![None]));
        assert!(budget.is_spent());
    }

    #[test]
    fn a_reply_is_limited_by_its_encoded_size() {
        let value = Bytes::from(vec![0; MIB]);
        let answer = |count| Frame::Array(vec![Frame::Bulk(value.clone()); count]);
        assert!(check_size(answer(256)) == answer(256));
        assert!(check_size(answer(257)) == too_large());
        assert!(check_size(Frame::Array(vec![answer(200), answer(57)])) == too_large());
    }
}
