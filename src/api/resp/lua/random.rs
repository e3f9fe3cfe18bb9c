//! `math.random` and `math.randomseed`, with one generator for each run of a script.
//!
//! The algorithm is POSIX's `lrand48`, as in Redis, so a script that sets a seed draws the same numbers as there.

use std::sync::atomic::{AtomicU64, Ordering};

use mlua::Error;

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const STATE_MASK: u64 = (1 << 48) - 1;
/// The low 16 bits of the state after seeding.
const SEED_SUFFIX: u64 = 0x330E;
/// The largest number that `lrand48` returns.
const DRAW_MAX: u64 = (1 << 31) - 1;

pub(super) struct Generator(AtomicU64);

impl Generator {
    pub fn new(entropy: u64) -> Self {
        Self(AtomicU64::new(entropy))
    }

    /// Implements `math.randomseed`. Only the low 32 bits of the seed's integer part count.
    pub fn seed(&self, seed: f64) {
        self.0.store((u64::from(seed as i64 as u32) << 16) | SEED_SUFFIX, Ordering::Relaxed);
    }

    /// Implements `math.random`: a fraction below 1 without `bounds`, and otherwise an integer within them.
    pub fn draw(&self, bounds: &[f64]) -> mlua::Result<f64> {
        let state = self.0.load(Ordering::Relaxed).wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & STATE_MASK;
        self.0.store(state, Ordering::Relaxed);
        let fraction = ((state >> 17) % DRAW_MAX) as f64 / DRAW_MAX as f64;
        let (low, high) = match *bounds {
            [] => return Ok(fraction),
            [high] => (1.0, high.trunc()),
            [low, high] => (low.trunc(), high.trunc()),
            _ => return Err(Error::runtime("wrong number of arguments to 'random'")),
        };
        if low <= high {
            Ok((fraction * (high - low + 1.0)).floor() + low)
        } else {
            Err(Error::runtime(format!("bad argument #{} to 'random' (interval is empty)", bounds.len())))
        }
    }
}
