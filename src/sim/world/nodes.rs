//! The life cycle of a simulated node: starting, store failures, crashes and data loss.

use super::damage;
use super::events::Event;
use super::frontends::is_frontend_ticket;
use super::lanes::Lane;
use super::{COLLECT_REST_US, World};
use crate::data::clock::Now;
use crate::data::id::{NodeId, Partition, StoreId};
use crate::data::op::RequestError;
use crate::node::effects::{ClientReply, Effects};
use crate::node::event::{Event as Input, News};
use crate::node::io::ShardOptions;
use crate::node::lane;
use crate::node::last_stop::{LastStop, StopMark};
use crate::node::log_records;
use crate::node::repair::ReplayPace;
use crate::node::replica::Overlay;
use crate::node::scheduler::Budget;
use crate::node::serial::distrust_votes;
use crate::node::shard::Shard;
use crate::node::shortcuts::Shortcuts;
use crate::ring::lanes::LaneMap;
use crate::sim::check::{receipts, rows};
use crate::sim::disk::Broken;
use crate::sim::oracle::{GlobalDot, Knowledge};
use crate::sim::redis::{FEED, RETAIN_US};
use crate::storage::{Batch, Storage, StoreError};

/// Size of the object cache. It is small, so that evictions are frequent.
const OBJECTS_BYTES: u64 = 8 << 10;

impl World {
    /// Chooses how fast a node replays its own writes after a snapshot. A slow replay is a fault, which healing ends.
    pub(super) fn draw_replay_pace(&mut self) -> ReplayPace {
        // A replay takes an owner out of its quorums, which the availability checker does not expect of a mere partition.
        if self.plan.is_calm() || self.plan.faults.iter().all(|fault| fault.only_separates(self.plan.hurt_us)) {
            return ReplayPace { first_pages: 8_192, pause_us: 0 };
        }
        let pause_us = if self.healed { 1_000 } else { *self.lanes.pick(&[1_000, 10_000, 30_000]) };
        ReplayPace { first_pages: 0, pause_us }
    }

