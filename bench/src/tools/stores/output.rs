//! Presents the comparison as text, as Markdown and as a page.

use maud::{Html, html};

use super::results::{Counts, Requests, Results, Side, Trial};
use crate::report::events;
use crate::report::figures::{Drawing, Figure, HALF_WIDTH};
use crate::report::format::{self, count, share};
use crate::report::page::{frame, verdict_box};
use crate::report::plot::{Axis, Look, Marks, Panel, Plot, Scale, Series, Span};
use crate::report::table::Table;
use crate::results::Made;

const TITLE: &str = "Stores under the same faults";
const COLUMNS_NOTE: &str = "Lost: acknowledged writes that were missing at the end. No writes, No reads: the time without \
    a successful answer, in gaps of at least 0.5 s. Errors in: the seconds in which any request failed. OK: the share of the \
    requests that succeeded during a fault. p50: the median latency before the first fault.";

fn figures(results: &Results) -> Table {
    let row = |trial: &Trial, side: &Side| {
        let outage = |requests: &Requests| format!("{:.1} s", requests.seconds_without_answer);
        let answered = |requests: &Requests| share(requests.in_fault.answered, requests.in_fault.sent);
        let at_least = if trial.check.unread > 0 { "≥ " } else { "" };
        vec![
            trial.store.name().to_owned(),
            side.hosts.clone(),
            format!("{at_least}{} of {}", count(side.lost_writes), count(side.acknowledged_writes)),
            outage(&side.writes),
            outage(&side.reads),
            format!("{} s", side.seconds_with_errors()),
            answered(&side.writes),
            answered(&side.reads),
            count(side.stale_reads),
            format::time(side.writes.healthy_p50_us.unwrap_or(f64::NAN)),
        ]
    };
    let headings = [
        "Store",
        "Side",
        "Lost",
        "No writes",
        "No reads",
        "Errors in",
        "Writes OK",
        "Reads OK",
        "Stale reads",
        "Write p50",
    ];
    let rows = results.stores.iter().flat_map(|trial| trial.sides.iter().map(move |side| row(trial, side)));
    Table { heads: headings.into(), names: 2, rows: rows.collect() }
}

/// Lists each store's table of events, as `show` renders it.
fn event_tables(results: &Results, show: fn(&Trial) -> String) -> String {
    let mut parts = vec![format!("{}. {}", events::TITLE, events::NOTE).replace(". ", ".\n")];
    parts.extend(results.stores.iter().map(|trial| format!("{}:\n\n{}", trial.store.name(), show(trial).trim_end())));
    parts.join("\n\n")
}

fn scenario(results: &Results) -> String {
    format!(
        "Three hosts held three copies of the data. Each had its own clients, and together they sent {} requests a second for {}.",
        count(results.rate.into()),
        format::seconds(results.duration_s),
    )
}

pub(super) fn provenance(made: &Made) -> String {
    let commit = if made.commit.is_empty() { String::new() } else { format!(" with commit {}", made.commit) };
    format!("The run began at {}{commit}, on {} cores of {}.", made.started, made.machine.cores, made.machine.processor)
}

/// Lists each store's verdict with its evidence, and then each store's promise.
fn findings(results: &Results) -> String {
    let verdicts = results.verdicts().into_iter().map(|(name, verdict)| {
        let headline = format!("- {} {name}: {}", verdict.sign(), verdict.headline);
        [vec![headline], verdict.details, verdict.examples].concat().join("\n  ")
    });
    let promises =
        results.stores.iter().map(|trial| format!("- {} [{}]: {}", trial.store.name(), trial.version, trial.promise));
    format!(
        "Verdicts:\n\n{}\n\nPromises:\n\n{}",
        Vec::from_iter(verdicts).join("\n"),
        Vec::from_iter(promises).join("\n")
    )
}

pub(super) fn text(results: &Results) -> String {
    [
        scenario(results),
        figures(results).text().trim_end().to_owned(),
        COLUMNS_NOTE.replace(". ", ".\n"),
        event_tables(results, |trial| events::text(&trial.events).unwrap_or_default()),
        findings(results),
    ]
    .join("\n\n")
}

