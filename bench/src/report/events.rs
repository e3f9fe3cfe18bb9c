//! The table of what the start and the end of each fault cost the clients.

use super::format;
use super::table::Table;
use crate::results::EventFigures;

pub(crate) const TITLE: &str = "Starts and ends of faults";
pub(crate) const NOTE: &str = "A row covers the requests until the next event, and a fault's start also those in flight. \
    Errors count as replies. First success: the time from the event until a later request succeeded. \
    An observed fault starts when it is detected, so its row lacks the requests that ended before then.";
/// Maximum rows in a terminal.
const LINES_MAX: usize = 40;

pub(crate) fn table(events: &[EventFigures]) -> Table {
    let row = |one: &EventFigures| {
        vec![
            format!("{:.1} s", one.at_s),
            one.event.clone(),
            one.side.clone(),
            one.operation.clone(),
            format::count(one.replies),
            format::time(one.slowest_us as f64),
            format::count(one.over_50_ms),
            format::count(one.errors),
            format::time(one.first_success_us.map_or(f64::NAN, |us| us as f64)),
        ]
    };
    let heads = vec!["at", "event", "side", "operation", "replies", "slowest", "over 50 ms", "errors", "first success"];
    Table { heads, names: 4, rows: events.iter().map(row).collect() }
}

/// Returns the table for a terminal, or `None` if there was no event.
pub(crate) fn text(events: &[EventFigures]) -> Option<String> {
    let (shown, omitted) = events.split_at(events.len().min(LINES_MAX));
    let mut text = table(shown).text();
    if !omitted.is_empty() {
        text += &format!("and {} more, in results.json\n", omitted.len());
    }
    (!events.is_empty()).then_some(text)
}
