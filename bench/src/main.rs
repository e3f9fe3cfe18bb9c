//! The `tidewater-bench` program: the `run`, `compare` and `scenarios` subcommands, and the developer tools.
//!
//! A package has only one library, so this binary includes the benchmark's `lib.rs` as a module. The glob re-export
//! makes `crate::` paths resolve as they do in the `bench` library package.

#[path = "lib.rs"]
mod library;
mod tools;

use std::process::ExitCode;

use clap::{ArgMatches, FromArgMatches};
pub use library::*;
use tokio::sync::mpsc;

use crate::args::{Cli, CompareArgs, Verb};
use crate::cluster::Outcome;
use crate::faults::scenarios::{self, LANGUAGE, built_in, heading};
use crate::options::Options;
use crate::report::live::{Live, View};
use crate::report::{State, Verdict};
use crate::results::Run;
use crate::run::{Progress, run_with};

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().collect();
    let done = match tools::run(&words) {
        Some(done) => done.map(|()| true),
        None => match args::parse_with(&args::command(), &words) {
            Ok(matches) => dispatch(&matches),
            Err(message) => {
                eprintln!("tidewater-bench: {message}");
                return ExitCode::from(2);
            }
        },
    };
    match done {
        Ok(passed) => ExitCode::from(u8::from(!passed)),
        Err(error) => {
            eprintln!("tidewater-bench: {error}");
            ExitCode::from(1)
        }
    }
}

fn dispatch(matches: &ArgMatches) -> Outcome<bool> {
    if let Some(run) = matches.subcommand_matches("run") {
        return start(&Options::from_matches(run)?);
    }
    match Cli::from_arg_matches(matches)?.verb {
        Some(Verb::Compare(args)) => compare(&args),
        Some(Verb::Scenarios { name }) => scenarios(name.as_deref()),
        _ => scenarios(None),
    }
}

/// Runs a benchmark and writes its report. Returns false if the checker found a violation or could not finish.
fn start(options: &Options) -> Outcome<bool> {
    let folder = tools::files::create_folder(options.args.out.clone())?;
    let run = measure(options)?;
    let written = report::write_runs(std::slice::from_ref(&run), &folder)?;
    println!("{}\nreport      {}", report::run_summary(&run), written.page.display());
    Ok(Verdict::of_run(&run).state == State::Kept)
}

/// Runs a benchmark and displays its progress.
fn measure(options: &Options) -> Outcome<Run> {
    let words: Vec<String> = std::env::args().collect();
    block_on(async {
        let (sender, progress) = mpsc::channel(256);
        let shown = tokio::spawn(show(progress));
        let run = run_with(options, &words, &sender, stop_signal).await;
        drop(sender);
        let _ = shown.await;
        run
    })
}

/// Displays progress updates on standard error.
async fn show(mut progress: mpsc::Receiver<Progress>) {
    let mut view = View::stderr();
    let mut phase = String::new();
    let mut live = Live::default();
    let mut answers = 0;
    // Display errors are ignored, because they must not end a run.
    while let Some(now) = progress.recv().await {
        if now.phase != phase {
            let _ = view.say(&now.phase);
            phase = now.phase;
        }
        if let Some(slice) = now.slice {
            answers += slice.done;
            live = Live {
                at_s: slice.at_s + 1.0,
                total_s: now.measured_s,
                operations: vec![("answers".into(), answers)],
                errors: live.errors + slice.errors,
                stale: live.stale + slice.stale,
                judged: live.judged + slice.judged,
                faults: if now.faults.is_empty() { Vec::new() } else { vec![now.faults] },
                slice,
            };
            let _ = view.show(&live);
        }
    }
    let _ = view.finish();
}

/// Prints the named scenario, or lists all scenarios and the syntax.
fn scenarios(name: Option<&str>) -> Outcome<bool> {
    if let Some(name) = name {
        print!("{}", scenarios::find(name)?);
        return Ok(true);
    }
    for (name, text) in built_in() {
        println!("{name:10} {}", heading(text));
    }
    println!("\n`scenarios NAME` prints one. Scenario files use this syntax:\n\n{LANGUAGE}");
    Ok(true)
}

fn compare(args: &CompareArgs) -> Outcome<bool> {
    let written = report::compare(&args.runs, &args.out)?;
    println!("report      {}", written.page.display());
    Ok(true)
}
