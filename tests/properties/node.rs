//! One shard with an in-memory store.

use std::sync::Arc;

use tidewater::data::id::{Incarnation, NodeId};
use tidewater::data::op::{Condition, Op, SetExpiry};
use tidewater::internal::data::clock::Now;
use tidewater::internal::node::bare_lane::BareLane;
use tidewater::internal::node::io::ShardOptions;
use tidewater::internal::node::replica::Overlay;
use tidewater::internal::node::shard::Shard;
use tidewater::internal::ring::view::View;
use tidewater::internal::storage::MemoryStore;
use tidewater::ring::layout::{Layout, Member};

/// The time at which every test starts.
pub const START: Now = Now { wall_ms: 1_800_000_000_000, mono_us: 10_000_000 };

pub type Node = BareLane<MemoryStore>;

/// Starts a node with an empty store. The node has not bootstrapped yet.
pub fn start(options: ShardOptions, view: View, incarnation: u64, now: Now) -> Node {
    let store = MemoryStore::default();
    let shard = Shard::start(options, Arc::new(view), Incarnation(incarnation), now, &mut Overlay::new(&store));
    BareLane::new(shard.unwrap(), store)
}

pub fn layout(names: &[&str], replicas: u8) -> Arc<Layout> {
    let member = |name: &str| Member {
        id: NodeId::from_name(name),
        name: name.into(),
        zone: "z".into(),
        weight: 1,
        quic: format!("{name}:1"),
        resp: format!("{name}:2"),
        http: format!("{name}:3"),
    };
    let members = names.iter().map(|name| member(name)).collect();
    Arc::new(Layout { version: 1, parent: 0, replicas, partitions: 8, members })
}

pub fn set(value: &'static str) -> Op {
    Op::Set { value: value.into(), expiry: SetExpiry::Never, condition: Condition::Always, old: false }
}
