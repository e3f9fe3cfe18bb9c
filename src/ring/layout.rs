//! The cluster layout: a versioned list of members with the replication settings.

use std::cmp::Ordering;
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::slot::SLOTS;
use crate::data::id::{NodeId, hash64};

/// The maximum number of members. The placement table stores a 16-bit index for every member in every partition.
pub const MEMBERS_MAX: usize = 1_000;
/// The maximum number of owners of a partition.
pub const REPLICAS_MAX: u8 = 7;
/// The maximum length in bytes of a node name or zone name.
pub const NAME_BYTES_MAX: usize = 63;
/// The maximum weight of a member. Weights are relative: all 1 is equivalent to all 1,000.
pub const WEIGHT_MAX: u32 = 1_000;

/// One version of the cluster's membership. Every node computes the same placement from the same layout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Layout {
    /// The version number, starting at 1.
    pub version: u64,
    /// The hash of the layout that this one replaces, or 0 for the first.
    pub parent: u64,
    /// N, the number of owners of each partition. A cluster with fewer members uses all of them.
    pub replicas: u8,
    /// Q, the number of partitions, fixed when the cluster is created.
    pub partitions: u16,
    /// The members, sorted by name.
    pub members: Vec<Member>,
}

/// One node of a [`Layout`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The node's ID, which is a hash of its name.
    pub id: NodeId,
    /// The node's unique name, which its certificate must match.
    pub name: String,
    /// The node's failure domain. The owners of a partition are spread over the zones.
    pub zone: String,
    /// The node's relative share of the partitions.
    pub weight: u32,
    /// The `host:port` of the QUIC listener, used by peers and native clients.
    pub quic: String,
    /// The `host:port` of the Redis protocol listener.
    pub resp: String,
    /// The `host:port` of the HTTP listener.
    pub http: String,
}

