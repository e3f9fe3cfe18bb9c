//! The command line's side of `--remove-keys`: the advice after a run, and the removal of an earlier run's keys.

use std::path::Path;

use crate::cleanup::Stranded;
use crate::cluster::Outcome;
use crate::options::Options;
use crate::report::format::count;
use crate::results::{Run, WrittenKeys};
use crate::{block_on, cleanup, system_under_test};

/// The file that lists the keys of a run without results.
const LIST: &str = "keys.json";

/// Runs a benchmark. If it fails after it has written to a running cluster, this lists its keys in `folder`.
pub(crate) fn measure_or_list(options: &Options, folder: &Path) -> Outcome<Run> {
    super::progress::measure(options).map_err(|error| {
        let Some(Stranded { keys, .. }) = error.downcast_ref() else { return error };
        let save = || {
            super::files::create_folder(Some(folder.to_owned()))?;
            super::files::save(folder, LIST, serde_json::to_string(keys)?)
        };
        match save() {
            Ok(()) => format!("{error}; {}", advice(&folder.join(LIST))).into(),
            Err(why) => format!("{error}; {why}").into(),
        }
    })
}

/// Prints the advice if `run` has left keys. Fails if `--remove-keys` should have removed them.
pub(crate) fn advise(options: &Options, run: &Run, folder: &Path) -> Outcome<()> {
    if run.details.keys_left.is_some() {
        println!("keys        {}", advice(folder));
        if options.more.remove_keys.is_some() {
            return Err("--remove-keys: some of the run's keys are still in the cluster".into());
        }
    }
    Ok(())
}

/// Says how to remove the keys of the run that `path` describes.
fn advice(path: &Path) -> String {
    let path = path.display().to_string();
    let quoted = shlex::try_quote(&path).map_or_else(|_| path.clone(), |quoted| quoted.into_owned());
    format!("to remove this run's keys from the cluster, repeat the command with --remove-keys={quoted}")
}

/// Removes the keys that an earlier run left in the target. `path` is that run's directory, its `results.json` or
/// its [`LIST`].
pub(crate) fn of_earlier_run(options: &Options, path: &Path) -> Outcome<()> {
    let (results, list) = (path.join("results.json"), path.join(LIST));
    let file = match path.is_dir() {
        true if list.exists() && !results.exists() => list,
        true => results,
        false => path.to_owned(),
    };
    let name = file.display();
    let json = std::fs::read(&file).map_err(|error| format!("--remove-keys: {name}: {error}"))?;
    let keys = serde_json::from_slice::<WrittenKeys>(&json)
        .map(Some)
        .or_else(|_| serde_json::from_slice(&json).map(|run: Run| run.details.keys_left))
        .map_err(|error| format!("--remove-keys: {name} is not a run's results: {error}"))?;
    let keys = keys.ok_or_else(|| {
        format!(
            "--remove-keys: {name} lists no keys: that run had no --target, removed its keys or used an older release"
        )
    })?;
    options.args.checked_workload()?;
    let removed = block_on(async {
        let subject = system_under_test::open(options).await?;
        cleanup::remove(&keys, &subject.door, options.guarantees().serial).await
    })?;
    println!("keys of the run b{:08x} found and removed: {}", keys.run, count(removed));
    Ok(())
}
