//! Reloads a running node's certificate, key and authority files on SIGHUP.

use tokio::signal::unix::Signal;

use super::systemd;
use crate::host::options::TlsConfig;
use crate::host::{self, clock};
use crate::net::tls::Identity;

/// Renews `identity` from `files` at each SIGHUP. Never returns. If the files are unusable, for example half written,
/// the node keeps its current certificate and logs the reason.
pub(super) async fn on_hangup(mut hangup: Signal, identity: Identity, files: TlsConfig) {
    while hangup.recv().await.is_some() {
        let outcome = reload(&identity, files.clone()).await;
        let (fingerprint, days_left) = (identity.fingerprint(), identity.days_left(clock::wall_ms()));
        match outcome {
            Ok(()) => {
                tracing::info!(%fingerprint, days_left, "SIGHUP: certificates reloaded");
                systemd::notify(&format!("STATUS=certificates reloaded, valid for {days_left} days"));
            }
            Err(why) => {
                tracing::error!(%fingerprint, days_left, "SIGHUP: reload failed, keeping the current certificate: {why}");
                // A newline would start another variable of the notification.
                systemd::notify(&format!("STATUS=certificate reload failed: {}", why.replace('\n', " ")));
            }
        }
    }
    std::future::pending().await
}

async fn reload(identity: &Identity, files: TlsConfig) -> Result<(), String> {
    // A hung file system must not block the runtime, which may have only one thread.
    let loaded =
        tokio::task::spawn_blocking(move || host::identity(&files)).await.map_err(|error| error.to_string())?;
    loaded.and_then(|new| identity.renew(&new)).map_err(|error| error.to_string())
}
