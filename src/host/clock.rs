//! A node's only source of time and randomness. All other code receives both as arguments or asks this module.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::data::clock::Now;
pub use crate::net::entropy::{random_bytes, random_u64};

thread_local! {
    static SIMULATED: Cell<Option<Now>> = const { Cell::new(None) };
}

/// Makes [`mono_us`] and [`wall_ms`] return `now` on this thread, or the real time again.
pub(super) fn simulate(now: Option<Now>) {
    SIMULATED.set(now);
}

/// Monotonic microseconds since the first call in this process.
pub fn mono_us() -> u64 {
    static START_US: OnceLock<u64> = OnceLock::new();
    if let Some(now) = SIMULATED.get() {
        return now.mono_us;
    }
    // A request reads this clock several times, and the arithmetic of `Instant` costs more than the reading.
    let start_us = *START_US.get_or_init(|| read_us(libc::CLOCK_MONOTONIC));
    read_us(libc::CLOCK_MONOTONIC) - start_us
}

/// Monotonic microseconds that, unlike [`mono_us`], keep counting while the machine is suspended.
pub fn boot_us() -> u64 {
    read_us(libc::CLOCK_BOOTTIME)
}

/// The CPU time that the calling thread has used, in microseconds.
pub(super) fn thread_cpu_us() -> u64 {
    read_us(libc::CLOCK_THREAD_CPUTIME_ID)
}

fn read_us(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a live local. It cannot fail: every kernel that this runs on has the clocks used here.
    unsafe { libc::clock_gettime(clock, &mut time) };
    time.tv_sec.cast_unsigned() * 1_000_000 + time.tv_nsec.cast_unsigned() / 1_000
}

/// The instant `wait_us` microseconds from now, for setting timers.
pub fn instant_in(wait_us: u64) -> Instant {
    Instant::now() + Duration::from_micros(wait_us)
}

/// The wall-clock error injected by `host::faults`. It applies to the whole process.
static OFFSET_MS: AtomicI64 = AtomicI64::new(0);

/// Shifts this process's wall clock by `offset_ms`; 0 removes the shift.
pub(super) fn set_wall_offset_ms(offset_ms: i64) {
    OFFSET_MS.store(offset_ms, Ordering::Relaxed);
}

fn machine_wall_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let us = u64::try_from(since.as_micros()).unwrap_or(u64::MAX);
    us.saturating_add_signed(OFFSET_MS.load(Ordering::Relaxed).saturating_mul(1_000))
}

/// Unix time in milliseconds by this machine's clock, which may jump in either direction. Times before 1970 read 0.
pub fn machine_wall_ms() -> u64 {
    machine_wall_us() / 1_000
}

/// The machine's wall clock minus [`boot_us`], in microseconds.
pub fn machine_offset_us() -> i64 {
    i64::try_from(machine_wall_us()).unwrap_or(i64::MAX).saturating_sub_unsigned(boot_us())
}

/// The value of `CLUSTER_OFFSET_US` while no cluster time is set and the machine's clock is used.
const UNSET: i64 = i64::MIN;
/// The cluster's agreed time minus [`boot_us`], in microseconds. It applies to the whole process.
static CLUSTER_OFFSET_US: AtomicI64 = AtomicI64::new(UNSET);

/// Sets the cluster time to [`boot_us`] plus `offset_us`, so that steps of the machine's wall clock do not affect it.
pub(super) fn set_cluster_offset(offset_us: i64) {
    CLUSTER_OFFSET_US.store(offset_us, Ordering::Relaxed);
}

/// Returns how far the machine's wall clock is ahead of the cluster time (negative if behind), or `None` if the
/// difference is negligible.
pub(super) fn error_us() -> Option<i64> {
    // The tolerance covers the two clocks being read at different moments.
    const TOLERANCE_US: i64 = 100_000;
    let cluster_us = Some(CLUSTER_OFFSET_US.load(Ordering::Relaxed)).filter(|cluster_us| *cluster_us != UNSET)?;
    Some(machine_offset_us().saturating_sub(cluster_us)).filter(|apart_us| apart_us.saturating_abs() > TOLERANCE_US)
}

/// Unix time in milliseconds as agreed by a majority of members, or by this machine's clock if there is no such
/// agreement. May jump in either direction.
pub fn wall_ms() -> u64 {
    SIMULATED.get().map_or_else(|| wall_us() / 1_000, |now| now.wall_ms)
}

/// Returns the time of [`wall_ms`] in microseconds.
pub(super) fn wall_us() -> u64 {
    match CLUSTER_OFFSET_US.load(Ordering::Relaxed) {
        UNSET => machine_wall_us(),
        offset_us => boot_us().saturating_add_signed(offset_us),
    }
}

/// Reads the monotonic clock and the wall clock.
pub fn now() -> Now {
    Now { mono_us: mono_us(), wall_ms: wall_ms() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_advance_and_random_values_differ() {
        let before = mono_us();
        std::thread::sleep(std::time::Duration::from_millis(2));
        assert!(mono_us() >= before + 2_000);
        assert!(now().wall_ms > 1_700_000_000_000);
        assert_ne!(random_u64(), random_u64());
    }

    #[test]
    fn an_injected_offset_shifts_only_the_wall_clock() {
        let true_ms = machine_wall_ms();
        let mono = mono_us();
        set_wall_offset_ms(-3_600_000);
        let wrong_ms = machine_wall_ms();
        let cluster_us = machine_offset_us();
        set_wall_offset_ms(0);
        let late_ms = (wrong_ms + 3_600_000).checked_sub(true_ms).expect("an hour behind and no more");
        assert!(late_ms < 60_000 && mono_us() >= mono && machine_wall_ms() >= true_ms);
        assert!((machine_offset_us() - cluster_us - 3_600_000_000).abs() < 1_000_000, "the same in microseconds");
    }
}
