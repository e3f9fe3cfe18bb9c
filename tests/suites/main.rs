//! Contract tests for the storage layer: every engine, the data directory and crash recovery.

#[cfg(feature = "rocks")]
mod churn;
#[cfg(feature = "rocks")]
mod crash;
mod folder;
mod storage;
mod wipe;
