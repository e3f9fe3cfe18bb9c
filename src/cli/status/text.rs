//! The text output of `tidewater status`: a table of nodes followed by warnings.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use super::serial::SerialObstacle;
use super::versions::Versions;
use crate::admin::status::{ClockReading, ClusterStatus};
use crate::cli::faults::format;
use crate::cli::render::{self, columns};
use crate::ring::layout::Member;
use crate::wire::counters::{BACKGROUND_BUDGET, BACKGROUND_TIME};
use crate::wire::status::{
    AbsenceStatus, DISK_FREE, DISK_LOW, DISK_NEEDED, HeldStatus, LANES_SILENT, NodeStatus, SyncStatus, TIME, WALL_CLOCK,
};
use crate::wire::validity::Validity;

/// A node's disk gets a warning when its free space is below this multiple of the required minimum.
const DISK_WARNING_FACTOR: u64 = 4;

/// Blocked tombstone garbage collection is reported only after this long, because a healthy cluster also needs some
/// time to collect.
const GC_WARNING_MS: u64 = 60_000;

/// Clock skew is reported if it exceeds this value by more than the measurement error.
const SKEW_WARNING_MS: u64 = 250;

impl ClusterStatus {
    /// Returns one warning for each node whose clock is skewed relative to the median clock. The warning also says
    /// whether the node has switched to its peers' time.
    pub(in crate::cli) fn clock_notes(&self) -> Vec<String> {
        let read = self.nodes.iter().filter_map(|(member, status)| {
            let read = |name| status.as_ref().ok().and_then(|status| status.counters.get(name).copied());
            let is_corrected =
                read(WALL_CLOCK).zip(read(TIME)).is_some_and(|(clock, time)| clock.abs_diff(time) > SKEW_WARNING_MS);
            Some((member, *self.clocks.get(&member.id)?, is_corrected))
        });
        let mut read: Vec<(&Member, ClockReading, bool)> = read.collect();
        read.sort_by_key(|(_, clock, _)| clock.ahead_ms);
        let Some((middle, right, _)) = read.get(read.len().saturating_sub(1) / 2).copied() else { return Vec::new() };
        let note = |(member, clock, is_corrected): &(&Member, ClockReading, bool)| {
            let apart_ms = clock.ahead_ms.abs_diff(right.ahead_ms);
            let where_to = if clock.ahead_ms > right.ahead_ms { "ahead of" } else { "behind" };
            (apart_ms > SKEW_WARNING_MS + clock.error_ms + right.error_ms).then(|| {
                let apart = render::duration(Duration::from_millis((apart_ms + 50) / 100 * 100));
                let suffix = if *is_corrected { "; it is using its peers' time" } else { "" };
                format!("{}'s clock is {apart} {where_to} {}'s{suffix}", member.name, middle.name)
            })
        };
        read.iter().filter_map(note).collect()
    }

    /// Formats the status as a table with one row per node, followed by warnings.
    pub fn text(&self) -> String {
        self.text_with(None)
    }

