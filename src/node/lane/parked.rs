//! Holds back the output that relies on an fsync, so that a lane never waits for the disk.
//!
//! A message that claims durability must follow an fsync that began after its commit. So must any later one that may
//! rely on the same write: a repeated vote, the reply to a durable write whose last acknowledgement arrives in a later
//! batch, or the next question of a GC round. Only the traffic of plain requests is known to rely on no fsync, so only
//! that traffic is sent at once.

use crate::data::op::Response;
use crate::node::effects::{ClientReply, Effects, Fsync, Outgoing};
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::Traffic;
use crate::wire::flush::FlushNews;
use crate::wire::levels::LevelBody;
use crate::wire::message::{Body, Role};
use crate::wire::shard_message::Message;

/// A lane takes no input while this many messages and replies wait for the disk.
const PARKED_MAX: usize = 64 << 10;

/// The output of one lane that waits for an fsync.
pub(super) struct Parked {
    /// The output that the running fsync covers.
    running: Option<Effects>,
    /// The output that needs an fsync which has not begun.
    next: Option<Effects>,
    planted: InjectedBug,
}

impl Parked {
    pub fn new(planted: InjectedBug) -> Self {
        Self { running: None, next: None, planted }
    }

    fn groups(&self) -> impl Iterator<Item = &Effects> {
        self.running.iter().chain(&self.next)
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_none() && self.next.is_none()
    }

    pub fn is_full(&self) -> bool {
        self.groups().map(|held| held.sends.len() + held.replies.len()).sum::<usize>() >= PARKED_MAX
    }

    /// Moves the output that must wait for an fsync out of a committed batch's `out`.
    #[inline]
    pub fn hold(&mut self, out: &mut Effects) {
        if out.needs_sync() || !self.is_empty() {
            self.hold_claims(out);
        }
    }

    fn hold_claims(&mut self, out: &mut Effects) {
        let holds_all = self.groups().chain([&*out]).any(|held| held.fsync == Fsync::BeforeAll);
        let checks_replies = self.planted != InjectedBug::DurableRepliesEarly;
        let held = match &mut self.running {
            Some(running) if !out.needs_sync() && self.next.is_none() => running,
            _ => self.next.get_or_insert_default(),
        };
        held.fsync = held.fsync.max(std::mem::take(&mut out.fsync));
        held.progress = out.progress.take().or(held.progress.take());
        held.sends.extend(out.sends.extract_if(.., |send| holds_all || !is_plain(send)));
        held.replies.extend(out.replies.extract_if(.., |reply| holds_all || checks_replies && is_claim(reply)));
        held.pages.extend(out.pages.extract_if(.., |_| holds_all));
    }

    /// Returns true if the caller must start an fsync now, and call [`Parked::end_sync`] when it has succeeded.
    #[inline]
    pub fn begin_sync(&mut self) -> bool {
        let begins = self.running.is_none() && self.next.is_some();
        if begins {
            self.running = self.next.take();
        }
        begins
    }

    /// Returns the output that may be sent, now that the fsync is complete.
    pub fn end_sync(&mut self) -> Effects {
        let mut free = self.running.take().unwrap_or_default();
        if let Some(next) = self.next.take_if(|_| self.planted == InjectedBug::ParkedReplyEarly) {
            free.sends.extend(next.sends);
            free.replies.extend(next.replies);
        }
        free
    }

    pub fn clear(&mut self) {
        (self.running, self.next) = (None, None);
    }
}

/// Returns true if a message belongs to a plain request, and says nothing about what this node's disk has fsynced.
fn is_plain(Outgoing { traffic, message, .. }: &Outgoing) -> bool {
    let is_plain = match message {
        Message::Data { message, .. } => is_plain_body(&message.body),
        Message::Level(message) => match &message.body {
            LevelBody::Serial(body) => body.is_forward(),
            LevelBody::KeysInUse(_) | LevelBody::Feed { .. } => true,
            LevelBody::Forwarding(passed) => !passed.response().is_some_and(lists_fsync),
            LevelBody::Probe(_) | LevelBody::ProbeReply(_) => true,
            LevelBody::Round { .. } | LevelBody::RoundReply { .. } => true,
            LevelBody::EarlyReply(_) | LevelBody::Zone { .. } => true,
            LevelBody::Writes(_) | LevelBody::Acknowledged(_) => true,
            LevelBody::Together(together) => together.bodies.iter().all(is_plain_body),
            LevelBody::Flush { news, .. } => matches!(news, FlushNews::Pause(_) | FlushNews::Busy | FlushNews::Drained),
        },
        Message::Handover(_) => false,
    };
    is_plain && *traffic == Traffic::Foreground
}

