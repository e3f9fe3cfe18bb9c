//! Publishes `expired` events. Every owner follows its reminders, and the first reachable one confirms each expiry with a read.

use std::collections::BTreeMap;

use super::Shard;
use crate::data::clock::Now;
use crate::data::consistency::{Consistency, Level};
use crate::data::notification::{EventClass, Notice};
use crate::data::op::{Key, Op, Reply, Request};
use crate::node::coordinator::{Attachment, Origin};
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Overlay;
use crate::node::replica::reminders::Reminders;
use crate::storage::StoreError;
use crate::wire::message::Ticket;

/// The pause between two steps, and the pause while more reminders are due.
const PAUSE_US: u64 = 50_000;
const BUSY_PAUSE_US: u64 = 1_000;
/// A key is examined this long after its expiry, so that a deletion just before it can arrive from another owner.
const GRACE_MS: u64 = 100;
/// A failed read is repeated until this long after the expiry.
const RETRIED_MS: u64 = 5_000;
/// The most reminders in one step, and the most expiries that await their confirmation.
const STEP_MAX: usize = 128;
const UNCONFIRMED_MAX: usize = 512;

#[derive(Default)]
pub(super) struct Expiries {
    /// `None` unless the cluster publishes `expired`.
    pub due_us: Option<u64>,
    /// The expiries before this time were left to the other owners, because this node was not running.
    since_ms: u64,
    /// The keys that are being read, and those whose read has failed, with their times of expiry.
    asked: BTreeMap<Ticket, (Key, u64)>,
    failed: Vec<(Key, u64)>,
    retry_us: u64,
}

impl Expiries {
    /// Takes the results of the confirming reads out of a batch's output.
    #[inline]
    pub fn collect(&mut self, out: &mut Effects) {
        out.kinds.retain(|(ticket, _, result)| {
            let Some((key, at_ms)) = self.asked.remove(ticket) else { return true };
            match result {
                Ok(Reply::Kind(None)) => out.notices.push(Notice { key, event: "expired" }),
                Ok(_) => {}
                Err(_) => self.failed.push((key, at_ms)),
            }
            false
        });
    }
}

impl Shard {
    /// Starts following the stored reminders, if the cluster publishes `expired`.
    pub(super) fn resume_expiries(&mut self, now: Now) {
        if self.view.notified().covers(EventClass::Expired) {
            self.replica.reminders = Reminders::resume(self.replica.share.partitions(self.view.layout.partitions));
            self.expiries = Expiries { due_us: Some(now.mono_us), since_ms: now.wall_ms, ..Expiries::default() };
        }
    }

    /// Starts or stops the reminders if a new view asks for that.
    pub(super) fn switch_expiries(&mut self, now: Now, overlay: &mut Overlay) {
        if self.view.notified().covers(EventClass::Expired) != self.expiries.due_us.is_some() {
            self.expiries = Expiries::default();
            self.replica.reminders.stop(overlay);
            self.resume_expiries(now);
            for partition in self.replica.share.partitions(self.view.layout.partitions) {
                self.replica.reminders.search_anew(overlay, partition);
            }
        }
    }

    #[cold]
    pub(super) fn step_expiries(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (me, until_ms, expiries) = (self.options.me, now.wall_ms.saturating_sub(GRACE_MS), &mut self.expiries);
        // The clock may have been set back.
        expiries.since_ms = expiries.since_ms.min(now.wall_ms);
        expiries.failed.retain(|(_, at_ms)| at_ms.abs_diff(now.wall_ms) < RETRIED_MS);
        let count = STEP_MAX.min(UNCONFIRMED_MAX - expiries.asked.len() - expiries.failed.len());
        let mut expired = Vec::new();
        if expiries.retry_us <= now.mono_us {
            (expired, expiries.retry_us) = (std::mem::take(&mut expiries.failed), now.mono_us + 5 * PAUSE_US);
        }
        for (key, due_ms) in self.replica.reminders.take_due(overlay, until_ms, count)? {
            let partition = self.replica.partition_of(&key);
            Reminders::delete(overlay, partition, &key, due_ms);
            if self.view.is_holder(partition, me)
                && self.replica.has_expired_at(overlay, &key, due_ms, now.wall_ms)?
                && due_ms >= expiries.since_ms
                && self.view.coordinators(partition).find(|node| *node == me || self.view.is_up(*node)) == Some(me)
            {
                expired.push((key, due_ms));
            }
        }
        let pause_us = if self.replica.reminders.has_due(until_ms) { BUSY_PAUSE_US } else { PAUSE_US };
        expiries.due_us = Some(now.mono_us + pause_us);
        if self.options.planted == InjectedBug::ExpiriesUnconfirmed {
            out.notices.extend(expired.drain(..).map(|(key, _)| Notice { key, event: "expired" }));
        }
        let consistency = Consistency { read: Level::Quorum, owners_only: true, ..Consistency::default() };
        for (key, at_ms) in expired {
            let (ticket, request) =
                (self.tickets.issue(), Request { consistency, ..Request::new(key.clone(), Op::Kind) });
            self.expiries.asked.insert(ticket, (key, at_ms));
            self.coordinate(now, Origin::Scan { ticket, place: 0 }, request, Attachment::None, overlay, out)?;
        }
        Ok(())
    }
}
