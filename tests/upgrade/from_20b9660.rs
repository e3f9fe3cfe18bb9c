//! The upgrade from commit 20b9660, which has cluster version 5 and store format 6.

use libc::{SIGKILL, SIGTERM};

use crate::cluster::Release::{New, Old};
use crate::cluster::{Cluster, NAMES, until};
use crate::load::Load;
use crate::steps::{
    finalize, finalizing_is_refused, old_release_gets_no_link, old_release_refuses_the_store, restart_empty,
    restart_with_hints,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_loaded_cluster_is_upgraded_rolled_back_and_finalized() {
    let mut cluster = Cluster::start_old("TIDEWATER_20B9660", NAMES.len()).await;
    cluster.until_settled().await;
    let load = Load::start(&cluster);
    load.until_served().await;

    println!("upgrading n1, which then loses its disk and copies everything from old nodes");
    restart_with_hints(&mut cluster, &load, "n1", SIGTERM, New).await;
    restart_empty(&mut cluster, &load, "n1", New).await;

    println!("upgrading n2; finalizing fails while old nodes run; rolling n2 back");
    restart_with_hints(&mut cluster, &load, "n2", SIGTERM, New).await;
    finalizing_is_refused(&cluster).await;
    restart_with_hints(&mut cluster, &load, "n2", SIGTERM, Old).await;

    println!("upgrading n2 and n3 after kills; n4 loses its disk and copies everything from new nodes");
    restart_with_hints(&mut cluster, &load, "n2", SIGKILL, New).await;
    restart_with_hints(&mut cluster, &load, "n3", SIGKILL, New).await;
    restart_empty(&mut cluster, &load, "n4", Old).await;

    println!("upgrading n4 and finalizing");
    cluster.stop("n4", SIGTERM).await;
    cluster.start("n4", New).await;
    assert_eq!(NAMES.map(|name| cluster.format(name)), [6; 4], "a rollback is still possible");
    let newest = cluster.newest_versions().await;
    finalize(&mut cluster, &load, newest).await;
    load.stop_and_check(&cluster).await;

    println!("checking that the old release is shut out");
    old_release_refuses_the_store(&mut cluster, newest).await;
    old_release_gets_no_link(&mut cluster).await;
    let is_outvoted = async || (cluster.total(&["n4"], "layout_outvoted").await == 1).then_some(());
    until("the old node refuses requests", is_outvoted).await;
    assert!(cluster.status("n4").await.peers.iter().all(|peer| !peer.connected && !peer.up));

    // The emptied node learns the record from its peers.
    cluster.stop("n4", SIGTERM).await;
    cluster.start("n4", New).await;
    cluster.until_in_sync().await;
    cluster.until_at(newest).await;
    for name in NAMES {
        cluster.check_frames(name).await;
    }
}
