//! Takes the place of `cql.rs` in a build without the feature `cassandra`. Such a build cannot create a client.

use super::Level;
use crate::cluster::Outcome;
use crate::target::{Call, Refusal, Response};

pub(in super::super) enum Cql {}

const NO_DRIVER: &str = "this tidewater-bench has no Cassandra driver: build it with `--features cassandra`";

impl Cql {
    pub(super) fn check_driver() -> Result<(), &'static str> {
        Err(NO_DRIVER)
    }

    pub(super) async fn create_tables() -> Outcome<()> {
        Err(NO_DRIVER.into())
    }

    pub(in super::super) async fn connect(_: Option<usize>, _: Level) -> Outcome<Self> {
        Err(NO_DRIVER.into())
    }

    pub(in super::super) async fn reconnect(&self) {
        match *self {}
    }

    pub(in super::super) async fn send(&self, _: &Call) -> Result<Response, Refusal> {
        match *self {}
    }

    pub(in super::super) async fn insert_if_absent(&self, _: &Call) -> Result<bool, Refusal> {
        match *self {}
    }
}
