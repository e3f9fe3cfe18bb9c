//! The frontends of a node. Each translates its protocol to [`crate::data::op`] requests and back.
//!
//! ```text
//!  Redis clients    --TCP or TLS--> resp --\
//!                                           >-- Backend trait --> host::Handle --> lanes
//!  curl, browsers   --HTTP--------> http --/
//! ```
//!
//! A frontend relies on the backend to answer every request by its deadline. It holds no data and no cache, so the
//! frontend of any node serves any key. The QUIC frontend for native clients is in `host`.

pub mod backend;
mod dyn_backend;
pub mod http;
pub mod resp;
mod stream;
