//! A node whose `[layout]` lists only itself loses its disk after its cluster has grown to three nodes.

use std::fs;

use crate::common::{Cluster, WAIT_MAX, free_ports, told, until, until_page, until_some};

/// Returns a grown cluster in which `ada` holds `lock:a`. n1 is stopped, and has its first settings and no data.
async fn grown_cluster_with_emptied_first_node() -> Cluster {
    let mut cluster = Cluster::start_resizable(1, false).await;
    let (two, three) = (cluster.start_joiner().await, cluster.start_joiner().await);
    let plan = cluster.plan(&format!("add {two} {three} --replicas 3")).await;
    cluster.operate(&format!("layout apply {plan} --yes --wait")).await.expect(0);
    cluster.operate("policy add --prefix lock: --serial").await.expect(0);
    let mut n2 = cluster.resp(2).await;
    assert_eq!(n2.line("ACL SETUSER ada on >secret ~* +@all").await, "+OK");
    assert_eq!(n2.line("SET lock:a ada NX").await, "+OK");
    cluster.destroy(1).await;
    cluster
}

/// Repeats a command on a node until the reply is not an error, and returns that reply.
async fn answer(cluster: &Cluster, number: u16, line: &str) -> String {
    let ask = async || Some(cluster.resp(number).await.line(line).await).filter(|reply| !reply.starts_with('-'));
    until_some(line, WAIT_MAX, ask).await
}

async fn until_superseded(cluster: &Cluster) {
    until_page(&cluster.node(1).http, "/health", 503, r#""restart_helps":false"#, WAIT_MAX).await;
    let (_, health) = cluster.page(1, "/health").await;
    told(&health, &["a cluster of its own", "tidewater export", "`join`"]);
    for line in ["GET lock:a", "SET lock:b bob NX"] {
        let reply = cluster.resp(1).await.line(line).await;
        assert!(reply == "(end)" || reply.starts_with("-STOREFAILED"), "{line}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_first_node_waits_for_its_former_members() {
    let mut cluster = grown_cluster_with_emptied_first_node().await;
    cluster.restart(1).await;
    assert_eq!(answer(&cluster, 1, "SET lock:a bob NX").await, "(nil)");
    assert_eq!(answer(&cluster, 1, "AUTH ada secret").await, "+OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_founded_in_the_absence_of_the_others_is_never_merged_and_keeps_its_data() {
    let mut cluster = grown_cluster_with_emptied_first_node().await;
    for number in [2, 3] {
        cluster.stop(number).await;
    }
    cluster.restart(1).await;
    let mut n1 = cluster.resp(1).await;
    for line in ["SET lock:a bob NX", "SET own 1", "ACL SETUSER bob on >secret ~* +@all"] {
        assert_eq!(n1.line(line).await, "+OK", "{line}");
    }
    for number in [2, 3] {
        cluster.restart(number).await;
    }
    until_superseded(&cluster).await;
    cluster.stop(1).await;
    cluster.restart(1).await;
    until_superseded(&cluster).await;

    // The operator follows the error's advice.
    cluster.stop(1).await;
    let (address, elsewhere) = (cluster.node(1).quic.clone(), format!("127.0.0.1:{}", free_ports(1)));
    let settings = fs::read_to_string(&cluster.node(1).config).unwrap();
    for setting in ["[quic]\nlisten", "quic"] {
        cluster.edit_settings(1, &format!("{setting} = \"{address}\""), &format!("{setting} = \"{elsewhere}\""));
    }
    cluster.restart(1).await;
    told(&cluster.operate(&format!("export --connect {elsewhere}")).await.expect(0).out, &["bob", "own"]);
    cluster.stop(1).await;
    fs::write(&cluster.node(1).config, settings).unwrap();
    fs::remove_dir_all(&cluster.node(1).store).unwrap();
    cluster.restart(1).await;
    for number in 1..=3 {
        assert_eq!(answer(&cluster, number, "GET lock:a").await, "ada");
        assert_eq!(answer(&cluster, number, "GET own").await, "(nil)");
        told(&cluster.resp(number).await.line("AUTH bob secret").await, &["WRONGPASS"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_an_earlier_cluster_with_the_same_layout_gets_no_link() {
    let mut cluster = Cluster::start_resizable(2, false).await;
    let has_id = async |cluster: &Cluster| cluster.metric(2, "cluster_epoch").await > 0;
    until("the cluster has an ID", WAIT_MAX, async || has_id(&cluster).await).await;
    assert_eq!(answer(&cluster, 2, "SET earlier 1").await, "+OK");
    let (store, kept) = (cluster.node(2).store.clone(), cluster.path().join("kept"));
    cluster.local.stop_all(WAIT_MAX).await;
    fs::rename(&store, &kept).unwrap();
    fs::remove_dir_all(&cluster.node(1).store).unwrap();
    cluster.start_all().await;
    until("the new cluster has an ID", WAIT_MAX, async || has_id(&cluster).await).await;
    cluster.stop(2).await;
    fs::remove_dir_all(&store).unwrap();
    fs::rename(&kept, &store).unwrap();
    cluster.restart(2).await;
    let is_refused = |number| cluster.log(number).contains("different clusters with the same first layout");
    until("both nodes report the refusal", WAIT_MAX, async || is_refused(1) && is_refused(2)).await;
    assert_eq!(answer(&cluster, 1, "TW.WITH READ one -- GET earlier").await, "(nil)");
    assert_eq!(answer(&cluster, 2, "TW.WITH READ one -- GET earlier").await, "1");
}
