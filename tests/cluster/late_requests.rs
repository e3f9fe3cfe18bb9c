//! A native client's request that reaches a node after its deadline is not executed.

use std::time::Duration;

use tidewater::data::op::Outcome;

use crate::common::{Cluster, WAIT_MAX, until, within};

#[tokio::test]
async fn a_write_that_waited_in_the_socket_past_its_deadline_is_not_applied() {
    let cluster = Cluster::start(3).await;
    within(WAIT_MAX * 2, async {
        let client = cluster.client_in_sync(WAIT_MAX).await;
        client.set("key", "acknowledged").await.expect("all nodes are up");
        // Open a link to every node, so that the write is sent whichever node it goes to.
        for member in client.layout().0.members {
            client.status(member.id).await.expect("all nodes are up");
        }

        (1..=3).for_each(|node| cluster.pause(node));
        tokio::time::sleep(Duration::from_millis(100)).await;
        let error = client.within(Duration::from_millis(300)).set("key", "late").await.expect_err("no node runs");
        assert_eq!(error.outcome(), Outcome::Unknown, "the write was sent: {error}");
        tokio::time::sleep(Duration::from_millis(300)).await;
        (1..=3).for_each(|node| cluster.resume(node));

        let is_refused = async || cluster.total("expired_requests_total").await > 0;
        until("a node has refused the late write", WAIT_MAX, is_refused).await;
        assert_eq!(client.get("key").await.expect("all nodes are up").value.as_deref(), Some(&b"acknowledged"[..]));
        client.set("key", "later").await.expect("requests that arrive in time still run");
    })
    .await;
}
