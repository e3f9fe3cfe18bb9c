//! `GET /v1/replica/{key}`: one node's own copy of a key, read without a quorum and without repair.

use std::collections::BTreeMap;

use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use utoipa::ToSchema;

use super::blob::Blob;
use super::call::Call;
use super::problem::Problem;
use crate::data::id::{hash64, mix64};
use crate::data::list::{self, End};
use crate::data::object::Object;
use crate::data::op::RequestError;
use crate::data::row::Row;
use crate::data::section::Section;
use crate::data::sorted::{self, Position};
use crate::data::stream;
use crate::data::types::Type;
use crate::node::types::stream::inspect;
use crate::wire::status::KeyStatus;

/// Longer values, members and fields are cut to about this many bytes.
const SHOWN_BYTES_MAX: usize = 256;

/// One node's own copy of a key.
#[derive(Serialize, ToSchema)]
pub(super) struct Replica {
    node: String,
    partition: u16,
    /// False for a fallback node, which stores only hints.
    owner: bool,
    /// The live content of the first stored rows.
    entries: Vec<Entry>,
    /// True if the key has more rows than `entries` covers.
    more: bool,
    /// A hash of the entries before they were shortened. It is equal on replicas that agree.
    digest: String,
    /// True if the node stores the tombstone of a deleted string.
    tombstone: bool,
    /// The number of hints for the key, by the name of the owner that they are for.
    hints: BTreeMap<String, u64>,
    /// True while the node copies the partition from another owner.
    syncing: bool,
}

/// One live part of a value.
#[derive(Serialize, ToSchema)]
struct Entry {
    /// `string`, `member`, `field`, `element`, `score`, `sketch` (a block of a HyperLogLog), `sibling` or `flag`. A stream has
    /// `entry`, `head`, `group`, `pending` and `consumer`, whose values are text for people.
    kind: &'static str,
    /// The member or the field's name.
    name: Option<Blob>,
    value: Option<Blob>,
    /// True if the name or the value was cut to 256 bytes.
    shortened: bool,
}

pub(super) async fn respond(call: &Call) -> Result<Response, Problem> {
    let key = call.key_named(call.key.clone())?;
    let wait = std::time::Duration::from_micros(call.time_left_us()?);
    let timed_out = RequestError::Timeout { needed: 0, got: 0, missing: Vec::new(), mutation: false };
    let status = tokio::time::timeout(wait, call.api.node.explain(key)).await.map_err(|_| timed_out)??;
    Ok(call.respond_json(&Replica::new(status)))
}

impl Replica {
    fn new(status: KeyStatus) -> Self {
        let is_tombstone = |row: &Row| matches!(row, Row::Register(register) if register.payload.is_none());
        let tombstone = status.rows.iter().any(|(_, row)| is_tombstone(row));
        let (object, now_ms) = (Object::new(status.rows), status.wall_ms);
        let (mut entries, mut digest) = (Vec::new(), 0);
        let mut add = |kind: &'static str, name: Option<Bytes>, value: Option<Bytes>| {
            let parts = [kind.as_bytes(), name.as_deref().unwrap_or_default(), value.as_deref().unwrap_or_default()];
            digest = parts.iter().fold(digest, |digest: u64, part| mix64(digest ^ hash64(part)));
            let shortened = parts.iter().any(|part| part.len() > SHOWN_BYTES_MAX);
            entries.push(Entry { kind, name: name.map(shorten), value: value.map(shorten), shortened });
        };
        if let Some(text) = object.text(None, now_ms) {
            add("string", None, Some(text));
        }
        object.members(now_ms).for_each(|member| add("member", Some(member.clone()), None));
        for (field, value) in object.fields(now_ms) {
            match Type::of_field(&field) {
                Type::Hash => add("field", Some(field), Some(value)),
                Type::HyperLogLog => add("sketch", Type::HyperLogLog.entry(&field), Some(value)),
                Type::Stream => {
                    let Some((section, name)) = Section::split(&field) else { continue };
                    let values = stream::values(&object, &section, name, now_ms);
                    for (kind, name, content) in
                        values.filter_map(|it| inspect::describe(&field, it.payload.as_deref()?))
                    {
                        add(kind, Some(name), Some(content));
                    }
                }
                _ => {}
            }
        }
        for element in list::elements(&object, End::Left, now_ms) {
            add("element", None, Some(element.value));
        }
        for (member, score) in sorted::positions(&object, now_ms).into_iter().map(Position::scored) {
            add("score", Some(member), Some(sorted::format_score(score).into()));
        }
        object.siblings(now_ms).into_iter().for_each(|(_, value)| add("sibling", None, Some(value)));
        if object.flag(now_ms) {
            add("flag", None, None);
        }
        Self {
            node: status.name,
            partition: status.partition.0,
            owner: status.owner,
            entries,
            more: status.more,
            digest: format!("{digest:016x}"),
            tombstone,
            hints: status.hints,
            syncing: status.syncing,
        }
    }
}

/// Cuts `bytes` to [`SHOWN_BYTES_MAX`], and between characters if they are text.
fn shorten(bytes: Bytes) -> Blob {
    let Some(head) = bytes.get(..SHOWN_BYTES_MAX) else { return Blob(bytes) };
    let length = match std::str::from_utf8(head) {
        Err(error) if error.error_len().is_none() && bytes.len() > SHOWN_BYTES_MAX => error.valid_up_to(),
        _ => head.len(),
    };
    Blob(bytes.slice(..length))
}
