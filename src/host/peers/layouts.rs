//! Tracks which members share this node's layout, and whether the node may serve requests.
//!
//! Nodes with different layouts exchange no data. Writes acknowledged under a wrong layout are not replicated and are
//! lost when the layout is corrected and the data directory is replaced. A node cannot know which layout is right, so
//! the larger group keeps serving and the other nodes refuse requests.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::data::id::NodeId;

/// The reason given to clients and in the log while this node refuses requests because at least as many members have a
/// different cluster layout as have this node's.
pub const OUTVOTED_TEXT: &str = "its [layout] differs from that of other members, and too few have the same: compare it on all \
     nodes (`tidewater status` names who differs), correct it where it is wrong, and restart those nodes";

#[derive(Default)]
pub struct Layouts {
    /// For each member contacted since start-up, whether its layout matched at the last contact. Unreachable members
    /// still count: a node with the wrong layout must not start serving because it is partitioned, and a node with the
    /// right one must not stop because its peers are down.
    met: Mutex<HashMap<NodeId, bool>>,
    outvoted: AtomicBool,
}

impl Layouts {
    /// Records whether `member` has the same layout as this node.
    pub fn meet(&self, member: NodeId, alike: bool) {
        let mut met = self.met.lock().expect("no code panics under the lock");
        met.insert(member, alike);
        let outvoted = is_outvoted(&met);
        let before = self.outvoted.swap(outvoted, Ordering::Relaxed);
        drop(met);
        match (before, outvoted) {
            (false, true) => tracing::error!("refusing requests: {OUTVOTED_TEXT}"),
            (true, false) => tracing::info!("enough members have the same [layout]: accepting requests again"),
            _ => {}
        }
    }

    pub fn is_outvoted(&self) -> bool {
        self.outvoted.load(Ordering::Relaxed)
    }
}

/// Returns true if the members with a different layout are at least as many as those with this one, counting this node.
///
/// One misconfigured member cannot stop a node that has ever contacted a matching one. It does stop a node that has
/// contacted no other member, as in a two-node cluster; this costs little, because a single node rarely forms a quorum.
fn is_outvoted(met: &HashMap<NodeId, bool>) -> bool {
    let alike = met.values().filter(|alike| **alike).count();
    met.len() - alike > alike
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_larger_group_keeps_serving() {
        let outvoted = |met: &[(u64, bool)]| {
            let layouts = Layouts::default();
            for (member, alike) in met {
                layouts.meet(NodeId(*member), *alike);
            }
            layouts.is_outvoted()
        };
        assert!(!outvoted(&[]), "the others are down");
        assert!(outvoted(&[(1, false), (2, false)]), "the misconfigured node");
        assert!(outvoted(&[(1, false)]), "it has met one of them, or there are only two");
        assert!(!outvoted(&[(2, true), (3, false)]) && !outvoted(&[(3, false), (2, true)]), "the others of three");
        assert!(!outvoted(&[(2, false), (2, true)]), "the member was corrected");
        assert!(outvoted(&[(2, true), (3, true), (2, false), (3, false)]), "all other members changed layout");
        assert!(outvoted(&[(2, true), (3, false), (4, false)]), "in a tie neither half serves");
    }
}
