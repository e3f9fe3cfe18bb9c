//! `tidewater node`: runs one node in the foreground until SIGTERM or SIGINT. SIGHUP reloads its certificates,
//! its log filter, and its rates and limits.

mod launcher;
mod limits_reload;
mod listen;
mod log_reload;
mod probe;
mod reload;
mod restart;
mod systemd;

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::api::http::{self, HttpOptions};
use crate::api::resp::{self, Plain, RespOptions};
use crate::config::reader::Place;
use crate::config::{self, ExtraSettings, Loaded};
use crate::host::options::{NEW_CLUSTER_VARIABLE, NodeConfig};
use crate::host::{Host, foreign_certificate, identity};
use crate::net::tls::{TlsAcceptor, TlsError, TlsStream, hosts_of, resp_server_config};

use super::args::start::NodeArgs;
use super::config::{environment, usage_error};
use super::log::Log;
use super::{CliError, print};
use crate::devcluster::process::ReadyFile;
use crate::net::task;
use launcher::Service;
use log_reload::SettingsSource;
use restart::{Ending, recorded_damage};

/// Length of the TCP accept queue.
const BACKLOG: u32 = 1_024;
/// File descriptors reserved for uses other than RESP connections: the store's table files (at least 512) and logs,
/// HTTP and internals.
const OTHER_FILES: u64 = 1_024;
/// Time that work on other threads gets to finish after the node has stopped.
const RUNTIME_SHUTDOWN_WAIT: Duration = Duration::from_secs(1);

/// Runs the subcommand. It builds its own runtime, because the thread count comes from the settings.
pub fn run(mut args: NodeArgs) -> Result<ExitCode, CliError> {
    if args.allow_faults {
        args.overrides.push("allow_faults=true".to_owned());
    }
    let environment = environment();
    let (loaded, mut extra) = config::load(&args.config, &environment, &args.overrides).map_err(usage_error)?;
    extra.host.is_new_cluster = std::env::var_os(NEW_CLUSTER_VARIABLE).is_some();
    if args.check {
        print(&describe_settings(&loaded))?;
        let unusable = |error: TlsError| {
            CliError::failed(format!("the settings are valid, but the node cannot start with its certificate: {error}"))
        };
        let identity = identity(&loaded.config.tls).map_err(unusable)?;
        if let Some(member) = loaded.config.member().filter(|_| loaded.config.resp.tls)
            && !covers(&hosts_of(&loaded.config.tls.certificate).map_err(unusable)?, &member.resp)
        {
            print(&format!(
                "# warning: tls.certificate does not cover the host of {}, the address given to cluster clients: clients that verify it will refuse \
                 this node (`tidewater tls issue --host`)\n",
                member.resp
            ))?;
        }
        let foreign = foreign_certificate(&loaded.config, identity.bearer(), identity.cluster());
        return foreign.map_or(Ok(ExitCode::SUCCESS), |fault| Err(CliError::failed(fault)));
    }
    if args.probe {
        return super::block_on(1, RUNTIME_SHUTDOWN_WAIT, Box::pin(probe::run(&loaded.config)));
    }
    let log = Log::start(&loaded.config.log.filter, extra.log_format)?;
    let source = SettingsSource { file: args.config, environment, overrides: args.overrides };
    let ending = run_to_the_end(loaded, extra, source);
    let restarts = matches!(ending, Ok(Ending::Restart));
    let code = log.end(ending.map(|ending| if let Ending::Exit(code) = ending { code } else { ExitCode::FAILURE }));
    if restarts {
        Err(CliError::io("cannot restart to repair the store")(restart::replace_process()))
    } else {
        Ok(code)
    }
}

fn run_to_the_end(loaded: Loaded, extra: ExtraSettings, source: SettingsSource) -> Result<Ending, CliError> {
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    // Any work that outlasts `serve` is a write stuck in the storage engine, and no task is waiting for it.
    super::block_on(loaded.config.thread_count(), RUNTIME_SHUTDOWN_WAIT, Box::pin(serve(loaded, extra, source)))
}

