//! The table of the API's routes. The router, the check of query parameters and the OpenAPI document are built from it.

use axum::http::Method;
use axum::routing::MethodFilter;

use super::action::{Action, CounterChange, FlagChange, HashChange, SetChange, SiblingsChange, parse};
use super::batch::{Batch, BatchResults};
use super::call::Call;
use super::cluster::Cluster;
use super::faults::{Fault, FaultResult};
use super::keys::KeyPage;
use super::openapi::{SchemaOf, schema};
use super::output::{
    Changed, Counter, Deleted, Fields, Flag, FlagWritten, HashWritten, Members, SiblingWritten, Siblings, Written,
};
use super::problem::Problem;
use super::query::{
    CURSOR, DB, DURABLE, LIMIT, MATCH, MAX, MIN, OFFSET, OWNERS, Parameter, READ, REVERSE, RING, SCAN_READ, TIMEOUT,
    TTL, TYPE, VIA, WRITE, ZONES,
};
use super::replica::Replica;
use super::sorted::{self, Ranking, SortedSetChange, SortedSetWritten};

pub(super) struct Route {
    pub verb: Verb,
    pub path: &'static str,
    /// The OpenAPI operation ID.
    pub id: &'static str,
    pub summary: &'static str,
    /// The query parameters besides those that every route with this kind of handler takes.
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

#[derive(Clone, Copy)]
pub(super) enum Handler {
    /// One operation on the key in the path.
    Action(fn(&Call) -> Result<Action, Problem>),
    Batch,
    Keys,
    Replica,
    Cluster,
    Faults,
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
            Handler::Action(_) if !self.verb.is_write() => &[READ, OWNERS, DB, TIMEOUT, VIA],
            Handler::Action(_) | Handler::Batch => &[READ, WRITE, DURABLE, ZONES, OWNERS, DB, TIMEOUT, VIA],
            Handler::Keys | Handler::Replica => &[DB, TIMEOUT, VIA],
            Handler::Faults => &[TIMEOUT, VIA],
            Handler::Cluster => &[],
        };
        self.extra.iter().chain(common).collect()
    }

    pub fn takes_idempotency_key(&self) -> bool {
        self.verb.is_write() && self.handler.is_data_request()
    }

    const fn new(verb: Verb, path: &'static str, id: &'static str, summary: &'static str, handler: Handler) -> Self {
        Self { verb, path, id, summary, extra: &[], input: Input::None, output: None, handler }
    }

    const fn with(self, extra: &'static [Parameter]) -> Self {
        Self { extra, ..self }
    }

    const fn takes(self, input: Input) -> Self {
        Self { input, ..self }
    }

    const fn returns(self, output: SchemaOf) -> Self {
        Self { output: Some(output), ..self }
    }
}

pub(super) const ROUTES: &[Route] = {
    use Handler::Action as Act;
    use Input::Json;
    use Verb::{Delete, Get, Post, Put};
    &[
        Route::new(Get, "/v1/kv/{key}", "get", "Read a string", Act(parse::get)),
        Route::new(Put, "/v1/kv/{key}", "put", "Write a string, replacing any value", Act(parse::put))
            .with(&[TTL])
            .takes(Input::Raw)
            .returns(schema::<Written>),
        Route::new(Delete, "/v1/kv/{key}", "delete", "Delete a key of any type", Act(parse::delete))
            .returns(schema::<Deleted>),
        Route::new(Get, "/v1/counters/{key}", "getCounter", "Read a counter", Act(parse::get_counter))
            .returns(schema::<Counter>),
        Route::new(Post, "/v1/counters/{key}", "increment", "Add to a counter", Act(parse::change_counter))
            .takes(Json(schema::<CounterChange>))
            .returns(schema::<Counter>),
        Route::new(Get, "/v1/sets/{key}", "getSet", "Read a page of a set", Act(parse::get_set))
            .with(&[CURSOR, LIMIT])
            .returns(schema::<Members>),
        Route::new(Post, "/v1/sets/{key}", "changeSet", "Add or remove members", Act(parse::change_set))
            .takes(Json(schema::<SetChange>))
            .returns(schema::<Changed>),
        Route::new(Get, "/v1/hashes/{key}", "getHash", "Read a page of a hash", Act(parse::get_hash))
            .with(&[CURSOR, LIMIT])
            .returns(schema::<Fields>),
        Route::new(Post, "/v1/hashes/{key}", "changeHash", "Change fields of a hash", Act(parse::change_hash))
            .takes(Json(schema::<HashChange>))
            .returns(schema::<HashWritten>),
        Route::new(Get, "/v1/sorted-sets/{key}", "getSortedSet", "Read members by score", Act(sorted::parse_get))
            .with(&[MIN, MAX, REVERSE, OFFSET, LIMIT])
            .returns(schema::<Ranking>),
        Route::new(Post, "/v1/sorted-sets/{key}", "changeSortedSet", "Change scores", Act(sorted::parse_change))
            .takes(Json(schema::<SortedSetChange>))
            .returns(schema::<SortedSetWritten>),
        Route::new(Get, "/v1/siblings/{key}", "getSiblings", "Read all concurrent values", Act(parse::get_siblings))
            .returns(schema::<Siblings>),
        Route::new(Put, "/v1/siblings/{key}", "putSibling", "Replace concurrent values", Act(parse::put_sibling))
            .takes(Json(schema::<SiblingsChange>))
            .returns(schema::<SiblingWritten>),
        Route::new(Get, "/v1/flags/{key}", "getFlag", "Read a flag", Act(parse::get_flag)).returns(schema::<Flag>),
        Route::new(Put, "/v1/flags/{key}", "putFlag", "Set a flag", Act(parse::put_flag))
            .takes(Json(schema::<FlagChange>))
            .returns(schema::<FlagWritten>),
        Route::new(Post, "/v1/batch", "batch", "Run several operations", Handler::Batch)
            .takes(Json(schema::<Batch>))
            .returns(schema::<BatchResults>),
        Route::new(Get, "/v1/keys", "listKeys", "List a page of keys", Handler::Keys)
            .with(&[MATCH, TYPE, CURSOR, LIMIT, SCAN_READ])
            .returns(schema::<KeyPage>),
        Route::new(Get, "/v1/replica/{key}", "getReplica", "Show one node's own copy of a key", Handler::Replica)
            .returns(schema::<Replica>),
        Route::new(Get, "/v1/cluster", "getCluster", "Show the layout and every member's status", Handler::Cluster)
            .with(&[RING])
            .returns(schema::<Cluster>),
        Route::new(Post, "/v1/faults", "injectFault", "Inject or heal a fault", Handler::Faults)
            .takes(Json(schema::<Fault>))
            .returns(schema::<FaultResult>),
    ]
};
