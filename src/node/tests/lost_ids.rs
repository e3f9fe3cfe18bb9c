//! A retried increment counts once, although its first coordinator is lost just after it has sent a later total.

use super::*;
use crate::data::decimal::Decimal;

/// Runs two increments, the first of which is retried, and returns the counter on each remaining owner.
fn count_after_loss(version: u16, (add, read): (&Op, &Op), is_hinted: bool, retries_first: bool) -> [Reply; 2] {
    let mut cluster = Cluster::of(&["z"; 4], 1);
    cluster.set_version(version);
    cluster.isolate(Some(0));
    let first = cluster.request("k", add.clone(), Consistency::ONE);
    cluster.call(0, first.clone(), Terms::default()).0.result.unwrap();
    let retry = Request { fresh: false, consistency: Consistency::default(), ..first };
    if retries_first {
        cluster.call(1, retry.clone(), Terms::default()).0.result.unwrap();
    }

    cluster.repairs = false;
    cluster.isolate(None);
    if is_hinted {
        cluster.cut.extend([(0, 1), (0, 2)]);
    }
    cluster.run(0, "k", add.clone());
    cluster.isolate(Some(0));
    cluster.repairs = true;
    cluster.wait(15);

    if !retries_first {
        cluster.call(1, retry, Terms::default()).0.result.unwrap();
    }
    cluster.wait(5);
    [1, 2].map(|node| {
        let request = cluster.request("k", read.clone(), Consistency::ONE);
        cluster.call(node, request, Terms::default()).0.result.unwrap()
    })
}

#[test]
fn a_total_brings_the_ids_that_only_its_writer_has() {
    let by = Decimal::from_integer(1);
    let in_field = Op::HashIncrement { field: "f".into(), by, integer: true };
    for (add, read) in [(Op::Increment { by, integer: true }, Op::Get), (in_field, Op::HashAll)] {
        // Cluster version 8 sends no IDs, which shows that each history depends on them.
        for (version, count) in [(LATEST_VERSION, 2), (8, 3)] {
            let mut healthy = Cluster::new();
            (0..count).for_each(|_| drop(healthy.run(0, "k", add.clone())));
            let expected = [1, 2].map(|node| healthy.run(node, "k", read.clone()));
            for (is_hinted, retries_first) in [(false, false), (false, true), (true, false), (true, true)] {
                let found = count_after_loss(version, (&add, &read), is_hinted, retries_first);
                assert_eq!(found, expected, "version {version}, hinted: {is_hinted}, retry first: {retries_first}");
            }
        }
    }
}
