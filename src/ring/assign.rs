//! Assigns owners to partitions by consistent hashing with bounded loads.
//!
//! Each partition proposes to the members nearest to it on the hash ring, and each member has a cap on its number of
//! partitions. A member over its cap rejects its farthest partition, which then proposes to its next nearest member.
//! This is deferred acceptance (Gale and Shapley, 1962) applied to consistent hashing with bounded loads (Mirrokni,
//! Thorup and Zadimoghaddam, 2016).
//!
//! The result does not depend on the order of proposals, and adding or removing a member moves few more partitions than
//! necessary. Filling members in ring order would instead let each overflow cause the next. The placement property
//! tests measure the movement for 3 to 30 members.

use std::collections::BTreeSet;

use super::fair::Spread;

/// The input of [`assign`].
pub(super) struct Preferences<'a> {
    /// The number of members.
    pub members: usize,
    /// For each partition, its candidate members, nearest first.
    pub walks: &'a [Vec<u16>],
    /// Entry `p * members + m` is the hash-ring distance from partition `p` to member `m`, divided by `m`'s weight.
    pub distances: &'a [u64],
    /// The zone of each member.
    pub zones: &'a [u16],
    pub spread: &'a Spread,
    /// The maximum number of partitions for each member.
    pub caps: &'a [usize],
}

/// Returns the owners of each partition, nearest on the hash ring first. A member exceeds its limit on partitions
/// (`caps`) only if the zone constraints force it.
pub(super) fn assign(input: &Preferences<'_>) -> Vec<Vec<u16>> {
    let mut matching = Matching {
        input,
        owners: vec![Vec::new(); input.walks.len()],
        kept: vec![BTreeSet::new(); input.members],
        refused: vec![false; input.walks.len() * input.members],
    };
    matching.settle();
    matching.complete();
    for (partition, owners) in matching.owners.iter_mut().enumerate() {
        owners.sort_unstable_by_key(|owner| (input.distance(partition, *owner), *owner));
    }
    matching.owners
}

impl Preferences<'_> {
    fn distance(&self, partition: usize, member: u16) -> u64 {
        self.distances[partition * self.members + usize::from(member)]
    }
}

struct Matching<'a> {
    input: &'a Preferences<'a>,
    owners: Vec<Vec<u16>>,
    /// For each member, the partitions that it holds, as `(distance, partition)`.
    kept: Vec<BTreeSet<(u64, usize)>>,
    /// Entry `p * members + m` is true if member `m` has rejected partition `p` because it was full. A rejection is
    /// final.
    refused: Vec<bool>,
}

