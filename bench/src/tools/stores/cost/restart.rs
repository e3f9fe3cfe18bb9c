//! Times a killed node's return, from the start of its process until it has the writes that it missed.

use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::time::sleep;

use super::super::client::Client;
use super::super::store::Store;
use super::super::testbed::Testbed;
use super::contender::{Contender, count_replies};
use super::workload::Keys;
use crate::cluster::Outcome;
use crate::load::values::Seen;
use crate::network::HOSTS;
use crate::target::{Response, Verb};

/// The node stays down this long after the last write. Cassandra needs 2 s to give up on a replica, and up to 10 s more
/// to put the hint into a file.
const DOWN_AFTER_WRITES: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct Restart {
    /// The time until the store reported that its replicas agree.
    pub(super) seconds: f64,
    /// The missed writes that the node lacked despite that report.
    pub(super) missing: u64,
}

impl Contender {
    /// Leaves none of the store's servers running. `at_one` is the same store at consistency level one.
    pub(super) async fn restart(&self, testbed: &mut Testbed, writes: u32, at_one: Store) -> Outcome<Restart> {
        let (host, server) = (HOSTS.len() - 1, self.servers.end - 1);
        testbed.supervise(self.deployment.until_healthy()).await?;
        testbed.kill(server);
        testbed.supervise(self.fill(Keys::Missed, writes)).await?;
        sleep(DOWN_AFTER_WRITES).await;

        let began = Instant::now();
        testbed.restart(server)?;
        testbed.supervise(self.deployment.until_healthy()).await?;
        let seconds = began.elapsed().as_secs_f64();

        // Without the other nodes, a read can only return the restarted node's own copy.
        let client = Client::new(at_one, host).await?;
        (self.servers.start..server).for_each(|other| testbed.kill(other));
        let reads = (0..writes).map(|key| Keys::Missed.call(Verb::Get, key));
        let missing = count_replies(&client, reads, |_, reply| reply != Response::Value(Seen::Sequence(1)));
        let missing = testbed.supervise(missing).await?;
        testbed.kill(server);
        Ok(Restart { seconds, missing })
    }
}
