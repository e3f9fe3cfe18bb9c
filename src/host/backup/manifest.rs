//! The manifest: the JSON file that lists everything in one backup.
//!
//! A manifest is untrusted input, so parsing checks every name that becomes part of a path. It also verifies a
//! checksum, because pruning would delete an object whose hash in the manifest is damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cipher::Encryption;
use super::objects::{is_sha256, sha256};
use super::settings::is_plain_name;
use crate::data::choices::Choices;
use crate::data::collect::CollectTree;
use crate::data::id::{Incarnation, NodeId};
use crate::data::notification::Notified;
use crate::node::backup::restored_record;
use crate::node::migrate;
use crate::ring::circle::Fallbacks;
use crate::ring::layout::Layout;
use crate::ring::policy::{self, Policy};
use crate::ring::record::{Phase, Record};
use crate::ring::recovery::EPOCH_LEAP;
use crate::ring::view::View;
use crate::wire::backup::{BackupFile, BackupSummary, MemberFiles, OTHER_LAYOUT};
use crate::wire::codec::MESSAGE_BYTES_MAX;

/// The version of the manifest and inventory formats.
pub(super) const FORMAT: u64 = 1;
/// The format of an encrypted backup, which a release without encryption must refuse rather than call damaged.
const ENCRYPTED_FORMAT: u64 = 2;
/// The last millisecond of the year 9999.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// The description of one backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub id: String,
    pub cluster: String,
    /// The ID of this backup's series: the sequence of backups of one cluster. Retention applies per series.
    pub series: String,
    pub store_format: u64,
    pub cluster_version: u16,
    /// The hash of the cluster's first layout. `epoch` is the revision of the cluster record that was backed up.
    pub origin: u64,
    pub epoch: u64,
    /// The start of the backup in Unix milliseconds, read before any member paused hinted handoff for it.
    pub began_ms: u64,
    pub duration_ms: u64,
    /// The layout that served reads.
    pub layout: Layout,
    pub limits: SizeLimits,
    /// Some of the incarnations that wrote to the cluster. They distinguish clusters that have the same first layout.
    pub writers: BTreeSet<Incarnation>,
    /// The files of each member in the backup, by its name.
    pub members: BTreeMap<String, MemberFiles>,
    /// The members of the layout that are not in the backup, by name, each with the reason.
    pub missing: BTreeMap<String, String>,
    /// Omitted if empty, which keeps the checksum of a manifest that an earlier release wrote or reads.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub policies: BTreeSet<Policy>,
    #[serde(default, skip_serializing_if = "Fallbacks::is_all")]
    pub fallbacks: Fallbacks,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub levels: Vec<(Policy, Choices)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    #[serde(default, skip_serializing_if = "Notified::is_empty")]
    pub notified: Notified,
    /// The phase of the layout change that makes the backup partial, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<Phase>,
}

/// The size limits set on the backup's coordinator. A restored node needs them to serve the largest keys and values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SizeLimits {
    pub key_bytes_max: u64,
    pub value_bytes_max: u64,
    pub frame_bytes_max: u64,
}

#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    format: u64,
    /// The SHA-256 of `backup` as compact JSON.
    sha256: String,
    backup: T,
}

impl Manifest {
    /// Returns a backup ID such as `20260131T120000Z-1a2b3c4d`. IDs sort by time.
    pub(super) fn new_id(wall_ms: u64, random: u32) -> String {
        format!("{}-{random:08x}", Self::time_text(wall_ms).replace(['-', ':'], ""))
    }

