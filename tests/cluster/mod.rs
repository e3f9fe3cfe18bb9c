//! End-to-end tests that run real node processes on this machine.
//!
//! ```text
//!  common     starts a cluster in a temporary directory on free ports, and stops it however the test ends
//!  outage     behaviour while nodes are killed, paused or wiped
//!  recovery   catching up and copying partitions while the cluster takes writes
//!  resize     nodes join and leave under checked load, also during faults
//!  layout     the outcomes of `tidewater layout` and `tidewater upgrade`
//!  orchestration   rollouts gated on probes, one configuration for all nodes, and `layout members`
//!  backup     backups and restores under checked load, and their failures
//!  bad_input  invalid requests, settings, certificates and data directories; a full disk
//!  absences   layout changes, evictions and garbage beside a member that is down or full
//!  states     every cell of the manual's table of operations in a broken cluster
//!  broken     restarts, scrubs and reloads beside a dead or damaged node
//!  commands   the subcommands of the command line
//!  access     users and their rights over RESP and QUIC, their replication, the audit log
//!  levels     serial, bounded-staleness and session requests; see also `policies` and `linearizable`
//!  traces     spans as a collector receives them; `observability` has logs and metrics, and `doctor` that subcommand
//!  transfer   import and export
//!  faults     `tidewater faults`, with fault injection enabled and disabled
//!  guarantees no lost write and no revived value through network cuts, as Redis clients see it
//! ```

mod absences;
mod access;
mod addresses;
mod backup;
mod bad_input;
mod broken;
mod cold_reads;
mod command_line;
mod commands;
mod counters;
mod damage;
mod databases;
mod demo;
mod doctor;
mod encrypted_backup;
mod error_kinds;
mod faults;
mod feed;
mod founding;
mod groups;
mod guarantees;
mod http_api;
mod import_formats;
mod import_redis;
mod late_requests;
mod layout;
mod levels;
mod linearizable;
mod lists;
mod lookups;
mod lost_members;
mod manual;
mod observability;
mod operations;
mod orchestration;
mod outage;
mod overload;
mod policies;
mod recovery;
mod resize;
mod secrets;
mod serial_order;
mod serial_restarts;
mod small_disks;
mod sole_member;
mod sorted_sets;
mod states;
mod stream_copies;
mod traces;
mod transfer;
