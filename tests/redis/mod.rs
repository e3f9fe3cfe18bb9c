//! Tests of the RESP frontend on real clusters, using redis-cli, redis-benchmark, redis-py and raw sockets.
//!
//! ```text
//!  harness      blocking access to the clusters of `tests/common`; `resp` and `tables` send commands to them
//!  strings      strings and counters                \
//!  collections  sets and hashes                      > tables that compare redis-cli output with Redis's
//!  keys         deletion, expiry and key scans      /
//!  sorted_sets  sorted sets and HyperLogLogs; sorted_algebra has ZINTERSTORE and its relatives
//!  bits         bit commands
//!  lists        list commands
//!  blocking     blocking pops and moves
//!  streams      streams, consumer groups and blocking reads
//!  server       connection and introspection commands, unsupported commands
//!  tidewater    TW.*: consistency, receipts, siblings, operation IDs
//!  copy         RENAME, COPY, MOVE, SMOVE and SETRANGE
//!  dump         DUMP and RESTORE
//!  inspection   MEMORY USAGE and XINFO STREAM FULL
//!  databases    SELECT, flushes and key counts
//!  pubsub       publish/subscribe
//!  notifications  keyspace events
//!  units        transactions and scripts; unit_options has every option with every command
//!  exact        the replies of one Redis, in races and after a fault, and the forwards of a write
//!  serial       serial commands, transactions and scripts; policies
//!  sessions     session tokens and bounded staleness
//!  replies      replies that say what happened: scripts' errors, refused watches, reused IDs, pops in doubt
//!  retried_commands  commands of several steps that are repeated with their ID
//!  pipelines    ordering within a connection, inline commands
//!  clients      redis-py and redis-benchmark
//!  failover     cluster clients and a node that is cut off
//!  zones        transactions at `local-quorum`
//!  resize       cluster clients and a layout change
//!  manual       the `redis` examples in README.md and docs/
//!  access       TLS, passwords, the connection limit
//!  abuse        malformed input, oversized commands, idle connections
//! ```
//!
//! A missing tool fails its test with installation instructions; it is never skipped.

mod abuse;
mod access;
mod bits;
mod blocking;
mod clients;
mod collections;
mod copy;
mod databases;
mod dump;
mod exact;
mod failover;
mod harness;
mod inspection;
mod keys;
mod lists;
mod manual;
mod notifications;
mod pipelines;
mod pubsub;
mod replies;
mod resize;
mod resp;
mod retried_commands;
mod serial;
mod server;
mod sessions;
mod sorted_algebra;
mod sorted_sets;
mod streams;
mod strings;
mod tables;
mod tidewater;
mod unit_options;
mod units;
mod zones;
