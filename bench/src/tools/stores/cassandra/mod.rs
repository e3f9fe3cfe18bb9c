//! Starts Cassandra on the three hosts, and finds out when it is healthy.

mod config;
#[cfg_attr(not(feature = "cassandra"), path = "no_driver.rs")]
mod cql;
mod installation;

use std::fs;
use std::iter::repeat_n;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::stream;

pub(super) use self::config::Tuning;
pub(super) use self::cql::Cql;
pub(super) use self::installation::Installation;
use super::testbed::Testbed;
use crate::cluster::Outcome;
use crate::load::values::{Name, Value};
use crate::network::HOSTS;
use crate::target::{Call, Verb};
use crate::{each, wait};

/// Three JVMs that start at once need much longer than the other stores.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_MS: u64 = 250;
/// The keys that each node writes and reads before a trial, so that no measured request waits for a class to load.
const PRIMING_KEYS: u32 = 500;

/// The consistency level of a client's reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    One,
    Quorum,
    All,
    /// Writes are lightweight transactions, and reads are at `SERIAL`.
    Serial,
}

pub(super) struct Cassandra {
    /// Each node's directory.
    folders: Vec<PathBuf>,
}

impl Cassandra {
    /// Starts the nodes and creates the tables. The calling thread must be in the router's namespace.
    pub(super) async fn start(testbed: &mut Testbed, tuning: Tuning) -> Outcome<Self> {
        let installation = Installation::find()?;
        let folders = HOSTS.map(|name| testbed.data.path().join("cassandra").join(name)).to_vec();
        // The nodes share one certificate, which is also their only authority.
        let identity = rcgen::generate_simple_self_signed(["cassandra".to_owned()])?;
        for (host, folder) in folders.iter().enumerate() {
            fs::create_dir_all(folder)?;
            fs::write(folder.join(config::KEYSTORE), identity.signing_key.serialize_pem() + &identity.cert.pem())?;
            fs::write(folder.join(config::TRUSTSTORE), identity.cert.pem())?;
            fs::write(folder.join(config::YAML), format!("{:#}", tuning.yaml(host)))?;
            fs::write(folder.join(config::LOGBACK), config::LOGGING)?;
            fs::write(folder.join(config::RACK), "dc=dc1\nrack=rack1\n")?;
            let mut command = installation.java();
            command.current_dir(folder).args(tuning.jvm_flags()).args(config::launch_arguments(folder));
            testbed.start(host, command)?;
        }
        testbed.supervise(retry("Cassandra did not start", Cql::create_tables)).await?;
        Ok(Self { folders })
    }

    /// Waits until no node has a file of hints, and every node can coordinate a read at `ALL`.
    pub(super) async fn until_healthy(&self) -> Outcome<()> {
        retry("Cassandra did not become healthy", async || {
            // A node deletes such a file once it has delivered every hint in it.
            for folder in &self.folders {
                let mut files = fs::read_dir(folder.join(config::HINTS))?.flatten();
                if files.any(|file| file.path().extension().is_some_and(|extension| extension == "hints")) {
                    return Err("a node still has hints".into());
                }
            }
            for host in 0..HOSTS.len() {
                let client = Cql::connect(Some(host), Level::All).await?;
                client.send(&own_call(Verb::Get, 0)).await.map_err(|refusal| refusal.why)?;
            }
            Ok(())
        })
        .await
    }

    /// Sends each node its first requests at `level`. Their outcomes do not matter, because a cold JVM may time out.
    pub(super) async fn prime(&self, level: Level) -> Outcome<()> {
        for host in 0..HOSTS.len() {
            let client = &Cql::connect(Some(host), level).await?;
            let keys = stream::iter((0..PRIMING_KEYS).map(|key| Ok(key + host as u32 * PRIMING_KEYS)));
            let send = async |client: &mut &Cql, key| {
                for verb in [Verb::Set, Verb::Get] {
                    let _ = client.send(&own_call(verb, key)).await;
                }
                Ok(())
            };
            each::drive(repeat_n(client, 8), keys, send).await?;
        }
        Ok(())
    }
}

/// Returns a request for a key that belongs to no load.
fn own_call(verb: Verb, key: u32) -> Call {
    let value = Value { run: u32::MAX, item: key, sequence: 1, length: 100 };
    Call { verb, key: Name::of(value.run, key), number: key, part: 0, value, context: None }
}

async fn retry(failure: &str, attempt: impl AsyncFn() -> Outcome<()>) -> Outcome<()> {
    let ended = wait::retry(START_TIMEOUT, POLL_MS, || attempt()).await;
    ended.map_err(|error| format!("{failure} within {START_TIMEOUT:?}: {error}").into())
}
