//! Tests of the lease, the coverage rules and the rewriting of a restored store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::inventory::PartitionInventory;
use super::*;
use crate::data::id::{Dot, Incarnation, NodeId, StoreId};
use crate::node::control::ControlState;
use crate::node::fence::{self, Fences};
use crate::node::replica::Overlay;
use crate::ring::layout::Layout;
use crate::ring::record::tests::layout;
use crate::ring::record::{Change, Phase, Record};
use crate::ring::view::View;
use crate::storage::{MemoryStore, Space, Storage};
use crate::wire::message::Fence;

fn view() -> View {
    View::agreed(Arc::new(Layout { partitions: 1, ..layout(3, &["a", "b", "c"]) }))
}

fn checkpoints(names: &[&str]) -> BTreeMap<NodeId, Inventory> {
    let partitions = vec![PartitionInventory::default()];
    let inventory = Inventory { as_of_ms: 0, store: StoreId(7), fences: BTreeSet::new(), partitions };
    names.iter().map(|name| (NodeId::from_name(name), inventory.clone())).collect()
}

fn of<'a>(checkpoints: &'a mut BTreeMap<NodeId, Inventory>, name: &str) -> &'a mut Inventory {
    checkpoints.get_mut(&NodeId::from_name(name)).unwrap()
}

#[test]
fn a_checkpoint_after_the_lease_has_expired_is_invalid() {
    let lease = HintLease::default();
    assert!(!lease.is_held(0) && !lease.release(0));
    lease.grant(10);
    assert!(lease.clone().is_held(9) && !lease.is_held(10) && !lease.release(10));
    lease.grant(20);
    assert!(lease.release(19) && !lease.is_held(19));
}

#[test]
fn a_partial_backup_needs_a_majority_of_caught_up_owners() {
    let is_complete = |checkpoints: &BTreeMap<_, _>| Coverage::of(&view(), checkpoints).map(|found| found.is_complete);
    assert_eq!(is_complete(&checkpoints(&["a", "b"])), Ok(false));
    assert_eq!(is_complete(&checkpoints(&["a"])), Err(1));
    for (names, expected) in [(&["a", "b"][..], Err(1)), (&["a", "b", "c"][..], Ok(true))] {
        let mut all = checkpoints(names);
        of(&mut all, "a").partitions[0].is_bootstrapping = true;
        assert_eq!(is_complete(&all), expected);
    }
}

#[test]
fn one_of_two_equal_zones_makes_a_partial_backup() {
    let view = View::agreed(Arc::new(Layout { partitions: 1, ..layout(4, &["a", "b", "c", "d"]) }));
    let is_complete = |names: &[&str]| Coverage::of(&view, &checkpoints(names)).map(|found| found.is_complete);
    assert_eq!([is_complete(&["a", "b"]), is_complete(&["a"])], [Ok(false), Err(1)]);
}

#[test]
fn a_fenced_store_is_left_out_but_its_replacement_is_not() {
    for (fenced, members) in [(StoreId(7), 2), (StoreId(6), 3)] {
        let mut all = checkpoints(&["a", "b", "c"]);
        of(&mut all, "a").fences.insert((NodeId::from_name("c"), fenced));
        let coverage = Coverage::of(&view(), &all).unwrap();
        assert_eq!((coverage.included.len(), coverage.is_complete), (members, members == 3));
    }
}

#[test]
fn each_missing_write_widens_the_expected_number_of_keys() {
    let mut all = checkpoints(&["a", "b", "c"]);
    for inventory in all.values_mut() {
        (inventory.partitions[0].lasting_keys, inventory.partitions[0].keys) = (10, 12);
    }
    assert_eq!(Expected::of(&view(), None, &all).keys, 10..=12);
    let dot = Dot { incarnation: Incarnation(1), counter: 1 };
    of(&mut all, "b").partitions[0].hinted.insert(dot);
    let expected = Expected::of(&view(), None, &all);
    assert!(expected.keys == (9..=13) && expected.contexts[0].contains(dot));
}

#[test]
fn a_backup_needs_a_founded_cluster_in_any_phase() {
    let first = Record::first(layout(1, &["a"]));
    assert!(check_record(&first).unwrap_err().contains("waits for a member"));
    let stable = first.successor();
    assert_eq!(check_record(&stable), Ok(()));
    for phase in Phase::ALL {
        let change = Some(Change { phase, other: stable.layout.successor() });
        let changing = Record { change, ..stable.clone() };
        assert_eq!(check_record(&changing), Ok(()));
    }
}

#[test]
fn a_restore_replaces_the_identity_and_keeps_everything_else() {
    let (store, layout) = (MemoryStore::new(), layout(1, &["a"]));
    let mut overlay = Overlay::new(&store as &dyn Storage);
    Fences::default().adopt(&mut overlay, Fence { node: NodeId(1), store: StoreId(2) });
    for key in [STORE_ID_KEY, LAST_BACKUP_KEY, b"U"] {
        overlay.put(Space::Meta, key, vec![1; 8]);
    }
    store.commit(&overlay.into_batch(), true).unwrap();
    let record = restored_record("backup", "restore", (4, 6), &layout);
    store.commit(&restore_batch(&store, record.clone()).unwrap(), true).unwrap();

    assert_eq!(ControlState::load(&store), Ok(Some(ControlState::new(record.clone()))));
    assert!(fence::inspect(&store).unwrap().is_empty());
    let is_kept = [STORE_ID_KEY, LAST_BACKUP_KEY, b"U"].map(|key| store.get(Space::Meta, key).unwrap().is_some());
    assert_eq!(is_kept, [false, false, true]);
    for (backup, restore) in [("other", "restore"), ("backup", "other")] {
        assert_ne!(restored_record(backup, restore, (4, 6), &layout).origin, record.origin);
    }
}
