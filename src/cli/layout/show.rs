//! Formats the layout of a cluster and the progress of its change.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::admin::layout::{ChangeProgress, Survey};
use crate::cli::render::{self, columns, counted};
use crate::ring::layout::Member;
use crate::ring::record::{Phase, Record};
use crate::ring::view::View;
use crate::wire::admin::ControlStatus;

/// A member of the old or the new layout, with its role in the layout change.
struct Row<'a> {
    member: &'a Member,
    role: &'static str,
    /// The number of partitions that the member owns in the layout that now serves reads.
    partitions: usize,
    partitions_after: usize,
    status: Option<&'a ControlStatus>,
    is_up: bool,
}

fn rows(survey: &Survey) -> Vec<Row<'_>> {
    let record = &survey.record;
    let [now, after] = [&record.layout, record.target()].map(|layout| View::new(Arc::new(layout.clone())));
    let mut rows: Vec<Row> = record
        .members()
        .map(|member| Row {
            member,
            role: role(record, member),
            partitions: now.partitions_owned(member.id).count(),
            partitions_after: after.partitions_owned(member.id).count(),
            status: survey.status(member),
            is_up: survey.status(member).is_some(),
        })
        .collect();
    rows.sort_by_key(|row| &row.member.name);
    rows
}

fn role(record: &Record, member: &Member) -> &'static str {
    // The layout with the lower version is the one from which the change started.
    let layouts = record.change.iter().map(|change| &change.other).chain([&record.layout]);
    let was_member = layouts.min_by_key(|layout| layout.version).is_some_and(|old| old.member(member.id).is_some());
    match record.target().member(member.id) {
        _ if record.evicted.contains(&member.id) => "evicted",
        None => "leaving",
        Some(_) if was_member => "member",
        Some(_) => "joining",
    }
}

pub(super) fn text(survey: &Survey) -> String {
    let (record, progress) = (&survey.record, ChangeProgress::of(survey));
    let layout = &record.layout;
    let mut text = format!(
        "Layout {}: {}, {}, {}; cluster version {}\n",
        layout.version,
        counted(layout.members.len() as u64, "member"),
        counted(layout.replicas.into(), "replica"),
        counted(layout.partitions.into(), "partition"),
        record.version
    );
    let _ = match &progress {
        Some(progress) => writeln!(text, "Changing to layout {}: {progress}", progress.target),
        None => writeln!(text, "The cluster is stable."),
    };
    let mut table = vec![["NODE", "ZONE", "WEIGHT", "ADDRESS", "ROLE", "UP", "PARTITIONS"].map(str::to_owned).to_vec()];
    table[0].extend(progress.as_ref().map(|_| "PROGRESS".to_owned()));
    for row in rows(survey) {
        let Member { name, zone, weight, quic, .. } = row.member;
        let partitions = match (row.partitions, row.partitions_after) {
            (now, after) if now == after => now.to_string(),
            (now, after) => format!("{now} -> {after}"),
        };
        let up = if row.is_up { "up" } else { "down" };
        let mut cells = [name, zone, &weight.to_string(), quic, row.role, up, &partitions].map(str::to_owned).to_vec();
        cells.extend(progress.as_ref().map(|_| row.status.map_or("-".into(), |status| node_progress(record, status))));
        table.push(cells);
    }
    let _ = write!(text, "\n{}", columns(&table));
    let absent: Vec<&str> = record.active().filter(|it| record.is_absent(it.id)).map(|it| it.name.as_str()).collect();
    if !absent.is_empty() {
        let _ =
            writeln!(text, "\nAbsent: {}. Each takes part again by itself once it has caught up.", absent.join(", "));
    }
    if let Some(progress @ ChangeProgress { disk_full, .. }) = &progress {
        let down = progress.awaited_down();
        let abort =
            if record.phase().is_some_and(|phase| phase < Phase::Switch) { ", or abort the change" } else { "" };
        if !down.is_empty() {
            let down = down.join(", ");
            let _ = writeln!(text, "\nThe change cannot finish without {down}. Start or evict each of them{abort}.");
        }
        if !disk_full.is_empty() {
            let full = disk_full.join(", ");
            let _ = writeln!(text, "\nThe change waits for disk space on {full}. Free some space there{abort}.");
        }
    }
    if record.is_stable() && !record.evicted.is_empty() {
        let _ = writeln!(
            text,
            "\nAn evicted member's copies are missing. Repeat `tidewater layout evict` to restore them."
        );
    }
    if let Some(shortfall) = layout.shortfall().filter(|_| record.is_stable()) {
        let _ = writeln!(text, "\nWarning: {shortfall}");
    }
    text
}

