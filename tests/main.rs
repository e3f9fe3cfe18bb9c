//! The integration suites, as one program. `run.sh` runs each module as a suite of its own.

mod architecture;
#[path = "../bench/tests/smoke.rs"]
mod bench_smoke;
mod cluster;
mod common;
mod compat;
mod packaging;
mod properties;
mod redis;
mod sim;
mod storage;
