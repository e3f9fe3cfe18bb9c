//! How a coordinator merges read replies: removed data stays removed even if a stale replica or hint still has it, and
//! pages and random picks agree with a full read.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::{Cluster, Envelope, numbered};
use crate::data::consistency::Level;
use crate::data::decimal::Decimal;
use crate::data::failure::Busy;
use crate::data::op::{Condition, DeadlineCondition, Op, Reply, RequestError, SetExpiry};
use crate::node::tests::harness::IN_SYNC_MS;
use crate::wire::message::Refusal;

#[test]
fn a_stale_hint_does_not_resurrect_a_member() {
    let (here, other) = (0, 1);
    let mut cluster = Cluster::with_layout(numbered(3, 2, 1));

    // The fallback node stores the addition as a hint for the down owner.
    cluster.set_liveness(here, other, false);
    let added = cluster.ask_now(here, Op::SetAdd { members: vec![Bytes::from_static(b"x")] });
    assert!(added.result.is_ok() && added.receipt.acks.len() == 2, "{added:?}");
    // The owner returns and applies the removal. The fallback node has not delivered its hint.
    cluster.set_liveness(here, other, true);
    let removed = cluster.ask_now(here, Op::SetRemove { members: vec![Bytes::from_static(b"x")] });
    assert!(removed.result.is_ok() && removed.receipt.acks.len() == 2, "{removed:?}");
    // The owner goes down again, so the stale hint is the second reply.
    cluster.set_liveness(here, other, false);
    let read = cluster.ask_now(here, Op::SetMembers);
    assert_eq!(read.receipt.acks.len(), 2, "the fallback node has answered: {read:?}");
    assert_eq!(read.result.unwrap(), Reply::Members(Vec::new()));
}

/// A removal that listed only the latest addition would leave the member on an owner that missed that addition.
#[test]
fn a_removal_also_works_on_an_owner_that_missed_a_repeated_addition() {
    let member = || vec![Bytes::from_static(b"x")];
    // First case: the stale owner is not read, and the latest entry lists the dot that it superseded. Second case: the
    // stale owner is read and supplies a dot that no entry lists any more.
    for (coordinator, missed) in [(0, 1), (2, 2)] {
        let mut cluster = Cluster::in_sync(3);
        for added in 0..=missed {
            assert!(cluster.ask_now(0, Op::SetAdd { members: member() }).result.is_ok());
            cluster.lagging = (added < missed).then_some(2);
        }
        assert_eq!(
            cluster.ask_now(coordinator, Op::SetRemove { members: member() }).result.unwrap(),
            Reply::Integer(1)
        );
        let read = cluster.read(2, Level::Count(1), Op::SetMembers);
        assert_eq!(read, Some(Reply::Members(Vec::new())), "it had missed {missed}");
    }
}

/// The read must fail immediately instead of waiting for its deadline.
#[test]
fn a_read_fails_immediately_if_only_fallback_nodes_without_hints_reply() {
    let mut cluster = Cluster::in_sync(5);
    assert!(cluster.ask_now(0, Op::SetAdd { members: vec![Bytes::from_static(b"x")] }).result.is_ok());
    let left = [3, 4];
    cluster.cut_off(&left);
    for asked in left {
        let read = cluster.ask_now(asked, Op::SetMembers).result;
        assert!(matches!(read, Err(RequestError::Unavailable { needed: 2, .. })), "{read:?}");
    }
}

/// One refusal must not discard the replies of the other owners.
#[test]
fn replies_still_count_after_another_owner_refuses() {
    let mut cluster = Cluster { holds: |_| true, ..Cluster::with_layout(numbered(5, 5, 1)) };
    let refuse = |cluster: &mut Cluster, asked: Envelope| {
        let message =
            asked.message.refused("owner", Refusal::Busy { cause: Busy::Resource("its disk is full".into()) }).unwrap();
        cluster.deliver(0, cluster.arrival(Envelope { from: asked.to, to: 0, message, ..asked }));
    };
    let take_reads = |cluster: &mut Cluster| Vec::from_iter(cluster.in_flight.drain(..).filter(Envelope::is_read));
    let read = cluster.post_op(0, Op::Get);
    // A refused round makes the coordinator ask for rows.
    take_reads(&mut cluster).into_iter().for_each(|round| refuse(&mut cluster, round));
    let [first, second] = take_reads(&mut cluster).try_into().expect("two are asked");
    refuse(&mut cluster, first);
    let [third] = take_reads(&mut cluster).try_into().expect("one more is asked");
    for asked in [second, third] {
        assert!(cluster.response(read).is_none());
        cluster.deliver(asked.to, cluster.arrival(asked));
        cluster.deliver_if(Envelope::is_read_reply);
    }
    assert_eq!(cluster.result(read), Ok(Reply::Value(None)));
}

