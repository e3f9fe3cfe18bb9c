//! Warms Cassandra's JVMs. A peak load would take the cores from their compilers, so most of this load is paced.

use std::time::{Duration, Instant};

use serde::Serialize;

use super::contender::Contender;
use super::turn::Turn;
use super::usage::Compilers;
use super::workload::Workload;
use crate::cluster::Outcome;
use crate::report::format::{percent, rate};

const STEP: Duration = Duration::from_secs(10);
const FIRST_RATE: f64 = 200.0;
/// The share of the machine that the requests may take.
const LOAD_SHARE: f64 = 0.4;
/// Idle compilers together use less than this share of one core. They never stop entirely.
const IDLE_CORES: f64 = 0.04;
/// A compiler with a queue always runs or waits for a core, so fewer such threads than this show that none is starved.
const IDLE_THREADS: f64 = 0.5;
/// The warm-up ends after this many idle steps in a row.
const IDLE_STEPS: u32 = 3;
/// Above this share of Cassandra's CPU, its compilers distort a workload's figures.
pub(super) const COMPILER_SHARE_MAX: f64 = 0.05;
/// The most unmeasured peaks of one workload, so that it leaves time for the others.
const REHEARSALS_MAX: u32 = 8;

#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct WarmUp {
    pub(super) seconds: f64,
    pub(super) requests: u64,
    pub(super) compilers_idle: bool,
}

impl WarmUp {
    /// Loads `cassandra` until its compilers are idle, or until the whole warm-up has taken `limit`.
    pub(super) async fn run(&mut self, cassandra: &Contender, workloads: &[Workload], limit: Duration) -> Outcome<()> {
        let compilers = || Compilers::of(&cassandra.pids).ok_or("/proc does not show the JVMs' compiler threads");
        let cores = std::thread::available_parallelism()?.get() as f64;
        let (mut pace, mut idle_steps) = (FIRST_RATE, 0);
        while idle_steps < IDLE_STEPS && self.seconds < limit.as_secs_f64() {
            let (began, before) = (Instant::now(), compilers()?);
            let step = cassandra.load(workloads, Some(pace), STEP).await?;
            let (used, elapsed) = (compilers()?.since(before), began.elapsed());
            let Compilers { running_us, waiting_us } = used;
            let [busy, load] = [running_us + waiting_us, step.server_cpu_us - running_us + step.client_cpu_us]
                .map(|us| us / elapsed.as_micros() as f64);
            let next = next_rate(step.rate(), load / cores);
            // While the rate still rises, more code may become hot enough to be compiled.
            idle_steps = if are_idle(used, elapsed) && next < pace * 1.25 { idle_steps + 1 } else { 0 };
            self.count(&step);
            eprintln!("warm-up {:4.0} s: {}, {busy:.2} compiler threads busy", self.seconds, rate(step.rate()));
            pace = next;
        }
        self.compilers_idle = idle_steps == IDLE_STEPS;
        Ok(())
    }

    /// Repeats the peak of one workload until it leaves the compilers little to do. A peak makes code hot that a slow mix does not,
    /// and a load at half its rate then lets the compilers catch up. Returns the number of requests.
    pub(super) async fn rehearse(
        &mut self,
        cassandra: &Contender,
        workload: Workload,
        limit: Duration,
    ) -> Outcome<u64> {
        let before = self.requests;
        for _ in 0..REHEARSALS_MAX {
            if self.seconds >= limit.as_secs_f64() {
                self.compilers_idle = false;
                break;
            }
            let peak = cassandra.turn(workload, None, STEP).await?;
            self.count(&peak);
            let share = peak.compiler_cpu_us / peak.server_cpu_us;
            eprintln!("warm-up of {}: {}, compilers took {}", workload.name(), rate(peak.rate()), percent(share));
            if share <= COMPILER_SHARE_MAX {
                break;
            }
            self.count(&cassandra.load(&[workload], Some(peak.rate() / 2.0), STEP * 2).await?);
        }
        Ok(self.requests - before)
    }

    fn count(&mut self, load: &Turn) {
        self.seconds += load.seconds;
        self.requests += load.answered;
    }
}

fn are_idle(Compilers { running_us, waiting_us }: Compilers, elapsed: Duration) -> bool {
    let elapsed_us = elapsed.as_micros() as f64;
    running_us < IDLE_CORES * elapsed_us && running_us + waiting_us < IDLE_THREADS * elapsed_us
}

/// Returns the next rate after a step that reached `rate` with this share of the machine.
fn next_rate(rate: f64, share: f64) -> f64 {
    (rate * (LOAD_SHARE / share.max(f64::EPSILON)).clamp(0.5, 2.0)).max(FIRST_RATE / 4.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starved_compiler_is_not_idle() {
        let idle = |(running_us, waiting_us)| are_idle(Compilers { running_us, waiting_us }, Duration::from_secs(1));
        assert_eq!([(2e4, 1e5), (2e4, 9.8e5), (2e5, 0.0)].map(idle), [true, false, false]);
    }

    #[test]
    fn the_rate_approaches_its_share_of_the_machine_in_bounded_steps() {
        assert_eq!([0.0, 0.32, 0.4, 1.0].map(|share| next_rate(1_000.0, share).round()), [2e3, 1_250.0, 1e3, 500.0]);
        assert_eq!(next_rate(0.0, 1.0), 50.0);
    }
}
