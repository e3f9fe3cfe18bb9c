//! A removal or a TTL holds although the network splits between the two attempts of an addition.

use bytes::Bytes;

use super::Cluster;
use crate::data::attempt::Attempt;
use crate::data::consistency::Consistency;
use crate::data::id::{Dot, Incarnation, OpId};
use crate::data::op::{DeadlineCondition, Op, Reply, Request};
use crate::data::path::{Component, Path};
use crate::data::provenance::{EntryTag, OperationTag};
use crate::data::sorted::{Range, ScoreRule, SortedOp};
use crate::data::terms::Terms;

/// The nodes that lose contact with the first owner: two fallback nodes, or one and an owner.
const FAR_SIDES: [[usize; 2]; 2] = [[3, 4], [2, 4]];

fn names(names: &[&'static str]) -> Vec<Bytes> {
    names.iter().map(|name| Bytes::from(*name)).collect()
}

fn sadd(members: &[&'static str]) -> Op {
    Op::SetAdd { members: names(members) }
}

fn expire(at_ms: Option<u64>) -> Op {
    Op::SetDeadline { at_ms, condition: DeadlineCondition::Always }
}

impl Cluster {
    /// Splits the network while the last node forwards `addition`, so that each side stores one attempt.
    fn split_during(&mut self, addition: Op, far: [usize; 2]) {
        let near = || (0..5).filter(move |node| !far.contains(node));
        let request = self.request("k", addition.clone(), Consistency::default());
        self.cut.extend(near().flat_map(|from| far.map(|to| (from, to))));
        let ticket = self.submit(4, Request { timeout_us: 4_000_000, ..request }, Terms::default());
        self.cut.extend(near().flat_map(|to| far.map(|from| (from, to))));
        let response = self.answer(ticket).0;
        assert!(response.result.is_ok(), "{addition:?}, {far:?}: {response:?}");
        assert!(far.iter().any(|node| response.receipt.coordinator == Some(self.id(*node))), "{:?}", response.receipt);
        near().for_each(|node| self.show_up(node, |other| !far.contains(&other)));
    }

    fn heal_split(&mut self) {
        self.cut.clear();
        self.reconnect();
        self.wait(15);
    }

    fn assert_on_owners(&mut self, read: &Op, expected: &Reply, case: &str) {
        for node in 0..3 {
            let request = self.request("k", read.clone(), Consistency::ONE);
            assert_eq!(self.call(node, request, Terms::default()).0.result.as_ref(), Ok(expected), "{case}");
        }
    }
}

#[test]
fn a_removal_takes_its_entry_from_both_attempts_and_leaves_the_others() {
    let fields = names(&["a", "b"]).into_iter().map(|name| (name, "1".into())).collect();
    let members = names(&["a", "b"]).into_iter().map(|name| (name, 1.0)).collect();
    let cases = [
        (sadd(&["a", "b"]), Op::SetRemove { members: names(&["a"]) }, Op::SetQuickLength, &FAR_SIDES[..]),
        (
            Op::HashSet { fields, absent_only: false },
            Op::HashRemove { fields: names(&["a"]) },
            Op::HashQuickLength,
            &FAR_SIDES,
        ),
        (
            Op::from(SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false }),
            Op::from(SortedOp::Remove { members: names(&["a"]) }),
            Op::from(SortedOp::Count { range: Range::ALL }),
            // `ZADD` reads an owner first.
            &FAR_SIDES[1..],
        ),
    ];
    for ((addition, removal, count, _), &far) in cases.iter().flat_map(|case| case.3.iter().map(move |far| (case, far)))
    {
        // The addition creates its entries, or replaces earlier ones.
        for overwrites in [false, true] {
            let (mut cluster, case) = (Cluster::of(&["z"; 5], 1), format!("{addition:?}, {far:?}, {overwrites}"));
            if overwrites {
                cluster.run(0, "k", addition.clone());
            }
            cluster.split_during(addition.clone(), far);
            assert_eq!(cluster.run(0, "k", removal.clone()), Reply::Integer(1), "{case}");
            cluster.heal_split();
            cluster.assert_on_owners(count, &Reply::Integer(1), &case);
            cluster.wait(150);
            cluster.assert_on_owners(count, &Reply::Integer(1), &case);
            assert!((0..3).all(|node| cluster.key_rows(node) <= 2), "only an entry and its expiry row stay: {case}");
            assert_eq!(cluster.run(1, "k", removal.clone()), Reply::Integer(0), "{case}");
        }
    }
}

#[test]
fn a_deletion_takes_a_flag_or_a_sibling_from_both_attempts() {
    for addition in [Op::FlagSet { on: true }, Op::SiblingsPut { value: "v".into(), context: None }] {
        for far in FAR_SIDES {
            let mut cluster = Cluster::of(&["z"; 5], 1);
            cluster.split_during(addition.clone(), far);
            assert_eq!(cluster.run(0, "k", Op::Delete), Reply::Bool(true));
            cluster.heal_split();
            cluster.assert_on_owners(&Op::Exists, &Reply::Bool(false), &format!("{addition:?}, {far:?}"));
        }
    }
}

#[test]
fn a_removal_keeps_an_attempt_that_has_replaced_a_write_which_it_has_not_read() {
    let mut cluster = Cluster::of(&["z"; 5], 1);
    cluster.remember = true;
    let request = cluster.request("k", sadd(&["a"]), Consistency::default());
    cluster.call(0, request.clone(), Terms::default()).0.result.unwrap();
    // The third owner has missed that attempt.
    cluster.wipe(2);
    cluster.cut.extend([0, 1, 3].into_iter().flat_map(|near| [(near, 2), (2, near), (near, 4), (4, near)]));
    (0..5).for_each(|node| cluster.show_up(node, |other| [2, 4].contains(&node) == [2, 4].contains(&other)));
    assert_eq!(cluster.run(0, "k", Op::SetRemove { members: names(&["a"]) }), Reply::Integer(1));
    for request in
        [cluster.request("k", sadd(&["a"]), Consistency::ONE), Request { attempt: Attempt::Retry, ..request }]
    {
        let request = Request { consistency: Consistency::ONE, ..request };
        assert!(!cluster.call(2, request, Terms::default()).0.receipt.duplicate);
    }
    cluster.heal_split();
    cluster.assert_on_owners(&Op::SetMembers, &Reply::Members(names(&["a"])), "the second addition is acknowledged");
}

#[test]
fn a_change_of_the_ttl_applies_to_both_attempts() {
    for (far, persists) in FAR_SIDES.into_iter().flat_map(|far| [(far, false), (far, true)]) {
        let mut cluster = Cluster::of(&["z"; 5], 1);
        cluster.split_during(sadd(&["a"]), far);
        assert_eq!(cluster.run(0, "k", expire(Some(cluster.now.wall_ms + 5_000))), Reply::Bool(true));
        if persists {
            assert_eq!(cluster.run(0, "k", expire(None)), Reply::Bool(true));
        }
        cluster.heal_split();
        cluster.assert_on_owners(&Op::Exists, &Reply::Bool(persists), &format!("{far:?}"));
    }
}

#[test]
fn a_write_beside_the_second_attempt_follows_the_ttl_after_the_first_attempt_is_gone() {
    let mut cluster = Cluster::of(&["z"; 5], 1);
    cluster.split_during(sadd(&["a"]), FAR_SIDES[0]);
    cluster.run(4, "k", sadd(&["z"]));
    let removal = Op::SetRemove { members: names(&["a"]) };
    for op in [expire(Some(cluster.now.wall_ms + 5_000)), sadd(&["b"]), removal, expire(None)] {
        cluster.run(0, "k", op);
    }
    cluster.heal_split();
    cluster.assert_on_owners(&Op::SetMembers, &Reply::Members(names(&["b", "z"])), "the TTL is cleared");
}

#[test]
fn a_removal_writes_no_marker_beside_one_dead_member_or_long_after_a_split_began() {
    for (down, wait_s) in [(&[4][..], 0), (&[3, 4], 3)] {
        let mut cluster = Cluster::of(&["z"; 5], 1);
        down.iter().for_each(|node| cluster.take_down(*node));
        cluster.wait(wait_s);
        cluster.run(1, "k", sadd(&["a"]));
        assert_eq!(cluster.run(1, "k", Op::SetRemove { members: names(&["a"]) }), Reply::Integer(1));
        assert_eq!(cluster.key_rows(0), 0, "{down:?}");
    }
}

/// The names are hashes that all nodes must derive alike, and no sample store holds them.
#[test]
fn the_names_of_an_attempt_keep_the_encodings_of_format_12() {
    let (operation, dot) = (OperationTag::of(OpId([7; 16])), Dot { incarnation: Incarnation(5), counter: 2 });
    let tag = EntryTag::of(operation, &Path::new(Component::Member, "a"), &[dot]).unwrap();
    let stored = tag.to_dot();
    assert_eq!(
        (operation.generation().0, stored.incarnation.0, stored.counter),
        (0xa77f_e6ed_c7b3_2115, 0x9144_dc8f_7d18, 0x80_0800_0000_0000)
    );
    assert_eq!(tag.marker(), Path::new(Component::Deadline, stored.incarnation.0.to_be_bytes()[2..].to_vec()));
}
