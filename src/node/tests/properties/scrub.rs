//! A scrub detects lost rows, even in a very large collection.

use bytes::Bytes;

use super::Cluster;
use crate::data::op::{Op, Reply};
use crate::node::event::{Event, News};
use crate::storage::{Batch, Space, Storage};
use crate::wire::status::ScrubStatus;

const MEMBERS: usize = 30_000;

impl Cluster {
    /// Runs a scrub on a node. Returns its result and the largest number of rows compared in one batch.
    fn scrub(&mut self, node: usize) -> (ScrubStatus, u64) {
        self.holds = |_| true;
        self.deliver(node, Event::News(News::Scrub));
        let (until_ms, mut rows, mut rows_at_once) = (self.now.wall_ms + 60_000, 0, 0);
        while self.now.wall_ms < until_ms {
            let report = self.nodes[node].1.status().scrub;
            rows_at_once = report.rows.saturating_sub(rows).max(rows_at_once);
            rows = report.rows;
            if !report.running {
                self.release();
                return (report, rows_at_once);
            }
            match self.in_flight.len() {
                0 => self.tick(50),
                count => self.deliver_at(count - 1),
            }
        }
        panic!("the scrub did not finish in a minute")
    }

    /// Deletes a node's last rows from its store without the shard noticing.
    fn damage(&self, node: usize, mut rows: usize) {
        let (store, mut batch) = (&self.nodes[node].2, Batch::new());
        let mut delete = |at: &[u8], _: &[u8]| {
            batch.delete(Space::Rows, at.to_vec());
            rows -= 1;
            rows > 0
        };
        store.scan_back(Space::Rows, &[], &[u8::MAX], &mut delete).unwrap();
        store.commit(&batch, false).unwrap();
    }
}

#[test]
fn a_large_set_is_compared_in_bounded_ranges() {
    // Lose the last member, or nearly all members so that the peers have far more rows in each range.
    for lost in [1, MEMBERS - 10] {
        let mut cluster = Cluster::in_sync(3);
        let members: Vec<Bytes> = (0..MEMBERS).map(|number| Bytes::from(format!("m{number}"))).collect();
        for some in members.chunks(1_000) {
            let added = cluster.ask(1, Op::SetAdd { members: some.to_vec() }).result;
            assert_eq!(added, Ok(Reply::Integer(1_000)));
        }
        cluster.pass(3);
        let (report, rows_at_once) = cluster.scrub(0);
        assert_eq!((report.findings, report.skipped), (0, 0));
        assert!(report.rows >= MEMBERS as u64 && rows_at_once < 3_000, "{rows_at_once} rows at once of {report:?}");
        cluster.damage(0, lost);
        assert_eq!(cluster.scrub(0).0.findings, 1, "{lost} lost");
    }
}

#[test]
fn a_requested_scrub_skips_the_partitions_of_a_dead_owner_at_once() {
    let mut cluster = Cluster::with_layout(crate::node::tests::harness::numbered(3, 3, 16));
    cluster.take_down(2);
    cluster.deliver(0, Event::News(News::Scrub));
    (0..32).for_each(|_| cluster.tick(1));
    let report = cluster.nodes[0].1.status().scrub;
    assert_eq!((report.running, report.skipped, report.findings), (false, 16, 0));
}
