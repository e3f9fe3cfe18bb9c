//! The placement table: the preference list of every partition, built once per layout.
//!
//! 1. Each member has `TOKENS` tokens on a 64-bit ring. A token's position is the hash of the member's ID and the
//!    token's number, so it does not depend on the other members.
//! 2. Partitions are evenly spaced on the ring. A partition's **walk** orders the members by the clockwise distance to
//!    their next token, divided by their weight. Tokens are effectively random, so a member of weight 2 precedes one of
//!    weight 1 two times in three, as in weighted rendezvous hashing. Weighting the distance instead of the token count
//!    keeps the ring small, and leaves all tokens in place when a weight changes.
//! 3. The owners are the first N members of the walk, subject to spreading over zones and to a load bound: no member
//!    owns more than 5% above its fair share (see `assign` and `fair`).
//! 4. One owner of each partition is put first and is preferred by readers and coordinators. It is the nearest owner,
//!    again subject to a load bound.
//! 5. The remaining members follow as fallback nodes, least represented zone first and otherwise in walk order.

use std::hash::{BuildHasher, Hash, Hasher};

use hashring::HashRing;

use super::assign::{Preferences, assign};
use super::fair::{Spread, UNIT, shares};
use super::layout::{Layout, MEMBERS_MAX};
use crate::data::id::{NodeId, Partition, hash64};

/// The number of tokens (virtual nodes) per member on the hash ring. Fewer would give uneven loads, so that more
/// partitions would have to move off overloaded members; many more bring no further benefit.
const TOKENS: u32 = 256;

/// The owners and fallback nodes of every partition. It depends only on the layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Table {
    partitions: u16,
    members: usize,
    owners: usize,
    /// The preference lists, concatenated: `members` entries for each partition.
    preferences: Vec<u16>,
}

impl Table {
    /// Builds the table for a layout that [`Layout::validate`] accepts. This takes about 10 ms for 30 members and 1,024
    /// partitions.
    ///
    /// An invalid layout does not cause a panic: members beyond the limit own nothing, and a weight of 0 counts as 1.
    pub fn build(layout: &Layout) -> Self {
        #[cfg(test)]
        BUILT.set(BUILT.get() + 1);
        let members = &layout.members[..layout.members.len().min(MEMBERS_MAX)];
        let names = layout.zones();
        let zone = |name: &str| names.binary_search(&name).expect("a member's zone is among the zones") as u16;
        let zones: Vec<u16> = members.iter().map(|member| zone(&member.zone)).collect();
        let weights: Vec<u32> = members.iter().map(|member| member.weight.max(1)).collect();
        let ids: Vec<NodeId> = members.iter().map(|member| member.id).collect();

        let spread = Spread::new(&zones, names.len(), usize::from(layout.replicas));
        let fair = shares(&weights, &zones, &spread, layout.partitions);
        let distances = distances(&ids, &weights, layout.partitions);
        let walks = walks(&distances, members.len(), layout.partitions);
        let caps: Vec<usize> = fair.iter().map(|share| cap(*share, 5)).collect();
        let owners = assign(&Preferences {
            members: members.len(),
            walks: &walks,
            distances: &distances,
            zones: &zones,
            spread: &spread,
            caps: &caps,
        });
        let owners = balance_first_owners(owners, &distances, &fair, &spread);
        let preferences =
            walks.iter().zip(&owners).flat_map(|(walk, owners)| preference(walk, owners, &zones)).collect();
        Self { partitions: layout.partitions, members: members.len(), owners: spread.owners, preferences }
    }

    /// Returns a partition's preference list as indexes into `layout.members`: [`Table::owner_count`] owners, then all
    /// other members as fallback nodes. The list is empty if the partition does not exist.
    pub fn preference(&self, partition: Partition) -> &[u16] {
        let from = usize::from(partition.0) * self.members;
        if partition.0 < self.partitions { &self.preferences[from..from + self.members] } else { &[] }
    }

    /// Returns the number of owners of each partition: N, or the number of members if that is smaller.
    pub fn owner_count(&self) -> usize {
        self.owners
    }

    /// Returns the owners of a partition in order of preference.
    pub fn owners(&self, partition: Partition) -> &[u16] {
        let preference = self.preference(partition);
        &preference[..self.owners.min(preference.len())]
    }

    /// Returns the number of partitions.
    pub fn partitions(&self) -> u16 {
        self.partitions
    }
}

