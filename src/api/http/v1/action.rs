//! The operations on one key. A route turns its request into one [`Action`], and a batch is a list of them.

use axum::http::header::CONTENT_SECURITY_POLICY;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use utoipa::ToSchema;

use super::blob::Blob;
use super::call::Call;
use super::lists::{self, Index, ListEnd};
use super::output::{self, Field, Output, Shape, Shaped};
use super::problem::Problem;
use super::query;
use super::receipt::Receipt;
use super::sorted::{self, Score, Scored};
use crate::data::decimal::Decimal;
use crate::data::list::ListOp;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, RequestError, SetExpiry};
use crate::host::clock;

pub(super) const OCTET_STREAM: &str = "application/octet-stream";
const KEY_REUSED: &str =
    "this Idempotency-Key belongs to a different write to the key: make a new UUID for each request";

/// One operation of a batch. Each does the same as the route for its data type.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Action {
    Get {
        key: Blob,
    },
    Put {
        key: Blob,
        value: Blob,
        #[schema(pattern = "^[1-9][0-9]{0,8}(ms|s|m|h|d)$")]
        ttl: Option<String>,
        /// Writes only if the key holds this string. Needs `serial=yes` or a policy.
        if_equal: Option<Blob>,
        /// Writes only if the key does not exist. Needs `serial=yes` or a policy.
        if_absent: Option<bool>,
    },
    Delete {
        key: Blob,
    },
    TtlGet {
        key: Blob,
    },
    TtlSet {
        key: Blob,
        #[schema(pattern = "^[1-9][0-9]{0,8}(ms|s|m|h|d)$")]
        ttl: String,
    },
    TtlRemove {
        key: Blob,
    },
    CounterGet {
        key: Blob,
    },
    Increment {
        key: Blob,
        by: Amount,
    },
    SetGet {
        key: Blob,
        member: Option<Blob>,
        cursor: Option<String>,
        #[schema(minimum = 1, maximum = 10000)]
        #[serde(default, deserialize_with = "super::body::optional_whole")]
        limit: Option<u32>,
    },
    SetAdd {
        key: Blob,
        members: Vec<Blob>,
    },
    SetRemove {
        key: Blob,
        members: Vec<Blob>,
    },
    HashGet {
        key: Blob,
        field: Option<Blob>,
        cursor: Option<String>,
        #[schema(minimum = 1, maximum = 10000)]
        #[serde(default, deserialize_with = "super::body::optional_whole")]
        limit: Option<u32>,
    },
    HashSet {
        key: Blob,
        fields: Vec<Field>,
    },
    HashRemove {
        key: Blob,
        fields: Vec<Blob>,
    },
    HashIncrement {
        key: Blob,
        field: Blob,
        by: Amount,
    },
    ListGet {
        key: Blob,
        length: Option<bool>,
        reverse: Option<bool>,
        cursor: Option<String>,
        #[serde(default, deserialize_with = "super::body::optional_whole")]
        offset: Option<u32>,
        #[schema(minimum = 1, maximum = 10000)]
        #[serde(default, deserialize_with = "super::body::optional_whole")]
        limit: Option<u32>,
    },
    ListPush {
        key: Blob,
        end: ListEnd,
        elements: Vec<Blob>,
    },
    ListPop {
        key: Blob,
        end: ListEnd,
        /// The most elements to remove. Default: 1.
        #[schema(minimum = 1, maximum = 10000)]
        #[serde(default, deserialize_with = "super::body::optional_whole")]
        count: Option<u32>,
    },
    ListSet {
        key: Blob,
        index: Index,
        element: Blob,
    },
    ListInsert {
        key: Blob,
        side: ListEnd,
        of: Blob,
        element: Blob,
    },
    ListRemove {
        key: Blob,
        element: Blob,
        /// Removes the first `count` matches, or the last `-count`. Default: all.
        count: Option<Index>,
    },
    ListTrim {
        key: Blob,
        start: Index,
        stop: Index,
    },
    SortedSetGet {
        key: Blob,
        member: Option<Blob>,
        min: Option<Score>,
        max: Option<Score>,
        reverse: Option<bool>,
        #[serde(default, deserialize_with = "super::body::optional_whole")]
        offset: Option<u32>,
        #[schema(minimum = 1, maximum = 10000)]
        #[serde(default, deserialize_with = "super::body::optional_whole")]
        limit: Option<u32>,
    },
    SortedSetAdd {
        key: Blob,
        members: Vec<Scored>,
    },
    SortedSetRemove {
        key: Blob,
        members: Vec<Blob>,
    },
    SortedSetIncrement {
        key: Blob,
        member: Blob,
        by: Score,
    },
    SiblingsGet {
        key: Blob,
    },
    SiblingsPut {
        key: Blob,
        value: Blob,
        context: Option<String>,
    },
    FlagGet {
        key: Blob,
    },
    FlagSet {
        key: Blob,
        on: bool,
    },
}