/// The reason why a layout is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LayoutError {
    #[error("the layout has no members; name at least one")]
    NoMembers,
    #[error("the layout has {count} members; at most {limit} are allowed")]
    TooManyMembers { count: usize, limit: usize },
    #[error("replicas = {replicas}: use 1 to {REPLICAS_MAX}")]
    Replicas { replicas: u8 },
    #[error("partitions = {partitions}: use a power of two from 1 to {SLOTS}")]
    Partitions { partitions: u16 },
    #[error("the {what} {name:?} is not allowed: use 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' or '-'")]
    Name { what: &'static str, name: String },
    #[error("two members are called {name:?}; node names must be unique")]
    SameName { name: String },
    #[error("the names {first:?} and {second:?} hash to the same node id; rename one of them")]
    SameId { first: String, second: String },
    #[error("the member {name:?} has the ID {id}, but its name hashes to {expected}")]
    ForeignId { name: String, id: NodeId, expected: NodeId },
    #[error("the members are not sorted by name: {second:?} comes after {first:?}")]
    Unsorted { first: String, second: String },
    #[error("the member {name:?} has weight {weight}; use 1 to {WEIGHT_MAX}")]
    Weight { name: String, weight: u32 },
    #[error("the member {name:?} has the {door} address {address:?}; use host:port with a port from 1 to 65535")]
    Address { name: String, door: &'static str, address: String },
    #[error("{first} and {second} both use {address}; each needs its own address")]
    SameAddress { first: String, second: String, address: String },
}

impl Layout {
    /// Builds and validates the first version of a cluster's layout, sorting the members by name.
    pub fn first(replicas: u8, partitions: u16, mut members: Vec<Member>) -> Result<Self, LayoutError> {
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let layout = Self { version: 1, parent: 0, replicas, partitions, members };
        layout.validate()?;
        Ok(layout)
    }

    /// Returns a copy with the version and parent of the next layout, for the caller to edit.
    pub(crate) fn successor(&self) -> Self {
        Self { version: self.version + 1, parent: self.hash(), ..self.clone() }
    }

    /// Gives each member the addresses of its entry in `moved`, if it has one.
    pub(crate) fn take_addresses<'a>(&mut self, moved: impl IntoIterator<Item = &'a Member>) {
        for Member { id, quic, resp, http, .. } in moved {
            if let Some(member) = self.members.iter_mut().find(|member| member.id == *id) {
                (member.quic, member.resp, member.http) = (quic.clone(), resp.clone(), http.clone());
            }
        }
    }

    /// Takes only those addresses in which `after` differs from `before`.
    pub(crate) fn take_moves(&mut self, before: &Self, after: &Self) {
        for member in &mut self.members {
            let Some((old, new)) = before.member(member.id).zip(after.member(member.id)) else { continue };
            let Member { quic, resp, http, .. } = member;
            for (own, old, new) in
                [(quic, &old.quic, &new.quic), (resp, &old.resp, &new.resp), (http, &old.http, &new.http)]
            {
                if old != new {
                    own.clone_from(new);
                }
            }
        }
    }

    /// Checks that a cluster can run with this layout. Call it on every layout read from a file or received from a
    /// node.
    pub fn validate(&self) -> Result<(), LayoutError> {
        if self.members.is_empty() {
            return Err(LayoutError::NoMembers);
        }
        if self.members.len() > MEMBERS_MAX {
            return Err(LayoutError::TooManyMembers { count: self.members.len(), limit: MEMBERS_MAX });
        }
        if !(1..=REPLICAS_MAX).contains(&self.replicas) {
            return Err(LayoutError::Replicas { replicas: self.replicas });
        }
        if !self.partitions.is_power_of_two() || self.partitions > SLOTS {
            return Err(LayoutError::Partitions { partitions: self.partitions });
        }
        self.members.iter().try_for_each(Member::validate)?;
        self.names_differ()?;
        self.addresses_differ()
    }

    /// Returns a warning if there are fewer members than `replicas`. Such a layout is valid but stores fewer copies
    /// than asked.
    pub fn shortfall(&self) -> Option<String> {
        let (replicas, members) = (self.replicas, self.members.len());
        (members < usize::from(replicas)).then(|| {
            format!("replicas = {replicas} with {members} members: each partition has {members} owners until more join")
        })
    }

    /// Returns the settings that determine placement, one per line. Addresses are left out because they may change.
    /// Data directories store this text and nodes compare its hash, so its format must never change.
    pub fn placement(&self) -> String {
        let mut text = format!("layout.replicas = {}\nlayout.partitions = {}\n", self.replicas, self.partitions);
        for Member { name, zone, weight, .. } in &self.members {
            let _ = writeln!(text, "layout.members.{name} = \"weight {weight} in zone {zone}\"");
        }
        text
    }

    /// Returns the hash of the [placement](Self::placement). Nodes with different hashes would look for keys on
    /// different nodes.
    pub fn hash(&self) -> u64 {
        hash64(self.placement().as_bytes())
    }

    /// Returns the member with this ID.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the index in `members` of the member with this ID.
    pub fn index_of(&self, id: NodeId) -> Option<usize> {
        self.members.iter().position(|member| member.id == id)
    }

    /// Returns the distinct zone names, sorted.
    pub fn zones(&self) -> Vec<&str> {
        let mut zones: Vec<&str> = self.members.iter().map(|member| member.zone.as_str()).collect();
        zones.sort_unstable();
        zones.dedup();
        zones
    }

    /// Returns the index in [`Layout::zones`] of a member's zone, or `None` if `id` is not a member.
    pub fn zone_index(&self, id: NodeId) -> Option<u16> {
        let zone = self.member(id)?.zone.as_str();
        let at = self.zones().binary_search(&zone).expect("a member's zone is among the zones");
        u16::try_from(at).ok()
    }

    fn names_differ(&self) -> Result<(), LayoutError> {
        for pair in self.members.windows(2) {
            let (first, second) = (pair[0].name.clone(), pair[1].name.clone());
            match first.cmp(&second) {
                Ordering::Less => {}
                Ordering::Equal => return Err(LayoutError::SameName { name: first }),
                Ordering::Greater => return Err(LayoutError::Unsorted { first, second }),
            }
        }
        let mut ids: Vec<(NodeId, &str)> =
            self.members.iter().map(|member| (member.id, member.name.as_str())).collect();
        ids.sort_unstable();
        match ids.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            None => Ok(()),
            Some(pair) => Err(LayoutError::SameId { first: pair[0].1.into(), second: pair[1].1.into() }),
        }
    }

    /// Checks that no two listeners share an address. QUIC uses UDP, so it may share one with a TCP listener.
    fn addresses_differ(&self) -> Result<(), LayoutError> {
        let door = |member: &Member, door: &str| format!("the {door} listener of {:?}", member.name);
        let quic = self.members.iter().map(|member| (member.quic.as_str(), door(member, "quic")));
        let tcp = self.members.iter().flat_map(|member| {
            [(member.resp.as_str(), door(member, "resp")), (member.http.as_str(), door(member, "http"))]
        });
        let distinct = |mut listeners: Vec<(&str, String)>| {
            listeners.sort_unstable();
            match listeners.windows(2).find(|pair| pair[0].0 == pair[1].0) {
                None => Ok(()),
                Some(pair) => Err(LayoutError::SameAddress {
                    first: pair[0].1.clone(),
                    second: pair[1].1.clone(),
                    address: pair[0].0.into(),
                }),
            }
        };
        distinct(quic.collect())?;
        distinct(tcp.collect())
    }
}

