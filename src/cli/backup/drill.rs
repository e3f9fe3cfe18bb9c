//! `tidewater backup verify --restore`, or "drill": restores a backup into a scratch cluster on this machine, and
//! compares the cluster with the backup's inventories, which describe the checkpoint (store snapshot) of each member.
//!
//! 1. Each restored store must have exactly the rows and hints that its checkpoint had.
//! 2. The nodes must start and get in sync. The recovery time ends there.
//! 3. Every key must be readable from all of its owners, and the key count must be in the range the inventories allow.
//! 4. Every owner must have applied every write that any checkpoint held.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::download_progress;
use crate::admin::ClusterStatus;
use crate::admin::certificates::admin_identity;
use crate::cli::CliError;
use crate::cli::connect::FRAME_BYTES_MAX;
use crate::client::{Client, ClientOptions};
use crate::data::consistency::{Consistency, Level};
use crate::data::id::NodeId;
use crate::devcluster::{ClusterSpec, LocalCluster, Purpose, StopSignals, create_restored, own_program};
use crate::host::backup::{Manifest, Target, check_convergence, check_store};
use crate::net::entropy;
use crate::node::backup::{Expected, Inventory};
use crate::ring::view::View;
use crate::storage::DataFolder;
use crate::transfer::export::{self, ExportOptions};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const STOP_GRACE: Duration = Duration::from_secs(60);
const READS_IN_FLIGHT: u16 = 256;

pub(super) struct Options<'a> {
    /// An empty directory for the scratch cluster.
    pub scratch: &'a Path,
    pub wait: Duration,
    pub quiet: bool,
}

/// The measurements of a successful drill.
pub(super) struct DrillReport {
    /// The total time taken to restore the files of all members, which are restored one after the other.
    pub download: Duration,
    /// The time from starting the nodes until all were in sync.
    pub catch_up: Duration,
    pub keys: u64,
}

/// A scratch cluster that is in sync, with a client that reads from all owners.
pub(super) struct Restored<'a> {
    cluster: &'a mut LocalCluster,
    pub client: Client,
    download: Duration,
    catch_up: Duration,
}

/// Runs `work` with a private directory below `parent` and a slot for a scratch cluster. Stops that cluster and deletes the
/// directory however the work ends, also after Ctrl-C.
pub(super) async fn in_scratch<T>(
    parent: Option<&Path>,
    work: impl AsyncFnOnce(&Path, &mut Option<LocalCluster>) -> Result<T, CliError>,
) -> Result<T, CliError> {
    let mut stop = StopSignals::listen()?;
    let parent = parent.map_or_else(std::env::temp_dir, Path::to_path_buf);
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let scratch = tempfile::Builder::new().prefix("tidewater-verify-").permissions(private).tempdir_in(&parent);
    let scratch = scratch.map_err(CliError::io(format!("cannot create a directory in {}", parent.display())))?;
    let mut cluster = None;
    let result = tokio::select! {
        result = work(scratch.path(), &mut cluster) => result,
        () = stop.received() => Err(CliError::failed("interrupted")),
    };
    if let Some(mut cluster) = cluster {
        cluster.stop_all(Duration::ZERO).await;
    }
    result
}

