//! The terminal summary printed at the end of a run.

use std::fmt::Write;

use super::table::Table;
use super::verdict::Verdict;
use super::{anomalies, changes, events, facts, format, neighbours, sides};
use crate::results::{Health, Latency, Results, Run, Setting};

/// Maximum entries in each list, such as error causes or recoveries. The HTML report has more.
const LINES_MOST: usize = 8;

/// Returns the summary of a run as lines of text.
pub fn summary(results: &Results) -> String {
    run_summary(&results.clone().into())
}

/// Like [`summary`], with the sides, anomalies and limits.
pub fn run_summary(run: &Run) -> String {
    let (mut text, results) = (String::new(), &run.results);
    head(&mut text, results);
    let _ = writeln!(text, "{}\n", Verdict::of_run(run).lines().join("\n"));
    throughput(&mut text, results);
    latency(&mut text, results);
    text.extend(anomalies::table(&run.details.anomalies).map(|table| table.text() + "\n"));
    text.extend(sides::of_run(&run.details).map(|table| table.text() + "\n"));
    text.extend(events::text(&run.details.events).map(|table| table + "\n"));
    text.extend(run.details.neighbours.iter().map(|figures| neighbours::table(figures).text() + "\n"));
    staleness(&mut text, results);
    layout_changes(&mut text, results);
    healing(&mut text, results);
    cost(&mut text, results);
    text
}

/// Appends a line with `name` in the left column.
fn line(text: &mut String, name: &str, value: &str) {
    let _ = writeln!(text, "{}", format!("{name:<12}{value}").trim_end());
}

fn head(text: &mut String, results: &Results) {
    let setting = &results.setting;
    let title = &facts::labels(std::slice::from_ref(results))[0];
    let target = if setting.target.is_empty() { "unknown target" } else { setting.target.as_str() };
    let _ = writeln!(text, "{title}: {target}");
    if !results.made.servers.is_empty() {
        let _ = writeln!(text, "measured {}", results.made.servers);
    }
    let _ = writeln!(text, "{}\n", asked(setting));
}

/// Describes the run's parameters in one line, omitting unknown ones.
pub fn asked(setting: &Setting) -> String {
    let offered = if setting.offered_rate.is_some() { "offered " } else { "" };
    let offered = format!("{offered}{}", facts::offered(setting));
    let known = |text: &str, value: String| if text.is_empty() { None } else { Some(value) };
    let parts = [
        known(&setting.workload, setting.workload.clone()),
        (setting.keys > 0).then(|| format::plural(setting.keys, "key", "keys")),
        known(&setting.distribution, setting.distribution.clone()),
        known(&setting.value_bytes, format!("values of {} bytes", setting.value_bytes)),
        (setting.connections > 0).then(|| format!("{}, {offered}", facts::callers(setting))),
        (setting.measured_s > 0.0).then(|| format!("{} measured", format::seconds(setting.measured_s))),
        (setting.warm_up_s > 0.0).then(|| format!("{} of warm-up", format::seconds(setting.warm_up_s))),
    ];
    parts.into_iter().flatten().collect::<Vec<String>>().join("; ")
}

fn throughput(text: &mut String, results: &Results) {
    let Some(rate) = facts::rate(results) else {
        line(text, "throughput", "no second was measured");
        return;
    };
    let mut value = format!("{} mean", format::rate(rate));
    if !results.faults.is_empty() {
        for health in Health::ALL {
            if let Some(rate) = facts::rate_while(results, health) {
                value += &format!("; {} ({})", format::rate(rate), health.name());
            }
        }
    }
    if let Some(least) = facts::least_rate(results) {
        value += &format!("; {} in the slowest second", format::rate(least as f64));
    }
    line(text, "throughput", &value);
    match facts::silent_seconds(results) {
        0 => {}
        silent => line(text, "", &format!("{} without any answer", format::plural(silent, "second", "seconds"))),
    }
    for (at, fault) in results.faults.iter().enumerate().take(LINES_MOST) {
        let until = fault.to_s.map_or_else(|| "the end".to_owned(), format::seconds);
        let name = if at == 0 { "faults" } else { "" };
        line(text, name, &format!("{} to {until}: {}", format::seconds(fault.from_s), fault.text));
    }
    left(text, results.faults.len());
    let errors = facts::errors(results);
    let all = errors + facts::done(results);
    line(text, "errors", &format!("{} ({} of all requests)", format::count(errors), format::share(errors, all)));
    let kinds = facts::error_kinds(results);
    for (value, number) in kinds.iter().take(LINES_MOST) {
        line(text, "", &format!("{:>9}  {}", format::count(*number), format::cut(value, 90)));
    }
    left(text, kinds.len());
    text.push('\n');
}

