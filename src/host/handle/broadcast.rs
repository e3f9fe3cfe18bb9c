//! Asks the other members about their subscribers, so that `PUBLISH` and `PUBSUB` cover the whole cluster.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::mpsc;

use super::Handle;
use crate::data::id::NodeId;
use crate::host::clock;
use crate::host::locks::lock_anyway as lock;
use crate::wire::relay::Audience;

/// A node's questions that wait for answers.
#[derive(Default)]
pub(super) struct Broadcasts {
    /// By ticket. A channel receives at most one answer from each member.
    pending: Mutex<HashMap<u64, mpsc::UnboundedSender<(NodeId, Audience)>>>,
    /// The members that have missed a deadline, and have answered nothing since.
    unresponsive: Mutex<HashSet<NodeId>>,
}

impl Broadcasts {
    pub fn receive(&self, from: NodeId, ticket: u64, answer: Audience) {
        self.note_answer(from);
        if let Some(broadcast) = lock(&self.pending).get(&ticket) {
            // The caller may have stopped waiting.
            drop(broadcast.send((from, answer)));
        }
    }

    pub fn note_answer(&self, from: NodeId) {
        lock(&self.unresponsive).remove(&from);
    }

    pub fn note_silence(&self, nodes: &[NodeId]) {
        lock(&self.unresponsive).extend(nodes);
    }

    pub fn is_responsive(&self, node: NodeId) -> bool {
        !lock(&self.unresponsive).contains(&node)
    }
}

/// One question to the other members.
pub(crate) struct Broadcast {
    node: Handle,
    pub(super) ticket: u64,
    pub(super) awaited: Vec<NodeId>,
    answers: mpsc::UnboundedReceiver<(NodeId, Audience)>,
}

impl Broadcast {
    pub(super) fn new(node: &Handle) -> Self {
        let (ticket, (sender, answers)) = (clock::random_u64(), mpsc::unbounded_channel());
        lock(&node.inner.broadcasts.pending).insert(ticket, sender);
        Self { node: node.clone(), ticket, awaited: Vec::new(), answers }
    }

    /// Returns the answers that arrive within `timeout`.
    pub(crate) async fn answers(mut self, timeout: Duration) -> Vec<Audience> {
        let mut answers = Vec::new();
        let all = async {
            while !self.awaited.is_empty()
                && let Some((from, answer)) = self.answers.recv().await
            {
                self.awaited.retain(|node| *node != from);
                answers.push(answer);
            }
        };
        if tokio::time::timeout(timeout, all).await.is_err() {
            self.node.inner.broadcasts.note_silence(&self.awaited);
        }
        answers
    }
}

impl Drop for Broadcast {
    fn drop(&mut self) {
        lock(&self.node.inner.broadcasts.pending).remove(&self.ticket);
    }
}
