//! While the owners are reachable, only one client is told that it removed or claimed something.

use super::{Cluster, put};
use crate::data::attempt::Attempt;
use crate::data::consistency::{Consistency, Level};
use crate::data::failure::Invalid;
use crate::data::op::{Op, Outcome, Reply, Request, RequestError};
use crate::data::sorted::{Range, ScoreRule, Selection, SortedOp};
use crate::data::terms::Terms;

/// Returns pairs of a write that creates one job and a command that claims it.
fn claims() -> [(Op, Op); 5] {
    let job = || vec!["job".into()];
    let zadd = SortedOp::Add { members: vec![("job".into(), 0.0)], rule: ScoreRule::ALWAYS, counts_changes: false };
    let zadd = Op::from(zadd);
    let pop = SortedOp::RemoveRange { selection: Selection::new(Range::Rank(0, 0)), returns: true };
    [
        (put("job"), Op::Delete),
        (Op::SetAdd { members: job() }, Op::SetRemove { members: job() }),
        (
            Op::HashSet { fields: vec![("job".into(), "1".into())], absent_only: false },
            Op::HashRemove { fields: job() },
        ),
        (zadd.clone(), Op::from(SortedOp::Remove { members: job() })),
        (zadd, Op::from(pop)),
    ]
}

fn zoned(zones: &[&str], create: Op) -> Cluster {
    let mut cluster = Cluster::of(zones, 1);
    cluster.run(0, "k", create);
    Cluster { delay_us: 5_000, ..cluster }
}

/// Sends `claim` to these nodes at once, and returns the number of clients that got the job.
fn winners(cluster: &mut Cluster, nodes: &[usize], claim: &Op) -> usize {
    let requests: Vec<_> = nodes.iter().map(|_| cluster.request("k", claim.clone(), Consistency::default())).collect();
    let submit = |(node, request): (&usize, Request)| cluster.submit(*node, request, Terms::default());
    let tickets: Vec<_> = nodes.iter().zip(requests).map(submit).collect();
    let nothing = [Reply::Bool(false), Reply::Integer(0), Reply::Pairs(Vec::new())];
    tickets.into_iter().filter(|ticket| !nothing.contains(&cluster.answer(*ticket).0.result.unwrap())).count()
}

#[test]
fn racing_removals_have_one_winner() {
    for (create, claim) in claims() {
        assert_eq!(winners(&mut zoned(&["a", "b", "c"], create), &[0, 1, 2], &claim), 1, "{claim:?}");
    }
}

#[test]
fn a_short_stall_of_the_first_owner_hands_out_no_job_twice() {
    for (create, claim) in claims() {
        let mut cluster = zoned(&["a", "b", "c"], create);
        let until_us = cluster.now.mono_us + 100_000;
        cluster.stalled = Some((0, until_us));
        // This read starts the first owner's clock.
        cluster.run(1, "other", Op::Get);
        cluster.tick((until_us - cluster.now.mono_us) / 1_000 - 5);
        assert_eq!(winners(&mut cluster, &[0, 1, 2], &claim), 1, "{claim:?}");
    }
}

#[test]
fn after_a_long_stall_all_nodes_move_on_to_the_same_owner() {
    for (create, claim) in claims() {
        let mut cluster = Cluster { stalled: Some((0, u64::MAX)), ..zoned(&["a", "b", "c"], create) };
        assert_eq!(winners(&mut cluster, &[1, 2], &claim), 1, "{claim:?}");
    }
}

#[test]
fn a_removal_with_a_short_timeout_survives_a_silent_first_owner() {
    let mut cluster = Cluster { stalled: Some((0, u64::MAX)), ..zoned(&["a"; 3], put("job")) };
    let request = Request { timeout_us: 250_000, ..cluster.request("k", Op::Delete, Consistency::default()) };
    assert_eq!(cluster.call(2, request, Terms::default()).0.result, Ok(Reply::Bool(true)));
}

