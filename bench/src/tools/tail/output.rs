//! Presents the trials as text and as Markdown.

use super::results::{Row, Trial};
use crate::report::format;
use crate::report::table::Table;

/// A load generator that is later than this distorts the figures.
const SEND_LAG_MAX_MS: f64 = 25.0;
/// A disk that is slower than this distorts the figures of serial writes.
const FSYNC_MAX_MS: f64 = 50.0;

/// Describes a trial, with its table as `show` renders it.
pub(super) fn describe(trial: &Trial, show: fn(&Table) -> String) -> String {
    let mut lines = vec![format!("{} nodes, {}\n", trial.nodes, trial.fault.text(trial.nodes)), show(&table(trial))];
    for row in &trial.rows {
        lines.extend(row.misses.iter().map(|miss| format!("- Missed by {}: {miss}", row.command)));
    }
    if trial.send_lag_ms > SEND_LAG_MAX_MS {
        lines.push(format!("- A request was sent {:.0} ms late: lower --rate or stop other work.", trial.send_lag_ms));
    }
    if trial.fsync_ms > FSYNC_MAX_MS {
        lines.push(format!(
            "- An fsync outside the nodes took {:.0} ms: serial writes wait for that disk.",
            trial.fsync_ms
        ));
    }
    format!("{}\n", lines.join("\n").trim_end())
}

fn table(trial: &Trial) -> Table {
    let time = |ms: Option<f64>| format::time(ms.unwrap_or(f64::NAN) * 1e3);
    let cells = |row: &Row| {
        vec![
            row.command.to_owned(),
            time(row.bound_ms),
            time(row.slowest_ms),
            row.over_50_ms.to_string(),
            row.errors.to_string(),
            time(row.healthy_p50_ms),
            time(row.settled_p50_ms),
            time(row.settled_slowest_ms),
            time(row.healed_slowest_ms),
        ]
    };
    let heads = vec![
        "command",
        "bound",
        "slowest",
        "over 50 ms",
        "errors",
        "healthy p50",
        "settled p50",
        "settled max",
        "healed max",
    ];
    Table { heads, names: 1, rows: trial.rows.iter().map(cells).collect() }
}
