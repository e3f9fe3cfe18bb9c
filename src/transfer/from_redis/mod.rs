//! Copies a running Redis server or Redis Cluster into Tidewater.
//!
//! ```text
//!  survey the masters -> for each database: SCAN a page -> copy its keys concurrently -> record the cursor
//! ```
//!
//! `SCAN` returns every key that exists during the whole scan, so none of those is missed. The copy is not a snapshot.

mod checkpoint;
mod copy;
pub(crate) mod hyperloglog;
mod info;
mod source;

use std::path::PathBuf;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::sync::Semaphore;

use self::checkpoint::{Checkpoint, Page};
use self::copy::{Copier, NotCopied, STRINGS_KIB_MAX};
pub(crate) use self::source::RedisUrl;
use self::source::{Keyspace, Reader, SourceInventory};
use crate::admin::progress::Progress;
use crate::admin::{CliError, format};
use crate::client::{Client, ErrorKind};
use crate::data::id::Namespace;

/// The maximum number of rejected keys for which the import prints a line. The `.not-taken` file lists all of them.
const PRINTED_MAX: u64 = 20;

pub(crate) struct CopyOptions {
    pub source: RedisUrl,
    /// The namespace for all keys. With `None`, each key keeps its database number.
    pub namespace: Option<Namespace>,
    /// The file that records the progress.
    pub journal: PathBuf,
    /// Ignores the recorded progress.
    pub afresh: bool,
    /// The maximum number of keys in flight.
    pub concurrency: u16,
    pub retries: u32,
    pub quiet: bool,
}

/// The result of a finished copy. The counts include the earlier runs that this run resumed.
pub(crate) struct CopyReport {
    pub copied: u64,
    pub not_taken: u64,
    /// The file that lists the keys that Redis refused to return or Tidewater could not store, if there are any.
    pub list: Option<PathBuf>,
    /// The size of the values that this run copied.
    pub bytes: u64,
    pub elapsed: Duration,
}

/// Copies all keys of the source. After an error or Ctrl-C, a call with the same options resumes.
/// `client_large` has connections of its own, for the writes that may exceed a node's frame limit.
pub(crate) async fn run(client: &Client, client_large: &Client, options: &CopyOptions) -> Result<CopyReport, CliError> {
    let survey = source::survey(&options.source).await?;
    let mut checkpoint = Checkpoint::open(&options.journal, &survey.topology, options.afresh)?;
    let (copied, not_taken) = checkpoint.totals();
    let keys: u64 = survey.keyspaces.iter().map(|keyspace| keyspace.keys).sum();
    let progress = Progress::new("import", "keys", Some(keys.saturating_sub(copied + not_taken)), options.quiet);
    if checkpoint.is_restarted {
        progress.say("import: Redis has restarted or moved slots since the last run, so the copy starts again");
    } else if copied > 0 {
        progress.say(&format!("import: resuming after {}", format::counted(copied, "key")));
    }
    if keys == 0 && !survey.other_databases.is_empty() {
        let others: Vec<String> = survey.other_databases.iter().map(u32::to_string).collect();
        progress.say(&format!("import: this database is empty; the databases with keys are {}", others.join(", ")));
    }
    let copy_all = async {
        if let Some(page) = checkpoint.unfinished() {
            delete_leftovers(client, page, &survey, checkpoint.is_restarted).await?;
        }
        for keyspace in &survey.keyspaces {
            copy_keyspace(client, client_large, keyspace, options, &mut checkpoint, &progress).await?;
        }
        // A key that moved from a master that was scanned later to one that was scanned earlier has been missed.
        match source::survey(&options.source).await?.topology == survey.topology {
            true => Ok(()),
            false => Err(CliError::failed("Redis restarted or moved slots during the copy, so keys may be missing")),
        }
    };
    let result = tokio::select! {
        result = copy_all => result,
        _ = tokio::signal::ctrl_c() => Err(CliError::failed("the copy was interrupted")),
    };
    progress.finish();
    result.map_err(|error| CliError::failed(format!("{error}\nrepeat the command without --afresh to resume")))?;
    let (copied, not_taken) = checkpoint.totals();
    Ok(CopyReport {
        copied,
        not_taken,
        list: checkpoint.finish()?,
        bytes: progress.bytes(),
        elapsed: progress.elapsed(),
    })
}

/// Deletes from Tidewater the keys of an interrupted `page` that Redis no longer has. The scan will not list them
/// again, so a partial copy without a TTL would stay forever. If Redis has restarted or moved slots (`has_changed`),
/// the scan starts again, so every key of the page is deleted.
async fn delete_leftovers(
    client: &Client,
    page: &Page,
    survey: &SourceInventory,
    has_changed: bool,
) -> Result<(), CliError> {
    let source = match survey.keyspaces.iter().find(|keyspace| !has_changed && keyspace.name() == page.keyspace) {
        Some(keyspace) => Some(Reader::open(keyspace).await?),
        None => None,
    };
    for key in &page.keys {
        let is_gone = match &source {
            Some(source) => source.is_gone(key).await?,
            None => true,
        };
        // The interrupted run cannot have written a key that is invalid, for example because it is too long.
        if is_gone
            && let Err(error) = client.in_namespace(page.namespace).delete(key).await
            && error.kind() != ErrorKind::InvalidInput
        {
            return Err(error.into());
        }
    }
    Ok(())
}

async fn copy_keyspace(
    client: &Client,
    client_large: &Client,
    keyspace: &Keyspace,
    options: &CopyOptions,
    checkpoint: &mut Checkpoint,
    progress: &Progress,
) -> Result<(), CliError> {
    let name = keyspace.name();
    let source = Reader::open(keyspace).await?;
    let copier = options.namespace.or(Namespace::numbered(keyspace.db.into())).map(|namespace| Copier {
        source: &source,
        target: client.in_namespace(namespace),
        target_large: client_large.in_namespace(namespace),
        retries: options.retries,
        memory: Semaphore::new(STRINGS_KIB_MAX),
    });
    let copier = copier.as_ref();
    while let Some(cursor) = checkpoint.cursor(&name) {
        let (next, keys) = source.keys(cursor).await?;
        if let Some(copier) = copier {
            checkpoint.start(Page {
                keyspace: name.clone(),
                namespace: copier.target.namespace(),
                keys: keys.clone(),
            })?;
        }
        let copies = stream::iter(keys).map(|key| async move {
            let result = match copier {
                Some(copier) => copier.copy(&key).await,
                None => Err(NotCopied::NotTaken("Tidewater has only the databases 0 to 15".into())),
            };
            (key, result)
        });
        let mut copies = copies.buffer_unordered(options.concurrency.into());
        let (mut copied, mut not_taken) = (0, Vec::new());
        while let Some((key, result)) = copies.next().await {
            progress.advance(*result.as_ref().unwrap_or(&0));
            match result {
                Ok(_) => copied += 1,
                Err(NotCopied::Gone) => {}
                Err(NotCopied::NotTaken(why)) => {
                    if checkpoint.totals().1 + (not_taken.len() as u64) < PRINTED_MAX {
                        progress.say(&format!("import: {} in database {}: {why}", format::text(&key), keyspace.db));
                    }
                    not_taken.push(json!({"db": keyspace.db, "key": format::json_bytes(&key), "why": why}).to_string());
                }
                Err(NotCopied::Failed(error)) => {
                    return Err(CliError::failed(format!("cannot copy {}: {error}", format::text(&key))));
                }
            }
        }
        checkpoint.advance(&name, Some(next).filter(|next| *next != 0), copied, &not_taken)?;
    }
    Ok(())
}
