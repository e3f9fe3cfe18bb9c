//! Contract tests for the storage layer: every engine, the data directory and crash recovery.

mod churn;
mod crash;
mod engines;
mod folder;
mod wipe;