impl Matching<'_> {
    /// Lets each partition propose to its nearest members, and each overfull member reject its farthest partition,
    /// until no partition is rejected. This terminates because a partition never returns to a member that rejected it.
    fn settle(&mut self) {
        let mut asking: Vec<usize> = (0..self.owners.len()).rev().collect();
        let mut picked = Vec::new();
        while let Some(partition) = asking.pop() {
            let Preferences { members, walks, zones, spread, .. } = *self.input;
            let refused = &self.refused[partition * members..][..members];
            let open = walks[partition].iter().copied().filter(|member| !refused[usize::from(*member)]);
            spread.pick(open, zones, &mut picked);
            let before = std::mem::replace(&mut self.owners[partition], picked.clone());
            for member in before.iter().filter(|member| !picked.contains(member)) {
                self.kept[usize::from(*member)].remove(&(self.input.distance(partition, *member), partition));
            }
            for member in &picked {
                let kept = &mut self.kept[usize::from(*member)];
                kept.insert((self.input.distance(partition, *member), partition));
                if kept.len() > self.input.caps[usize::from(*member)] {
                    let (_, last) = kept.pop_last().expect("an entry was just inserted");
                    self.owners[last].retain(|owner| owner != member);
                    self.refused[last * members + usize::from(*member)] = true;
                    asking.push(last);
                }
            }
        }
    }

    /// Finds owners for partitions that still have too few because all their other candidates were full. This happens
    /// only when the members' limits on partitions are tight.
    fn complete(&mut self) {
        for partition in 0..self.owners.len() {
            while self.owners[partition].len() < self.input.spread.owners {
                if !self.fill_owner_slot(partition) {
                    break;
                }
            }
        }
    }

    /// Adds one owner to `partition` along the shortest augmenting path: a full member accepts `partition` and passes
    /// one of its other partitions to another member, and so on until a member has capacity. If there is no such path,
    /// the candidate with the lowest load relative to its cap exceeds that cap. Returns false if the zone constraints
    /// allow no candidate.
    fn fill_owner_slot(&mut self, partition: usize) -> bool {
        let members = self.input.members;
        // Breadth-first search. For each member reached, record the member and partition that it would take over from.
        let mut reached: Vec<Option<(u16, usize)>> = vec![None; members];
        let mut start: Vec<u16> =
            self.input.walks[partition].iter().copied().filter(|to| self.may_take(partition, None, *to)).collect();
        start.sort_unstable_by_key(|member| self.input.distance(partition, *member));
        let mut queue: Vec<u16> = start.clone();
        let mut at = 0;
        while at < queue.len() {
            let full = queue[at];
            at += 1;
            if self.kept[usize::from(full)].len() < self.input.caps[usize::from(full)] {
                self.hand_over(partition, full, &start, &reached);
                return true;
            }
            for (_, other) in &self.kept[usize::from(full)] {
                for to in &self.input.walks[*other] {
                    let new = reached[usize::from(*to)].is_none() && !start.contains(to);
                    if new && self.may_take(*other, Some(full), *to) {
                        reached[usize::from(*to)] = Some((full, *other));
                        queue.push(*to);
                    }
                }
            }
        }
        let load = |member: &u16| {
            let (kept, cap) = (self.kept[usize::from(*member)].len(), self.input.caps[usize::from(*member)].max(1));
            (kept * 1_000 / cap, *member)
        };
        let Some(emptiest) = start.into_iter().min_by_key(load) else { return false };
        self.give(partition, emptiest);
        true
    }

    fn may_take(&self, partition: usize, going: Option<u16>, coming: u16) -> bool {
        let owners = &self.owners[partition];
        !owners.contains(&coming) && self.input.spread.allows(owners, going, coming, self.input.zones)
    }

    fn hand_over(&mut self, partition: usize, last: u16, start: &[u16], reached: &[Option<(u16, usize)>]) {
        let mut to = last;
        while !start.contains(&to) {
            let (from, other) = reached[usize::from(to)].expect("every member on the path has a predecessor");
            self.kept[usize::from(from)].remove(&(self.input.distance(other, from), other));
            self.owners[other].retain(|owner| *owner != from);
            self.give(other, to);
            to = from;
        }
        self.give(partition, to);
    }

    fn give(&mut self, partition: usize, to: u16) {
        self.kept[usize::from(to)].insert((self.input.distance(partition, to), partition));
        self.owners[partition].push(to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(walks: &[Vec<u16>], caps: &[usize], owners: usize) -> Vec<Vec<u16>> {
        let members = caps.len();
        let mut distances = vec![u64::MAX; walks.len() * members];
        for (partition, walk) in walks.iter().enumerate() {
            for (rank, member) in walk.iter().enumerate() {
                distances[partition * members + usize::from(*member)] = rank as u64;
            }
        }
        let zones = vec![0; members];
        let spread = Spread::new(&zones, 1, owners);
        assign(&Preferences { members, walks, distances: &distances, zones: &zones, spread: &spread, caps })
    }

    #[test]
    fn partitions_get_their_nearest_members_within_the_caps() {
        let walks = [vec![0, 1, 2], vec![1, 2, 0], vec![2, 0, 1]];
        assert_eq!(run(&walks, &[2, 2, 2], 2), [vec![0, 1], vec![1, 2], vec![2, 0]]);
    }

    #[test]
    fn a_full_member_rejects_its_farthest_partition() {
        // Both partitions are equally near member 0, which takes only one. The lower-numbered partition stays.
        assert_eq!(run(&[vec![0, 1], vec![0, 1]], &[1, 2], 1), [vec![0], vec![1]]);
        // Partition 0 reaches member 0 only after member 1 rejects it, and is farther from it than partition 1.
        assert_eq!(run(&[vec![1, 0, 2], vec![0, 1, 2]], &[1, 0, 2], 1), [vec![2], vec![0]]);
    }

    #[test]
    fn a_missing_owner_is_found_along_an_augmenting_path() {
        // Partition 2 has only member 0 as a candidate, so partition 0 must move to member 1.
        assert_eq!(run(&[vec![0, 1], vec![1, 0], vec![0]], &[1, 2, 1], 1), [vec![1], vec![1], vec![0]]);
    }

    #[test]
    fn a_cap_is_exceeded_rather_than_leaving_a_partition_without_an_owner() {
        assert_eq!(run(&[vec![0], vec![0]], &[1, 1], 1), [vec![0], vec![0]]);
    }
}
