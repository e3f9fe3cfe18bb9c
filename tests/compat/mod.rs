//! Checks that the stores and backups of every release open whole, as `docs/compatibility.md` promises.
//!
//! The samples must never be regenerated or edited to make a test pass. A failure means that the change under test breaks
//! existing stores or backups.

mod backup;
mod checks;
mod cluster_samples;
mod config;
mod encodings;
mod placement;
mod provenance_sample;
mod release;
mod release_542bf59b;
mod release_91e5e12c;
mod resp;
mod sample_cluster;
mod serial_samples;
mod store;
mod stream_sample;
mod superseded_sample;
mod unfinished_work;
