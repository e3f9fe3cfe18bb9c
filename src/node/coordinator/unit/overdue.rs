//! Sends an owner the bundles that it has missed, before a later write can give it a part of one.
//!
//! For example, n1 moves a job while its links are cut. Once they are back, a pop finds the queue empty and repeats the removal
//! (`confirm::unshared`). Only the disk of n1 would then have the job. The log, whose pages keep the move whole, therefore
//! goes ahead of that pop.

use std::collections::BTreeMap;

use super::Units;
use super::bundle::HEARD_US;
use crate::data::context::Context;
use crate::data::id::{Dot, NodeId, Partition};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::storage::StoreError;
use crate::wire::codec;
use crate::wire::message::{Body, LogRow};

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

impl Units {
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
            let since_us = now_us.saturating_sub(HEARD_US + cx.peers.hedge_us([node], []));
            let waiting = self.bundles.last_sent_before(partition, since_us);
            let Overdue { failed, sent_us } = &mut self.bundles.overdue;
            let seen = &cx.replica.state(cx.overlay, partition)?.seen;
            if failed.get(&partition).is_some_and(|last| !lacks_up_to(theirs, seen, *last)) {
                failed.remove(&partition);
            }
            let last = waiting.filter(|last| lacks_up_to(theirs, seen, *last)).max(failed.get(&partition).copied());
            let is_due = sent_us.get(&(partition, node)).is_none_or(|at_us| *at_us <= since_us);
            let Some(last) = last.filter(|_| is_due) else { continue };
            sent_us.retain(|(_, owner), _| cx.view.is_up(*owner));
            sent_us.insert((partition, node), now_us);
            let entries = log_up_to(cx, partition, theirs.clone(), last)?;
            if !entries.is_empty() {
                let (ticket, key) = (Some(cx.ticket()), running.request.key.clone());
                let body = Body::Repair { ticket, key, rows: Vec::new(), entries, note: None, sync: false };
                cx.send(node, partition, body);
            }
        }
        Ok(())
    }
}

/// Returns true if `theirs` lacks a dot of `seen` that is `last`, or an earlier one of its incarnation.
fn lacks_up_to(theirs: &Context, seen: &Context, last: Dot) -> bool {
    theirs.missing(seen).any(|dots| dots.incarnation == last.incarnation && dots.first <= last.counter)
}

/// Returns the pages of the log that bring an owner with the context `have` up to `last`, as far as half a message holds them.
fn log_up_to(
    cx: &mut RequestContext,
    partition: Partition,
    mut have: Context,
    last: Dot,
) -> Result<Vec<LogRow>, StoreError> {
    let (mut entries, mut bytes_left) = (Vec::new(), cx.options.message_bytes_max / 2);
    while lacks_up_to(&have, &cx.replica.state(cx.overlay, partition)?.seen, last) {
        let page = cx.replica.log_page(cx.overlay, partition, &have, cx.options.page_bytes, bytes_left)?;
        let is_usable = !page.trimmed && !page.entries.is_empty();
        let Some(left) = bytes_left.checked_sub(codec::encoded_len(&page.entries)).filter(|_| is_usable) else { break };
        page.entries.iter().for_each(|entry| _ = have.insert(entry.dot));
        entries.extend(page.entries);
        bytes_left = left;
    }
    Ok(entries)
}
