//! The public items of `tidewater::ring` at commit 20b9660.

use tidewater::ring as _;

mod layout {
    use tidewater::data::id::NodeId;
    use tidewater::ring::layout::{Layout, LayoutError, MEMBERS_MAX, Member, NAME_BYTES_MAX, REPLICAS_MAX, WEIGHT_MAX};
    constants! {
        MEMBERS_MAX: usize; REPLICAS_MAX: u8; NAME_BYTES_MAX: usize; WEIGHT_MAX: u32;
    }
    structs! {
        Layout { version: u64, parent: u64, replicas: u8, partitions: u16, members: Vec<Member> };
        Member { id: NodeId, name: String, zone: String, weight: u32, quic: String, resp: String, http: String };
    }
    enums! {
        LayoutError { NoMembers, TooManyMembers { count: usize, limit: usize }, Replicas { replicas: u8 }, Partitions {
            partitions: u16 }, Name { what: &'static str, name: String }, SameName { name: String }, SameId {
            first: String, second: String }, ForeignId { name: String, id: NodeId, expected: NodeId }, Unsorted {
            first: String, second: String }, Weight { name: String, weight: u32 }, Address { name: String,
            door: &'static str, address: String }, SameAddress { first: String, second: String, address: String } };
    }
    signatures! {
        Layout::first(u8, u16, Vec<Member>) -> Result<Layout, LayoutError>;
        Layout::validate(&Layout) -> Result<(), LayoutError>;
        Layout::shortfall(&Layout) -> Option<String>;
        Layout::placement(&Layout) -> String;
        Layout::hash(&Layout) -> u64;
        Layout::member(&Layout, NodeId) -> Option<&Member>;
        Layout::index_of(&Layout, NodeId) -> Option<usize>;
        Layout::zones(&Layout) -> Vec<&str>;
        Layout::zone_index(&Layout, NodeId) -> Option<u16>;
    }
}

mod slot {
    use std::ops::RangeInclusive;
    use tidewater::data::id::Partition;
    use tidewater::ring::slot::{SLOTS, partition, partition_of_slot, slot, slots_of};
    constants! {
        SLOTS: u16;
    }
    signatures! {
        slot(&[u8]) -> u16;
        partition_of_slot(u16, u16) -> Partition;
        partition(&[u8], u16) -> Partition;
        slots_of(Partition, u16) -> RangeInclusive<u16>;
    }
}

mod table {
    use tidewater::data::id::Partition;
    use tidewater::ring::layout::Layout;
    use tidewater::ring::table::Table;
    signatures! {
        Table::build(&Layout) -> Table;
        Table::preference(&Table, Partition) -> &[u16];
        Table::owner_count(&Table) -> usize;
        Table::owners(&Table, Partition) -> &[u16];
        Table::partitions(&Table) -> u16;
    }
}

mod view {
    use std::sync::Arc;
    use tidewater::data::id::{NodeId, Partition, StoreId};
    use tidewater::data::op::{Key, Whereabouts};
    use tidewater::ring::layout::{Layout, Member};
    use tidewater::ring::view::View;
    fields! {
        View { layout: Arc<Layout> };
    }
    signatures! {
        View::new(Arc<Layout>) -> View;
        View::with_liveness(Arc<Layout>, Vec<bool>) -> View;
        View::all_up(&View) -> View;
        View::with_flags(&View, &[bool]) -> View;
        View::with_up(&View, NodeId, bool) -> View;
        View::with_store(&View, NodeId, StoreId) -> View;
        View::store_of(&View, NodeId) -> StoreId;
        View::owners(&View, Partition).item() -> NodeId;
        View::owner_count(&View) -> usize;
        View::is_owner(&View, Partition, NodeId) -> bool;
        View::stand_ins(&View, Partition).item() -> NodeId;
        View::is_up(&View, NodeId) -> bool;
        View::up(&View) -> &[bool];
        View::up_members(&View).item() -> &Member;
        View::peers_of(&View, NodeId).item() -> &Member;
        View::member(&View, NodeId) -> Option<&Member>;
        View::name_of(&View, NodeId) -> &str;
        View::zone_of(&View, NodeId) -> u16;
        View::zone_name(&View, NodeId) -> &str;
        View::zone_names(&View) -> &[String];
        View::partition_of(&View, &[u8]) -> Partition;
        View::partitions_owned(&View, NodeId).item() -> Partition;
        View::whereabouts(&View, &Key) -> Whereabouts;
    }
}