    /// Like [`Self::text`], with the versions and the layout change that `versions` reports.
    pub(super) fn text_with(&self, versions: Option<&Versions>) -> String {
        let mut heads = vec![
            "NODE",
            "ZONE",
            "UP",
            "PARTITIONS",
            "HINTS",
            "LOG",
            "LAG",
            "BEHIND",
            "TO DROP",
            "STORE",
            "UPTIME",
            "VERSION",
        ];
        heads.extend(versions.map(|_| "PROTOCOL"));
        let mut rows = vec![heads.iter().map(|head| (*head).to_owned()).collect::<Vec<_>>()];
        let mut notes = versions.map(|versions| versions.notes(self)).unwrap_or_default();
        let sides = self.partition();
        if !sides.is_empty() {
            let sides: Vec<String> = sides.iter().map(|side| side.join(", ")).collect();
            let _ = writeln!(
                notes,
                "network partition: {}; the nodes run, but these sides cannot reach each other: restore UDP between them",
                sides.join(" | ")
            );
        }
        for (member, status) in &self.nodes {
            let (name, zone) = (member.name.clone(), member.zone.clone());
            match status {
                Ok(status) => {
                    let lag: u64 = status.peer_lag.values().sum();
                    let state = match status.fenced {
                        Some(_) => "failed",
                        None if !sides.is_empty() && !self.sees_majority(status) => "cut off",
                        None => "up",
                    };
                    let mut row = vec![
                        name.clone(),
                        zone,
                        state.to_owned(),
                        format!("{}/{}", status.partitions_owned, status.partitions),
                        render::count(status.hints),
                        render::count(status.log_entries),
                        render::count(lag),
                        render::count(status.behind),
                        render::count(status.garbage),
                        render::bytes(status.store_bytes),
                        render::duration(Duration::from_millis(status.uptime_ms)),
                        status.version.clone(),
                    ];
                    row.extend(
                        versions.map(|all| all.of_node(member).map_or("-".into(), |version| version.to_string())),
                    );
                    rows.push(row);
                    notes.extend(node_notes(status).iter().map(|note| format!("{name}{note}\n")));
                }
                Err(why) => {
                    let mut row = vec![name.clone(), zone, "down".to_owned()];
                    row.resize(heads.len(), "-".to_owned());
                    rows.push(row);
                    let _ = writeln!(notes, "{name} does not answer: {why}");
                }
            }
            if let Some(absence) = self.absence_of(member, status.as_ref().ok()) {
                let _ = writeln!(notes, "{} {}", member.name, absence_note(&absence));
            }
        }
        for (name, other) in self.layout_mismatches() {
            let _ = writeln!(
                notes,
                "{name} has a different layout from {other}, so they do not replicate: give all nodes the same \
                 [layout] and restart them"
            );
        }
        for note in self.clock_notes() {
            let _ = writeln!(notes, "{note}");
        }
        let injectable = |(member, status): &(Member, Result<NodeStatus, String>)| {
            status.as_ref().is_ok_and(|status| status.faults.is_some()).then(|| member.name.clone())
        };
        let injectable: Vec<String> = self.nodes.iter().filter_map(injectable).collect();
        if !injectable.is_empty() {
            let _ = writeln!(notes, "fault injection is enabled on {} (--allow-faults)", injectable.join(", "));
        }
        let gap = if notes.is_empty() { "" } else { "\n" };
        format!("{}{gap}{notes}", columns(&rows))
    }
}

/// Returns the warnings and notes about one node. Each text directly follows the node's name in the output.
fn node_notes(status: &NodeStatus) -> Vec<String> {
    let (mut notes, scrub) = (Vec::new(), &status.scrub);
    for (peer, hints) in status.hints_for.iter().filter(|(_, hints)| **hints > 0) {
        notes.push(format!(" keeps {} for {peer}", render::counted(*hints, "hint")));
    }
    if status.unheard > 0 {
        notes.push(format!(" is waiting for anti-entropy reports on {}", render::counted(status.unheard, "partition")));
    }
    notes.extend(SerialObstacle::of(status).map(|obstacle| format!(" {}", obstacle.problem)));
    let held = status.held.as_ref().filter(|held| held.for_ms > GC_WARNING_MS).map(held_by);
    let work = [held, sync_note(&status.sync), background_note(&status.counters)];
    notes.extend(work.into_iter().flatten().map(|note| format!(" {note}")));
    if scrub.running {
        notes.push(format!(" is scrubbing: {} of {} partitions", scrub.partitions_done, scrub.partitions));
    }
    if scrub.findings > 0 {
        let found = render::counted(scrub.findings, "partition");
        notes.push(format!(" found {found} differing between owners in its last scrub: see its log"));
    }
    notes.extend(status.fenced.iter().map(|cause| format!(" has a failed store: {cause}")));
    if let Some(lanes) = status.counters.get(LANES_SILENT).filter(|lanes| **lanes > 0) {
        let lanes = render::counted(*lanes, "lane");
        notes.push(format!(" has {lanes} (shard tasks) not responding: its figures may be stale"));
    }
    notes.extend(disk_note(&status.counters).map(|note| format!("'s disk {note}")));
    if let Some(validity) = Validity::reported(&status.counters).filter(|validity| validity.is_expiring()) {
        let days = render::counted(validity.days_left(), "day");
        notes.push(format!("'s certificate expires in {days}: issue a new one and install it"));
    }
    notes.extend(status.faults.iter().flat_map(format::lines).map(|line| format!(" {line}: injected fault")));
    notes
}

