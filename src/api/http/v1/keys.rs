//! `GET /v1/keys`: one page of the cluster's keys, in the order of their partitions and hashes.

use std::fmt;
use std::time::Duration;

use axum::response::Response;
use serde::Serialize;
use utoipa::ToSchema;

use super::blob::Blob;
use super::call::Call;
use super::output::memory_bytes;
use super::problem::Problem;
use super::query::{self, CURSOR, LIMIT, MATCH, SCAN_READ, TYPE};
use crate::api::resp::keys::scanner::{Scanner, WIDE_ROUND};
use crate::api::resp::protocol::glob::Matcher;
use crate::data::op::{Key, RequestError};
use crate::data::scan_rounds::OrderedScan;
use crate::data::types::Type;

/// A page ends once its keys take this much memory.
const PAGE_MEMORY_MAX: usize = 12 << 20;

/// One page of keys. A page may be empty without being the last.
#[derive(Serialize, ToSchema)]
pub(super) struct KeyPage {
    keys: Vec<ListedKey>,
    /// The cursor of the next page, or null after the last page.
    next: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct ListedKey {
    key: Blob,
    #[serde(rename = "type")]
    kind: &'static str,
}

/// A position in the scan: a partition, and the key hash after which to continue in it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct Cursor {
    partition: u16,
    after: Option<u64>,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        Some(match text.split_once('-') {
            Some((partition, after)) => Self { partition: partition.parse().ok()?, after: Some(after.parse().ok()?) },
            None => Self { partition: text.parse().ok()?, after: None },
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{}", self.partition)?;
        self.after.map_or(Ok(()), |after| write!(out, "-{after}"))
    }
}

pub(super) async fn respond(call: &Call) -> Result<Response, Problem> {
    let partitions = call.api.node.view().layout.partitions;
    let limit = query::page_limit(call.query.number(&LIMIT))?;
    let mut cursor = match call.query.text(&CURSOR) {
        Some(text) => Cursor::parse(&text).filter(|at| at.partition < partitions).ok_or_else(query::bad_cursor)?,
        None => Cursor::default(),
    };
    // A scan that finds few keys returns its cursor after half of the timeout, so that it always makes progress.
    let (first, reserve_us) = (cursor, call.time_left_us()? / 2);
    let (mut keys, mut memory, mut matcher) = (Vec::new(), 0, Matcher::default());
    let needs_majority = call.query.text(&SCAN_READ).is_some_and(|level| level == "quorum");
    let mut scanner = Scanner::in_namespace(&call.api.node, call.namespace, needs_majority, call.time_left_us()?);
    scanner.caller = Some(call.caller().map_err(RequestError::from)?);
    let mut scan = OrderedScan::new(cursor.partition..partitions, cursor.after, WIDE_ROUND);
    while cursor.partition < partitions && keys.len() < limit as usize && memory < PAGE_MEMORY_MAX {
        if cursor != first && call.time_left_us().unwrap_or(0) < reserve_us {
            break;
        }
        if let Some(round) = scan.next_round(keys.len(), limit as usize - keys.len()) {
            let pages = scanner.pages(round, scan.after, limit);
            if cursor == first {
                scan.accept(pages.await?);
            } else {
                let time_left = Duration::from_micros(call.time_left_us().unwrap_or(0));
                // The client gets the error when its cursor reaches the partition that has failed.
                let Ok(Ok(pages)) = tokio::time::timeout(time_left, pages).await else { break };
                scan.accept(pages);
            }
        }
        let Some(page) = scan.take_page() else { break };
        let found = listed(call, page, &mut matcher)?;
        if !keys.is_empty() && keys.len() + found.len() > limit as usize {
            break;
        }
        let more = found.iter().map(|listed| memory_bytes(&listed.key)).sum();
        call.charge.grow(more)?;
        memory += more;
        keys.extend(found);
        cursor = Cursor { partition: scan.rest.start, after: scan.after };
    }
    Ok(call.respond_json(&KeyPage { keys, next: (cursor.partition < partitions).then(|| cursor.to_string()) }))
}

/// Returns the keys of `page` that the request asks for.
fn listed(call: &Call, page: Vec<(Key, Type)>, matcher: &mut Matcher) -> Result<Vec<ListedKey>, Problem> {
    let wanted = call.query.text(&TYPE);
    let is_wanted = |name: &str| wanted.as_ref().is_none_or(|wanted| wanted == name);
    let matching = matcher.filter(call.query.bytes(&MATCH), page, |(key, _)| &key.bytes);
    let matching = matching.map_err(|refusal| Problem::unprocessable(refusal.trim_start_matches("ERR ")))?;
    let listed = matching.into_iter().map(|(key, kind)| ListedKey { key: Blob(key.bytes), kind: kind.name() });
    Ok(listed.filter(|listed| is_wanted(listed.kind)).collect())
}
