//! The metrics that are not part of a node's status: commands, hot keys, links, the storage engine and the process.

use super::{Kind, Page, seconds};
use crate::host::breaker::Circuit;
use crate::host::handle::MachineStats;
use crate::host::peers::PeerReport;
use crate::host::telemetry::{Histogram, ProcessStats, Telemetry, key_text};
use crate::net::link::PathCounts;
use crate::storage::EngineStats;

pub(super) fn commands(page: &mut Page, telemetry: &Telemetry) {
    let report = telemetry.command_report();
    let help = "Answered commands by frontend, command, consistency level and result: OK or the error code.";
    let mut family = page.family("commands_total", Kind::Counter, help);
    for (values, count) in &report.results {
        family.sample(&labels(&["frontend", "command", "level", "result"], values), count);
    }
    let help = "Duration of commands that succeeded or timed out, by frontend, command and consistency level.";
    let mut family = page.family("command_duration_seconds", Kind::Histogram, help);
    for (values, Histogram { counts, sum_us }) in &report.durations {
        family.histogram(&labels(&["frontend", "command", "level"], values), counts, *sum_us);
    }
    let help = "Successful commands by the level asked for, the in-sync owners that had answered, and whether fallback \
                nodes made up the quorum (degraded).";
    let mut family = page.family("achieved_consistency_total", Kind::Counter, help);
    for (values, count) in &report.achieved {
        family.sample(&labels(&["access", "level", "owners", "degraded"], values), count);
    }
}

fn labels<'a>(names: &[&'a str], values: &'a [String]) -> Vec<(&'a str, &'a str)> {
    names.iter().copied().zip(values.iter().map(String::as_str)).collect()
}

/// Writes the rates of the hottest keys. The route has no password, so the keys' names appear only if configured.
pub(super) fn hot_keys(page: &mut Page, telemetry: &Telemetry) {
    let help = "Estimated request rate of the hottest keys on this node, by rank; TW.HOTKEYS names them.";
    let mut family = page.family("hot_key_requests_per_second", Kind::Gauge, help);
    for (rank, hot) in (1..).zip(telemetry.hot_keys()) {
        let mut values = vec![format!("{rank}")];
        values.extend(telemetry.shows_keys_in_metrics().then(|| key_text(&hot.key.bytes)));
        family.sample(&labels(&["rank", "key"], &values), hot.per_second);
    }
}

pub(super) fn machine(page: &mut Page, stats: &MachineStats) {
    peers(page, &stats.peers);
    if let Some(stats) = &stats.engine {
        engine(page, stats);
    }
    if let Some(stats) = &stats.process {
        process(page, stats);
    }
}

fn peers(page: &mut Page, peers: &[(PeerReport, Option<PathCounts>)]) {
    let mut of_links = |name: &str, kind: Kind, help: &str, value: fn(&PathCounts) -> f64| {
        let mut family = page.family(name, kind, help);
        for (peer, path) in peers.iter().filter_map(|(peer, path)| Some((peer, path.as_ref()?))) {
            family.sample(&[("peer", &peer.name)], value(path));
        }
    };
    let help = "Smoothed round-trip time of the link to the peer.";
    of_links("peer_round_trip_seconds", Kind::Gauge, help, |path| seconds(path.round_trip_us));
    let help = "Packets sent on the current link to the peer.";
    of_links("peer_packets_sent_total", Kind::Counter, help, |path| path.packets_sent as f64);
    let help = "Packets lost on the current link to the peer.";
    of_links("peer_packets_lost_total", Kind::Counter, help, |path| path.packets_lost as f64);

    let help = "1 for the current state of the circuit breaker of the link to the peer.";
    let mut family = page.family("peer_circuit", Kind::Gauge, help);
    for (peer, _) in peers {
        for (name, state) in [("closed", Circuit::Closed), ("open", Circuit::Open), ("half_open", Circuit::HalfOpen)] {
            family.sample(&[("peer", &peer.name), ("state", name)], u8::from(peer.circuit == state));
        }
    }
    let mut family = page.family("peer_reconnects_total", Kind::Counter, "Links to the peer after the first.");
    for (peer, _) in peers {
        family.sample(&[("peer", &peer.name)], peer.reconnects);
    }
    let help = "Frames and datagrams that could not be queued for the peer, by reason.";
    let mut family = page.family("peer_frames_dropped_total", Kind::Counter, help);
    for (PeerReport { name, dropped, .. }, _) in peers {
        for (reason, count) in [
            ("not_connected", dropped.not_connected),
            ("circuit_open", dropped.circuit_open),
            ("queue_full", dropped.full),
            ("too_large", dropped.unframeable),
        ] {
            family.sample(&[("peer", name), ("reason", reason)], count);
        }
    }
}

fn engine(page: &mut Page, stats: &EngineStats) {
    let help = "Batches that had to wait because RocksDB was throttling or stopping writes.";
    page.family("store_write_stalls_total", Kind::Counter, help).sample(&[], stats.stalls);
    let help = "Time that writes have waited for RocksDB's flushes and compactions.";
    page.family("store_write_stall_seconds_total", Kind::Counter, help).sample(&[], seconds(stats.stalled_us));
    page.gauge("store_write_stalled", "1 while RocksDB throttles or stops writes.", u8::from(stats.is_stalled));
    let help = "Bytes that RocksDB estimates it must rewrite to catch up with compaction.";
    page.gauge("store_compaction_debt_bytes", help, stats.compaction_debt_bytes);
    page.gauge("store_compactions_running", "Compactions in progress.", stats.compactions);
    let help = "Unsorted (level 0) tables in the column family that has the most; too many stall writes.";
    page.gauge("store_level0_tables", help, stats.level0_tables);
    page.gauge("store_write_buffer_bytes", "Memory in RocksDB's write buffers.", stats.write_buffer_bytes);
}

/// Writes the metrics that Prometheus client libraries export for every process, under their standard names.
fn process(page: &mut Page, stats: &ProcessStats) {
    let help = "User and system CPU time of the process.";
    page.standard_family("process_cpu_seconds_total".into(), Kind::Counter, help).sample(&[], stats.cpu_seconds);
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident memory of the process.", stats.resident_bytes),
        ("process_virtual_memory_bytes", "Virtual memory of the process.", stats.virtual_bytes),
        ("process_threads", "Threads of the process.", stats.threads),
        ("process_start_time_seconds", "Unix time at which the process started.", stats.start_seconds),
        ("process_open_fds", "Open file descriptors.", stats.open_files),
        ("process_max_fds", "Limit on open file descriptors.", stats.open_files_max),
    ] {
        page.standard_family(name.into(), Kind::Gauge, help).sample(&[], value);
    }
}
