//! `GET /v1/keys`: one page of the cluster's keys, in the order of their partitions and hashes.

use std::fmt;

use axum::response::Response;
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{FuturesOrdered, StreamExt};
use serde::Serialize;
use utoipa::ToSchema;

use super::blob::Blob;
use super::call::Call;
use super::output::memory_bytes;
use super::problem::Problem;
use super::query::{self, CURSOR, LIMIT, MATCH, SCAN_READ, TYPE};
use crate::api::resp::commands::keys::kind_name;
use crate::api::resp::protocol::glob::Matcher;
use crate::data::failure::Failure;
use crate::data::id::Partition;
use crate::data::op::{Kind, Op, RequestError, ScanPage, ScanRequest};
use crate::data::types::Type;
use crate::host::submit;

/// The most partitions that one request scans at once.
const SCANS_IN_FLIGHT_MAX: usize = 16;
/// A page ends once its keys take this much memory.
const PAGE_MEMORY_MAX: usize = 12 << 20;
/// A scan reports all of these types as hashes, so the listing reads the type of each such key.
const STORED_AS_HASHES: [Type; 4] = [Type::Hash, Type::List, Type::SortedSet, Type::HyperLogLog];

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
    let (mut scans, mut width) = (FuturesOrdered::new(), 1);
    while cursor.partition < partitions && keys.len() < limit as usize && memory < PAGE_MEMORY_MAX {
        if cursor != first && call.time_left_us().unwrap_or(0) < reserve_us {
            break;
        }
        // `scans` holds the page at the cursor, and then the first pages of the following partitions.
        while scans.len() < width.min(usize::from(partitions - cursor.partition)) {
            let ahead = Cursor { partition: cursor.partition + scans.len() as u16, after: None };
            scans.push_back(scan(call, if scans.is_empty() { cursor } else { ahead }, limit));
        }
        let page = match scans.next().await {
            Some(Ok(page)) => page,
            // The client gets the error when it asks for the next page.
            Some(Err(_)) if cursor != first => break,
            Some(Err(error)) => return Err(error.into()),
            None => break,
        };
        let next = page.next;
        let found = match listed(call, page, &mut matcher).await {
            Ok(found) => found,
            Err(problem) if problem.retryable && cursor != first => break,
            Err(problem) => return Err(problem),
        };
        if !keys.is_empty() && keys.len() + found.len() > limit as usize {
            break;
        }
        let more = found.iter().map(|listed| memory_bytes(&listed.key)).sum();
        call.charge.grow(more)?;
        memory += more;
        keys.extend(found);
        if next.is_some() {
            (cursor.after, scans, width) = (next, FuturesOrdered::new(), 1);
        } else {
            cursor = Cursor { partition: cursor.partition + 1, after: None };
            width = (width + 1).min(SCANS_IN_FLIGHT_MAX);
        }
    }
    Ok(call.respond_json(&KeyPage { keys, next: (cursor.partition < partitions).then(|| cursor.to_string()) }))
}

async fn scan(call: &Call, at: Cursor, limit: u32) -> Result<ScanPage, RequestError> {
    let majority = call.query.text(&SCAN_READ).is_some_and(|level| level == "quorum");
    let (partition, timeout_us) = (Partition(at.partition), call.time_left_us()?);
    let scan = ScanRequest { partition, after: at.after, limit, timeout_us, majority };
    let page = call.api.node.scan(scan.in_namespace(call.namespace)).await;
    submit::check_page(call.caller().map_err(Failure::Denied)?, page)
}

/// Returns the keys of `page` that the request asks for.
async fn listed(call: &Call, page: ScanPage, matcher: &mut Matcher) -> Result<Vec<ListedKey>, Problem> {
    let wanted = call.query.text(&TYPE);
    let is_wanted = |name: &str| wanted.as_ref().is_none_or(|wanted| wanted == name);
    let matching = matcher.filter(call.query.bytes(&MATCH), page.keys, |(key, _)| &key.bytes);
    let mut matching = matching.map_err(|refusal| Problem::unprocessable(refusal.trim_start_matches("ERR ")))?;
    if !STORED_AS_HASHES.iter().any(|stored| is_wanted(stored.name())) {
        matching.retain(|(_, kind)| *kind != Kind::Hash);
    }
    let mut found = Vec::new();
    for chunk in matching.chunks(SCANS_IN_FLIGHT_MAX) {
        let mut reads = Vec::new();
        for (key, kind) in chunk {
            reads.push(with_type(call, key.bytes.clone(), *kind));
        }
        found.extend(try_join_all(reads).await?.into_iter().flatten());
    }
    found.retain(|listed| is_wanted(listed.kind));
    Ok(found)
}

/// Returns a key with the name of its type, or `None` if it has been deleted since the scan.
async fn with_type(call: &Call, key: Bytes, kind: Kind) -> Result<Option<ListedKey>, Problem> {
    let kind = match kind {
        Kind::Hash => {
            let (reply, _) = call.execute(key.clone(), Op::Kind, None, 0).await?;
            Type::of_reply(&reply).unwrap_or_default().first().map(|found| found.name())
        }
        other => Some(kind_name(other)),
    };
    Ok(kind.map(|kind| ListedKey { key: Blob(key), kind }))
}
