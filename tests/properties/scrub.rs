//! A scrub detects lost rows, even in a very large collection.

use bytes::Bytes;
use tidewater::data::op::{Op, Reply};

use super::cluster::three_nodes;

const MEMBERS: usize = 30_000;

#[test]
fn a_large_set_is_compared_in_bounded_ranges() {
    // Lose the last member, or nearly all members so that the peers have far more rows in each range.
    for lost in [1, MEMBERS - 10] {
        let (mut cluster, ids) = three_nodes();
        let members: Vec<Bytes> = (0..MEMBERS).map(|number| Bytes::from(format!("m{number}"))).collect();
        for some in members.chunks(1_000) {
            let added = cluster.run(ids[0], Op::SetAdd { members: some.to_vec() }).result;
            assert_eq!(added, Ok(Reply::Integer(1_000)));
        }
        cluster.advance(3);
        let (report, rows_at_once) = cluster.scrub(ids[1]);
        assert_eq!((report.findings, report.skipped), (0, 0));
        assert!(report.rows >= MEMBERS as u64 && rows_at_once < 3_000, "{rows_at_once} rows at once of {report:?}");
        cluster.damage(ids[1], lost);
        assert_eq!(cluster.scrub(ids[1]).0.findings, 1, "{lost} lost");
    }
}