fn is_plain_body(body: &Body) -> bool {
    match body {
        Body::Replicate { role, .. } => *role != Role::OwnerOfHint,
        Body::ReplicateAck { result, .. } => !result.as_ref().is_ok_and(|kept| kept.fsynced),
        Body::ForwardReply { response, .. } => !lists_fsync(response),
        Body::Read { .. } | Body::ReadReply { .. } | Body::Forward { .. } | Body::Repair { .. } => true,
        Body::AskTallied { .. } | Body::Tallied { .. } | Body::Scan { .. } | Body::ScanReply { .. } => true,
        Body::Probe { .. } | Body::ProbeReply { .. } => true,
        _ => false,
    }
}

/// Returns true if a reply reports a durable write, or a serial position.
fn is_claim(ClientReply { response, proof, .. }: &ClientReply) -> bool {
    lists_fsync(response) || proof.as_ref().is_some_and(|proof| proof.position.is_some())
}

/// During a layout change a receipt lists the owners of only one layout. The write may then count on this node's fsync
/// without naming it.
fn lists_fsync(response: &Response) -> bool {
    response.receipt.acks.iter().any(|ack| ack.fsynced)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::consistency::{Ack, Receipt};
    use crate::data::id::{NodeId, Partition};
    use crate::data::op::Reply;
    use crate::wire::serial::SerialBody;

    /// Offers a batch with one reply, whose receipt names only another node, and returns true if that reply may leave at once.
    fn passes(parked: &mut Parked, ticket: u64, fsync: Fsync, fsynced: bool) -> bool {
        let receipt =
            Receipt { acks: vec![Ack { node: NodeId(2), zone: 0, stand_in_for: None, fsynced }], ..Receipt::default() };
        let mut out = Effects { fsync, ..Effects::default() };
        out.answer(ticket, Response { result: Ok(Reply::Bool(true)), receipt }, None);
        parked.hold(&mut out);
        !out.replies.is_empty()
    }

    fn released(parked: &mut Parked) -> Vec<u64> {
        parked.end_sync().replies.iter().map(|reply| reply.ticket).collect()
    }

    #[test]
    fn a_claim_follows_an_fsync_that_began_after_its_commit() {
        let parked = &mut Parked::new(InjectedBug::None);
        assert!(passes(parked, 0, Fsync::NotNeeded, true) && !parked.begin_sync());
        assert!(!passes(parked, 1, Fsync::BeforeClaims, true) && parked.begin_sync());
        for (ticket, fsync) in [(2, Fsync::NotNeeded), (3, Fsync::BeforeClaims), (4, Fsync::NotNeeded)] {
            assert!(!passes(parked, ticket, fsync, true));
        }
        assert_eq!((parked.begin_sync(), released(parked)), (false, vec![1, 2]));
        assert_eq!((parked.begin_sync(), released(parked)), (true, vec![3, 4]));
        assert!(parked.is_empty());
    }

    #[test]
    fn plain_requests_pass_a_vote() {
        let (mut parked, mut out) = (Parked::new(InjectedBug::None), Effects::default());
        out.sync_if(true);
        out.send_level(NodeId(2), Partition(0), LevelBody::Serial(SerialBody::Pong));
        parked.hold(&mut out);
        assert!(out.sends.is_empty() && parked.begin_sync());
        assert!(passes(&mut parked, 1, Fsync::NotNeeded, false) && passes(&mut parked, 2, Fsync::BeforeClaims, false));
        assert_eq!(parked.end_sync().sends.len(), 1);
    }

    #[test]
    fn nothing_passes_the_vote_of_a_sole_voter() {
        let parked = &mut Parked::new(InjectedBug::None);
        assert!(!passes(parked, 1, Fsync::BeforeAll, false) && parked.begin_sync());
        assert!(!passes(parked, 2, Fsync::NotNeeded, false));
        assert_eq!(released(parked), [1, 2]);
        assert!(passes(parked, 3, Fsync::NotNeeded, false));
    }
}
