//! `tidewater-bench tail`: measures what each fault costs each kind of command, against the bounds in `docs/failures.md`.
//! `docs/design/benchmark.md` describes the method.

mod cases;
mod output;
mod results;
mod trial;

use std::path::{Path, PathBuf};

use clap::{Parser, value_parser};

use self::cases::Fault;
use self::results::Trial;
use super::files;
use crate::cluster::Outcome;
use crate::machine::made;
use crate::report::table::Table;
use crate::{block_on, stop_signal, unless};

/// Measure the slowest reply of each kind of command when the first owner of its key fails
#[derive(Parser)]
struct Options {
    /// Cluster sizes, from 3 to 9; above 3, the clients' node forwards every command
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "3,5", value_parser = value_parser!(u16).range(3..=9))]
    nodes: Vec<u16>,
    /// Faults, each on a new cluster of each size
    #[arg(long, value_name = "FAULT,...", value_delimiter = ',', default_value = "kill,freeze,cut,one-way,link,slow")]
    faults: Vec<Fault>,
    /// Requests per second of each kind of command
    #[arg(long, default_value_t = 40, value_parser = value_parser!(u16).range(5..=500))]
    rate: u16,
    /// First port of the local cluster
    #[arg(long, default_value_t = 17_000, value_parser = value_parser!(u16).range(1_024..=65_000))]
    port: u16,
    /// Output directory [default: bench-out/TIME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let options = Options::parse_from(words);
    let folder = files::create_folder(options.out.clone())?;
    // Every request in flight has a connection.
    rlimit::increase_nofile_limit(u64::MAX)?;
    let trials = block_on(unless(stop_signal(), run(&options, &folder)))?;
    println!("report      {}", folder.join("report.md").display());
    match trials.iter().flat_map(|trial| &trial.rows).filter(|row| !row.misses.is_empty()).count() {
        0 => Ok(()),
        missed => Err(format!("{missed} of the rows missed a bound").into()),
    }
}

/// Writes the files after each trial, so that a run that ends early keeps its measurements.
async fn run(options: &Options, folder: &Path) -> Outcome<Vec<Trial>> {
    let made = made(&std::env::args().collect::<Vec<_>>());
    let mut report = format!("# The cost of each fault\n\n    {}\n", made.command);
    let mut trials = Vec::new();
    for &nodes in &options.nodes {
        for &fault in &options.faults {
            let trial = trial::run(nodes, fault, options.rate, options.port)
                .await
                .map_err(|error| format!("{nodes} nodes, {}: {error}", fault.text(nodes)))?;
            println!("{}", output::describe(&trial, Table::text));
            report += &format!("\n## {}", output::describe(&trial, Table::markdown));
            trials.push(trial);
            let json = serde_json::json!({ "made": made, "rate": options.rate, "trials": trials });
            files::save(folder, "results.json", format!("{json:#}"))?;
            files::save(folder, "report.md", report.clone())?;
        }
    }
    Ok(trials)
}
