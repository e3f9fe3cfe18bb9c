//! Key scans: coordinates pages merged from a majority of the owners. `key_listing` builds this replica's page, and
//! `node::scan` holds the merge rules.

use crate::data::clock::{AsOf, Hlc, Now};
use crate::data::consistency::{Consistency, Level};
use crate::data::context::Context;
use crate::data::flush::Cutoff;
use crate::data::id::NodeId;
use crate::data::op::{Key, Op, Reply, Request, RequestError, ScanMode, ScanPage, ScanRequest};
use crate::data::types::Type;
use crate::node::coordinator::{Attachment, Origin};
use crate::node::effects::Effects;
use crate::node::event::OwnPage;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::RequestTicket;
use crate::node::replica::Overlay;
use crate::node::scan::{Merged, PageCollector, merge};
use crate::storage::StoreError;
use crate::wire::message::{Body, Ticket, ToldPage};

use super::{Shard, reply};
use crate::node::coordinator::not_in_layout;
use crate::wire::page_reply::PageReply;

/// A client's request for one page of keys, which this shard is coordinating.
pub(super) struct PendingScan {
    ticket: RequestTicket,
    scan: ScanRequest,
    /// The epoch (revision of the agreed layout state) in which the scan started. A layout change waits for scans of
    /// earlier epochs.
    pub epoch: u64,
    asked_us: u64,
    deadline_us: u64,
    /// The next time this scan needs attention: when the awaited owners count as slow, or at its deadline.
    due_us: u64,
    stage: Stage,
    own_read: OwnRead,
}

/// The batch in which the coordinator reads its own replica's page.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum OwnRead {
    AtOnce,
    Later,
    /// The replica may lack an acknowledged serial write, so the other owners must form the majority.
    Never,
}

enum Stage {
    /// Waiting for the owners' pages.
    Collecting(PageCollector),
    /// Reading each key on which the owners' scan pages differ. `merged` is the union of the pages. `owners` is the
    /// number of pages, and each read waits for that many replies. `waiting` counts the reads in flight.
    Reading { merged: Merged, owners: u8, waiting: usize },
}

impl PendingScan {
    pub(super) fn due_us(&self) -> u64 {
        self.due_us
    }
}

impl Shard {
    /// Starts coordinating a client's request for one page of a partition's keys.
    pub(super) fn handle_scan(
        &mut self,
        now: Now,
        ticket: RequestTicket,
        scan: ScanRequest,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        self.start_scan(now, ticket, scan, OwnRead::AtOnce, overlay, out)
    }

    /// Starts all scans of a round without reading any keys.
    pub(super) fn handle_scan_round(
        &mut self,
        now: Now,
        scans: Vec<(RequestTicket, ScanRequest)>,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        scans.into_iter().try_for_each(|(ticket, scan)| match self.pass_scan(now, ticket, scan) {
            Some(scan) => self.start_scan(now, ticket, scan, OwnRead::Later, overlay, out),
            None => Ok(()),
        })
    }

    /// Reads this replica's page for a round, unless the scan has ended.
    pub(super) fn handle_own_page(
        &mut self,
        now: Now,
        OwnPage { ticket, scan }: OwnPage,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let Some(PendingScan { stage: Stage::Collecting(_), due_us, deadline_us, .. }) = self.scans.get_mut(&ticket)
        else {
            return Ok(());
        };
        *due_us = (now.mono_us + self.options.stand_in_after_us).min(*deadline_us);
        let page = self.serve_scan_page(now, &scan, overlay)?;
        self.handle_scan_page(now, self.options.me, ticket, page, overlay, out)
    }

