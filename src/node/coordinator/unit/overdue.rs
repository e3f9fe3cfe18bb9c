//! Sends an owner the bundles that it has missed, before a later write can give it a part of one.
//!
//! For example, n1 moves a job while its links are cut. Once they are back, a pop finds the queue empty and repeats the removal
//! (`confirm::unshared`). Only the disk of n1 would then have the job. A page of the log, which keeps the move whole, therefore
//! goes ahead of that pop.

use std::collections::BTreeMap;

use super::bundle::HEARD_US;
use crate::data::context::Context;
use crate::data::id::{Dot, NodeId, Partition};
use crate::node::coordinator::request::InFlightRequest;
use crate::node::coordinator::{Coordinator, RequestContext};
use crate::storage::StoreError;
use crate::wire::message::Body;

/// The page may be this many times as large as one of anti-entropy. It must reach all bundles that were in flight at a cut.
const PAGES: usize = 4;

/// The bundles that no other owner is known to have. Each map has at most one entry for each partition or each of its owners.
#[derive(Default)]
pub(super) struct Overdue {
    /// The last dot of the latest bundle that has failed.
    failed: BTreeMap<Partition, Dot>,
    sent_us: BTreeMap<(Partition, NodeId), u64>,
}

impl Overdue {
    pub fn note_failure(&mut self, partition: Partition, last: Dot) {
        let known = self.failed.entry(partition).or_insert(last);
        if known.incarnation != last.incarnation || known.counter < last.counter {
            *known = last;
        }
    }
}

impl Coordinator {
    /// Sends the log to each of `owners` whose causal context lacks a bundle that has failed or is overdue, unless `running` only reads.
    pub(in crate::node::coordinator) fn send_overdue_bundles<'a>(
        &mut self,
        cx: &mut RequestContext,
        running: &InFlightRequest,
        owners: impl Iterator<Item = (NodeId, &'a Context)>,
    ) -> Result<(), StoreError> {
        let (partition, now_us, me) = (running.partition, cx.now.mono_us, cx.options.me);
        if running.needs.is_read() || self.bundles.overdue.failed.is_empty() && !self.bundles.has_settling() {
            return Ok(());
        }
        for (node, theirs) in owners.filter(|(node, _)| *node != me) {
            // A link needs longer than this to break and return.
            let since_us = now_us.saturating_sub(HEARD_US + self.peers.hedge_us([node], []));
            let waiting = self.bundles.last_sent_before(partition, since_us);
            let Overdue { failed, sent_us } = &mut self.bundles.overdue;
            let seen = &cx.replica.state(cx.overlay, partition)?.seen;
            let is_lacking = |last: &Dot| {
                theirs.missing(seen).any(|dots| dots.incarnation == last.incarnation && dots.first <= last.counter)
            };
            if failed.get(&partition).is_some_and(|last| !is_lacking(last)) {
                failed.remove(&partition);
            }
            if !failed.contains_key(&partition) && !waiting.as_ref().is_some_and(is_lacking)
                || sent_us.get(&(partition, node)).is_some_and(|at_us| *at_us > since_us)
            {
                continue;
            }
            sent_us.retain(|(_, owner), _| cx.view.is_up(*owner));
            sent_us.insert((partition, node), now_us);
            let (bytes_max, whole_max) = (PAGES * cx.options.page_bytes, cx.options.message_bytes_max / 2);
            let page = cx.replica.log_page(cx.overlay, partition, theirs, bytes_max.min(whole_max), whole_max)?;
            if !page.trimmed && !page.entries.is_empty() {
                let (ticket, key) = (Some(self.ticket()), running.request.key.clone());
                let body = Body::Repair { ticket, key, rows: Vec::new(), entries: page.entries, note: None, sync: false };
                self.send(cx, node, partition, body);
            }
        }
        Ok(())
    }
}
