//! Starts a local Kvrocks primary with two replicas, all with default settings.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::cluster::Outcome;
use crate::process::{Process, prepare};
use crate::tools::redis_cluster::{ask, until, until_replicated};

/// The primary's port comes first.
const PORTS: [u16; 3] = [21_100, 21_101, 21_102];

/// The servers, which are killed on drop.
pub(super) struct Kvrocks {
    servers: Vec<Process>,
    folder: TempDir,
}

impl Kvrocks {
    pub(super) async fn start(program: &Path) -> Outcome<Self> {
        let mut kvrocks = Self { servers: Vec::new(), folder: tempfile::tempdir()? };
        for port in PORTS {
            // Kvrocks would share its port with another Kvrocks server instead of failing.
            TcpListener::bind(("127.0.0.1", port)).map_err(|error| format!("port {port} for Kvrocks: {error}"))?;
            let home = kvrocks.folder.path().join(port.to_string());
            fs::create_dir_all(&home)?;
            let log = File::create(home.join("log"))?;
            let mut command = Command::new(program);
            command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir"]).arg(&home);
            let is_primary = port == PORTS[0];
            if !is_primary {
                command.args(["--slaveof", &format!("127.0.0.1 {}", PORTS[0])]);
            }
            kvrocks.servers.push(Process::spawn(prepare(&mut command, log)?)?);
            let ready = if is_primary { "role:master" } else { "master_link_status:up" };
            let what = format!("the Kvrocks server on port {port} is ready");
            until(&what, || Ok(ask(port, &["info", "replication"])?.contains(ready)))
                .await
                .map_err(|error| format!("{error}\n{}", fs::read_to_string(home.join("log")).unwrap_or_default()))?;
        }
        Ok(kvrocks)
    }

    /// The address of the primary.
    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", PORTS[0])
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Process::id).collect()
    }

    pub(super) async fn until_replicated(&self) -> Outcome<()> {
        until_replicated(PORTS.into_iter().skip(1)).await
    }
}