/// A number, which may be negative or have a fraction. A string, such as `"0.1"`, is not rounded to a double first.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(untagged, expecting = "a number, or a string that holds one")]
pub(super) enum Amount {
    #[schema(value_type = f64)]
    Number(serde_json::Number),
    Text(String),
}

impl Amount {
    fn decimal(self) -> Result<Decimal, Problem> {
        let text = match self {
            Self::Number(number) => number.to_string(),
            Self::Text(text) => text,
        };
        Decimal::parse(text.as_bytes())
            .ok_or_else(|| Problem::unprocessable(format!("by: use a number from -1e19 to 1e19, not '{text}'")))
    }
}

/// A validated [`Action`].
pub(super) struct ValidAction {
    pub key: Bytes,
    pub op: Op,
    /// True if the result holds removed elements, which would be lost with it.
    pub pops: bool,
    if_equal: Option<Bytes>,
    shape: Box<dyn FnOnce(Reply, Receipt) -> Shaped + Send + Sync>,
}

impl Action {
    pub fn plan(self) -> Result<ValidAction, Problem> {
        let (key, op, shape): (Blob, Op, Shape) = match self {
            Self::Get { key } => (key, Op::Get, output::value),
            Self::Put { if_equal: Some(_), if_absent: Some(true), .. } => {
                return Err(Problem::unprocessable("a write takes if-equal or if-absent, but not both"));
            }
            Self::Put { key, value, ttl, if_equal, if_absent } => {
                let expiry = match ttl {
                    Some(ttl) => SetExpiry::At(clock::wall_ms() + query::duration_ms("ttl", &ttl)?),
                    None => SetExpiry::Never,
                };
                let condition = if if_absent == Some(true) { Condition::Absent } else { Condition::Always };
                let op = Op::Set { value: value.0, expiry, condition, old: false };
                return Ok(ValidAction {
                    if_equal: if_equal.map(|old| old.0),
                    ..ValidAction::new(key, op, output::written)
                });
            }
            Self::Delete { key } => (key, Op::Delete, output::deleted),
            Self::TtlGet { key } => (key, Op::Deadline, output::expiry),
            Self::TtlSet { key, ttl } => {
                let at_ms = Some(clock::wall_ms() + query::duration_ms("ttl", &ttl)?);
                (key, Op::SetDeadline { at_ms, condition: DeadlineCondition::Always }, output::expiry_written)
            }
            Self::TtlRemove { key } => {
                (key, Op::SetDeadline { at_ms: None, condition: DeadlineCondition::Always }, output::expiry_written)
            }
            Self::SetGet { key, member: Some(name), cursor: None, limit: None } => {
                let op = Op::SetContains { members: vec![name.0.clone()] };
                return Ok(ValidAction::of_entry(key, op, name, output::member));
            }
            Self::HashGet { key, field: Some(name), cursor: None, limit: None } => {
                return Ok(ValidAction::of_entry(
                    key,
                    Op::HashGet { fields: vec![name.0.clone()] },
                    name,
                    output::field,
                ));
            }
            Self::SortedSetGet {
                key,
                member: Some(name),
                min: None,
                max: None,
                reverse: None,
                offset: None,
                limit: None,
            } => {
                return Ok(ValidAction::of_entry(key, sorted::score(&name), name, output::scored_member));
            }
            Self::SetGet { member: Some(_), .. }
            | Self::HashGet { field: Some(_), .. }
            | Self::SortedSetGet { member: Some(_), .. } => {
                return Err(Problem::unprocessable("a read of one member or field takes no page or range parameters"));
            }
            Self::CounterGet { key } => (key, Op::Get, output::counter),
            Self::Increment { key, by } => (key, Op::Increment { by: by.decimal()?, integer: false }, output::counter),
            Self::SetGet { key, member: None, cursor, limit } => {
                (key, Op::SetPage { from: position(cursor)?, limit: query::page_limit(limit)? }, output::members)
            }
            Self::SetAdd { key, members } => {
                (key, Op::SetAdd { members: Blob::into_bytes(non_empty(members)?) }, output::changed)
            }
            Self::SetRemove { key, members } => {
                (key, Op::SetRemove { members: Blob::into_bytes(non_empty(members)?) }, output::changed)
            }
            Self::HashGet { key, field: None, cursor, limit } => {
                (key, Op::HashPage { from: position(cursor)?, limit: query::page_limit(limit)? }, output::fields)
            }
            Self::HashSet { key, fields } => {
                let fields = non_empty(fields)?.into_iter().map(|pair| (pair.field.0, pair.value.0)).collect();
                (key, Op::HashSet { fields, absent_only: false }, output::changed)
            }
            Self::HashRemove { key, fields } => {
                (key, Op::HashRemove { fields: Blob::into_bytes(non_empty(fields)?) }, output::changed)
            }
            Self::HashIncrement { key, field, by } => {
                (key, Op::HashIncrement { field: field.0, by: by.decimal()?, integer: false }, output::counter)
            }
            Self::ListGet { key, length: Some(true), reverse: None, cursor: None, offset: None, limit: None } => {
                (key, Op::from(ListOp::Length), output::length)
            }
            Self::ListGet { length: Some(true), .. } => {
                return Err(Problem::unprocessable("a read of the length takes no page parameters"));
            }
            Self::ListGet { key, reverse, cursor, offset, limit, .. } => {
                (key, lists::page(reverse == Some(true), cursor, offset.unwrap_or(0), limit)?, output::elements)
            }
            Self::ListPush { key, end, elements } => {
                let values = Blob::into_bytes(non_empty(elements)?);
                (key, Op::from(ListOp::Push { end: end.into(), values, if_exists: false }), output::length)
            }
            Self::ListPop { key, end, count } => {
                return Ok(ValidAction {
                    pops: true,
                    ..ValidAction::new(key, lists::pop(end, count)?, output::popped)
                });
            }
            Self::ListSet { key, index, element } => {
                (key, Op::from(ListOp::Set { index: index.0, value: element.0 }), output::written)
            }
            Self::ListInsert { key, side, of, element } => {
                let op = ListOp::Insert { before: side == ListEnd::Left, pivot: of.0, value: element.0 };
                (key, Op::from(op), output::inserted)
            }
            Self::ListRemove { key, element, count } => {
                let op = ListOp::Remove { count: count.map_or(0, |count| count.0), value: element.0 };
                (key, Op::from(op), output::changed)
            }
            Self::ListTrim { key, start, stop } => {
                (key, Op::from(ListOp::Trim { start: start.0, stop: stop.0 }), output::written)
            }
            Self::SortedSetGet { key, member: None, min, max, reverse, offset, limit } => {
                (key, sorted::range([min, max], reverse == Some(true), offset.unwrap_or(0), limit)?, output::ranking)
            }
            Self::SortedSetAdd { key, members } => (key, sorted::add(non_empty(members)?)?, output::changed),
            Self::SortedSetRemove { key, members } => (key, sorted::remove(non_empty(members)?), output::changed),
            Self::SortedSetIncrement { key, member, by } => (key, sorted::increment(member, by)?, output::new_score),
            Self::SiblingsGet { key } => (key, Op::SiblingsGet, output::siblings),
            Self::SiblingsPut { key, value, context } => {
                let context = hex::decode(context.unwrap_or_default()).map_err(|_| RequestError::BadContext)?;
                let context = (!context.is_empty()).then(|| context.into());
                (key, Op::SiblingsPut { value: value.0, context }, output::sibling_written)
            }
            Self::FlagGet { key } => (key, Op::FlagGet, output::flag),
            Self::FlagSet { key, on } => (key, Op::FlagSet { on }, output::flag_written),
        };
        Ok(ValidAction::new(key, op, shape))
    }
}