    pub(super) fn start_scan(
        &mut self,
        now: Now,
        ticket: RequestTicket,
        scan: ScanRequest,
        own_read: OwnRead,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let partition = scan.partition;
        if partition.0 >= self.view.layout.partitions {
            let error = RequestError::Protocol(format!("there is no partition {partition}"));
            out.pages.push((ticket, Err(error)));
            return Ok(());
        }
        if !self.view.takes_requests(self.options.me) {
            out.pages.push((ticket, Err(not_in_layout(&self.view, self.options.me))));
            return Ok(());
        }
        let mut up: Vec<NodeId> = self.view.owners(partition).filter(|node| self.view.is_up(*node)).collect();
        up.retain(|node| *node != self.options.me || own_read != OwnRead::Never);
        if up.is_empty() {
            let missing = self.view.owners(partition).map(|node| self.view.name_of(node).to_string()).collect();
            out.pages.push((ticket, Err(RequestError::Unavailable { needed: 1, reachable: 0, missing })));
            return Ok(());
        }
        // As for a read, a level above a majority would have to include the absent members that have held the partition.
        let missing = self
            .view
            .absent_holders(partition)
            .filter(|_| usize::from(scan.owners_min) > self.view.owner_count() / 2 + 1);
        let missing: Vec<String> = missing.map(|node| self.view.name_of(node).to_owned()).collect();
        if !missing.is_empty() {
            let reachable = up.len() as u8;
            out.pages.push((ticket, Err(RequestError::Unavailable { needed: reachable + 1, reachable, missing })));
            return Ok(());
        }
        // Ask responsive owners first. Among them prefer the local replica, unless it is still bootstrapping.
        let me = self.options.me;
        let is_bootstrapping = up.contains(&me) && self.replica.is_bootstrapping(overlay, partition)?;
        up.sort_by_key(|node| (self.coordinator.peers.is_unresponsive(*node), (*node != me) != is_bootstrapping));
        let owners = match self.options.planted {
            InjectedBug::PagesOfOne => 1,
            _ => self.view.owners(partition).count(),
        };
        let deadline_us = now.mono_us.saturating_add(scan.timeout_us.min(self.options.settle_us));
        let collector = PageCollector::new(owners, up).at_least(usize::from(scan.owners_min).min(owners));
        let scanning = PendingScan {
            ticket,
            scan,
            epoch: self.view.epoch(),
            asked_us: now.mono_us,
            deadline_us,
            due_us: deadline_us.min(now.mono_us + self.options.stand_in_after_us),
            stage: Stage::Collecting(collector),
            own_read,
        };
        let asked = self.tickets.issue();
        self.advance_scan(now, asked, scanning, false, overlay, out)
    }

    /// Advances the key scan whose messages carry the ticket `asked`: asks further owners as needed, and merges their
    /// pages once enough have replied or `must_end` is set. Keys on which the pages differ are then read individually.
    fn advance_scan(
        &mut self,
        now: Now,
        asked: Ticket,
        mut scanning: PendingScan,
        must_end: bool,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let Stage::Collecting(mut collector) = scanning.stage else {
            self.scans.insert(asked, scanning);
            return Ok(());
        };
        while let Some(node) = collector.ask_next() {
            if node == self.options.me && scanning.own_read == OwnRead::Later && !must_end {
                // The other owners have as many pages to read, so none counts as slow before this replica has its page.
                scanning.due_us = scanning.deadline_us;
                out.own_pages.push(OwnPage { ticket: asked, scan: scanning.scan.clone() });
            } else if node == self.options.me {
                collector.take(node, self.serve_scan_page(now, &scanning.scan, overlay)?);
            } else {
                let scan = scanning.scan.clone();
                reply(out, node, scan.partition, Body::Scan { ticket: asked, scan });
            }
        }
        if !collector.is_done() && !must_end {
            scanning.stage = Stage::Collecting(collector);
            self.scans.insert(asked, scanning);
            return Ok(());
        }
        if scanning.scan.majority
            && let Some((needed, reachable)) = collector.falls_short()
        {
            let owners = self.view.owners(scanning.scan.partition);
            let is_left_out = |node| node == self.options.me && scanning.own_read == OwnRead::Never;
            let missing =
                owners.filter(|node| !self.view.is_up(*node) || collector.awaits(*node) || is_left_out(*node));
            let missing = missing.map(|node| self.view.name_of(node).to_string()).collect();
            out.pages.push((scanning.ticket, Err(RequestError::Unavailable { needed, reachable, missing })));
            return Ok(());
        }
        let missing = collector.awaited().iter().map(|node| self.view.name_of(*node).to_string()).collect();
        let pages = match collector.end() {
            Ok(pages) => pages,
            Err(refused) => {
                let timeout = RequestError::Timeout { needed: 1, got: 0, missing, mutation: false };
                out.pages.push((scanning.ticket, Err(refused.unwrap_or(timeout))));
                return Ok(());
            }
        };
        if scanning.scan.mode == ScanMode::Cutoff {
            let cutoff =
                pages.into_iter().try_fold(Cutoff::default(), |all, page| page.into_cutoff().map(|own| all.join(own)));
            out.pages.push((scanning.ticket, cutoff.map(PageReply::Cutoff)));
            return Ok(());
        }
        let pages: Vec<ScanPage> = match pages.into_iter().map(PageReply::into_keys).collect() {
            Ok(pages) => pages,
            Err(error) => {
                out.pages.push((scanning.ticket, Err(error)));
                return Ok(());
            }
        };
        let owners = pages.len() as u8;
        let mut merged = merge(pages);
        if scanning.scan.mode == ScanMode::Stored {
            // A flush must also complete a removal that too few owners have. Its last pass ignores the listed type.
            merged.keys.iter_mut().for_each(|(_, kind)| *kind = kind.or(Some(Type::String)));
        }
        let disputed: Vec<(usize, Key)> = merged
            .keys
            .iter()
            .enumerate()
            .filter(|(_, (_, kind))| kind.is_none())
            .map(|(place, (key, _))| (place, key.clone()))
            .collect();
        self.stats.add("scan_keys_read_total", disputed.len() as u64);
        scanning.due_us = scanning.deadline_us;
        scanning.stage = Stage::Reading { merged, owners, waiting: disputed.len() };
        if disputed.is_empty() {
            end(scanning, out);
            return Ok(());
        }
        let timeout_us = scanning.deadline_us.saturating_sub(now.mono_us);
        self.scans.insert(asked, scanning);
        for (place, key) in disputed {
            let consistency = Consistency { read: Level::Count(owners), ..Consistency::default() };
            let request = Request { consistency, timeout_us, ..Request::new(key, Op::Kind) };
            let (coordinator, mut cx) = self.split_coordinator(now, overlay, out);
            coordinator.start(&mut cx, Origin::Scan { ticket: asked, place }, request, Attachment::None, None)?;
        }
        Ok(())
    }

