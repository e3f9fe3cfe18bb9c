//! The key-scan workload: requests random pages from random nodes during the fault phase.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::World;
use super::events::Event;
use crate::data::id::{Namespace, Partition};
use crate::data::op::{RequestError, ScanPage, ScanRequest};
use crate::data::path::key_hash;
use crate::node::event::Event as Input;
use crate::node::feed::Round;
use crate::node::flush::FlushOrder;
use crate::sim::check::scans;
use crate::sim::random::Random;
use crate::wire::page_reply::PageReply;

/// Maximum pause between two scan requests.
const REST_US: u64 = 300_000;
/// The timeout of each scan request.
const TIMEOUT_US: u64 = 500_000;
/// Scan tickets start here, above those of all other client requests.
const FIRST_TICKET: u64 = 1 << 63;

/// The scan requests that the simulator has sent.
pub struct Scans {
    pub(super) random: Random,
    next: u64,
    asked: BTreeMap<u64, Scan>,
    /// The scans of the Redis frontends, each with its reply once that has arrived. Their clients check the results.
    of_frontends: BTreeMap<u64, Option<Result<PageReply, RequestError>>>,
    /// The latest simulated time at which a node had an unfinished flush of each database.
    flushing_us: BTreeMap<Option<Namespace>, u64>,
}

/// One request for a page of keys, with its reply once that has arrived.
pub struct Scan {
    pub request: ScanRequest,
    pub begun_us: u64,
    pub answer: Option<Result<ScanPage, RequestError>>,
}

impl Scans {
    pub(super) fn new(random: Random) -> Self {
        Self {
            random,
            next: FIRST_TICKET,
            asked: BTreeMap::new(),
            of_frontends: BTreeMap::new(),
            flushing_us: BTreeMap::new(),
        }
    }
}

impl World {
    /// Requests a page from a random node, in the partition of a key that the workload has used, and schedules the next
    /// scan.
    pub(super) fn begin_scan(&mut self) {
        if self.healed || self.now_us >= self.plan.hurt_us {
            return;
        }
        let rest_us = self.scans.random.between(1_000, REST_US);
        self.after(rest_us, Event::Scan);
        let node = self.scans.random.below(self.nodes.len() as u64) as usize;
        if self.history.calls.is_empty() || !self.nodes[node].is_running() {
            return;
        }
        let key = self.scans.random.pick(&self.history.calls).request.key.clone();
        let after = self.scans.random.chance(500_000).then(|| key_hash(&key));
        let limit = self.scans.random.between(1, 4) as u32;
        self.excuse_if_stale(node, self.base.partition_of(&key.bytes));
        self.ask_page(node, self.base.partition_of(&key.bytes), after, limit);
    }

    /// Requests a page of the keys of all databases that needs a majority of the owners. Returns the request's ticket.
    pub fn ask_page(&mut self, node: usize, partition: Partition, after: Option<u64>, limit: u32) -> u64 {
        let request =
            ScanRequest { after, limit, timeout_us: TIMEOUT_US, namespace: None, ..ScanRequest::new(partition) };
        let ticket = self.scans.next;
        self.scans.next += 1;
        self.scans.asked.insert(ticket, Scan { request: request.clone(), begun_us: self.now_us, answer: None });
        let process = self.nodes[node].process;
        let wait = self.scans.random.between(50, 500);
        self.after(wait, Event::Input { to: node, process, input: Input::Scan { ticket, scan: request } });
        ticket
    }

    /// Divides a round of the frontend of node `at` among its lanes, and returns the ticket of each page.
    pub(crate) fn submit_round(&mut self, at: usize, scans: Vec<ScanRequest>) -> Vec<u64> {
        let knows_record = self.nodes[at].control.as_ref().is_none_or(|control| control.knows_record());
        let (first, mut shares) = (self.scans.next, BTreeMap::<usize, Vec<_>>::new());
        self.count("sim_scan_rounds", 1);
        for scan in scans {
            let ticket = self.scans.next;
            self.scans.next += 1;
            self.scans.of_frontends.insert(ticket, None);
            self.trace.line(|| format!("{:>10} frontend {at} asks for page {ticket:x}: {scan:?}", self.now_us));
            let Some(lane) = self.nodes[at].lane_of(scan.partition).filter(|_| knows_record) else {
                self.take_page(at, ticket, Err(RequestError::overloaded("the node is starting")));
                continue;
            };
            self.excuse_if_stale(at, scan.partition);
            shares.entry(lane).or_default().push((ticket, scan));
        }
        shares.into_values().for_each(|share| self.push_input(at, Input::ScanRound(share)));
        (first..self.scans.next).collect()
    }

