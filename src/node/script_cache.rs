//! A bounded cache of script sources, by digest.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::data::unit::ScriptId;

/// The maximum size of one script.
pub(crate) const SCRIPT_BYTES_MAX: usize = 1 << 20;
/// The cache's byte limit. Beyond it or [`CACHE_SCRIPTS_MAX`], the least recently used script is dropped.
const CACHE_BYTES_MAX: usize = 16 << 20;
const CACHE_SCRIPTS_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct ScriptCache {
    /// Each script's source, with the value that the counter `uses` had when the script was last used.
    scripts: BTreeMap<ScriptId, (Bytes, u64)>,
    by_use: BTreeMap<u64, ScriptId>,
    uses: u64,
    bytes: usize,
}

impl ScriptCache {
    pub fn get(&mut self, id: &ScriptId) -> Option<Bytes> {
        let (source, used) = self.scripts.get_mut(id)?;
        self.by_use.remove(used);
        self.uses += 1;
        *used = self.uses;
        self.by_use.insert(self.uses, *id);
        Some(source.clone())
    }

    /// Adds a script. Returns false if the cache already had it.
    pub fn insert(&mut self, id: ScriptId, source: &[u8]) -> bool {
        if self.get(&id).is_some() {
            return false;
        }
        self.uses += 1;
        self.bytes += source.len();
        // A copy, because a slice would keep the whole buffer of its connection alive.
        self.scripts.insert(id, (Bytes::copy_from_slice(source), self.uses));
        self.by_use.insert(self.uses, id);
        while (self.bytes > CACHE_BYTES_MAX || self.scripts.len() > CACHE_SCRIPTS_MAX)
            && let Some(oldest) = self.by_use.values().next().copied()
        {
            self.remove(&oldest);
        }
        true
    }

    pub fn remove(&mut self, id: &ScriptId) {
        if let Some((source, used)) = self.scripts.remove(id) {
            self.by_use.remove(&used);
            self.bytes -= source.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_drops_the_least_recently_used_script() {
        let (mut cache, source) = (ScriptCache::default(), vec![b' '; SCRIPT_BYTES_MAX]);
        for number in 0..16 {
            assert!(cache.insert([number; 20], &source));
        }
        assert!(!cache.insert([0; 20], &source), "a known script only counts as used");
        assert!(cache.insert([16; 20], &source));
        assert!(cache.get(&[0; 20]).is_some() && cache.get(&[1; 20]).is_none() && cache.get(&[2; 20]).is_some());
        assert_eq!(cache.bytes, CACHE_BYTES_MAX);
    }
}
