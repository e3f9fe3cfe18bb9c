//! Warms Cassandra's JVMs. A peak load would take the cores from their compilers, so this load is paced.

use std::time::{Duration, Instant};

use serde::Serialize;

use super::contender::Contender;
use super::usage::Compilers;
use super::workload::Workload;
use crate::cluster::Outcome;
use crate::report::format::rate;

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

#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct WarmUp {
    pub(super) seconds: f64,
    pub(super) requests: u64,
    pub(super) compilers_idle: bool,
}

impl WarmUp {
    /// Loads `cassandra` until its compilers are idle, or until all calls together have taken `limit`.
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
            self.seconds += elapsed.as_secs_f64();
            self.requests += step.answered;
            eprintln!("warm-up {:4.0} s: {}, {busy:.2} compiler threads busy", self.seconds, rate(step.rate()));
            pace = next;
        }
        self.compilers_idle = idle_steps == IDLE_STEPS;
        Ok(())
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
