//! Formats injected faults for `tidewater faults` and `tidewater status`.

use std::time::Duration;

use serde_json::{Value, json};

use super::render;
use crate::wire::fault::{FaultStatus, NetworkFault, PeerFault};

/// Returns one line per active fault. Each line follows the node's name: `is cut off from n2 (18.2 s left)`.
pub fn lines(faults: &FaultStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for fault in &faults.network {
        let (peer, left) = (&fault.peer, left(fault.left_ms));
        let other = |wanted: NetworkFault| {
            faults.network.iter().any(|other| {
                other.peer == *peer && other.fault == wanted && other.left_ms.is_some() == fault.left_ms.is_some()
            })
        };
        let name = &fault.name;
        lines.push(match fault.fault {
            NetworkFault::CutOut if other(NetworkFault::CutIn) => format!("is cut off from {name} ({left})"),
            NetworkFault::CutIn if other(NetworkFault::CutOut) => continue,
            NetworkFault::CutOut => format!("does not reach {name} ({left})"),
            NetworkFault::CutIn => format!("receives no packets from {name} ({left})"),
            NetworkFault::Loss { ppm } => format!("loses {} of its packets to {name} ({left})", share(ppm)),
            NetworkFault::Duplicate { ppm } => format!("sends {} of its packets to {name} twice ({left})", share(ppm)),
            NetworkFault::Delay { us } => format!("sends to {name} {} late ({left})", micros(us)),
            NetworkFault::Jitter { us } => format!("sends to {name} out of order, up to {} late ({left})", micros(us)),
            NetworkFault::Bandwidth { bits_per_s } => format!("sends to {name} at up to {} ({left})", rate(bits_per_s)),
        });
    }
    if let Some(disk) = faults.slow_disk {
        let [read, write] = [disk.read_us, disk.write_us].map(|us| Duration::from_micros(us.into()));
        lines.push(format!("has a slow disk, {} ({})", disk_delays(read, write), left(disk.left_ms)));
    }
    if let Some(clock) = faults.clock {
        lines.push(format!("has its clock {} ({})", offset(clock.offset_ms), left(clock.left_ms)));
    }
    lines
}

/// Summarises how many packets the faults have affected; `None` if they have affected none.
pub fn counts(faults: &FaultStatus) -> Option<String> {
    let counts = &faults.counts;
    let all = [
        (counts.cut, "cut off"),
        (counts.lost, "lost"),
        (counts.duplicated, "sent twice"),
        (counts.delayed, "delayed"),
        (counts.overflowed, "dropped by a full queue"),
    ];
    let parts: Vec<String> = all
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{} {what}", render::count(count)))
        .collect();
    (!parts.is_empty()).then(|| format!("packets so far: {}", parts.join(", ")))
}

/// Formats a node's active faults and packet counts as JSON.
pub fn json(faults: &FaultStatus) -> Value {
    let (mut network, mut bandwidth) = (Vec::new(), Vec::new());
    for PeerFault { name, fault, left_ms, .. } in &faults.network {
        let (kind, size) = match *fault {
            NetworkFault::CutOut => ("cut_out", Value::Null),
            NetworkFault::CutIn => ("cut_in", Value::Null),
            NetworkFault::Loss { ppm } => ("loss_ppm", ppm.into()),
            NetworkFault::Duplicate { ppm } => ("duplicate_ppm", ppm.into()),
            NetworkFault::Delay { us } => ("delay_us", us.into()),
            NetworkFault::Jitter { us } => ("jitter_us", us.into()),
            NetworkFault::Bandwidth { bits_per_s } => {
                bandwidth.push(json!({ "peer": name, "bits_per_s": bits_per_s, "left_ms": left_ms }));
                continue;
            }
        };
        network.push(json!({ "peer": name, "fault": kind, "size": size, "left_ms": left_ms }));
    }
    json!({
        "network": network, "bandwidth": bandwidth, "slow_disk": faults.slow_disk, "clock": faults.clock,
        "packets": faults.counts,
    })
}

