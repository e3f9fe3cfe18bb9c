//! The HTTP API on real nodes. `manual` runs the examples of its documentation.

mod client;
mod data;
mod security;
