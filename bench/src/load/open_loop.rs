//! Sends each request of an open loop at its due time, however many earlier requests still wait for a reply.
//!
//! A request takes an idle worker of its home, or a new one. Each home and kind of request has its own limit on the
//! requests in flight, so writes that wait in a partition never delay a read, nor does one side delay another.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use super::clients::Clients;
use super::pace::{Alarm, Pace};
use super::recorder::Recorder;
use super::worker::Worker;
use super::workload::Kind;
use super::world::World;
use crate::results::Limits;
use crate::target::Target;

/// A request that is sent later than this shows that the load generator or the machine was the limit.
const LATE_US: u64 = 100_000;
/// A request that is this far overdue is not sent.
const OVERDUE_US: u64 = 2_000_000;
/// The longest single sleep, because the end of the load may be moved forward meanwhile.
const SLEEP_MAX_US: u64 = 200_000;

/// One thread's view of the schedule.
pub(crate) struct Slots<'a> {
    world: &'a World,
    pace: &'a Pace,
    recorder: &'a Mutex<Recorder>,
    alarm: Alarm,
}

impl<'a> Slots<'a> {
    pub fn new(world: &'a World, pace: &'a Pace, recorder: &'a Mutex<Recorder>) -> io::Result<Self> {
        Ok(Self { world, pace, recorder, alarm: Alarm::new()? })
    }

    /// Claims the next slot, waits for it and returns its number. Returns `None` if the load ends first.
    pub async fn next(&self) -> io::Result<Option<u64>> {
        // A thread that is behind never sleeps, but its workers must still run.
        tokio::task::coop::consume_budget().await;
        self.skip(self.pace.give_up(self.world.now_us().saturating_sub(OVERDUE_US)));
        let number = self.pace.take();
        let due_us = self.pace.due_us(number);
        loop {
            let (now_us, left_us) = (self.world.now_us(), self.world.left_us());
            if left_us == 0 {
                self.skip(number..number + 1);
                self.skip(self.pace.give_up(now_us));
                return Ok(None);
            }
            if now_us >= due_us {
                return Ok(Some(number));
            }
            self.alarm.sleep(Duration::from_micros((due_us - now_us).min(left_us).min(SLEEP_MAX_US))).await?;
        }
    }

    fn skip(&self, numbers: Range<u64>) {
        self.count(numbers, |limits| &mut limits.schedule.unsent);
    }

    /// Counts those of the slots that were due in the measured period. A slot just before its end is not late yet.
    fn count(&self, numbers: Range<u64>, counter: fn(&mut Limits) -> &mut u64) {
        if !numbers.is_empty() {
            let [from_us, until_us] =
                [&self.world.measured_from_us, &self.world.until_us].map(|time| time.load(Ordering::Relaxed));
            let count = self.pace.count(&numbers, &(from_us..until_us.saturating_sub(LATE_US)));
            *counter(&mut crate::lock(self.recorder).limits) += count;
        }
    }

    fn lag_us(&self, number: u64) -> u64 {
        self.world.now_us().saturating_sub(self.pace.due_us(number))
    }
}

/// The requests of one home and one kind.
#[derive(Default)]
struct Queue {
    in_flight: usize,
    /// The slots that wait because the limit on requests in flight is reached.
    waiting: VecDeque<u64>,
}

impl Queue {
    fn drop_overdue(&mut self, slots: &Slots, lag_us: u64) {
        while let Some(&number) = self.waiting.front().filter(|number| slots.lag_us(**number) >= lag_us) {
            self.waiting.pop_front();
            slots.count(number..number + 1, |limits| &mut limits.in_flight.unsent);
        }
    }
}

