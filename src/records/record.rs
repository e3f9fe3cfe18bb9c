//! A whole import or export record: an [`Item`], and the namespace, list and stream that this type has no field for.
//!
//! ```text
//!  {"key":"q","list":["a","b"]}                    appends, once per journal
//!  {"key":"q","list":["a","b"],"list_offset":0}    replaces the list
//!  {"key":"q","list":["c"],"list_offset":2}        continues that record
//! ```
//!
//! An export writes the offsets, so that no import of its file can duplicate elements.

use bytes::Bytes;
use serde_json::Value;

use super::json::json_bytes;
use super::ndjson::{self, CHUNK_BYTES, CHUNK_ITEMS, Item, Step, chunks, whole_number};
use super::ndjson_streams;
use crate::data::id::Namespace;
use crate::data::list::{End, ListOp};
use crate::data::op::Op;
use crate::data::types::Type;
use crate::node::stream_copy::Piece;

/// The largest `list_offset`. It is the largest number that every JSON library represents exactly.
const OFFSET_MAX: u64 = 1 << 53;
const NO_VALUE: &str =
    "the object holds no value: give string, counter, set, hash, list, stream, zset, hyperloglog, siblings or flag";

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Record {
    /// `None` if the record names no namespace.
    pub namespace: Option<Namespace>,
    pub item: Item,
    pub list: Option<ListPart>,
    pub stream: Option<Piece>,
}

/// Consecutive elements of a list.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct ListPart {
    pub elements: Vec<Bytes>,
    /// The index of the first of these elements in the exported list, or `None` to append them.
    pub offset: Option<u64>,
}

impl ListPart {
    /// Returns the requests that write the elements. They are idempotent if the part has an offset.
    pub fn writes(&self) -> Vec<Op> {
        let mut next = self.offset;
        let write = |values: Vec<Bytes>| match next {
            Some(first) => {
                next = Some(first + values.len() as u64);
                ListOp::Import { first, values }
            }
            None => ListOp::Push { end: End::Right, values, if_exists: false },
        };
        chunks(&self.elements, CHUNK_ITEMS, CHUNK_BYTES, Bytes::len).into_iter().map(write).map(Op::from).collect()
    }
}

impl From<Item> for Record {
    fn from(item: Item) -> Self {
        Self { namespace: None, item, list: None, stream: None }
    }
}

impl Record {
    /// Parses one JSON record. The error message names the invalid field and the accepted forms.
    pub fn parse(line: &str) -> Result<Self, String> {
        // The parser sees only this record, so its "line 1" would contradict the caller's line number.
        let invalid = |error: serde_json::Error| format!("invalid JSON: {error}").replace(" line 1 column", " column");
        let fields = match serde_json::from_str(line).map_err(invalid)? {
            Value::Object(fields) => fields,
            Value::Array(_) => return Err("a record must be one object, but this is a JSON array".into()),
            _ => return Err("a record must be one object".into()),
        };
        let mut item = Item::from_fields(&fields)?;
        let field = |name: &str| fields.get(name).filter(|value| !value.is_null());
        let offset = |offset| {
            whole_number(offset).filter(|at| *at <= OFFSET_MAX).ok_or("list_offset: use a whole number from 0 to 2^53")
        };
        let stream = field("stream").map(ndjson_streams::parse).transpose().map_err(|why| format!("stream: {why}"))?;
        let list = match (field("list"), field("list_offset").map(offset).transpose()?) {
            (Some(list), offset) => {
                Some(ListPart { elements: ndjson::list(list).map_err(|why| format!("list: {why}"))?, offset })
            }
            (None, Some(_)) => return Err("list_offset: the record has no list".into()),
            (None, None) if item.parts.is_empty() && stream.is_none() => return Err(NO_VALUE.into()),
            (None, None) => None,
        };
        item.mixes |= list.is_some() && !item.parts.is_empty();
        item.mixes |= stream.is_some() && (list.is_some() || !item.parts.is_empty());
        let namespace = |db| whole_number(db).and_then(Namespace::numbered).ok_or("db: use a number from 0 to 15");
        Ok(Self { namespace: field("db").map(namespace).transpose()?, item, list, stream })
    }

    /// Serialises the record as one line of JSON, without a line terminator.
    pub fn line(&self) -> String {
        let mut fields = self.item.fields(self.namespace.unwrap_or_default());
        if let Some(ListPart { elements, offset }) = &self.list {
            fields.insert("list".into(), elements.iter().map(|element| json_bytes(element)).collect());
            fields.extend(offset.map(|offset| ("list_offset".into(), offset.into())));
        }
        fields.extend(self.stream.as_ref().map(|piece| ("stream".into(), ndjson_streams::to_json(piece))));
        Value::Object(fields).to_string()
    }

    pub fn list_offset(&self) -> Option<u64> {
        self.list.as_ref()?.offset
    }

    /// Returns the type of a value that the record holds besides its item.
    fn further_type(&self) -> Option<Type> {
        self.list.as_ref().map(|_| Type::List).or(self.stream.as_ref().map(|_| Type::Stream))
    }

    /// Like [`Item::order_matters`], for the whole record.
    pub fn order_matters(&self) -> bool {
        self.further_type().is_some() || self.item.order_matters()
    }

    /// Returns true if the record can be added to a key that holds a value of type `held`.
    pub fn fits_type(&self, held: Type) -> bool {
        self.further_type().map_or_else(|| self.item.fits_type(held), |own| self.item.mixes || held == own)
    }

    /// Like [`Item::shared_deadline`], for the whole record.
    pub fn shared_deadline(&self) -> Option<u64> {
        if self.further_type().is_some() { self.item.expire_at_ms } else { self.item.shared_deadline() }
    }

    /// Like [`Item::steps`], for the whole record.
    pub fn steps(&self, end_ms: Option<u64>) -> Vec<Step> {
        let step = |op| Step { op, once: self.list_offset().is_none(), mixes: self.item.mixes };
        let stream = self.stream.iter().flat_map(|piece| piece.writes(CHUNK_BYTES));
        let stream = stream.map(|op| Step { op, once: false, mixes: self.item.mixes });
        self.list.iter().flat_map(ListPart::writes).map(step).chain(stream).chain(self.item.steps(end_ms)).collect()
    }
}
