//! Key placement: load balance, spread over zones, and how few partitions move when a member joins or leaves. These
//! properties emerge from the whole algorithm, so the tests measure complete tables.

use proptest::prelude::*;
use tidewater::data::id::{NodeId, Partition};
use tidewater::internal::ring::table::Table;
use tidewater::ring::layout::{Layout, Member};

const PARTITIONS: u16 = 1_024;
/// Node-name prefixes. Placement depends on the names, so each prefix gives a different cluster.
const CLUSTERS: [&str; 4] = ["n", "node-", "db.example.org-", "tidewater-"];

fn member(name: &str, at: usize, zone: &str, weight: u32) -> Member {
    let address = |base: usize| format!("127.0.0.1:{}", base + at);
    Member {
        id: NodeId::from_name(name),
        name: name.into(),
        zone: zone.into(),
        weight,
        quic: address(10_000),
        resp: address(20_000),
        http: address(30_000),
    }
}

/// Returns `count` members of equal weight in one zone.
fn equals(cluster: &str, count: usize) -> Vec<Member> {
    (0..count).map(|at| member(&format!("{cluster}{at}"), at, "default", 1)).collect()
}

fn layout(replicas: u8, members: Vec<Member>) -> Layout {
    Layout::first(replicas, PARTITIONS, members).expect("a valid layout")
}

fn partitions() -> impl Iterator<Item = Partition> {
    (0..PARTITIONS).map(Partition)
}

/// Returns, for each member in layout order, the number of partitions that it owns and the number for which it is the
/// first owner.
fn loads(layout: &Layout, table: &Table) -> (Vec<usize>, Vec<usize>) {
    let (mut owned, mut first) = (vec![0; layout.members.len()], vec![0; layout.members.len()]);
    for partition in partitions() {
        let owners = table.owners(partition);
        first[usize::from(owners[0])] += 1;
        owners.iter().for_each(|owner| owned[usize::from(*owner)] += 1);
    }
    (owned, first)
}

/// Returns the number of (partition, owner) pairs in `to` that are not in `from`.
fn moved(from: &Layout, to: &Layout) -> usize {
    let (before, after) = (Table::build(from), Table::build(to));
    let names = |layout: &Layout, table: &Table, partition| {
        table.owners(partition).iter().map(|at| layout.members[usize::from(*at)].id).collect::<Vec<NodeId>>()
    };
    partitions()
        .map(|partition| {
            let had = names(from, &before, partition);
            names(to, &after, partition).iter().filter(|owner| !had.contains(owner)).count()
        })
        .sum()
}

fn owned_by(layout: &Layout, name: &str) -> usize {
    let at = layout.index_of(NodeId::from_name(name)).expect("a member");
    loads(layout, &Table::build(layout)).0[at]
}

#[test]
fn the_fullest_of_3_to_30_equal_members_is_within_5_percent_of_its_share() {
    for cluster in CLUSTERS {
        for count in 3..=30 {
            for replicas in [1, 2, 3, 5] {
                let layout = layout(replicas, equals(cluster, count));
                let (owned, first) = loads(&layout, &Table::build(&layout));
                let places = usize::from(PARTITIONS) * count.min(replicas.into());
                let fair = places as f64 / count as f64;
                let fullest = *owned.iter().max().unwrap() as f64 / fair;
                // Rounding up to a whole partition is not overload: 1024 partitions over 30 members are 35 for some.
                assert!(
                    fullest <= 1.05f64.max(fair.ceil() / fair),
                    "{cluster} {count} members, N={replicas}: {fullest:.3}"
                );
                let emptiest = *owned.iter().min().unwrap() as f64 / fair;
                assert!(emptiest >= 0.6, "{cluster} {count} members, N={replicas}: emptiest {emptiest:.3}");
                let fair_first = f64::from(PARTITIONS) / count as f64;
                let busiest = *first.iter().max().unwrap() as f64 / fair_first;
                assert!(busiest <= 1.10, "{cluster} {count} members, N={replicas}: first owner {busiest:.3}");
            }
        }
    }
}

