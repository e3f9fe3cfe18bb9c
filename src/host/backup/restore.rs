//! Restores one member of a backup into an empty data directory.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use super::objects::ReadError;
use super::{BackupError, Manifest, Target, blocking, objects, open_read_only};
use crate::data::id::NodeId;
use crate::net::admin::AdminClient;
use crate::net::tls::Identity;
use crate::node::backup::{co_owner_batch, restore_batch};
use crate::node::migrate;
use crate::ring::record::Record;
use crate::storage::folder::RestoreFolder;
use crate::storage::{SharedStorage, StoreError};
use crate::wire::admin::{AdminReply, AdminRequest};
use crate::wire::backup::MemberFiles;

/// The number of files that are downloaded at once.
const DOWNLOADS_MAX: usize = 4;
/// The memory budget of the restored store while it is open to be migrated and to get its cluster record.
const STORE_BYTES: u64 = 64 << 20;
/// The time that a node at a member's address gets to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn download_member(
    target: &Target,
    member: &MemberFiles,
    folder: &Path,
    advance: &impl Fn(u64),
) -> Result<(), ReadError> {
    let downloads = stream::iter(&member.files).map(|file| objects::download(target, file, folder, advance));
    downloads.buffer_unordered(DOWNLOADS_MAX).try_collect().await
}

/// Opens a downloaded checkpoint for writing, and converts it to the latest format.
pub(super) fn open_migrated(path: &Path) -> Result<SharedStorage, StoreError> {
    let store = crate::host::open_store(path, STORE_BYTES)?;
    migrate::run(&*store, None)?;
    Ok(store)
}

/// Fills the data directory `data` for the member `name` of the cluster `cluster`, whose record is `record`. A member
/// that the backup lacks gets an empty store. `advance` receives the number of bytes of each download step.
///
/// After an error or an interruption, no node starts in the directory, and a repeated restore resumes.
pub(crate) async fn restore_member(
    target: &Target,
    manifest: &Manifest,
    record: &Record,
    (cluster, name): (&str, &str),
    data: &Path,
    advance: &impl Fn(u64),
) -> Result<(), BackupError> {
    let member = manifest.members.get(name);
    let names: Vec<&str> = member.iter().flat_map(|member| &member.files).map(|file| file.name.as_str()).collect();
    let folder = RestoreFolder::begin(data, &names)?;
    let (store_path, record, me) = (folder.store_path(), record.clone(), NodeId::from_name(name));
    if let Some(member) = member {
        download_member(target, member, &store_path, advance).await.map_err(|error| match error {
            ReadError::Damaged(why) if manifest.layout.replicas > 1 && manifest.members.len() > 1 => BackupError(format!(
                "{why}\nTo start {name} empty and let it copy its data from the other replicas, add --from-replicas to \
                 the restore. Writes that fewer than a majority of their owners acknowledged may be lost."
            )),
            error => error.into(),
        })?;
        // Opening for writing would create whatever is missing, so first make sure that the files are a whole store.
        drop(open_read_only(&store_path)?);
    }
    blocking(move || {
        let store = open_migrated(&store_path)?;
        store.commit(&co_owner_batch(&*store, me)?, true)?;
        store.commit(&restore_batch(&*store, record)?, true)?;
        Ok(store.flush()?)
    })
    .await?;
    Ok(folder.finish(name, cluster)?)
}

/// Fails if a node of another cluster answers at an address in `record`. The restored nodes would dial it, and a node
/// stops serving when most of its peers appear to have another layout.
pub(crate) async fn refuse_other_clusters(identity: Identity, record: &Record) -> Result<(), BackupError> {
    let client = AdminClient::new(identity, PROBE_TIMEOUT).map_err(|error| BackupError(error.to_string()))?;
    let addresses = || record.layout.members.iter().map(|member| &member.quic);
    let replies = join_all(addresses().map(|address| client.call(address, AdminRequest::Status, PROBE_TIMEOUT))).await;
    client.close().await;
    for (reply, address) in replies.into_iter().zip(addresses()) {
        if let Ok(AdminReply::Status(status)) = reply
            && status.record.origin != record.origin
        {
            return Err(BackupError(format!(
                "{} is running at {address} and belongs to another cluster or another restore. Stop all nodes of the \
                 old cluster, or give the new addresses in [layout]; and restore every node with the same backup, \
                 --restore-id and addresses",
                status.member.name
            )));
        }
    }
    Ok(())
}
