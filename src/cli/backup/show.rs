//! Formats the results of the backup commands as text and as JSON.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::render;
use crate::host::backup::Manifest;
use crate::net::entropy;
use crate::wire::backup::{BackupSummary, Listing, OTHER_LAYOUT, PruneReport};

/// Returns the time since the backup began. Writes that were acknowledged since then may be missing from it.
pub(super) fn age(summary: &BackupSummary) -> Duration {
    Duration::from_millis(entropy::wall_ms().saturating_sub(summary.began_ms))
}

fn state(summary: &BackupSummary) -> &'static str {
    if summary.missing.is_empty() { "complete" } else { "partial" }
}

pub(super) fn created(summary: &BackupSummary) -> String {
    format!(
        "Backup {} is {}: {}, {}, of which {} were uploaded, in {}.\n",
        summary.id,
        state(summary),
        render::counted(summary.members.into(), "node"),
        render::bytes(summary.bytes),
        render::bytes(summary.uploaded_bytes),
        render::duration(Duration::from_millis(summary.duration_ms)),
    )
}

pub(super) fn warn_if_partial(summary: &BackupSummary) {
    for (name, why) in &summary.missing {
        eprintln!("warning: backup {} lacks {name}: {}", summary.id, render::text(why.as_bytes()));
    }
    if !summary.missing.is_empty() {
        eprintln!(
            "warning: a partial backup is certain to hold only the writes that a majority of owners acknowledged"
        );
    }
}

pub(super) fn summary_json(summary: &BackupSummary) -> Value {
    let missing: Vec<Value> =
        summary.missing.iter().map(|(name, why)| json!({ "name": name, "reason": why })).collect();
    json!({
        "id": summary.id, "cluster": summary.cluster, "series": summary.series, "state": state(summary),
        "began_ms": summary.began_ms, "age_ms": age(summary).as_millis() as u64, "duration_ms": summary.duration_ms,
        "nodes": summary.members, "missing": missing, "bytes": summary.bytes, "uploaded_bytes": summary.uploaded_bytes,
    })
}

pub(super) fn listing(listing: &Listing) -> String {
    if listing.backups.is_empty() {
        return "There are no backups.\n".to_owned();
    }
    let header = ["ID", "BEGAN", "AGE", "STATE", "NODES", "SIZE", "UPLOADED", "CLUSTER", "SERIES"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    rows.extend(listing.backups.iter().map(|summary| {
        vec![
            summary.id.clone(),
            Manifest::time_text(summary.began_ms),
            render::duration(age(summary)),
            state(summary).to_owned(),
            format!(
                "{}/{}",
                summary.members,
                summary.members as usize + summary.missing.iter().filter(|(name, _)| name != OTHER_LAYOUT).count()
            ),
            render::bytes(summary.bytes),
            render::bytes(summary.uploaded_bytes),
            summary.cluster.clone(),
            summary.series.clone(),
        ]
    }));
    render::columns(&rows)
}

pub(super) fn listing_json(listing: &Listing) -> Value {
    let backups: Vec<Value> = listing.backups.iter().map(summary_json).collect();
    let unreadable: Vec<Value> =
        listing.unreadable.iter().map(|(id, why)| json!({ "id": id, "reason": why })).collect();
    json!({ "backups": backups, "unreadable": unreadable })
}

pub(super) fn pruned(report: &PruneReport, is_dry_run: bool) -> String {
    let (verb, mut text) = (if is_dry_run { "Would delete" } else { "Deleted" }, String::new());
    for id in &report.deleted {
        let _ = writeln!(text, "{verb} backup {id}.");
    }
    format!(
        "{text}{verb} {} ({}), keeping {}.\n",
        render::counted(report.objects_deleted, "unused object"),
        render::bytes(report.bytes_freed),
        render::counted(report.kept, "backup"),
    )
}

pub(super) fn pruned_json(report: &PruneReport, is_dry_run: bool) -> Value {
    json!({
        "dry_run": is_dry_run, "deleted": report.deleted, "kept": report.kept,
        "objects_deleted": report.objects_deleted, "bytes_freed": report.bytes_freed,
    })
}
