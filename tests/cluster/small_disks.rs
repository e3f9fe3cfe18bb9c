//! A node's reserve for compaction leaves most of its disk to the data, also after the node has copied that data.

use std::fs;
use std::time::Duration;

use crate::cluster::backup::noise;
use crate::cluster::bad_input::SmallDisk;
use crate::common::{Cluster, WAIT_MAX, run_test, until};

const DISK_MIB: u64 = 600;
/// A plan asks for a quarter more than the data. The disk has this much more space until the plan is accepted.
const MARGIN_MIB: u64 = 200;
/// Values of this size stay in the tables. Blob files need no reserve.
const VALUE_BYTES: usize = 3_500;
const KEYS: u64 = (DISK_MIB << 20) * 70 / 100 / VALUE_BYTES as u64;
const WRITERS: u64 = 64;

#[test]
fn an_added_node_fills_70_percent_of_its_disk_and_does_so_again_after_a_wipe() {
    let Some(disk) = SmallDisk::mount_mib(DISK_MIB) else { return };
    run_test(Duration::from_secs(400), async {
        let mut cluster = Cluster::start_resizable(1, true).await;
        let client = cluster.client_in_sync(WAIT_MAX).await;
        let write = async |first: u64| {
            for key in (first..KEYS).step_by(WRITERS as usize) {
                let set = async || client.set(key.to_string(), noise(key, VALUE_BYTES)).await.is_ok();
                until("n1 takes the write", WAIT_MAX, set).await;
            }
        };
        futures_util::future::join_all((0..WRITERS).map(write)).await;

        let (joiner, store) = (cluster.make_joiner(), disk.folder.path().join("store"));
        std::os::unix::fs::symlink(&store, &cluster.node(joiner).store).unwrap();
        cluster.edit_settings(joiner, "threads = ", "lanes = 1\nthreads = 32\n# ");
        for is_member in [false, true] {
            fs::create_dir(&store).unwrap();
            cluster.restart(joiner).await;
            if !is_member {
                disk.resize_mib(DISK_MIB + MARGIN_MIB);
                let has_margin = async || cluster.metric(joiner, "disk_free_bytes").await > DISK_MIB << 20;
                until("the node sees the margin", WAIT_MAX, has_margin).await;
                let plan = cluster.plan(&format!("add {} --replicas 2", cluster.node(joiner).quic)).await;
                cluster.operate(&format!("layout apply {plan}")).await.expect(0);
                disk.resize_mib(DISK_MIB);
                cluster.operate("layout show --wait --wait-timeout 120s").await.expect(0);
            }
            cluster.operate("status --wait in-sync --timeout 120s").await.expect(0);
            let is_filled = async || cluster.metric(joiner, "disk_free_bytes").await < (DISK_MIB << 20) * 30 / 100;
            until("the disk is 70 % full", WAIT_MAX, is_filled).await;
            let mut resp = cluster.resp(joiner).await;
            let takes_writes = async || resp.line("TW.WITH WRITE all -- SET one more").await == "+OK";
            until("both nodes take a write", WAIT_MAX, takes_writes).await;
            cluster.kill(joiner).await;
            fs::remove_dir_all(&store).unwrap();
        }
    });
}