impl Member {
    /// Creates a member of weight 1, with the ID that its name determines.
    pub(crate) fn named(name: &str, zone: &str, [quic, resp, http]: [String; 3]) -> Self {
        Self { id: NodeId::from_name(name), name: name.into(), zone: zone.into(), weight: 1, quic, resp, http }
    }

    fn validate(&self) -> Result<(), LayoutError> {
        name_allowed("node name", &self.name)?;
        name_allowed("zone name", &self.zone)?;
        let expected = NodeId::from_name(&self.name);
        if self.id != expected {
            return Err(LayoutError::ForeignId { name: self.name.clone(), id: self.id, expected });
        }
        if !(1..=WEIGHT_MAX).contains(&self.weight) {
            return Err(LayoutError::Weight { name: self.name.clone(), weight: self.weight });
        }
        for (door, address) in [("quic", &self.quic), ("resp", &self.resp), ("http", &self.http)] {
            if !address_allowed(address) {
                return Err(LayoutError::Address { name: self.name.clone(), door, address: address.clone() });
            }
        }
        Ok(())
    }
}

fn name_allowed(what: &'static str, name: &str) -> Result<(), LayoutError> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(plain) {
        return Ok(());
    }
    Err(LayoutError::Name { what, name: name.into() })
}

/// Returns true if `address` is `host:port`, where the host is a name, an IPv4 address or a bracketed IPv6 address.
/// Names are not resolved.
fn address_allowed(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let digits = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    if !digits || !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return false;
    }
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        // Use the type from `core`, because this pure layer must not import `std`'s networking module.
        Some(v6) => v6.parse::<core::net::Ipv6Addr>().is_ok(),
        None => {
            let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
            (1..=253).contains(&host.len()) && host.bytes().all(plain)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, port: u16) -> Member {
        Member::named(name, "default", [0, 1_000, 2_000].map(|offset| format!("127.0.0.1:{}", port + offset)))
    }

    fn three() -> Vec<Member> {
        vec![member("n3", 9_003), member("n1", 9_001), member("n2", 9_002)]
    }

    /// Applies `change` to member `n1` of a valid layout, and asserts that validation fails with an error containing
    /// `says`.
    fn refused(change: impl Fn(&mut Member), says: &str) {
        let mut members = three();
        change(&mut members[1]);
        let error = Layout::first(3, 1_024, members).expect_err(says).to_string();
        assert!(error.contains(says), "{error:?} should say {says:?}");
    }

    fn rename(member: &mut Member, name: &str) {
        member.name = name.into();
        member.id = NodeId::from_name(name);
    }

    #[test]
    fn a_valid_layout_is_accepted_and_sorted() {
        let layout = Layout::first(3, 1_024, three()).unwrap();
        let names: Vec<&str> = layout.members.iter().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["n1", "n2", "n3"]);
        assert_eq!((layout.version, layout.parent, layout.shortfall()), (1, 0, None));
        assert_eq!(layout.index_of(NodeId::from_name("n2")), Some(1));
        assert_eq!(layout.member(NodeId::from_name("n9")), None);
    }

    #[test]
    fn an_invalid_layout_is_rejected_with_the_allowed_range() {
        assert_eq!(Layout::first(3, 1_024, Vec::new()), Err(LayoutError::NoMembers));
        assert_eq!(Layout::first(0, 1_024, three()), Err(LayoutError::Replicas { replicas: 0 }));
        assert_eq!(Layout::first(8, 1_024, three()), Err(LayoutError::Replicas { replicas: 8 }));
        for partitions in [0, 3, 1_000, 32_768] {
            assert_eq!(Layout::first(3, partitions, three()), Err(LayoutError::Partitions { partitions }));
        }
        refused(|member| rename(member, "n3"), "two members are called");
        refused(|member| rename(member, ""), "1 to 63 letters");
        refused(|member| rename(member, "a b"), "\"a b\" is not allowed");
        refused(|member| rename(member, &"a".repeat(64)), "1 to 63 letters");
        refused(|member| member.zone = "zone/1".into(), "the zone name \"zone/1\"");
        refused(|member| member.id = NodeId(7), "its name hashes to");
        refused(|member| member.weight = 0, "weight 0; use 1 to 1000");
        refused(|member| member.weight = 1_001, "weight 1001");
        refused(|member| member.resp = "127.0.0.1:10003".into(), "both use 127.0.0.1:10003");
        refused(|member| member.http = member.resp.clone(), "both use");
        for address in ["", "host", "host:", ":1", "host:0", "host:65536", "host:+1", "::1:9001", "[::1:9001", "a b:1"]
        {
            refused(|member| member.quic = address.into(), "use host:port");
        }
        for address in ["host:1", "a.example.org:65535", "10.0.0.1:9001", "[::1]:9001"] {
            let mut members = three();
            members[1].quic = address.into();
            Layout::first(3, 1_024, members).unwrap();
        }
        let mut unsorted = Layout::first(3, 1_024, three()).unwrap();
        unsorted.members.swap(0, 1);
        assert!(matches!(unsorted.validate(), Err(LayoutError::Unsorted { .. })));
        let crowd = (0..=MEMBERS_MAX).map(|at| member(&format!("n{at}"), at as u16 + 1)).collect();
        assert!(matches!(Layout::first(3, 1_024, crowd), Err(LayoutError::TooManyMembers { .. })));
    }

    #[test]
    fn fewer_members_than_replicas_gives_a_warning() {
        let layout = Layout::first(5, 1_024, three()).unwrap();
        assert!(layout.shortfall().unwrap().contains("each partition has 3 owners"));
    }

    #[test]
    fn the_hash_covers_placement_settings_but_not_addresses() {
        let layout = Layout::first(3, 1_024, three()).unwrap();
        // Existing data directories and nodes of other versions use exactly this text.
        let expected =
            "layout.replicas = 3\nlayout.partitions = 1024\nlayout.members.n1 = \"weight 1 in zone default\"\n";
        assert!(layout.placement().starts_with(expected), "{}", layout.placement());
        let changes: [fn(&mut Layout); 6] = [
            |layout| layout.replicas += 1,
            |layout| layout.partitions *= 2,
            |layout| layout.members[0].name.push('x'),
            |layout| layout.members[0].zone.push('x'),
            |layout| layout.members[0].weight += 1,
            |layout| drop(layout.members.pop()),
        ];
        let mut hashes = vec![layout.hash()];
        for change in changes {
            let mut changed = layout.clone();
            change(&mut changed);
            hashes.push(changed.hash());
        }
        hashes.sort_unstable();
        hashes.dedup();
        assert_eq!(hashes.len(), 7);
        let mut moved = layout.clone();
        moved.members[0].quic = "10.0.0.9:9001".into();
        assert_eq!(moved.hash(), layout.hash());
    }

    #[test]
    fn zones_are_sorted_and_numbered() {
        let mut members = three();
        for (member, zone) in members.iter_mut().zip(["west", "east", "west"]) {
            member.zone = zone.into();
        }
        let layout = Layout::first(3, 1_024, members).unwrap();
        assert_eq!(layout.zones(), ["east", "west"]);
        assert_eq!(layout.zone_index(NodeId::from_name("n1")), Some(0));
        assert_eq!(layout.zone_index(NodeId::from_name("n3")), Some(1));
        assert_eq!(layout.zone_index(NodeId(1)), None);
    }
}
