//! The flags with which `tidewater dev` starts its nodes. The supervisor stores them in `flags.toml`, so that a node
//! that another process restarts or adds gets them too.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::files::{read_toml, write_toml};
use crate::admin::CliError;
use crate::config;

const FILE: &str = "flags.toml";
/// The settings and sections by which the supervisor and the nodes find each other.
const MANAGED: [&str; 9] =
    ["cluster", "name", "data", "join", "layout", "member", "quic.listen", "resp.listen", "http.listen"];

/// The flags of `tidewater node`, apart from `--config`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeFlags {
    pub allow_faults: bool,
    /// The values of `--set`, each as `name=value`.
    pub overrides: Vec<String>,
}

fn setting_name(assignment: &str) -> &str {
    assignment.split('=').next().unwrap_or_default().trim()
}

impl NodeFlags {
    /// Adds the flags of the latest supervisor of the cluster in `data`. A setting in `self` wins over a stored one.
    pub(crate) fn with_stored(self, data: &Path) -> Result<Self, CliError> {
        let mut all: Self = read_toml(&data.join(FILE))?.unwrap_or_default();
        all.allow_faults |= self.allow_faults;
        all.overrides.retain(|stored| self.overrides.iter().all(|own| setting_name(own) != setting_name(stored)));
        all.overrides.extend(self.overrides);
        Ok(all)
    }

    pub(super) fn store(&self, data: &Path) -> Result<(), CliError> {
        let path = data.join(FILE);
        write_toml(&path, self)?;
        // A setting may hold a password.
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .map_err(CliError::io(format!("cannot restrict the permissions of {}", path.display())))
    }

    /// Returns a usage error unless the overrides are valid for a node with the configuration file `file`.
    pub(super) fn check(&self, file: &Path) -> Result<(), CliError> {
        if self.overrides.is_empty() {
            return Ok(());
        }
        for name in self.overrides.iter().map(|assignment| setting_name(assignment)) {
            if MANAGED.contains(&name) || name.split_once('.').is_some_and(|(section, _)| MANAGED.contains(&section)) {
                return Err(CliError::usage(format!(
                    "--set {name}: `tidewater dev` chooses this setting for each node; see `tidewater dev --help`"
                )));
            }
        }
        config::load(file, &[], &self.overrides).map(drop).map_err(|error| CliError::usage(error.to_string()))
    }

    pub(super) fn arguments(&self) -> impl Iterator<Item = String> {
        let overrides = self.overrides.iter().map(|assignment| format!("--set={assignment}"));
        self.allow_faults.then(|| "--allow-faults".to_owned()).into_iter().chain(overrides)
    }
}
