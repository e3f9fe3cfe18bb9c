//! Lends the shard's state to `node::flush`, and runs its requests.

use super::Shard;
use crate::data::clock::Now;
use crate::data::id::Namespace;
use crate::node::context::ShardContext;
use crate::node::effects::Effects;
use crate::node::event::Event;
use crate::node::flush::barrier::Barrier;
use crate::node::flush::{Flushes, Ready};
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::levels::{LevelBody, LevelMessage};
use crate::wire::shard_message::Message;

impl Shard {
    /// Calls `run`, and then starts the requests that have become ready.
    #[cold]
    pub(super) fn with_flushes(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
        run: impl FnOnce(&mut Flushes, &mut ShardContext),
    ) -> Result<(), StoreError> {
        let (background, cx) = &mut self.split_background(now, overlay, out);
        run(&mut background.flushes, cx);
        let Ready { calls, scans } = background.flushes.take_ready();
        self.handle_scan_round(now, scans, overlay, out)?;
        calls.into_iter().try_for_each(|call| self.handle_request(now, call, overlay, out))
    }

    #[cold]
    pub(super) fn step_flushes(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let running = self.coordinator.client_requests().chain(self.serial.client_requests());
        let in_flight = self.background.flushes.in_flight(&self.view, running);
        self.with_flushes(now, overlay, out, |flushes, cx| flushes.step(cx, &in_flight))
    }

    fn can_store_flushes(&self) -> bool {
        self.view.is_founded() && self.view.is_active(self.options.me)
    }

    /// Keeps the flush record in a message that this node rejects because it has yet to learn of its membership.
    pub(in crate::node) fn keep_early_flush(&mut self, event: &Event) {
        if let Event::Peer(received) = event
            && let Message::Level(message) = &received.message
            && let LevelBody::Flush { id, news } = &message.body
            && !self.can_store_flushes()
        {
            self.background.flushes.keep_early(received.from, (message.partition, *id), news.clone());
        }
    }

    /// Handles the flush records that have preceded the cluster record. The node has served no client yet.
    pub(super) fn adopt_early_flushes(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        if self.can_store_flushes() {
            for ((partition, id), (from, news)) in std::mem::take(&mut self.background.flushes.early) {
                let message = LevelMessage { partition, body: LevelBody::Flush { id, news } };
                self.handle_level_message(now, (from, self.view.epoch()), message, overlay, out)?;
            }
        }
        Ok(())
    }

    pub(crate) fn flush_barrier(&self) -> &Barrier {
        &self.background.flushes.barrier
    }

    /// Makes the shard use its node's barrier. The host must call this before the first batch.
    pub(crate) fn share_flush_barrier(&mut self, barrier: Barrier) {
        self.background.flushes.barrier = barrier;
    }

    /// Returns the database of each unfinished flush of a partition. `None` stands for all databases.
    pub(crate) fn flushing(&self) -> impl Iterator<Item = Option<Namespace>> {
        self.background.flushes.namespaces()
    }
}