/// Runs the first two steps of the drill. The scratch cluster is put in `slot`, so that the caller can stop it after an
/// error or a signal.
pub(super) async fn restore<'a>(
    target: &Target,
    manifest: &Manifest,
    inventories: &BTreeMap<NodeId, Inventory>,
    Options { scratch, wait, quiet }: Options<'_>,
    slot: &'a mut Option<LocalCluster>,
) -> Result<Restored<'a>, CliError> {
    let (data, began) = (scratch.join("cluster"), entropy::instant());
    let spec = free_ports(manifest.layout.members.len() as u16)?;
    let advance = download_progress("restore", manifest.summary().bytes, quiet);
    create_restored(&data, &spec, target, manifest, Purpose::Drill, &advance).await?;
    drop(advance);
    let download = began.elapsed();

    let cluster = slot.insert(LocalCluster::open(&data, &ClusterSpec::default(), own_program()?)?);
    for node in cluster.nodes() {
        if let Some(inventory) = inventories.get(&NodeId::from_name(&node.name)) {
            check_store(&DataFolder::store_in(&node.store), &node.name, inventory).await?;
        }
    }
    let began = entropy::instant();
    cluster.start_all(wait).await?;
    let client = Client::connect(ClientOptions {
        consistency: Consistency { read: Level::All, owners_only: true, ..Consistency::default() },
        timeout: REQUEST_TIMEOUT,
        frame_bytes_max: FRAME_BYTES_MAX,
        ..ClientOptions::new(cluster.addresses(), admin_identity(&cluster.tls_dir())?)
    })
    .await?;
    until_in_sync(&client, wait).await?;
    Ok(Restored { cluster, client, download, catch_up: began.elapsed() })
}

/// Runs the drill. `slot` is as for [`restore`].
pub(super) async fn run(
    target: &Target,
    manifest: &Manifest,
    inventories: &BTreeMap<NodeId, Inventory>,
    options: Options<'_>,
    slot: &mut Option<LocalCluster>,
) -> Result<DrillReport, CliError> {
    let (scratch, quiet) = (options.scratch, options.quiet);
    let Restored { cluster, client, download, catch_up } =
        restore(target, manifest, inventories, options, slot).await?;
    let view = View::new(Arc::new(manifest.layout.clone()));
    let expected = Expected::of(&view, manifest.phase, inventories);
    let keys = read_everything(&client, scratch, quiet).await?;
    client.close();
    if !expected.keys.contains(&keys) {
        let (least, most) = expected.keys.clone().into_inner();
        return Err(CliError::failed(format!("the restored cluster has {keys} keys instead of {least} to {most}")));
    }
    cluster.stop_all(STOP_GRACE).await;
    for node in cluster.nodes() {
        check_convergence(&node.store, &node.name, &view, &expected).await?;
    }
    Ok(DrillReport { download, catch_up, keys })
}

async fn until_in_sync(client: &Client, wait: Duration) -> Result<(), CliError> {
    let began = entropy::instant();
    loop {
        let status = ClusterStatus::poll(client, REQUEST_TIMEOUT).await;
        if status.is_in_sync() {
            return Ok(());
        }
        let has_failed = status.nodes.iter().any(|(_, node)| node.as_ref().is_ok_and(|node| node.fenced.is_some()));
        if has_failed || began.elapsed() > wait {
            return Err(CliError::failed(format!("the restored cluster did not get in sync:\n{}", status.text())));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads every value and expiry as an export does, and returns the number of keys.
async fn read_everything(client: &Client, scratch: &Path, quiet: bool) -> Result<u64, CliError> {
    let out = Some(scratch.join("export.ndjson"));
    let options = ExportOptions { out, prefix: None, namespace: None, concurrency: READS_IN_FLIGHT, quiet };
    let report = export::run(client, options).await?;
    match report.unread {
        0 => Ok(report.keys),
        unread => Err(CliError::failed(format!("{unread} keys of the restored cluster cannot be read"))),
    }
}

/// Returns ports for `nodes` nodes that are free now, below the range from which the kernel assigns ports.
fn free_ports(nodes: u16) -> Result<ClusterSpec, CliError> {
    let is_free = |port| {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
    };
    let mut candidates = (0..100).map(|_| 21_000 + (entropy::random_u64() % 9_000) as u16);
    let first = candidates.find(|first| (*first..first + 2 * nodes).all(is_free));
    let first = first.ok_or_else(|| CliError::failed("there are no free ports for the scratch cluster"))?;
    let (resp_port, quic_port, http_port) = (Some(first), Some(first), Some(first + nodes));
    Ok(ClusterSpec { resp_port, quic_port, http_port, ..ClusterSpec::default() })
}
