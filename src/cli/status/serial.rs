//! Describes why serial commands cannot run, for `tidewater status` and `tidewater doctor`.

use crate::cli::render::{count, counted};
use crate::wire::counters::{SERIAL_STOPPED, SERIAL_VOTES_WAITING};
use crate::wire::status::NodeStatus;

/// An obstacle to serial commands that one node reports.
pub(in crate::cli) struct SerialObstacle {
    /// True if some serial commands fail. Otherwise the other owners still form a majority, as far as the node knows.
    pub stops_commands: bool,
    /// The text that follows the node's name and a space.
    pub problem: String,
    /// The nodes that serial commands wait for.
    pub down: String,
}

impl SerialObstacle {
    pub fn of(status: &NodeStatus) -> Option<Self> {
        let read = |name| status.counters.get(name).copied().unwrap_or(0);
        let (stopped, waiting) = (read(SERIAL_STOPPED), read(SERIAL_VOTES_WAITING));
        let down: Vec<&str> = status.peers.iter().filter(|peer| !peer.up).map(|peer| &peer.name[..]).collect();
        let down = if down.is_empty() { "the owners that are down".to_owned() } else { down.join(", ") };
        let waits = format!("may have lost its votes, and votes again only after an answer from {down}");
        let problem = match (stopped, waiting) {
            (0, 0) => return None,
            (0, _) => format!("takes no part in the serial commands of {}: it {waits}", counted(waiting, "partition")),
            _ => format!(
                "cannot run serial commands in {} of {} partitions: it {}",
                count(stopped),
                count(status.partitions.into()),
                if waiting > 0 { &waits } else { "reaches no majority of their owners" }
            ),
        };
        Some(Self { stops_commands: stopped > 0, problem, down })
    }
}
