//! Writes large values over links of limited bandwidth, and checks that this load alone causes no takeover.
//!
//! The values share a first owner, so their copies fill its links for longer than a takeover takes. The clients of `order` meanwhile
//! send it small requests.

use std::sync::{Arc, Mutex};

use super::check::{Excuse, Record};
use super::client::{Client, Effect};
use super::timed::sleep_until;
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::sim::world::{Node, World};

pub(super) const VALUES: usize = 6;
/// The smallest value shares a stream with small writes.
const SIZES: [usize; 4] = [512 << 10, 1_280 << 10, 2 << 20, 2 << 20];
/// New nodes confirm no copy during their first second.
const START_US: u64 = 1_200_000;

/// Writes one value through a random node.
pub(super) async fn write(mut client: Client, key: String, record: Arc<Mutex<Record>>) {
    client.consistency = "TIMEOUT 3500".into();
    sleep_until(START_US + client.random.below(50_000)).await;
    client.connect().await;
    let bytes = *client.random.pick(&SIZES);
    // An inline command cannot be this long.
    let command = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${bytes}\r\n{}", key.len(), "v".repeat(bytes));
    let reply = client.ask(&command).await;
    let mut record = lock(&record);
    if reply.effect() == Effect::Applied {
        record.covered.push("sim_large_values");
    } else {
        let message = format!("a SET of {bytes} bytes to {key} got {reply:?}");
        record.wrong_replies.push((Excuse::Never, mono_us(), message));
    }
}

/// Checks a run whose plan has no fault.
pub(super) fn check(world: &World) -> Result<(), String> {
    let statuses = world.nodes.iter().flat_map(Node::statuses);
    match statuses.map(|status| status.stats.get("takeovers_total")).sum::<u64>() {
        0 => Ok(()),
        count => Err(format!("load alone has caused {count} takeovers")),
    }
}
