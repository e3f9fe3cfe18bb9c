//! Every build places keys on the same nodes. The layout hash covers only the settings, so two builds that computed
//! different owner tables would still connect, and would then look for rows on the wrong nodes.

use std::fmt::Write as _;

use tidewater::data::id::{NodeId, Partition, hash64};
use tidewater::internal::ring::table::Table;
use tidewater::ring::layout::{Layout, Member};
use tidewater::ring::slot;

use crate::compat::release::assert_matches;

/// Builds a layout with members `n1`, `n2`, ... from `(zone, weight)` pairs.
pub fn layout(replicas: u8, partitions: u16, members: &[(&str, u32)]) -> Layout {
    let members = members.iter().zip(1..).map(|(&(zone, weight), number): (_, u16)| {
        let name = format!("n{number}");
        let [quic, resp, http] = [9_000, 7_000, 8_000].map(|base| format!("127.0.0.1:{}", base + number));
        Member { id: NodeId::from_name(&name), name, zone: zone.into(), weight, quic, resp, http }
    });
    Layout::first(replicas, partitions, members.collect()).expect("a valid layout")
}

#[test]
fn owner_tables_are_unchanged() {
    let large: Vec<(&str, u32)> = (0..30).map(|at| (["a", "b", "c", "d"][at % 4], 1 + at as u32 % 7)).collect();
    let clusters: [(&str, &[(&str, u32)]); 7] = [
        ("three-nodes", &[("a", 1); 3]),
        ("equal-weights", &[("a", 1); 7]),
        ("weights", &[("a", 1), ("a", 2), ("a", 3), ("a", 5), ("a", 8), ("a", 13)]),
        ("one-dominant-weight", &[("a", 1_000), ("a", 1), ("a", 1), ("a", 2), ("a", 1), ("a", 1)]),
        ("even-zones", &[("a", 1), ("b", 1), ("c", 1), ("a", 1), ("b", 1), ("c", 1)]),
        ("uneven-zones-and-weights", &[("a", 4), ("a", 1), ("a", 2), ("a", 1), ("b", 3), ("b", 1), ("c", 2)]),
        ("thirty-nodes", &large),
    ];
    let mut actual = String::new();
    for (name, members) in clusters {
        for (replicas, partitions) in [2, 3, 5].into_iter().flat_map(|replicas| [(replicas, 16), (replicas, 1_024)]) {
            let layout = layout(replicas, partitions, members);
            let table = Table::build(&layout);
            // The hash covers every preference list in full: the owners in order, then the fallback nodes.
            let lists = (0..partitions).flat_map(|partition| table.preference(Partition(partition)));
            let hash = hash64(&lists.flat_map(|member| member.to_be_bytes()).collect::<Vec<u8>>());
            let (settings, first) = (layout.hash(), table.owners(Partition(0)));
            writeln!(
                actual,
                "{name} N={replicas} Q={partitions} layout={settings:016x} table={hash:016x} p0={first:?}"
            )
            .unwrap();
        }
    }
    for key in ["", "a", "user:1000", "{user}:1", "{user}:2", "{}empty-tag", "{unclosed", "a{b}{c}"] {
        let (slot, partition) = (slot::slot(key.as_bytes()), slot::partition(key.as_bytes(), 1_024));
        writeln!(actual, "key {key:?} slot={slot} partition={partition}").unwrap();
    }
    assert_matches("placement.txt", &actual);
}
