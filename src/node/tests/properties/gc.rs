//! Garbage collection continues without a fenced owner. `tests/properties/gc.rs` tests the collector of a single node.

use bytes::Bytes;

use super::Cluster;
use crate::data::id::StoreId;
use crate::data::op::{DeadlineCondition, Op, Reply};
use crate::wire::message::{Body, Fence};

/// Only the first owner removes the contents of TTL generation 0. If it is fenced, the next owner must take over.
#[test]
fn expired_rows_are_collected_while_the_first_owner_is_fenced() {
    let mut cluster = Cluster::in_sync(3);
    cluster.ask(1, Op::SetAdd { members: vec![Bytes::from_static(b"m")] });
    let ends = Op::SetDeadline { at_ms: Some(cluster.now.wall_ms + 1_000), condition: DeadlineCondition::Always };
    assert_eq!(cluster.ask(1, ends).result, Ok(Reply::Bool(true)));
    cluster.pass(2);
    cluster.take_down(0);
    for node in [1, 2] {
        cluster.inject(
            node,
            node,
            Body::Fences { fences: vec![Fence { node: cluster.id(0), store: StoreId::default() }] },
        );
    }
    cluster.pass(300);
    assert_eq!([cluster.key_rows(1), cluster.key_rows(2)], [0, 0]);
}
