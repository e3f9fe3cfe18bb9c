//! The limits of a shard that can change while it runs.

use super::io::ShardOptions;

/// New values for the fields of the same names in [`ShardOptions`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardLimits {
    siblings_max: u64,
    hint_bytes_max: u64,
    requests_max: usize,
    sync_bytes_per_second: u64,
}

impl ShardLimits {
    pub fn of(options: &ShardOptions) -> Self {
        let ShardOptions { siblings_max, hint_bytes_max, requests_max, sync_bytes_per_second, .. } = *options;
        Self { siblings_max, hint_bytes_max, requests_max, sync_bytes_per_second }
    }

    /// Replaces the limits in `options`. A lower limit drops nothing that the shard has accepted, and only refuses more.
    pub fn apply_to(self, options: &mut ShardOptions) {
        let Self { siblings_max, hint_bytes_max, requests_max, sync_bytes_per_second } = self;
        options.siblings_max = siblings_max;
        options.hint_bytes_max = hint_bytes_max;
        options.requests_max = requests_max;
        options.sync_bytes_per_second = sync_bytes_per_second;
    }
}
