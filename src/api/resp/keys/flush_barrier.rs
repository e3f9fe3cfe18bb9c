//! Makes a command of several requests run wholly before or after a flush (`node::flush::barrier`).

use std::time::Duration;

use crate::api::backend::Backend;
use crate::api::resp::keys::paged_read;
use crate::api::resp::plan::Plan;
use crate::api::resp::protocol::outcome::ErrorReply;
use crate::host::runtime;
use crate::node::flush::barrier::{Databases, Guard};

/// The interval between the checks of a waiting command grows with its wait, within these bounds.
const POLL_US_MIN: u64 = 1_000;
const POLL_US_MAX: u64 = 20_000;

/// Returns the databases that a plan must enter. A single request needs none, because its shard holds it.
pub(in crate::api::resp) fn databases_of(plan: &Plan) -> Databases {
    match plan {
        Plan::Many(many) => Databases::of(many.parts.iter().map(|(key, _)| key.namespace)),
        Plan::One(key, op, _) if paged_read::is_whole(op) => Databases::of([key.namespace]),
        Plan::Now(_) | Plan::One(..) | Plan::Walk(_) | Plan::Status(_) => Databases::default(),
    }
}

/// Waits until no flush pauses `databases`. A later flush waits until the result is dropped.
pub(in crate::api::resp) async fn enter<B: Backend>(
    backend: &B,
    databases: Databases,
    timeout_us: u64,
) -> Result<Option<Guard>, ErrorReply> {
    let Some(node) = backend.member().filter(|_| !databases.is_empty()) else { return Ok(None) };
    let mut waited_us: u64 = 0;
    loop {
        if let Some(guard) = node.flush_barrier().enter(databases) {
            return Ok(Some(guard));
        }
        if waited_us >= timeout_us {
            return Err(ErrorReply::overloaded("a flush has paused the database; the command was not executed"));
        }
        let poll_us = (waited_us / 4).clamp(POLL_US_MIN, POLL_US_MAX);
        runtime::sleep(Duration::from_micros(poll_us)).await;
        waited_us += poll_us;
    }
}