fn node_progress(record: &Record, status: &ControlStatus) -> String {
    match status {
        _ if status.record.epoch < record.epoch => "has not reached this phase".into(),
        _ if status.is_done => "done".into(),
        ControlStatus { partitions_left: 1.., disk_free_bytes: Some(0), .. } => {
            format!("{} %, stopped by a full disk", status.permille / 10)
        }
        ControlStatus { partitions, partitions_left: partitions_left @ 1.., .. } => {
            let left = status.time_left_ms.map(|ms| render::duration(Duration::from_secs(ms / 1_000 + 1)));
            format!(
                "{} %, {} of {partitions} partitions, {}/s{}",
                status.permille / 10,
                partitions.saturating_sub(*partitions_left),
                render::bytes(status.bytes_per_second),
                left.map(|left| format!(", about {left} left")).unwrap_or_default()
            )
        }
        ControlStatus { copies_left: 1.., .. } => {
            format!("handing over {}", counted(status.copies_left.into(), "partition"))
        }
        _ if record.phase().is_some_and(|phase| phase < Phase::Switch) && !record.attendance.absent.is_empty() => {
            "finishing earlier requests or, after a crash, waiting for an absent owner".into()
        }
        _ => "finishing earlier requests and hints".into(),
    }
}

/// Formats the survey as JSON. Scripts depend on the field names.
pub(super) fn json(survey: &Survey) -> Value {
    let record = &survey.record;
    let node = |row: &Row| {
        let progress = row.status.map(|status| {
            json!({
                "epoch": status.record.epoch, "done": status.is_done, "permille": status.permille,
                "partitions": status.partitions, "partitions_left": status.partitions_left,
                "copies_left": status.copies_left, "bytes_received": status.bytes_received,
                "bytes_per_second": status.bytes_per_second, "time_left_ms": status.time_left_ms,
            })
        });
        let figures = json!({
            "role": row.role, "up": row.is_up, "partitions": row.partitions, "partitions_after": row.partitions_after,
            "progress": progress, "absent": record.is_absent(row.member.id),
        });
        member_json(row.member, figures)
    };
    let change = change_json(survey);
    json!({
        "layout": record.layout.version, "epoch": record.epoch, "cluster_version": record.version,
        "replicas": record.layout.replicas, "partitions": record.layout.partitions, "stable": change.is_null(),
        "change": change, "nodes": rows(survey).iter().map(node).collect::<Vec<_>>(),
    })
}

/// Formats the running change as JSON, or returns null if the cluster is stable.
pub(in crate::cli) fn change_json(survey: &Survey) -> Value {
    ChangeProgress::of(survey).map_or(Value::Null, |progress| {
        json!({
            "layout": progress.target, "phase": progress.step(), "permille": progress.permille,
            "bytes_per_second": progress.bytes_per_second,
            "time_left_ms": progress.time_left.map(|left| left.as_millis() as u64),
            "waiting_for": progress.waiting_for, "down": progress.down, "disk_full": progress.disk_full,
        })
    })
}

/// Adds a member's fields to the JSON object `object`.
pub(super) fn member_json(member: &Member, mut object: Value) -> Value {
    let Member { name, zone, quic, resp, http, weight, .. } = member;
    for (field, value) in [("name", name), ("zone", zone), ("quic", quic), ("resp", resp), ("http", http)] {
        object[field] = json!(value);
    }
    object["weight"] = json!(weight);
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::Layout;
    use crate::ring::record::Command;
    use crate::ring::record::tests::layout;

    #[test]
    fn a_joiner_with_a_full_disk_is_named() {
        let before = Record::first(layout(1, &["a"])).successor();
        let next = Layout { members: layout(1, &["a", "b"]).members, ..before.layout.successor() };
        let copy = before.after(&Command::Apply(next), |_| true).expect("all are up");
        let survey = Survey::sample(&copy, |status| {
            if status.member.name == "b" {
                (status.is_done, status.partitions, status.partitions_left, status.permille) = (false, 4, 2, 500);
                (status.time_left_ms, status.disk_free_bytes) = (Some(9_000), Some(0));
            }
        });
        let text = text(&survey);
        for expected in ["45 % done, waiting for b (disk full)", "50 %, stopped by a full disk", "disk space on b."] {
            assert!(text.contains(expected), "{text}");
        }
        assert_eq!(change_json(&survey)["disk_full"], json!(["b"]));
    }

    #[test]
    fn roles_stay_the_same_in_every_phase_and_an_abort_reverses_them() {
        let before = Record::first(layout(1, &["a", "b"])).successor();
        let next = Layout { members: layout(1, &["b", "c"]).members, ..before.layout.successor() };
        let copy = before.after(&Command::Apply(next), |_| true).expect("all are up");
        let roles =
            |record: &Record| rows(&Survey::sample(record, |_| ())).iter().map(|row| row.role).collect::<Vec<_>>();
        for record in std::iter::successors(Some(copy.clone()), Record::advanced).take(Phase::ALL.len()) {
            assert_eq!(roles(&record), ["leaving", "member", "joining"], "{:?}", record.phase());
        }
        let aborted = copy.after(&Command::Abort { version: 2 }, |_| true).expect("before the switch");
        assert_eq!(roles(&aborted), ["member", "member", "leaving"]);
    }
}
