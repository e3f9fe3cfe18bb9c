//! Takes a stopping node out of service, in an order that fails no request.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::host::gossip::{GossipInput, GossipSender};
use crate::host::handle::Handle;
use crate::host::peers::Peers;

const POLL: Duration = Duration::from_millis(10);
/// The limits of the three steps. The first covers the default timeout of a command in flight.
const YIELD_WAIT: Duration = Duration::from_secs(2);
const LEAVE_WAIT: Duration = Duration::from_millis(500);
const DRAIN_WAIT: Duration = Duration::from_secs(1);

/// Yields, announces the departure, and finishes the requests in flight.
pub(super) async fn depart(handle: &Handle, gossip: &GossipSender, peers: &Peers) {
    handle.start_draining();
    let yielded = async {
        // A node whose store has failed has left already.
        while !gossip.is_closed() {
            // The lanes get a view just after it is published.
            let yields = handle.view().yields(handle.me());
            sleep(POLL).await;
            if yields && !handle.has_waiting_successors().await {
                break;
            }
        }
    };
    let _ = timeout(YIELD_WAIT, yielded).await;
    let (done, left) = oneshot::channel();
    if gossip.send(GossipInput::Leave(done)).await.is_ok() {
        drop(timeout(LEAVE_WAIT, left).await);
    }
    handle.stop_accepting();
    let round_trip = POLL + Duration::from_micros(peers.longest_round_trip_us());
    let drained = async {
        // Peers forward requests until the announcement reaches them.
        sleep(round_trip).await;
        while handle.has_requests().await {
            sleep(POLL).await;
        }
        // Closing a link discards the replies that it has not delivered.
        sleep(round_trip).await;
    };
    let _ = timeout(DRAIN_WAIT, drained).await;
}
