//! Lends the shard's state to `node::serial`.

use super::Shard;
use crate::data::clock::Now;
use crate::node::effects::Effects;
use crate::node::replica::Overlay;
use crate::node::serial::{Serial, SerialContext};
use crate::storage::StoreError;

impl Shard {
    /// Calls `run`, and then starts the pulls that it has queued.
    pub(super) fn with_serial(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
        run: impl FnOnce(&mut Serial, &mut SerialContext) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut cx = SerialContext {
            now,
            view: &self.view,
            options: &self.options,
            replica: &mut self.replica,
            exchange: &mut self.background.repair.anti_entropy,
            fences: &self.fences,
            health: &mut self.coordinator.peers,
            overlay,
            out,
            stats: &mut self.stats,
            has_queued_pulls: false,
        };
        run(&mut self.serial, &mut cx)?;
        if !cx.has_queued_pulls {
            return Ok(());
        }
        let (background, cx) = &mut self.split_background(now, overlay, out);
        background.repair.pull_next(cx)
    }
}