/// Formats a bandwidth limit: `2.5 Mbit/s`, or `unlimited` for zero.
pub(super) fn rate(bits_per_s: u64) -> String {
    match bits_per_s {
        0 => "unlimited".to_owned(),
        1..1_000_000 => format!("{} kbit/s", bits_per_s as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{} Mbit/s", bits_per_s as f64 / 1e6),
        _ => format!("{} Gbit/s", bits_per_s as f64 / 1e9),
    }
}

/// Formats the delays of a slow disk: `1.0 ms per read and 5.0 ms per commit or sync`.
pub(super) fn disk_delays(read: Duration, write: Duration) -> String {
    let delays = [(read, "read"), (write, "commit or sync")].into_iter().filter(|(time, _)| !time.is_zero());
    let parts: Vec<String> = delays.map(|(time, call)| format!("{} per {call}", render::duration(time))).collect();
    if parts.is_empty() { "no delay".to_owned() } else { parts.join(" and ") }
}

/// Formats parts per million as a percentage: `5 %`, `0.1 %`.
pub fn share(ppm: u32) -> String {
    format!("{} %", f64::from(ppm) / 10_000.0)
}

/// Formats a clock offset in milliseconds: `1 h 00 m ahead`, or `right` for zero.
pub fn offset(ms: i64) -> String {
    let time = render::duration(Duration::from_millis(ms.unsigned_abs()));
    match ms {
        0 => "right".to_owned(),
        1.. => format!("{time} ahead"),
        _ => format!("{time} behind"),
    }
}

fn micros(us: u32) -> String {
    render::duration(Duration::from_micros(us.into()))
}

fn left(ms: Option<u64>) -> String {
    ms.map_or("until it is healed".to_owned(), |ms| format!("{} left", render::duration(Duration::from_millis(ms))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::NodeId;
    use crate::wire::fault::{ClockFault, DiskFault};

    #[test]
    fn each_fault_has_a_line_and_a_two_way_cut_has_one() {
        let fault =
            |name: &str, fault, left_ms| PeerFault { peer: NodeId::from_name(name), name: name.into(), fault, left_ms };
        let faults = FaultStatus {
            network: vec![
                fault("n2", NetworkFault::CutOut, Some(2_000)),
                fault("n2", NetworkFault::CutIn, Some(2_000)),
                fault("n3", NetworkFault::CutOut, None),
                fault("n3", NetworkFault::Loss { ppm: 1_000 }, None),
                fault("n3", NetworkFault::Duplicate { ppm: 50_000 }, None),
                fault("n3", NetworkFault::Delay { us: 20_000 }, None),
                fault("n3", NetworkFault::Jitter { us: 500 }, None),
                fault("n4", NetworkFault::CutIn, None),
            ],
            clock: Some(ClockFault { offset_ms: -90_000, left_ms: Some(1_500) }),
            ..FaultStatus::default()
        };
        assert_eq!(
            lines(&faults),
            [
                "is cut off from n2 (2.0 s left)",
                "does not reach n3 (until it is healed)",
                "loses 0.1 % of its packets to n3 (until it is healed)",
                "sends 5 % of its packets to n3 twice (until it is healed)",
                "sends to n3 20.0 ms late (until it is healed)",
                "sends to n3 out of order, up to 500 us late (until it is healed)",
                "receives no packets from n4 (until it is healed)",
                "has its clock 1 m 30 s behind (1.5 s left)",
            ]
        );
        assert_eq!(counts(&faults), None);
        assert_eq!(
            json(&faults)["network"][3],
            json!({ "peer": "n3", "fault": "loss_ppm", "size": 1_000, "left_ms": null })
        );
    }

    #[test]
    fn limits_are_shown_as_themselves_and_not_as_packet_loss() {
        let disk = DiskFault { read_us: 500, write_us: 20_000, left_ms: Some(2_000) };
        let fault = NetworkFault::Bandwidth { bits_per_s: 2_500_000 };
        let network = vec![PeerFault { peer: NodeId(2), name: "n2".into(), fault, left_ms: None }];
        let faults = FaultStatus { network, slow_disk: Some(disk), ..FaultStatus::default() };
        assert_eq!(
            lines(&faults),
            [
                "sends to n2 at up to 2.5 Mbit/s (until it is healed)",
                "has a slow disk, 500 us per read and 20.0 ms per commit or sync (2.0 s left)",
            ]
        );
        let shown = json(&faults);
        assert_eq!(shown["network"], json!([]));
        assert_eq!(shown["bandwidth"], json!([{ "peer": "n2", "bits_per_s": 2_500_000, "left_ms": null }]));
        assert_eq!(shown["slow_disk"], json!({ "read_us": 500, "write_us": 20_000, "left_ms": 2_000 }));
    }
}
