//! Adds nodes to a local cluster and removes them during a run, and measures the data that each change moves.

use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidewater::data::op::Key;
use tidewater::internal::data::path::{key_prefix, row_key};
use tidewater::internal::devcluster::{Resized, Resizer};
use tidewater::internal::ring::view::View;
use tidewater::internal::wire::codec;
use tidewater::{Client, ClientOptions};
use tokio::time::sleep;

use super::injector::index_of;
use super::schedule::{Action, Fault};
use crate::cluster::{Cluster, Outcome};
use crate::load::pool::Connector;
use crate::load::values::Name;
use crate::load::world::World;
use crate::results::LayoutChange;
use crate::wait::until;

/// The number of keys whose rows are read to estimate the size of the data.
const SAMPLE_KEYS: u32 = 256;
/// The number of those keys that are read at once.
const SAMPLE_BATCH: usize = 8;
/// A change that is still running when the load ends gets this much longer.
const FINISH_TIMEOUT: Duration = Duration::from_secs(600);
/// Removed nodes keep running for this long, so that the clients can fetch the new layout.
const LINGER: Duration = Duration::from_secs(1);

/// The layout changes of one run. Only one runs at a time.
pub struct Resizes {
    world: Arc<World>,
    connector: Connector,
    /// The thread that follows the running change, so that other faults start on time.
    running: Option<JoinHandle<Outcome<LayoutChange>>>,
    pub finished: Vec<LayoutChange>,
}

impl Resizes {
    /// Waits until the cluster can change its layout.
    pub async fn prepare(local: &Cluster, world: Arc<World>, connector: Connector) -> Outcome<Self> {
        Resizer::open(&local.data())?.until_founded(std::time::Duration::from_secs(60)).await?;
        Ok(Self { world, connector, running: None, finished: Vec::new() })
    }

    /// Starts the new nodes of an `add`, if any, and then the change.
    pub async fn begin(&mut self, fault: &Fault, local: &mut Cluster) -> Outcome<()> {
        let is_add = matches!(fault.action, Action::Add { .. });
        if is_add {
            local.start_joiners(fault.nodes().count()).await?;
        }
        let number = |node: &String| Ok(index_of(local, node)? as u16 + 1);
        let numbers = fault.nodes().map(number).collect::<Outcome<Vec<u16>>>()?;
        let (data, options, world, text) =
            (local.data(), local.options.clone(), self.world.clone(), fault.text.clone());
        self.running = Some(thread::Builder::new().name("resize".into()).spawn(move || {
            let (add, remove) = if is_add { (&numbers[..], &[][..]) } else { (&[][..], &numbers[..]) };
            Ok(LayoutChange { text, ..crate::block_on(measure(&data, options, &world, add, remove))? })
        })?);
        Ok(())
    }

    pub fn is_over(&self) -> bool {
        self.running.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits until the cluster is stable, and then stops the nodes of a `remove`.
    pub async fn end(&mut self, fault: &Fault, local: &mut Cluster) -> Outcome<()> {
        until(&format!("'{}' did not finish", fault.text), FINISH_TIMEOUT, 50, || async { Ok(self.is_over()) }).await?;
        let Some(running) = self.running.take() else { return Ok(()) };
        self.finished.push(running.join().map_err(|_| "the thread of the layout change panicked")??);
        let (layout, _) = local.client.refresh_layout().await?;
        local.options.seeds = layout.members.into_iter().map(|member| member.quic).collect();
        if let Connector::Resp(slots, _) = &self.connector {
            slots.refresh().await;
        }
        if let Action::Remove { nodes } = &fault.action {
            sleep(LINGER).await;
            for node in nodes {
                let at = index_of(local, node)?;
                local.stop_gently(at).await?;
            }
        }
        Ok(())
    }
}

/// Carries out one change and returns its figures, except for its name and the requests made meanwhile.
async fn measure(
    data: &Path,
    options: ClientOptions,
    world: &World,
    add: &[u16],
    remove: &[u16],
) -> Outcome<LayoutChange> {
    let client = Client::connect(options).await?;
    let data_bytes = bytes_per_key(&client, world).await * f64::from(world.ledger.claimed());
    client.close();
    let mut resizer = Resizer::open(data)?;
    let began_us = world.now_us();
    world.health.begin_change(began_us);
    let resized = resizer.change(add, remove, |_, _| ()).await;
    world.health.end_change(world.now_us());
    let Resized { partitions, copies_moved, copies_min, bytes_received, took, .. } = resized?;
    Ok(LayoutChange {
        from_s: world.at_s(began_us),
        took_s: took.as_secs_f64(),
        copies_moved,
        copies_min,
        bytes_moved: bytes_received,
        bytes_min: (data_bytes * copies_min / f64::from(partitions)) as u64,
        ..LayoutChange::default()
    })
}

/// Returns the mean size of a key's rows in a full sync, from evenly spaced keys. Returns 0 if no owner answers.
async fn bytes_per_key(client: &Client, world: &World) -> f64 {
    let (layout, up) = client.layout();
    let view = View::with_liveness(Arc::new(layout), up);
    let rows_of = async |number: u32| {
        let key = Key::new(Bytes::copy_from_slice(Name::of(world.ledger.run, number).as_bytes()));
        let partition = view.partition_of(&key.bytes);
        let owner = view.owners(partition).find(|owner| view.is_up(*owner))?;
        let rows = client.explain(owner, key.bytes.clone()).await.ok()?.rows;
        let prefix = key_prefix(partition, &key);
        Some(rows.into_iter().map(|(path, row)| (Bytes::from(row_key(&prefix, &path)), row)).collect::<Vec<_>>())
    };
    let claimed = world.ledger.claimed();
    let numbers: Vec<u32> = (0..claimed).step_by(claimed.div_ceil(SAMPLE_KEYS).max(1) as usize).collect();
    let mut keys = Vec::new();
    for batch in numbers.chunks(SAMPLE_BATCH) {
        keys.extend(join_all(batch.iter().map(|number| rows_of(*number))).await.into_iter().flatten());
    }
    if keys.is_empty() { 0.0 } else { codec::encode(&keys.concat()).len() as f64 / keys.len() as f64 }
}
