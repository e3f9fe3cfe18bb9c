//! The settings that must be equal on all nodes. Each node reports their hashes, and `tidewater doctor` compares them.

use super::ExtraSettings;
use crate::data::id::hash64;
use crate::host::backup::{Cipher, TargetUrl};
use crate::host::options::NodeConfig;

/// Returns the name of each such setting with a hash of its value. The hash has 32 bits, so that it is exact as a metric.
/// The handshake between nodes compares `[layout]`.
pub(crate) fn shared_settings(config: &NodeConfig, extra: &ExtraSettings) -> Vec<(&'static str, u64)> {
    let backup = &extra.host.backup;
    let mut refused: Vec<String> = config.tls.refused.iter().map(ToString::to_string).collect();
    refused.sort_unstable();
    refused.dedup();
    let target = match &backup.target {
        None => String::new(),
        // Machines may mount one directory at different paths. Each backup checks that they share it.
        Some(TargetUrl::Directory(_)) => "directory".to_owned(),
        Some(bucket) => bucket.to_string(),
    };
    let values = [
        ("cluster", config.cluster.clone()),
        ("quic.frame_size_max", config.quic.frame_bytes_max.to_string()),
        ("resp.cluster_port_offset", config.resp.cluster_port_offset.to_string()),
        ("http.protect_status", extra.http.protect_status.to_string()),
        ("tls.refused", refused.join(",")),
        ("limits.key_size_max", config.limits.key_bytes_max.to_string()),
        ("limits.value_size_max", config.limits.value_bytes_max.to_string()),
        ("backup.target", target),
        ("backup.interval", backup.interval_ms.to_string()),
        ("backup.keep", backup.keep.to_string()),
        ("backup.keep_for", backup.keep_for_ms.to_string()),
        ("backup.key_file", backup.cipher.as_ref().map(Cipher::key_id).unwrap_or_default()),
    ];
    values.into_iter().map(|(name, value)| (name, hash64(value.as_bytes()) >> 32)).collect()
}
