//! Observes the servers that a tool has started.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tidewater::internal::admin::ClusterStatus;
use tidewater::wire::status::NodeStatus;
use tokio::time::timeout;

use super::pipeline::{self, words};
use crate::cluster::{Cluster, Node, Outcome};
use crate::machine::Meter;
use crate::target::wire::Wire;
use crate::wait::retry;

/// Time allowed for a server to start, to answer or to catch up.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the result of `work`, and the CPU microseconds that the processes used meanwhile.
pub(super) async fn cpu_us<T>(pids: &[u32], work: impl Future<Output = Outcome<T>>) -> Outcome<(T, f64)> {
    let mut meter = Meter::default();
    meter.look(pids);
    let done = work.await?;
    meter.look(pids);
    Ok((done, meter.used_us() as f64))
}

/// Sums the files below `folder` whose extension is wanted. A running node can delete a file at any time.
pub(super) fn file_bytes(folder: &Path, is_wanted: fn(&str) -> bool) -> u64 {
    let bytes = |entry: fs::DirEntry| match (entry.path(), entry.metadata().ok()?) {
        (path, metadata) if metadata.is_dir() => Some(file_bytes(&path, is_wanted)),
        (path, metadata) => is_wanted(path.extension().unwrap_or_default().to_str()?).then_some(metadata.len()),
    };
    fs::read_dir(folder).into_iter().flatten().flatten().filter_map(bytes).sum()
}

/// Sums a status value over all nodes. Fails if any node does not reply within `limit`.
pub(super) async fn total(cluster: &Cluster, limit: Duration, of: impl Fn(&NodeStatus) -> u64) -> Outcome<u64> {
    ClusterStatus::poll(&cluster.client, limit).await.nodes.into_iter().map(|(_, status)| Ok(of(&status?))).sum()
}

/// Sends the words of `line` on a new connection, and returns the reply as text.
pub(super) async fn command(server: &impl ToString, line: &str) -> Outcome<String> {
    ask(&server.to_string(), line, false).await
}

async fn ask(server: &str, line: &str, needs_data: bool) -> Outcome<String> {
    let reply =
        async { Outcome::Ok(pipeline::send(&mut Wire::open(server).await?, &[words(line)], needs_data).await??) };
    let reply = timeout(TIMEOUT, reply).await.unwrap_or_else(|_| Err("no answer".into()));
    reply.map_err(|error| format!("{server}: {error}").into())
}

/// Waits until a starting node answers the command `line` with data.
pub(super) async fn until_answered(node: &Node, line: &str) -> Outcome<()> {
    retry(TIMEOUT, 10, || ask(&node.resp, line, true)).await.map(drop).map_err(|_| node.failure("does not answer"))
}
