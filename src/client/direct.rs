//! Sends requests to chosen nodes, for diagnosis and benchmarks.

use super::{Client, ClientError, unexpected};
use crate::data::id::NodeId;
use crate::data::op::{Key, Op, Request, Response};
use crate::wire::client::{ClientFrame, ServerFrame};

impl Client {
    /// Makes this client and its clones send their requests only to `nodes`, as on one side of a partition. Only the
    /// first call has an effect.
    #[doc(hidden)]
    pub fn confine_to(&self, nodes: Vec<NodeId>) {
        self.calls.confined_to.get_or_init(|| nodes);
    }

    /// Sends one request to `node` and returns that node's response. It is never retried or sent to another node.
    pub(crate) async fn request_at(&self, node: NodeId, key: Key, op: Op) -> Result<Response, ClientError> {
        let timeout = self.settings.timeout;
        let request = Request {
            consistency: self.settings.consistency,
            // The node gives up first, so that its error, which names the missing replicas, arrives in time.
            timeout_us: u64::try_from(timeout.as_micros() * 3 / 4).unwrap_or(u64::MAX),
            op_id: (!op.is_read()).then(|| self.next_op_id()),
            ..Request::new(key, op)
        };
        let message = |ticket| ClientFrame::plain(ticket, request.clone());
        match self.calls.ask_node(node, message, 1, timeout).await? {
            ServerFrame::Response { response, .. } => Ok(response),
            other => Err(unexpected("a response", &other)),
        }
    }
}
