//! Connects a node to systemd and to its settings file.

use std::fs;
use std::path::Path;
use std::sync::Mutex;

use super::log_reload::SettingsSource;
use super::systemd;
use crate::config;
use crate::data::id::hash64;
use crate::host::launcher::Launcher;
use crate::host::locks::lock;

pub(super) struct Service {
    source: SettingsSource,
    /// The hash of the settings file when it was last parsed.
    parsed: Mutex<Option<u64>>,
}

impl Service {
    pub(super) fn new(source: SettingsSource) -> Self {
        Self { parsed: Mutex::new(hash_of(&source.file)), source }
    }
}

impl Launcher for Service {
    fn on_waiting(&self, why: &str) {
        systemd::extend_start(why);
    }

    fn has_gained_join(&self) -> bool {
        let SettingsSource { file, environment, overrides } = &self.source;
        hash_of(file).is_some_and(|hash| lock(&self.parsed).replace(hash) != Some(hash))
            && config::load(file, environment, overrides).is_ok_and(|(_, extra)| !extra.host.join.is_empty())
    }
}

/// Hashes a regular file. A pipe cannot be read twice.
fn hash_of(file: &Path) -> Option<u64> {
    Some(hash64(&file.is_file().then(|| fs::read(file))?.ok()?))
}
