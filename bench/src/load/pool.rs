//! The pool of load threads and their workers. All workers pass through the same stages: preload, run and final check.

use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tidewater::data::consistency::Consistency;
use tidewater::{Client, ClientError, ClientOptions};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

use super::clients::Clients;
use super::open_loop::{self, Slots};
use super::recorder::{Recorder, Second};
use super::values::{Name, Value};
use super::worker::{Worker, fill_kinds};
use super::workload::FIELDS;
use super::world::World;
use crate::check::last;
use crate::check::register::End;
use crate::cluster::Outcome;
use crate::target::native::Native;
use crate::target::resp::{Resp, RespOptions};
use crate::target::slots::Shared;
use crate::target::{Call, Response, Target, Verb};
use crate::topology::Home;

/// Number of attempts to preload a key, with a pause between attempts.
const FILL_TRIES: u32 = 10;
const FILL_PAUSE: Duration = Duration::from_millis(200);
/// File descriptors reserved for uses other than the workers' sockets, such as runtimes and status polling.
const OTHER_FILES: u64 = 256;
const RAISE: &str = "raise the hard limit (`ulimit -Hn` as root, LimitNOFILE= in a unit)";
/// Number of keys that a worker preloads at once.
const FILL_BATCH: usize = 16;
/// The most workers that preload keys or read them back. More would overload the nodes.
pub(crate) const BULK_WORKERS_MAX: usize = 128;

/// The settings from which each worker's [`Target`] is created.
#[derive(Clone)]
pub enum Connector {
    /// The workers share `clients` native clients. Each thread has at least one.
    Native {
        options: Box<ClientOptions>,
        consistency: Consistency,
        clients: usize,
    },
    Resp(Arc<Shared>, Arc<RespOptions>),
}

impl Connector {
    /// Checks that the sockets of `callers` workers fit into a limit of `files` open files.
    pub fn check_files(&self, callers: u32, files: u64) -> Result<(), String> {
        match self {
            Self::Native { clients, .. } if *clients as u64 + OTHER_FILES > files => Err(format!(
                "--clients {clients}: each needs a socket, and this process may open {files} files: {RAISE}, or ask for fewer"
            )),
            Self::Native { .. } => Ok(()),
            Self::Resp(shared, _) => check_connections(callers, shared.owner_count() as u64, files),
        }
    }

    /// Returns the number of workers whose sockets fit into a limit of `files` open files.
    pub(crate) fn workers_max(&self, files: u64) -> u64 {
        match self {
            Self::Native { .. } => u64::MAX,
            Self::Resp(shared, _) => files.saturating_sub(OTHER_FILES) / shared.owner_count() as u64,
        }
    }
}

fn check_connections(callers: u32, nodes: u64, files: u64) -> Result<(), String> {
    let most = files.saturating_sub(OTHER_FILES) / nodes;
    if u64::from(callers) <= most {
        return Ok(());
    }
    Err(format!(
        "--connections {callers}: each worker has a connection to each of {nodes} nodes, and this process may open {files} files: {RAISE}, or \
         ask for {most} at most"
    ))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Wait,
    Fill,
    Run,
    /// The final check, which reads every n-th key.
    Last(u32),
    Over,
}