/// Runs one thread's part of the open loop, and returns its workers once no request is in flight. `hire` creates a
/// further worker for a home. Must be called inside a `LocalSet`.
pub(super) async fn run<T: Target + 'static>(
    slots: &Slots<'_>,
    clients: &Clients,
    (thread, threads): (usize, usize),
    workers: Vec<Worker<T>>,
    mut hire: impl FnMut(usize) -> Worker<T>,
) -> io::Result<Vec<Worker<T>>> {
    // The most recently used worker goes first, so that few connections and sessions are busy.
    let mut idle: Vec<Vec<_>> = (0..clients.home_count()).map(|_| Vec::new()).collect();
    let mut queues: Vec<[Queue; Kind::ALL.len()]> = idle.iter().map(|_| Default::default()).collect();
    for worker in workers {
        idle[clients.home_of(worker.number)].push(Box::new(worker));
    }
    let mut random = SmallRng::seed_from_u64(thread as u64);
    let mut busy: JoinSet<(Box<Worker<T>>, Kind)> = JoinSet::new();
    // Each thread serves all homes in turn, because it has only its share of each home's limit.
    let mut turn = thread;
    let mut next = pin!(slots.next());
    loop {
        let (number, home, kind, late): (_, usize, _, fn(&mut Limits) -> &mut u64) = tokio::select! {
            biased;
            Some(done) = busy.join_next() => {
                let (worker, kind) = done?;
                let home = clients.home_of(worker.number);
                idle[home].push(worker);
                let queue = &mut queues[home][kind as usize];
                queue.in_flight -= 1;
                if slots.world.left_us() == 0 {
                    continue;
                }
                let Some(number) = queue.waiting.pop_front() else { continue };
                (number, home, kind, |limits| &mut limits.in_flight.late)
            }
            number = &mut next => {
                let Some(number) = number? else { break };
                next.set(slots.next());
                turn += 1;
                let home = clients.home_of(turn);
                (number, home, slots.world.workload.choose(&mut random), |limits| &mut limits.schedule.late)
            }
        };
        let queue = &mut queues[home][kind as usize];
        if queue.in_flight >= clients.in_flight_max.div_ceil(threads) {
            queue.drop_overdue(slots, OVERDUE_US);
            queue.waiting.push_back(number);
            continue;
        }
        if slots.lag_us(number) > LATE_US {
            slots.count(number..number + 1, late);
        }
        queue.in_flight += 1;
        let (mut worker, due_us) =
            (idle[home].pop().unwrap_or_else(|| Box::new(hire(home))), slots.pace.due_us(number));
        busy.spawn_local(async move {
            worker.operate(Some(kind), due_us).await;
            (worker, kind)
        });
    }
    queues.iter_mut().flatten().for_each(|queue| queue.drop_overdue(slots, 0));
    let finished = busy.join_all().await.into_iter().map(|(worker, _)| worker);
    Ok(idle.into_iter().flatten().chain(finished).map(|worker| *worker).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::task::LocalSet;

    use super::*;
    use crate::load::values::Seen;
    use crate::load::workload::Workload;
    use crate::target::{Answer, Call, Response};

    /// Answers no write until the load ends, and ends the load after 300 reads.
    struct StuckWrites(Arc<World>);

    impl Target for StuckWrites {
        async fn call(&mut self, calls: &[Call], answers: &mut Vec<Answer>) {
            let is_read = calls[0].verb.is_read();
            if is_read && self.0.looked_at.fetch_add(1, Ordering::Relaxed) == 300 {
                self.0.end_now();
            }
            while !is_read && self.0.left_us() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            answers.push(Answer::plain(Ok(if is_read { Response::Value(Seen::Nothing) } else { Response::Done })));
        }

        async fn call_all(&mut self, _: &[Call], _: &mut Vec<Answer>) {}
    }

    #[tokio::test]
    async fn waiting_writes_starve_no_read_and_an_unsent_request_is_no_error() {
        let world = Arc::new(World::sample(Workload::named("mix", None, 0.0).unwrap(), 100));
        world.until_us.store(60_000_000, Ordering::Relaxed);
        let (pace, recorder) = (Pace::new(0, 2_000.0), Arc::<Mutex<Recorder>>::default());
        let slots = Slots::new(&world, &pace, &recorder).unwrap();
        let clients = Clients { in_flight_max: 5, ..Clients::default() };
        let hire = |_| Worker::new(world.clone(), StuckWrites(world.clone()), 0, recorder.clone());
        let workers = LocalSet::new().run_until(run(&slots, &clients, (0, 1), Vec::new(), hire)).await.unwrap();
        let recorder = recorder.lock().unwrap();
        let [reads, writes] = &recorder.operations(|_| String::new())[..] else { panic!("there are two kinds") };
        assert!(reads.latency.count > 300 && reads.errors.is_empty() && writes.errors.is_empty());
        assert!(workers.len() <= 10 && recorder.limits.in_flight.unsent > 100, "{:?}", recorder.limits);
    }
}
