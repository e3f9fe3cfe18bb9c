//! `tidewater export`: runs an export and prints its summary to standard error.

use std::process::ExitCode;

use super::args::{ExportArgs, Output};
use super::{CliError, EXIT_FAILED, connect, render};
use crate::client::Client;
use crate::data::consistency::Level;
use crate::data::id::Namespace;
use crate::transfer::export::{self, ExportOptions, ExportReport};

/// The closing warning about keys with several types, which an application may see as one type only.
const MIXED: &str = "with values of several types, caused by writes on both sides of a network partition. Every type \
                     was exported, and import restores all of them";

/// Exports the cluster's keys. The exit code is 0 only if every scanned key was written.
pub(super) async fn run(args: ExportArgs, namespace: Option<Namespace>) -> Result<ExitCode, CliError> {
    check_output(&args)?;
    let client = connect::to_seeds(&args.connect, args.reads.consistency()).await?;
    write(client, args, namespace).await
}

pub(super) fn check_output(args: &ExportArgs) -> Result<(), CliError> {
    if args.connect.output == Output::Json {
        return Err(CliError::usage(
            "export always writes NDJSON: leave out --output (use --out FILE to write to a file)",
        ));
    }
    Ok(())
}

/// Exports the keys of the cluster that `client` is connected to, prints the summary and closes the client.
pub(super) async fn write(
    client: Client,
    args: ExportArgs,
    namespace: Option<Namespace>,
) -> Result<ExitCode, CliError> {
    // This level is for a cluster without a majority, in which serial reads would fail.
    let client = if args.reads.read == Some(Level::Count(1)) { client.non_serial() } else { client };
    let options = ExportOptions {
        out: args.out,
        prefix: args.prefix,
        namespace,
        concurrency: args.concurrency,
        quiet: args.quiet,
    };
    let ExportReport { keys, bytes, elapsed, mixed, unread, partial } = export::run(&client, options).await?;
    client.close();
    eprintln!("export: {}, {}, in {}", render::counted(keys, "key"), render::bytes(bytes), render::duration(elapsed));
    if mixed > 0 {
        eprintln!("export: {} {MIXED}", render::counted(mixed, "key"));
    }
    if unread == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    let place = partial.map(|part| format!("; the others are in {}, and the output file is unchanged", part.display()));
    eprintln!("export: {} could not be read{}", render::counted(unread, "key"), place.unwrap_or_default());
    Ok(ExitCode::from(EXIT_FAILED))
}