/// Returns true if a certificate issued for `hosts` is valid for the host in `address` (`host:port`).
fn covers(hosts: &[String], address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    // An IPv6 address has several spellings, so normalize it.
    let host = host.parse::<IpAddr>().map_or_else(|_| host.to_ascii_lowercase(), |address| address.to_string());
    hosts.iter().map(|named| named.to_ascii_lowercase()).any(|named| {
        let wild = named.strip_prefix("*.").zip(host.split_once('.'));
        named == host || wild.is_some_and(|(domain, (_, rest))| domain == rest)
    })
}

/// Runs the node until a stop signal arrives, or its store needs a repair. Readiness is announced (PID file, systemd) once the listeners are open.
async fn serve(mut loaded: Loaded, extra: ExtraSettings, source: SettingsSource) -> Result<Ending, CliError> {
    // Installed before start-up, which can be slow. A signal received meanwhile takes effect after start-up, unless the
    // node is still waiting for the cluster record.
    let listen = |kind| signal(kind).map_err(CliError::io("cannot install signal handlers"));
    let (hangup, limits_hangup) = (listen(SignalKind::hangup())?, listen(SignalKind::hangup())?);
    task::spawn(log_reload::on_hangup(listen(SignalKind::hangup())?, source.clone()));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    if let Some(member) = extra.host.member.as_ref().or(loaded.config.member()).cloned() {
        listen::follow_names(&mut loaded, &member).await;
    }
    let config = loaded.config;
    let (data, tls_files) = (config.data.clone(), config.tls.clone());
    let (shutdown_delay, tls_contents) =
        (Duration::from_millis(extra.shutdown_delay_ms), reload::contents(&tls_files).await);
    let mut stop = async || {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    let known_damage = recorded_damage(&data);
    let started = tokio::select! {
        started = start(config.clone(), extra, Service::new(source.clone()), stop()) => started,
        never = systemd::allow_repair(), if known_damage.is_some() => match never {},
    };
    let node = match started {
        Err(error) if recorded_damage(&data).is_some_and(|damage| Some(damage) != known_damage) => {
            tracing::error!("{error}; restarting to repair the store");
            return Ok(Ending::Restart);
        }
        started => started?,
    };
    let ready = ReadyFile::write(&data).map_err(CliError::io(format!("cannot write to {}", data.display())))?;
    systemd::notify("STATUS=running");
    systemd::notify("READY=1");
    let stopping = async {
        stop().await;
        systemd::notify("STOPPING=1");
        if !shutdown_delay.is_zero() {
            tracing::info!("failing /ready for {shutdown_delay:?} before stopping; another signal ends the delay");
            node.host.handle().start_draining();
            let _ = tokio::time::timeout(shutdown_delay, stop()).await;
        }
    };
    // The last three never finish. Dropping them here releases their handles, which would keep the store open.
    let mut ending = Ending::Exit(ExitCode::SUCCESS);
    tokio::select! {
        () = stopping => {}
        () = node.host.until_repairable() => ending = Ending::Restart,
        () = reload::watch(hangup, node.host.identity().clone(), tls_files, tls_contents) => {}
        () = limits_reload::watch(limits_hangup, source, config, node.host.handle().clone()) => {}
        () = systemd::feed_watchdog(node.host.handle().clone()) => {}
    }
    tracing::info!("{}", if matches!(ending, Ending::Restart) { "restarting to repair the store" } else { "stopping" });
    drop(ready);
    match (node.stop().await, ending) {
        // A store that has stopped cannot always be closed in order.
        (_, Ending::Restart) => Ok(Ending::Restart),
        (stopped, ending) => stopped.map(|()| ending),
    }
}

/// A running node with its RESP and HTTP listeners.
struct Running {
    host: Host,
    resp: tokio::task::JoinHandle<std::io::Result<()>>,
    http: tokio::task::JoinHandle<std::io::Result<()>>,
    close: watch::Sender<bool>,
}

impl Running {
    /// Closes the listeners first, so that no client connects to a stopping node, and then stops the node.
    async fn stop(self) -> Result<(), CliError> {
        let Self { host, resp, http, close } = self;
        // Fails only if both listeners have already ended.
        let _ = close.send(true);
        let listeners = async { (resp.await, http.await) };
        let _ = tokio::time::timeout(std::time::Duration::from_secs(8), listeners).await;
        host.stop().await.map_err(|error| CliError::failed(error.to_string()))
    }
}

async fn start(
    config: NodeConfig,
    extra: ExtraSettings,
    service: Service,
    stop: impl Future<Output = ()>,
) -> Result<Running, CliError> {
    let name = config.name.clone();
    let failed = |error: &dyn std::fmt::Display| CliError::failed(format!("{name}: {error}"));
    let no_resp = |error: std::io::Error| {
        failed(&format_args!("cannot listen for RESP on {} (setting resp.listen): {error}", config.resp.listen))
    };
    let no_http = |error: std::io::Error| {
        failed(&format_args!("cannot listen for HTTP on {} (setting http.listen): {error}", config.http.listen))
    };
    let connections_max = connections_max(config.resp.connections_max, open_files_max());
    let resp_socket = bind(config.resp.listen).map_err(no_resp)?;
    let http_socket = bind(config.http.listen).map_err(no_http)?;
    let cluster_address = (config.resp.cluster_port_offset > 0)
        .then(|| SocketAddr::new(config.resp.listen.ip(), config.resp.listen.port() + config.resp.cluster_port_offset));
    let no_cluster = |error: std::io::Error| {
        failed(&format_args!("cannot listen for cluster clients (setting resp.cluster_port_offset): {error}"))
    };
    let cluster_socket = cluster_address.map(bind).transpose().map_err(no_cluster)?;
    let host = Host::start_with(&config, &extra.host, Arc::new(service), stop).await.map_err(|error| failed(&error))?;
    host.handle().report_settings(config::shared_settings(&config, &extra));
    // Listen only now. A command queued during start-up could run long after its client had retried on another node.
    let listening = resp_socket.listen(BACKLOG).map_err(no_resp).and_then(|listener| {
        Ok((listener, cluster_socket.map(|socket| socket.listen(BACKLOG)).transpose().map_err(no_cluster)?))
    });
    let (listener, http_listener) =
        match listening.and_then(|listener| Ok((listener, http_socket.listen(BACKLOG).map_err(no_http)?))) {
            Ok(listening) => listening,
            Err(error) => {
                // Another process started listening on the address after the bind. Stop the host cleanly.
                if let Err(error) = host.stop().await {
                    tracing::warn!(%error, "the node did not stop cleanly after the failed start");
                }
                return Err(error);
            }
        };
    let (close, closed) = watch::channel(false);
    let options = RespOptions {
        passwords: config.resp.passwords.iter().map(|password| password.0.clone()).collect(),
        max_connections: connections_max as usize,
        value_size_max: config.limits.value_bytes_max as usize,
        key_size_max: config.limits.key_bytes_max as usize,
        message_size_max: config.message_bytes_max(),
        timeout_ms: config.timeout_ms,
        pipeline_max: config.resp.pipeline_max as usize,
        command_size_max: config.limits.command_bytes_max as usize,
        consistency: config.consistency,
        retry_prefixes: config.resp.retry_prefixes,
        memory_bytes: config.memory_bytes,
        allows_flush: config.resp.allow_flush,
        cluster_port_offset: config.resp.cluster_port_offset,
        multi_key_transactions: config.resp.multi_key_transactions,
        script_timeout_ms: config.resp.script_timeout_ms,
        script_memory_bytes: config.resp.script_memory_bytes,
        ..RespOptions::default()
    };
    let http_options = HttpOptions { key_size_max: config.limits.key_bytes_max as usize, ..HttpOptions::default() };
    let api = Some(http::Api::new(host.handle().clone(), &config, extra.http, host.identity().clone()));
    let http = task::spawn(http::serve(http_listener, host.handle().clone(), http_options, api, closed.clone()));
    let handle = host.handle().clone();
    let resp = if config.resp.tls {
        let acceptor = resp_server_config(host.identity(), false).map_err(|error| failed(&error))?;
        task::spawn(resp::serve(listener, Tls(acceptor), handle, options, closed))
    } else {
        task::spawn(resp::serve(listener, Plain, handle, options, closed))
    };
    tracing::info!(node = name, quic = %config.quic.listen, resp = %config.resp.listen, "ready");
    Ok(Running { host, resp, http, close })
}

/// Binds without listening, to detect an address in use before the slow part of start-up.
fn bind(address: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    if address.is_ipv6() {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.bind(address)?;
    Ok(socket)
}

/// Raises the open-file limit as far as allowed and returns it. Shells set a low limit, and the store fails if it
/// cannot open a table.
fn open_files_max() -> u64 {
    rlimit::increase_nofile_limit(u64::MAX).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the open-file limit");
        u64::MAX
    })
}

