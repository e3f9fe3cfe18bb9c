//! A node learns that a peer has fenced it, even if it sends that peer nothing.

use super::*;
use crate::data::id::{Partition, StoreId};
use crate::wire::message::{Body, Fence, PeerMessage};

#[test]
fn a_list_of_fences_stops_only_the_store_that_it_names() {
    for (fenced, stops) in [(StoreId(7), true), (StoreId(6), false)] {
        let mut cluster = Cluster::new();
        let (node, from) = (cluster.nodes[0].0, cluster.nodes[1].0);
        cluster.nodes[0] = cluster.boot(ShardOptions { store: StoreId(7), ..ShardOptions::new(node) });
        let body = Body::Fences { fences: vec![Fence { node, store: fenced }] };
        let message = PeerMessage { partition: Partition(0), body }.into();
        cluster.deliver(0, Event::Peer(Received { from, epoch: 1, arrived_us: 0, message }));
        assert_eq!(cluster.nodes[0].1.fenced_out().is_some(), stops);
    }
}