/// Appends the number of omitted entries, if any.
fn left(text: &mut String, number: usize) {
    if number > LINES_MOST {
        line(text, "", &format!("and {} more, in report.html", number - LINES_MOST));
    }
}

fn latency(text: &mut String, results: &Results) {
    let heads = ["latency", "", "answers", "errors", "p50", "p90", "p99", "p99.9", "p99.99", "max"];
    let mut rows = Vec::new();
    let mut add = |name: &str, level: &str, latency: &Latency, errors: u64| {
        let times = [latency.p50_us, latency.p90_us, latency.p99_us, latency.p999_us, latency.p9999_us, latency.max_us];
        let mut row = vec![name.to_owned(), level.to_owned(), format::count(latency.count), format::count(errors)];
        row.extend(times.map(|us| if latency.count > 0 { format::time(us as f64) } else { format::NONE.to_owned() }));
        rows.push(row);
    };
    for one in results.operations.iter().filter(|one| one.latency.count > 0) {
        add(&one.name, &one.level, &one.latency, facts::operation_errors(one));
    }
    for one in Health::ALL.into_iter().filter_map(|health| facts::by_health(results, health)) {
        add(one.health.name(), "", &one.latency, one.errors);
    }
    if !rows.is_empty() {
        let _ = writeln!(text, "{}", Table { heads: heads.into(), names: 2, rows }.text());
    }
}

fn staleness(text: &mut String, results: &Results) {
    let checked = results.staleness.iter().filter(|one| one.buckets.iter().any(|bucket| bucket.reads > 0));
    for (at, one) in checked.enumerate().take(LINES_MOST) {
        let value = Health::ALL.map(|health| {
            let (reads, stale) = facts::stale(one, health);
            let share = if reads > 0 { format::share(stale, reads) } else { "none".to_owned() };
            format!("{share} of {} ({})", format::plural(reads, "read", "reads"), health.name())
        });
        let value = format!("write {}, read {}: {}", one.write_level, one.read_level, value.join(", "));
        line(text, if at == 0 { "stale" } else { "" }, &value);
    }
    left(text, results.staleness.len());
}

fn layout_changes(text: &mut String, results: &Results) {
    for change in results.changes.iter().take(LINES_MOST) {
        let [name, took, bytes, copies, rate, p99, errors] = changes::cells(results, change);
        line(text, "layout", &format!("{name}: took {took}; errors: {errors}"));
        line(text, "", &format!("moved {bytes} at {rate}"));
        line(text, "", &format!("partition copies: {copies}"));
        line(text, "", &format!("p99 {p99}"));
    }
    left(text, results.changes.len());
}

fn healing(text: &mut String, results: &Results) {
    for (at, one) in results.healings.iter().enumerate().take(LINES_MOST) {
        let level = one.level_after_s.map_or_else(
            || "not converged before the next fault or the end".to_owned(),
            |level_s| format!("converged after {}", format::seconds(level_s)),
        );
        let behind = match one.behind.iter().map(|(_, behind)| *behind).max() {
            Some(most) => format!(" (peak backlog {})", format::plural(most, "mutation", "mutations")),
            None => String::new(),
        };
        let value = format!("at {}: {level}{behind}", format::seconds(one.healed_at_s));
        line(text, if at == 0 { "healed" } else { "" }, &value);
    }
    left(text, results.healings.len());
    if !results.healings.is_empty() {
        line(text, "", facts::CONVERGED_NOTE);
    }
}

fn cost(text: &mut String, results: &Results) {
    let cost = &results.cost;
    if let Some(us) = cost.server_cpu_us_per_operation {
        let memory =
            cost.server_memory_bytes.map_or_else(String::new, |bytes| format!(", {} of memory", format::bytes(bytes)));
        line(text, "servers", &format!("{} of CPU per operation{memory}", format::time(us)));
    }
    if cost.own_cpu_share > 0.0 {
        let share = format::percent(cost.own_cpu_share);
        let value =
            format!("{} of CPU per operation, {share} of all cores", format::time(cost.own_cpu_us_per_operation));
        line(text, "load", &value);
    }
}
