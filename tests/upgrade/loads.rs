//! All the checked loads that a release supports. They keep running while the nodes are stopped, so the current build gets
//! the retries of the writes that were in flight.

use crate::cluster::{Cluster, NODES, Release};
use crate::plain_load::PlainLoad;
use crate::serial_load::{PREFIX, SerialLoad};
use crate::stream_load::StreamLoad;
use crate::unit_load::UnitLoad;

pub struct Loads {
    plain: PlainLoad,
    /// The loads that the oldest release cannot serve.
    newer: Option<(SerialLoad, UnitLoad, StreamLoad)>,
}

impl Loads {
    /// Starts the loads on the old release, and waits until they are served.
    pub async fn start(cluster: &Cluster) -> Self {
        let newer = match cluster.release {
            Release::Oldest => None,
            Release::Latest => {
                change_settings(cluster).await;
                Some((SerialLoad::start(cluster), UnitLoad::start(cluster), StreamLoad::start(cluster).await))
            }
        };
        let loads = Self { plain: PlainLoad::start(cluster), newer };
        loads.until_served().await;
        loads
    }

    pub async fn until_served(&self) {
        self.plain.until_served().await;
        if let Some((serial, units, streams)) = &self.newer {
            tokio::join!(serial.until_served(), units.until_served(), streams.until_served());
        }
    }

    /// Stops the loads, waits until the upgraded cluster is in sync, and checks every write.
    pub async fn stop_and_check(self, cluster: &Cluster) {
        let plain = self.plain.stop().await;
        if let Some((serial, units, streams)) = self.newer {
            let streams = streams.stop().await;
            cluster.until_new_is_in_sync().await;
            units.stop_and_check(cluster).await;
            serial.stop_and_check(cluster).await;
            streams.check(cluster).await;
            check_settings(cluster).await;
        }
        cluster.until_new_is_in_sync().await;
        plain.check(cluster).await;
    }
}

/// Sets the policies that the loads expect, and the other settings that the cluster stores.
async fn change_settings(cluster: &Cluster) {
    for line in [
        &format!("policy add --prefix {PREFIX} --serial"),
        "policy add --prefix levels: --read two --write two --durable one",
        "policy add --prefix cache: --read one --write all --fallback one",
        "layout fallbacks circle --yes --wait",
    ] {
        cluster.run_old(line).await;
    }
    let commands = [
        ("TW.CONSISTENCY TIMEOUT 10000", "OK"),
        ("CONFIG SET notify-keyspace-events Et", "OK"),
        ("ACL SETUSER reader on >reader-password ~cache:* +@read -strlen", "OK"),
    ];
    cluster.resp(1).await.expect(&commands).await;
}

async fn check_settings(cluster: &Cluster) {
    for node in NODES {
        assert_eq!(cluster.nodes.metric(node, "cluster_circles").await, 1, "the circles of n{node}");
        let mut resp = cluster.resp(node).await;
        resp.expect(&[("TW.CONSISTENCY TIMEOUT 10000", "OK"), ("SET cache:page text", "OK")]).await;
        let receipt = resp.call("TW.RECEIPT").await;
        assert!(receipt.contains("policy cache:") && receipt.contains("needed 3"), "n{node}: {receipt}");
        resp.expect(&[
            ("CONFIG GET notify-keyspace-events", "notify-keyspace-events tE"),
            ("AUTH reader reader-password", "OK"),
            ("GET cache:page", "text"),
            ("STRLEN cache:page", "NOPERM"),
        ])
        .await;
    }
}
