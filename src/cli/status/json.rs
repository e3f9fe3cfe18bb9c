//! The JSON output of `tidewater status`. Scripts depend on its field names, some of which come from the fields of the
//! public status types.

use serde_json::{Value, json};

use crate::admin::ClusterStatus;
use crate::cli::faults::format;
use crate::ring::layout::Member;
use crate::wire::status::{NodeStatus, PeerStatus};

impl ClusterStatus {
    /// Formats the status as JSON. A node's `fenced` field is the cause of its store failure; a peer's
    /// `absence.fenced` means that the peer is excluded after a long absence. `level` means "in sync".
    pub(super) fn json(&self) -> Value {
        let node = |(member, status): &(Member, Result<NodeStatus, String>)| match status {
            Ok(status) => {
                let mut object = json!({
                    "name": member.name, "zone": member.zone, "up": true, "fenced": status.fenced,
                    "quic": member.quic, "resp": member.resp, "http": member.http,
                    "version": status.version, "incarnation": status.incarnation.to_string(),
                    "uptime_ms": status.uptime_ms, "layout": status.layout,
                    "partitions_owned": status.partitions_owned, "partitions": status.partitions,
                    "hints": status.hints, "hint_bytes": status.hint_bytes, "hints_for": status.hints_for,
                    "log_entries": status.log_entries, "peer_lag": status.peer_lag, "behind": status.behind,
                    "unheard": status.unheard, "garbage": status.garbage,
                    "held": status.held.as_ref().map(|held| json!({
                        "partition": held.partition.0, "for_ms": held.for_ms, "by": held.by, "told": held.told,
                    })),
                    "scrub": status.scrub, "sync": status.sync, "requests": status.requests,
                    "store_bytes": status.store_bytes, "counters": status.counters,
                    "faults": status.faults.as_ref().map(format::json),
                });
                let peer = |peer: &PeerStatus| {
                    json!({
                        "name": peer.name, "zone": peer.zone, "up": peer.up, "connected": peer.connected,
                        "absence": peer.absence,
                    })
                };
                object["peers"] = status.peers.iter().map(peer).collect();
                object
            }
            Err(why) => json!({ "name": member.name, "zone": member.zone, "up": false, "why": why }),
        };
        json!({
            "layout": self.layout,
            "well": self.is_healthy(),
            "level": self.is_in_sync(),
            "network_partition": self.partition(),
            "nodes": self.nodes.iter().map(node).collect::<Vec<_>>(),
        })
    }
}
