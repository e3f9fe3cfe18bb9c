//! `tidewater dev`: starts a local cluster, prints its addresses, reports node exits and stops the nodes on Ctrl-C.
//! From a second terminal, it also restarts, adds and removes nodes.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use super::args::start::DevArgs;
use super::{CliError, print, render};
use crate::admin::progress::ShareProgress;
use crate::devcluster::{
    ClusterSpec, LocalCluster, LocalEvent, NodeFlags, Resizer, StopSignals, demo_marker, own_program, restart,
    restart_command,
};

const WATCH_EVERY: Duration = Duration::from_millis(250);
/// How long nodes get to shut down gracefully before they are killed.
const STOP_GRACE: Duration = Duration::from_secs(10);

pub(super) async fn run(args: DevArgs) -> Result<ExitCode, CliError> {
    let (program, flags) = (own_program()?, NodeFlags { allow_faults: args.allow_faults, overrides: args.overrides });
    if let Some(number) = args.restart {
        let pid = restart(&args.data, number, &program, &flags.with_stored(&args.data)?, args.ready_timeout).await?;
        print(&format!("n{number} is back (pid {pid}).\n"))?;
        return Ok(ExitCode::SUCCESS);
    }
    let spec = ClusterSpec {
        nodes: args.nodes,
        resp_port: args.resp_port,
        quic_port: args.quic_port,
        http_port: args.http_port,
        replicas: args.replicas,
        zones: args.zones,
        allow_faults: args.allow_faults,
    };
    // Install the handlers before starting any node, so that Ctrl-C cannot leave nodes running.
    let mut stop = StopSignals::listen()?;
    let mut cluster = LocalCluster::open_with_cluster_ports(&args.data, &spec, program)?;
    cluster.set_flags(flags)?;
    // An earlier attempt may have created the settings and then failed, for example on an invalid `--set`.
    let is_new = cluster.nodes().iter().all(|node| !node.store.exists());
    demo_marker::remove(&args.data)?;
    let start = async {
        cluster.start_all(args.ready_timeout).await?;
        // The first commands may need the record that the members of a new cluster agree on.
        if is_new {
            Resizer::open(&args.data)?.until_founded(args.ready_timeout).await?;
        }
        Ok::<(), CliError>(())
    };
    let started = tokio::select! {
        started = start => started.map(|()| true),
        () = stop.received() => Ok(false),
    };
    let watched = match started {
        Ok(true) => watch(&mut cluster, &mut stop).await,
        Ok(false) => Ok(()),
        Err(error) => Err(error),
    };
    stop_all(&mut cluster, &mut stop).await;
    watched.map(|()| ExitCode::SUCCESS)
}

/// Adds a node to the running cluster or removes one, and returns when the cluster is stable.
pub(super) async fn resize(args: DevArgs) -> Result<ExitCode, CliError> {
    let mut resizer = Resizer::open(&args.data)?;
    let mut progress = ShareProgress::new("layout");
    let show = |permille, description| progress.show(permille, description);
    let (done, resized) = match args.remove_node {
        None => {
            let flags =
                NodeFlags { allow_faults: args.allow_faults, overrides: args.overrides }.with_stored(&args.data)?;
            let (node, resized) = resizer.add_node(&own_program()?, &flags, args.ready_timeout, show).await?;
            (format!("{} has joined (Redis {}, QUIC {}, HTTP {})", node.name, node.resp, node.quic, node.http), resized)
        }
        Some(number) => (format!("n{number} has left and is stopped"), resizer.remove_node(number, show).await?),
    };
    drop(progress);
    let (nodes, owners) =
        (render::counted(resized.members.into(), "node"), render::counted(resized.replicas.into(), "owner"));
    print(&format!("{done}.\nThe cluster is stable: {nodes}, {owners} of each key.\n"))?;
    Ok(ExitCode::SUCCESS)
}

