//! Repairs a damaged store before its node starts. `node::damage` decides what goes; this file does the I/O.
//!
//! A checksum error stops the store, because it can interrupt a batch at any point. The node then starts again, asks the other
//! holders whether their copies of the damaged partitions are sound, and deletes its own. If RocksDB cannot get past the damaged
//! block, the node copies everything else into a new store.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use thiserror::Error;
use tokio::task::JoinSet;

use super::handle::Handle;
use super::options::NodeConfig;
use super::shared::LaneShared;
use super::{clock, memory_shares, open_store};
use crate::data::collect::CollectTree;
use crate::data::id::Partition;
use crate::net::admin::AdminClient;
use crate::net::link::Link;
use crate::net::tls::{Identity, Role};
use crate::node::damage::{self, Damage, KeyRange};
use crate::node::migrate;
use crate::ring::record::Record;
use crate::ring::view::View;
use crate::storage::{Batch, DamageMarker, DamageSite, SharedStorage, Space, Storage, StoreError, survives_restart};
use crate::wire::admin::{AdminReply, AdminRequest};

/// A node whose repair has found no sound copy tries again after between this time and three times this time. Two such nodes
/// must not always be down together, because each may need the other's answer.
const RETRY_MS: u64 = 5_000;
const POLL_PAUSE: Duration = Duration::from_millis(200);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that another holder gets to read its copy of one partition.
const CHECK_TIMEOUT: Duration = Duration::from_secs(600);
/// The `Meta` key of the Unix milliseconds of the latest repairs, as big-endian numbers.
const REPAIRS_KEY: &[u8] = b"Repairs";
/// A disk that needs more repairs than this within [`REPAIRS_WINDOW_MS`] is failing, and its node stays stopped.
const REPAIRS_MAX: usize = 8;
const REPAIRS_WINDOW_MS: u64 = 3_600_000;
/// A rebuild writes batches of about this many bytes.
const COPY_BYTES: usize = 4 << 20;
/// A key that follows every key of a store.
const END: [u8; 3] = [u8::MAX; 3];

/// What a start has done about the damage that an earlier run recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Repair {
    /// No damage was recorded.
    Needless,
    /// The store works again, and the node must copy this many partitions.
    Done { partitions: u64 },
    /// The store stays stopped until other holders answer.
    Postponed,
    /// The store stays stopped until an operator acts.
    Impossible,
}