#[test]
fn an_owner_with_a_matching_digest_is_reread_to_check_a_hint() {
    let fallback = 3;
    let mut cluster = Cluster::in_sync(4);
    let member = || vec![Bytes::from_static(b"x")];

    // One owner misses both the addition of x, which a fallback node stores for it, and the removal.
    let (behind, first, second) = (2, 0, 1);
    cluster.lagging = Some(behind);
    for node in [first, second, fallback] {
        cluster.set_liveness(node, behind, false);
    }
    cluster.unreachable.clear();
    assert_eq!(cluster.ask_now(first, Op::SetAdd { members: member() }).result.unwrap(), Reply::Integer(1));
    for node in [first, second, fallback] {
        cluster.set_liveness(node, behind, true);
    }
    assert_eq!(cluster.ask_now(second, Op::SetRemove { members: member() }).result.unwrap(), Reply::Integer(1));

    // That owner coordinates a read while another is down. The third owner's digest matches (no rows), and the hint
    // contains x.
    cluster.set_liveness(behind, first, false);
    for level in [Level::Quorum, Level::All] {
        let read = cluster.read(behind, level, Op::SetMembers);
        assert_eq!(read, Some(Reply::Members(Vec::new())), "at {level:?}");
    }
}

#[test]
fn the_receipt_of_a_refused_write_lists_the_reachable_nodes() {
    let mut cluster = Cluster::with_layout(numbered(2, 2, 1));
    cluster.set_liveness(0, 1, false);
    let value = Bytes::from_static(b"x");
    let set = Op::Set { value, expiry: SetExpiry::Never, condition: Condition::Always, old: false };
    let refused = cluster.ask_now(0, set);
    assert!(matches!(refused.result, Err(RequestError::Unavailable { needed: 2, reachable: 1, .. })), "{refused:?}");
    assert_eq!(refused.receipt.needed, 2);
    assert_eq!(refused.receipt.acks.iter().map(|ack| ack.node).collect::<Vec<_>>(), [cluster.id(0)]);
    assert_eq!(refused.receipt.missing, [cluster.id(1)]);
}

/// An overloaded node would get even less done if every queued request needed a pre-read.
#[test]
fn a_request_sent_to_one_node_only_needs_no_pre_read_however_late() {
    let mut cluster = Cluster::in_sync(3);
    cluster.unreachable = cluster.all_but(1);
    let add = || Op::SetAdd { members: vec![Bytes::from_static(b"x")] };
    let late = cluster.post_late(1, add(), false);
    assert!(cluster.response(late).is_none(), "another node may have run it, so the coordinator does a pre-read");
    // Use a new cluster, because the unanswered request still holds the key's lock.
    let mut cluster = Cluster::in_sync(3);
    cluster.unreachable = cluster.all_but(1);
    let late = cluster.post_late(1, add(), true);
    assert_eq!(cluster.result(late), Ok(Reply::Integer(1)));
}

#[derive(Clone, Debug)]
enum Step {
    Ask(usize, Op),
    /// Makes a node unreachable without changing any view, or makes all nodes reachable again.
    Cut(Option<usize>),
    /// Marks a node as down in all views, or all nodes as up. At most one node is down, so that reads remain possible.
    See(usize, bool),
}

