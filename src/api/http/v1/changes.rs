//! `/v1/changes`: one page of the change feed. `POST` takes a cursor that is too long for a URL.

use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::blob::Blob;
use super::call::Call;
use super::output::memory_bytes;
use super::problem::Problem;
use super::query::{BLOCK, COUNT, FEED_CURSOR, PREFIX, Parameter, SHARD, SHARDS};
use crate::host::feed;
use crate::wire::feed::{Changes, Query};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ChangesAfter {
    /// The `cursor` of the previous page, `0` for all keys, or `$` to start now.
    cursor: String,
}

/// One page of the change feed.
#[derive(Serialize, ToSchema)]
pub(super) struct ChangePage {
    /// The cursor of the next page.
    cursor: String,
    /// The keys that may have changed. Read them with `read=quorum&owners=yes`.
    keys: Vec<Blob>,
    /// The slots whose changes are unknown. Reread or drop every key that you hold in them.
    resets: Vec<SlotRange>,
    /// True if every partition has answered, and none had further keys to list.
    caught_up: bool,
}

/// A range that includes both ends.
#[derive(Serialize, ToSchema)]
struct SlotRange {
    first: u16,
    last: u16,
}

pub(super) async fn respond(call: &Call) -> Result<Response, Problem> {
    let cursor = match call.route.verb.is_write() {
        true => call.json::<ChangesAfter>()?.cursor,
        false => call.query.text(&FEED_CURSOR).unwrap_or_else(|| "0".into()),
    };
    let number = |parameter: &Parameter, default: u32| call.query.number(parameter).unwrap_or(default);
    let block_ms = u64::from(number(&BLOCK, 0));
    let plain = Query::new(cursor, call.time_left_us()?.saturating_sub(block_ms * 1_000));
    let query = Query {
        namespace: call.namespace,
        prefix: call.query.bytes(&PREFIX).cloned().unwrap_or_default(),
        shard: (number(&SHARD, 0) as u16, number(&SHARDS, 1) as u16),
        count: number(&COUNT, plain.count),
        block_ms,
        ..plain
    };
    let (node, caller) = (call.api.node.as_member(), call.caller()?);
    let Changes { cursor, keys, resets, caught_up } = feed::changes(node, query, Some(caller), || false).await?;
    let keys = Blob::list(keys);
    call.charge.grow(cursor.len() + keys.iter().map(memory_bytes).sum::<usize>())?;
    let resets = resets.iter().map(|slots| SlotRange { first: *slots.start(), last: *slots.end() }).collect();
    Ok(call.respond_json(&ChangePage { cursor, keys, resets, caught_up }))
}
