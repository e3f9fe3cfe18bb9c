//! Property and scenario tests that need no cluster.
//!
//! `node` runs one shard in memory, and `model` is a reference model of one key. Every other file tests one topic. The
//! properties of whole clusters are in `src/node/tests/properties`.

mod backlogs;
mod bare_lane;
mod counter_example;
mod gc;
#[path = "../../src/node/tests/properties/model.rs"]
mod model;
mod node;
mod placement;

use tidewater::internal::data;
