//! Re-exports the types for per-connection state and for the state that all connections share.

pub use super::client_state::{Client, ClientTexts, ReplyMode, Session, WriteAcks};
pub use super::cluster::node_info::NodeInfo;
pub use super::context::{Call, Server};
pub use super::protocol::arguments::parse_op_id;
use super::protocol::error::Refusal;
use super::protocol::frame::Frame;

/// Wraps an error text in a reply frame.
pub fn refused(refusal: Refusal) -> Frame {
    Frame::Error(refusal)
}