async fn watch(cluster: &mut LocalCluster, stop: &mut StopSignals) -> Result<(), CliError> {
    print(&welcome(cluster))?;
    let mut known: Vec<String> = cluster.nodes().iter().map(|node| node.name.clone()).collect();
    loop {
        tokio::select! {
            () = stop.received() => return Ok(()),
            () = tokio::time::sleep(WATCH_EVERY) => {}
        }
        for event in cluster.poll() {
            match &event {
                LocalEvent::Back { name, pid } if !known.contains(name) => {
                    print(&format!("{name} has started (pid {pid}).\n"))?;
                    known.push(name.clone());
                }
                _ => print(&describe(&event, cluster))?,
            }
        }
        for name in known.extract_if(.., |name| !cluster.nodes().iter().any(|node| node.name == *name)) {
            print(&format!("{name} was removed.\n"))?;
        }
    }
}

async fn stop_all(cluster: &mut LocalCluster, stop: &mut StopSignals) {
    if !cluster.is_running() {
        return;
    }
    // Ignore print errors: the nodes must be stopped even if the terminal has closed.
    let _ = print("\nStopping the nodes (press Ctrl-C again to kill them) ...\n");
    let killed = tokio::select! {
        killed = cluster.stop_all(STOP_GRACE) => Some(killed),
        () = stop.received() => None,
    };
    let killed = match killed {
        Some(killed) => killed,
        None => cluster.stop_all(Duration::ZERO).await,
    };
    let message = match killed.is_empty() {
        true => "All are stopped; the data is kept.\n".to_owned(),
        false => format!("Stopped by force: {}. The data is kept.\n", killed.join(", ")),
    };
    let _ = print(&message);
}

fn welcome(cluster: &LocalCluster) -> String {
    let nodes = cluster.nodes();
    let (Some(first), Some(last)) = (nodes.first(), nodes.last()) else { return String::new() };
    let mut text = format!(
        "\n{} nodes, {} owners of each key, in {}\n\n",
        nodes.len(),
        cluster.replicas(),
        cluster.data.display()
    );
    let _ = writeln!(text, "  {:<5} {:>8}  {:<16} {:<16} {:<23} LOG", "NODE", "PID", "REDIS", "QUIC", "HTTP");
    for node in cluster.nodes() {
        let pid = node.pid().map_or("down".into(), |pid| pid.to_string());
        let http = format!("http://{}", node.http);
        let _ = writeln!(
            text,
            "  {:<5} {pid:>8}  {:<16} {:<16} {http:<23} {}",
            node.name,
            node.resp,
            node.quic,
            node.log.display()
        );
    }
    let _ = writeln!(text, "\nDashboard: http://{}/", first.http);
    let _ = match cluster.cluster_port() {
        Some(port) => writeln!(text, "Redis cluster clients: 127.0.0.1:{port}"),
        None => writeln!(text, "The cluster port is off (setting resp.cluster_port_offset)."),
    };
    let [first, second] = [first, last].map(|node| node.resp.rsplit(':').next().unwrap_or_default());
    let mut clients = String::new();
    if cluster.addresses()[0] != "127.0.0.1:9001" {
        let _ = write!(clients, " --connect {}", cluster.addresses()[0]);
    }
    if cluster.data != std::path::Path::new("./tidewater-data") {
        let _ = write!(clients, " --tls-dir {}", cluster.tls_dir().display());
    }
    let faults = if cluster.allow_faults { format!("\x20 tidewater faults show{clients}\n") } else { String::new() };
    let victim = last.pid().unwrap_or_default();
    let _ = write!(
        text,
        "\nTry, in another terminal:\n\
         \x20 redis-cli -p {first} set a 1 && redis-cli -p {second} get a\n\
         \x20 redis-cli -p {first} TW.WHERE a\n\
         \x20 tidewater status{clients}\n{faults}\
         \x20 kill -9 {victim}; redis-cli -p {first} incr a; {}\n\n\
         Ctrl-C stops all nodes.\n\n",
        restart_command(&cluster.data, last.number, false)
    );
    text
}

fn describe(event: &LocalEvent, cluster: &LocalCluster) -> String {
    match event {
        LocalEvent::Back { name, pid } => format!("{name} is back (pid {pid}).\n"),
        LocalEvent::Ended { number, name, how, log_tail } => {
            let mut text =
                format!("{name} {how}. Start it again: {}\n", restart_command(&cluster.data, *number, false));
            for line in log_tail {
                let _ = writeln!(text, "    {line}");
            }
            text
        }
    }
}