/// Returns the maximum number of partitions for a member whose fair share is `share` (in [`UNIT`]s): the share plus
/// `percent` percent, rounded down. It is at least the share rounded up, so that the caps leave no partition unowned.
fn cap(share: u64, percent: u64) -> usize {
    let bounded = share * (100 + percent) / 100 / UNIT;
    bounded.max(share.div_ceil(UNIT)) as usize
}

/// Moves one owner of each partition to the front, so that each member is first for about 1/N of the partitions it
/// owns.
fn balance_first_owners(owners: Vec<Vec<u16>>, distances: &[u64], fair: &[u64], spread: &Spread) -> Vec<Vec<u16>> {
    let members = fair.len();
    let zones = vec![0; members];
    let one = Spread { owners: 1, low: vec![0], high: vec![1], extra: 1 };
    let caps: Vec<usize> = fair.iter().map(|share| cap(share / spread.owners.max(1) as u64, 5)).collect();
    let input = Preferences { members, walks: &owners, distances, zones: &zones, spread: &one, caps: &caps };
    let firsts = assign(&input);
    let lead = |(mut owners, first): (Vec<u16>, Vec<u16>)| {
        if let Some(at) = owners.iter().position(|owner| first.contains(owner)) {
            owners[..=at].rotate_right(1);
        }
        owners
    };
    owners.into_iter().zip(firsts).map(lead).collect()
}

/// Builds a partition's preference list: the owners, then the fallback nodes. Each next fallback node comes from a zone
/// with the fewest members listed so far; ties follow `walk` (all members, nearest on the hash ring first).
fn preference(walk: &[u16], owners: &[u16], zones: &[u16]) -> Vec<u16> {
    let zone = |member: u16| usize::from(zones[usize::from(member)]);
    let mut counts = vec![0_usize; zones.iter().max().map_or(0, |zone| usize::from(*zone) + 1)];
    for owner in owners {
        counts[zone(*owner)] += 1;
    }
    let mut fallbacks: Vec<(usize, u16)> = Vec::with_capacity(walk.len());
    for member in walk.iter().filter(|member| !owners.contains(member)) {
        fallbacks.push((counts[zone(*member)], *member));
        counts[zone(*member)] += 1;
    }
    fallbacks.sort_by_key(|(before, _)| *before);
    owners.iter().copied().chain(fallbacks.into_iter().map(|(_, member)| member)).collect()
}

/// Returns, for each partition, all members ordered by their weighted distance on the hash ring, nearest first.
fn walks(distances: &[u64], members: usize, partitions: u16) -> Vec<Vec<u16>> {
    (0..usize::from(partitions))
        .map(|partition| {
            let distances = &distances[partition * members..][..members];
            let mut walk: Vec<u16> = (0..members as u16).collect();
            walk.sort_unstable_by_key(|member| (distances[usize::from(*member)], *member));
            walk
        })
        .collect()
}

/// Returns a matrix whose entry `p * members + m` is the clockwise distance from partition `p` to the next token of
/// member `m`, divided by the member's weight.
fn distances(ids: &[NodeId], weights: &[u32], partitions: u16) -> Vec<u64> {
    let ring = ring(ids);
    let mut distances = vec![u64::MAX; usize::from(partitions) * ids.len()];
    let step = (1_u128 << 64) / u128::from(partitions.max(1));
    // Sweep the ring backwards, tracking each member's next token. The first pass initializes the wrap-around.
    let mut next = vec![0; ids.len()];
    for (point, member) in ring.iter().rev() {
        next[usize::from(*member)] = *point;
    }
    let mut tokens = ring.iter().rev().peekable();
    for partition in (0..usize::from(partitions)).rev() {
        let from = (step * partition as u128) as u64;
        while let Some((point, member)) = tokens.next_if(|(point, _)| *point >= from) {
            next[usize::from(*member)] = *point;
        }
        for (member, point) in next.iter().enumerate() {
            distances[partition * ids.len() + member] = point.wrapping_sub(from) / u64::from(weights[member]);
        }
    }
    distances
}