impl ValidAction {
    fn new(key: Blob, op: Op, shape: impl FnOnce(Reply, Receipt) -> Shaped + Send + Sync + 'static) -> Self {
        Self { key: key.0, op, pops: false, if_equal: None, shape: Box::new(shape) }
    }

    /// Returns the plan that reads one member or field. The node's reply lacks its `name`, so `shape` receives it.
    fn of_entry(key: Blob, op: Op, name: Blob, shape: fn(Blob, Reply, Receipt) -> Shaped) -> Self {
        Self::new(key, op, move |reply, receipt| shape(name, reply, receipt))
    }

    /// Runs the operation. `number` is its position in a batch, or 0. The memory budget may refuse a read's result.
    /// It may refuse a pop only beforehand, because the result of an applied write must reach the client.
    pub async fn run(self, call: &Call, number: usize) -> Result<Output, Problem> {
        let is_read = self.op.is_read();
        let unmet = match self.op {
            Op::Set { condition: Condition::Absent, .. } => Some("the key exists"),
            _ => self.if_equal.as_ref().map(|_| "the key does not hold the expected string"),
        };
        if unmet.is_some() && !call.is_serial(&self.key) {
            return Err(Problem::unprocessable("if-equal and if-absent need serial=yes, or a policy for the key"));
        }
        if self.pops {
            call.charge.check_capacity()?;
        }
        let (reply, receipt) = call.execute(self.key, self.op, self.if_equal, number).await?;
        if let (Some(detail), Reply::Bool(false)) = (unmet, &reply) {
            return Err(Problem::new(StatusCode::PRECONDITION_FAILED, "CONDITION", detail).with_receipt(receipt));
        }
        let refuse = |error: RequestError| Problem::from(error).with_receipt(receipt.clone());
        let output = match (self.shape)(reply, receipt.clone()) {
            // A retry gets the stored reply of the first request, which was another operation.
            Err(_) if receipt.duplicate => return Err(Problem::unprocessable(KEY_REUSED).with_receipt(receipt)),
            shaped => shaped.map_err(refuse)?,
        };
        if is_read {
            call.charge.grow(output.memory_bytes()).map_err(refuse)?;
        } else if self.pops {
            call.charge.overdraw(output.memory_bytes());
        }
        Ok(output)
    }
}

/// Runs the action of a non-batch request. The body is the raw bytes for a string value, and JSON for any other result.
pub(super) async fn respond(call: &Call, action: Action) -> Result<Response, Problem> {
    let output = action.plan()?.run(call, 0).await?;
    let mut response = match &output {
        Output::Value(output::StringValue { value: Some(value), .. }) => {
            let mut response = call.respond(OCTET_STREAM, value.0.clone());
            // A stored value must never run as a page of the dashboard's origin.
            response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
            response
        }
        Output::Value(output::StringValue { value: None, receipt }) => {
            let problem = Problem::new(StatusCode::NOT_FOUND, "NOKEY", "the key does not exist");
            return Err(problem.with_receipt(receipt.clone()));
        }
        other => call.respond_json(other),
    };
    output.receipt().write_headers(response.headers_mut());
    Ok(response)
}

fn position(cursor: Option<String>) -> Result<u64, Problem> {
    cursor.map_or(Ok(0), |cursor| cursor.parse().map_err(|_| query::bad_cursor()))
}

fn non_empty<T>(items: Vec<T>) -> Result<Vec<T>, Problem> {
    if items.is_empty() { Err(Problem::unprocessable("name at least one member, field or element")) } else { Ok(items) }
}