    pub(super) fn start(&mut self, at: usize) {
        let reality: Vec<bool> = (0..self.nodes.len())
            .map(|of| of == at || self.now_us == 0 || self.is_reachable(at, of) || self.chaos.chance(100_000))
            .collect();
        let mark = std::mem::replace(&mut self.nodes[at].stop_mark, StopMark::Missing);
        let last_stop = LastStop::of(mark, self.now_of(at).wall_ms);
        let stores: Vec<StoreId> = self.nodes.iter().map(|node| node.store).collect();
        let node = &mut self.nodes[at];
        node.stores = reality.iter().zip(stores).map(|(up, store)| if *up { store } else { StoreId(0) }).collect();
        node.up = reality;
        node.disk.set_broken(Broken::Nothing);
        self.start_gossip(at);
        self.start_control(at);
        self.choose_incarnation(at, last_stop);
        let view = self.view_of(at);
        let now = self.now_of(at);
        let mut options = ShardOptions::new(self.nodes[at].id);
        options.hint_bytes_max = self.plan.hint_bytes_max;
        options.log_keep_us = self.plan.log_keep_us;
        options.log_entries_max = self.plan.log_entries_max;
        options.page_bytes = self.plan.page_bytes;
        options.entries_max = self.plan.entries_max;
        options.op_id_window_ms = self.plan.op_id_window_ms;
        options.settle_us = self.plan.settle_us;
        options.collect_rest_us = COLLECT_REST_US;
        options.horizon_us = self.plan.horizon_us;
        options.objects_bytes = OBJECTS_BYTES;
        options.store = self.nodes[at].store;
        options.tail_lost = last_stop.may_have_lost_writes();
        options.planted = self.planted;
        let node = &mut self.nodes[at];
        node.process += 1;
        node.lost_own_writes = false;
        node.paused_until = 0;
        node.failed = false;
        node.pending_requests.clear();
        let process = node.process;
        // The number of lanes may change across restarts.
        options.lanes = self.lanes.between(1, self.plan.lanes_max.into()) as u16;
        node.lane_map = LaneMap::of(&view, node.id, options.lanes);
        node.budget = Budget::new(u64::from(options.lanes) * 1_000, now.mono_us);
        node.budget.planted = self.planted;
        // In the plans that limit the log's entries, its bytes sometimes reach their limit first.
        let log_bytes_max = self.plan.log_entries_max.saturating_mul(self.lanes.between(20, 200));
        let pace = self.draw_replay_pace();
        self.unpack_log(at);
        for lane in 0..options.lanes {
            let node = &mut self.nodes[at];
            let mut overlay = Overlay::new(&node.disk as &dyn Storage);
            let (options, incarnation) = (ShardOptions { lane, ..options.clone() }, node.incarnation);
            let mut shard = Shard::start_in(&node.lane_map, options, view.clone(), incarnation, now, &mut overlay)
                .expect("a node starts on a disk that works");
            shard.note_last_stop(last_stop);
            shard.limit_log(log_bytes_max);
            shard.pace_replays(pace);
            if self.plan.kinds.contains(&FEED) {
                match self.plan.log_entries_max {
                    u64::MAX => shard.retain_log(RETAIN_US),
                    _ => shard.retain_log_bytes(log_bytes_max / 2),
                }
            }
            if self.shortcut_seed < u64::MAX / 3 {
                shard.skip_garbage_eagerly();
            }
            shard.set_shortcuts(Shortcuts::declining(self.shortcut_seed, incarnation.0 ^ (u64::from(lane) << 32)));
            if let Some(first) = node.lanes.first() {
                shard.share_flush_barrier(first.core.shard.flush_barrier().clone());
                shard.share_health_board(first.core.shard.health_board().clone());
            }
            if let Some(keep_us) = self.plan.short_id_cache_us() {
                shard.limit_recent_operations(keep_us);
            }
            if let Some(entries) = self.levels.token_entries {
                shard.limit_session_entries(entries);
            }
            let batch = overlay.into_batch();
            node.lanes.push(Lane::new(lane::Lane::new(shard, format!("n{at}")), incarnation, node.disk.staging()));
            if !batch.is_empty() {
                node.disk.commit(&batch, false).expect("a node starts on a disk that works");
                self.note_commit(at, incarnation, &batch, false);
                self.count("sim_starts_with_writes", 1);
            }
        }
        let mut sure =
            (0..self.plan.partitions).map(Partition).filter(|it| !self.damaged && self.ghost.is_sure(at, *it));
        if let Err(message) = sure.try_for_each(|partition| rows::seen(self, at, partition)) {
            self.violate("rows", message);
        }
        self.nodes[at].started_us = self.now_us;
        self.trace.mark(&[self.now_us, 2, at as u64, self.nodes[at].incarnation.0]);
        self.trace.line(|| format!("{:>10} {at} starts as {:?}", self.now_us, self.nodes[at].incarnation));
        self.after(self.plan.sync_every_us, Event::Sync { node: at, process });
        self.open_links(at);
        self.run_all_lanes(at);
    }

    pub(super) fn run_all_lanes(&mut self, at: usize) {
        for lane in 0..self.nodes[at].lanes.len() {
            // One lane's batch may crash the whole process.
            if lane < self.nodes[at].lanes.len() {
                self.run_batch(at, lane);
            }
        }
    }

    pub(super) fn now_of(&self, at: usize) -> Now {
        Now { mono_us: self.now_us + self.nodes[at].mono_offset_us, wall_ms: self.wall_ms(at) }
    }

