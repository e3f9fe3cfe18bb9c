//! Negotiates the protocol version, and the kind of link, through ALPN.
//!
//! The accepting side selects the first of its own strings that the dialling side has offered too. Each side lists the strings of
//! every version `V` that it speaks, newest first.
//!
//! | String | Offered by | If it is selected |
//! |---|---|---|
//! | `tidewater/V node ORIGIN cluster ID` | nodes that know their cluster's ID | a peer link |
//! | `tidewater/V node ORIGIN cluster` | nodes that know their cluster's ID | the link is refused: the IDs differ |
//! | `tidewater/V node ORIGIN` | nodes | a peer link; at least one node has no ID yet |
//! | `tidewater/node` | nodes | the link is refused: the nodes have no layout or version in common |
//! | `tidewater/V` | nodes and clients | a client link |
//!
//! `ORIGIN` is the placement hash of the cluster's first layout. If the two sides have no string in common, the handshake fails.

use std::sync::atomic::Ordering;

use super::{DOMAIN, Identity, PeerIdentity, Role, TlsError};

const MISMATCH: &str = "tidewater/node";

/// The kind and protocol version of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    Peer(u16),
    /// A node that fetches the cluster record before it joins also uses a client link.
    Client(u16),
    /// A connection between nodes of two clusters with the same first layout. The accepting node must refuse it.
    OtherCluster(u16),
}

impl Protocol {
    pub(crate) fn is_peer(self) -> bool {
        matches!(self, Self::Peer(_))
    }

    pub(crate) fn version(self) -> u16 {
        let (Self::Peer(version) | Self::Client(version) | Self::OtherCluster(version)) = self;
        version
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

    /// Returns true once the node has an agreed record, which gives the cluster its ID.
    pub(crate) fn has_cluster_id(&self) -> bool {
        self.cluster_id.get().is_some()
    }

    pub(crate) fn refuses(&self, protocol: Protocol) -> bool {
        protocol.version() < self.peer_version_min.load(Ordering::SeqCst)
    }

    /// Returns the ALPN strings to offer or accept, most preferred first. `listens` is false for a dial-only endpoint.
    pub(super) fn protocols(&self, listens: bool) -> Vec<Vec<u8>> {
        let mut strings = Vec::new();
        if listens || self.layout.is_some() {
            let allowed = self.peer_strings().into_iter().filter(|(_, protocol)| !self.refuses(*protocol));
            strings.extend(allowed.map(|(string, _)| string).chain([MISMATCH.to_owned()]));
        }
        strings.extend(self.client_strings().map(|(string, _)| string));
        strings.into_iter().map(String::into_bytes).collect()
    }

    /// Returns the protocol that the ALPN string `selected` means for a link with `peer`, or an error to refuse it.
    pub(in crate::net) fn negotiated(&self, peer: &PeerIdentity, selected: &[u8]) -> Result<Protocol, TlsError> {
        let are_nodes = peer.role() == Role::Node && self.bearer().role() == Role::Node;
        let mut known = self.client_strings().chain(self.peer_strings());
        match known.find(|(string, _)| selected == string.as_bytes()).map(|(_, protocol)| protocol) {
            Some(client @ Protocol::Client(_)) => Ok(client),
            // A client's certificate gets no peer link, whatever the client has offered.
            Some(protocol) if !are_nodes => Ok(Protocol::Client(protocol.version())),
            Some(protocol) if !self.refuses(protocol) => Ok(protocol),
            _ => Err(TlsError::OtherLayout { one: self.bearer().clone(), other: peer.clone() }),
        }
    }

    /// Returns this node's strings for peer links, most preferred first, each with what its selection means.
    fn peer_strings(&self) -> Vec<(String, Protocol)> {
        let mut strings = Vec::new();
        for version in self.versions.clone().rev() {
            let plain = format!("{DOMAIN}/{version} node {:016x}", self.layout.unwrap_or_default());
            if let Some(id) = self.cluster_id.get() {
                strings.push((format!("{plain} cluster {id:016x}"), Protocol::Peer(version)));
                strings.push((format!("{plain} cluster"), Protocol::OtherCluster(version)));
            }
            strings.push((plain, Protocol::Peer(version)));
        }
        strings
    }

    fn client_strings(&self) -> impl Iterator<Item = (String, Protocol)> {
        self.versions.clone().rev().map(|version| (format!("{DOMAIN}/{version}"), Protocol::Client(version)))
    }

    /// Returns this identity as a release that speaks other protocol `versions` would have it.
    #[cfg(test)]
    pub(crate) fn speaking(mut self, versions: std::ops::RangeInclusive<u16>) -> Self {
        self.versions = versions;
        self
    }
}