fn steps() -> impl Strategy<Value = (bool, Vec<Step>)> {
    let name = || "[a-z]{1,2}".prop_map(Bytes::from);
    let names = move |most| proptest::collection::vec(name(), 1..most);
    let deadline = |at_ms| Op::SetDeadline { at_ms, condition: DeadlineCondition::Always };
    let deadline = move || prop_oneof![Just(Some(IN_SYNC_MS + 20)), Just(None)].prop_map(deadline);
    let of_set = prop_oneof![
        6 => names(12).prop_map(|members| Op::SetAdd { members }),
        2 => names(80).prop_map(|members| Op::SetRemove { members }),
        1 => deadline(),
    ];
    let of_map = prop_oneof![
        4 => proptest::collection::vec((name(), name()), 1..6)
            .prop_map(|fields| Op::HashSet { fields, absent_only: false }),
        3 => name().prop_map(|field| Op::HashIncrement { field, by: Decimal::from_integer(3), integer: true }),
        1 => names(80).prop_map(|fields| Op::HashRemove { fields }),
        1 => deadline(),
    ];
    let steps = |op: BoxedStrategy<Op>| {
        let step = prop_oneof![
            8 => (0..4_usize, op).prop_map(|(node, op)| Step::Ask(node, op)),
            2 => proptest::option::of(0..4_usize).prop_map(Step::Cut),
            1 => (0..4_usize, any::<bool>()).prop_map(|(node, up)| Step::See(node, up)),
        ];
        proptest::collection::vec(step, 1..40)
    };
    let (of_set, of_map) = (steps(of_set.boxed()), steps(of_map.boxed()));
    prop_oneof![of_set.prop_map(|steps| (true, steps)), of_map.prop_map(|steps| (false, steps))]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// For any replica states, outage and page size, a paged read returns the same members or fields as a full read,
    /// each once.
    #[test]
    fn paged_reads_equal_a_full_read(
        (of_set, steps) in steps(),
        limit in 1..9_u32,
        asked in 0..4_usize,
    ) {
        let mut cluster = Cluster::in_sync(4);
        for step in steps {
            match step {
                Step::Ask(node, op) => _ = cluster.post_op(node, op),
                Step::Cut(node) => cluster.unreachable = node.into_iter().collect(),
                Step::See(node, up) => {
                    let back = cluster.unreachable.clone().into_iter().map(|node| (node, true));
                    for (other, up) in back.chain((!up).then_some((node, false))) {
                        cluster.all_but(other).into_iter().for_each(|of| cluster.set_liveness(of, other, up));
                    }
                }
            }
        }
        cluster.unreachable.clear();
        // An overdue timer must not let a waiting write run between the reads.
        cluster.tick(0);
        // Time does not advance here, so nothing expires between pages.
        let whole = if of_set { Op::SetMembers } else { Op::HashAll };
        let levels = [Level::All, Level::Quorum, Level::Count(1)];
        let read = levels.iter().find_map(|level| Some((*level, cluster.read(asked, *level, whole.clone())?)));
        let (level, whole) = read.expect("some level can be read");
        let (mut members, mut pairs) = (Vec::new(), Vec::new());
        let mut from = Some(0);
        while let Some(place) = from {
            let op = if of_set { Op::SetPage { from: place, limit } } else { Op::HashPage { from: place, limit } };
            let (length, next) = match cluster.read(asked, level, op).expect("the same level can be read again") {
                Reply::MemberPage { members: page, next } => {
                    let length = page.len();
                    members.extend(page);
                    (length, next)
                }
                Reply::PairPage { pairs: page, next } => {
                    let length = page.len();
                    pairs.extend(page);
                    (length, next)
                }
                other => panic!("not a page: {other:?}"),
            };
            prop_assert!(next.is_none_or(|next| next > place), "the cursor advances");
            // Each of the three owners may contribute different entries.
            prop_assert!(length <= 3 * limit as usize);
            from = next;
        }
        members.sort();
        pairs.sort();
        prop_assert_eq!(if of_set { Reply::Members(members) } else { Reply::Pairs(pairs) }, whole);
    }

    /// A pick returns the requested number of distinct existing members, or all if there are fewer, and a pop removes
    /// exactly those.
    #[test]
    fn a_pick_returns_distinct_existing_members(
        size in prop_oneof![0..10_usize, 50..400_usize],
        removed in 0..400_usize,
        count in prop_oneof![1..4_u32, 30..500_u32],
        seed in any::<u64>(),
        remove in any::<bool>(),
    ) {
        let asked = (seed % 4) as usize;
        let mut cluster = Cluster::in_sync(4);
        let name = |number: usize| Bytes::from(format!("m{number}"));
        if size > 0 {
            cluster.ask_now(asked, Op::SetAdd { members: (0..size).map(name).collect() });
        }
        if removed > 0 {
            cluster.ask_now(asked, Op::SetRemove { members: (0..removed).map(name).collect() });
        }
        let there = size.saturating_sub(removed);
        let op = Op::SetPick { count, repeat: false, remove, seed };
        let Reply::Members(mut picked) = cluster.ask_now(asked, op).result.unwrap() else { panic!("members") };
        prop_assert_eq!(picked.len(), there.min(count as usize));
        picked.sort();
        let Reply::Members(left) = cluster.read(asked, Level::All, Op::SetMembers).unwrap() else { panic!("members") };
        let mut both: Vec<Bytes> = left.iter().filter(|one| !remove || !picked.contains(one)).cloned().collect();
        both.extend(picked.iter().filter(|one| remove && !left.contains(one)).cloned());
        both.sort();
        let mut expected: Vec<Bytes> = (removed.min(size)..size).map(name).collect();
        expected.sort();
        prop_assert_eq!(both, expected);
        picked.dedup();
        prop_assert_eq!(picked.len(), there.min(count as usize));
        if !remove {
            prop_assert!(picked.iter().all(|one| left.contains(one)));
        }
    }
}

/// Picks from a large set read a range that wraps around at the end, so the first and last members must not be favoured
/// or missed.
#[test]
fn every_member_is_picked_about_as_often() {
    const MEMBERS: usize = 100;
    const PICKS: u64 = 4_000;
    let asked = 1;
    let mut cluster = Cluster::in_sync(3);
    cluster
        .ask_now(asked, Op::SetAdd { members: (0..MEMBERS).map(|number| Bytes::from(format!("m{number}"))).collect() });
    let mut picked: BTreeMap<Bytes, u64> = BTreeMap::new();
    for seed in 0..PICKS {
        let op = Op::SetPick { count: 1, repeat: false, remove: false, seed };
        let Some(Reply::Members(members)) = cluster.read(asked, Level::Quorum, op) else { panic!("members") };
        *picked.entry(members[0].clone()).or_default() += 1;
    }
    let share = PICKS / MEMBERS as u64;
    assert_eq!(picked.len(), MEMBERS);
    assert!(picked.values().all(|count| (share / 4..share * 3).contains(count)), "{picked:?}");
}
