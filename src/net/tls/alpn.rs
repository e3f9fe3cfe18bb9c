//! Negotiates the protocol version, and the kind of link, through ALPN.
//!
//! The accepting side selects the first of its own strings that the dialling side has offered too.
//!
//! | String | Offered by | If it is selected |
//! |---|---|---|
//! | `tidewater/10 node ORIGIN cluster ID` | nodes that know their cluster's ID | a peer link of version 10 |
//! | `tidewater/10 node ORIGIN cluster` | nodes that know their cluster's ID | the link is refused: the IDs differ |
//! | `tidewater/10 node ORIGIN` | nodes | a peer link of version 10; at least one node has no ID yet |
//! | the same three with `tidewater/9` | nodes, up to cluster version 9 | the same, for version 9 |
//! | the same three with `tidewater/8` | nodes, up to cluster version 8 | the same, for version 8 |
//! | `tidewater/7 node ORIGIN` | nodes, up to cluster version 7 | a peer link of version 7 |
//! | `tidewater/6 node ORIGIN` | nodes, up to cluster version 6 | a peer link of version 6 |
//! | `tidewater/5 layout HASH` | nodes, at cluster version 5 | a peer link of version 5 |
//! | `tidewater/5 layout` | nodes | the link is refused: the nodes have no layout or version in common |
//! | `tidewater/10` | nodes and clients | a client link of version 10 |
//! | `tidewater/9` | nodes and clients | a client link of version 9 |
//! | `tidewater/8` | nodes and clients | a client link of version 8 |
//! | `tidewater/7` | nodes and clients | a client link of version 7 |
//! | `tidewater/6` | nodes and clients | a client link of version 6 |
//! | `tidewater/5` | nodes and clients | a client link of version 5 |
//!
//! `ORIGIN` and `HASH` are both the placement hash of the cluster's first layout. A node of version 5 treats every node
//! certificate as a peer's, whichever string was selected. Nodes therefore still offer `tidewater/5 layout` after an
//! upgrade is finalized: without it, a version 5 node would select `tidewater/5` and use that link as a peer link.

use std::sync::atomic::Ordering;

use super::{DOMAIN, Identity, PROTOCOL, PeerIdentity, Role, TlsError};
use crate::ring::capability::Capability;

/// The kind and protocol version of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    PeerV5,
    PeerV6,
    PeerV7,
    PeerV8,
    PeerV9,
    PeerV10,
    /// A connection between nodes of two clusters with the same first layout. The accepting node must refuse it.
    OtherCluster,
    ClientV5,
    /// A client link of version 6. A node that fetches the cluster record before it joins also uses a client link.
    ClientV6,
    /// A client link that can also carry terms, proofs and policies.
    ClientV7,
    /// A client link that can also carry a request's own options, and policies with levels.
    ClientV8,
    /// A client link that can also report an earlier attempt with an unknown outcome.
    ClientV9,
    /// A client link on which the cluster record also lists absent members.
    ClientV10,
}

/// The protocols of client links, most preferred first.
const CLIENT_PROTOCOLS: [Protocol; 6] = [
    Protocol::ClientV10,
    Protocol::ClientV9,
    Protocol::ClientV8,
    Protocol::ClientV7,
    Protocol::ClientV6,
    Protocol::ClientV5,
];

/// The protocols of links between members, most preferred first.
const PEER_PROTOCOLS: [Protocol; 6] =
    [Protocol::PeerV10, Protocol::PeerV9, Protocol::PeerV8, Protocol::PeerV7, Protocol::PeerV6, Protocol::PeerV5];

impl Protocol {
    pub(crate) fn is_peer(self) -> bool {
        PEER_PROTOCOLS.contains(&self)
    }

    pub(crate) fn version(self) -> u16 {
        match self {
            Self::PeerV5 | Self::ClientV5 => 5,
            Self::PeerV6 | Self::ClientV6 => 6,
            Self::PeerV7 | Self::ClientV7 => 7,
            Self::PeerV8 | Self::ClientV8 => 8,
            Self::PeerV9 | Self::ClientV9 => 9,
            Self::PeerV10 | Self::ClientV10 | Self::OtherCluster => 10,
        }
    }

    /// Returns true if both ends of the link support `capability`.
    pub(crate) fn has(self, capability: Capability) -> bool {
        capability.is_in(self.version())
    }
}

