//! Keeps a partition out of quorums and repairs while it replays its own writes after a snapshot (`replica::sync::own_writes`).

use super::{Background, Shard};
use crate::data::clock::Now;
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::repair::ReplayPace;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::levels::LevelBody;
use crate::wire::message::Body;
use crate::wire::shard_message::Message;

impl Shard {
    /// Changes the pace of replays, so that requests and faults overlap with a replay even in a short test.
    pub(crate) fn pace_replays(&mut self, pace: ReplayPace) {
        self.background.repair.snapshots.replay_pace = pace;
    }

    /// Returns true if the shard must not handle a peer's message during a replay. Such a message reads or repairs the
    /// replica, or advances a GC round or a vote.
    #[inline]
    pub(super) fn is_barred_by_replay(&self, message: &Message) -> bool {
        self.replica.is_replaying(message.partition())
            && self.options.planted != InjectedBug::ReplayingOwnersAnswer
            && match message {
                // The replica stores a write, so that it need not fetch it later. `Shard::replicate` does not acknowledge it.
                Message::Data { message, .. } => !matches!(
                    message.body,
                    Body::Replicate { .. }
                        | Body::ReplicateAck { .. }
                        | Body::ReadReply { .. }
                        | Body::Tallied { .. }
                        | Body::Probe { .. }
                        | Body::ProbeReply { .. }
                        | Body::Forward { .. }
                        | Body::ForwardReply { .. }
                        | Body::ScanReply { .. }
                        | Body::Fences { .. }
                        | Body::Fenced { .. }
                ),
                Message::Level(level) => {
                    matches!(level.body, LevelBody::Serial(_)) && !message.is_forward() && message.response().is_none()
                        || message.data_bodies().iter().any(|body| matches!(body, Body::Repair { .. }))
                }
                Message::Handover(_) => true,
            }
    }

    /// Returns the monotonic time at which a replay continues, or `u64::MAX` if none is running.
    pub(crate) fn replay_due_us(&self) -> u64 {
        if self.replica.has_replays() { self.background.repair.snapshots.replay_at_us } else { u64::MAX }
    }

    pub(super) fn continue_replay(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if now.mono_us < self.replay_due_us() {
            return Ok(());
        }
        let (Background { repair, .. }, cx) = &mut self.split_background(now, overlay, out);
        repair.replay_own_writes(cx, 1)
    }
}