#[test]
fn a_wrong_type_after_an_unanswered_forward_is_an_unknown_outcome() {
    let cut = [(0, 1), (0, 2), (0, 3), (1, 0), (2, 0)].into();
    let mut cluster = Cluster { cut, repairs: false, ..Cluster::of(&["z"; 4], 1) };
    let mut run = |node, op| {
        let request = cluster.request("k", op, Consistency::ONE);
        cluster.call(node, request, Terms::default()).0.result
    };
    run(1, put("text")).unwrap();
    assert_eq!(run(0, Op::Exists), Ok(Reply::Bool(false)));
    let add = Op::SetAdd { members: vec!["m".into()] };
    let error = run(3, add).unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert!(error.to_string().contains("another node rejected the command"), "{error}");
    assert_eq!(run(0, Op::Exists), Ok(Reply::Bool(true)), "the first owner has applied the write");
}

#[test]
fn a_rejection_reaches_the_client_once_the_silent_first_owner_answers() {
    let (requests, replies) = ([(1, 0), (2, 0), (3, 0)], [(0, 1), (0, 2), (0, 3)]);
    for (node, lost) in
        [1, 2, 3].into_iter().flat_map(|node| [None, Some(requests), Some(replies)].map(|it| (node, it)))
    {
        let mut cluster = Cluster { remember: true, ..Cluster::of(&["z"; 4], 1) };
        let first = cluster.request("k", Op::SetAdd { members: vec!["m".into()] }, Consistency::default());
        cluster.call(node, first.clone(), Terms::default()).0.result.unwrap();
        // A retried `COPY` sends such a write, and expects to hear that its ID is in use.
        let other = Request {
            op: Op::SetRemove { members: Vec::new() },
            attempt: Attempt::Retry,
            timeout_us: 4_000_000,
            ..first
        };
        match lost {
            Some(links) => cluster.cut = links.into(),
            None => cluster.stalled = Some((0, cluster.now.mono_us + 1_500_000)),
        }
        let ticket = cluster.submit(node, other, Terms::default());
        (0..1_500).for_each(|_| cluster.tick(1));
        assert!(cluster.count("forward_retries_total") > 0);
        cluster.cut.clear();
        assert_eq!(cluster.answer(ticket).0.result, Err(Invalid::IdReused.into()), "{node} {lost:?}");
    }
}

#[test]
fn the_silent_first_owner_decides_whether_a_rejected_write_was_applied() {
    for (lost, result) in [((0, 3), Ok(Reply::Integer(1))), ((3, 0), Err(RequestError::WrongType))] {
        let cut = [(0, 1), (0, 2), (1, 0), (2, 0), lost].into();
        let mut cluster = Cluster { cut, repairs: false, ..Cluster::of(&["z"; 4], 1) };
        let text = cluster.request("k", put("text"), Consistency::ONE);
        cluster.call(1, text, Terms::default()).0.result.unwrap();
        let add = cluster.request("k", Op::SetAdd { members: vec!["m".into()] }, Consistency::ONE);
        let ticket = cluster.submit(3, Request { timeout_us: 4_000_000, ..add }, Terms::default());
        (0..1_000).for_each(|_| cluster.tick(1));
        cluster.cut.remove(&lost);
        assert_eq!(cluster.answer(ticket).0.result, result);
        assert_eq!(cluster.key_rows(0) > 0, result.is_ok());
    }
}

#[test]
fn a_local_quorum_removal_waits_for_no_other_zone() {
    let local = Consistency { read: Level::LocalQuorum, write: Level::LocalQuorum, ..Consistency::default() };
    for node in 0..6 {
        let mut cluster = zoned(&["a", "a", "b", "b", "c", "c"], put("job"));
        let request = cluster.request("k", Op::Delete, local);
        let ticket = cluster.submit(node, request, Terms::default());
        assert_eq!(cluster.answers[&ticket].0.result, Ok(Reply::Bool(true)));
    }
}

#[test]
fn a_removal_at_one_removes_what_its_client_has_read() {
    for (create, claim) in claims().into_iter().take(4) {
        let mut cluster = Cluster { cut: [(2, 0)].into(), ..Cluster::new() };
        let create = cluster.request("k", create, Consistency::default());
        cluster.call(2, create, Terms::default()).0.result.unwrap();
        let request = cluster.request("k", claim, Consistency::ONE);
        cluster.call(1, request, Terms::default()).0.result.unwrap();
        cluster.cut.clear();
        cluster.wait(5);
        assert_eq!(cluster.run(0, "k", Op::Exists), Reply::Bool(false));
    }
}
