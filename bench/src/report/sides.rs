//! The table of availability, latency and staleness for each side.

use super::format;
use super::table::Table;
use crate::results::{Details, Health, Requests, SideFigures};

pub const NOTE: &str = "A side is a set of zones or nodes that every fault treats alike, with their clients. A stale read missed \
    an acknowledged write, and stalest is the age of the oldest missed write. A backwards read missed a write that its own \
    client had made or read. A forbidden read broke its level's guarantee.";

/// Returns the figures of each side in one state. All clients share a row if the cluster is healthy or has one side.
pub fn in_state(details: &Details, health: Health) -> impl Iterator<Item = &SideFigures> {
    let by_side = health != Health::Calm && has_sides(details);
    let by_fault = health == Health::Hurt && !details.sides_by_fault.is_empty();
    (if by_fault { &details.sides_by_fault } else { &details.sides })
        .iter()
        .filter(move |one| one.health == health && one.side.is_some() == by_side)
}

fn has_sides(details: &Details) -> bool {
    details.sides.iter().any(|one| one.side.is_some())
}

/// Returns the table of one run, or `None` if all its clients were on one side.
pub(super) fn of_run(details: &Details) -> Option<Table> {
    let rows = [Health::Calm, Health::Hurt, Health::Healing].into_iter().flat_map(|health| in_state(details, health));
    has_sides(details).then(|| table("state", rows.map(|one| (one.health.name(), one))))
}

/// Returns a table with a row for each name and its figures. `head` describes the names.
pub fn table<'a>(head: &'static str, rows: impl Iterator<Item = (&'a str, &'a SideFigures)>) -> Table {
    let time = |us: Option<u64>| us.map_or_else(|| format::NONE.to_owned(), |us| format::time(us as f64));
    let requests = |of: &Requests| vec![format::share(of.answered, of.sent), time(of.p50_us), time(of.p99_us)];
    let row = |(name, SideFigures { side, fault, reads, writes, stale, .. }): (&str, &SideFigures)| {
        let names =
            [name, fault.as_deref().unwrap_or(format::NONE), side.as_deref().unwrap_or("all")].map(String::from).into();
        let count = |count| if stale.checked > 0 { format::count(count) } else { format::NONE.to_owned() };
        let stalest = time((stale.count > 0).then_some(stale.age_max_us));
        let stale =
            vec![format::share(stale.count, stale.checked), stalest, count(stale.backwards), count(stale.violations)];
        [names, requests(reads), requests(writes), stale].concat()
    };
    let figures = ["reads OK", "p50", "p99", "writes OK", "p50", "p99", "stale", "stalest", "backwards", "forbidden"];
    Table { heads: [&[head, "fault", "side"], &figures[..]].concat(), names: 3, rows: rows.map(row).collect() }
}
