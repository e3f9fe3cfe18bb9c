//! Formats the figures of a layout change for the terminal summary and the HTML report.

use super::{facts, format};
use crate::results::{Health, LayoutChange, Results};

pub const HEADS: [&str; 7] = ["change", "took", "bytes moved", "partition copies", "rate", "p99", "errors"];
pub const NOTE: &str = "Bytes moved are all anti-entropy pages that the nodes received during the change. The minimum is \
    the size, in the same encoding, of the rows that a perfectly balanced layout must move; it is estimated from a sample \
    of the keys. The rate is the bytes moved over the whole duration of the change.";

/// Returns one cell for each of [`HEADS`].
pub fn cells(run: &Results, change: &LayoutChange) -> [String; 7] {
    let times = |value: f64, base: f64, name: &str, base_text: String| match base > 0.0 {
        true => format!(" ({:.2} times the {name} of {base_text})", value / base),
        false => String::new(),
    };
    let mut took = format::seconds(change.took_s);
    let unloaded_s = change.from_s + change.took_s - run.setting.measured_s;
    if unloaded_s > 0.0 {
        took += &format!(" (the last {} without load)", format::seconds(unloaded_s));
    }
    let (bytes, copies) = (change.bytes_moved as f64, f64::from(change.copies_moved));
    let healthy_us = facts::by_health(run, Health::Calm).map_or(0.0, |healthy| healthy.latency.p99_us as f64);
    let p99 = match change.latency.p99_us as f64 {
        _ if change.latency.count == 0 => format::NONE.to_owned(),
        us => format::time(us) + &times(us, healthy_us, "healthy p99", format::time(healthy_us)),
    };
    [
        change.text.clone(),
        took,
        format::bytes(change.bytes_moved)
            + &times(bytes, change.bytes_min as f64, "minimum", format::bytes(change.bytes_min)),
        format::count(change.copies_moved.into())
            + &times(copies, change.copies_min, "minimum", format::count(change.copies_min.round() as u64)),
        format!("{}/s", format::bytes((bytes / change.took_s.max(1e-3)) as u64)),
        p99,
        format::count(change.errors),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{FaultSpan, HealthFigures, Latency, Setting};

    #[test]
    fn a_change_is_compared_with_its_minimum_and_with_the_healthy_latency() {
        let latency = |p99_us| Latency { count: 1, p99_us, ..Latency::default() };
        let change = LayoutChange {
            from_s: 8.0,
            took_s: 4.0,
            copies_moved: 110,
            copies_min: 100.0,
            bytes_moved: 5 << 20,
            bytes_min: 4 << 20,
            latency: latency(6_000),
            ..LayoutChange::default()
        };
        let run = Results {
            setting: Setting { measured_s: 10.0, ..Setting::default() },
            by_health: vec![HealthFigures { health: Health::Calm, latency: latency(2_000), errors: 0 }],
            faults: vec![FaultSpan::default()],
            changes: vec![change],
            ..Results::default()
        };
        let summary = super::super::summary(&run);
        for expected in
            ["without load", "1.25 times the minimum", "1.25 MiB/s", "1.10 times the minimum", "3.00 times the healthy"]
        {
            assert!(summary.contains(expected), "{summary}");
        }
    }
}
