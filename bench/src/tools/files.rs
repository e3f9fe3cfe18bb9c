//! The output directory of a run or a tool, and the parts that the tools' reports share.

use std::fs;
use std::path::{Path, PathBuf};

use maud::{Html, html};

use crate::cluster::Outcome;
use crate::results::Made;

/// Creates the directory of `--out`. A tool calls this first, so that a wrong path wastes no measurement.
pub(crate) fn create_folder(out: Option<PathBuf>) -> Outcome<PathBuf> {
    let path = out.unwrap_or_else(crate::run::default_folder);
    fs::create_dir_all(&path).map_err(|error| format!("cannot create the directory {}: {error}", path.display()))?;
    Ok(path)
}

pub(super) fn save(folder: &Path, name: &str, content: String) -> Outcome<()> {
    let path = folder.join(name);
    fs::write(&path, content).map_err(|error| format!("cannot write {}: {error}", path.display()).into())
}

/// Names the command, the servers and the machine of a run.
pub(super) fn provenance(made: &Made) -> Html {
    html! {
        p { code { (made.command) } }
        p class="quiet" {
            @if made.servers.is_empty() { "Tidewater " (made.version) } @else { (made.servers) }
            " " (made.commit) " · " (made.started) " · " (made.machine.processor) ", " (made.machine.cores) " cores"
        }
    }
}
