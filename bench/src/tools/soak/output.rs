//! Presents a soak run: progress lines, the summary and the report's files.

use std::path::Path;

use maud::{Html, html};

use super::results::{Cost, RESOURCES, Results, Sample};
use crate::cluster::Outcome;
use crate::report::figures::{Drawing, Figure, HALF_WIDTH, NARROW_WIDTH, WIDE_WIDTH};
use crate::report::format;
use crate::report::page::{frame, verdict_box};
use crate::report::plot::{Axis, Look, Marks, Panel, Plot, Scale, Series, Span};
use crate::report::table::Table;
use crate::tools::files::{provenance, save};

const MIB: f64 = (1 << 20) as f64;
const OUTAGE_TITLE: &str = "The first and the last fifth of the outage";

pub(super) fn progress(sample: &Sample, patterns: &[&str]) -> String {
    let mut parts = vec![format!("{:>6.1} s", sample.at_s)];
    parts.extend(RESOURCES.iter().map(|one| format!("{} {:>8}", one.name, (one.text)((one.of)(sample)))));
    parts.push(format!("Errors {}", sample.errors));
    let costs = sample.patterns.iter().map(|cost| cost.cpu_us_per_command).zip(patterns);
    let costliest = costs.max_by(|a, b| a.0.total_cmp(&b.0));
    parts.extend(costliest.map(|(us, name)| format!("Costliest {name} ({})", format::time(us))));
    parts.extend(sample.restarted.iter().map(|node| format!("Restarted {node}")));
    parts.extend((sample.lag_s >= 1.0).then(|| format!("{:.0} s behind schedule", sample.lag_s)));
    parts.join("  ")
}

pub(super) fn print_summary(results: &Results) {
    print!("\n{}\n{}", resource_table(results).text(), pattern_table(results, Results::medians).text());
    if !results.outage.is_empty() {
        print!("\n{OUTAGE_TITLE}:\n{}", pattern_table(results, Results::outage_medians).text());
    }
    let verdict = results.verdict();
    println!("\n{}", [vec![verdict.headline], verdict.details, verdict.examples].concat().join("\n"));
}

pub(super) fn write(results: &Results, folder: &Path) -> Outcome<()> {
    let mut json = serde_json::to_value(results)?;
    json["verdict"] = results.verdict().headline.into();
    save(folder, "results.json", format!("{json:#}"))?;
    save(folder, "report.html", frame("Soak run", page(results)))
}

/// The start and the end of each window, in minutes.
fn window_minutes(results: &Results) -> [[f64; 2]; 2] {
    results.windows().map(|window| [window.start, window.end].map(|at| at as f64 * results.interval_s / 60.0))
}

fn growth_cells([early, late]: [f64; 2], text: fn(f64) -> String) -> Vec<String> {
    let cell = |value: f64| if value.is_finite() { text(value) } else { format::NONE.to_owned() };
    vec![cell(early), cell(late), format::ratio(early, late)]
}

fn resource_table(results: &Results) -> Table<String> {
    let [early, late] = window_minutes(results).map(|ends| format!("{} min", ends.map(format::short).join("–")));
    let cells = |resource| growth_cells(results.means(resource), resource.text);
    let rows = RESOURCES.iter().map(|resource| [vec![resource.name.to_owned()], cells(resource)].concat());
    Table { heads: vec!["All nodes".to_owned(), early, late, "Ratio".to_owned()], names: 1, rows: rows.collect() }
}

fn pattern_table(results: &Results, medians: fn(&Results, usize, Cost) -> [f64; 2]) -> Table {
    let heads = vec!["Pattern", "Early CPU", "Late CPU", "Ratio", "Early latency", "Late latency", "Ratio"];
    let mut rows = Vec::new();
    for (at, name) in results.patterns.iter().enumerate() {
        let cpu = growth_cells(medians(results, at, |cost| cost.cpu_us_per_command), format::time);
        let latency = growth_cells(medians(results, at, |cost| cost.step_p50_us), format::time);
        rows.push([vec![(*name).to_owned()], cpu, latency].concat());
    }
    Table { heads, names: 1, rows }
}

