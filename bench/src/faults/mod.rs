//! Fault injection: parses a scenario, applies its faults to the cluster and measures the recovery.
//!
//! ```text
//!   schedule    parses a scenario into timed faults (pure); `lexer` splits its lines
//!   steps       parses the lines for link rates, slow disks and neighbours (pure); `step_runner` carries them out
//!   neighbours  large jobs that run beside the load
//!   scenarios   the built-in scenarios
//!   random      generates a scenario from a seed (pure)
//!   injector    applies a fault, by signalling local processes or by sending commands to nodes
//!   resize      adds and removes local nodes, and measures the data that moves
//!   observed    derives the faults of a running cluster from its nodes' status (pure)
//!   player      starts and ends each fault on time, and measures how long convergence takes
//! ```

pub(crate) mod injection;
pub mod injector;
mod lexer;
pub(crate) mod neighbours;
mod observed;
pub mod player;
pub mod random;
pub mod resize;
pub mod scenarios;
pub mod schedule;
pub(crate) mod step_runner;
pub(crate) mod steps;
