//! The simulator's only source of randomness. It is implemented here so that a seed gives the same numbers on every
//! machine and with every dependency version.
//!
//! The algorithm is splitmix64 (Steele, Lea and Flood, "Fast splittable pseudorandom number generators", 2014). Each
//! component has its own stream, so an extra draw in one does not shift the others.

use crate::data::id::{hash64, mix64};

#[derive(Clone, Debug)]
pub struct Random {
    state: u64,
}

impl Random {
    pub fn new(seed: u64) -> Self {
        Self { state: mix64(seed ^ 0x5851_f42d_4c95_7f2d) }
    }

    /// Derives an independent stream from this one and `name`, without advancing this one.
    pub fn fork(&self, name: &str) -> Self {
        Self { state: mix64(self.state ^ hash64(name.as_bytes())) }
    }

    pub fn draw(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix64(self.state)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { ((u128::from(self.draw()) * u128::from(bound)) >> 64) as u64 }
    }

    /// Returns a number from `low` to `high`, inclusive.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// Returns true with a probability of `ppm` parts per million.
    pub fn chance(&mut self, ppm: u32) -> bool {
        self.below(1_000_000) < u64::from(ppm)
    }

    /// Returns a random element of a non-empty list.
    pub fn pick<'a, T>(&mut self, list: &'a [T]) -> &'a T {
        &list[self.below(list.len() as u64) as usize]
    }

    /// Returns an index below `count`, with small indices much more likely than large ones.
    pub fn skewed(&mut self, count: u64) -> u64 {
        let first = self.below(count);
        if self.chance(500_000) { self.below(first + 1) } else { first }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_reproducible_and_independent() {
        let mut one = Random::new(1);
        assert_eq!(one.fork("net").draw(), Random::new(1).fork("net").draw());
        assert_ne!(one.fork("net").draw(), one.fork("disk").draw());
        let drawn: Vec<u64> = (0..4).map(|_| one.below(1000)).collect();
        assert_eq!(drawn, {
            let mut again = Random::new(1);
            (0..4).map(|_| again.below(1000)).collect::<Vec<_>>()
        });
        assert!((0..1000).all(|_| (5..=9).contains(&one.between(5, 9))));
        assert!((0..1000).all(|_| one.skewed(3) < 3));
    }
}
