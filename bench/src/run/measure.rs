//! Warms up and measures a prepared run, while its faults play.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{Plan, Progress, announce};
use crate::cluster::Outcome;
use crate::faults::injection::Injection;
use crate::faults::player::{Player, StatusSample};
use crate::load::pace::Rate;
use crate::load::pool::{Pool, Stage};
use crate::load::world::World;
use crate::machine::Meter;
use crate::results::{Cost, Slice};
use crate::{Cpu, Machine};

/// Replies in this first part of the warm-up do not count toward the peak rate, because workers are still connecting.
const CONNECTING_S: f64 = 1.0;

pub(super) struct Measured {
    /// Requests per second, as in [`Setting`].
    pub offered_rate: Option<f64>,
    pub highest_rate: Option<f64>,
    pub slices: Vec<Slice>,
    pub cost: Cost,
    pub machine_cpu_share: f64,
    /// The error that ended the load early.
    pub failed: Option<String>,
    /// True if no request is still in flight.
    pub is_over: bool,
}

pub(super) async fn measure(
    plan: &Plan,
    world: &Arc<World>,
    pool: &mut Pool,
    player: &mut Player<Injection>,
    progress: &mpsc::Sender<Progress>,
) -> Measured {
    let from_us = world.now_us() + plan.args.warm_up.as_micros() as u64;
    let until_us = from_us + plan.duration.as_micros() as u64;
    world.measured_from_us.store(from_us, Ordering::Relaxed);
    world.until_us.store(until_us, Ordering::Relaxed);
    let warmed_up = warm_up(plan, world, pool, player, progress).await;
    let seconds = if world.now_us() < from_us { 0 } else { plan.duration.as_secs() };
    let (cpu, began) = (Cpu::of_this_process(), Instant::now());
    let (machine, mut machine_cpu_share) = (Machine::watch(), 0.0);
    let mut meter = Meter::default();
    let pids = pids(plan, player);
    // The first sample is the baseline, which excludes CPU used before the measured period.
    meter.look(&pids);
    let pids = Arc::new(Mutex::new(pids));
    let mut slices = Vec::new();
    // Both are updated at the end of each whole second.
    let (mut own_us, mut lasted) = (0.0, Duration::ZERO);
    let mut looks = player.looks.clone();
    let ticking = async {
        for at in 1..=seconds {
            let due_us = from_us + at * 1_000_000;
            sleep(Duration::from_micros(due_us.saturating_sub(world.now_us()))).await;
            // Drop a partial last second.
            if world.until_us.load(Ordering::Relaxed) < due_us {
                break;
            }
            meter.look(&crate::lock(&pids));
            let look: Option<StatusSample> = *looks.borrow_and_update();
            let recent = look.filter(|look| world.now_us() < look.at_us + 2_000_000);
            let slice = pool.second().slice((at - 1) as f64, recent.and(world.health.backlog()));
            slices.push(slice.clone());
            let faults = crate::lock(&world.faults_text).clone();
            let measured_s = plan.duration.as_secs_f64();
            // A slow display misses updates instead of delaying the run.
            let _ = progress.try_send(Progress { phase: "measuring".into(), slice: Some(slice), faults, measured_s });
            machine_cpu_share = machine.busy_share().unwrap_or_default();
            (own_us, lasted) = (Cpu::of_this_process().since(cpu).total_us(), began.elapsed());
        }
    };
    let until_s = plan.duration.as_secs_f64();
    let playing = async {
        // A fault may restart nodes, which changes their process IDs.
        let (pids, args) = (pids.clone(), plan.args.server_pids.clone());
        let changed = |injection: &Injection| {
            let now = if args.is_empty() { injection.pids() } else { args.clone() };
            *crate::lock(&pids) = now;
        };
        let played = player.play(until_s, changed).await;
        // A fault that cannot be injected ends the load at once.
        if played.is_err() {
            world.end_now();
        }
        played
    };
    let ((), played) = tokio::join!(ticking, playing);
    let ended = timeout(plan.args.timeout * 4 + Duration::from_secs(10), pool.end()).await;
    let ended = ended.unwrap_or_else(|_| Err("requests in flight at the end of the load did not complete".into()));
    let is_over = ended.is_ok();
    let (highest_rate, warmed_up) = warmed_up.map_or_else(|error| (None, Err(error)), |rate| (rate, Ok(())));
    let failed = warmed_up.and(played).and(ended).err().map(|error| error.to_string());
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    let servers = (!meter.is_empty()).then(|| (meter.used_us(), meter.memory_bytes));
    let cost = cost(&slices, own_us, lasted, (cores, pool.thread_count()), servers);
    let offered_rate = world.pace.get().map(|pace| pace.rate);
    Measured { offered_rate, highest_rate, slices, cost, machine_cpu_share, failed, is_over }
}

