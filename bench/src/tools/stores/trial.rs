//! Runs the scenario on one store: start, warm up, measure with faults, wait for recovery and read every key back.

use std::iter::{repeat, repeat_n};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream;
use tokio::sync::{oneshot, watch};

use super::client::Client;
use super::deployment::{self, Deployment};
use super::journal::{Entry, Journal};
use super::results::{Side, Trial};
use super::store::Store;
use super::testbed::Testbed;
use crate::cluster::Outcome;
use crate::faults::player::Player;
use crate::faults::schedule::Schedule;
use crate::load::events::EventCounts;
use crate::load::open_loop::Slots;
use crate::load::pace::Pace;
use crate::load::recorder::Recorder;
use crate::load::workload::Workload;
use crate::load::world::World;
use crate::network::{HOSTS, Namespace};
use crate::target::{Refusal, Response, Verb};
use crate::tools::redis_cluster::retry;
use crate::{block_on, each, lock};

const READERS: usize = 32;
const HOST_DOWN: Refusal = Refusal { why: "the client's host is down", may_have_happened: false };
/// A request that is sent later than this shows that the machine was the limit.
pub(super) const LATE_S: f64 = 0.1;

pub(super) struct Plan {
    pub(super) schedule: Schedule,
    /// The hosts of each side.
    pub(super) sides: Vec<Vec<usize>>,
    /// Requests per second over all hosts.
    pub(super) rate: u32,
    pub(super) warm_up: Duration,
    pub(super) duration: Duration,
    pub(super) redis_flags: Vec<String>,
}

/// The state that the hosts' client threads share.
struct Load {
    store: Store,
    world: Arc<World>,
    rate: f64,
    /// Counts the requests that were too late to be sent.
    recorder: Mutex<Recorder>,
    down: Arc<[AtomicBool; HOSTS.len()]>,
    journal: Mutex<Journal>,
}

impl Plan {
    /// Leaves the calling thread in the router's namespace, from which it can reach only the testbed.
    pub(super) async fn run(&self, store: Store, logs: &Path) -> Outcome<Trial> {
        let version = store.version()?;
        let mut testbed = Testbed::new(logs)?;
        testbed.network.router.enter()?;
        let deployment = Deployment::start(store, &self.redis_flags, &mut testbed).await?;
        testbed.supervise(deployment.until_healthy()).await?;

        let (total, duration_s) = (self.warm_up + self.duration, self.duration.as_secs_f64());
        let world = Arc::new(World::sample(Workload::named("mix", None, 0.0)?, self.rate * total.as_secs() as u32));
        world.measured_from_us.store(self.warm_up.as_micros() as u64, Ordering::Relaxed);
        world.until_us.store(total.as_micros() as u64, Ordering::Relaxed);
        let (journal, down) = (Mutex::new(Journal::new(world.clone(), store)), testbed.down.clone());
        let (rate, recorder) = (self.rate.into(), Mutex::default());
        let load = Arc::new(Load { store, world: world.clone(), rate, recorder, down, journal });
        let hosts = testbed.network.hosts.clone().into_iter().enumerate();
        let clients = try_join_all(hosts.map(|(host, namespace)| load.clone().run_in(host, namespace)));
        let mut player = Player::new(testbed, self.schedule.clone(), world.clone(), watch::channel(None).1);
        tokio::try_join!(clients, player.play(duration_s, |_| ())).inspect_err(|_| world.end_now())?;
        player.heal().await?;

        let read_back = async {
            deployment.until_healthy().await?;
            load.read_back().await
        };
        let cut_short = player.surgeon.supervise(read_back).await.err().map(|error| error.to_string());
        let Journal { entries, tally, .. } = &*lock(&load.journal);
        let mut check = tally.check.clone();
        check.unread = check.keys - check.keys_read_at_end;
        let late = entries.iter().filter(|entry| entry.due_s >= 0.0 && entry.sent_s > entry.due_s + LATE_S);
        let sides: Vec<Side> =
            self.sides.iter().map(|hosts| Side::of(hosts, entries, &player.played.spans, duration_s)).collect();
        let events = self.count_events(&world, entries).figures(&world, |side| sides[side].hosts.clone());
        Ok(Trial {
            store,
            version,
            promise: store.promise(),
            settings: deployment::settings(store, &self.redis_flags),
            sides,
            events,
            faults: player.played.spans.clone(),
            late_requests: late.count() as u64 + lock(&load.recorder).limits.schedule.unsent,
            check,
            cut_short: cut_short.unwrap_or_default(),
        })
    }

    fn count_events(&self, world: &World, entries: &[Entry]) -> EventCounts {
        let us = |at_s: f64| ((self.warm_up.as_secs_f64() + at_s) * 1e6).round() as u64;
        let mut counts = EventCounts::default();
        for (side, hosts) in self.sides.iter().enumerate() {
            for entry in entries.iter().filter(|entry| hosts.contains(&entry.host)) {
                let operation = if entry.is_write { "write" } else { "read" };
                counts.record(world, (side, operation), us(entry.due_s)..us(entry.ended_s), entry.error.is_none());
            }
        }
        counts
    }
}

impl Load {
    /// Runs a host's clients on a thread in its namespace, so that the kernel cuts them off together with its servers.
    async fn run_in(self: Arc<Self>, host: usize, namespace: Namespace) -> Outcome<()> {
        let (sender, done) = oneshot::channel();
        let work = move || {
            namespace.enter()?;
            block_on(self.open_loop(host))
        };
        std::thread::Builder::new().name(format!("load-{host}")).spawn(move || drop(sender.send(work())))?;
        done.await?
    }

    /// No request waits for another. The rate and the timeout bound the number in flight.
    async fn open_loop(&self, host: usize) -> Outcome<()> {
        let client = &Client::new(self.store, host).await?;
        let pace = &Pace::new((host as f64 * 1e6 / self.rate) as u64, self.rate / HOSTS.len() as f64);
        let slots = &Slots::new(&self.world, pace, &self.recorder)?;
        let due = stream::try_unfold((), |()| async { Outcome::Ok(slots.next().await?.map(|number| (number, ()))) });
        let requests = each::drive(repeat(client), due, async |client, number| {
            let request = lock(&self.journal).begin(host, number as usize, pace.due_us(number));
            let is_down = self.down[host].load(Ordering::Relaxed);
            let reply = if is_down { Err(HOST_DOWN) } else { client.send(&request.call).await };
            lock(&self.journal).end(request, reply);
            Ok(())
        });
        tokio::select! {
            done = requests => done,
            () = client.follow_failovers() => Ok(()),
        }
    }

    async fn read_back(&self) -> Outcome<()> {
        let client = &Client::for_final_reads(self.store).await?;
        let entries = lock(&self.journal).entries.clone();
        let writes = stream::iter(entries.into_iter().enumerate().filter(|(_, entry)| entry.is_write).map(Ok));
        let reads = each::drive(repeat_n(client, READERS), writes, async |client, (at, entry)| {
            let call = lock(&self.journal).call(Verb::Get, entry.key);
            let read = async || Ok(client.send(&call).await.map_err(|refusal| refusal.why)?);
            if let Response::Value(seen) = retry("a key could not be read back", read).await? {
                lock(&self.journal).check_final(at, seen);
            }
            Ok(())
        });
        reads.await
    }
}