    /// Formats a Unix time in milliseconds like `2026-01-31T12:00:00Z`.
    pub(crate) fn time_text(wall_ms: u64) -> String {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(wall_ms.min(TIME_MS_MAX))).to_string()
    }

    pub(super) fn encode(&self) -> Bytes {
        let format = if self.encryption.is_some() { ENCRYPTED_FORMAT } else { FORMAT };
        let envelope = Envelope { format, sha256: self.checksum(), backup: self };
        serde_json::to_vec_pretty(&envelope).expect("a manifest has only text keys").into()
    }

    /// Parses and validates the manifest that is stored under `id`.
    pub(super) fn decode(id: &str, bytes: &[u8]) -> Result<Self, String> {
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        let damaged = |error: serde_json::Error| format!("it is damaged: {}", error.to_string().escape_debug());
        let format = serde_json::from_slice::<Envelope<serde::de::IgnoredAny>>(bytes).map_err(damaged)?.format;
        if ![FORMAT, ENCRYPTED_FORMAT].contains(&format) {
            return Err(format!("it has format {format}, but this program reads only {FORMAT} and {ENCRYPTED_FORMAT}"));
        }
        let Envelope { sha256, backup, .. } = serde_json::from_slice::<Envelope<Self>>(bytes).map_err(damaged)?;
        backup.validate()?;
        if backup.checksum() != sha256 {
            return Err("it is damaged: its checksum is wrong".to_owned());
        }
        if backup.id != id {
            return Err(format!("it describes the backup {:?}", backup.id));
        }
        Ok(backup)
    }

    fn checksum(&self) -> String {
        sha256(&serde_json::to_vec(self).expect("a manifest has only text keys"))
    }

    fn validate(&self) -> Result<(), String> {
        let (format, version) = (self.store_format, self.cluster_version);
        if !migrate::can_restore(format, version) {
            return Err(format!(
                "it has store format {format} and cluster version {version}; use the release that wrote it"
            ));
        }
        self.layout.validate().map_err(|error| format!("its layout is invalid: {error}"))?;
        policy::validate(&self.policies, &self.levels.iter().cloned().collect_tree())
            .map_err(|error| format!("its policies are invalid: {error}"))?;
        let mut named: Vec<&String> = self.members.keys().chain(self.missing.keys()).collect();
        named.sort_unstable();
        if self.members.is_empty() || !named.into_iter().eq(self.layout.members.iter().map(|member| &member.name)) {
            return Err("its members differ from those of its layout".to_owned());
        }
        let names = [&self.id, &self.cluster, &self.series].into_iter().chain(self.files().map(|file| &file.name));
        if let Some(name) = names.into_iter().find(|name| !is_plain_name(name)) {
            return Err(format!("it contains the unsafe name {name:?}"));
        }
        if let Some(file) = self.files().find(|file| !is_sha256(&file.sha256)) {
            return Err(format!("the hash of {} is not a SHA-256", file.name));
        }
        let is_too_large = |member: &MemberFiles| member.inventory.bytes > MESSAGE_BYTES_MAX as u64;
        if self.members.values().any(is_too_large) || self.layout.version == u64::MAX {
            return Err("it contains a number that is too large".to_owned());
        }
        Ok(())
    }

    /// Returns the record of the cluster that the restore `restore_id` creates. `layout` has the new addresses.
    pub(crate) fn restored_record(&self, restore_id: &str, layout: &Layout) -> Record {
        let record = restored_record(&self.id, restore_id, (self.epoch, self.cluster_version), layout);
        let levels = self.levels.iter().cloned().collect_tree();
        Record { policies: self.policies.clone(), levels, fallbacks: self.fallbacks, notified: self.notified, ..record }
    }

    /// Returns the files and inventories of all members.
    pub(super) fn files(&self) -> impl Iterator<Item = &BackupFile> {
        self.members.values().flat_map(|member| member.files.iter().chain([&member.inventory]))
    }

    pub(super) fn is_complete(&self) -> bool {
        self.missing.is_empty() && self.phase.is_none()
    }

    /// Returns the view by which the backup's checkpoints are judged.
    pub(super) fn view(&self) -> View {
        View::of_record(&Record::first(self.layout.clone()))
    }

    /// Returns how many recoveries the cluster had gone through. Members that a recovery has given up stay behind in this count.
    pub(super) fn recoveries(&self) -> u64 {
        self.epoch / EPOCH_LEAP
    }

    /// Returns the size of one member's checkpoint, which is 0 for a missing member.
    pub(crate) fn member_bytes(&self, name: &str) -> u64 {
        let files = self.members.get(name).into_iter().flat_map(|member| &member.files);
        files.fold(0, |sum, file| file.bytes.saturating_add(sum))
    }

    pub(crate) fn has_member(&self, name: &str) -> bool {
        self.layout.member(NodeId::from_name(name)).is_some()
    }

    pub(crate) fn summary(&self) -> BackupSummary {
        let in_change = |phase: Phase| (OTHER_LAYOUT.to_owned(), format!("a change was in phase {}", phase.name()));
        BackupSummary {
            id: self.id.clone(),
            cluster: self.cluster.clone(),
            series: self.series.clone(),
            began_ms: self.began_ms,
            duration_ms: self.duration_ms,
            members: self.members.len() as u32,
            missing: self.missing.clone().into_iter().chain(self.phase.map(in_change)).collect(),
            bytes: self.files().fold(0, |sum, file| file.bytes.saturating_add(sum)),
            uploaded_bytes: self.members.values().fold(0, |sum, member| member.uploaded_bytes.saturating_add(sum)),
        }
    }
}