    /// Records an owner's page, or its error, and advances the key scan whose messages carry the ticket `asked`.
    pub(super) fn handle_scan_page(
        &mut self,
        now: Now,
        from: NodeId,
        asked: Ticket,
        page: Result<ToldPage, RequestError>,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let Some(mut scanning) = self.scans.remove(&asked) else { return Ok(()) };
        if let Stage::Collecting(collector) = &mut scanning.stage
            && collector.awaits(from)
        {
            collector.take(from, page);
        }
        self.advance_scan(now, asked, scanning, false, overlay, out)
    }

    /// Records a disconnection error in every scan that is waiting for a page from this node.
    pub(super) fn disconnect_scans(
        &mut self,
        now: Now,
        node: NodeId,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let awaits = |scanning: &PendingScan| match &scanning.stage {
            Stage::Collecting(collector) => collector.awaits(node),
            Stage::Reading { .. } => false,
        };
        let concerned: Vec<Ticket> =
            self.scans.iter().filter(|(_, scanning)| awaits(scanning)).map(|(asked, _)| *asked).collect();
        for asked in concerned {
            let error = RequestError::Disconnected { node: self.view.name_of(node).to_string(), mutation: false };
            self.handle_scan_page(now, node, asked, Err(error), overlay, out)?;
        }
        Ok(())
    }

    /// Keeps the clocks of the owners running whose pages are outstanding.
    pub(super) fn expect_pages(&mut self) {
        for scanning in self.scans.values() {
            let Stage::Collecting(collector) = &scanning.stage else { continue };
            for node in collector.awaited().iter().filter(|node| **node != self.options.me) {
                self.coordinator.peers.expect(*node, scanning.scan.partition, scanning.asked_us);
            }
        }
    }

    /// Makes the timer of every scan due that awaits a page from this node.
    pub(super) fn wake_scans(&mut self, now: Now, node: NodeId) {
        for scanning in self.scans.values_mut() {
            if matches!(&scanning.stage, Stage::Collecting(collector) if collector.awaits(node)) {
                scanning.due_us = now.mono_us;
            }
        }
    }

    /// Handles scan timers. When an owner is slow, another one is asked. If none is left and the awaited owners are
    /// unresponsive, or the deadline has passed, the scan proceeds with the pages that it has.
    pub(super) fn handle_scan_timeouts(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let due: Vec<Ticket> =
            self.scans.iter().filter(|(_, scanning)| scanning.due_us <= now.mono_us).map(|(asked, _)| *asked).collect();
        for asked in due {
            let Some(mut scanning) = self.scans.remove(&asked) else { continue };
            let late = scanning.deadline_us <= now.mono_us;
            match &mut scanning.stage {
                Stage::Collecting(collector) => {
                    // Keep waiting for an owner that is slow but responsive: it may hold keys that no other page lists.
                    let is_silent = |node: &NodeId| self.coordinator.peers.is_unresponsive(*node);
                    // A scan whose level is not met yet could only fail, so it uses all of its timeout.
                    let is_unmet = scanning.scan.owners_min > 1 && collector.falls_short().is_some();
                    let must_end = collector.hurry() && !is_unmet && collector.awaited().iter().all(is_silent) || late;
                    scanning.due_us = scanning.deadline_us.min(now.mono_us + self.options.stand_in_after_us);
                    self.advance_scan(now, asked, scanning, must_end, overlay, out)?;
                }
                Stage::Reading { owners, .. } => {
                    let needed = *owners;
                    let error = RequestError::Timeout { needed, got: 0, missing: Vec::new(), mutation: false };
                    out.pages.push((scanning.ticket, Err(error)));
                }
            }
        }
        Ok(())
    }

