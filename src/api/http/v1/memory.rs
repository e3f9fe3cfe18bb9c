//! The memory budget for the bodies and replies of all HTTP requests to a node.
//!
//! A request gets more memory if its total stays small, or if all other requests together are below the budget. Small
//! requests are therefore always served, and a request that is alone can be as large as the size limits allow.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

use crate::data::op::RequestError;

/// The budget is a quarter of the node's `memory` setting, within these bounds.
const LIMIT_MIN: u64 = 32 << 20;
const LIMIT_MAX: u64 = 512 << 20;
/// The bytes that a request may hold even if the budget is exhausted. The connection limit bounds the total.
const SMALL_BYTES: usize = 64 << 10;

pub(super) struct Memory {
    limit: usize,
    used: AtomicUsize,
}

impl Memory {
    pub fn for_node(memory_bytes: u64) -> Self {
        Self { limit: (memory_bytes / 4).clamp(LIMIT_MIN, LIMIT_MAX) as usize, used: AtomicUsize::new(0) }
    }
}

/// The part of the budget that one request holds. Dropping it releases the memory.
pub(super) struct Charge {
    memory: Arc<Memory>,
    bytes: AtomicUsize,
}

impl Charge {
    pub fn new(memory: Arc<Memory>) -> Self {
        Self { memory, bytes: AtomicUsize::new(0) }
    }

    /// Adds `more` bytes, or fails with `Overloaded` and adds nothing.
    pub fn grow(&self, more: usize) -> Result<(), RequestError> {
        let own = self.bytes.load(Relaxed);
        let fits = |used: usize| own + more <= SMALL_BYTES || used.saturating_sub(own) < self.memory.limit;
        match self.memory.used.try_update(Relaxed, Relaxed, |used| fits(used).then_some(used + more)) {
            Ok(_) => {
                self.bytes.fetch_add(more, Relaxed);
                Ok(())
            }
            Err(_) => Err(exhausted()),
        }
    }

    /// Fails with `Overloaded` if the other requests have exhausted the budget.
    pub fn check_capacity(&self) -> Result<(), RequestError> {
        let others = self.memory.used.load(Relaxed).saturating_sub(self.bytes.load(Relaxed));
        if others < self.memory.limit { Ok(()) } else { Err(exhausted()) }
    }

    /// Adds `more` bytes, even beyond the budget.
    pub fn overdraw(&self, more: usize) {
        self.memory.used.fetch_add(more, Relaxed);
        self.bytes.fetch_add(more, Relaxed);
    }

    /// Returns `body` as bytes that stay charged until the connection has sent them. This cannot fail, because the
    /// response to an applied write must not be replaced by an error.
    pub fn hold(&self, body: Bytes) -> Bytes {
        let charge = Self::new(self.memory.clone());
        charge.overdraw(body.len());
        Bytes::from_owner(ChargedBody { body, _charge: charge })
    }
}

fn exhausted() -> RequestError {
    RequestError::overloaded("the memory for HTTP requests is exhausted (setting memory)")
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(*self.bytes.get_mut(), Relaxed);
    }
}

struct ChargedBody {
    body: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsent_responses_keep_large_requests_out_but_not_small_ones() {
        let memory = Arc::new(Memory::for_node(0));
        let first = Charge::new(memory.clone());
        first.grow(2 * memory.limit).expect("a request that is alone may exceed the limit");
        let unsent = first.hold(vec![0; memory.limit].into());
        drop(first);
        let second = Charge::new(memory.clone());
        assert!(second.grow(SMALL_BYTES).is_ok() && second.grow(1).is_err());
        drop(unsent);
        assert!(second.grow(1).is_ok());
        drop(second);
        assert_eq!(memory.used.load(Relaxed), 0);
    }
}
