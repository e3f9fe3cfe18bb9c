//! One sample of every backup message, for the test that pins the encodings of version 6.

use bytes::Bytes;

use super::*;
use crate::wire::admin::{AdminFrame, AdminReply, AdminRequest};
use crate::wire::codec;

pub(crate) fn encodings() -> Vec<(&'static str, Bytes)> {
    let text = |text: &str| text.to_owned();
    let request = |request| AdminFrame::Request { ticket: 7, request: AdminRequest::Backup(request) };
    let reply = |reply| AdminFrame::Reply { ticket: 7, reply: AdminReply::Backup(reply) };
    let step = |step| request(BackupRequest::Step { id: text("i"), step });
    let member = |status| reply(BackupReply::Member(status));
    let file = BackupFile { name: text("n"), bytes: 1, sha256: text("h") };
    let files = MemberFiles { files: vec![file.clone()], inventory: file, uploaded_bytes: 2 };
    let summary = BackupSummary {
        id: text("i"),
        cluster: text("c"),
        series: text("s"),
        began_ms: 1,
        duration_ms: 2,
        members: 3,
        missing: vec![(text("n"), text("w"))],
        bytes: 4,
        uploaded_bytes: 5,
    };
    let job =
        JobStatus { id: text("i"), activity: text("a"), done_bytes: 1, total_bytes: 2, outcome: Some(Err(text("w"))) };
    let options = PruneOptions { keep: Some(1), keep_for_ms: Some(2), delete: vec![text("i")], is_dry_run: true };
    let report = PruneReport { deleted: vec![text("i")], kept: 1, objects_deleted: 2, bytes_freed: 3 };
    let location = Location { target: text("t"), endpoint: text("e"), region: text("r") };
    let listing = Listing { backups: vec![summary], unreadable: vec![(text("i"), text("w"))] };
    [
        ("backup-locate", request(BackupRequest::Locate)),
        ("backup-create", request(BackupRequest::Create)),
        ("backup-ask-job", request(BackupRequest::Job { id: text("i") })),
        ("backup-list", request(BackupRequest::List)),
        ("backup-prune", request(BackupRequest::Prune(options))),
        ("backup-begin", step(BackupStep::Begin { member: text("n"), origin: 1, epoch: 2 })),
        ("backup-checkpoint", step(BackupStep::Checkpoint)),
        ("backup-poll", step(BackupStep::Poll)),
        ("backup-end", step(BackupStep::End { began_ms: Some(1) })),
        ("backup-failed", reply(BackupReply::Failed(text("w")))),
        ("backup-located", reply(BackupReply::Located(location))),
        ("backup-job", reply(BackupReply::Job(job))),
        ("backup-listed", reply(BackupReply::Listed(listing))),
        ("backup-pruned", reply(BackupReply::Pruned(report))),
        ("backup-unavailable", member(MemberStatus::Unavailable(text("w")))),
        ("backup-waiting", member(MemberStatus::Waiting)),
        ("backup-working", member(MemberStatus::Working { done_bytes: 1, total_bytes: 2 })),
        ("backup-uploaded", member(MemberStatus::Uploaded(files))),
        ("backup-ended", member(MemberStatus::Ended { objects: vec![text("h")] })),
    ]
    .map(|(name, frame)| (name, codec::encode_v6(&frame)))
    .to_vec()
}
