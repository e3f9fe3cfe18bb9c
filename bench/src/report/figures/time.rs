//! The timeline: stacked panels of throughput, latency, errors and replication backlog, with faults shaded across them.

use super::{Drawing, Figure, NARROW_WIDTH, WIDE_WIDTH, legend_of_runs};
use crate::report::plot::{Axis, Group, Hint, Look, Marks, Panel, Plot, Scale, Series, Span, groups};
use crate::report::{facts, format};
use crate::results::Results;

/// Maximum points per line. Longer runs are downsampled.
const POINTS_MOST: usize = 600;
/// Maximum number of tooltip strips.
const HINTS_MOST: usize = 300;
/// Maximum number of faults drawn.
const SPANS_MOST: usize = 200;

/// A percentile's label and accessor.
type Percentile = (&'static str, fn(&Group) -> f64);

/// The percentiles that are drawn over time.
const PERCENTILES: [Percentile; 3] =
    [("p50", |group| group.p50_us), ("p99", |group| group.p99_us), ("p99.9", |group| group.p999_us)];

pub fn over_time(results: &[Results], labels: &[String]) -> Option<Figure> {
    let runs: Vec<Vec<Group>> = results.iter().map(|run| groups(&run.slices, POINTS_MOST)).collect();
    if runs.iter().all(Vec::is_empty) {
        return None;
    }
    let one = results.len() == 1;
    let legend = if one {
        PERCENTILES.iter().enumerate().map(|(at, (name, _))| (percentile_look(at), format!("latency {name}"))).collect()
    } else {
        legend_of_runs(labels)
    };
    let longest = results.iter().map(|run| run.slices.len()).max().unwrap_or(0);
    let each = longest.div_ceil(POINTS_MOST);
    let mut note = String::from("Each point is one second. ");
    if each > 1 {
        note = format!(
            "Each point is {each} seconds: the mean rate with the range of its seconds shaded, the worst second of \
             everything else (p50: the median second). "
        );
    }
    note += facts::latency_counted(results);
    if results.iter().any(|run| !run.faults.is_empty()) {
        note += " Shaded: a fault was active.";
    }
    let drawings = vec![Drawing::Full {
        wide: plot(results, labels, &runs, WIDE_WIDTH),
        narrow: plot(results, labels, &runs, NARROW_WIDTH),
    }];
    Some(Figure { legend, note, drawings })
}

/// Returns the colour of a percentile: blue for p50, green for p99 and vermilion for p99.9.
fn percentile_look(at: usize) -> Look {
    Look { color: [0, 2, 1][at], dash: 0 }
}

fn plot(results: &[Results], labels: &[String], runs: &[Vec<Group>], width: f64) -> Plot {
    let length = results.iter().map(facts::length_s).fold(1.0, f64::max);
    Plot {
        width,
        about: "Throughput, latency, errors and replication backlog over time".to_owned(),
        across: Axis {
            name: "seconds since the start of the measurement".to_owned(),
            scale: Scale::Linear { from: 0.0, to: length },
            say: format::short,
        },
        panels: panels(runs, labels),
        spans: spans(results),
        hints: if let [run] = results { hints(run) } else { Vec::new() },
    }
}

fn panels(runs: &[Vec<Group>], labels: &[String]) -> Vec<Panel> {
    let one = runs.len() == 1;
    let all = || runs.iter().flatten();
    let most = all().map(|group| group.most).fold(0.0, f64::max);
    let mut panels = vec![Panel::of_counts("answers per second", 130.0, most, rates(runs, labels))];
    let panel = |name: String, height: f64, series: Vec<Series>, values: Vec<f64>| Panel {
        name,
        height,
        scale: Scale::log_around(values.into_iter()),
        say: format::time,
        series,
    };
    if one {
        let series = |(at, (name, of)): (usize, &Percentile)| Series {
            name: (*name).to_owned(),
            look: percentile_look(at),
            marks: line(&runs[0], *of),
        };
        let values = PERCENTILES.iter().flat_map(|(_, of)| runs[0].iter().map(of)).collect();
        let series = PERCENTILES.iter().enumerate().map(series).collect();
        panels.push(panel("latency: p50, p99, p99.9".to_owned(), 190.0, series, values));
    } else {
        // The three panels share one scale, so that they can be compared.
        let values: Vec<f64> = PERCENTILES.iter().flat_map(|(_, of)| all().map(of)).collect();
        for (name, of) in &PERCENTILES {
            panels.push(panel(format!("latency, {name}"), 105.0, lines(runs, labels, *of), values.clone()));
        }
    }
    let errors = all().map(|group| group.errors).fold(0.0, f64::max);
    if errors > 0.0 {
        panels.push(Panel::of_counts("errors per second", 70.0, errors, errors_of(runs, labels)));
    }
    let behind = all().filter_map(|group| group.behind).fold(0.0, f64::max);
    if behind > 0.0 {
        let series = lines(runs, labels, |group| group.behind.unwrap_or(f64::NAN));
        panels.push(Panel::of_counts("replication backlog, in mutations", 70.0, behind, series));
    }
    panels
}

fn middle(group: &Group) -> f64 {
    (group.from_s + group.to_s) / 2.0
}

fn line(groups: &[Group], of: fn(&Group) -> f64) -> Marks {
    Marks::Line(groups.iter().map(|group| (middle(group), of(group))).collect())
}

fn lines(runs: &[Vec<Group>], labels: &[String], of: fn(&Group) -> f64) -> Vec<Series> {
    let number = runs.len();
    let runs = runs.iter().zip(labels).enumerate();
    runs.map(|(at, (groups, name))| Series {
        name: name.clone(),
        look: look_of_run(at, number),
        marks: line(groups, of),
    })
    .collect()
}

/// A single run is grey, because blue means p50.
fn look_of_run(at: usize, runs: usize) -> Look {
    if runs == 1 { Look { color: 6, dash: 0 } } else { Look::of(at) }
}

/// Returns the mean rate, with a min-max band where seconds were merged.
fn rates(runs: &[Vec<Group>], labels: &[String]) -> Vec<Series> {
    let thinned = |groups: &[Group]| groups.iter().any(|group| group.to_s - group.from_s > 1.5);
    let ranges = runs.iter().enumerate().filter(|(_, groups)| thinned(groups)).map(|(at, groups)| Series {
        name: "range".to_owned(),
        look: look_of_run(at, runs.len()),
        marks: Marks::Band(groups.iter().map(|group| (middle(group), group.least, group.most)).collect()),
    });
    let mut series: Vec<Series> = ranges.collect();
    series.extend(lines(runs, labels, |group| group.mean));
    series
}

/// Draws errors as bars for one run, and as lines for several because bars would overlap.
fn errors_of(runs: &[Vec<Group>], labels: &[String]) -> Vec<Series> {
    let [groups] = runs else { return lines(runs, labels, |group| group.errors) };
    let bars = groups.iter().map(|group| (group.from_s, group.to_s, group.errors)).collect();
    vec![Series { name: "errors".to_owned(), look: Look { color: 1, dash: 0 }, marks: Marks::Bars(bars) }]
}

/// Returns the fault intervals, coloured by run if the runs had different faults.
fn spans(results: &[Results]) -> Vec<Span> {
    let alike = facts::have_same_faults(results);
    let runs = if alike { &results[..1] } else { results };
    let mut spans = Vec::new();
    for (at, run) in runs.iter().enumerate() {
        let length = facts::length_s(run);
        for fault in &run.faults {
            if let Some((from, to)) = facts::span(fault, length) {
                spans.push(Span { from, to, name: fault.text.clone(), color: (!alike).then_some(at) });
            }
        }
    }
    spans.sort_by(|a, b| a.from.total_cmp(&b.from));
    spans.truncate(SPANS_MOST);
    spans
}

fn hints(run: &Results) -> Vec<Hint> {
    let hint = |group: &Group| {
        let when = match group.to_s - group.from_s {
            length if length < 1.5 => format!("second {}", group.from_s.round()),
            _ => format!("seconds {} to {}", group.from_s.round(), group.to_s.round()),
        };
        let mut text = format!(
            "{when}: {}, p50 {}, p99 {}, p99.9 {}, {} errors",
            format::rate(group.mean),
            format::time(group.p50_us),
            format::time(group.p99_us),
            format::time(group.p999_us),
            group.errors
        );
        if group.judged > 0 {
            text += &format!(", {} of checked reads stale", format::share(group.stale, group.judged));
        }
        if let Some(behind) = group.behind {
            text += &format!(", {behind} mutations behind");
        }
        Hint { from: group.from_s, to: group.to_s, text }
    };
    groups(&run.slices, HINTS_MOST).iter().map(hint).collect()
}