/// Describes which members are blocking tombstone garbage collection. The text follows a node's name in the output.
pub fn held_by(held: &HeldStatus) -> String {
    let since = render::duration(Duration::from_millis(held.for_ms));
    let waited = format!("has waited {since} to garbage-collect tombstones in partition {}", held.partition.0);
    let names = held.by.join(", ");
    match (held.by.is_empty(), held.told) {
        (true, _) => format!("{waited}; all nodes have replied, so collection will finish soon"),
        (false, true) => format!("{waited}: blocked by pending hints or missing writes on {names}"),
        (false, false) => format!("{waited}: no answer yet from {names}"),
    }
}

/// Describes the progress of a node's full syncs; `None` if none is running.
fn sync_note(sync: &SyncStatus) -> Option<String> {
    if sync.under_way == 0 {
        return None;
    }
    let under_way = render::counted(sync.under_way, "partition");
    let share = if sync.permille > 0 { format!(" ({} % copied)", sync.permille / 10) } else { String::new() };
    Some(format!(
        "is running a full sync of {under_way}{share}; {} more queued, {} done",
        render::count(sync.waiting),
        render::count(sync.done),
    ))
}

/// Describes a node's budget for background work and the time that each kind of work has used. Returns `None` until one
/// kind has used a full second.
fn background_note(counters: &BTreeMap<String, u64>) -> Option<String> {
    let used = BACKGROUND_TIME.into_iter().filter_map(|(counter, work)| {
        let seconds = counters.get(counter).map(|used_us| used_us / 1_000_000).filter(|seconds| *seconds > 0)?;
        Some(format!("{work} {}", render::duration(Duration::from_secs(seconds))))
    });
    let (used, percent) = (used.collect::<Vec<_>>().join(", "), counters.get(BACKGROUND_BUDGET)?);
    (!used.is_empty()).then(|| format!("allows background work {percent} % of its time; used since its start: {used}"))
}

/// Returns a warning if the node's counters show that its disk is full or filling up.
fn disk_note(counters: &BTreeMap<String, u64>) -> Option<String> {
    let read = |name| counters.get(name).copied().unwrap_or(0);
    let (free_bytes, needed_bytes) = (read(DISK_FREE), read(DISK_NEEDED));
    let (free, needed) = (render::bytes(free_bytes), render::bytes(needed_bytes));
    if read(DISK_LOW) > 0 {
        Some(format!("is nearly full ({free} free): writes that need space are refused until {needed} are free"))
    } else if free_bytes < needed_bytes.saturating_mul(DISK_WARNING_FACTOR) {
        Some(format!("is filling up ({free} free): below {needed} writes that need space are refused"))
    } else {
        None
    }
}

/// Describes how long a member has been unreachable and whether it is, or will be, fenced (excluded from the cluster).
fn absence_note(absence: &AbsenceStatus) -> String {
    let time = |ms| render::duration(Duration::from_millis(ms));
    let since = time(absence.for_ms);
    match (absence.fenced, absence.left_ms) {
        (true, _) => {
            "exceeded the maximum downtime (`horizon`) and is fenced: the cluster no longer accepts its data; \
             restart it with an empty data directory"
                .to_owned()
        }
        (false, Some(left)) => format!(
            "has been unreachable for {since}; in {} it will be fenced and must rejoin with an empty data directory",
            time(left)
        ),
        (false, None) => format!("has been unreachable for {since}; tombstones are kept until it returns"),
    }
}
