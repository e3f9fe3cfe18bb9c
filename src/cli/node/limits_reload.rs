//! Rereads the rates and limits from a running node's configuration on SIGHUP.

use tokio::signal::unix::Signal;

use super::log_reload::SettingsSource;
use crate::config;
use crate::host::handle::Handle;
use crate::host::options::NodeConfig;

/// Applies the configured rates and limits at each SIGHUP. Never returns. `running` is the configuration with which the
/// node has started. If the new one is invalid, the node keeps its limits and logs the reason.
pub(super) async fn watch(mut hangup: Signal, source: SettingsSource, running: NodeConfig, node: Handle) {
    while hangup.recv().await.is_some() {
        let (source, running) = (source.clone(), running.clone());
        // A hung file system must not block the runtime, which may have only one thread.
        let read = tokio::task::spawn_blocking(move || read(&source, running)).await;
        match read.unwrap_or_else(|error| Err(error.to_string())) {
            Ok((config, backup_rate)) => {
                node.set_limits(&config, backup_rate);
                tracing::info!(
                    sync_rate = config.sync_bytes_per_second,
                    backup_rate,
                    siblings_max = config.limits.siblings_max,
                    hints_size_max = config.limits.hint_bytes_max,
                    requests_max = config.limits.requests_max,
                    "SIGHUP: reloaded these rates and limits; the others need a restart"
                );
            }
            Err(why) => tracing::error!("SIGHUP: keeping the current rates and limits: {why}"),
        }
    }
    std::future::pending().await
}

/// Returns `running` with the values of the settings that can change, and the value of `backup.rate`.
fn read(source: &SettingsSource, mut running: NodeConfig) -> Result<(NodeConfig, u64), String> {
    let (loaded, extra) =
        config::load(&source.file, &source.environment, &source.overrides).map_err(|error| error.to_string())?;
    running.sync_bytes_per_second = loaded.config.sync_bytes_per_second;
    running.limits.siblings_max = loaded.config.limits.siblings_max;
    running.limits.hint_bytes_max = loaded.config.limits.hint_bytes_max;
    running.limits.requests_max = loaded.config.limits.requests_max;
    // The new values must also suit the settings that keep their old values until a restart.
    if let Some(fault) = running.faults().first() {
        return Err(format!("{}: {}", fault.field, fault.message));
    }
    Ok((running, extra.host.backup.bytes_per_second))
}
