//! A consumer group through a network partition.

use std::time::Duration;

use crate::cluster::levels;
use crate::common::{Resp, run_test};

async fn deliver(resp: &mut Resp) -> String {
    resp.flat("XREADGROUP GROUP g ada STREAMS tasks >").await.join(" ")
}

#[test]
fn a_group_delivers_the_other_sides_entries_and_repeats_none() {
    run_test(Duration::from_secs(120), async {
        let (cluster, client) = levels::start().await;
        let (mut one, mut two) = (cluster.resp(1).await, cluster.resp(2).await);
        assert_eq!(two.line("TW.WITH WRITE all -- XGROUP CREATE tasks g $ MKSTREAM").await, "+OK");
        cluster.run("faults cut n1 n2,n3 --for 120s").await.expect(0);
        cluster.until_connected(&[1]).await;
        cluster.until_connected(&[2, 3]).await;
        assert_eq!(one.line("TW.WITH READ one WRITE one -- XADD tasks 1-0 f late").await, "1-0");
        assert_eq!(two.line("XADD tasks 2-0 f early").await, "2-0");
        assert_eq!(deliver(&mut two).await, "tasks 2-0 f early");
        cluster.run("faults heal n1").await.expect(0);
        cluster.until_connected(&[1, 2, 3]).await;
        cluster.until_in_sync(&client).await;
        assert_eq!(deliver(&mut two).await, "tasks 1-0 f late");
        assert_eq!(one.line("XACK tasks g 1-0 2-0").await, ":2");
    });
}