#[test]
fn a_join_or_leave_moves_at_most_1_3_times_the_minimum() {
    let (mut worst, mut sum, mut cases) = (0.0_f64, 0.0, 0);
    for cluster in CLUSTERS {
        for count in 3..=30 {
            let (few, many) = (layout(3, equals(cluster, count)), layout(3, equals(cluster, count + 1)));
            let newcomer = format!("{cluster}{count}");
            // Also remove a member from the middle of the list.
            let leaver = format!("{cluster}{}", count * 7 % count.max(1) + count / 2);
            let rest = many.members.iter().filter(|member| member.name != leaver).cloned().collect();
            for (from, to, least) in [
                (&few, &many, owned_by(&many, &newcomer)),
                (&many, &few, owned_by(&many, &newcomer)),
                (&many, &layout(3, rest), owned_by(&many, &leaver)),
            ] {
                let ratio = moved(from, to) as f64 / least as f64;
                assert!(
                    ratio <= 1.3,
                    "{cluster}: from {} to {} members: {ratio:.3} times the least",
                    from.members.len(),
                    to.members.len()
                );
                (worst, sum, cases) = (worst.max(ratio), sum + ratio, cases + 1);
            }
        }
    }
    println!("moved, times the least: worst {worst:.3}, mean {:.3} of {cases}", sum / f64::from(cases));
}

#[test]
fn owners_are_in_distinct_zones_and_loads_are_balanced() {
    for count in [3, 6, 9, 12, 30] {
        let zoned = (0..count).map(|at| member(&format!("n{at}"), at, ["a", "b", "c"][at % 3], 1)).collect();
        let layout = layout(3, zoned);
        let table = Table::build(&layout);
        for partition in partitions() {
            let mut zones: Vec<&str> =
                table.owners(partition).iter().map(|at| layout.members[usize::from(*at)].zone.as_str()).collect();
            zones.sort_unstable();
            assert_eq!(zones, ["a", "b", "c"]);
        }
        let fair = f64::from(PARTITIONS) * 3.0 / count as f64;
        let fullest = *loads(&layout, &table).0.iter().max().unwrap() as f64 / fair;
        assert!(fullest <= 1.05, "{count} members in three zones: {fullest:.3}");
    }
}

#[test]
fn weights_are_followed() {
    let weighted = |at: usize| member(&format!("n{at}"), at, "default", 1 + (at as u32 % 3));
    for count in [6, 12, 30] {
        let layout = layout(3, (0..count).map(weighted).collect());
        let (owned, _) = loads(&layout, &Table::build(&layout));
        let total: u32 = layout.members.iter().map(|member| member.weight).sum();
        for (member, owned) in layout.members.iter().zip(owned) {
            // No member's share exceeds the number of partitions here, so shares are proportional to weights.
            let fair = 3.0 * f64::from(PARTITIONS) * f64::from(member.weight) / f64::from(total);
            assert!(fair <= f64::from(PARTITIONS));
            let full = owned as f64 / fair;
            assert!(
                (0.7..=1.05).contains(&full),
                "{count} members, {} of weight {}: {full:.3}",
                member.name,
                member.weight
            );
        }
    }
}

/// Generates members with arbitrary zones and weights.
fn any_members() -> impl Strategy<Value = Vec<Member>> {
    prop::collection::vec((0..4_usize, 1..=20_u32), 1..=16).prop_map(|parts| {
        let zones = ["a", "b", "c", "d"];
        parts
            .iter()
            .enumerate()
            .map(|(at, (zone, weight))| member(&format!("n{at}"), at, zones[*zone], *weight))
            .collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_partition_has_its_owners_in_as_many_zones_as_there_are(replicas in 1..=7_u8, members in any_members()) {
        let layout = layout(replicas, members);
        let table = Table::build(&layout);
        let owners = layout.members.len().min(replicas.into());
        let zones = layout.zones().len();
        for partition in partitions() {
            let mut places = table.preference(partition).to_vec();
            let distinct = |places: &[u16]| {
                let mut zones: Vec<&str> = places.iter().map(|at| layout.members[usize::from(*at)].zone.as_str()).collect();
                zones.sort_unstable();
                zones.dedup();
                zones.len()
            };
            prop_assert_eq!(table.owners(partition).len(), owners);
            prop_assert_eq!(distinct(table.owners(partition)), owners.min(zones));
            places.sort_unstable();
            prop_assert_eq!(places, (0..layout.members.len() as u16).collect::<Vec<u16>>());
        }
    }

    #[test]
    fn the_order_of_members_does_not_affect_placement(members in any_members()) {
        let there = layout(3, members.clone());
        let back = layout(3, members.into_iter().rev().collect());
        prop_assert_eq!(there.hash(), back.hash());
        prop_assert_eq!(Table::build(&there), Table::build(&back));
    }
}