impl Identity {
    /// Stops offering and accepting peer links below this version, in this identity and all its clones. Open links stay
    /// open.
    pub(crate) fn refuse_peers_below(&self, version: u16) {
        self.peer_version_min.fetch_max(version, Ordering::SeqCst);
    }

    /// Sets the cluster's ID in this identity and all its clones, so that later handshakes detect the nodes of other
    /// clusters. Returns false, and changes nothing, if the ID is already set.
    pub(crate) fn set_cluster_id(&self, id: u64) -> bool {
        self.cluster_id.set(id).is_ok()
    }

    pub(crate) fn refuses(&self, protocol: Protocol) -> bool {
        protocol.version() < self.peer_version_min.load(Ordering::SeqCst)
    }

    /// Returns the ALPN strings to offer or accept, most preferred first. `listens` is false for a dial-only endpoint.
    pub(super) fn protocols(&self, listens: bool) -> Vec<Vec<u8>> {
        let strings = match self.layout {
            Some(origin) => {
                let peers = PEER_PROTOCOLS.into_iter().filter(|protocol| !self.refuses(*protocol));
                let peers = peers.flat_map(|protocol| self.peer_strings(protocol, origin)).map(|(string, _)| string);
                peers.chain([mismatch()]).chain(CLIENT_PROTOCOLS.map(client_string)).collect()
            }
            // A listener without a layout has no cluster record, on which all of version 6 depends.
            None if listens => vec![client_string(Protocol::ClientV5)],
            None => CLIENT_PROTOCOLS.map(client_string).to_vec(),
        };
        strings.into_iter().map(String::into_bytes).collect()
    }

    /// Returns the protocol that the ALPN string `selected` means for a link with `peer`, or an error to refuse it.
    pub(in crate::net) fn negotiated(&self, peer: &PeerIdentity, selected: &[u8]) -> Result<Protocol, TlsError> {
        let are_nodes = peer.role() == Role::Node && self.bearer().role() == Role::Node;
        let is = |string: String| selected == string.as_bytes();
        // Between two nodes, the client string of version 5 means a peer link.
        let mut clients = CLIENT_PROTOCOLS.into_iter().filter(|protocol| *protocol != Protocol::ClientV5);
        if let Some(protocol) = clients.find(|protocol| is(client_string(*protocol))) {
            Ok(protocol)
        } else if is(mismatch()) {
            Err(self.other_layout(peer))
        } else if !are_nodes {
            Ok(Protocol::ClientV5)
        } else {
            let meaning = |protocol| {
                self.peer_strings(protocol, self.layout?).into_iter().find(|(string, _)| selected == string.as_bytes())
            };
            // A node of version 5 without a layout offers only the client string.
            let protocol = PEER_PROTOCOLS.into_iter().find_map(meaning).map_or(Protocol::PeerV5, |(_, meant)| meant);
            if self.refuses(protocol) { Err(self.other_layout(peer)) } else { Ok(protocol) }
        }
    }

    /// Returns this node's strings for one peer protocol, most preferred first, each with what its selection means.
    fn peer_strings(&self, protocol: Protocol, origin: u64) -> Vec<(String, Protocol)> {
        let plain = peer_string(protocol, origin);
        match self.cluster_id.get().filter(|_| protocol.has(Capability::ClusterIds)) {
            Some(id) => vec![
                (format!("{plain} cluster {id:016x}"), protocol),
                (format!("{plain} cluster"), Protocol::OtherCluster),
                (plain, protocol),
            ],
            None => vec![(plain, protocol)],
        }
    }

    fn other_layout(&self, peer: &PeerIdentity) -> TlsError {
        TlsError::OtherLayout { one: self.bearer().clone(), other: peer.clone() }
    }
}

fn peer_string(protocol: Protocol, origin: u64) -> String {
    match protocol {
        Protocol::PeerV5 => format!("{} {origin:016x}", mismatch()),
        _ => format!("{DOMAIN}/{} node {origin:016x}", protocol.version()),
    }
}

fn mismatch() -> String {
    format!("{DOMAIN}/{PROTOCOL} layout")
}

fn client_string(protocol: Protocol) -> String {
    format!("{DOMAIN}/{}", protocol.version())
}
