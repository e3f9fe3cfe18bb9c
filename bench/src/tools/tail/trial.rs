//! Measures one fault on a new cluster.

use std::io::Write;
use std::iter::repeat_with;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream;
use tidewater::internal::ring::table::Table;
use tidewater::ring::layout::Layout;
use tidewater::ring::slot::partition;
use tidewater::{Client, ClientOptions};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::cases::{Command, Fault};
use super::results::{NOT_LISTENING, Row, Sample, Trial};
use crate::cluster::{Cluster, ClusterOptions, Outcome};
use crate::faults::injector::NodeInjector;
use crate::faults::player::Player;
use crate::faults::schedule;
use crate::load::open_loop::Slots;
use crate::load::pace::Pace;
use crate::load::workload::Workload;
use crate::load::world::World;
use crate::results::Health;
use crate::target::wire::Wire;
use crate::tools::pipeline::{self, words};
use crate::{block_on, each, lock};

const WARM_UP_S: u64 = 2;
/// The fault outlasts the failure detector, so that the node is declared down and has to return.
const FAULT_S: u64 = 6;
const MEASURED_S: u64 = FAULT_S + 3;
/// This exceeds a node's own deadline, so that the node's error arrives.
const TIMEOUT: Duration = Duration::from_secs(4);
const FSYNC_PAUSE: Duration = Duration::from_millis(25);

/// Sends each command `rate` times a second before, during and after the fault.
pub(super) async fn run(nodes: u16, fault: Fault, rate: u16, port: u16) -> Outcome<Trial> {
    let cluster =
        Cluster::start_as(ClusterOptions { nodes, allow_faults: true, ..ClusterOptions::three_nodes(port) }).await?;
    let (healthy, failing) = (&cluster.nodes[0], &cluster.nodes[usize::from(nodes) - 1]);
    let load = Load {
        commands: fault.commands(),
        tags: hash_tags(&cluster.client.layout().0, &healthy.name, &failing.name, usize::from(rate))?,
        addresses: [healthy.resp.clone(), failing.resp.clone()],
        options: cluster.options.clone(),
    };
    load.preload().await.map_err(|error| format!("cannot preload the keys: {error}"))?;
    cluster.until_level().await?;

    let schedule = schedule::parse(&format!("at 0s {} for {FAULT_S}s", fault.text(nodes)))?;
    let world = Arc::new(World::sample(Workload::named("mix", None, 0.0)?, 1));
    world.measured_from_us.store(WARM_UP_S * 1_000_000, Ordering::Relaxed);
    world.until_us.store((WARM_UP_S + MEASURED_S) * 1_000_000, Ordering::Relaxed);
    let injector = NodeInjector::new(cluster.client.clone(), Some(cluster), Duration::from_secs(MEASURED_S));
    let mut player = Player::new(injector, schedule, world.clone(), watch::channel(None).1);
    let disk = tokio::task::spawn_blocking({
        let world = world.clone();
        move || slowest_fsync_ms(&world)
    });
    let (samples, ()) = tokio::try_join!(load.run(world.clone()), player.play(MEASURED_S as f64, |_| ()))
        .inspect_err(|_| world.end_now())?;
    let fsync_ms = disk.await??;

    let span = player.played.spans.first().ok_or("the fault did not start")?;
    let active_s = span.from_s..span.to_s.ok_or("the fault did not end")?;
    let rows = fault.commands().into_iter().map(|command| Row::of(command, fault, &active_s, &samples)).collect();
    let lags_ms = samples.iter().filter(|one| one.ended_s >= 0.0).map(|one| (one.sent_s - one.due_s) * 1e3);
    Ok(Trial { nodes, fault, send_lag_ms: lags_ms.fold(0.0, f64::max), fsync_ms, rows })
}

/// Fsyncs a file on the nodes' file system until the load ends, and returns the longest wait during the fault.
fn slowest_fsync_ms(world: &World) -> Outcome<f64> {
    let (mut file, mut slowest_ms) = (tempfile::tempfile()?, 0.0_f64);
    while world.left_us() > 0 {
        let began_s = world.at_s(world.now_us());
        file.write_all(&[0])?;
        file.sync_data()?;
        let ended_s = world.at_s(world.now_us());
        if ended_s >= 0.0 && began_s < FAULT_S as f64 {
            slowest_ms = slowest_ms.max((ended_s - began_s) * 1e3);
        }
        std::thread::sleep(FSYNC_PAUSE);
    }
    Ok(slowest_ms)
}