/// The reason why a store stays damaged.
#[derive(Debug, Error)]
enum Obstacle {
    #[error("no other node has confirmed a sound copy of {0} of the damaged partitions")]
    Unconfirmed(usize),
    #[error("{0}")]
    Refused(&'static str),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot rebuild the store: {0}")]
    Files(#[from] io::Error),
}

/// Returns true if a node with this record can copy a damaged partition from another node.
fn is_possible(record: &Record) -> bool {
    record.layout.replicas > 1 && record.layout.members.len() > 1
}

pub(super) async fn pause_before_retry() {
    tokio::time::sleep(Duration::from_millis(RETRY_MS + clock::random_u64() % (2 * RETRY_MS))).await;
}

/// Returns once damage has stopped the store of a node that can repair it.
pub(super) async fn until_damaged(handle: &Handle) {
    let is_damaged = || handle.fenced().is_some_and(|cause| survives_restart(&cause));
    while !(is_damaged() && is_possible(&handle.control().snapshot().record)) {
        tokio::time::sleep(POLL_PAUSE).await;
    }
    // The requests in flight get their errors first.
    tokio::time::sleep(POLL_PAUSE).await;
}

/// Repairs the closed store in `path`, if an earlier run has marked it as damaged.
pub(super) async fn run(config: &NodeConfig, path: &Path, identity: &Identity) -> Repair {
    // An interrupted rebuild leaves the new store or the old one here, and the other in `path`.
    drop(fs::remove_dir_all(path.with_extension("rebuilt")));
    let marker = DamageMarker::new(path);
    if marker.cause().is_none() {
        return Repair::Needless;
    }
    loop {
        let obstacle = match repair(config, path, identity, marker.site()).await {
            Ok(partitions) => {
                tracing::warn!(
                    partitions,
                    "repaired the store; this node copies the damaged partitions from the others"
                );
                return Repair::Done { partitions };
            }
            Err(obstacle) => obstacle,
        };
        tracing::error!("cannot repair the store: {obstacle}");
        match (obstacle, marker.site()) {
            // A start reads the other spaces, so it would only fail.
            (Obstacle::Unconfirmed(_), Some(DamageSite::Read(space, _))) if space != Space::Rows => {
                pause_before_retry().await
            }
            (Obstacle::Unconfirmed(_), _) => return Repair::Postponed,
            _ => return Repair::Impossible,
        }
    }
}

async fn blocking<T: Send + 'static>(
    store: &SharedStorage,
    work: impl FnOnce(&dyn Storage) -> Result<T, Obstacle> + Send + 'static,
) -> Result<T, Obstacle> {
    let store = store.clone();
    tokio::task::spawn_blocking(move || work(&*store)).await.map_err(io::Error::other)?
}

/// Returns the number of partitions that the store has lost.
async fn repair(
    config: &NodeConfig,
    path: &Path,
    identity: &Identity,
    site: Option<DamageSite>,
) -> Result<u64, Obstacle> {
    let memory_bytes = memory_shares(config).store_bytes;
    let store = open_store(path, memory_bytes)?;
    // A repair precedes the migration, which would stop at the damage.
    let record = migrate::control_state(&*store)?.map(|state| state.record).filter(is_possible);
    let record = record.ok_or(Obstacle::Refused("that needs a second replica"))?;
    let (record, counted) = (record.with_current_addresses(config.first_layout()), count_repair(&*store)?);
    if !damage::has_sound_node_records(&*store)? {
        return Err(Obstacle::Refused("the damage is in records that belong to no single partition"));
    }
    let count = record.layout.partitions;
    let find = |suspects: Vec<Partition>| blocking(&store, move |store| Ok(Damage::find(store, suspects, count)?));
    let all = || (0..count).map(Partition).collect();
    let suspect = match &site {
        Some(DamageSite::Read(space, key)) => damage::partition_of(*space, key),
        _ => None,
    };
    let mut found = find(suspect.into_iter().collect()).await?;
    if found.is_empty() {
        tracing::info!("reading the whole store to find the damage");
        found = find(all()).await?;
    }
    if found.is_empty() && site.is_none() {
        return Err(Obstacle::Refused("all checksums are right, so a row was stored wrongly"));
    }
    if let Some(first) = found.partitions.first().filter(|_| site.is_none()) {
        // A start after a crash must know that checksums were wrong, even if this repair has removed them by then.
        DamageMarker::new(path).add_site(&DamageSite::Read(Space::Rows, first.0.to_be_bytes().to_vec()))?;
    }
    confirm(config, identity, &record, &found.partitions).await?;
    let mut lost = found.partitions.clone();
    if site != Some(DamageSite::Engine) {
        let is_written = discard(&*store, &found, &counted).is_ok();
        if is_written && find(lost.iter().copied().collect()).await?.is_empty() && store.check().is_ok() {
            DamageMarker::new(path).remove()?;
            return Ok(lost.len() as u64);
        }
        found = find(all()).await?;
        confirm(config, identity, &record, &found.partitions).await?;
        lost.extend(&found.partitions);
    }
    if store.free_bytes().is_some_and(|free| free < store.size_bytes() + store.spare_bytes()) {
        return Err(Obstacle::Refused("the disk lacks the space for a second copy of the store"));
    }
    tracing::warn!("copying the readable partitions into a new store");
    let rebuilt = path.with_extension("rebuilt");
    let target = open_store(&rebuilt, memory_bytes)?;
    blocking(&store, move |store| {
        copy_except(store, &*target, found.ranges().collect())?;
        discard(&*target, &found, &counted)?;
        Ok(target.flush()?)
    })
    .await?;
    drop(store);
    exchange(path, &rebuilt)?;
    fs::remove_dir_all(&rebuilt)?;
    Ok(lost.len() as u64)
}

/// Returns the next value of [`REPAIRS_KEY`], or fails if the store has been repaired too often.
fn count_repair(store: &dyn Storage) -> Result<Vec<u8>, Obstacle> {
    let (stored, now_ms) = (store.get(Space::Meta, REPAIRS_KEY)?.unwrap_or_default(), clock::wall_ms());
    let times = stored.as_chunks().0.iter().copied().map(u64::from_be_bytes);
    let recent: Vec<u64> = times.filter(|at_ms| at_ms.abs_diff(now_ms) < REPAIRS_WINDOW_MS).collect();
    match recent.len() < REPAIRS_MAX {
        true => Ok(recent.into_iter().chain([now_ms]).flat_map(u64::to_be_bytes).collect()),
        false => Err(Obstacle::Refused("it has needed eight repairs within an hour; replace the disk")),
    }
}

fn discard(store: &dyn Storage, damage: &Damage, repairs: &[u8]) -> Result<(), StoreError> {
    let mut batch = damage.discard_batch(store)?;
    batch.put(Space::Meta, REPAIRS_KEY, repairs.to_vec());
    store.commit(&batch, true)
}

/// Fails unless, for each of the `partitions`, another holder has a sound copy.
async fn confirm(
    config: &NodeConfig,
    identity: &Identity,
    record: &Record,
    partitions: &BTreeSet<Partition>,
) -> Result<(), Obstacle> {
    let client = AdminClient::new(identity.clone(), DIAL_TIMEOUT).map_err(|why| io::Error::other(why.to_string()))?;
    let (view, mut calls, mut left) = (View::of_record(record), JoinSet::new(), partitions.clone());
    for member in record.active().filter(|member| member.id != config.id()).cloned() {
        let asked: Vec<Partition> = partitions.iter().copied().filter(|at| view.is_holder(*at, member.id)).collect();
        let (client, timeout) = (client.clone(), CHECK_TIMEOUT * asked.len() as u32);
        if !asked.is_empty() {
            calls.spawn(async move { client.call(&member.quic, AdminRequest::CheckCopies(asked), timeout).await });
        }
    }
    while !left.is_empty()
        && let Some(reply) = calls.join_next().await
    {
        if let Ok(Ok(AdminReply::SoundCopies(sound))) = reply {
            left.retain(|partition| !sound.contains(partition));
        }
    }
    if left.is_empty() { Ok(()) } else { Err(Obstacle::Unconfirmed(left.len())) }
}

/// Answers a damaged member's question. This reads whole partitions, so it must not run on the admin task.
pub(super) async fn check_copies(
    handle: Handle,
    shared: Arc<LaneShared>,
    link: Link,
    asked: Vec<Partition>,
) -> AdminReply {
    if link.peer().role() != Role::Node {
        return AdminReply::NotAdmin;
    }
    let mut sound = Vec::new();
    for partition in asked.into_iter().collect_tree::<BTreeSet<_>>() {
        // Two damaged nodes may each have the copy that the other needs. A store that stopped for another cause does not count.
        let is_usable = shared.store.fenced().is_none_or(|cause| survives_restart(&cause));
        if is_usable && link.end().is_none() && handle.view().is_holder(partition, handle.me()) {
            let checked = blocking(shared.store.inner(), move |store| Ok(damage::has_sound_copy(store, partition)?));
            sound.extend(checked.await.is_ok_and(|is_sound| is_sound).then_some(partition));
        }
    }
    AdminReply::SoundCopies(sound)
}

/// Copies all keys outside the ranges `skipped` to `target`.
fn copy_except(source: &dyn Storage, target: &dyn Storage, mut skipped: Vec<KeyRange>) -> Result<(), StoreError> {
    skipped.extend(Space::ALL.map(|space| (space, END.to_vec(), Vec::new())));
    skipped.sort();
    let mut from = Vec::new();
    for (space, to, next) in skipped {
        let (mut batch, mut written) = (Batch::new(), Ok(()));
        source.scan_once(space, &from, &to, &mut |key, value| {
            batch.put(space, key.to_vec(), value.to_vec());
            if batch.bytes() >= COPY_BYTES {
                written = target.commit(&std::mem::take(&mut batch), false);
            }
            written.is_ok()
        })?;
        written.and_then(|()| target.commit(&batch, false))?;
        from = next;
    }
    Ok(())
}

/// Swaps two directories of one parent in a single durable step, so that a crash leaves a whole store in place.
fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    let (first, second) = (CString::new(one.as_os_str().as_bytes())?, CString::new(other.as_os_str().as_bytes())?);
    // SAFETY: both pointers are to C strings that outlive the call.
    #[cfg(target_os = "linux")]
    let result = unsafe {
        libc::syscall(
            libc::SYS_renameat2,
            libc::AT_FDCWD,
            first.as_ptr(),
            libc::AT_FDCWD,
            second.as_ptr(),
            libc::RENAME_EXCHANGE,
        )
    };
    // SAFETY: as above.
    #[cfg(not(target_os = "linux"))]
    let result = unsafe { libc::renamex_np(first.as_ptr(), second.as_ptr(), libc::RENAME_SWAP) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    fs::File::open(one.parent().unwrap_or(one))?.sync_all()
}
