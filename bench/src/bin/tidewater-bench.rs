//! `tidewater-bench`: reads the command line, runs, leaves the results behind.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use bench::args::{self, CompareArgs, RunArgs, Verb};
use bench::cluster::Outcome;
use bench::faults::scenarios::{self, LANGUAGE, SHIPPED, heading};
use bench::report::live::{Live, View};
use bench::report::{self, State, Verdict};
use bench::results::Results;
use bench::run::{Progress, default_folder, run};
use bench::told_to_stop;
use tokio::sync::mpsc;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().collect();
    let done = match args::parse(words.clone()) {
        Ok(cli) => match cli.verb {
            Some(Verb::Run(args)) => start(&args, &words),
            Some(Verb::Compare(args)) => compare(&args),
            Some(Verb::Scenarios { name }) => scenarios(name.as_deref()),
            None => scenarios(None),
        },
        Err(message) => {
            eprintln!("tidewater-bench: {message}");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(is_true) => ExitCode::from(u8::from(!is_true)),
        Err(error) => {
            eprintln!("tidewater-bench: {error}");
            ExitCode::from(1)
        }
    }
}

/// False: something was found that must not be, or not all could be looked at.
fn start(args: &RunArgs, words: &[String]) -> Outcome<bool> {
    let folder = args.out.clone().unwrap_or_else(default_folder);
    fs::create_dir_all(&folder).map_err(|error| format!("cannot make the folder {}: {error}", folder.display()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let results = runtime.block_on(async {
        let (tell, progress) = mpsc::channel(256);
        let shown = tokio::spawn(show(progress));
        let results = run(args, words, &tell, told_to_stop).await;
        drop(tell);
        let _ = shown.await;
        results
    })?;
    finish(&results, &folder)?;
    Ok(Verdict::of(&results).state == State::Kept)
}

/// Once a second what happens.
async fn show(mut progress: mpsc::Receiver<Progress>) {
    let mut view = View::stderr();
    let mut phase = String::new();
    let mut live = Live::default();
    let mut answers = 0;
    // That nobody can be shown it is no reason to end a run.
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

/// Leaves what was measured in the folder, and says what it came to.
fn finish(results: &Results, folder: &Path) -> Outcome<()> {
    let written = report::write(std::slice::from_ref(results), folder)?;
    print!("{}", report::summary(results));
    println!("\nreport      {}", written.page.display());
    Ok(())
}

/// One as it is written, to be changed; or all by name, and how one's own is written.
fn scenarios(name: Option<&str>) -> Outcome<bool> {
    if let Some(name) = name {
        print!("{}", scenarios::find(name)?);
        return Ok(true);
    }
    for (name, text) in SHIPPED {
        println!("{name:10} {}", heading(text));
    }
    println!("\n`scenarios NAME` prints one. A file of your own is written so:\n\n{LANGUAGE}");
    Ok(true)
}

fn compare(args: &CompareArgs) -> Outcome<bool> {
    let written = report::compare(&args.runs, &args.out)?;
    println!("report      {}", written.page.display());
    Ok(true)
}
