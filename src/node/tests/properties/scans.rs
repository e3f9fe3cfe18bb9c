//! A key scan reflects every write that a quorum acknowledged, regardless of which owners it asks.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Cluster, numbered};
use crate::data::id::Partition;
use crate::data::op::{Condition, DeadlineCondition, Op, RequestError, ScanPage, ScanRequest, SetExpiry};
use crate::node::event::Event;

fn set() -> Op {
    Op::Set { value: Bytes::from_static(b"v"), expiry: SetExpiry::Never, condition: Condition::Always, old: false }
}

fn names(prefix: &str, numbers: std::ops::Range<usize>) -> impl Iterator<Item = String> {
    numbers.map(move |number| format!("{prefix}{number}"))
}

const PARTITIONS: u16 = 8;

fn start(nodes: usize) -> Cluster {
    Cluster::with_layout(numbered(nodes, 3, PARTITIONS))
}

impl Cluster {
    /// Returns the names of all keys, as listed through `node`.
    fn scan(&mut self, node: usize, limit: u32) -> Vec<String> {
        let (mut names, mut partition, mut after) = (Vec::new(), Partition(0), None);
        while partition.0 < PARTITIONS {
            let scan = ScanRequest { after, limit, majority: false, ..ScanRequest::new(partition) };
            let page = self.scan_page(node, scan).expect("a page");
            names.extend(page.keys.iter().map(|(key, _)| String::from_utf8_lossy(&key.bytes).into_owned()));
            after = page.next;
            partition.0 += u16::from(after.is_none());
        }
        names
    }

    fn scan_page(&mut self, node: usize, scan: ScanRequest) -> Result<ScanPage, RequestError> {
        self.requests += 1;
        self.deliver(node, Event::Scan { ticket: self.requests, scan });
        self.pass_until(|cluster| !cluster.pages.is_empty() || cluster.scan_errors.iter().any(|it| !it.is_empty()));
        self.pages.pop().ok_or_else(|| self.scan_errors.take().unwrap().remove(0))?.into_keys()
    }
}

/// A scan of a single stale owner would miss new keys and list deleted ones.
#[test]
fn a_scan_lists_the_live_keys_while_an_owner_lags() {
    for nodes in [3, 5] {
        for lagging in 0..nodes {
            let (mut cluster, other) = (start(nodes), (lagging + 1) % nodes);
            names("old", 0..200).for_each(|name| cluster.write(other, &name, set()));
            cluster.lagging = Some(lagging);
            names("new", 0..200).for_each(|name| cluster.write(other, &name, set()));
            names("old", 0..100).for_each(|name| cluster.write(other, &name, Op::Delete));
            let expected: BTreeSet<String> = names("new", 0..200).chain(names("old", 100..200)).collect();
            for at in 0..nodes {
                for limit in [7, 1_000] {
                    let keys = cluster.scan(at, limit);
                    assert_eq!(keys.len(), expected.len(), "each once, at {at} while {lagging} lags behind");
                    assert_eq!(keys.into_iter().collect::<BTreeSet<_>>(), expected);
                }
            }
        }
    }
}

#[test]
fn a_scan_uses_the_remaining_owners() {
    let mut cluster = start(3);
    names("k", 0..50).for_each(|name| cluster.write(1, &name, set()));
    cluster.unreachable = vec![0];
    assert_eq!(cluster.scan(1, 100).len(), 50, "an unresponsive owner is replaced");
    cluster.unreachable = vec![0, 2];
    assert_eq!(cluster.scan(1, 100).len(), 50, "the last owner answers alone");
    let scan = ScanRequest { limit: 100, ..ScanRequest::new(Partition(0)) };
    cluster.scan_errors = Some(Vec::new());
    let refused = cluster.scan_page(1, scan);
    assert!(matches!(refused, Err(RequestError::Unavailable { needed: 2, reachable: 1, .. })), "{refused:?}");
}

/// The first rows of the key have expired, but a later row is live.
#[test]
fn a_large_key_is_listed_if_a_later_row_is_live() {
    let mut cluster = start(3);
    let add = |numbers: std::ops::Range<usize>| Op::SetAdd { members: names("m", numbers).map(Bytes::from).collect() };
    cluster.write(1, "large", add(0..1_000));
    let at_ms = Some(cluster.now.wall_ms + 1_000);
    cluster.write(1, "large", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
    cluster.pass(2);
    assert_eq!(cluster.scan(0, 10).len(), 0);
    cluster.write(1, "large", Op::SetAdd { members: vec![Bytes::from_static(b"z")] });
    assert_eq!(cluster.scan(0, 10), ["large"]);
}

/// Two empty pages from wiped owners must not form a majority.
#[test]
fn wiped_owners_do_not_hide_keys() {
    let mut cluster = start(3);
    names("k", 0..50).for_each(|name| cluster.write(0, &name, set()));
    cluster.wipe(1);
    cluster.wipe(2);
    for at in 0..3 {
        assert_eq!(cluster.scan(at, 100).len(), 50, "at {at}");
    }
}

#[test]
fn a_large_expired_key_is_not_listed() {
    let mut cluster = start(3);
    for part in 0..9 {
        let members = names("m", part * 4_000..(part + 1) * 4_000).map(Bytes::from).collect();
        cluster.write(1, "large", Op::SetAdd { members });
    }
    assert_eq!(cluster.scan(0, 10), ["large"]);
    let at_ms = Some(cluster.now.wall_ms + 10);
    cluster.write(1, "large", Op::SetDeadline { at_ms, condition: DeadlineCondition::Always });
    cluster.now.wall_ms += 20;
    assert_eq!(cluster.scan(0, 10).len(), 0);
}
