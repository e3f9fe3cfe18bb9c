//! Presents the runs of all levels as tables, one picture and one page.

use std::path::Path;

use maud::html;
use serde::Serialize;

use super::Level;
use crate::cluster::Outcome;
use crate::report::matrix::{Column, Group, Matrix, Scale};
use crate::report::page::{frame, verdict_box};
use crate::report::summary::asked;
use crate::report::table::Table;
use crate::report::{Verdict, facts, format, limits, sides};
use crate::results::{Health, Requests, Run, SideFigures};
use crate::tools::files::{provenance, save};

#[derive(Default, Serialize)]
pub(super) struct Comparison {
    pub title: String,
    /// The scenario at each level. There is at least one.
    pub levels: Vec<Trial>,
    /// The closed loops of writes.
    pub peaks: Vec<Trial>,
    /// The reason why runs are missing, or empty.
    pub cut_short: String,
}

#[derive(Serialize)]
pub(super) struct Trial {
    pub level: String,
    /// The directory of the run's own report.
    pub name: String,
    pub run: Run,
}

impl Trial {
    fn sides(&self, health: Health) -> impl Iterator<Item = &SideFigures> {
        sides::in_state(&self.run.details, health)
    }
}

impl Comparison {
    pub fn trials(&self) -> impl Iterator<Item = &Trial> {
        self.levels.iter().chain(&self.peaks)
    }

    /// Returns the tables that have rows, with their headings.
    fn tables(&self) -> Vec<(&'static str, Table)> {
        let state = |health| {
            let rows =
                self.levels.iter().flat_map(|trial| trial.sides(health).map(|side| (trial.level.as_str(), side)));
            sides::table("level", rows)
        };
        let mut tables = vec![
            ("Healthy", state(Health::Calm)),
            ("During the faults", state(Health::Hurt)),
            ("Recovering", state(Health::Healing)),
            ("Anomalies", self.anomalies()),
            ("Peak rate of writes to distinct keys", self.peak_rates()),
            ("Ratios", self.ratios()),
        ];
        tables.retain(|(_, table)| !table.rows.is_empty());
        tables
    }

    fn anomalies(&self) -> Table {
        let rows = self.levels.iter().flat_map(|trial| {
            trial.run.details.anomalies.iter().map(|one| {
                vec![trial.level.clone(), one.name.clone(), format::count(one.allowed), format::count(one.violations)]
            })
        });
        Table { heads: vec!["level", "anomaly", "allowed", "forbidden"], names: 2, rows: rows.collect() }
    }

    fn peak_rates(&self) -> Table {
        let row = |trial: &Trial| {
            let (results, writes) = (&trial.run.results, &trial.sides(Health::Calm).next()?.writes);
            Some(vec![
                trial.level.clone(),
                format::count(results.setting.connections.into()),
                format::rate(facts::rate(results)?),
                format::share(writes.answered, writes.sent),
                format::time(writes.p50_us.map_or(f64::NAN, |us| us as f64)),
                format::time(writes.p99_us.map_or(f64::NAN, |us| us as f64)),
                format::percent(trial.run.details.limits.machine_cpu_share),
            ])
        };
        let heads = vec!["level", "clients", "rate", "writes OK", "p50", "p99", "machine's CPU"];
        Table { heads, names: 1, rows: self.peaks.iter().filter_map(row).collect() }
    }

    fn ratios(&self) -> Table {
        let median = |level: Level| {
            let trial = self.levels.iter().find(|trial| trial.level == level.name())?;
            trial.sides(Health::Calm).next()?.reads.p50_us.map(|us| us as f64)
        };
        let peak = |level: Level| {
            let trials = self.peaks.iter().filter(|trial| trial.level == level.name());
            trials.filter_map(|trial| facts::rate(&trial.run.results)).reduce(f64::max)
        };
        let row = |name: &str, value: Option<f64>, base: Option<f64>, say: fn(f64) -> String| {
            Some(vec![name.to_owned(), say(value?), say(base?), format::ratio(base?, value?)])
        };
        let rows = [
            row("median healthy read, session against one", median(Level::Session), median(Level::One), format::time),
            row("median healthy read, max-age against one", median(Level::MaxAge), median(Level::One), format::time),
            row("peak write rate, serial against durable", peak(Level::Serial), peak(Level::Durable), format::rate),
        ];
        Table {
            heads: vec!["figure", "value", "against", "ratio"],
            names: 1,
            rows: rows.into_iter().flatten().collect(),
        }
    }

    /// Describes the cluster, the load and the faults, which all levels share.
    fn setup(&self) -> Vec<String> {
        let Run { results, details } = &self.levels[0].run;
        let faults = if details.schedule.is_empty() { "none".into() } else { details.schedule.join("; ") };
        let setting = &results.setting;
        let load = format!("{}, {}", setting.workload, facts::offered(setting));
        vec![format!("Cluster: {}.", setting.target), format!("Load: {load}. Faults: {faults}.")]
    }

