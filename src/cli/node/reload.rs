//! Reloads a running node's certificate, key and authority files when they change, and on SIGHUP.

use std::time::Duration;

use tokio::signal::unix::Signal;

use super::systemd;
use crate::data::id::hash64;
use crate::host::options::TlsConfig;
use crate::host::{self, clock};
use crate::net::tls::Identity;

/// The interval at which the files are read. A watch on them would miss a replaced directory or symbolic link.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The hash of each of the three files, or `None` for a file that cannot be read.
pub(super) type Contents = [Option<u64>; 3];

pub(super) async fn contents(files: &TlsConfig) -> Contents {
    let paths = [&files.authority, &files.certificate, &files.key].map(Clone::clone);
    // A hung file system must not block the runtime, which may have only one thread.
    let read = move || paths.map(|path| Some(hash64(&std::fs::read(path).ok()?)));
    tokio::task::spawn_blocking(read).await.unwrap_or_default()
}

/// Renews `identity` from `files` at each SIGHUP, and whenever they differ from `loaded`. Never returns. If the files are
/// unusable, the node keeps its current certificate and logs the reason.
pub(super) async fn watch(mut hangup: Signal, identity: Identity, files: TlsConfig, mut loaded: Contents) {
    let (mut previous, mut reported) = (loaded, None);
    loop {
        let is_asked = tokio::select! {
            Some(()) = hangup.recv() => true,
            () = tokio::time::sleep(POLL_INTERVAL) => false,
        };
        let current = contents(&files).await;
        // The files are replaced one at a time, so a change counts once two polls have seen it.
        let has_settled = std::mem::replace(&mut previous, current) == current;
        if !is_asked && (current == loaded || !has_settled) {
            continue;
        }
        // A failed reload is repeated, because a certificate that is not valid yet becomes valid without a change.
        let outcome = reload(&identity, files.clone()).await;
        if outcome.is_ok() {
            loaded = current;
        }
        let is_repeated = reported.replace((current, outcome.is_ok())) == Some((current, outcome.is_ok()));
        if is_asked || !is_repeated {
            report(&identity, if is_asked { "SIGHUP" } else { "changed files" }, outcome);
        }
    }
}

fn report(identity: &Identity, cause: &str, outcome: Result<(), String>) {
    let (fingerprint, days_left) = (identity.fingerprint(), identity.days_left(clock::wall_ms()));
    match outcome {
        Ok(()) => {
            tracing::info!(%fingerprint, days_left, "{cause}: certificates reloaded");
            systemd::notify(&format!("STATUS=certificates reloaded, valid for {days_left} days"));
        }
        Err(why) => {
            tracing::error!(%fingerprint, days_left, "{cause}: reload failed, keeping the current certificate: {why}");
            // A newline would start another variable of the notification.
            systemd::notify(&format!("STATUS=certificate reload failed: {}", why.replace('\n', " ")));
        }
    }
}

async fn reload(identity: &Identity, files: TlsConfig) -> Result<(), String> {
    let loaded =
        tokio::task::spawn_blocking(move || host::identity(&files)).await.map_err(|error| error.to_string())?;
    loaded.and_then(|new| identity.renew(&new)).map_err(|error| error.to_string())
}
