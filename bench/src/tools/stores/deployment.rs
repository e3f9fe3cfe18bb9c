//! Starts a store with three copies of the data on the three hosts, and finds out when it is healthy.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use tidewater::internal::admin::ClusterStatus;
use tidewater::internal::cli::connect::identity;
use tidewater::internal::devcluster::{ClusterSpec, LocalCluster};
use tidewater::{Client, ClientOptions};

use super::cassandra::{Cassandra, Level, Tuning};
use super::etcd;
use super::programs::{REDIS, TIDEWATER};
use super::store::{Product, Store};
use super::testbed::Testbed;
use crate::cluster::{Outcome, move_nodes};
use crate::network::{HOSTS, address};
use crate::tools::probe::command;
use crate::tools::redis_cluster::{self, COPIES, PRIMARIES, retry};

/// The address of the Tidewater node with this number. The first three are also those of each host's first Redis server.
pub(super) fn resp_address(number: usize) -> SocketAddr {
    (address(number % HOSTS.len()), 7_000 + (number / HOSTS.len()) as u16).into()
}

/// Returns each Redis server with its host. A host has one primary, and a replica of each other primary.
fn redis_servers() -> impl Iterator<Item = (usize, SocketAddr)> {
    (0..PRIMARIES * COPIES).map(|at| {
        let copy = at / PRIMARIES;
        let host = (at + copy) % HOSTS.len();
        (host, resp_address(copy * HOSTS.len() + host))
    })
}

/// Gives Cassandra the fsync policy that Tidewater has at the same level.
fn cassandra_tuning(level: Level) -> Tuning {
    Tuning { heap_mib: 1_024, fsync_interval: (level != Level::Serial).then_some(Duration::from_millis(10)) }
}

/// Describes the settings of the servers and clients for the report.
pub(super) fn settings(store: Store, redis_flags: &[String]) -> String {
    match store.product() {
        Product::Tidewater { options, .. } => format!("as in tidewater dev; TW.CONSISTENCY {options}"),
        Product::Redis { .. } => format!("{} {}", redis_cluster::SETTINGS, redis_flags.join(" ")).trim_end().to_owned(),
        Product::Etcd => format!("{}; {} leads at the start", etcd::SETTINGS, HOSTS[0]),
        Product::Cassandra(level) => cassandra_tuning(level).describe(),
    }
}

pub(super) enum Deployment {
    Tidewater(Box<Client>),
    Redis(Vec<SocketAddr>),
    Etcd,
    Cassandra(Cassandra),
}

impl Deployment {
    /// The calling thread must be in the router's namespace.
    pub(super) async fn start(store: Store, redis_flags: &[String], testbed: &mut Testbed) -> Outcome<Self> {
        match store.product() {
            Product::Tidewater { nodes, .. } => Self::tidewater(testbed, nodes, &[]).await,
            Product::Redis { .. } => Self::redis(testbed, redis_flags).await,
            Product::Etcd => etcd::start(testbed).map(|()| Self::Etcd),
            Product::Cassandra(level) => {
                let cassandra = Cassandra::start(testbed, cassandra_tuning(level)).await?;
                testbed.supervise(cassandra.until_healthy()).await?;
                testbed.supervise(cassandra.prime(level)).await?;
                Ok(Self::Cassandra(cassandra))
            }
        }
    }

    /// Every node gets `settings`, each of which is `NAME=VALUE`.
    pub(super) async fn tidewater(testbed: &mut Testbed, nodes: usize, settings: &[String]) -> Outcome<Self> {
        let spec = ClusterSpec { nodes: Some(nodes as u16), ..ClusterSpec::default() };
        let local = LocalCluster::open(&testbed.data.path().join("data"), &spec, TIDEWATER.find()?)?;
        let seeds: Vec<_> = (0..nodes).map(|number| resp_address(number).to_string()).collect();
        move_nodes(&local, &seeds)?;
        let options = ClientOptions::new(seeds, identity(&local.tls_dir())?);
        let configs: Vec<_> = local.nodes().iter().map(|node| node.config.clone()).collect();
        drop(local);
        for (number, config) in configs.into_iter().enumerate() {
            let mut command = TIDEWATER.command()?;
            command.args(["node", "--config"]).arg(config).args(settings.iter().flat_map(|one| ["--set", one]));
            testbed.start(number % HOSTS.len(), command)?;
        }
        let connect = retry("Tidewater did not start", async || Ok(Client::connect(options.clone()).await?));
        Ok(Self::Tidewater(Box::new(testbed.supervise(connect).await?)))
    }

    async fn redis(testbed: &mut Testbed, flags: &[String]) -> Outcome<Self> {
        let mut servers = Vec::new();
        for (host, server) in redis_servers() {
            let folder = testbed.data.path().join(servers.len().to_string());
            fs::create_dir(&folder)?;
            let mut command = REDIS.command()?;
            command.args(redis_cluster::SETTINGS.split(' ')).args(["--protected-mode", "no", "--dir"]).arg(folder);
            command.args(["--bind", &server.ip().to_string(), "--port", &server.port().to_string()]).args(flags);
            testbed.start(host, command)?;
            servers.push(server);
        }
        testbed.supervise(redis_cluster::form(&servers)).await?;
        Ok(Self::Redis(servers))
    }

    /// Waits until every server takes part. Before that, a read could miss a write that is still being replicated, or
    /// find one on a deposed primary that is about to discard it.
    pub(super) async fn until_healthy(&self) -> Outcome<()> {
        const FAILURE: &str = "the store did not become healthy";
        match self {
            Self::Tidewater(client) => retry(FAILURE, async || check_tidewater(client).await).await,
            Self::Redis(servers) => retry(FAILURE, async || redis_cluster::check_whole(servers).await).await,
            Self::Etcd => retry(FAILURE, etcd::place_leader).await,
            Self::Cassandra(cassandra) => cassandra.until_healthy().await,
        }
    }
}

async fn check_tidewater(client: &Client) -> Outcome<()> {
    // A serial read succeeds once the new cluster is founded.
    for host in 0..HOSTS.len() {
        command(&resp_address(host), "TW.WITH SERIAL yes -- GET ready").await?;
    }
    let status = ClusterStatus::poll(client, Duration::from_secs(1)).await;
    if status.is_in_sync() { Ok(()) } else { Err("the replicas are not in sync".into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_host_has_one_redis_primary_and_a_copy_of_every_shard() {
        let hosts: Vec<_> = redis_servers().map(|(host, _)| host).collect();
        assert_eq!(hosts.chunks(PRIMARIES).collect::<Vec<_>>(), [[0, 1, 2], [1, 2, 0], [2, 0, 1]]);
    }
}