    fn picture(&self) -> Matrix {
        let share = |part: u64, whole: u64| (whole > 0).then(|| part as f64 / whole as f64);
        // The few requests that succeed at the edges of a fault have no meaningful median.
        let median = |of: &Requests| of.p50_us.filter(|_| of.answered * 50 >= of.sent).map(|us| us as f64);
        let has_several_faults = self.levels[0].run.details.schedule.len() > 1;
        let row = |SideFigures { side, health, fault, reads, writes, stale }: &SideFigures| {
            let fault = fault.as_ref().filter(|_| has_several_faults).and_then(|fault| fault.split(' ').next());
            let name = match (health, side) {
                (Health::Calm, _) => "healthy".to_owned(),
                (_, Some(side)) => format!("side {side}"),
                (_, None) => "during faults".to_owned(),
            };
            let values = vec![
                share(reads.answered, reads.sent),
                share(writes.answered, writes.sent),
                median(reads),
                median(writes),
                share(stale.count, stale.checked),
                (stale.count > 0).then_some(stale.age_max_us as f64),
                (stale.checked > 0).then_some(stale.violations as f64),
            ];
            (fault.map(|fault| format!("{fault}, ")).unwrap_or_default() + &name, values)
        };
        let group = |trial: &Trial| Group {
            name: trial.level.clone(),
            rows: trial.sides(Health::Calm).chain(trial.sides(Health::Hurt)).map(row).collect(),
        };
        let percent =
            |name, color| Column { name, scale: Scale::Linear { from: 0.0, to: 1.0 }, say: format::percent, color };
        let time =
            |name, color, to| Column { name, scale: Scale::Log { from: to / 1e4, to }, say: format::time, color };
        let columns = vec![
            percent("Reads\nanswered", 2),
            percent("Writes\nanswered", 2),
            time("Median\nread", 0, 1e6),
            time("Median\nwrite", 0, 1e6),
            percent("Stale\nreads", 1),
            time("Stalest\nread", 1, 2e7),
            Column { name: "Forbidden\nreads", scale: Scale::Log { from: 0.5, to: 1e4 }, say: format::rough, color: 1 },
        ];
        let mut notes = self.setup();
        notes.extend(self.levels.iter().filter_map(|trial| match trial.level.as_str() {
            "quorum" => Some("quorum is strict: only a key's owners count.".into()),
            "fallback" => Some("fallback asks for that strict quorum, and settles for one node.".into()),
            "sloppy" => Some(format!(
                "sloppy is the default quorum, in which any node counts; its cluster: {}.",
                trial.run.results.setting.target
            )),
            _ => None,
        }));
        notes.push("A stale read missed an acknowledged write; a forbidden one broke its level's guarantee. Bars of times are logarithmic.".into());
        let verdicts = self.levels.iter().map(|trial| (&trial.level, Verdict::of_run(&trial.run).headline));
        let remarks: Vec<_> = verdicts
            .filter(|(_, headline)| !headline.starts_with("Passed: "))
            .map(|(level, headline)| format!("{level}: {headline}"))
            .collect();
        notes.extend(
            remarks.is_empty().then(|| "The checker found no lost write and no broken guarantee at any level.".into()),
        );
        notes.extend(remarks);
        let limited = self.levels.iter().filter(|trial| !limits::find(&trial.run).is_empty());
        let limited = limited.map(|trial| trial.level.as_str()).collect::<Vec<_>>().join(", ");
        notes.extend(
            (!limited.is_empty())
                .then(|| format!("The machine or the load generator limited the figures of: {limited}.")),
        );
        Matrix {
            title: "Each consistency level in a healthy cluster, and on each side of the faults".into(),
            notes,
            columns,
            groups: self.levels.iter().map(group).collect(),
        }
    }

    pub fn summary(&self) -> String {
        let tables = self.tables().into_iter().map(|(heading, table)| format!("{heading}\n{}", table.text()));
        let verdicts =
            self.trials().map(|trial| format!("{}\n{}\n", trial.name, Verdict::of_run(&trial.run).lines().join("\n")));
        verdicts.chain([self.setup().join("\n") + "\n"]).chain(tables).collect::<Vec<_>>().join("\n")
    }

    fn page(&self) -> String {
        let results = &self.levels[0].run.results;
        let body = html! {
            h1 { (self.title) }
            p class="lead" { (results.setting.target) }
            p class="quiet" { (asked(&results.setting)) }
            @if !self.cut_short.is_empty() { p class="verdict open" { "Incomplete: " (self.cut_short) } }
            section { (self.picture().svg()) p class="note" { (sides::NOTE) } }
            @for (heading, table) in self.tables() { section { h2 { (heading) } (table.html()) } }
            section {
                h2 { "Verdicts" }
                @for trial in self.trials() { (verdict_box(&Verdict::of_run(&trial.run), Some(&trial.name))) }
            }
            section {
                h2 { "Setup" }
                (provenance(&results.made))
                p {
                    "The report of each run"
                    @for trial in self.trials() { " · " a href={ (trial.name) "/report.html" } { (trial.name) } }
                }
            }
        };
        frame(&self.title, body)
    }

    pub fn write(&self, folder: &Path) -> Outcome<()> {
        let section = |(heading, table): (&str, Table)| format!("### {heading}\n\n{}", table.markdown());
        save(folder, "report.html", self.page())?;
        save(folder, "levels.svg", self.picture().svg().into_string())?;
        save(folder, "levels.md", self.tables().into_iter().map(section).collect::<Vec<_>>().join("\n"))?;
        save(folder, "results.json", serde_json::to_string(self)?)
    }
}
