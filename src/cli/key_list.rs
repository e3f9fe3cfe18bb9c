//! `tidewater keys`: prints the keys of one database, page by page.

use std::process::ExitCode;

use bytes::Bytes;
use serde_json::json;
use tokio::sync::Mutex;

use super::args::Output;
use super::args::key_list::KeyListArgs;
use super::render::{json_bytes, one_line};
use super::{CliError, connect, print};
use crate::api::resp::protocol::glob::Matcher;
use crate::client::Client;
use crate::data::id::Namespace;
use crate::data::types::Type;
use crate::transfer::overload::OverloadQueue;

const PAGE_KEYS: u32 = 1_000;

pub(super) async fn run(args: KeyListArgs, namespace: Namespace) -> Result<ExitCode, CliError> {
    let client = connect::to_seeds(&args.connect, args.reads.consistency()).await?.in_namespace(namespace);
    let listed = list(&client, &args).await;
    client.close();
    listed.map(|()| ExitCode::SUCCESS)
}

async fn list(client: &Client, args: &KeyListArgs) -> Result<(), CliError> {
    // The mutex lets a closure that the queue calls repeatedly advance the scan.
    let (queue, scan) = (OverloadQueue::default(), &Mutex::new(client.scan(PAGE_KEYS)));
    let mut left = args.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    while let Some(page) = queue.run(|| async move { scan.lock().await.next_page().await }).await? {
        let matching = Matcher::default().filter(args.pattern.as_ref(), page, |(key, _)| &key.bytes);
        let matching = matching.map_err(|refusal| CliError::failed(refusal.trim_start_matches("ERR ")))?;
        let lines: Vec<String> =
            matching.iter().filter_map(|(key, kind)| line(args, &key.bytes, *kind)).take(left).collect();
        print(&lines.concat())?;
        left -= lines.len();
        if left == 0 {
            break;
        }
    }
    Ok(())
}

/// Returns the line for a scanned key, or `None` if the key does not have the wanted type.
fn line(args: &KeyListArgs, key: &Bytes, kind: Type) -> Option<String> {
    let is_wanted = args.type_name.as_deref().is_none_or(|wanted| wanted == kind.name());
    is_wanted.then(|| match args.connect.output == Output::Json {
        true => format!("{}\n", json!({ "key": json_bytes(key), "type": kind.name() })),
        false => format!("{}\n", one_line(key)),
    })
}
