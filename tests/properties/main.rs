//! Property and scenario tests that run real shards in memory, without a network or a real clock.
//!
//! `cluster` is the harness, `ops` builds common operations, and `model` is a reference model of one key. Every other
//! file tests one topic.

mod bounded_probe;
mod catch_up;
mod clocks;
mod cluster;
mod counter_example;
mod design_examples;
mod fencing;
mod gc;
mod guarantees;
mod late_reads;
mod model;
mod ops;
mod paged_delete;
mod placement;
mod provisional;
mod read_merge;
mod reference_crdts;
mod relocation;
mod retries;
mod scans;
mod scrub;
mod stale_coordinator;
mod type_check;
mod zones;
