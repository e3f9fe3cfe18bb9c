//! The command line: parses arguments, dispatches to one module per subcommand and returns the exit code.
//!
//! ```text
//!  argv -> args (clap definitions) -> the subcommand's module -> exit code
//! ```
//!
//! A subcommand calls the lower layers and prints the result; it makes no decisions about data. Results go to standard
//! output. Progress, receipts and errors go to standard error.

#[macro_use]
mod messages;

pub mod args;
mod backup;
pub mod bench;
mod changes;
pub mod completions;
pub mod config;
pub mod connect;
pub mod demo;
pub mod dev;
mod doctor;
pub mod explain;
pub mod export;
pub mod faults;
pub mod import;
mod import_redis;
mod key_list;
pub mod keys;
mod layout;
mod lists;
pub mod log;
mod man_pages;
pub mod node;
mod policy;
pub mod render;
pub mod scrub;
pub mod sim;
mod sorted_sets;
pub mod status;
mod terms;
pub mod tls;
mod users;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgMatches, FromArgMatches, Subcommand};
use futures_util::future::LocalBoxFuture;
use serde_json::Value;
use tokio::runtime::{self, Runtime};

pub use crate::admin::{CliError, EXIT_ABSENT, EXIT_DONE, EXIT_FAILED, EXIT_UNKNOWN, EXIT_USAGE};
use args::backup::{BackupExport, BackupVerb, DevRestore};
use args::faults::LimitVerb;
use args::layout::ClusterVerb;
use args::lists::ListVerb;
use args::sorted_sets::SortedVerb;
use args::start::{Resize, dev_overrides};
use args::terms::TermsArgs;
use args::{Cli, ImportFormat, Output, Verb};

/// How long to wait for blocking threads after a subcommand returns. The wait is bounded because a thread blocked on an
/// idle standard input cannot be woken.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);

/// Writes `text` to standard output and flushes it. If the reader has closed the pipe (`tidewater export | head`), the
/// returned error stops the caller and [`main`] exits without a message.
pub fn print(text: &str) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(CliError::io("the standard output"))
}

/// Prints a result in the format that `--output` selects.
fn emit(output: Output, text: impl FnOnce() -> String, json: impl FnOnce() -> Value) -> Result<(), CliError> {
    print(&if output == Output::Json { format!("{}\n", json()) } else { text() })
}

/// Returns the exit code of a subcommand that has printed its result.
fn exit_code(is_success: bool) -> ExitCode {
    ExitCode::from(if is_success { EXIT_DONE } else { EXIT_FAILED })
}

/// Parses the command line, runs the subcommand, prints any error and returns the exit code.
pub fn main() -> ExitCode {
    let matches = connect::parse(args::command(), std::env::args_os().collect());
    let database = || args::database::of(&matches).unwrap_or_default();
    let result = match matches.subcommand() {
        Some((name, _)) if ClusterVerb::has_subcommand(name) => wait(layout::run(parsed(&matches))),
        Some((name, _)) if BackupVerb::has_subcommand(name) => wait(backup::run(parsed(&matches))),
        Some((name, _)) if SortedVerb::has_subcommand(name) => {
            wait(sorted_sets::run(parsed(&matches), database(), TermsArgs::of(&matches)))
        }
        Some((name, _)) if ListVerb::has_subcommand(name) => {
            wait(lists::run(parsed(&matches), database(), TermsArgs::of(&matches)))
        }
        Some(("status", args)) => {
            let except: Vec<String> = args.get_many::<String>("except").into_iter().flatten().cloned().collect();
            wait(status::run_as_given(parsed(args), args.get_one("wait").copied(), &except))
        }
        Some(("faults", args)) if args.subcommand_name().is_some_and(LimitVerb::has_subcommand) => {
            wait(faults::run_limit(parsed(args)))
        }
        Some(("keys", args)) => wait(key_list::run(parsed(args), database())),
        Some(("changes", args)) => wait(changes::run(parsed(args), database())),
        Some(("user", args)) => wait(users::run(parsed(args))),
        Some(("policy", args)) => wait(policy::run(parsed(args))),
        Some(("doctor", args)) => wait(doctor::run(parsed(args))),
        Some(("sim", args)) => wait(sim::run_plans(parsed(args), sim::Plans::chosen_in(args))),
        Some(("man-pages", args)) => man_pages::run(parsed(args)),
        _ => run(parsed::<Cli>(&matches).verb, &matches),
    };
    match result {
        Ok(code) => code,
        // The reader closed the pipe: exit silently, but with a failure code because the output is incomplete.
        Err(CliError::Io { error, .. }) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::from(EXIT_FAILED),
        Err(error) => {
            eprintln!("tidewater: {error}");
            ExitCode::from(error.exit_code())
        }
    }
}

