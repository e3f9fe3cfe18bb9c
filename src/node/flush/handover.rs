//! Passes unfinished flushes on during a layout change, which could otherwise replace all members that store them.

use super::{Flushes, send};
use crate::data::id::NodeId;
use crate::node::context::ShardContext;
use crate::ring::record::Phase;
use crate::ring::view::View;
use crate::wire::flush::FlushNews;

const REPEAT_US: u64 = 500_000;

/// Returns the members that must store this node's records before the current phase ends. Joining members get them in the
/// first phase, before they serve clients. In the last phase, a departing node gives them to the members that stay.
fn recipients(view: &View, me: NodeId) -> Vec<NodeId> {
    let is_listed = |node: NodeId| view.layout.member(node).is_some();
    if view.phase() != Some(if is_listed(me) { Phase::Copy } else { Phase::Release }) {
        return Vec::new();
    }
    let peers = view.peers_of(me).map(|member| member.id);
    peers.filter(|peer| view.is_present(*peer) && is_listed(*peer) != is_listed(me)).collect()
}

impl Flushes {
    /// Sends the records that the current phase still needs. Returns true if there are none.
    pub fn hand_over(&mut self, cx: &mut ShardContext) -> bool {
        let (recipients, now_us) = (recipients(cx.view, cx.options.me), cx.now.mono_us);
        let mut is_done = true;
        for (id, job) in &mut self.jobs {
            let missing: Vec<NodeId> = recipients.iter().copied().filter(|peer| !job.informed.contains(peer)).collect();
            is_done &= missing.is_empty();
            if !missing.is_empty() && job.handover_us <= now_us {
                job.handover_us = now_us + REPEAT_US;
                send(cx.out, &missing, *id, &FlushNews::Running(Box::new(job.record.clone())));
            }
        }
        is_done
    }

    /// Forgets the acknowledgements of former members, which may join again with empty stores.
    pub fn forget_departed(&mut self, view: &View) {
        self.jobs.values_mut().for_each(|job| job.informed.retain(|peer| view.is_active(*peer)));
    }
}