    /// Passes a flush to every lane of node `at`, and returns the tickets of their replies.
    pub(crate) fn submit_flush(&mut self, at: usize, order: &Arc<FlushOrder>) -> Vec<u64> {
        self.trace.line(|| format!("{:>10} frontend {at} orders {order:?}", self.now_us));
        self.submit_to_lanes(at, |ticket| Input::Flush { ticket, order: order.clone() })
    }

    /// Like [`World::submit_flush`], for a round of the change feed.
    pub(crate) fn submit_feed(&mut self, at: usize, round: &Arc<Round>) -> Vec<u64> {
        self.trace.line(|| format!("{:>10} frontend {at} asks {round:?}", self.now_us));
        self.submit_to_lanes(at, |ticket| Input::Feed { ticket, round: round.clone() })
    }

    fn submit_to_lanes(&mut self, at: usize, input: impl Fn(u64) -> Input) -> Vec<u64> {
        let first = self.scans.next;
        for lane in 0..self.nodes[at].lanes.len() {
            let ticket = self.scans.next;
            self.scans.next += 1;
            self.scans.of_frontends.insert(ticket, None);
            self.nodes[at].lanes[lane].inbox.push_back(input(ticket));
            self.want_batch(at, lane);
        }
        (first..self.scans.next).collect()
    }

    pub(super) fn note_flushes(&mut self, at: usize, lane: usize) {
        for database in self.nodes[at].lanes[lane].core.shard.flushing() {
            self.scans.flushing_us.insert(database, self.now_us);
        }
    }

    pub(crate) fn last_flushing_us(&self, database: Namespace) -> u64 {
        self.scans.flushing_us.get(&Some(database)).copied().unwrap_or(0)
    }

    /// Returns true if a working member has an unfinished flush.
    pub(super) fn is_flushing(&self) -> bool {
        let members = self.nodes.iter().filter(|node| !node.failed && self.placement().takes_requests(node.id));
        members.flat_map(|node| &node.lanes).any(|lane| lane.core.shard.flushing().next().is_some())
    }

    /// Returns the pages of a round once all have arrived.
    pub(crate) fn take_round(&mut self, tickets: &[u64]) -> Option<Vec<Result<PageReply, RequestError>>> {
        let pages = &mut self.scans.of_frontends;
        let is_complete = tickets.iter().all(|ticket| pages[ticket].is_some());
        is_complete.then(|| tickets.iter().filter_map(|ticket| pages.remove(ticket)?).collect())
    }

    /// Records a node's reply to a scan request and checks it.
    pub(super) fn take_page(&mut self, at: usize, ticket: u64, answer: Result<PageReply, RequestError>) {
        self.trace.line(|| format!("{:>10} {at} returns page {ticket:x}: {answer:?}", self.now_us));
        let name = if answer.is_ok() { "sim_pages_told" } else { "sim_pages_refused" };
        self.count(name, 1);
        if let Some(page @ None) = self.scans.of_frontends.get_mut(&ticket) {
            *page = Some(answer);
            return self.wake_frontends(self.now_us + 1);
        }
        let Some(scan) = self.scans.asked.get_mut(&ticket).filter(|scan| scan.answer.is_none()) else {
            return self
                .violate("scans", format!("node {at} answered scan {ticket:x}, which is unknown or already answered"));
        };
        scan.answer = Some(answer.and_then(PageReply::into_keys));
        if let Err(message) = scans::judge(self, &self.scans.asked[&ticket]) {
            self.violate("scans", format!("node {at} {message}"));
        }
    }

    /// Returns the reply to a scan request, or `None` if it has not arrived.
    pub fn page(&self, ticket: u64) -> Option<&Result<ScanPage, RequestError>> {
        self.scans.asked.get(&ticket)?.answer.as_ref()
    }
}
