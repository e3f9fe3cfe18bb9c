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

use crate::args::{Cli, CompareArgs, Verb};
use crate::cluster::Outcome;
use crate::faults::scenarios::{self, LANGUAGE, built_in, heading};
use crate::options::Options;
use crate::report::{State, Verdict};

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
    if let Some(Some(earlier)) = &options.more.remove_keys {
        return tools::remove_keys::of_earlier_run(options, earlier).map(|()| true);
    }
    let folder = tools::files::create_folder(options.args.out.clone())?;
    let run = tools::remove_keys::measure_or_list(options, &folder)?;
    let written = report::write_runs(std::slice::from_ref(&run), &folder)?;
    println!("{}\nreport      {}", report::run_summary(&run), written.page.display());
    tools::remove_keys::advise(options, &run, &folder)?;
    Ok(Verdict::of_run(&run).state == State::Kept)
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
