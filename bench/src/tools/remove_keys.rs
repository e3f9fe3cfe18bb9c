//! The command line's side of `--remove-keys`: the advice after a run, and the removal of an earlier run's keys.

use std::path::Path;

use crate::cluster::Outcome;
use crate::options::Options;
use crate::results::Run;
use crate::{block_on, cleanup, system_under_test};

/// Says how to remove the keys of the run whose report is in `folder`.
pub(crate) fn advice(folder: &Path) -> String {
    let folder = folder.display().to_string();
    let quoted = shlex::try_quote(&folder).map_or_else(|_| folder.clone(), |quoted| quoted.into_owned());
    format!("to remove this run's keys from the cluster, repeat the command with --remove-keys={quoted}")
}

/// Removes the keys that an earlier run left in the target. `path` is that run's directory or its `results.json`.
pub(crate) fn of_earlier_run(options: &Options, path: &Path) -> Outcome<()> {
    let file = if path.is_dir() { path.join("results.json") } else { path.to_owned() };
    let name = file.display();
    let json = std::fs::read(&file).map_err(|error| format!("--remove-keys: {name}: {error}"))?;
    let run: Run = serde_json::from_slice(&json)
        .map_err(|error| format!("--remove-keys: {name} is not a run's results: {error}"))?;
    let keys = run.details.keys_left.ok_or_else(|| {
        format!(
            "--remove-keys: {name} lists no keys: that run had no --target, removed its keys or used an older release"
        )
    })?;
    options.args.checked_workload()?;
    block_on(async {
        let subject = system_under_test::open(options).await?;
        cleanup::remove(&keys, &subject.door, options.guarantees().serial).await
    })?;
    println!("removed the keys of the run b{:08x}", keys.run);
    Ok(())
}