/// Returns `count` hash tags whose first owner is `failing`. If the cluster has more nodes than replicas, `healthy` owns none
/// of them, and so forwards every command.
fn hash_tags(layout: &Layout, healthy: &str, failing: &str, count: usize) -> Outcome<Vec<String>> {
    let table = Table::build(layout);
    let all_own = layout.members.len() == table.owner_count();
    let fitting = (0..1_000_000_u32).map(|number| number.to_string()).filter(|tag| {
        let owners = table.owners(partition(tag.as_bytes(), table.partitions()));
        let place = |name: &str| owners.iter().position(|at| layout.members[usize::from(*at)].name == name);
        place(failing) == Some(0) && (all_own || place(healthy).is_none())
    });
    let tags: Vec<String> = fitting.take(count).collect();
    if tags.len() == count { Ok(tags) } else { Err(format!("{healthy} forwards too few keys to {failing}").into()) }
}

/// An open loop in rounds. A round sends each command once, for one hash tag.
struct Load {
    commands: Vec<Command>,
    /// Each tag has one round a second, so the warm-up elects every serial leader.
    tags: Vec<String>,
    /// The RESP addresses of the healthy and the failing node.
    addresses: [String; 2],
    options: ClientOptions,
}

/// A worker's connection to each of [`Load::addresses`], once it has used that node.
type Wires = [Option<Wire>; 2];

impl Load {
    fn key(&self, command: Command, round: usize) -> String {
        command.key(&self.tags[round % self.tags.len()])
    }

    async fn preload(&self) -> Outcome<()> {
        let mut wire = Wire::open(&self.addresses[0]).await?;
        // The spare second keeps the lists from becoming empty.
        for round in 0..self.tags.len() * (WARM_UP_S + MEASURED_S + 1) as usize {
            let lines = self.commands.iter().filter_map(|command| command.preload(&self.key(*command, round), round));
            let commands: Vec<_> = lines.map(|line| words(&line)).collect();
            timeout(TIMEOUT, pipeline::send(&mut wire, &commands, false)).await???;
        }
        Ok(())
    }

    /// Runs the load on a thread of its own, because killing or spawning a node blocks the calling thread.
    async fn run(self, world: Arc<World>) -> Outcome<Vec<Sample>> {
        let (sender, done) = oneshot::channel::<Outcome<Vec<Sample>>>();
        std::thread::Builder::new().name("load".into()).spawn(move || {
            let samples = block_on(self.open_loop(&world));
            drop(sender.send(samples));
        })?;
        done.await?
    }

    /// No request waits for another. The rate and the timeout bound the number in flight.
    async fn open_loop(&self, world: &World) -> Outcome<Vec<Sample>> {
        let client = Client::connect(self.options.clone()).await?;
        let count = self.commands.len();
        let pace = Pace::new(world.now_us(), (count * self.tags.len()) as f64);
        let (recorder, samples) = (Mutex::default(), Mutex::new(Vec::<Sample>::new()));
        let slots = &Slots::new(world, &pace, &recorder)?;
        let due = stream::try_unfold((), |()| async { Outcome::Ok(slots.next().await?.map(|number| (number, ()))) });
        each::drive(repeat_with(Wires::default), due, async |wires: &mut Wires, number: u64| {
            let (command, round) = (self.commands[number as usize % count], number as usize / count);
            if command == Command::Returned && world.health.now() != Health::Healing {
                return Ok(());
            }
            let (due_s, sent_s) = (world.at_s(pace.due_us(number)), world.at_s(world.now_us()));
            let reply = timeout(TIMEOUT, self.send(&client, wires, command, round)).await;
            let error = reply.unwrap_or_else(|_| Err(format!("no answer within {TIMEOUT:?}"))).err();
            lock(&samples).push(Sample { command, due_s, sent_s, ended_s: world.at_s(world.now_us()), error });
            Ok(())
        })
        .await?;
        let finished = std::mem::take(&mut *lock(&samples));
        Ok(finished)
    }

    async fn send(&self, client: &Client, wires: &mut Wires, command: Command, round: usize) -> Result<(), String> {
        let key = self.key(command, round);
        let node: usize = match command {
            Command::Native => {
                return client.set(key, round.to_string()).await.map(drop).map_err(|error| error.to_string());
            }
            Command::Fallback | Command::Returned => 1,
            _ => 0,
        };
        let mut wire = match wires[node].take() {
            Some(wire) => wire,
            None => Wire::open(&self.addresses[node]).await.map_err(|error| format!("{NOT_LISTENING}: {error}"))?,
        };
        let commands: Vec<_> = command.lines(&key, round).iter().map(|line| words(line)).collect();
        let reply = pipeline::send(&mut wire, &commands, true).await.map_err(|error| error.to_string())?;
        wires[node] = Some(wire);
        reply.map(drop)
    }
}
