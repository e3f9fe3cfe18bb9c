//! Locks a mutex without making each caller handle poisoning.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex`, and panics if an earlier holder panicked.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics under the lock")
}

/// Locks `mutex` even if an earlier holder panicked. Use it if no holder leaves the data inconsistent, or if the data
/// is not worth stopping a node for, like telemetry.
pub(crate) fn lock_anyway<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
