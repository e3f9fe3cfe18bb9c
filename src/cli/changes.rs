//! `tidewater changes`: prints the change feed of one database.

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;

use super::args::changes::ChangesArgs;
use super::render::{json_bytes, one_line};
use super::{CliError, connect, emit};
use crate::client::Client;
use crate::data::consistency::Consistency;
use crate::data::id::Namespace;
use crate::wire::feed::POLL_MS;

pub(super) async fn run(args: ChangesArgs, namespace: Namespace) -> Result<ExitCode, CliError> {
    let client = connect::to_seeds(&args.connect, Consistency::default()).await?.in_namespace(namespace);
    let followed = follow(&client, &args).await;
    client.close();
    followed.map(|()| ExitCode::SUCCESS)
}

async fn follow(client: &Client, args: &ChangesArgs) -> Result<(), CliError> {
    let (file, output) = (args.cursor_file.as_deref(), args.connect.output);
    let mut cursor = match file.map(std::fs::read_to_string) {
        Some(Ok(saved)) => saved.trim().to_owned(),
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
            return Err(CliError::io("the cursor file")(error));
        }
        _ => String::from(if args.all { "0" } else { "$" }),
    };
    let prefix = args.prefix.clone().unwrap_or_default();
    let mut feed = client.changes(cursor.clone()).prefix(prefix).shard(args.shard, args.shards);
    loop {
        let page = match feed.next_page().await {
            Err(error) if error.retryable() && !args.once => {
                eprintln!("tidewater: {error}; trying again");
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }
            page => page?,
        };
        for (first, last) in page.resets.iter().map(|slots| (slots.start(), slots.end())) {
            emit(
                output,
                || format!("reset {first} {last}\n"),
                || json!({ "reset": { "first": first, "last": last } }),
            )?;
        }
        for key in &page.keys {
            emit(output, || format!("key {}\n", one_line(key)), || json!({ "key": json_bytes(key) }))?;
        }
        let has_moved = cursor != page.cursor;
        cursor = page.cursor;
        if let Some(file) = file.filter(|_| has_moved) {
            save(file, &cursor).map_err(CliError::io("the cursor file"))?;
        }
        if page.caught_up && args.once {
            return Ok(());
        }
        if page.caught_up || !has_moved {
            tokio::time::sleep(Duration::from_millis(POLL_MS)).await;
        }
    }
}

/// Replaces the file in one step, so that a crash leaves a whole cursor.
fn save(file: &Path, cursor: &str) -> io::Result<()> {
    let mut next = tempfile::NamedTempFile::new_in(file.with_file_name("."))?;
    next.write_all(cursor.as_bytes())?;
    next.as_file().sync_data()?;
    next.persist(file).map(drop).map_err(io::Error::from)
}
