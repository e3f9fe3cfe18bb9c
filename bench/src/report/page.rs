//! The HTML report: one self-contained file without scripts. The template escapes all text from a run.

use maud::{DOCTYPE, Html, html};

use super::anomalies;
use super::changes;
use super::events;
use super::facts::{self, Fact};
use super::figures::{self, Figure};
use super::format;
use super::matching;
use super::neighbours;
use super::sides;
use super::summary::asked;
use super::table::Table;
use super::verdict::{State, Verdict};
use crate::results::{Health, Latency, Operation, Results, Run};

pub const STYLE: &str = include_str!("style.css");
const NOT_HEALED: &str = "No fault ended in this run, or the nodes' status was not available.";
/// A table with more bytes of markup or more columns than these limits goes below its plot instead of beside it.
const BESIDE_MOST: usize = 3_000;
const BESIDE_COLUMNS_MOST: usize = 6;

/// Returns a whole page with this title and content.
pub fn frame(title: &str, body: Html) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (Html::from_already_escaped(STYLE.to_owned())) }
            }
            body { main { (body) } }
        }
    };
    page.into_string()
}

pub(super) fn page(runs: &[Run], labels: &[String]) -> String {
    let results = &runs.iter().map(|run| run.results.clone()).collect::<Vec<_>>()[..];
    let title = labels.join(" · ");
    let body = html! {
        (head(results, labels, &title))
        section {
            h2 { "Verdict" }
            @for (run, label) in runs.iter().zip(labels) {
                (verdict_box(&Verdict::of_run(run), (runs.len() > 1).then_some(label)))
            }
        }
        (part("Over time", figures::over_time(results, labels), faults(results, labels), "No second was measured."))
        section { h2 { "Summary" } (numbers(results, labels)) }
        @for (run, label) in runs.iter().zip(labels) {
            @if let Some(table) = sides::of_run(&run.details) {
                section {
                    h2 { "Sides" @if runs.len() > 1 { ": " (label) } }
                    (table.html())
                    p class="note" { (sides::NOTE) }
                }
            }
            @if let Some(figures) = &run.details.neighbours {
                section {
                    h2 { "Neighbours" @if runs.len() > 1 { ": " (label) } }
                    (neighbours::table(figures).html())
                    p class="note" { (neighbours::NOTE) }
                }
            }
            @if let Some(table) = anomalies::table(&run.details.anomalies) {
                section {
                    h2 { "Anomalies" @if runs.len() > 1 { ": " (label) } }
                    (table.html())
                    p class="note" { (anomalies::NOTE) }
                }
            }
            @if !run.details.events.is_empty() {
                section {
                    h2 { (events::TITLE) @if runs.len() > 1 { ": " (label) } }
                    (events::table(&run.details.events).html())
                    p class="note" { (events::NOTE) }
                }
            }
        }
        (layout_changes(results, labels))
        @for (name, figure, table, nothing) in parts(results, labels) { (part(name, figure, table, nothing)) }
        section {
            h2 { "Replicas per reply" }
            @match figures::receipts(results, labels) {
                Some(drawn) => (drawn),
                None => p class="quiet" { "The target gives no receipts." },
            }
        }
        (errors(results, labels))
        section { h2 { "Setup" } (made(results, labels)) }
    };
    frame(&title, body)
}

type Part = (&'static str, Option<Figure>, Html, &'static str);

/// Returns the plot sections below the tables as (heading, figure, table, text to show if there is no figure).
fn parts(results: &[Results], labels: &[String]) -> [Part; 3] {
    let latency = figures::latency(results, labels);
    let (stale, healing) = (figures::staleness(results, labels), figures::healing(results, labels));
    [
        ("Latency", latency, latencies(results, labels), "No operation was answered."),
        ("Staleness", stale, staleness(results, labels), "No read could be checked."),
        ("Convergence", healing, healings(results, labels), NOT_HEALED),
    ]
}

