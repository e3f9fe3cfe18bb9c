//! The messages by which a client's zone takes part in a request at `LocalQuorum` that an owner in another zone coordinates.
//!
//! They are encoded by position. The *sender* is the node that has forwarded the request.

use serde::{Deserialize, Serialize};

use crate::data::context::Context;
use crate::data::id::{NodeId, OpId};
use crate::data::op::Response;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum ZoneBody {
    /// Asks an owner in the sender's zone to send its voucher to `coordinator`.
    AskVoucher {
        coordinator: NodeId,
        op_id: Option<OpId>,
    },
    /// The context that an owner would give in answer to a round, if any.
    Voucher {
        sender: NodeId,
        seen: Option<Context>,
    },
    /// The coordinator's response, which holds once a quorum of the sender's zone has all dots of `seen`.
    Reply {
        response: Box<Response>,
        seen: Context,
    },
    /// Asks an owner in the sender's zone to answer `Stored` once it has all these dots.
    Await(Context),
    Stored,
}
