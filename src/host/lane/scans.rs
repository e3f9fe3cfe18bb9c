//! Starts the key scans of clients, and spreads the reads of a round over several batches.

use super::Lane;
use super::prefetch::Waiting;
use crate::data::clock::Now;
use crate::data::failure::Busy;
use crate::data::op::ScanRequest;
use crate::host::reply::ScanReplyTo;
use crate::node::effects::Effects;
use crate::node::event::Event;
use crate::node::replica::Overlay;
use crate::storage::StoreError;

/// The most pages that one lane coordinates at once.
const PAGES_MAX: usize = 64 << 10;

impl Lane {
    pub(super) fn start_scan_round(
        &mut self,
        now: Now,
        scans: Vec<(ScanRequest, ScanReplyTo)>,
        arrived_us: u64,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        self.taken += scans.len();
        let scans =
            scans.into_iter().filter_map(|(scan, reply)| self.admit_scan(now, scan, reply, arrived_us)).collect();
        self.core.handle(now, Event::ScanRound(scans), overlay, out)
    }

    /// Reads this replica's pages for the started rounds, within about half of the batch.
    pub(super) fn read_own_pages(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        while let Some(page) = self.own_pages.pop_front() {
            self.taken += 1;
            match self.find_miss(None, overlay, |shard, cached| shard.rehearse_scan(now, &page.scan, cached)) {
                Some(miss) => self.park(miss, Waiting::OwnPage(page), 0),
                None => self.core.handle(now, Event::OwnPage(page), overlay, out)?,
            }
            if self.is_half_full() || self.prefetch.parked.is_over_limit() {
                break;
            }
        }
        Ok(())
    }

    /// Returns a ticket and the scan with its remaining time, or refuses the scan.
    fn admit_scan(
        &mut self,
        now: Now,
        scan: ScanRequest,
        reply: ScanReplyTo,
        arrived_us: u64,
    ) -> Option<(u64, ScanRequest)> {
        let waited_us = reply.waited_us(arrived_us, now.mono_us);
        let cause = if reply.is_gone() || waited_us > 0 && waited_us >= scan.timeout_us {
            Busy::ExpiredInQueue
        } else if self.scans.len().max(self.own_pages.len()) >= PAGES_MAX {
            Busy::Resource("too many key scans are running".into())
        } else {
            let ticket = self.ticket();
            self.scans.insert(ticket, reply);
            return Some((ticket, ScanRequest { timeout_us: scan.timeout_us - waited_us, ..scan }));
        };
        reply.answer(Err(cause.at(&self.shared.name)));
        None
    }
}
