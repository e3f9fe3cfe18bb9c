//! Tests of what a repair finds on a damaged disk, and of what it gives up.

use crate::data::id::Partition;
use crate::node::damage::{Damage, has_sound_node_records, partition_of};
use crate::sim::disk::SimDisk;
use crate::storage::{Batch, Space, Storage};

/// Returns a disk with one key in every range of the partitions 0 to 3, three hints for each, and the cluster record.
fn disk() -> SimDisk {
    let (disk, mut batch) = (SimDisk::default(), Batch::new());
    for partition in (0..4).map(Partition) {
        let whole = Damage { partitions: [partition].into(), hints: Vec::new() };
        whole.ranges().for_each(|(space, from, _)| batch.put(space, from, "value"));
        (1..=3).for_each(|hint| batch.put(Space::Hints, vec![0, partition.0 as u8, hint], "hint"));
    }
    batch.put(Space::Meta, "L", "record");
    disk.commit(&batch, true).unwrap();
    disk
}

fn partitions_in(disk: &SimDisk, space: Space) -> Vec<Option<u16>> {
    let mut found = Vec::new();
    let scanned = disk.scan(space, &[], &[u8::MAX], &mut |key, _| {
        found.push(partition_of(space, key).map(|partition| partition.0));
        true
    });
    scanned.unwrap();
    found.sort_unstable();
    found
}

#[test]
fn a_damaged_partition_goes_as_a_whole_and_nothing_else_does() {
    let disk = disk();
    disk.rot(Space::Rows, vec![0, 1]);
    disk.rot(Space::Meta, vec![b'z', 0, 2]);
    let damage = disk.with_checksums(|| Damage::find(&disk, [Partition(1)], 4)).unwrap();
    assert_eq!(damage, Damage { partitions: [Partition(1), Partition(2)].into(), hints: Vec::new() });
    disk.commit(&damage.discard_batch(&disk).unwrap(), true).unwrap();
    assert!(disk.with_checksums(|| Damage::find(&disk, (0..4).map(Partition), 4)).unwrap().is_empty());
    for space in [Space::Rows, Space::Log] {
        assert_eq!(partitions_in(&disk, space), [Some(0), Some(3)]);
    }
    let each = damage.ranges().filter(|(space, ..)| *space == Space::Meta).count() / 2;
    assert_eq!(partitions_in(&disk, Space::Meta), [vec![None], vec![Some(0); each], vec![Some(3); each]].concat());
    assert_eq!(partitions_in(&disk, Space::Hints).len(), 12);
}

#[test]
fn damage_outside_the_partitions_is_told_apart() {
    for (key, is_sound) in [(&b"L"[..], false), (b"s\0\x01", true)] {
        let disk = disk();
        disk.rot(Space::Meta, key.to_vec());
        assert_eq!(disk.with_checksums(|| has_sound_node_records(&disk)), Ok(is_sound));
    }
}

#[test]
fn a_damaged_hint_costs_only_itself() {
    let disk = disk();
    disk.rot(Space::Hints, vec![0, 2, 2]);
    let damage = disk.with_checksums(|| Damage::find(&disk, [Partition(2)], 4)).unwrap();
    disk.commit(&damage.discard_batch(&disk).unwrap(), true).unwrap();
    assert_eq!((partitions_in(&disk, Space::Hints).len(), partitions_in(&disk, Space::Rows).len()), (11, 4));
}
