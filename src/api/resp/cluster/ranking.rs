//! Ranks the members for a Sentinel client. The first is the client's master.
//!
//! Sentinel clients take every new answer for a failover, and may then repeat their commands in flight. The order therefore
//! depends on the client's IP address, and not on the node that is asked. It is a rendezvous hash, so a member's failure
//! moves only that member's clients.
//!
//! A node that sends its clients away ranks the members that it cannot reach, as its slot map does.

use std::cmp::Reverse;

use crate::api::resp::client_state::Client;
use crate::api::resp::cluster::failover::other_side;
use crate::api::resp::cluster::node_info::NodeInfo;
use crate::api::resp::cluster::placement::address;
use crate::data::id::{NodeId, hash64, mix64};
use crate::host::handle::Handle;
use crate::ring::layout::Member;

/// One member, as a Sentinel sees it.
pub(in crate::api::resp) struct Instance {
    pub id: NodeId,
    pub host: String,
    pub port: u16,
    pub is_me: bool,
    pub can_serve: bool,
}

/// Returns all members, starting with the best master for `client`. `handle` is `None` if the node is a mock, and
/// `sends_away` is true if the node [sends the client away](super::failover::sends_clients_away).
pub(in crate::api::resp) fn rank(
    node: &dyn NodeInfo,
    handle: Option<&Handle>,
    client: &Client,
    sends_away: bool,
) -> Vec<Instance> {
    let (layout, up) = node.layout();
    let offered = if sends_away { other_side(node) } else { up };
    let is_stopping = handle.is_some_and(|handle| handle.is_draining() || handle.failure().is_some());
    let view = handle.map(|handle| handle.as_member().view());
    let seed = hash64(client.host().map(|host| host.to_string()).unwrap_or_default().as_bytes());
    let describe = |(member, is_offered): (&Member, bool)| {
        let (is_me, (mut host, port)) = (member.id == node.me(), address(member));
        // A node that advertises a wildcard keeps its clients, because they may be unable to reach the peers' network.
        let keeps_client = is_me && host.is_empty();
        // Unlike a cluster client, a Sentinel client does not replace the empty host of a wildcard address.
        if host.is_empty() {
            host = host_of(if is_me { &client.local } else { &member.quic });
        }
        let is_unfit = is_me && is_stopping;
        let can_serve = is_offered && !is_unfit;
        let yields = view.as_ref().is_some_and(|view| view.yields(member.id));
        let order = (!can_serve, yields, !keeps_client, Reverse(mix64(seed ^ member.id.0)));
        (order, Instance { id: member.id, host, port, is_me, can_serve })
    };
    let mut ranked: Vec<_> = layout.members.iter().zip(offered).map(describe).collect();
    ranked.sort_by_key(|(order, _)| *order);
    ranked.into_iter().map(|(_, instance)| instance).collect()
}

/// Returns the host and port of the master among the `ranked` members, or `None` if no member can serve.
pub(in crate::api::resp) fn master_of(ranked: &[Instance]) -> Option<(String, u16)> {
    ranked.first().filter(|master| master.can_serve).map(|master| (master.host.clone(), master.port))
}

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
fn host_of(endpoint: &str) -> String {
    endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host).trim_matches(['[', ']']).to_owned()
}
