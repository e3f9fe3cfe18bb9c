//! Stores the data of a scenario's neighbours, and runs their jobs through a native client of their own.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream;
use tidewater::data::id::mix64;
use tidewater::data::op::{Condition, SetExpiry};
use tidewater::{Client, ClientError, ClientOptions};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::steps::{Step, Steps, Work};
use crate::cluster::Outcome;
use crate::report::format;
use crate::results::JobFigures;
use crate::wait::retry;
use crate::{each, lock};

/// Values of this size are stored in the same blocks as small ones, and therefore displace them from the cache.
const PRELOAD_VALUE_BYTES: u64 = 3 << 10;
const EXPIRING_VALUE_BYTES: u64 = 100;
/// Every value is a slice of this much incompressible data. It exceeds the largest value.
const NOISE_BYTES: u64 = 9 << 20;
const WRITES_IN_FLIGHT: usize = 64;
const MEMBERS_PER_WRITE: u64 = 1_000;
const SET_WRITES_IN_FLIGHT: usize = 4;
/// The number of keys that `large-values` overwrites in turn.
const LARGE_KEYS: u64 = 8;
/// The number of keys whose writes predict how long all expiring keys take.
const SAMPLE_KEYS: u64 = 5_000;
const EXPIRY_ATTEMPTS: u32 = 3;
/// The timeout of a request, and the time for which a failed write of the preload is repeated.
const TIMEOUT: Duration = Duration::from_secs(30);
const DELETE_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_PAUSE_MS: u64 = 200;

/// The neighbours of one run. Steps are identified by their index in [`Steps::timed`].
pub(crate) struct Neighbours {
    client: Client,
    noise: Bytes,
    jobs: BTreeMap<usize, Job>,
}

struct Job {
    /// `None` for an expiry, which the nodes carry out by themselves.
    task: Option<JoinHandle<()>>,
    figures: Arc<Mutex<JobFigures>>,
}

impl Drop for Job {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
    }
}

impl Neighbours {
    pub async fn connect(options: ClientOptions) -> Outcome<Self> {
        let client = Client::connect(options).await?.within(TIMEOUT);
        Ok(Self { client, noise: each::noise("neighbours", NOISE_BYTES as usize).into(), jobs: BTreeMap::new() })
    }

    /// Stores the data of `preload` and the sets that will be deleted.
    pub async fn preload(&self, steps: &Steps, announce: impl Fn(&str)) -> Outcome<()> {
        if steps.preload_bytes > 0 {
            announce(&format!("preloading {} of other data", format::bytes(steps.preload_bytes)));
            let keys = steps.preload_bytes.div_ceil(PRELOAD_VALUE_BYTES);
            self.write_strings("preload", keys, PRELOAD_VALUE_BYTES, SetExpiry::Never).await?;
        }
        for (at, step) in steps.timed.iter().enumerate() {
            let Work::DeleteSet { members } = step.work else { continue };
            announce(&format!("preloading a set of {members} members"));
            let add = |write: u64| {
                let numbers = write * MEMBERS_PER_WRITE..members.min((write + 1) * MEMBERS_PER_WRITE);
                let names: Vec<String> = numbers.map(|number| format!("member:{number:09}")).collect();
                async move { self.client.add_to_set(set_key(at), names).await.map(drop) }
            };
            write_all(0..members.div_ceil(MEMBERS_PER_WRITE), SET_WRITES_IN_FLIGHT, add).await?;
        }
        Ok(())
    }

    /// Stores the keys of each `expire`, and returns when the warm-up must begin for them to expire on time.
    ///
    /// A key gets its expiry when it is written, so the start of the run is fixed beforehand, from the speed of a sample.
    pub async fn preload_expiring(&self, steps: &Steps, warm_up: Duration, announce: impl Fn(&str)) -> Outcome<()> {
        let expiring = |(at, step): (usize, &Step)| match step.work {
            Work::Expire { keys } => Some((format!("expire:{at}"), keys, step.at)),
            _ => None,
        };
        let groups: Vec<_> = steps.timed.iter().enumerate().filter_map(expiring).collect();
        let total: u64 = groups.iter().map(|(_, keys, _)| keys).sum();
        if total == 0 {
            return Ok(());
        }
        announce(&format!("preloading {total} keys that expire during the run"));
        let (sample, began) = (total.min(SAMPLE_KEYS), Instant::now());
        let much_later = SetExpiry::At(self.client.time_ms() + 30 * 24 * 3_600_000);
        self.write_strings("sample", sample, EXPIRING_VALUE_BYTES, much_later).await?;
        let mut expected = began.elapsed().mul_f64(total as f64 / sample as f64);
        for _ in 0..EXPIRY_ATTEMPTS {
            let allowed = expected.mul_f64(1.4) + Duration::from_secs(2);
            let (began, began_ms) = (Instant::now(), self.client.time_ms());
            for (name, keys, at) in &groups {
                let expiry = SetExpiry::At(began_ms + (allowed + warm_up + *at).as_millis() as u64);
                self.write_strings(name, *keys, EXPIRING_VALUE_BYTES, expiry).await?;
            }
            expected = began.elapsed();
            if let Some(left) = allowed.checked_sub(expected) {
                sleep(left).await;
                return Ok(());
            }
            announce("that took longer than expected; writing them again with a later expiry");
        }
        Err("the expiring keys could not be written in a predictable time; is the machine busy?".into())
    }