/// Returns every token's position and member, in ring order.
///
/// `hashring` sorts the tokens but does not expose their positions, so they are hashed again here.
/// In `get_with_replicas`, "replicas" are tokens, not members, and the result
/// has one more token than requested.
fn ring(ids: &[NodeId]) -> Vec<(u64, u16)> {
    let mut ring = HashRing::with_hasher(TokenPoints);
    let tokens = |(member, id): (usize, &NodeId)| {
        let id = *id;
        (0..TOKENS).map(move |number| Token { member: member as u16, id, number })
    };
    ring.batch_add(ids.iter().enumerate().flat_map(tokens).collect());
    let all = ring.get_with_replicas(&Origin, ring.len().saturating_sub(1)).unwrap_or_default();
    all.into_iter().map(|token| (TokenPoints.hash_one(&token), token.member)).collect()
}

/// The start of the ring. It writes no bytes to the hasher, and so hashes to 0.
struct Origin;

impl Hash for Origin {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[derive(Clone, Debug)]
struct Token {
    member: u16,
    id: NodeId,
    number: u32,
}

impl Hash for Token {
    /// Writes explicit bytes, because the output of a derived `Hash` can vary between platforms and Rust versions.
    fn hash<H: Hasher>(&self, state: &mut H) {
        let mut bytes = [0; 12];
        bytes[..8].copy_from_slice(&self.id.0.to_be_bytes());
        bytes[8..].copy_from_slice(&self.number.to_be_bytes());
        state.write(&bytes);
    }
}

/// Adapts [`hash64`] to the `BuildHasher` trait.
#[derive(Clone, Copy)]
struct TokenPoints;

struct TokenPoint(u64);

impl BuildHasher for TokenPoints {
    type Hasher = TokenPoint;

    fn build_hasher(&self) -> TokenPoint {
        TokenPoint(0)
    }
}

impl Hasher for TokenPoint {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = hash64(bytes);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
thread_local! {
    /// The number of tables that this thread has built.
    pub(crate) static BUILT: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::Member;

    fn layout(replicas: u8, partitions: u16, zones: &[&str]) -> Layout {
        let member = |(at, zone): (usize, &&str)| {
            Member::named(&format!("n{at}"), zone, [9_000, 7_000, 8_000].map(|base| format!("127.0.0.1:{}", base + at)))
        };
        Layout::first(replicas, partitions, zones.iter().enumerate().map(member).collect()).unwrap()
    }

    #[test]
    fn every_list_names_every_member_once() {
        for (replicas, zones) in [(3, vec!["a"; 7]), (2, vec!["a", "b", "b", "c"]), (5, vec!["a", "b"]), (1, vec!["a"])]
        {
            let layout = layout(replicas, 64, &zones);
            let table = Table::build(&layout);
            assert_eq!(table.owner_count(), zones.len().min(replicas.into()));
            for partition in (0..64).map(Partition) {
                let mut list = table.preference(partition).to_vec();
                list.sort_unstable();
                assert_eq!(list, (0..zones.len() as u16).collect::<Vec<u16>>());
            }
            assert!(table.preference(Partition(64)).is_empty() && table.owners(Partition(64)).is_empty());
        }
    }

    #[test]
    fn a_table_is_a_function_of_the_layout() {
        // Nodes of different builds must agree on placement, so this hash must never change.
        let table = Table::build(&layout(3, 1_024, &["a"; 5]));
        let bytes: Vec<u8> = table.preferences.iter().flat_map(|member| member.to_be_bytes()).collect();
        assert_eq!(hash64(&bytes), PINNED);
    }

    const PINNED: u64 = 13_336_680_218_453_314_818;

    #[test]
    fn owners_and_fallback_nodes_spread_over_the_zones() {
        let zones = ["a", "a", "b", "b", "c", "c"];
        let table = Table::build(&layout(3, 256, &zones));
        for partition in (0..256).map(Partition) {
            let zone = |member: &u16| zones[usize::from(*member)];
            for half in table.preference(partition).chunks(3) {
                let mut seen: Vec<&str> = half.iter().map(zone).collect();
                seen.sort_unstable();
                assert_eq!(seen, ["a", "b", "c"]);
            }
        }
    }

    #[test]
    fn an_invalid_layout_does_not_panic() {
        let mut odd = layout(3, 16, &["a"; 3]);
        odd.members.iter_mut().for_each(|member| member.weight = 0);
        Table::build(&odd);
        odd.partitions = 1_000;
        Table::build(&odd);
        odd.partitions = 0;
        assert!(Table::build(&odd).preference(Partition(0)).is_empty());
        odd.partitions = 16;
        odd.replicas = 0;
        assert!(Table::build(&odd).owners(Partition(0)).is_empty());
        odd.members.clear();
        assert!(Table::build(&odd).preference(Partition(0)).is_empty());
    }
}