/// Starts the load and switches it to an open loop if `--rate` is given. For `--rate N%`, returns the peak rate
/// measured in a closed loop.
async fn warm_up(
    plan: &Plan,
    world: &World,
    pool: &mut Pool,
    player: &mut Player<Injection>,
    progress: &mpsc::Sender<Progress>,
) -> Outcome<Option<f64>> {
    if let Some(Rate::Fixed(rate)) = world.rate {
        world.go_by_the_clock(rate);
    }
    pool.begin(Stage::Run);
    announce(progress, "warming up");
    let mut highest_rate = None;
    if let Some(Rate::Share(share)) = world.rate {
        let warm_up_s = plan.args.warm_up.as_secs_f64();
        player.play_nothing(CONNECTING_S - warm_up_s).await;
        let (before, began) = (pool.warm_up(), Instant::now());
        player.play_nothing(-warm_up_s / 2.0).await;
        let rate = (pool.warm_up() - before) as f64 / began.elapsed().as_secs_f64();
        if world.left_us() == 0 {
            return Ok(None);
        }
        if rate == 0.0 {
            world.end_now();
            return Err("no request succeeded during the warm-up, so --rate has no peak rate to refer to".into());
        }
        announce(progress, &format!("continuing at {:.0}/s; the peak rate is {rate:.0}/s", rate * share));
        world.go_by_the_clock(rate * share);
        highest_rate = Some(rate);
    }
    // Keep consuming status samples until the measured period starts.
    player.play_nothing(0.0).await;
    Ok(highest_rate)
}

/// Computes the cost per successful reply in `slices`.
///
/// The load generator used `own_us` of CPU on `threads` threads during `lasted`. `servers` holds the servers' CPU
/// microseconds and memory bytes.
fn cost(
    slices: &[Slice],
    own_us: f64,
    lasted: Duration,
    (cores, threads): (usize, usize),
    servers: Option<(u64, u64)>,
) -> Cost {
    let answers = slices.iter().map(|slice| slice.done).sum::<u64>().max(1) as f64;
    let share_of = |many: usize| own_us / (lasted.as_micros() as f64 * many as f64).max(1.0);
    Cost {
        own_cpu_share: share_of(cores),
        // At most `cores` threads run at once. The cap is needed because status polling also uses CPU.
        own_thread_share: share_of(threads.min(cores)).min(1.0),
        own_cpu_us_per_operation: own_us / answers,
        server_cpu_us_per_operation: servers.map(|(used_us, _)| used_us as f64 / answers),
        server_memory_bytes: servers.map(|(_, memory_bytes)| memory_bytes),
    }
}

fn pids(plan: &Plan, player: &Player<Injection>) -> Vec<u32> {
    if plan.args.server_pids.is_empty() { player.surgeon.pids() } else { plan.args.server_pids.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_counts_only_successful_replies() {
        let slice = |done, errors| Slice { done, errors, ..Slice::default() };
        let slices = [slice(100, 0), slice(300, 5_000)];
        let cost = |threads| cost(&slices, 800.0, Duration::from_millis(1), (4, threads), Some((2_000, 7)));
        assert_eq!([1, 2, 9].map(|threads| cost(threads).own_thread_share), [0.8, 0.4, 0.2]);
        let cost = cost(1);
        assert_eq!((cost.own_cpu_share, cost.own_cpu_us_per_operation), (0.2, 2.0));
        assert_eq!((cost.server_cpu_us_per_operation, cost.server_memory_bytes), (Some(5.0), Some(7)));
    }
}
