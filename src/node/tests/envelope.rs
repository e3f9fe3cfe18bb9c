//! A message on the harness's network. Its predicates cover both the single and the batched form of each kind.

use super::*;
use crate::data::mutation::Delta;
use crate::wire::levels::LevelBody;

#[derive(Debug)]
pub(super) struct Envelope {
    pub from: usize,
    pub to: usize,
    pub epoch: u64,
    pub traffic: Traffic,
    pub message: Message,
}

impl Envelope {
    pub fn body(&self) -> Option<&Body> {
        self.message.body()
    }

    pub fn is_write(&self) -> bool {
        matches!(self.message.main_body(), Some(Body::Replicate { .. }))
            || matches!(self.message.level(), Some(LevelBody::Writes(_)))
    }

    pub fn is_ack(&self) -> bool {
        matches!(self.message.main_body(), Some(Body::ReplicateAck { .. }))
            || matches!(self.message.level(), Some(LevelBody::Acknowledged(_)))
    }

    /// Returns true if the message asks an owner for its rows, or for the context that confirms the sender's rows.
    pub fn is_read(&self) -> bool {
        matches!(self.body(), Some(Body::Read { .. })) || matches!(self.message.level(), Some(LevelBody::Round { .. }))
    }

    pub fn is_read_reply(&self) -> bool {
        matches!(self.body(), Some(Body::ReadReply { .. }))
            || matches!(self.message.level(), Some(LevelBody::RoundReply { .. }))
    }

    /// Returns true for a write, a repair or a page of the log.
    pub fn updates_replica(&self) -> bool {
        self.is_write() || matches!(self.body(), Some(Body::Repair { .. } | Body::PullReply { .. }))
    }

    pub fn deltas(&self) -> Vec<Arc<Delta>> {
        let singles = self.message.singles();
        let bodies = singles.iter().map(|single| &single.body).chain(self.body());
        bodies
            .filter_map(|body| if let Body::Replicate { delta, .. } = body { Some(delta.clone()) } else { None })
            .collect()
    }
}
