//! The JSON forms of lists, and their translation to operations.

use serde::{Deserialize, Serialize};
use utoipa::openapi::{ObjectBuilder, OneOfBuilder, Ref, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

use super::blob::Blob;
use super::problem::Problem;
use super::query::{self, LIMIT_MAX};
use super::receipt::Receipt;
use crate::data::list::{End, ListOp};
use crate::data::op::Op;

/// `left` is toward the first element of a list, and `right` toward the last.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum ListEnd {
    Left,
    Right,
}

impl From<ListEnd> for End {
    fn from(end: ListEnd) -> Self {
        match end {
            ListEnd::Left => End::Left,
            ListEnd::Right => End::Right,
        }
    }
}

/// A whole number that counts from the right if it is negative. As in JSON Schema, `5.0` is a whole number.
#[derive(Debug, Deserialize)]
#[serde(try_from = "f64")]
pub(super) struct Index(pub i64);

impl TryFrom<f64> for Index {
    type Error = String;

    fn try_from(number: f64) -> Result<Self, String> {
        if f64::from(number as i32) != number {
            return Err(format!("expected a whole number from {} to {}, not {number:?}", i32::MIN, i32::MAX));
        }
        Ok(Self(number as i64))
    }
}

impl PartialSchema for Index {
    fn schema() -> RefOr<Schema> {
        let number = ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(i32::MIN)).maximum(Some(i32::MAX));
        number.description(Some("A negative number counts from the right: -1 is the last element.")).into()
    }
}

impl ToSchema for Index {}

/// One page of a list.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Elements {
    pub elements: Vec<Blob>,
    /// The cursor of the next page, or null after the last page. It stays valid while other clients push and pop.
    pub next: Option<String>,
    pub receipt: Receipt,
}

/// The number of elements in a list.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Length {
    pub length: i64,
    pub receipt: Receipt,
}

/// The elements that a pop removed, the outermost first.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Popped {
    pub popped: Vec<Blob>,
    pub receipt: Receipt,
}

/// The result of a read of a list.
pub(super) struct ListRead;

impl PartialSchema for ListRead {
    fn schema() -> RefOr<Schema> {
        one_of(&["Elements", "Length"])
    }
}

impl ToSchema for ListRead {}

/// The result of a change to a list.
pub(super) struct ListWritten;

impl PartialSchema for ListWritten {
    fn schema() -> RefOr<Schema> {
        one_of(&["Length", "Popped", "Changed", "Written"])
    }
}

impl ToSchema for ListWritten {}

fn one_of(names: &[&str]) -> RefOr<Schema> {
    names.iter().fold(OneOfBuilder::new(), |choice, name| choice.item(Ref::from_schema_name(*name))).into()
}

pub(super) fn page(reverse: bool, cursor: Option<String>, offset: u32, limit: Option<u32>) -> Result<Op, Problem> {
    // An ID consists of 64-bit digits, so a page number that was mistaken for a cursor is refused.
    let id = |cursor| hex::decode(cursor).ok().filter(|id| !id.is_empty() && id.len().is_multiple_of(8));
    let after = cursor.map(|cursor| id(cursor).map(Into::into).ok_or_else(query::bad_cursor)).transpose()?;
    let from = if reverse { End::Right } else { End::Left };
    Ok(ListOp::Page { from, after, skip: offset.into(), limit: query::page_limit(limit)? }.into())
}

pub(super) fn pop(end: ListEnd, count: Option<u32>) -> Result<Op, Problem> {
    match count.unwrap_or(1) {
        count @ 1..=LIMIT_MAX => Ok(ListOp::Pop { end: end.into(), count: count.into() }.into()),
        other => Err(Problem::malformed(format!("count: use a whole number from 1 to {LIMIT_MAX}, not {other}"))),
    }
}
