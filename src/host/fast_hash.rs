//! A hasher for the maps that every request passes through.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use crate::data::id::{hash64, mix64};

/// A map whose keys are hashed with [`FastHasher`].
pub(super) type FastMap<K, V> = HashMap<K, V, BuildHasherDefault<FastHasher>>;

/// A fast hasher without a secret key, for values where forced collisions are impossible (tickets) or harmless.
#[derive(Default)]
pub(super) struct FastHasher(u64);

impl Hasher for FastHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = mix64(self.0) ^ hash64(bytes);
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = mix64(self.0 ^ value);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