    /// Applies the results of the per-key type lookups to their scans, and replies to each scan that is now complete.
    pub(super) fn apply_scan_lookups(&mut self, out: &mut Effects) {
        for (asked, place, result) in std::mem::take(&mut out.kinds) {
            let Some(mut scanning) = self.scans.remove(&asked) else { continue };
            let Stage::Reading { merged, waiting, .. } = &mut scanning.stage else { continue };
            match result {
                Ok(reply) => {
                    merged.keys[place].1 = if let Reply::Kind(kind) = reply { kind } else { None };
                    *waiting -= 1;
                    if *waiting == 0 {
                        end(scanning, out);
                    } else {
                        self.scans.insert(asked, scanning);
                    }
                }
                Err(error) => out.pages.push((scanning.ticket, Err(error))),
            }
        }
    }

    /// Fails every in-flight scan, because the store failed or the node is stopping.
    pub(super) fn fail_scans(&mut self, out: &mut Effects, error: impl Fn(bool) -> RequestError) {
        let failed = std::mem::take(&mut self.scans).into_values();
        out.pages.extend(failed.map(|scanning| (scanning.ticket, Err(error(false)))));
    }

    /// Reads what this replica's page for a scan reads.
    pub(crate) fn rehearse_scan(&self, now: Now, scan: &ScanRequest, overlay: &Overlay) -> Result<(), StoreError> {
        if scan.mode == ScanMode::Cutoff {
            return Ok(());
        }
        self.key_lister.rehearse(overlay, scan, AsOf { wall_ms: now.wall_ms, floor: Hlc(0) })
    }

    /// Returns this replica's page for a scan. Returns an `Unavailable` error while a full sync is filling the
    /// partition, because the page would be incomplete.
    pub(super) fn serve_scan_page(
        &mut self,
        now: Now,
        scan: &ScanRequest,
        overlay: &Overlay,
    ) -> Result<Result<ToldPage, RequestError>, StoreError> {
        let is_empty = self.replica.state(overlay, scan.partition)?.seen == Context::default();
        let is_filling = self.background.repair.anti_entropy.promised(scan.partition).is_some()
            || self.replica.is_replaying(scan.partition)
            || is_empty && self.background.repair.anti_entropy.is_pulling(scan.partition);
        if !is_filling && self.view.is_holder(scan.partition, self.options.me) {
            let is_bootstrapping = self.replica.is_bootstrapping(overlay, scan.partition)?;
            let as_of = self.replica.as_of(overlay, now, scan.partition)?;
            let page = match scan.mode {
                ScanMode::Cutoff => PageReply::Cutoff(Cutoff::of(&self.replica.state(overlay, scan.partition)?.seen)),
                ScanMode::Stored => PageReply::Keys(self.key_lister.page(overlay, scan, as_of, &[])?),
                ScanMode::Full | ScanMode::Short => {
                    let flushes: Vec<_> = self.background.flushes.records(scan.partition).collect();
                    PageReply::Keys(self.key_lister.page(overlay, scan, as_of, &flushes)?)
                }
            };
            return Ok(Ok(ToldPage { page, novice: is_bootstrapping }));
        }
        let missing = vec![self.view.name_of(self.options.me).to_string()];
        Ok(Err(RequestError::Unavailable { needed: 1, reachable: 0, missing }))
    }
}

/// Replies to the client with the merged page, leaving out keys that turned out not to exist.
fn end(scanning: PendingScan, out: &mut Effects) {
    if let Stage::Reading { merged, .. } = scanning.stage {
        let keys = merged.keys.into_iter().filter_map(|(key, kind)| Some((key, kind?))).collect();
        out.pages.push((scanning.ticket, Ok(PageReply::Keys(ScanPage { keys, next: merged.next }))));
    }
}
