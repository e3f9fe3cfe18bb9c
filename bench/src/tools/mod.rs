//! The developer tools. Each parses its own options, and all but `help_files` answer one question about performance.
//!
//! They are subcommands of `tidewater-bench` so that `cargo install` adds no programs with generic names.

mod compare_commands;
mod compare_redis;
#[cfg(feature = "rocks")]
mod deletes;
pub(crate) mod files;
mod floor;
mod growth;
mod help_files;
mod levels;
mod micro;
mod outage;
mod overload;
mod pipeline;
mod probe;
pub(crate) mod progress;
mod redis_cluster;
pub(crate) mod remove_keys;
mod scale;
mod soak;
mod stores;
mod tail;

use crate::cluster::Outcome;

/// A tool's entry point. The first argument is the name to show in usage messages.
type Main = fn(&[String]) -> Outcome<()>;

const TOOLS: &[(&str, Main)] = &[
    ("compare-cassandra", stores::cost::main),
    ("compare-commands", compare_commands::main),
    ("compare-redis", compare_redis::main),
    ("completions", help_files::completions),
    #[cfg(feature = "rocks")]
    ("deletes", deletes::main),
    ("floor", floor::main),
    ("growth", growth::main),
    ("levels", levels::main),
    ("man-pages", help_files::man_pages),
    ("micro", micro::main),
    ("outage", outage::main),
    ("overload", overload::main),
    ("scale", scale::main),
    ("soak", soak::main),
    ("stores", stores::main),
    ("tail", tail::main),
];

/// Runs the tool named by the first argument of the command line `words`. Returns `None` if it names no tool.
pub(crate) fn run(words: &[String]) -> Option<Outcome<()>> {
    let [_, name, options @ ..] = words else { return None };
    let (_, main) = TOOLS.iter().find(|(known, _)| known == name)?;
    let words: Vec<String> = std::iter::once(format!("tidewater-bench {name}")).chain(options.to_vec()).collect();
    Some(main(&words))
}
