//! Rereads `log.filter` from a running node's configuration on SIGHUP.

use std::path::PathBuf;

use tokio::signal::unix::Signal;

use crate::cli::log::effective_filter;
use crate::config;
use crate::host::telemetry::log_filter;

/// The sources from which a node read its settings when it started.
#[derive(Clone)]
pub(super) struct SettingsSource {
    pub file: PathBuf,
    pub environment: Vec<(String, String)>,
    pub overrides: Vec<String>,
}

/// Applies the configured filter at each SIGHUP, which also undoes a `CONFIG SET log-filter`. If the configuration is
/// invalid, the node keeps its filter and logs the reason.
pub(super) async fn on_hangup(mut hangup: Signal, source: SettingsSource) {
    while hangup.recv().await.is_some() {
        let source = source.clone();
        // A hung file system must not block the runtime, which may have only one thread.
        if let Ok(Err(why)) = tokio::task::spawn_blocking(move || reload(&source)).await {
            tracing::error!("SIGHUP: keeping the current log filter: {why}");
        }
    }
}

fn reload(source: &SettingsSource) -> Result<(), String> {
    let (loaded, _) =
        config::load(&source.file, &source.environment, &source.overrides).map_err(|error| error.to_string())?;
    log_filter::set(&effective_filter(&loaded.config.log.filter), "SIGHUP")
}