/// The load threads. Dropping the pool lets them finish their current requests and joins them.
pub struct Pool {
    world: Arc<World>,
    stage: watch::Sender<Stage>,
    done: mpsc::Receiver<Result<(), String>>,
    recorders: Vec<Arc<Mutex<Recorder>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Pool {
    pub fn start(world: &Arc<World>, door: &Connector, threads: usize) -> Outcome<Self> {
        Self::start_with(world, &Arc::default(), door, threads)
    }

    pub(crate) fn start_with(
        world: &Arc<World>,
        clients: &Arc<Clients>,
        door: &Connector,
        threads: usize,
    ) -> Outcome<Self> {
        let (stage, _) = watch::channel(Stage::Wait);
        let (done_sender, done) = mpsc::channel(world.workers.max(1));
        let threads = threads.clamp(1, world.workers);
        let recorders: Vec<_> = (0..threads).map(|_| Arc::new(Mutex::new(Recorder::default()))).collect();
        let mut handles = Vec::new();
        for (number, recorder) in recorders.iter().enumerate() {
            let part = LoadThread {
                world: world.clone(),
                clients: clients.clone(),
                place: (number, threads),
                recorder: recorder.clone(),
                stage: stage.subscribe(),
                done_sender: done_sender.clone(),
            };
            let door = door.clone();
            handles.push(thread::Builder::new().name(format!("load-{number}")).spawn(move || part.work(door))?);
        }
        Ok(Self { world: world.clone(), stage, done, recorders, threads: handles })
    }

    /// Starts `stage` on all workers and waits until all finish or one fails.
    pub async fn go(&mut self, stage: Stage) -> Outcome<()> {
        self.begin(stage);
        self.end().await
    }

    pub fn begin(&mut self, stage: Stage) {
        self.stage.send_replace(stage);
    }

    pub async fn end(&mut self) -> Outcome<()> {
        for _ in 0..self.threads.len() {
            self.done.recv().await.ok_or("a load thread exited unexpectedly")??;
        }
        Ok(())
    }

    pub fn thread_count(&self) -> usize {
        self.threads.len()
    }

    fn each(&self) -> impl Iterator<Item = MutexGuard<'_, Recorder>> {
        self.recorders.iter().map(|recorder| crate::lock(recorder))
    }

    /// Number of successful replies during the warm-up so far.
    pub fn warm_up(&self) -> u64 {
        self.each().map(|recorder| recorder.warm_up).sum()
    }

    /// Takes and resets the statistics for the current second.
    pub fn second(&self) -> Second {
        let mut sum = Second::new();
        self.each().for_each(|mut recorder| sum.take(&mut recorder.second));
        sum
    }

