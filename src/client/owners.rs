//! The client's copy of the placement, which lets it send a request directly to an owner and save a forwarding hop.

use std::sync::Arc;

use crate::data::id::{NodeId, Partition};
use crate::data::op::Key;
use crate::ring::layout::Layout;
use crate::ring::view::View;

/// The owners of each partition under one layout. It is built once per layout and shared by clones.
#[derive(Clone, Debug)]
pub(crate) struct Owners {
    view: Arc<View>,
    lists: Arc<Vec<Vec<NodeId>>>,
}

impl Owners {
    /// Computes the owners, or fails if the layout has no members or no partitions.
    pub fn of(layout: &Layout) -> Result<Self, String> {
        if layout.members.is_empty() || layout.partitions == 0 {
            return Err("the node sent a layout with no members or no partitions".into());
        }
        let view = View::new(Arc::new(layout.clone()));
        let lists = (0..layout.partitions).map(|number| view.owners(Partition(number)).collect()).collect();
        Ok(Self { view: Arc::new(view), lists: Arc::new(lists) })
    }

    pub fn partition(&self, key: &Key) -> Partition {
        self.view.partition_of(&key.bytes)
    }

    pub fn list(&self, partition: Partition) -> &[NodeId] {
        self.lists.get(usize::from(partition.0)).map(Vec::as_slice).unwrap_or_default()
    }
}