    /// Queues a client's request for its lane, or news for all lanes.
    pub(super) fn push_input(&mut self, to: usize, input: Input) {
        let partition = match &input {
            Input::Request(call) => {
                self.arrived.insert(call.ticket);
                if self.nodes[to].control.as_ref().is_some_and(|control| !control.knows_record()) {
                    let mut out = Effects::default();
                    out.refuse(call.ticket, RequestError::overloaded("the node does not know the cluster record yet"));
                    return self.flush((to, 0), out);
                }
                self.base.partition_of(&call.request.key.bytes)
            }
            Input::Scan { scan, .. } => scan.partition,
            Input::ScanRound(scans) => scans[0].1.partition,
            Input::OwnPage(page) => page.scan.partition,
            Input::News(news) => {
                for lane in 0..self.nodes[to].lanes.len() {
                    self.nodes[to].lanes[lane].inbox.push_back(Input::News(news.clone()));
                    self.want_batch(to, lane);
                }
                return;
            }
            Input::Peer(_) | Input::Left(_) | Input::Job(_) | Input::Feed { .. } | Input::Flush { .. } => {
                unreachable!("these inputs have their own events")
            }
        };
        if let Some(lane) = self.nodes[to].lane_of(partition) {
            self.nodes[to].lanes[lane].inbox.push_back(input);
            self.want_batch(to, lane);
        }
    }

    pub(super) fn want_batch(&mut self, at: usize, lane: usize) {
        if self.nodes[at].lanes[lane].batch_due || self.nodes[at].paused_until > self.now_us {
            return;
        }
        self.nodes[at].lanes[lane].batch_due = true;
        let process = self.nodes[at].process;
        let lag = if self.nodes[at].slow_until > self.now_us { 15_000 } else { 300 };
        let wait = self.ties.between(1, lag);
        self.after(wait, Event::Batch { node: at, lane, process });
    }

    /// Handles a store failure as the host does: discards the batch's messages and fails all waiting requests.
    pub(super) fn fail(&mut self, at: usize, error: &StoreError) {
        self.count("stores_failed", 1);
        self.trace.line(|| format!("{:>10} {at} fails: {error}", self.now_us));
        let (now, cause) = (self.now_of(at), error.to_string());
        self.nodes[at].failed = true;
        if self.nodes[at].disk.damage_site().is_some() {
            self.after(damage::RESTART_US, Event::RepairDisk { node: at, down_us: 10_000 });
        }
        for lane in 0..self.nodes[at].lanes.len() {
            let out = self.nodes[at].lanes[lane].core.fail(now, cause.clone());
            self.flush((at, lane), out);
            self.want_batch(at, lane);
        }
        // The other requests that the node has started were answered in output that is now discarded.
        let inputs = self.nodes[at].lanes.iter().flat_map(|lane| &lane.inbox);
        let is_waiting =
            |ticket: u64| inputs.clone().any(|input| matches!(input, Input::Request(call) if call.ticket == ticket));
        let mut out = Effects::default();
        for ticket in self.nodes[at].pending_requests.keys().filter(|it| self.arrived.contains(it) && !is_waiting(**it))
        {
            out.refuse(
                *ticket,
                RequestError::StoreFailed { node: format!("n{at}"), cause: cause.clone(), mutation: true },
            );
        }
        self.flush((at, 0), out);
    }

    /// Carries out the effects of the shard number `lane` of node `at`.
    pub(super) fn flush(&mut self, (at, lane): (usize, usize), out: Effects) {
        self.send_all((at, lane), out.sends);
        out.own_pages.into_iter().for_each(|page| self.push_input(at, Input::OwnPage(page)));
        for (ticket, answer) in out.pages {
            self.take_page(at, ticket, answer);
        }
        out.replies.into_iter().for_each(|reply| self.answer(at, reply));
        if let Some(progress) = out.progress {
            self.nodes[at].lanes[lane].progress = progress;
        }
        // The control plane runs beside the lanes, so it cannot stop the node in the middle of a batch.
        for peer in out.greets {
            self.after(0, Event::Greet { node: at, process: self.nodes[at].process, peer });
        }
    }