/// Converts a parsed command line, or exits with a usage error.
fn parsed<T: FromArgMatches>(matches: &ArgMatches) -> T {
    T::from_arg_matches(matches).unwrap_or_else(|error| messages::exit_with(error.format(&mut args::command())))
}

/// Builds a Tokio runtime with `threads` workers (0 means one per CPU). One thread uses the current-thread scheduler,
/// which avoids the cost of work stealing.
fn runtime(threads: u16) -> Result<Runtime, CliError> {
    let mut builder = match threads {
        1 => runtime::Builder::new_current_thread(),
        _ => runtime::Builder::new_multi_thread(),
    };
    builder.enable_all();
    if threads > 1 {
        builder.worker_threads(usize::from(threads));
    }
    builder.build().map_err(CliError::io("cannot start threads"))
}

/// Runs an async subcommand to completion on a new runtime.
fn wait(verb: impl Future<Output = Result<ExitCode, CliError>>) -> Result<ExitCode, CliError> {
    block_on(0, SHUTDOWN_TIMEOUT, Box::pin(verb))
}

/// Runs a subcommand on a new [`runtime`], and then waits up to `shutdown_timeout` for blocking threads. The future is boxed, so
/// that all subcommands share one copy of Tokio's code.
#[inline(never)]
fn block_on<T>(
    threads: u16,
    shutdown_timeout: Duration,
    verb: LocalBoxFuture<'_, Result<T, CliError>>,
) -> Result<T, CliError> {
    let runtime = runtime(threads)?;
    let result = runtime.block_on(verb);
    runtime.shutdown_timeout(shutdown_timeout);
    result
}

fn run(verb: Verb, matches: &ArgMatches) -> Result<ExitCode, CliError> {
    match verb {
        Verb::Completions(args) => completions::run(args),
        Verb::Dev(args) => match Resize::of(matches) {
            Some(resize) => wait(dev::resize(args, resize, dev_overrides(matches))),
            None => match DevRestore::of(matches) {
                Some(restore) => wait(backup::dev(args, restore, dev_overrides(matches))),
                None => wait(dev::run_with(args, dev_overrides(matches))),
            },
        },
        Verb::Node(args) => node::run(args),
        Verb::Tls(args) => tls::run_as(args, args::tls::issues_admin(matches), args::tls::issued_user(matches)),
        Verb::Keys(verb) => {
            let namespace = args::database::of(matches).unwrap_or_default();
            wait(keys::run_in(&verb, verb.request(), namespace, TermsArgs::of(matches)))
        }
        Verb::Status(args) => wait(status::run(args)),
        Verb::Scrub(args) => wait(scrub::run_as_given(args)),
        Verb::Faults(args) => wait(faults::run_at(&args, args.verb.connect())),
        Verb::Import(args) => match (import_redis::url_of(matches), args::database::of(matches)) {
            (Some(url), namespace) => wait(import_redis::run(args, url, namespace)),
            (None, namespace) => wait(import::run_as(args, ImportFormat::of(matches), namespace.unwrap_or_default())),
        },
        Verb::Export(args) => match BackupExport::of(matches) {
            Some(source) => wait(backup::run_export(args, source, args::database::of(matches))),
            None => wait(export::run_in(args, args::database::of(matches))),
        },
        Verb::Demo(args) => wait(demo::run(args)),
        Verb::Sim(args) => wait(sim::run(args)),
        Verb::Bench(args) => bench::run(args),
    }
}