    /// Returns the merged statistics of all threads.
    pub fn sum(&self) -> Recorder {
        let mut sum = Recorder::default();
        self.each().for_each(|recorder| sum.add(&recorder));
        sum
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.stage.send_replace(Stage::Over);
        self.world.stopped.store(true, std::sync::atomic::Ordering::Relaxed);
        // Closing the channel unblocks workers that are waiting to report.
        self.done.close();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// The state of one load thread.
struct LoadThread {
    world: Arc<World>,
    clients: Arc<Clients>,
    /// (This thread's index, number of threads).
    place: (usize, usize),
    recorder: Arc<Mutex<Recorder>>,
    stage: watch::Receiver<Stage>,
    done_sender: mpsc::Sender<Result<(), String>>,
}

impl LoadThread {
    fn work(self, door: Connector) {
        if let Err(error) = crate::block_on(async { LocalSet::new().run_until(self.connect_and_run(door)).await }) {
            let _ = self.done_sender.blocking_send(Err(error.to_string()));
        }
    }

    async fn connect_and_run(&self, door: Connector) -> Outcome<()> {
        let count = self.clients.home_count();
        let homes = (0..count).map(|home| self.clients.homes.get(home));
        match door {
            Connector::Native { options, consistency, clients } => {
                let mut connected = Vec::new();
                for home in homes {
                    connected.push(self.connect(&options, clients, home).await?);
                }
                let target = |number| {
                    let clients = &connected[self.clients.home_of(number)];
                    let client = &clients[client_of(number / count, self.place.1, clients.len())];
                    Native::with_guarantees(client, consistency, self.clients.guarantees).numbering(&self.world.members)
                };
                self.run_stages(target).await
            }
            Connector::Resp(shared, options) => {
                let confined = |home: &Home| {
                    Arc::new(shared.confined_to(&home.nodes.iter().map(|node| node.resp.clone()).collect::<Vec<_>>()))
                };
                let routes: Vec<_> = homes.map(|home| home.map_or_else(|| shared.clone(), confined)).collect();
                let route = |number| routes[self.clients.home_of(number)].clone();
                self.run_stages(|number| Resp::new(route(number), options.clone(), number / count)).await
            }
        }
    }

    /// Connects this thread's share of a home's `clients` native clients.
    async fn connect(
        &self,
        options: &ClientOptions,
        clients: usize,
        home: Option<&Home>,
    ) -> Result<Vec<Client>, ClientError> {
        let mut options = options.clone();
        // With no other node to try, a request waits as it does over RESP. A slow read would otherwise need a retry,
        // and failing writes use up the client's budget for those.
        if home.is_some_and(|home| home.nodes.len() == 1) {
            options.first_try_timeout = options.timeout;
        }
        let mut connected = Vec::new();
        for _ in share(self.place, clients.max(self.place.1)) {
            let client = Client::connect(options.clone()).await?;
            if let Some(home) = home {
                client.confine_to(home.nodes.iter().map(|node| node.id).collect());
            }
            connected.push(client);
        }
        Ok(connected)
    }

    /// Takes this thread's workers through each stage, and reports its end.
    async fn run_stages<T: Target + 'static>(&self, target: impl Fn(usize) -> T) -> Outcome<()> {
        let worker = |number| {
            let mut worker = Worker::new(self.world.clone(), target(number), number, self.recorder.clone());
            worker.clients = self.clients.clone();
            worker
        };
        let mut workers: Vec<_> = share(self.place, self.world.workers).map(worker).collect();
        let mut stages = self.stage.clone();
        while stages.changed().await.is_ok() {
            let stage = *stages.borrow_and_update();
            match stage {
                Stage::Wait => continue,
                Stage::Over => break,
                _ => {}
            }
            let mut tasks = JoinSet::new();
            for mut worker in workers.drain(..) {
                tasks.spawn_local(async move { run_stage(&mut worker, stage).await.map(|()| worker) });
            }
            while let Some(done) = tasks.join_next().await {
                workers.push(done.map_err(|error| format!("a worker failed: {error}"))??);
            }
            if let (Stage::Run, Some(pace)) = (stage, self.world.pace.get()) {
                // A worker's number determines its home and its random keys, so no two threads use the same one.
                let mut hired = vec![self.world.workers + self.place.0; self.clients.home_count()];
                let hire = |home: usize| {
                    hired[home] += self.place.1;
                    worker(hired[home] * hired.len() + home)
                };
                let slots = Slots::new(&self.world, pace, &self.recorder)?;
                workers = open_loop::run(&slots, &self.clients, self.place, workers, hire).await?;
                workers.retain(|worker| worker.number < self.world.workers);
            }
            self.done_sender.send(Ok(())).await?;
        }
        Ok(())
    }
}

/// Returns the indices in `0..all` that belong to one thread.
fn share((thread, threads): (usize, usize), all: usize) -> impl Iterator<Item = usize> {
    (thread..all).step_by(threads)
}

/// Returns the index, among its thread's clients, of the client that a worker uses.
fn client_of(worker: usize, threads: usize, clients: usize) -> usize {
    worker / threads % clients
}

async fn run_stage<T: Target>(worker: &mut Worker<T>, stage: Stage) -> Result<(), String> {
    match (stage, &worker.clients.clone().contended) {
        (Stage::Fill, None) if worker.number < BULK_WORKERS_MAX => fill(worker).await?,
        (Stage::Run, _) => worker.closed_loop().await,
        (Stage::Last(step), None) => last::look(worker, step, last::PATIENCE).await,
        (Stage::Last(_), Some(workload)) if worker.number == 0 => {
            workload.finish(&worker.world, worker.target.as_resp().ok_or("this workload needs RESP")?).await;
        }
        _ => {}
    }
    Ok(())
}

/// Preloads this worker's share of the keys.
async fn fill<T: Target>(worker: &mut Worker<T>) -> Result<(), String> {
    use rand::SeedableRng;
    let world = worker.world.clone();
    let mut random = rand::rngs::SmallRng::seed_from_u64(worker.number as u64);
    let verbs = fill_kinds(world.ledger.model);
    let mine: Vec<u32> =
        (worker.number as u32..world.ledger.count()).step_by(world.workers.min(BULK_WORKERS_MAX)).collect();
    let mut answers = Vec::new();
    for keys in mine.chunks((FILL_BATCH / verbs.len()).max(1)) {
        let mut calls: Vec<Call> = Vec::new();
        for key in keys {
            for (part, verb) in verbs.iter().enumerate() {
                calls.push(first_call(&world, *key, part as u32, *verb, &mut random));
            }
        }
        if world.is_stopped() {
            return Ok(());
        }
        for tried in 1.. {
            answers.clear();
            worker.target.call(&calls, &mut answers).await;
            let now = world.now_us();
            let mut failed = None;
            let mut again = Vec::new();
            for (call, answer) in calls.drain(..).zip(&answers) {
                let end = answer.end(now, world.owners_unseen(now));
                end_first(&world, &call, end, answer.sent_once && !matches!(answer.told, Ok(Response::There(false))));
                if let Err(refusal) = answer.told {
                    failed = Some(refusal.why);
                    again.push(first_call(&world, call.number, call.part, call.verb, &mut random));
                }
            }
            let Some(why) = failed else { break };
            if tried == FILL_TRIES {
                return Err(format!("preloading the keys failed after {tried} attempts: {why}"));
            }
            calls = again;
            sleep(FILL_PAUSE).await;
        }
    }
    Ok(())
}

fn first_call(world: &World, key: u32, part: u32, verb: Verb, random: &mut rand::rngs::SmallRng) -> Call {
    let ledger = &world.ledger;
    let item = if verb == Verb::SetField { key * FIELDS + part } else { key };
    let mut part = part;
    let sequence = match verb {
        Verb::Increment => {
            ledger.counter(key).begin();
            0
        }
        Verb::Add => {
            // No other worker writes this set yet, so `begin` succeeds.
            part = ledger.members(key).begin(true).map_or(0, |change| change.member);
            0
        }
        Verb::PutSibling => ledger.siblings(key).begin(&[]).unwrap_or(0),
        _ => ledger.register(item).begin(false).unwrap_or(0),
    };
    let value = Value { run: ledger.run, item, sequence, length: world.length(random) };
    Call { verb, key: Name::of(ledger.run, key), number: key, part, value, context: None }
}

fn end_first(world: &World, call: &Call, end: End, certain: bool) {
    let ledger = &world.ledger;
    match call.verb {
        Verb::Increment => ledger.counter(call.number).end(end),
        Verb::Add => {
            let change = crate::check::members::Change { member: call.part, adds: true };
            ledger.members(call.number).end(change, end, certain);
        }
        Verb::PutSibling => ledger.siblings(call.number).end(call.value.sequence, end, certain),
        _ => ledger.register(call.value.item).end(call.value.sequence, false, end),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn too_many_connections_error_names_the_maximum() {
        assert_eq!(check_connections(256, 3, 1_024), Ok(()));
        let refused = check_connections(257, 3, 1_024).expect_err("too many");
        assert!(refused.contains("may open 1024 files") && refused.contains("ask for 256 at most"), "{refused}");
        assert!(check_connections(1, 1, 100).is_err(), "there is nothing left");
    }

    #[test]
    fn callers_are_spread_evenly_over_clients() {
        for (workers, threads, clients, each) in
            [(12, 2, 2, 6..=6), (12, 2, 4, 3..=3), (12, 3, 12, 1..=1), (10, 3, 4, 1..=4)]
        {
            let mut callers = BTreeMap::new();
            for thread in 0..threads {
                let own = share((thread, threads), clients).count();
                for worker in share((thread, threads), workers) {
                    *callers.entry((thread, client_of(worker, threads, own))).or_insert(0) += 1;
                }
            }
            assert_eq!(callers.len(), clients, "each is used");
            assert!(callers.values().all(|callers| each.contains(callers)), "{callers:?}");
        }
    }
}
