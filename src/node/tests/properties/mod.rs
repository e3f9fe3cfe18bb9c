//! Properties and scenarios of whole clusters.
//!
//! `ops` builds common operations, and `model` is a reference model of one key. Every other file tests one topic. Nodes are
//! numbered in the order of preference of the key `k`, so node 0 is its first owner.

mod bounded_probe;
mod catch_up;
mod clocks;
mod design_examples;
mod fencing;
mod gc;
mod guarantees;
mod late_reads;
mod model;
mod ops;
mod paged_delete;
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

use super::harness::numbered;
use super::{Cluster, Envelope};
use crate::data;
