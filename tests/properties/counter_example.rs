//! Checks the values in the worked example of `docs/design/counters.md` against the counter's merge rules.

use std::collections::BTreeMap;

use tidewater::data::decimal::Decimal;
use tidewater::data::id::{Dot, Incarnation, OpId};
use tidewater::internal::data::object::Object;
use tidewater::internal::data::path::Path;
use tidewater::internal::data::row::{Generation, Put, Row};

const A: Incarnation = Incarnation(1);
const B: Incarnation = Incarnation(2);

/// One node's rows for the key.
#[derive(Clone, Default)]
struct Rows(BTreeMap<Path, Row>);

impl Rows {
    fn join(&mut self, path: Path, row: Row) {
        let row = match self.0.remove(&path) {
            Some(existing) => existing.joined(row),
            None => row,
        };
        self.0.insert(path, row);
    }

    fn put(&mut self, (incarnation, counter): (Incarnation, u64), path: Path, put: Put) {
        self.join(path, Row::born(put, Dot { incarnation, counter }, &[]));
    }

    fn tally(&mut self, dot: (Incarnation, u64), total: i64) {
        let put = Put::Tally { run: 0, total: Decimal::from_integer(total), added: None };
        self.put(dot, Path::tally(None, Generation(0), dot.0), put);
    }

    fn reset(&mut self, dot: (Incarnation, u64), (of, upto): (Incarnation, u64), total: i64) {
        self.put(dot, Path::tally(None, Generation(0), of), Put::Floor { upto, total: Decimal::from_integer(total) });
    }

    fn value(&self) -> Option<i64> {
        Object::new(self.0.clone()).count(None, 0).map(|sum| sum.to_integer().unwrap())
    }
}

fn exchange(one: &mut Rows, two: &mut Rows) {
    for (path, row) in two.0.clone() {
        one.join(path, row);
    }
    two.clone_from(one);
}

#[test]
fn a_concurrent_increment_survives_a_delete_and_a_retry_counts_once() {
    let (mut n1, mut n2) = (Rows::default(), Rows::default());
    n1.tally((A, 1), 5);
    exchange(&mut n1, &mut n2);
    assert_eq!((n1.value(), n2.value()), (Some(5), Some(5)));

    n1.tally((A, 2), 8);
    n2.tally((B, 1), 2);
    assert_eq!((n1.value(), n2.value()), (Some(8), Some(7)));

    n2.reset((B, 2), (A, 1), 5);
    n2.reset((B, 3), (B, 1), 2);
    assert_eq!((n1.value(), n2.value()), (Some(8), None));

    exchange(&mut n1, &mut n2);
    assert_eq!((n1.value(), n2.value()), (Some(3), Some(3)));

    let (retry, amount) = (Path::retry(None, Generation(0), OpId([7; 16])), Decimal::from_integer(4));
    n1.tally((A, 3), 12);
    n2.put((B, 4), retry.clone(), Put::Retried { amount });
    assert_eq!((n1.value(), n2.value()), (Some(7), Some(7)));

    exchange(&mut n1, &mut n2);
    assert_eq!(n1.value(), Some(11), "without the link, the increment counts twice");
    n1.put((A, 4), retry, Put::RetriedTallied { amount, tally: Dot { incarnation: A, counter: 3 } });
    exchange(&mut n1, &mut n2);
    assert_eq!((n1.value(), n2.value()), (Some(7), Some(7)));
}
