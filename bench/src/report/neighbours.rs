//! The table of what a scenario's neighbours cost the small requests of the load.

use super::format;
use super::table::Table;
use crate::results::NeighbourFigures;

pub(super) const NOTE: &str = "The small requests are those of the load. Without neighbours: the requests that ended before the \
    first neighbour began. With neighbours: those that overlapped one. The aims do not affect the verdict.";

pub(super) fn table(figures: &NeighbourFigures) -> Table {
    let NeighbourFigures { without, with, .. } = figures;
    let known = |text: Option<String>| text.unwrap_or_else(|| format::NONE.to_owned());
    let time = |us: Option<u64>| known(us.map(|us| format::time(us as f64)));
    let row = |name: &str, value: String, note: &str| vec![name.to_owned(), note.to_owned(), value];
    let of = |sent: u64| format::plural(sent, "request", "requests");
    let mut rows = vec![
        row("failed small requests", format::count(figures.failed), "aim: 0"),
        row("takeovers", known(figures.takeovers.map(format::count)), "aim: 0"),
        row("p99 without neighbours", time(without.p99_us), &of(without.sent)),
        row("p99 with neighbours", time(with.p99_us), &of(with.sent)),
        row("ratio", known(figures.p99_ratio.map(|ratio| format::ratio(1.0, ratio))), "aim: at most 3"),
        row("smallest store", known(figures.store_bytes.map(format::bytes)), "before the load"),
    ];
    for job in &figures.jobs {
        let mut note = format!("slowest of {}, {} failed", of(job.requests), format::count(job.failed));
        note.extend(job.first_error.iter().map(|error| format!(" ({})", format::cut(error, 60))));
        note += if job.is_unfinished { "; unfinished when the load ended" } else { "" };
        rows.push(row(&job.text, time((job.requests > 0).then_some(job.slowest_us)), &note));
    }
    Table { heads: vec!["neighbours", "", "result"], names: 2, rows }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::JobFigures;

    #[test]
    fn the_table_gives_the_aims_and_an_unfinished_deletion() {
        let job = JobFigures { text: "delete-set 9 members".into(), is_unfinished: true, ..JobFigures::default() };
        let figures = NeighbourFigures { failed: 4, p99_ratio: Some(2.5), jobs: vec![job], ..Default::default() };
        let rows = table(&figures).rows;
        assert_eq!(rows[0], ["failed small requests", "aim: 0", "4"]);
        assert_eq!(rows[1][2], format::NONE, "an unknown count is not zero");
        assert_eq!(rows[4], ["ratio", "aim: at most 3", "2.50×"]);
        assert!(rows[6][1].ends_with("unfinished when the load ended"), "{:?}", rows[6]);
    }
}