    fn answer(&mut self, at: usize, reply: ClientReply) {
        let ticket = reply.ticket;
        if self.nodes[at].pending_requests.remove(&ticket).is_none() {
            self.violate("deadlines", format!("node {at} answered {ticket:x}, which is unknown or already answered"));
            return;
        }
        self.trace.mark(&[self.now_us, 3, at as u64, ticket, u64::from(reply.response.result.is_ok())]);
        if is_frontend_ticket(ticket) {
            return self.answer_frontend(at, reply);
        }
        let ClientReply { response, proof, .. } = reply;
        self.levels.proofs.extend(proof.map(|proof| (ticket, *proof)));
        self.trace.line(|| format!("{:>10} {at} answers call {} {response:?}", self.now_us, ticket >> 8));
        let call = &self.history.calls[(ticket >> 8) as usize];
        // `proofs` checks the votes behind a serial answer.
        if !self.levels.is_serial(ticket)
            && let Err(message) = receipts::check(self, at, call, &response)
        {
            self.violate("receipts", message);
        }
        self.note_reply(at, ticket, &response);
        let wait = self.net.between(50, 500);
        self.after(wait, Event::Answer { ticket, response });
    }

    pub(super) fn check_deadlines(&mut self, at: usize) {
        let now_us = self.now_us;
        if let Some((ticket, due)) = self.nodes[at].pending_requests.iter().find(|(_, due)| **due < now_us) {
            let message = format!("node {at} has not answered call {} that was due at {due}", ticket >> 8);
            self.violate("deadlines", message);
        }
    }

    pub(super) fn kill(&mut self, at: usize, power: bool, down_us: u64) {
        if !self.nodes[at].is_running() {
            return;
        }
        self.stop(at);
        if power {
            self.cut_power(at);
        }
        self.after(down_us, Event::Start { node: at });
    }

    /// Adds the event counters of a node's shards to the run's coverage statistics.
    pub(super) fn collect_counts(&mut self, at: usize) {
        for status in self.nodes[at].statuses() {
            for (name, count) in status.stats.iter() {
                *self.coverage.entry(name.to_string()).or_insert(0) += count;
            }
        }
    }

    pub(super) fn stop(&mut self, at: usize) {
        if !self.nodes[at].is_running() {
            return;
        }
        self.collect_counts(at);
        self.nodes[at].lanes.clear();
        self.nodes[at].control = None;
        self.links.range_mut((at, 0)..(at + 1, 0)).for_each(|(_, link)| link.clear());
        self.trace.mark(&[self.now_us, 4, at as u64]);
        self.trace.line(|| format!("{:>10} {at} stops", self.now_us));
        self.nodes[at].pending_requests.clear();
        self.wake_frontends(self.now_us);
        self.nodes[at].reports_closed_port = self.plan.is_calm() || self.chaos.chance(500_000);
        self.announce_liveness(at);
        let id = self.nodes[at].id;
        for other in (0..self.nodes.len()).filter(|other| *other != at) {
            if !self.plan.is_calm() && self.chaos.chance(500_000) {
                let process = self.nodes[other].process;
                let wait = self.chaos.between(100, 500_000);
                self.after(wait, Event::Input { to: other, process, input: Input::News(News::LinkDown(id)) });
            }
        }
    }

    pub(super) fn cut_power(&mut self, at: usize) {
        let before = self.knowledge(at);
        let unsynced = self.nodes[at].disk.unsynced();
        let keep = if self.chaos.chance(500_000) { 0 } else { self.chaos.below(unsynced as u64 + 1) as usize };
        let undone = self.levels.votes.lose_tail(at, self.nodes[at].disk.commits().1 + keep as u64);
        self.nodes[at].disk.cut_power(keep);
        self.nodes[at].boots += 1;
        self.nodes[at].reports_closed_port = false;
        self.ghost.forgot(at, Some((unsynced - keep) as u64), self.now_us);
        self.count("power_cut_batches_lost", (unsynced - keep) as u64);
        self.trace.line(|| format!("{:>10} {at} loses the last {} batches", self.now_us, unsynced - keep));
        self.note_lost(at, &before);
        self.ghost.rewind_serial_dots(|partition| undone.get(&partition).map_or(u64::MAX, |first| first - 1));
    }

