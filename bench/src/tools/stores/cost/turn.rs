//! One store's turn: a load at the peak or at a fixed rate, and its cost.

use std::cell::{Cell, RefCell};
use std::iter::repeat_n;
use std::time::{Duration, Instant};

use futures_util::stream;
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::time::sleep;

use super::contender::{CONCURRENCY, Contender};
use super::usage::{Compilers, anonymous_bytes};
use super::workload::Workload;
use crate::cluster::Outcome;
use crate::load::pace::Alarm;
use crate::tools::probe;
use crate::{Cpu, each};

/// A store is idle once its three servers use less than this share of one core for [`IDLE_INTERVAL`].
const IDLE_CORES: f64 = 0.2;
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const BUSY_INTERVALS_MAX: u32 = 60;

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Turn {
    pub(super) seconds: f64,
    pub(super) answered: u64,
    /// The requests that failed, or could not be sent because the store had fallen behind.
    pub(super) failed: u64,
    /// At a fixed rate, latency counts from the scheduled time.
    pub(super) p99_us: u64,
    pub(super) server_cpu_us: f64,
    /// The part of `server_cpu_us` that the JIT compilers used.
    pub(super) compiler_cpu_us: f64,
    pub(super) client_cpu_us: f64,
    pub(super) memory_bytes: u64,
}

impl Turn {
    pub(super) fn rate(&self) -> f64 {
        self.answered as f64 / self.seconds
    }

    pub(super) fn cpu_us_per_request(&self) -> f64 {
        self.server_cpu_us / self.answered as f64
    }
}

impl Contender {
    /// Runs a load, and charges it with the work that the servers defer until after its end.
    pub(super) async fn turn(&self, workload: Workload, rate: Option<f64>, duration: Duration) -> Outcome<Turn> {
        let compilers = || Compilers::of(&self.pids).unwrap_or_default();
        let before = compilers();
        let mut turn = self.load(&[workload], rate, duration).await?;
        if turn.answered == 0 {
            return Err(format!("{} answered no request of {}", self.name, workload.name()).into());
        }
        turn.server_cpu_us += self.until_idle().await?;
        turn.compiler_cpu_us = compilers().since(before).running_us;
        Ok(turn)
    }

    /// Waits until the servers are idle, for a limited time. Returns the CPU microseconds of the busy intervals.
    pub(super) async fn until_idle(&self) -> Outcome<f64> {
        let mut busy_us = 0.0;
        for _ in 0..BUSY_INTERVALS_MAX {
            let pause = async {
                sleep(IDLE_INTERVAL).await;
                Ok(())
            };
            let ((), used_us) = probe::cpu_us(&self.pids, pause).await?;
            if used_us < IDLE_CORES * IDLE_INTERVAL.as_micros() as f64 {
                return Ok(busy_us);
            }
            busy_us += used_us;
        }
        eprintln!("{} is still busy {:?} after its load", self.name, IDLE_INTERVAL * BUSY_INTERVALS_MAX);
        Ok(busy_us)
    }

    /// Sends a mix of `workloads` at `rate`, or without a rate, as fast as the store answers.
    pub(super) async fn load(&self, workloads: &[Workload], rate: Option<f64>, duration: Duration) -> Outcome<Turn> {
        let (alarm, latencies, answered) = (Alarm::new()?, RefCell::new(Histogram::<u64>::new(3)?), Cell::new(0));
        let scheduled = rate.map(|rate| (rate * duration.as_secs_f64()).ceil() as u64);
        let (began, client_before) = (Instant::now(), Cpu::of_this_thread());
        let next_due = async |number: u64| {
            let Some(rate) = rate else { return Ok((began.elapsed() < duration).then(Instant::now)) };
            if Some(number) == scheduled || began.elapsed() > duration * 2 {
                return Ok(None);
            }
            let due = began + Duration::from_secs_f64(number as f64 / rate);
            if let Some(left) = due.checked_duration_since(Instant::now()) {
                alarm.sleep(left).await?;
            }
            Outcome::Ok(Some(due))
        };
        let next_due = &next_due;
        let due =
            stream::try_unfold(0, |number| async move { Ok(next_due(number).await?.map(|due| (due, number + 1))) });
        let requests = each::drive(repeat_n((), CONCURRENCY), due, async |(), due: Instant| {
            let request = self.requests.borrow_mut().next(workloads);
            let is_answered = self.send(&request).await?;
            answered.set(answered.get() + u64::from(is_answered));
            Ok(latencies.borrow_mut().record(due.elapsed().as_micros() as u64)?)
        });
        let ((), server_cpu_us) = probe::cpu_us(&self.pids, requests).await?;
        let (latencies, answered) = (latencies.into_inner(), answered.get());
        Ok(Turn {
            seconds: began.elapsed().as_secs_f64(),
            answered,
            failed: scheduled.unwrap_or(latencies.len()) - answered,
            p99_us: latencies.value_at_quantile(0.99),
            server_cpu_us,
            compiler_cpu_us: 0.0,
            client_cpu_us: Cpu::of_this_thread().since(client_before).total_us(),
            memory_bytes: anonymous_bytes(&self.pids),
        })
    }
}