fn head(results: &[Results], labels: &[String], title: &str) -> Html {
    html! {
        header {
            @if let [run] = results {
                h1 { (title) }
                p class="lead" { (run.setting.target) }
                p class="quiet" { (asked(&run.setting)) }
            } @else {
                h1 { (results.len()) " runs compared" }
                ol class="runs" {
                    @for (at, (run, label)) in results.iter().zip(labels).enumerate() {
                        li {
                            span class={ "block line c" (at) } {} b { (label) } ": " (run.setting.target) ". "
                            span class="quiet" { (asked(&run.setting)) }
                        }
                    }
                }
                p class="quiet" { "Ratios (×) compare with the first: " (labels[0]) "." }
            }
        }
    }
}

pub fn verdict_box(verdict: &Verdict, label: Option<&String>) -> Html {
    let class = match verdict.state {
        State::Kept => "verdict kept",
        State::Broken => "verdict broken",
        State::Open => "verdict open",
    };
    html! {
        div class=(class) {
            p class="headline" {
                span class="sign" aria-hidden="true" { (verdict.sign()) }
                span { @if let Some(label) = label { (label) ": " } (verdict.headline) }
            }
            @for detail in &verdict.details { p { (detail) } }
            @if !verdict.examples.is_empty() {
                ul { @for example in &verdict.examples { li { code { (example) } } } }
            }
            @if verdict.examples_left > 0 { p { "And " (verdict.examples_left) " more in results.json." } }
        }
    }
}

/// Renders a section with a figure and its table, side by side if both are small.
fn part(name: &str, figure: Option<Figure>, table: Html, nothing: &str) -> Html {
    let text = table.clone().into_string();
    let is_small = text.len() < BESIDE_MOST && text.matches("scope=\"col\"").count() <= BESIDE_COLUMNS_MOST;
    html! {
        section {
            h2 { (name) }
            @match figure {
                Some(figure) if figure.has_room() && is_small => (figure.draw(Some(&table))),
                Some(figure) => { (figure.draw(None)) (table) },
                None => { p class="quiet" { (nothing) } (table) },
            }
        }
    }
}

/// Renders a column header for each run, and a ratio column for each run after the first.
fn run_heads(labels: &[String]) -> Html {
    html! {
        @for (at, label) in labels.iter().enumerate() {
            th scope="col" class="number" { @if labels.len() > 1 { (label) } @else { "" } }
            @if at > 0 { th scope="col" class="number ratio" { "×" } }
        }
    }
}

fn fact_row(fact: &Fact, runs: usize) -> Html {
    html! {
        tr {
            th scope="row" { (fact.name) }
            @for run in 0..runs {
                td class="number" { (fact.said(run)) }
                @if run > 0 { td class="number ratio" { (fact.ratio(run)) } }
            }
        }
    }
}

fn numbers(results: &[Results], labels: &[String]) -> Html {
    let facts = facts::all(results);
    if facts.is_empty() {
        return html! { p class="quiet" { "Nothing was measured." } };
    }
    // A single run's figures are split into two columns.
    let column = if results.len() == 1 { facts.len().div_ceil(2) } else { facts.len() };
    html! {
        div class=(if results.len() == 1 { "drawings" } else { "scroll" }) {
            @for facts in facts.chunks(column) {
                table class="facts" {
                    @if labels.len() > 1 { thead { tr { td {} (run_heads(labels)) } } }
                    tbody { @for fact in facts { (fact_row(fact, results.len())) } }
                }
            }
        }
    }
}

/// Prepends the run's label to a row if the report has several runs.
fn with_run(labels: &[String], run: usize, cells: Vec<String>) -> Vec<String> {
    if labels.len() > 1 { std::iter::once(labels[run].clone()).chain(cells).collect() } else { cells }
}

fn heads<'a>(labels: &[String], heads: &[&'a str]) -> Vec<&'a str> {
    if labels.len() > 1 { std::iter::once("run").chain(heads.iter().copied()).collect() } else { heads.to_vec() }
}

