//! Tests of a client whose only seed leaves the layout.

use super::*;

/// Returns a cluster whose only member is n1, and a client that knows no other address.
async fn single_member() -> (Cluster, Client) {
    let cluster = Cluster::new();
    set_members(&cluster, 2, &["n1"]);
    let client = cluster.client_with(|options| options.seeds = vec![address("n1")]).await;
    client.set("key", "before").await.expect("n1 serves it");
    (cluster, client)
}

fn set_members(cluster: &Cluster, version: u64, names: &[&str]) {
    let mut layout = Layout { version, ..Cluster::layout() };
    layout.members.retain(|member| names.contains(&member.name.as_str()));
    cluster.world(|world| world.layout = Some(layout));
}

#[tokio::test]
async fn a_call_that_a_departed_node_refuses_succeeds_at_a_new_member() {
    let (cluster, client) = single_member().await;
    set_members(&cluster, 3, &["n2", "n3"]);
    let refusal = RequestError::OutOfService { node: "n1".into(), why: "it has left".into() };
    cluster.set_behavior("n1", Behavior::Refuses(refusal));
    let answer = client.within(Duration::from_secs(30)).increment("count", 1).await.expect("it is retried");
    assert_eq!((answer.value, client.layout().0.version), (1, 3));
    cluster.set_behavior("n1", Behavior::Down);
    assert_eq!(client.get("key").await.expect("no seed is needed").value.as_deref(), Some(&b"before"[..]));
}

#[tokio::test]
async fn an_idle_client_learns_the_new_layout_and_closes_its_link_to_a_departed_node() {
    let cluster = Cluster::new();
    set_members(&cluster, 2, &["n1"]);
    let client = cluster
        .client_with(|options| {
            (options.seeds, options.layout_age_max) = (vec![address("n1")], Duration::from_millis(1))
        })
        .await;
    set_members(&cluster, 3, &["n2", "n3"]);
    let learned = async {
        while client.layout().0.version < 3 || cluster.world(|world| world.open.contains(&1)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), learned).await.expect("it refreshes without a call");
}
