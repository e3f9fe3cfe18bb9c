//! The upgrade from commit 20b9660, which has cluster version 5 and store format 6.

use tidewater::devcluster::process::Signal::Terminate;

use crate::cluster::{Cluster, NODES, WAIT_MAX};
use crate::common::until;
use crate::steps::{
    finalize, finalizing_is_refused, old_release_is_shut_out, readmit_n4, roll_back_and_upgrade_all, start_load,
    upgrade_half,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_loaded_cluster_is_upgraded_rolled_back_and_finalized() {
    let mut cluster = Cluster::start_old("TIDEWATER_20B9660", NODES.len()).await;
    let load = start_load(&cluster, false).await;

    upgrade_half(&mut cluster, &load, async |_, _| ()).await;
    finalizing_is_refused(&cluster).await;
    roll_back_and_upgrade_all(&mut cluster, &load, async |_, _| ()).await;
    assert_eq!(NODES.map(|node| cluster.format(node)), [6; 4], "a rollback is still possible");
    let newest = cluster.newest_versions().await;
    finalize(&mut cluster, &load, newest).await;
    load.stop_and_audit(&cluster.nodes).await;

    old_release_is_shut_out(&mut cluster, newest).await;
    let is_outvoted = async || cluster.total(&[4], "layout_outvoted").await == 1;
    until("the old node refuses requests", WAIT_MAX, is_outvoted).await;
    assert!(cluster.status(4).await.peers.iter().all(|peer| !peer.connected && !peer.up));

    cluster.stop(4, Terminate).await;
    readmit_n4(&mut cluster, newest).await;
    for node in NODES {
        cluster.check_frames(node).await;
    }
}