fn table_of_runs(labels: &[String], named: &[&'static str], names: usize, rows: Vec<Vec<String>>) -> Html {
    let names = names + usize::from(labels.len() > 1);
    html! { @if !rows.is_empty() { (Table { heads: heads(labels, named), names, rows }.html()) } }
}

fn faults(results: &[Results], labels: &[String]) -> Html {
    // List the faults once if all runs share them.
    let (results, labels) =
        if facts::have_same_faults(results) { (&results[..1], &labels[..1]) } else { (results, labels) };
    let mut rows = Vec::new();
    for (at, run) in results.iter().enumerate() {
        for fault in &run.faults {
            let until = fault.to_s.map_or_else(|| "the end".to_owned(), format::seconds);
            rows.push(with_run(labels, at, vec![fault.text.clone(), format::seconds(fault.from_s), until]));
        }
    }
    table_of_runs(labels, &["fault", "from", "to"], 1, rows)
}

fn latencies<'a>(results: &'a [Results], labels: &[String]) -> Html {
    let operations = matching::operations(results).into_iter().map(|one| {
        let of = |(level, one): (String, &'a Operation)| {
            (facts::pair_name((&one.name, &level)), &one.latency, facts::operation_errors(one))
        };
        one.runs.into_iter().map(|run| run.map(of)).collect()
    });
    let states = Health::ALL.into_iter().map(|health| {
        let of = |run| facts::by_health(run, health).map(|one| (health.name().to_owned(), &one.latency, one.errors));
        results.iter().map(of).collect()
    });
    html! {
        (latency_table(labels, "operation", operations.collect()))
        (latency_table(labels, "cluster state", states.collect()))
    }
}

/// One row's name, latency and error count in each run, or `None` for a run without that row.
type Latencies<'a> = Vec<Option<(String, &'a Latency, u64)>>;