/// Returns the limit on RESP connections: `wanted`, reduced if the open-file limit `files` would otherwise leave the
/// store too few descriptors.
fn connections_max(wanted: u32, files: u64) -> u32 {
    let left = files.saturating_sub(OTHER_FILES).max(files / 8);
    let most = u32::try_from(left).unwrap_or(u32::MAX);
    if most < wanted {
        tracing::warn!(
            "the open-file limit is {files}, so this node accepts {most} Redis connections instead of {wanted} \
             (resp.connections_max): raise the limit (LimitNOFILE= in a unit, ulimit -n in a shell)"
        );
    }
    wanted.min(most)
}

/// Wraps each RESP connection in TLS.
#[derive(Clone)]
struct Tls(TlsAcceptor);

impl resp::Accept for Tls {
    type Stream = TlsStream;

    async fn accept(&self, stream: TcpStream) -> std::io::Result<TlsStream> {
        self.0.accept(stream).await
    }
}

/// Formats the output of `--check`: each setting with its value and source, then the warnings.
fn describe_settings(loaded: &Loaded) -> String {
    let width = loaded.meanings.iter().map(|meaning| meaning.field.len()).max().unwrap_or(0);
    let mut text = String::new();
    for meaning in &loaded.meanings {
        let place = match &meaning.place {
            Place::File { line, .. } => format!("line {line}"),
            Place::Environment(variable) => variable.clone(),
            Place::Flag => "--set".into(),
            Place::Nowhere => "default".into(),
        };
        let _ = writeln!(text, "{:<width$} = {:<32} # {place}", meaning.field, meaning.value);
    }
    for warning in &loaded.warnings {
        let _ = writeln!(text, "# warning: {warning}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_covers_only_its_hosts() {
        let hosts = ["n1.example.net", "*.example.org", "10.0.0.1", "2001:db8::1"].map(str::to_owned);
        for covered in ["N1.example.net:7001", "n1.example.org:7001", "10.0.0.1:7001", "[2001:DB8:0::1]:7001"] {
            assert!(covers(&hosts, covered), "{covered}");
        }
        for other in ["n2.example.net:7001", "a.n1.example.org:7001", "example.org:7001", "10.0.0.2:7001"] {
            assert!(!covers(&hosts, other), "{other}");
        }
    }

    #[test]
    fn connections_leave_the_store_its_files() {
        assert_eq!(connections_max(10_000, 1 << 20), 10_000);
        assert_eq!(connections_max(10_000, 4_096), 3_072);
        assert_eq!(connections_max(10_000, 1_024), 128);
        assert_eq!(connections_max(100, 1_024), 100);
    }
}
