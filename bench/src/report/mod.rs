//! Presents [`Results`] as an HTML page, CSV files and terminal output. No code here measures anything.
//!
//! - `write`: writes `report.html` (self-contained, without scripts), `results.json` and the CSV files for one or
//!   several runs
//! - `compare`: does the same from the `results.json` files of earlier runs
//! - `summary`: the terminal summary at the end of a run
//! - `live`: the progress display during a run

mod anomalies;
mod changes;
mod compare;
pub(crate) mod events;
pub(crate) mod facts;
pub(crate) mod figures;
pub(crate) mod format;
pub(crate) mod limits;
pub mod live;
mod matching;
#[doc(hidden)]
pub mod matrix;
mod neighbours;
pub(crate) mod page;
pub(crate) mod plot;
mod sheets;
pub(crate) mod sides;
pub(crate) mod summary;
#[doc(hidden)]
pub mod table;
#[cfg(test)]
mod tests;
mod verdict;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

pub use compare::{compare, read};
pub use facts::load_warning;
pub use summary::{run_summary, summary};
pub use verdict::{State, Verdict};

use crate::results::{Results, Run};

/// Maximum number of runs in one report. More would be hard to distinguish.
pub const RUNS_MOST: usize = 6;

/// The files of a written report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The HTML page.
    pub page: PathBuf,
    /// All files, the page first.
    pub files: Vec<PathBuf>,
}

/// Writes the report of one or several runs into `folder`, creating it if necessary and replacing an earlier report.
pub fn write(results: &[Results], folder: &Path) -> io::Result<Written> {
    write_runs(&results.iter().cloned().map(Run::from).collect::<Vec<_>>(), folder)
}

/// Like [`write()`], with the sides, anomalies and limits.
pub fn write_runs(runs: &[Run], folder: &Path) -> io::Result<Written> {
    let results = &runs.iter().map(|run| run.results.clone()).collect::<Vec<_>>();
    if results.is_empty() || results.len() > RUNS_MOST {
        let message = format!("a report takes 1 to {RUNS_MOST} runs, {} given", results.len());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    fs::create_dir_all(folder).map_err(|error| with_path(error, folder))?;
    let labels = facts::labels(results);
    let mut files = Vec::new();
    let mut put = |name: &str, content: &[u8]| {
        let path = folder.join(name);
        fs::write(&path, content).map_err(|error| with_path(error, &path))?;
        files.push(path);
        Ok::<(), io::Error>(())
    };
    put("report.html", page::page(runs, &labels).as_bytes())?;
    for (at, run) in runs.iter().enumerate() {
        // Copy every run's results, so that the directory is self-contained.
        let name = if results.len() == 1 { "results.json".to_owned() } else { format!("results-{}.json", at + 1) };
        put(&name, &serde_json::to_vec_pretty(run)?)?;
    }
    if let [run] = runs
        && !run.details.schedule.is_empty()
    {
        put("schedule.txt", (run.details.schedule.join("\n") + "\n").as_bytes())?;
    }
    for (name, content) in sheets::all(results, &labels)? {
        put(name, &content)?;
    }
    Ok(Written { page: folder.join("report.html"), files })
}

/// Adds the path to an I/O error.
fn with_path(error: io::Error, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