fn latency_table(labels: &[String], head: &'static str, all: Vec<Latencies>) -> Html {
    type Column = (&'static str, fn(&Latency) -> f64);
    const COLUMNS: [Column; 7] = [
        ("mean", |latency| latency.mean_us),
        ("p50", |latency| latency.p50_us as f64),
        ("p90", |latency| latency.p90_us as f64),
        ("p99", |latency| latency.p99_us as f64),
        ("p99.9", |latency| latency.p999_us as f64),
        ("p99.99", |latency| latency.p9999_us as f64),
        ("max", |latency| latency.max_us as f64),
    ];
    let mut rows = Vec::new();
    for runs in all {
        let first = runs.first().and_then(|run| run.as_ref()).map(|(_, latency, errors)| (*latency, *errors));
        for (at, (name, latency, errors)) in runs.into_iter().enumerate().filter_map(|(at, run)| Some((at, run?))) {
            let mut row = vec![name, format::count(latency.count), format::count(errors)];
            row.extend(
                COLUMNS.map(
                    |(_, of)| {
                        if latency.count > 0 { format::time(of(latency)) } else { format::NONE.to_owned() }
                    },
                ),
            );
            rows.push(with_run(labels, at, row));
            let Some((first, first_errors)) = first.filter(|(first, _)| at > 0 && first.count > 0 && latency.count > 0)
            else {
                continue;
            };
            let mut row = vec![
                "× the first".to_owned(),
                String::new(),
                format::ratio(first.count as f64, latency.count as f64),
                format::ratio(first_errors as f64, errors as f64),
            ];
            row.extend(COLUMNS.map(|(_, of)| format::ratio(of(first), of(latency))));
            rows.push(row);
        }
    }
    let named: Vec<&str> = [head, "answers", "errors"].into_iter().chain(COLUMNS.map(|(name, _)| name)).collect();
    table_of_runs(labels, &named, 1, rows)
}

fn staleness(results: &[Results], labels: &[String]) -> Html {
    let mut rows = Vec::new();
    for (at, run) in results.iter().enumerate() {
        for one in &run.staleness {
            let states = Health::ALL.map(|health| (health, facts::stale(one, health)));
            for (health, (reads, stale)) in states.into_iter().filter(|(_, (reads, _))| *reads > 0) {
                let levels = format!("write {}, read {}", one.write_level, one.read_level);
                let counts = [format::count(reads), format::count(stale), format::share(stale, reads)];
                let cells = [levels, health.name().to_owned()].into_iter().chain(counts).collect();
                rows.push(with_run(labels, at, cells));
            }
        }
    }
    table_of_runs(labels, &["levels", "state", "reads", "stale", "share"], 2, rows)
}

fn layout_changes(results: &[Results], labels: &[String]) -> Html {
    let mut rows = Vec::new();
    for (at, run) in results.iter().enumerate() {
        rows.extend(run.changes.iter().map(|change| with_run(labels, at, changes::cells(run, change).into())));
    }
    html! {
        @if !rows.is_empty() {
            section {
                h2 { "Layout changes" }
                (table_of_runs(labels, &changes::HEADS, 1, rows))
                p class="note" { (changes::NOTE) }
            }
        }
    }
}

fn healings(results: &[Results], labels: &[String]) -> Html {
    let mut rows = Vec::new();
    for (at, run) in results.iter().enumerate() {
        for one in &run.healings {
            let level = one
                .level_after_s
                .map_or_else(|| "not seen before the next fault or the end".to_owned(), format::seconds);
            let most = one.behind.iter().map(|(_, behind)| *behind).max();
            let most = most.map_or_else(|| format::NONE.to_owned(), format::count);
            rows.push(with_run(labels, at, vec![format::seconds(one.healed_at_s), level, most]));
        }
    }
    let has_rows = !rows.is_empty();
    html! {
        (table_of_runs(labels, &["healed at", "converged after", "peak backlog"], 0, rows))
        @if has_rows { p class="note" { (facts::CONVERGED_NOTE) } }
    }
}

fn errors(results: &[Results], labels: &[String]) -> Html {
    let mut rows = Vec::new();
    for (at, run) in results.iter().enumerate() {
        let all = facts::errors(run) + facts::done(run);
        for (said, number) in facts::error_kinds(run) {
            let cells = vec![format::cut(&said, 300), format::count(number), format::share(number, all)];
            rows.push(with_run(labels, at, cells));
        }
    }
    html! {
        section {
            h2 { "Errors" }
            @if rows.is_empty() { p class="quiet" { "None." } }
            (table_of_runs(labels, &["cause", "count", "of all requests"], 1, rows))
        }
    }
}

fn made(results: &[Results], labels: &[String]) -> Html {
    type Line = (&'static str, fn(&Results) -> String);
    const LINES: [Line; 17] = [
        ("command", |run| run.made.command.clone()),
        ("servers", |run| run.made.servers.clone()),
        ("benchmark version", |run| run.made.version.clone()),
        ("benchmark commit", |run| run.made.commit.clone()),
        ("started", |run| run.made.started.clone()),
        ("machine", |run| {
            let machine = &run.made.machine;
            let cores = format::plural(u64::from(machine.cores), "core", "cores");
            format!("{}, {cores}, {}, {}", machine.processor, format::bytes(machine.memory_bytes), machine.system)
        }),
        ("target", |run| run.setting.target.clone()),
        ("an acknowledgement means", |run| run.setting.durability.clone()),
        ("write level", |run| run.setting.write_level.clone()),
        ("read level", |run| run.setting.read_level.clone()),
        ("workload", |run| run.setting.workload.clone()),
        ("keys", |run| format!("{}, {}", format::count(run.setting.keys), run.setting.distribution)),
        ("value bytes", |run| run.setting.value_bytes.clone()),
        ("load", |run| facts::callers(&run.setting)),
        ("offered", |run| facts::offered(&run.setting)),
        ("warm-up", |run| format::seconds(run.setting.warm_up_s)),
        ("measured", |run| format::seconds(run.setting.measured_s)),
    ];
    html! {
        div class="scroll" {
            table class="made" {
                @if labels.len() > 1 { thead { tr { td {} @for label in labels { th scope="col" { (label) } } } } }
                tbody {
                    @for (name, of) in LINES {
                        @let said: Vec<String> = results.iter().map(of).collect();
                        tr class=(if said.iter().any(|one| *one != said[0]) { "differs" } else { "" }) {
                            th scope="row" { (name) }
                            @for one in &said {
                                td {
                                    @if one.is_empty() { span class="quiet" { "not known" } }
                                    @else if name == "command" || name == "benchmark commit" { code { (one) } }
                                    @else { (one) }
                                }
                            }
                        }
                    }
                }
            }
        }
        @if labels.len() > 1 { p class="note" { "Bold: settings that differ between the runs." } }
    }
}
