//! The public items of `tidewater::devcluster` that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use std::path::{Path, PathBuf};
    use std::time::Duration;
    use tidewater::admin::CliError;
    use tidewater::devcluster::process::Signal;
    use tidewater::devcluster::{
        ClusterSpec, LocalCluster, LocalEvent, LocalNode, Plan, Resized, Resizer, StopSignals, own_program,
        process as _, restart, restart_command,
    };
    structs! {
        ClusterSpec { nodes: Option<u16>, resp_port: Option<u16>, quic_port: Option<u16>, http_port: Option<u16>,
            replicas: Option<u8>, zones: Option<u16>, allow_faults: bool };
        Plan { nodes: u16, resp_port: u16, quic_port: u16, http_port: u16, replicas: u8, zones: u16 };
    }
    fields! {
        LocalCluster { data: PathBuf, plan: Plan, allow_faults: bool };
        LocalNode { number: u16, name: String, config: PathBuf, store: PathBuf, log: PathBuf, resp: String,
            quic: String, http: String };
        Resized { members: u32, replicas: u8, partitions: u16, copies_moved: u32, copies_min: f64, bytes_received: u64,
            took: Duration };
    }
    enums! {
        LocalEvent { Ended { number: u16, name: String, how: String, log_tail: Vec<String> }, Back { name: String,
            pid: u32 } };
    }
    signatures! {
        LocalCluster::open(&Path, &ClusterSpec, PathBuf) -> Result<LocalCluster, CliError>;
        LocalCluster::nodes(&LocalCluster) -> &[LocalNode];
        LocalCluster::addresses(&LocalCluster) -> Vec<String>;
        LocalCluster::tls_dir(&LocalCluster) -> PathBuf;
        LocalCluster::start_all(&mut LocalCluster, Duration).awaited() -> Result<(), CliError>;
        LocalCluster::start(&mut LocalCluster, u16, Duration).awaited() -> Result<(), CliError>;
        LocalCluster::signal(&LocalCluster, u16, Signal) -> Result<(), CliError>;
        LocalCluster::poll(&mut LocalCluster) -> Vec<LocalEvent>;
        LocalCluster::is_running(&LocalCluster) -> bool;
        LocalCluster::stop_all(&mut LocalCluster, Duration).awaited() -> Vec<String>;
        LocalNode::pid(&LocalNode) -> Option<u32>;
        LocalNode::is_open(&LocalNode) -> bool;
        Resizer::open(&Path) -> Result<Resizer, CliError>;
        Resizer::finalize(&mut Resizer).awaited() -> Result<(), CliError>;
        Resizer::create_node(&mut Resizer) -> Result<LocalNode, CliError>;
        [A: FnMut(u32, String)] Resizer::change(&mut Resizer, &[u16], &[u16], A).awaited() -> Result<Resized, CliError>;
        StopSignals::listen() -> Result<StopSignals, CliError>;
        StopSignals::received(&mut StopSignals).awaited();
        own_program() -> Result<PathBuf, CliError>;
        restart(&Path, u16, &Path, bool, Duration).awaited() -> Result<u32, CliError>;
        restart_command(&Path, u16, bool) -> String;
    }
}

mod process {
    use std::path::{Path, PathBuf};
    use tidewater::devcluster::process::{ProcessId, ReadyFile, Signal, last_lines};
    structs! {
        ProcessId { pid: u32, started: u64 };
    }
    enums! {
        Signal { Terminate, Kill };
    }
    signatures! {
        ProcessId::own() -> Option<ProcessId>;
        ProcessId::of(u32) -> Option<ProcessId>;
        ProcessId::is_alive(ProcessId) -> bool;
        ProcessId::signal(ProcessId, Signal) -> std::io::Result<()>;
        ReadyFile::path(&Path) -> PathBuf;
        ReadyFile::write(&Path) -> std::io::Result<ReadyFile>;
        ReadyFile::read(&Path) -> Option<ProcessId>;
        last_lines(&Path, usize) -> Vec<String>;
    }
}
