//! Applies each kind of planned fault to the simulated cluster.

use super::events::Event;
use super::{HOUR_MS, World};
use crate::data::id::mix64;
use crate::node::coordinator::STALL_RECOVERY_US;
use crate::node::event::{Event as Input, News};
use crate::node::last_stop::{RESTART_MS_MAX, StopMark};
use crate::node::shard::Shard;
use crate::sim::disk::Broken;
use crate::sim::exemption::Exemption;
use crate::sim::level_load::has_serial;
use crate::sim::plan::{Fault, Kind, NetworkConditions};
use crate::storage::Storage;

/// The longest time for which a stopping node yields before it exits.
const STOPPING_US_MAX: u64 = 200_000;

impl World {
    pub(super) fn inflict(&mut self, fault: &Fault) {
        let Fault { kind, node, other, for_us, draw, .. } = *fault;
        self.trace.mark(&[self.now_us, 5, kind as u64, node as u64]);
        self.trace.line(|| format!("{:>10} FAULT {fault:?}", self.now_us));
        let count = self.nodes.len();
        let down_us = for_us / 2;
        match kind {
            Kind::Kill => self.kill(node, false, down_us),
            Kind::PowerCut => self.kill(node, true, down_us),
            Kind::CrashLoop => {
                let (down_us, up_us) = (1_000 + draw % 10_000, 2_000 + (draw >> 16) % 40_000);
                for crash in 0..3 + (draw >> 32) % 6 {
                    self.after(crash * (down_us + up_us), Event::Crash { node, down_us });
                }
            }
            Kind::Blackout => {
                for at in 0..count {
                    self.kill(at, true, down_us / 4 + at as u64 * 10_000);
                }
            }
            Kind::Restart if draw % 2 == 1 && self.nodes[node].is_running() => {
                self.nodes[node].gossip.is_stopping = true;
                self.update_yielding(node);
                self.after(draw % STOPPING_US_MAX, Event::Exit { node, process: self.nodes[node].process, down_us });
            }
            Kind::Restart => self.restart_cleanly(node, down_us),
            Kind::Wipe => {
                // The votes of serial commands and of layout changes tolerate a wipe only while all nodes are running.
                let has_votes = self.changes_layout() || has_serial(&self.plan);
                let is_risky = has_votes && !self.nodes.iter().all(|node| node.is_running());
                if self.nodes[node].is_running()
                    && !self.exempts_event(Exemption::VotesAtRisk, self.now_us, is_risky)
                    && self.may_lose_disk()
                {
                    self.kill(node, false, down_us);
                    self.wipe(node);
                }
            }
            Kind::Pause => {
                if self.nodes[node].is_running() {
                    let until = self.now_us + for_us;
                    let held = &mut self.nodes[node];
                    held.paused_until = held.paused_until.max(until);
                    for due in held.pending_requests.values_mut() {
                        *due += for_us + STALL_RECOVERY_US;
                    }
                    let process = held.process;
                    self.after(for_us, Event::Resume { node, process });
                    self.announce_liveness(node);
                    for at in 0..count {
                        self.after(for_us + 100_000, Event::Notice { at, of: node, forced: None });
                    }
                }
            }
            Kind::Slow if self.plan.is_timed() || draw % 4 == 1 => {
                self.nodes[node].slow_links_until = self.now_us + for_us
            }
            Kind::Slow => self.nodes[node].slow_until = self.now_us + for_us,
            Kind::Cut => self.cut(node, other, for_us, true),
            Kind::CutOneWay => self.cut(node, other, for_us, false),
            Kind::Isolate => {
                for other in 0..count {
                    self.cut(node, other, for_us, true);
                }
            }
            Kind::Split => {
                for one in 0..count {
                    for two in one + 1..count {
                        if (draw >> (one % 64)) & 1 != (draw >> (two % 64)) & 1 {
                            self.cut(one, two, for_us, true);
                        }
                    }
                }
            }
            Kind::Suspect => {
                self.after(0, Event::Notice { at: node, of: other, forced: Some(draw % 4 == 0) });
                self.after(for_us, Event::Notice { at: node, of: other, forced: None });
            }
            Kind::ClockStep => {
                let step = (draw % (2 * self.plan.skew_ms + 1)) as i64 - self.plan.skew_ms as i64;
                self.nodes[node].skew_ms = step;
            }
            Kind::DiskError | Kind::ReadError => {
                let reads = kind == Kind::ReadError;
                self.nodes[node].disk.set_broken(if reads { Broken::Reads } else { Broken::Everything });
                self.after(for_us, Event::RepairDisk { node, down_us });
            }
            Kind::FullDisk => self.nodes[node].low_until = self.now_us + for_us,
            Kind::OldDisk => {
                self.nodes[node].disk.back_up();
                self.after(for_us, Event::Restore { node, down_us: down_us.min(1_000_000) });
            }
            Kind::ClockLeap => {
                let skew_ms = self.nodes[node].skew_ms;
                self.nodes[node].skew_ms = if draw % 2 == 0 { HOUR_MS } else { -HOUR_MS };
                self.after(for_us, Event::SetClock { node, skew_ms });
            }
            Kind::Weather => {
                self.weather = if draw % 2 == 0 { self.plan.weather } else { NetworkConditions::FAIR };
            }
            Kind::LinkReset => {
                let (one, two) = (self.nodes[node].id, self.nodes[other].id);
                for (to, of) in [(node, two), (other, one)] {
                    if node != other {
                        let process = self.nodes[to].process;
                        self.after(1, Event::Input { to, process, input: Input::News(News::LinkDown(of)) });
                    }
                }
            }
        }
        self.count(&format!("fault_{}", kind.name()), 1);
    }

    pub(super) fn restart_cleanly(&mut self, node: usize, down_us: u64) {
        if self.nodes[node].is_running() {
            let may_lack = self.nodes[node].shards().any(Shard::may_lack_its_tail);
            let is_whole = !may_lack && !self.nodes[node].lost_own_writes;
            self.stop(node);
            // A node whose store has failed cannot record a clean shutdown.
            if self.nodes[node].disk.sync().is_ok() {
                self.ghost.synced(node);
                // No run lasts long enough for a long stop, so half of the marks are dated back.
                let is_long = !self.plan.is_timed() && mix64(self.now_us ^ down_us) % 2 == 1;
                let at_ms = self.now_of(node).wall_ms.saturating_sub(if is_long { 2 * RESTART_MS_MAX } else { 0 });
                self.nodes[node].stop_mark = if is_whole { StopMark::Clean { at_ms } } else { StopMark::Missing };
            }
            self.after(down_us, Event::Start { node });
        }
    }

    pub(super) fn cut(&mut self, one: usize, two: usize, for_us: u64, both: bool) {
        if one == two {
            return;
        }
        let until = self.now_us + for_us;
        self.cut[one][two] = self.cut[one][two].max(until);
        if both {
            self.cut[two][one] = self.cut[two][one].max(until);
        }
        for (at, of) in [(one, two), (two, one)] {
            // The failure detector may not notice the cut, because indirect probes can succeed.
            if self.chaos.chance(500_000) {
                let wait = self.chaos.between(100_000, 2_000_000);
                self.after(wait, Event::Notice { at, of, forced: None });
            }
        }
        self.after(for_us + 1, Event::Reopen { from: one, to: two });
    }
}
