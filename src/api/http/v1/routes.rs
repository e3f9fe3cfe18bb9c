//! The table of the API's routes. The router, the check of query parameters and the OpenAPI document are built from it.

use super::batch::{Batch, BatchResults};
use super::changes::{ChangePage, ChangesAfter};
use super::cluster::Cluster;
use super::faults::{Fault, FaultResult};
use super::keys::KeyPage;
use super::lists::{ListRead, ListWritten};
use super::output::{
    Changed, Counter, Deleted, Expiry, ExpiryWritten, Fields, Flag, FlagWritten, HashWritten, Members, SiblingWritten,
    Siblings, Written,
};
use super::parse::{
    CounterChange, FlagChange, HashChange, ListChange, SetChange, SiblingsChange, SortedSetChange, TtlChange,
};
use super::query::{
    CURSOR, FEED_CURSOR, FIELD, IF_ABSENT, IF_EQUAL, LENGTH, LIMIT, MATCH, MAX, MAX_AGE, MEMBER, MIN, OFFSET, REVERSE,
    RING, SCAN_READ, TTL, TYPE,
};
use super::replica::Replica;
use super::route::{Handler, Input, Resource, Route, Verb, schema};
use super::sorted::{Ranking, SortedSetWritten};

pub(super) const ROUTES: &[Route] = {
    use Handler::Action as Act;
    use Input::Json;
    use Verb::{Delete, Get, Post, Put};
    &[
        Route::new(Get, "/v1/kv/{key}", "get", "Read a string", Act(Resource::Value)),
        Route::new(Put, "/v1/kv/{key}", "put", "Write a string, replacing any value", Act(Resource::Value))
            .with(&[TTL, IF_EQUAL, IF_ABSENT])
            .takes(Input::Raw)
            .returns(schema::<Written>),
        Route::new(Delete, "/v1/kv/{key}", "delete", "Delete a key of any type", Act(Resource::Value))
            .returns(schema::<Deleted>),
        Route::new(Get, "/v1/ttl/{key}", "getTtl", "Read the TTL of a key of any type", Act(Resource::Ttl))
            .returns(schema::<Expiry>),
        Route::new(Put, "/v1/ttl/{key}", "putTtl", "Set the TTL of a key of any type", Act(Resource::Ttl))
            .takes(Json(schema::<TtlChange>))
            .returns(schema::<ExpiryWritten>),
        Route::new(Delete, "/v1/ttl/{key}", "deleteTtl", "Remove the TTL and keep the key", Act(Resource::Ttl))
            .returns(schema::<ExpiryWritten>),
        Route::new(Get, "/v1/counters/{key}", "getCounter", "Read a counter", Act(Resource::Counter))
            .returns(schema::<Counter>),
        Route::new(Post, "/v1/counters/{key}", "increment", "Add to a counter", Act(Resource::Counter))
            .takes(Json(schema::<CounterChange>))
            .returns(schema::<Counter>),
        Route::new(Get, "/v1/sets/{key}", "getSet", "Read a page of a set", Act(Resource::Set))
            .with(&[MEMBER, CURSOR, LIMIT])
            .returns(schema::<Members>),
        Route::new(Post, "/v1/sets/{key}", "changeSet", "Add or remove members", Act(Resource::Set))
            .takes(Json(schema::<SetChange>))
            .returns(schema::<Changed>),
        Route::new(Get, "/v1/hashes/{key}", "getHash", "Read a page of a hash", Act(Resource::Hash))
            .with(&[FIELD, CURSOR, LIMIT])
            .returns(schema::<Fields>),
        Route::new(Post, "/v1/hashes/{key}", "changeHash", "Change fields of a hash", Act(Resource::Hash))
            .takes(Json(schema::<HashChange>))
            .returns(schema::<HashWritten>),
        Route::new(Get, "/v1/lists/{key}", "getList", "Read a page or the length of a list", Act(Resource::List))
            .with(&[LENGTH, REVERSE, CURSOR, OFFSET, LIMIT])
            .returns(schema::<ListRead>),
        Route::new(Post, "/v1/lists/{key}", "changeList", "Push, pop or change elements", Act(Resource::List))
            .takes(Json(schema::<ListChange>))
            .returns(schema::<ListWritten>),
        Route::new(Get, "/v1/sorted-sets/{key}", "getSortedSet", "Read members by score", Act(Resource::SortedSet))
            .with(&[MEMBER, MIN, MAX, REVERSE, OFFSET, LIMIT])
            .returns(schema::<Ranking>),
        Route::new(Post, "/v1/sorted-sets/{key}", "changeSortedSet", "Change scores", Act(Resource::SortedSet))
            .takes(Json(schema::<SortedSetChange>))
            .returns(schema::<SortedSetWritten>),
        Route::new(Get, "/v1/siblings/{key}", "getSiblings", "Read all concurrent values", Act(Resource::Siblings))
            .returns(schema::<Siblings>),
        Route::new(Put, "/v1/siblings/{key}", "putSibling", "Replace concurrent values", Act(Resource::Siblings))
            .takes(Json(schema::<SiblingsChange>))
            .returns(schema::<SiblingWritten>),
        Route::new(Get, "/v1/flags/{key}", "getFlag", "Read a flag", Act(Resource::Flag)).returns(schema::<Flag>),
        Route::new(Put, "/v1/flags/{key}", "putFlag", "Set a flag", Act(Resource::Flag))
            .takes(Json(schema::<FlagChange>))
            .returns(schema::<FlagWritten>),
        Route::new(Post, "/v1/batch", "batch", "Run several operations", Handler::Batch)
            .with(&[MAX_AGE])
            .takes(Json(schema::<Batch>))
            .returns(schema::<BatchResults>),
        Route::new(Get, "/v1/keys", "listKeys", "List a page of keys", Handler::Keys)
            .with(&[MATCH, TYPE, CURSOR, LIMIT, SCAN_READ])
            .returns(schema::<KeyPage>),
        Route::new(Get, "/v1/changes", "getChanges", "List the keys that have changed", Handler::Changes)
            .with(&[FEED_CURSOR])
            .returns(schema::<ChangePage>),
        Route::new(Post, "/v1/changes", "postChanges", "List changed keys after a long cursor", Handler::Changes)
            .takes(Json(schema::<ChangesAfter>))
            .returns(schema::<ChangePage>),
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
