//! Collects the figures that only `/metrics` reports: the links to peers, the storage engine and the process.

use std::time::Duration;

use super::Handle;
use crate::host::peers::PeerReport;
use crate::host::telemetry::ProcessStats;
use crate::net::link::PathCounts;
use crate::storage::{EngineStats, Storage};

/// How long a scrape waits for the storage engine and the kernel.
const WAIT: Duration = Duration::from_secs(1);

/// The figures of a node's machine. A part that could not be read in time is `None`.
pub(crate) struct MachineStats {
    /// Each peer, with the counters of its link if it has one.
    pub peers: Vec<(PeerReport, Option<PathCounts>)>,
    pub engine: Option<EngineStats>,
    pub process: Option<ProcessStats>,
}

impl Handle {
    pub(crate) async fn machine_stats(&self) -> MachineStats {
        let shared = self.inner.shared.clone();
        let peers = shared.peers.report().into_iter().map(|peer| (shared.peers.path(peer.id), peer));
        let peers = peers.map(|(path, peer)| (peer, path)).collect();
        // A failed store is not asked, so that scrapes cannot pile up threads behind a hung disk.
        let read = tokio::task::spawn_blocking(move || {
            let engine = shared.store.ensure_open().ok().and_then(|()| shared.store.inner().engine_stats());
            (engine, ProcessStats::read())
        });
        let (engine, process) = tokio::time::timeout(WAIT, read).await.ok().and_then(Result::ok).unwrap_or_default();
        MachineStats { peers, engine, process }
    }
}