pub(super) fn markdown(results: &Results) -> String {
    let code = |text: &str| format!("    {}", text.replace('\n', "\n    "));
    let parts = [
        format!("# {TITLE}"),
        scenario(results),
        code(&results.schedule.join("\n")),
        figures(results).markdown().trim_end().to_owned(),
        COLUMNS_NOTE.to_owned(),
        event_tables(results, |trial| events::table(&trial.events).markdown()),
        findings(results),
        provenance(&results.made),
        code(&results.made.command),
    ];
    parts.join("\n\n")
}

pub(super) fn page(results: &Results) -> String {
    let body = html! {
        header {
            h1 { (TITLE) }
            p class="lead" { (scenario(results)) }
            @for line in &results.schedule { p { code { (line) } } }
        }
        @if let Some(first) = results.stores.first() {
            section { h2 { "Lost writes and outages" } (figures(results).html()) p class="note" { (COLUMNS_NOTE) } }
            section { h2 { "Over time" } (timelines(results, first).draw(None)) }
            section {
                h2 { (events::TITLE) }
                p class="note" { (events::NOTE) }
                @for trial in &results.stores { h3 { (trial.store.name()) } (events::table(&trial.events).html()) }
            }
        }
        section {
            h2 { "Did each store keep its promise?" }
            @for (name, verdict) in &results.verdicts() { (verdict_box(verdict, Some(name))) }
        }
        section { h2 { "Promises and settings" } (promises(results)) }
        section { h2 { "Setup" } p { (provenance(&results.made)) } p { code { (results.made.command) } } }
    };
    frame(TITLE, body)
}

fn promises(results: &Results) -> Html {
    html! {
        div class="scroll" {
            table class="made" {
                @for trial in &results.stores {
                    tr {
                        th scope="row" { (trial.store.name()) }
                        td { (trial.promise) }
                        td { (trial.version) br; code { (trial.settings) } }
                    }
                }
            }
        }
    }
}

/// Draws a plot for each side, with a panel for each store. All stores have the sides and faults of `first`.
fn timelines(results: &Results, first: &Trial) -> Figure {
    let legend = [(5, "writes acknowledged and kept"), (1, "writes acknowledged and lost"), (6, "reads answered")]
        .map(|(color, name)| (Look::of(color), name.to_owned()));
    let panel = |trial: &Trial, side: &Side| {
        let bars = |requests: &Requests, part: fn(&Counts) -> u64| {
            let bar = |(second, counts): (usize, &Counts)| {
                let from = second as f64;
                (from, results.duration_s.min(from + 1.0), part(counts) as f64 / counts.sent.max(1) as f64)
            };
            requests.seconds.iter().enumerate().map(bar).collect::<Vec<_>>()
        };
        let reads = bars(&side.reads, |counts| counts.answered).into_iter();
        let marks = [
            Marks::Bars(bars(&side.writes, |counts| counts.answered)),
            Marks::Bars(bars(&side.writes, |counts| counts.wrong)),
            Marks::Line(reads.flat_map(|(from, to, share)| [(from, share), (to, share)]).collect()),
        ];
        let series = legend.iter().cloned().zip(marks).map(|((look, name), marks)| Series { name, look, marks });
        Panel {
            name: format!("{}: clients on {}", trial.store.name(), side.hosts),
            height: 60.0,
            scale: Scale::Linear { from: 0.0, to: 1.0 },
            say: format::percent,
            series: series.collect(),
        }
    };
    let plot = |(at, side): (usize, &Side)| {
        let end = results.duration_s;
        let spans = first.faults.iter().map(|fault| Span {
            from: fault.from_s,
            to: fault.to_s.unwrap_or(end).min(end),
            name: fault.text.clone(),
            color: None,
        });
        let about = format!("The share of the requests from {} that each store answered, over time", side.hosts);
        let across = Axis { name: "seconds".into(), scale: Scale::Linear { from: 0.0, to: end }, say: format::short };
        let panels = results.stores.iter().map(|trial| panel(trial, &trial.sides[at])).collect();
        Drawing::Half(Plot { spans: spans.collect(), ..Plot::new(HALF_WIDTH, &about, across, panels) })
    };
    let note = "A request counts for the second in which it was due, so one that waits for the end of a fault shows as \
        answered within it. Shaded: a fault was active.";
    Figure { drawings: first.sides.iter().enumerate().map(plot).collect(), legend: legend.to_vec(), note: note.into() }
}
