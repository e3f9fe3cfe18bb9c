//! Changes the rates and limits of a running node.

use std::sync::atomic::Ordering;

use super::Handle;
use crate::host::inbox::Arrival;
use crate::host::options::NodeConfig;
use crate::host::shard_options;
use crate::node::event::News;
use crate::node::limits::ShardLimits;

impl Handle {
    /// Adopts `sync_rate` and the limits on siblings, hints and requests of `config`, and the rate of later backups.
    pub(crate) fn set_limits(&self, config: &NodeConfig, backup_bytes_per_second: u64) {
        let limits = ShardLimits::of(&shard_options(config, 0, self.inner.lanes.len() as u16));
        self.tell_lanes(|| Arrival::News(News::Limits(limits)));
        self.inner.requests_max.store(config.limits.requests_max as usize, Ordering::Relaxed);
        self.control().backups().set_rate(backup_bytes_per_second);
    }

    pub(super) fn requests_max(&self) -> usize {
        self.inner.requests_max.load(Ordering::Relaxed)
    }
}
