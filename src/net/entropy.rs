//! Clocks and randomness for client processes.
//!
//! The client layer may not import `host`, where a node's clock lives, so these functions are in a layer that both can
//! import. No replication decision depends on them: the wall clock only dates operation IDs, and the random bits make
//! IDs unique and add jitter to retries.

use std::time::{SystemTime, UNIX_EPOCH};

use rand::Rng;
use tokio::time::Instant;

/// Returns the current time on the monotonic clock used for timeouts.
pub fn instant() -> Instant {
    Instant::now()
}

/// Returns this machine's Unix time in milliseconds, or 0 if the clock is before 1970.
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns random bytes from a thread-local generator seeded by the operating system. A system call per operation would
/// cost more than all other work on the bytes.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

/// 64 random bits.
pub fn random_u64() -> u64 {
    u64::from_le_bytes(random_bytes())
}
