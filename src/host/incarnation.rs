//! Chooses the incarnation of a starting node. `node::replica::resume` has the rules; this file gathers the evidence
//! from the machine and from the other members.

use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, UNIX_EPOCH};

use tokio::task::JoinSet;

use super::clock;
use super::handle::Handle;
use super::shared::LaneShared;
use crate::data::id::{Incarnation, NodeId, hash64};
use crate::net::admin::AdminClient;
use crate::net::link::Link;
use crate::net::tls::{Identity, Role};
use crate::node::last_stop::{LastStop, StopMark};
use crate::node::replica::resume;
use crate::ring::record::Record;
use crate::ring::view::View;
use crate::storage::{DamageMarker, DataFolder, Start, Storage, StoreError};
use crate::wire::admin::{AdminReply, AdminRequest, DotClaim};

/// The time limit for reaching a member. A member that is down delays the start by this long.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the way in which the previous run in a data directory ended.
pub(super) fn last_stop(start: &Start, now_ms: u64) -> LastStop {
    let mark = match start.clean {
        Some(_) => StopMark::Clean { at_ms: start.stopped_ms },
        None if start.first => StopMark::NewDisk,
        None => StopMark::Missing,
    };
    LastStop::of(mark, now_ms)
}

/// The facts from which a starting node chooses its incarnation.
pub(super) struct Evidence<'a> {
    pub me: NodeId,
    pub start: Start,
    pub folder: &'a DataFolder,
    pub store: &'a (dyn Storage + Sync),
    pub record: &'a Record,
    pub identity: &'a Identity,
}

impl Evidence<'_> {
    /// Returns the node's incarnation and records it in the store.
    pub(super) async fn choose(&self, last_stop: LastStop) -> Result<Incarnation, StoreError> {
        let was_healthy = DamageMarker::new(&self.folder.store_path()).begin_run();
        let resumed = match self.start.clean.filter(|_| last_stop == LastStop::Recent) {
            Some(incarnation) => Ok(incarnation),
            None => self.resume(was_healthy).await,
        };
        let (first, why_new) = (self.start.first, resumed.as_ref().err());
        let incarnation = resumed.as_ref().map_or_else(|_| Incarnation(clock::random_u64()), |resumed| *resumed);
        tracing::info!(%incarnation, resumed = resumed.is_ok(), why_new = why_new.filter(|_| !first), "chose an incarnation");
        if let Some(environment) = self.environment(self.start.starts) {
            self.store.commit(&resume::record_run(incarnation, environment), false)?;
        }
        Ok(incarnation)
    }

    /// Returns the previous incarnation, or the reason why the node must not resume it.
    /// `was_healthy` is false if the previous run's store failed: a failed fsync can drop commits without a reboot.
    async fn resume(&self, was_healthy: bool) -> Result<Incarnation, String> {
        let previous = match (self.start.clean, self.environment(self.start.starts - 1)) {
            (None, Some(environment)) if was_healthy => {
                resume::previous_run(self.store, environment).map_err(|why| why.to_string())?
            }
            (clean, _) => clean,
        };
        let previous = previous.ok_or("the store may have lost writes")?;
        let claim =
            resume::claim(self.store, &View::of_record(self.record), previous).map_err(|why| why.to_string())?;
        self.ask_members(claim.ok_or("a confirmation needs another member")?).await?;
        Ok(previous)
    }

    /// Asks all other members at once to confirm the claim. Fails as soon as one of them does not.
    async fn ask_members(&self, claim: DotClaim) -> Result<(), String> {
        let client = AdminClient::new(self.identity.clone(), DIAL_TIMEOUT).map_err(|why| why.to_string())?;
        let mut calls = JoinSet::new();
        for member in self.record.active().filter(|member| member.id != self.me).cloned() {
            let (client, request) = (client.clone(), AdminRequest::ConfirmDots(claim.clone()));
            calls.spawn(async move {
                match client.call(&member.quic, request, REPLY_TIMEOUT).await {
                    Ok(AdminReply::DotsConfirmed { by: Some(node) }) if node == member.id => Ok(()),
                    Ok(_) => Err(format!("{} cannot rule out that this store has lost writes", member.name)),
                    Err(why) => Err(format!("{} did not answer: {why}", member.name)),
                }
            });
        }
        while let Some(answer) = calls.join_next().await {
            answer.map_err(|why| why.to_string())??;
        }
        Ok(())
    }

    /// Hashes the machine's boot, the identity of the store's directory and the number of a start. The hash changes
    /// with a reboot, with a copy of the directory, and with a run of a release that writes no run record.
    fn environment(&self, start: u64) -> Option<u64> {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let directory = std::fs::metadata(self.folder.store_path()).ok()?;
        let born = directory.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        Some(hash64(format!("{boot} {} {} {} {start}", directory.dev(), directory.ino(), born.as_nanos()).as_bytes()))
    }
}

/// Answers the claim of a restarting member.
pub(super) async fn confirm_dots(handle: &Handle, shared: &LaneShared, link: &Link, claim: DotClaim) -> AdminReply {
    if link.peer().role() != Role::Node {
        return AdminReply::NotAdmin;
    }
    let view = handle.view();
    let confirms = shared.run_blocking("checking a member's dots", move |store| resume::confirms(store, &view, &claim));
    AdminReply::DotsConfirmed { by: (confirms.await == Ok(true)).then(|| handle.me()) }
}