    pub(super) fn wipe(&mut self, at: usize) {
        let before = self.knowledge(at);
        self.nodes[at].disk.wipe();
        self.nodes[at].stop_mark = StopMark::NewDisk;
        self.levels.votes.lose_disk(at);
        self.nodes[at].store = StoreId(self.identity.draw());
        self.ghost.forgot(at, None, self.now_us);
        self.trace.line(|| format!("{:>10} {at} is wiped", self.now_us));
        self.note_lost(at, &before);
    }

    pub(super) fn restore(&mut self, at: usize) {
        let before = self.knowledge(at);
        if let Some(lost) = self.nodes[at].disk.restore() {
            self.ghost.forgot(at, Some(lost), self.now_us);
            self.levels.votes.lose_disk(at);
            self.count("sim_disks_restored", 1);
            self.trace.line(|| format!("{:>10} {at} is restored from a backup, losing {lost} batches", self.now_us));
            self.note_lost(at, &before);
            self.distrust_serial_votes(at);
        }
    }

    /// Unpacks the log's records before the first shard would, so that the checkers do not take their entries for new ones.
    fn unpack_log(&mut self, at: usize) {
        let disk = &self.nodes[at].disk;
        let mut overlay = Overlay::new(disk as &dyn Storage);
        log_records::unpack(&mut overlay).expect("a node starts on a disk that works");
        let batch = overlay.into_batch();
        if !batch.is_empty() {
            disk.commit(&batch, false).expect("a node starts on a disk that works");
            self.note_commit(at, self.nodes[at].incarnation, &Batch::new(), false);
        }
    }

    /// Makes a node hear all other owners before it votes. Serial commands tolerate an old disk only in that case.
    fn distrust_serial_votes(&mut self, at: usize) {
        let (disk, mut batch) = (&self.nodes[at].disk, Batch::default());
        let broken = disk.set_broken(Broken::Nothing);
        distrust_votes(disk, &mut batch)
            .and_then(|()| disk.commit(&batch, true))
            .expect("injected errors are disabled");
        self.note_commit(at, self.nodes[at].incarnation, &batch, true);
        self.nodes[at].disk.set_broken(broken);
    }

    pub(super) fn note_lost(&mut self, at: usize, before: &Knowledge) {
        let disk = &self.nodes[at].disk;
        let broken = disk.set_broken(Broken::Nothing);
        self.ghost.reads_anew(at, disk, self.plan.partitions).expect("injected errors are disabled");
        disk.set_broken(broken);
        // The node's acknowledgement of a hint may still be on its way, and the hint's holder then drops the last copy.
        let is_spent = |owner, dot| owner == self.nodes[at].id && self.handed_off.contains(&(at, dot));
        let after: Vec<Knowledge> = (0..self.nodes.len()).map(|node| self.knowledge_without(node, is_spent)).collect();
        let lost = self.ghost.note_lost(before, &after);
        self.count("dots_lost_with_disks", lost as u64);
    }

    pub(super) fn knowledge(&self, at: usize) -> Knowledge {
        self.knowledge_without(at, |_, _| false)
    }

    fn knowledge_without(&self, at: usize, is_spent: impl Fn(NodeId, GlobalDot) -> bool) -> Knowledge {
        let disk = &self.nodes[at].disk;
        let broken = disk.set_broken(Broken::Nothing);
        let knowledge =
            Knowledge::read_without(disk, self.plan.partitions, is_spent).expect("injected errors are disabled");
        disk.set_broken(broken);
        knowledge
    }
}
