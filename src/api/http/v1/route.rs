//! Describes a route: its method and path, what it accepts, and what it returns.

use axum::http::Method;
use axum::routing::MethodFilter;
use utoipa::ToSchema;
use utoipa::openapi::{Ref, RefOr, Schema};

use super::query::{
    BLOCK, COUNT, DB, DURABLE, FALLBACK, MAX_AGE, OWNERS, PREFIX, Parameter, READ, SERIAL, SHARD, SHARDS, TIMEOUT, VIA,
    WRITE, ZONES,
};

/// The named schemas of the OpenAPI document.
pub(super) type Schemas = Vec<(String, RefOr<Schema>)>;
/// Adds a type's schema and its nested schemas to the OpenAPI document. Returns a reference to the type's schema.
pub(super) type SchemaOf = fn(&mut Schemas) -> Ref;

pub(super) fn schema<T: ToSchema>(schemas: &mut Schemas) -> Ref {
    schemas.push((T::name().into_owned(), T::schema()));
    T::schemas(schemas);
    Ref::from_schema_name(T::name())
}

/// One method and path of the API.
pub(super) struct Route {
    pub verb: Verb,
    pub path: &'static str,
    /// The OpenAPI operation ID.
    pub id: &'static str,
    pub summary: &'static str,
    /// The query parameters that this route accepts in addition to the standard ones for its [`Handler`].
    extra: &'static [Parameter],
    pub input: Input,
    /// The schema of the response, or `None` for raw bytes.
    pub output: Option<SchemaOf>,
    pub handler: Handler,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Get,
    Put,
    Post,
    Delete,
}

/// The body of a request.
#[derive(Clone, Copy)]
pub(super) enum Input {
    None,
    Raw,
    Json(SchemaOf),
}

/// Selects the code that serves a route.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    /// One operation on the key in the path.
    Action(Resource),
    Batch,
    Keys,
    Changes,
    Replica,
    Cluster,
    Faults,
}

/// The data type that a route treats its key as.
#[derive(Clone, Copy)]
pub(super) enum Resource {
    Value,
    /// The expiry of a key of any type.
    Ttl,
    Counter,
    Set,
    Hash,
    List,
    SortedSet,
    Siblings,
    Flag,
}

impl Verb {
    pub fn is_write(self) -> bool {
        self != Self::Get
    }

    pub fn method(self) -> Method {
        match self {
            Self::Get => Method::GET,
            Self::Put => Method::PUT,
            Self::Post => Method::POST,
            Self::Delete => Method::DELETE,
        }
    }

    pub fn filter(self) -> MethodFilter {
        MethodFilter::try_from(self.method()).expect("axum has a filter for each standard method")
    }
}

impl Handler {
    /// Returns true if the route runs operations on keys, which the node's request metrics count.
    pub fn is_data_request(self) -> bool {
        matches!(self, Self::Action(_) | Self::Batch)
    }
}

impl Route {
    /// Returns the method and the path, for logs and metrics.
    pub fn name(&self) -> String {
        format!("{} {}", self.verb.method(), self.path)
    }

    /// Returns every query parameter that the route takes.
    pub fn parameters(&self) -> Vec<&'static Parameter> {
        let common: &'static [Parameter] = match self.handler {
            Handler::Action(_) if !self.verb.is_write() => &[READ, OWNERS, SERIAL, MAX_AGE, FALLBACK, DB, TIMEOUT, VIA],
            Handler::Action(_) | Handler::Batch => {
                &[READ, WRITE, DURABLE, ZONES, OWNERS, SERIAL, FALLBACK, DB, TIMEOUT, VIA]
            }
            Handler::Keys | Handler::Replica => &[DB, TIMEOUT, VIA],
            Handler::Changes => &[PREFIX, SHARD, SHARDS, COUNT, BLOCK, DB, TIMEOUT, VIA],
            Handler::Faults => &[TIMEOUT, VIA],
            Handler::Cluster => &[],
        };
        self.extra.iter().chain(common).collect()
    }

    pub fn takes_idempotency_key(&self) -> bool {
        self.verb.is_write() && self.handler.is_data_request()
    }

    pub const fn new(
        verb: Verb,
        path: &'static str,
        id: &'static str,
        summary: &'static str,
        handler: Handler,
    ) -> Self {
        Self { verb, path, id, summary, extra: &[], input: Input::None, output: None, handler }
    }

    pub const fn with(self, extra: &'static [Parameter]) -> Self {
        Self { extra, ..self }
    }

    pub const fn takes(self, input: Input) -> Self {
        Self { input, ..self }
    }

    pub const fn returns(self, output: SchemaOf) -> Self {
        Self { output: Some(output), ..self }
    }
}
