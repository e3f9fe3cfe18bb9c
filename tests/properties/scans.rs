//! A key scan reflects every write that a quorum acknowledged, regardless of which owners it asks.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidewater::data::id::Partition;
use tidewater::data::op::{Condition, DeadlineCondition, Op, RequestError, ScanRequest, SetExpiry};

use super::cluster::{Cluster, ids, layout, three_nodes};

fn set() -> Op {
    Op::Set { value: Bytes::from_static(b"v"), expiry: SetExpiry::Never, condition: Condition::Always, old: false }
}

fn names(prefix: &str, numbers: std::ops::Range<usize>) -> impl Iterator<Item = String> {
    numbers.map(move |number| format!("{prefix}{number}"))
}

/// A scan of a single stale owner would miss new keys and list deleted ones.
#[test]
fn a_scan_lists_the_live_keys_while_an_owner_lags() {
    for members in [&["n1", "n2", "n3"][..], &["n1", "n2", "n3", "n4", "n5"]] {
        let layout = layout(members, 3);
        let ids = ids(&layout);
        for lagging in &ids {
            let mut cluster = Cluster::new(&layout);
            let other = *ids.iter().find(|id| *id != lagging).unwrap();
            names("old", 0..200).for_each(|name| cluster.write(other, &name, set()));
            cluster.lagging = Some(*lagging);
            names("new", 0..200).for_each(|name| cluster.write(other, &name, set()));
            names("old", 0..100).for_each(|name| cluster.write(other, &name, Op::Delete));
            let expected: BTreeSet<String> = names("new", 0..200).chain(names("old", 100..200)).collect();
            for at in &ids {
                for limit in [7, 1_000] {
                    let (keys, _) = cluster.scan(*at, limit);
                    assert_eq!(keys.len(), expected.len(), "each once, at {at} while {lagging} lags behind");
                    assert_eq!(keys.into_iter().collect::<BTreeSet<_>>(), expected);
                }
            }
        }
    }
}

#[test]
fn a_scan_uses_the_remaining_owners() {
    let (mut cluster, ids) = three_nodes();
    names("k", 0..50).for_each(|name| cluster.write(ids[0], &name, set()));
    cluster.unreachable = vec![ids[1]];
    assert_eq!(cluster.scan(ids[0], 100).0.len(), 50, "an unresponsive owner is replaced");
    cluster.unreachable = vec![ids[1], ids[2]];
    assert_eq!(cluster.scan(ids[0], 100).0.len(), 50, "the last owner answers alone");
    let scan = ScanRequest { partition: Partition(0), after: None, limit: 100, timeout_us: 2_000_000, majority: true };
    let refused = cluster.scan_page(ids[0], scan);
    assert!(matches!(refused, Err(RequestError::Unavailable { needed: 2, reachable: 1, .. })), "{refused:?}");
}

/// The first rows of the key have expired, but a later row is live.
#[test]
fn a_large_key_is_listed_if_a_later_row_is_live() {
    let (mut cluster, ids) = three_nodes();
    let add = |numbers: std::ops::Range<usize>| Op::SetAdd { members: names("m", numbers).map(Bytes::from).collect() };
    cluster.write(ids[0], "large", add(0..1_000));
    let at_ms = Some(cluster.now.wall_ms + 1_000);
    cluster.write(ids[0], "large", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
    cluster.advance(2);
    assert_eq!(cluster.scan(ids[1], 10).0.len(), 0);
    cluster.write(ids[0], "large", Op::SetAdd { members: vec![Bytes::from_static(b"z")] });
    assert_eq!(cluster.scan(ids[1], 10).0, ["large"]);
}

/// Two empty pages from wiped owners must not form a majority.
#[test]
fn wiped_owners_do_not_hide_keys() {
    let (mut cluster, ids) = three_nodes();
    names("k", 0..50).for_each(|name| cluster.write(ids[1], &name, set()));
    cluster.wipe(ids[0]);
    cluster.wipe(ids[2]);
    for at in &ids {
        assert_eq!(cluster.scan(*at, 100).0.len(), 50, "at {at}");
    }
}

#[test]
fn a_large_expired_key_is_not_listed() {
    let (mut cluster, ids) = three_nodes();
    for part in 0..9 {
        let members = names("m", part * 4_000..(part + 1) * 4_000).map(Bytes::from).collect();
        cluster.write(ids[0], "large", Op::SetAdd { members });
    }
    assert_eq!(cluster.scan(ids[1], 10).0, ["large"]);
    let at_ms = Some(cluster.now.wall_ms + 10);
    cluster.write(ids[0], "large", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
    cluster.now.wall_ms += 20;
    assert_eq!(cluster.scan(ids[1], 10).0.len(), 0);
}