    async fn write_strings(&self, name: &str, keys: u64, bytes: u64, expiry: SetExpiry) -> Outcome<()> {
        let write = |number: u64| async move {
            let (key, value) = (format!("neighbour:{name}:{number}"), value(&self.noise, number, bytes));
            self.client.set_if(key, value, Condition::Always, expiry).await.map(drop)
        };
        write_all(0..keys, WRITES_IN_FLIGHT, write).await
    }

    /// Starts a neighbour's job.
    pub fn begin(&mut self, at: usize, step: &Step) {
        let figures = Arc::new(Mutex::new(JobFigures { text: step.text.clone(), ..JobFigures::default() }));
        let (client, counts) = (self.client.clone(), figures.clone());
        let task = match step.work {
            Work::LargeValues { bytes, every } => {
                Some(tokio::spawn(move_large_values(client, at, self.noise.clone(), bytes, every, counts)))
            }
            Work::DeleteSet { .. } => {
                lock(&figures).is_unfinished = true;
                Some(tokio::spawn(delete_set(client.within(DELETE_TIMEOUT), at, counts)))
            }
            _ => None,
        };
        self.jobs.insert(at, Job { task, figures });
    }

    pub fn is_over(&self, at: usize) -> bool {
        self.jobs.get(&at).and_then(|job| job.task.as_ref()).is_none_or(JoinHandle::is_finished)
    }

    pub fn end(&mut self, at: usize) {
        self.jobs.get(&at).iter().flat_map(|job| &job.task).for_each(JoinHandle::abort);
    }

    /// Closes the connections, which also makes the nodes give up an unfinished deletion, and returns each job's figures.
    pub fn finish(&self) -> Vec<JobFigures> {
        self.client.close();
        self.jobs.values().filter(|job| job.task.is_some()).map(|job| lock(&job.figures).clone()).collect()
    }
}

fn set_key(step: usize) -> String {
    format!("neighbour:set:{step}")
}

fn value(noise: &Bytes, number: u64, bytes: u64) -> Bytes {
    let from = mix64(number) % (NOISE_BYTES - bytes);
    noise.slice(from as usize..(from + bytes) as usize)
}

/// Makes the idempotent `write` for each number, and repeats it after an error.
async fn write_all<F>(numbers: Range<u64>, in_flight: usize, write: impl Fn(u64) -> F) -> Outcome<()>
where
    F: Future<Output = Result<(), ClientError>>,
{
    each::drive(0..in_flight, stream::iter(numbers.map(Ok)), async |_, number| {
        let written = retry(TIMEOUT, RETRY_PAUSE_MS, || write(number)).await;
        written.map_err(|error| format!("the preload failed: {error}").into())
    })
    .await
}

/// Counts a request, and returns true if it succeeded.
fn record<T>(figures: &Mutex<JobFigures>, began: Instant, result: Result<T, ClientError>) -> bool {
    let mut figures = lock(figures);
    figures.requests += 1;
    figures.slowest_us = figures.slowest_us.max(began.elapsed().as_micros() as u64);
    if let Err(error) = &result {
        figures.failed += 1;
        figures.first_error.get_or_insert_with(|| error.to_string());
    }
    result.is_ok()
}

async fn move_large_values(
    client: Client,
    step: usize,
    noise: Bytes,
    bytes: u64,
    every: Duration,
    figures: Arc<Mutex<JobFigures>>,
) {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0..u64::MAX {
        ticks.tick().await;
        let (key, began) = (format!("neighbour:large:{step}:{}", number % LARGE_KEYS), Instant::now());
        let written = client.set(key.clone(), value(&noise, number, bytes)).await;
        record(&figures, began, written);
        let began = Instant::now();
        let read = client.get(key).await;
        record(&figures, began, read);
    }
}

/// Deletes the set. After an error, the next attempt continues with the remaining members.
async fn delete_set(client: Client, step: usize, figures: Arc<Mutex<JobFigures>>) {
    loop {
        let began = Instant::now();
        let deleted = client.delete(set_key(step)).await;
        if record(&figures, began, deleted) {
            lock(&figures).is_unfinished = false;
            return;
        }
        sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
    }
}
