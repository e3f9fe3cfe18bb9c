//! The operations on one key. A route turns its request into one [`Action`], and a batch is a list of them.

use axum::http::header::CONTENT_SECURITY_POLICY;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use utoipa::ToSchema;

use super::blob::Blob;
use super::call::Call;
use super::output::{self, Field, Output, Shape};
use super::problem::Problem;
use super::query::{self, CURSOR, LIMIT, TTL};
use super::sorted::{self, Score, Scored};
use crate::data::decimal::Decimal;
use crate::data::extended::is_reserved_context;
use crate::data::op::{Condition, Op, RequestError, SetExpiry};
use crate::host::clock;

pub(super) const OCTET_STREAM: &str = "application/octet-stream";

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
    },
    Delete {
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
    SortedSetGet {
        key: Blob,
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
pub(super) struct Plan {
    pub key: Bytes,
    pub op: Op,
    shape: Shape,
}

impl Action {
    pub fn plan(self) -> Result<Plan, Problem> {
        let (key, op, shape): (Blob, Op, Shape) = match self {
            Self::Get { key } => (key, Op::Get, output::value),
            Self::Put { key, value, ttl } => {
                let expiry = match ttl {
                    Some(ttl) => SetExpiry::At(clock::wall_ms() + query::duration_ms("ttl", &ttl)?),
                    None => SetExpiry::Never,
                };
                (key, Op::Set { value: value.0, expiry, condition: Condition::Always, old: false }, output::written)
            }
            Self::Delete { key } => (key, Op::Delete, output::deleted),
            Self::CounterGet { key } => (key, Op::Get, output::counter),
            Self::Increment { key, by } => (key, Op::Increment { by: by.decimal()?, integer: false }, output::counter),
            Self::SetGet { key, cursor, limit } => {
                (key, Op::SetPage { from: position(cursor)?, limit: query::page_limit(limit)? }, output::members)
            }
            Self::SetAdd { key, members } => {
                (key, Op::SetAdd { members: Blob::into_bytes(non_empty(members)?) }, output::changed)
            }
            Self::SetRemove { key, members } => {
                (key, Op::SetRemove { members: Blob::into_bytes(non_empty(members)?) }, output::changed)
            }
            Self::HashGet { key, cursor, limit } => {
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
            Self::SortedSetGet { key, min, max, reverse, offset, limit } => {
                (key, sorted::range([min, max], reverse == Some(true), offset.unwrap_or(0), limit)?, sorted::ranking)
            }
            Self::SortedSetAdd { key, members } => (key, sorted::add(non_empty(members)?)?, output::changed),
            Self::SortedSetRemove { key, members } => (key, sorted::remove(non_empty(members)?), output::changed),
            Self::SortedSetIncrement { key, member, by } => (key, sorted::increment(member, by)?, sorted::new_score),
            Self::SiblingsGet { key } => (key, Op::SiblingsGet, output::siblings),
            Self::SiblingsPut { key, value, context } => {
                let context = hex::decode(context.unwrap_or_default()).ok();
                let context = context.filter(|bytes| !is_reserved_context(bytes)).ok_or(RequestError::BadContext)?;
                let context = (!context.is_empty()).then(|| context.into());
                (key, Op::SiblingsPut { value: value.0, context }, output::sibling_written)
            }
            Self::FlagGet { key } => (key, Op::FlagGet, output::flag),
            Self::FlagSet { key, on } => (key, Op::FlagSet { on }, output::flag_written),
        };
        Ok(Plan { key: key.0, op, shape })
    }
}

impl Plan {
    /// Runs the operation. `number` is its position in a batch, or 0. Only a read can fail after the node has answered
    /// it: the result of a write is small, and must reach the client.
    pub async fn run(self, call: &Call, number: usize) -> Result<Output, Problem> {
        let is_read = self.op.is_read();
        let (reply, receipt) = call.execute(self.key, self.op, number).await?;
        let refuse = |error: RequestError| Problem::from(error).with_receipt(receipt.clone());
        let output = (self.shape)(reply, receipt.clone()).map_err(refuse)?;
        if is_read {
            call.charge.grow(output.memory_bytes()).map_err(refuse)?;
        }
        Ok(output)
    }
}

/// Runs the action of a single request. A string is returned as it is, and every other result as JSON.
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
    if items.is_empty() { Err(Problem::unprocessable("name at least one member or field")) } else { Ok(items) }
}

/// Adds to a counter.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CounterChange {
    by: Amount,
}

/// Adds members to a set, or removes members.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum SetChange {
    Add(Vec<Blob>),
    Remove(Vec<Blob>),
}

/// Writes fields of a hash, removes fields, or adds to the counter in a field.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum HashChange {
    Set(Vec<Field>),
    Remove(Vec<Blob>),
    Increment { field: Blob, by: Amount },
}

/// Writes a value that replaces the siblings in `context`. Without a context, the value becomes one more sibling.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SiblingsChange {
    value: Blob,
    context: Option<String>,
}

/// Sets a flag. `true` wins over a concurrent `false`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct FlagChange {
    on: bool,
}

/// The functions that turn the request to a route into an [`Action`].
pub(super) mod parse {
    use super::*;

    type Parsed = Result<Action, Problem>;

    fn key(call: &Call) -> Blob {
        Blob(call.key.clone())
    }

    pub fn get(call: &Call) -> Parsed {
        Ok(Action::Get { key: key(call) })
    }

    pub fn put(call: &Call) -> Parsed {
        Ok(Action::Put { key: key(call), value: Blob(call.body.clone()), ttl: call.query.text(&TTL) })
    }

    pub fn delete(call: &Call) -> Parsed {
        Ok(Action::Delete { key: key(call) })
    }

    pub fn get_counter(call: &Call) -> Parsed {
        Ok(Action::CounterGet { key: key(call) })
    }

    pub fn change_counter(call: &Call) -> Parsed {
        let CounterChange { by } = call.json()?;
        Ok(Action::Increment { key: key(call), by })
    }

    pub fn get_set(call: &Call) -> Parsed {
        Ok(Action::SetGet { key: key(call), cursor: call.query.text(&CURSOR), limit: call.query.number(&LIMIT) })
    }

    pub fn change_set(call: &Call) -> Parsed {
        Ok(match call.json()? {
            SetChange::Add(members) => Action::SetAdd { key: key(call), members },
            SetChange::Remove(members) => Action::SetRemove { key: key(call), members },
        })
    }

    pub fn get_hash(call: &Call) -> Parsed {
        Ok(Action::HashGet { key: key(call), cursor: call.query.text(&CURSOR), limit: call.query.number(&LIMIT) })
    }

    pub fn change_hash(call: &Call) -> Parsed {
        Ok(match call.json()? {
            HashChange::Set(fields) => Action::HashSet { key: key(call), fields },
            HashChange::Remove(fields) => Action::HashRemove { key: key(call), fields },
            HashChange::Increment { field, by } => Action::HashIncrement { key: key(call), field, by },
        })
    }

    pub fn get_siblings(call: &Call) -> Parsed {
        Ok(Action::SiblingsGet { key: key(call) })
    }

    pub fn put_sibling(call: &Call) -> Parsed {
        let SiblingsChange { value, context } = call.json()?;
        Ok(Action::SiblingsPut { key: key(call), value, context })
    }

    pub fn get_flag(call: &Call) -> Parsed {
        Ok(Action::FlagGet { key: key(call) })
    }

    pub fn put_flag(call: &Call) -> Parsed {
        let FlagChange { on } = call.json()?;
        Ok(Action::FlagSet { key: key(call), on })
    }
}
