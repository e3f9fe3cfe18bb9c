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

mod args;
mod backup;
mod bench;
mod changes;
mod completions;
pub mod config;
pub mod connect;
mod demo;
mod dev;
mod doctor;
mod explain;
mod export;
mod faults;
pub mod import;
mod import_redis;
mod key_list;
mod keys;
mod layout;
mod lists;
mod log;
mod man_pages;
mod node;
mod policy;
pub mod render;
mod scrub;
mod sim;
mod sorted_sets;
mod status;
mod terms;
mod tls;
mod users;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgMatches, FromArgMatches};
use futures_util::future::LocalBoxFuture;
use serde_json::Value;
use tokio::runtime::{self, Runtime};

pub use crate::admin::{CliError, EXIT_ABSENT, EXIT_DONE, EXIT_FAILED, EXIT_UNKNOWN, EXIT_USAGE};
use args::terms::TermsArgs;
use args::{Cli, Output, Verb};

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
    let cli =
        Cli::from_arg_matches(&matches).unwrap_or_else(|error| messages::exit_with(error.format(&mut args::command())));
    match run(cli.verb, &matches) {
        Ok(code) => code,
        // The reader closed the pipe: exit silently, but with a failure code because the output is incomplete.
        Err(CliError::Io { error, .. }) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::from(EXIT_FAILED),
        Err(error) => {
            eprintln!("tidewater: {error}");
            ExitCode::from(error.exit_code())
        }
    }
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

/// Runs a subcommand. `matches` holds the flags that many subcommands share.
fn run(verb: Verb, matches: &ArgMatches) -> Result<ExitCode, CliError> {
    let (given_database, terms) = (|| args::database::of(matches), || TermsArgs::of(matches));
    let database = || given_database().unwrap_or_default();
    match verb {
        Verb::Dev(args) if args.add_node || args.remove_node.is_some() => wait(dev::resize(args)),
        Verb::Dev(args) if args.restore.from.is_some() => wait(backup::dev(args)),
        Verb::Dev(args) => wait(dev::run(args)),
        Verb::Node(args) => node::run(args),
        Verb::Status(args) => wait(status::run(args)),
        Verb::Doctor(args) => wait(doctor::run(args)),
        Verb::Scrub(args) => wait(scrub::run(args)),
        Verb::Cluster(verb) => wait(layout::run(verb)),
        Verb::Backup(verb) => wait(backup::run(verb)),
        Verb::Policy(action) => wait(policy::run(action)),
        Verb::User(action) => wait(users::run(action)),
        Verb::Tls(args) => tls::run(args),
        Verb::Keys(verb) => wait(keys::run(&verb, database(), terms())),
        Verb::Sorted(verb) => wait(sorted_sets::run(verb, database(), terms())),
        Verb::Lists(verb) => wait(lists::run(verb, database(), terms())),
        Verb::KeyList(args) => wait(key_list::run(args, database())),
        Verb::Changes(args) => wait(changes::run(args, database())),
        Verb::Import(args) => match args.from.clone() {
            Some(url) => wait(import_redis::run(args, &url, given_database())),
            None => wait(import::run(args, database())),
        },
        Verb::Export(args) if args.backup.id.is_some() => wait(backup::run_export(args, given_database())),
        Verb::Export(args) => wait(export::run(args, given_database())),
        Verb::Faults(args) => wait(faults::run(args)),
        Verb::Demo(args) => wait(demo::run(args)),
        Verb::Sim(args) => wait(sim::run(args)),
        Verb::Bench(args) => bench::run(args),
        Verb::Completions(args) => completions::run(args),
        Verb::ManPages(args) => man_pages::run(args),
    }
}