fn page(results: &Results) -> Html {
    html! {
        h1 { "Soak run" }
        (provenance(&results.made))
        section { h2 { "Verdict" } (verdict_box(&results.verdict(), None)) (resource_table(results).html()) }
        @if !results.samples.is_empty() {
            section { h2 { "Over time" } (resource_figure(results).draw(None)) }
            section { h2 { "Patterns" } (pattern_table(results, Results::medians).html()) }
            section { h2 { "CPU per command of each pattern" } (pattern_figure(results).draw(None)) }
        }
        @if !results.outage.is_empty() {
            section { h2 { (OUTAGE_TITLE) } (pattern_table(results, Results::outage_medians).html()) }
        }
    }
}

fn resource_figure(results: &Results) -> Figure {
    let of_width = |width| {
        let mut cpu =
            panel(results, "Server CPU per command, µs (dots: restarts)", |sample| sample.cpu_us_per_command);
        let restarts = results.samples.iter().filter(|sample| !sample.restarted.is_empty());
        let dots = restarts.map(|sample| (sample.at_s / 60.0, sample.cpu_us_per_command, sample.restarted.join(", ")));
        cpu.series.push(Series { name: "Restarts".into(), look: Look::of(1), marks: Marks::Points(dots.collect()) });
        let memory = panel(results, "Resident memory, MiB", |sample| sample.memory_bytes as f64 / MIB);
        let mut disk =
            panel(results, "Disk, MiB (lower line: table and blob files)", |sample| sample.disk_bytes as f64 / MIB);
        disk.series.push(line(results, "Table and blob files", Look::of(2), |sample| sample.table_bytes as f64 / MIB));
        plot(results, width, vec![cpu, memory, disk])
    };
    Figure {
        legend: Vec::new(),
        note: "Each line is a sum over the nodes. The table above compares the means of the shaded windows.".into(),
        drawings: vec![Drawing::Full { wide: of_width(WIDE_WIDTH), narrow: of_width(NARROW_WIDTH) }],
    }
}

fn pattern_figure(results: &Results) -> Figure {
    let drawings = results.patterns.iter().enumerate().map(|(at, name)| {
        let cpu = panel(results, &format!("{name}, µs"), |sample| sample.patterns[at].cpu_us_per_command);
        Drawing::Half(plot(results, HALF_WIDTH, vec![cpu]))
    });
    let note = "A pattern's CPU includes the background work during its turn, so a restart shows as a spike.";
    Figure { legend: Vec::new(), note: note.into(), drawings: drawings.collect() }
}

fn plot(results: &Results, width: f64, panels: Vec<Panel>) -> Plot {
    let scale = Scale::Linear { from: 0.0, to: results.samples.len() as f64 * results.interval_s / 60.0 };
    let windows = window_minutes(results).into_iter().zip(["early window", "late window"]);
    let spans = windows.map(|([from, to], name)| Span { from, to, name: name.into(), color: None }).collect();
    let about = panels.iter().map(|panel| panel.name.as_str()).collect::<Vec<_>>().join("; ");
    Plot { spans, ..Plot::new(width, &about, Axis { name: "Minutes".into(), scale, say: format::short }, panels) }
}

fn panel(results: &Results, name: &str, value: impl Fn(&Sample) -> f64) -> Panel {
    let scale = Scale::from_zero(results.samples.iter().map(&value).fold(0.0, f64::max));
    let series = vec![line(results, name, Look::of(0), value)];
    Panel { name: name.into(), height: 120.0, scale, say: format::short, series }
}

fn line(results: &Results, name: &str, look: Look, value: impl Fn(&Sample) -> f64) -> Series {
    let points = results.samples.iter().map(|sample| (sample.at_s / 60.0, value(sample)));
    Series { name: name.into(), look, marks: Marks::Line(points.collect()) }
}
