//! The state shared by all workers on all threads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::SmallRng;

use super::history::History;
use super::keys::Distribution;
use super::pace::{Pace, Rate};
use super::workload::Workload;
use crate::check::ledger::Ledger;
use crate::results::Health;
use crate::target::ReceiptSummary;

/// The shortest time for which a forwarding node waits for a running owner.
const PATIENCE_MIN_US: u64 = 100_000;

/// The run's parameters, clock and checker ledger, shared by all workers.
pub struct World {
    pub began: Instant,
    pub ledger: Ledger,
    pub workload: Workload,
    pub distribution: Distribution,
    /// Minimum and maximum value size in bytes.
    pub sizes: (u32, u32),
    /// Requests that each worker has in flight.
    pub pipeline: usize,
    /// Total rate of all workers, or `None` for a closed loop.
    pub rate: Option<Rate>,
    /// The open-loop schedule. The loop is closed until this is set.
    pub pace: OnceLock<Pace>,
    pub workers: usize,
    /// Member names in layout order, followed by the nodes that the scenario adds. Empty if the layout is unknown.
    pub members: Vec<String>,
    /// True if the scenario changes the layout.
    pub resizes: bool,
    /// Read and write quorums intersect, unless a receipt shows a fallback node.
    pub intersecting: bool,
    /// The worst cluster state in which a write acknowledged without a receipt is certain to be on a majority of its
    /// owners. `None` if that is never certain.
    pub majority_while: Option<Health>,
    /// Start of the measured period in microseconds after `began`. Set when the load starts.
    pub measured_from_us: AtomicU64,
    pub until_us: AtomicU64,
    pub health: History,
    /// The active faults, for violation reports.
    pub faults_text: Mutex<String>,
    /// Number of keys that the final check has processed.
    pub looked_at: AtomicU64,
    /// Set to make all workers stop early.
    pub stopped: AtomicBool,
}

impl World {
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    pub fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    /// Converts `at_us` to seconds since the start of the measured period. Negative during the warm-up.
    pub fn at_s(&self, at_us: u64) -> f64 {
        (at_us as f64 - self.measured_from_us.load(Ordering::Relaxed) as f64) / 1e6
    }

    /// Microseconds until the load ends, or 0 if it has ended.
    pub fn left_us(&self) -> u64 {
        if self.is_stopped() { 0 } else { self.until_us.load(Ordering::Relaxed).saturating_sub(self.now_us()) }
    }

    /// Switches to an open loop at `rate` requests per second.
    pub fn go_by_the_clock(&self, rate: f64) {
        self.pace.get_or_init(|| Pace::new(self.now_us(), rate));
    }

    /// Returns the actual seconds of warm-up and of measurement, given the planned `warm_up`.
    pub fn lasted_s(&self, warm_up: Duration) -> (f64, f64) {
        let ended_s = self.at_s(self.until_us.load(Ordering::Relaxed));
        (warm_up.as_secs_f64() + ended_s.min(0.0), ended_s.max(0.0))
    }

    /// Ends the load now, unless it has already ended.
    pub fn end_now(&self) {
        self.until_us.fetch_min(self.now_us(), Ordering::Relaxed);
    }

    pub fn faults_text(&self) -> String {
        let text = self.faults_text.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        match self.health.now() {
            Health::Calm => "no fault was active".into(),
            Health::Healing => "the faults had ended, but the replicas had not converged".into(),
            Health::Hurt => format!("while: {text}"),
        }
    }

    /// Lists the members in the bit set `nodes`, for violation reports.
    pub fn names(&self, nodes: u64) -> String {
        let names = self.members.iter().take(64).enumerate().filter(|(at, _)| nodes & 1 << at != 0);
        let names: Vec<&str> = names.map(|(_, name)| name.as_str()).collect();
        if names.is_empty() { "unknown nodes".into() } else { names.join(" and ") }
    }

    /// Returns the owner bit set to assume for a write that began at `began_us` and has no receipt. All bits represent
    /// an unnamed majority, because any two majorities intersect. 0 means that there may be no majority.
    pub fn owners_unseen(&self, began_us: u64) -> u64 {
        if self.majority_while.is_some_and(|worst| self.health.worst_since(began_us) <= worst) { u64::MAX } else { 0 }
    }

    /// Returns the owner bit set to use for a write with this receipt; see [`World::owners_unseen`] for the special values.
    ///
    /// If the layout changes, node names prove nothing: a majority of the new owners holds every write of a majority of the
    /// old owners, even if the two have no node in common.
    pub fn owners_of(&self, receipt: &ReceiptSummary) -> u64 {
        match self.resizes {
            false => receipt.owner_nodes,
            true if self.majority_while.is_some() && receipt.stand_ins == 0 => u64::MAX,
            true => 0,
        }
    }

    /// Returns true if a node may have sent a request that has just ended to a second owner. A node need not wait for an
    /// owner that was killed meanwhile.
    pub(super) fn may_have_retried(&self, began_us: u64, now_us: u64) -> bool {
        now_us >= began_us + PATIENCE_MIN_US
            || self.health.events().last().is_some_and(|event| event.applied_us.is_none_or(|at_us| at_us > began_us))
    }

    pub fn length(&self, random: &mut SmallRng) -> u32 {
        let (least, most) = self.sizes;
        if least == most { least } else { random.random_range(least..=most) }
    }

    /// A world with one worker, measured from time 0 and without an end.
    pub fn sample(workload: Workload, keys: u32) -> Self {
        Self {
            began: Instant::now(),
            ledger: Ledger::new(9, workload.model, keys),
            workload,
            distribution: Distribution::Uniform,
            sizes: (16, 16),
            pipeline: 1,
            rate: None,
            pace: OnceLock::new(),
            workers: 1,
            members: Vec::new(),
            resizes: false,
            intersecting: true,
            majority_while: Some(Health::Hurt),
            measured_from_us: AtomicU64::new(0),
            until_us: AtomicU64::new(u64::MAX),
            health: History::default(),
            faults_text: Mutex::new(String::new()),
            looked_at: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::register::{End, Register, Wrong};
    use crate::load::events::Edge;

    #[test]
    fn only_a_slow_request_or_one_in_flight_at_an_event_may_have_been_retried() {
        let world = World::sample(Workload::named("mix", None, 0.0).expect("known"), 1);
        assert!(!world.may_have_retried(0, 99_999) && world.may_have_retried(0, 100_000));
        world.health.begin_event(10, Edge::Start, "kill n2");
        assert!(world.may_have_retried(11, 12));
        world.health.finish_event(20);
        assert!(world.may_have_retried(19, 30) && !world.may_have_retried(20, 30));
    }

    #[test]
    fn a_write_to_new_owners_must_replace_a_write_to_the_old_ones() {
        let verdict = |resizes, stand_ins| {
            let world = World { resizes, ..World::sample(Workload::named("mix", None, 0.0).expect("known"), 1) };
            let mut register = Register::default();
            for nodes in [0b00011, 0b11000] {
                let receipt = ReceiptSummary { stand_ins, nodes, owner_nodes: nodes, ..ReceiptSummary::default() };
                let end = End::Acknowledged { at_us: 1, stand_ins: false, nodes, owners: world.owners_of(&receipt) };
                let sequence = register.begin(false).expect("no write is in flight");
                register.end(sequence, false, end);
            }
            register.judge_last(Some(1))
        };
        assert_eq!([verdict(true, 0), verdict(true, 1), verdict(false, 0)], [Some(Wrong::Lost), None, None]);
    }
}
