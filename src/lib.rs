//! Tidewater is an eventually consistent, sharded key-value store.
//!
//! A consistent-hash ring assigns each key to several replicas, which communicate over QUIC and store their data in
//! RocksDB. Each request chooses its own consistency level. Sloppy quorums keep accepting writes while nodes are
//! unreachable, CRDTs merge concurrent writes, and hinted handoff, read repair and anti-entropy make the replicas
//! converge.
//!
//! The design priorities, in order:
//!
//! 1. No acknowledged write is lost, and no deleted value returns.
//! 2. Every live node answers.
//! 3. Requests are fast.
//! 4. A user can find out why the store answered as it did.
//!
//! # Using the library
//!
//! Start with [`Client`], which has an example. It is configured by [`ClientOptions`] and a TLS
//! [`Identity`](net::tls::Identity), and fails with [`ClientError`]. [`Consistency`](data::consistency::Consistency)
//! selects how many replicas must answer, and every answer carries a [`Receipt`](data::consistency::Receipt) that lists
//! the replicas that did.
//!
//! # Layers
//!
//! This crate also contains the server and the command line. Their modules are private, and are
//! described in `docs/design/architecture.md`.
//!
//! A layer imports only layers to its left. `tests/architecture.rs` enforces this order:
//!
//! ```text
//! data < ring < wire < storage < node < {net, records} < {host, client} < api < {admin, sim} < config < {devcluster, transfer} < cli
//! ```
//!
//! | Layer | Job |
//! |---|---|
//! | `data` | operations, rows, causal contexts and the CRDT merge rules |
//! | `ring` | the cluster layout and the placement of keys on nodes |
//! | `wire` | message types and their encoding |
//! | `storage` | an ordered byte store with atomic batches, in RocksDB or in memory |
//! | `node` | a node's decisions: coordination, replication, repair, garbage collection, membership |
//! | `net` | QUIC connections with mutual TLS |
//! | `records` | the records of import and export, and the payload of `DUMP` |
//! | `host` | runs `node` on a real machine: tasks, clocks, commits and peer connections |
//! | `client` | the Rust client library |
//! | `api` | the Redis protocol and HTTP frontends |
//! | `admin` | code shared by the operator tools: cluster status, certificates, error reporting |
//! | `sim` | runs `node` and the Redis frontend in a deterministic simulator with injected faults |
//! | `config` | reads and validates `node.toml` |
//! | `devcluster` | starts and stops a cluster of local processes |
//! | `transfer` | import and export |
//! | `cli` | the `tidewater` command line |
//!
//! `data`, `ring`, `wire`, `node` and `sim` are pure: they use no clock, socket, thread or file.

// Without the higher layers, the items that only they use look unused.
#![cfg_attr(all(test, feature = "engine-tests"), allow(dead_code, unused_imports))]

// The engine. `make test-engine` compiles only these layers.
pub mod data;
mod node;
pub mod ring;
mod storage;
pub mod wire;

#[cfg(not(all(test, feature = "engine-tests")))]
pub mod admin;
#[cfg(not(all(test, feature = "engine-tests")))]
mod api;
#[cfg(not(all(test, feature = "engine-tests")))]
mod cli;
#[cfg(not(all(test, feature = "engine-tests")))]
pub mod client;
#[cfg(not(all(test, feature = "engine-tests")))]
mod config;
#[cfg(not(all(test, feature = "engine-tests")))]
mod devcluster;
#[cfg(not(all(test, feature = "engine-tests")))]
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(not(all(test, feature = "engine-tests")))]
mod host;
#[cfg(not(all(test, feature = "engine-tests")))]
#[doc(hidden)]
pub mod internal;
#[cfg(not(all(test, feature = "engine-tests")))]
pub mod net;
#[cfg(not(all(test, feature = "engine-tests")))]
mod records;
#[cfg(not(all(test, feature = "engine-tests")))]
mod sim;
#[cfg(not(all(test, feature = "engine-tests")))]
mod transfer;

#[cfg(not(all(test, feature = "engine-tests")))]
pub use client::{Client, ClientError, ClientOptions, ErrorKind};
