//! `POST /v1/faults`: injects or heals a fault at a node that was started with `allow_faults`.

use std::time::Duration;

use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::call::Call;
use super::problem::Problem;
use crate::data::id::NodeId;
use crate::wire::fault::{FaultOrder, NetworkFault};

/// A fault. Network faults affect only the traffic between nodes, and last until they are healed.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(tag = "fault", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Fault {
    /// Drops all packets between this node and the peers.
    Cut { peers: Vec<String> },
    /// Delays the packets that this node sends to the peers.
    Delay {
        peers: Vec<String>,
        #[serde(deserialize_with = "super::body::whole")]
        ms: u32,
    },
    /// Limits the rate at which this node sends to each of the peers, to between 100 kbit/s and 100 Gbit/s. 0 removes the limit.
    Bandwidth {
        peers: Vec<String>,
        #[serde(deserialize_with = "super::body::whole")]
        kbit_per_s: u32,
    },
    /// Delays each read that misses the store's cache, and each commit and sync, by up to a second. Two zeros remove the fault.
    SlowDisk {
        #[serde(deserialize_with = "super::body::whole")]
        read_ms: u32,
        #[serde(deserialize_with = "super::body::whole")]
        write_ms: u32,
    },
    /// Suspends the node's process just after the response.
    Pause {
        #[serde(deserialize_with = "super::body::whole")]
        ms: u32,
    },
    /// Ends this node's network faults for the peers, or all of its faults if no peers are given.
    Heal { peers: Option<Vec<String>> },
}

/// The fault was injected or healed. `/status` lists the active faults.
#[derive(Serialize, ToSchema)]
pub(super) struct FaultResult {
    node: String,
    /// True if the node now has no injected fault.
    healed: bool,
}

pub(super) async fn respond(call: &Call) -> Result<Response, Problem> {
    let node = &call.api.node;
    if !call.api.config.allow_faults {
        return Err(Problem::forbidden("DISABLED", "this node does not allow faults: start it with --allow-faults"));
    }
    let fault: Fault = call.json()?;
    let description = format!("{fault:?}");
    let order = match fault {
        Fault::Cut { peers } => FaultOrder::cut(ids(call, &peers)?, None),
        Fault::Delay { peers, ms } => {
            FaultOrder::network(ids(call, &peers)?, [NetworkFault::Delay { us: ms.saturating_mul(1_000) }], None)
        }
        Fault::Bandwidth { peers, kbit_per_s } => {
            FaultOrder::bandwidth(ids(call, &peers)?, u64::from(kbit_per_s) * 1_000, None)
        }
        Fault::SlowDisk { read_ms, write_ms } => {
            FaultOrder::slow_disk(Duration::from_millis(read_ms.into()), Duration::from_millis(write_ms.into()), None)
        }
        Fault::Pause { ms } => FaultOrder::Pause { for_ms: ms.into() },
        Fault::Heal { peers: Some(peers) } => FaultOrder::HealPeers { peers: ids(call, &peers)? },
        Fault::Heal { peers: None } => FaultOrder::Heal,
    };
    call.check_not_abandoned().await?;
    let caller = call.caller()?;
    caller.audit("fault", &description);
    let client = format!("{} over HTTP from {}", caller.name(), call.connection.peer);
    let status = node.inject(order, &client).await?;
    Ok(call.respond_json(&FaultResult { node: node.name().into(), healed: status.is_healed() }))
}

fn ids(call: &Call, names: &[String]) -> Result<Vec<NodeId>, Problem> {
    let (view, me) = (call.api.node.view(), call.api.node.me());
    let id = |name: &String| match view.peers_of(me).find(|peer| peer.name == *name) {
        Some(peer) => Ok(peer.id),
        None => Err(Problem::unprocessable(format!("peers: '{name}' is not another member of the cluster"))),
    };
    names.iter().map(id).collect()
}
