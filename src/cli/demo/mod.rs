//! `tidewater demo`: shows that a local cluster loses no acknowledged write when a node is killed.
//!
//! ```text
//!  start    three node processes on this machine
//!  write    text files as strings, their word counts as counters, an inverted index as sets
//!  kill     one node with SIGKILL during the writes
//!  restart  that node, still during the writes, and wait for the replicas to converge
//!  read     every key from all owners and compare it with the acknowledged writes
//! ```
//!
//! The comparison is exact: strings byte for byte, counter totals and every set member. The exit code is 1 if data is
//! missing, a client saw an error or the cluster did not converge. The node processes are stopped on every exit path.
//! The data directory is removed unless `--keep` was given or the demo failed.

mod audit;
pub(super) mod corpus;
pub(super) mod output;
mod workload;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use self::audit::Audit;
use self::corpus::Text;
use self::output::Stage;
use self::workload::{Work, Writing};
use super::args::start::DemoArgs;
use super::render::{self, count};
use super::{CliError, EXIT_FAILED, connect};
use crate::admin::ClusterStatus;
use crate::client::{Client, ClientOptions};
use crate::devcluster::process::Signal;
use crate::devcluster::{ClusterSpec, LocalCluster, LocalEvent, StopSignals, demo_marker, own_program};
use crate::net::entropy;

const NODES: u16 = 3;
/// The number, counted from 1, of the node that the demo kills.
const VICTIM: u16 = 2;
/// The percentage of the demo's files that have been written when it kills a node. The node is restarted at
/// `RESTART_AT_PERCENT`.
const KILL_AT_PERCENT: usize = 35;
const RESTART_AT_PERCENT: usize = 80;
/// The number of concurrent writer or reader tasks.
const WORKERS: usize = 64;
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);
const STOP_GRACE: Duration = Duration::from_secs(10);
/// How long the cluster must report being in sync before it counts as converged, because nodes' reports about their
/// peers are about a second old.
const STABLE_FOR: Duration = Duration::from_secs(2);
/// The client's timeout for one request including retries; much longer than a failover takes.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_TRY: Duration = Duration::from_secs(1);
const REPORTED_MAX: usize = 8;

/// Runs the demo. Exits with 0 if the cluster converged, every acknowledged write was read back and no request failed.
pub async fn run(args: DemoArgs) -> Result<ExitCode, CliError> {
    // Install the handlers before starting any node, so that Ctrl-C cannot leave nodes running.
    let mut stop = StopSignals::listen()?;
    let stage = Stage::new();
    stage.title("Tidewater: three nodes, one of them killed while it writes");
    let texts = corpus::collect(&args.from, args.files as usize)?;
    let mut nodes = Nodes::open(&args).await?;
    let result = tokio::select! {
        result = run_phases(&stage, &mut nodes, texts) => result,
        () = stop.received() => {
            stage.line("");
            Err(CliError::failed("the demo was interrupted"))
        }
    };
    nodes.stop().await;
    let fine = matches!(result, Ok(true));
    let kept = args.keep || !fine;
    nodes.end(kept)?;
    if kept {
        stage.line(&format!("The nodes' data and logs are kept in {}.", args.data.display()));
    }
    if result? {
        stage.closing(&args.data, args.keep);
        Ok(ExitCode::SUCCESS)
    } else {
        Ok(ExitCode::from(EXIT_FAILED))
    }
}

/// The demo's node processes, which are killed when this value is dropped.
struct Nodes {
    cluster: LocalCluster,
}

impl Nodes {
    async fn open(args: &DemoArgs) -> Result<Self, CliError> {
        let (program, data) = (own_program()?, args.data.as_path());
        clear(data, &program).await?;
        let spec = |shift: u16| ClusterSpec {
            nodes: Some(NODES),
            resp_port: args.resp_port.checked_add(shift),
            quic_port: args.quic_port.checked_add(shift),
            http_port: args.http_port.checked_add(shift),
            replicas: Some(NODES as u8),
            zones: Some(NODES),
            allow_faults: false,
        };
        // If the default ports are in use, for example by another demo, try higher ones.
        let free = (0..20).map(|step| spec(step * 10)).find(ports_are_free);
        let cluster = LocalCluster::open(data, &free.unwrap_or_else(|| spec(0)), program)?;
        demo_marker::create(data)?;
        Ok(Self { cluster })
    }

    fn name(&self, number: u16) -> String {
        self.cluster.nodes()[usize::from(number) - 1].name.clone()
    }

    fn pid(&self, number: u16) -> u32 {
        self.cluster.nodes()[usize::from(number) - 1].pid().unwrap_or_default()
    }

    async fn client(&self) -> Result<Client, CliError> {
        let identity = connect::identity(&self.cluster.tls_dir())?;
        let options = ClientOptions {
            timeout: CALL_TIMEOUT,
            first_try_timeout: FIRST_TRY,
            ..ClientOptions::new(self.cluster.addresses(), identity)
        };
        Ok(Client::connect(options).await?)
    }

    async fn stop(&mut self) {
        self.cluster.stop_all(STOP_GRACE).await;
    }

    /// Kills any node that is still running, and deletes the cluster's data directory unless `keep` is true.
    fn end(self, keep: bool) -> Result<(), CliError> {
        let data = self.cluster.data.clone();
        drop(self);
        if keep { Ok(()) } else { remove(&data) }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        // After a normal shutdown no node is running. This covers early returns and panics.
        self.cluster.poll();
        for number in 1..=NODES {
            let _ = self.cluster.signal(number, Signal::Kill);
        }
    }
}

/// Stops the nodes and deletes the directory left by an earlier demo. Fails if `data` holds a cluster that does not
/// belong to the demo.
async fn clear(data: &Path, program: &Path) -> Result<(), CliError> {
    if !demo_marker::exists(data) {
        if data.join("dev.toml").exists() {
            return Err(CliError::usage(format!(
                "{} is a cluster that the demo did not make, or that `tidewater dev` has taken over: use another \
                 --data",
                data.display()
            )));
        }
        return Ok(());
    }
    let mut earlier = LocalCluster::open(data, &ClusterSpec::default(), program.to_owned())?;
    earlier.stop_all(STOP_GRACE).await;
    drop(earlier);
    remove(data)
}

fn remove(data: &Path) -> Result<(), CliError> {
    std::fs::remove_dir_all(data).map_err(CliError::io(format!("removing {}", data.display())))
}

fn ports_are_free(spec: &ClusterSpec) -> bool {
    let all_free = |first: Option<u16>, is_free: fn(u16) -> bool| {
        first.is_some_and(|first| (0..NODES).all(|at| first.checked_add(at).is_some_and(is_free)))
    };
    let tcp: fn(u16) -> bool = |port| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
    let udp: fn(u16) -> bool = |port| std::net::UdpSocket::bind(("127.0.0.1", port)).is_ok();
    all_free(spec.resp_port, tcp) && all_free(spec.http_port, tcp) && all_free(spec.quic_port, udp)
}

/// Runs the demo's phases. Returns true if the cluster converged, no write was lost and no request failed.
async fn run_phases(stage: &Stage, nodes: &mut Nodes, texts: Vec<Text>) -> Result<bool, CliError> {
    let size: u64 = texts.iter().map(|text| text.content.len() as u64).sum();
    let source = match corpus::source_of(&texts) {
        root if root.as_os_str().is_empty() => "generated for the demo (--from takes your own files)".to_owned(),
        root => format!("from {}", root.display()),
    };
    stage.line(&format!("{} files, {}, {source}", count(texts.len() as u64), render::bytes(size)));

    // --- start
    let act = stage.act("start", "three node processes, QUIC with mutual TLS, three owners of each key");
    nodes.cluster.start_all(READY_TIMEOUT).await?;
    let client = nodes.client().await?;
    let pids: Vec<String> =
        (1..=NODES).map(|number| format!("{} (pid {})", nodes.name(number), nodes.pid(number))).collect();
    act.done(&pids.join(", "));

    // --- write, kill, restart
    let work = Arc::new(Work::new(client.clone(), texts));
    stage
        .act("write", "each file as a string; its most frequent words as counters and in an inverted index of sets")
        .note("every write at quorum: acknowledged by two nodes of three, under an operation id");
    let mut writing = Writing::begin(&work);
    let times = kill_and_restart(stage, nodes, &work, &mut writing).await?;
    writing.finish().await;
    let ledger = &work.ledger;
    stage.act("written", "").done(&format!(
        "{} files, {} writes acknowledged, {} ({})",
        count(work.progress.items()),
        count(ledger.acknowledged.load(Ordering::Relaxed)),
        render::bytes(work.progress.bytes()),
        work.progress.rate()
    ));

    // --- converge
    let converged = converge(stage, &client, times.back).await;

    // --- read
    let act = stage.act("read", "everything again, each key from all three owners");
    let audit = Audit::take(&work).await;
    act.done(&format!("{} keys compared", count(audit.compared)));
    let fine = report(stage, &work, &audit, &times, converged);
    client.close();
    Ok(fine)
}

/// When the node was killed and when it was ready again.
struct Outage {
    killed: Instant,
    back: Instant,
    /// The number of writes acknowledged while the node was down.
    acknowledged_meanwhile: u64,
}

/// Kills one node and later restarts it, both while the writes continue.
async fn kill_and_restart(
    stage: &Stage,
    nodes: &mut Nodes,
    work: &Arc<Work>,
    writing: &mut Writing,
) -> Result<Outage, CliError> {
    let acknowledged = || work.ledger.acknowledged.load(Ordering::Relaxed);
    writing.until(KILL_AT_PERCENT).await;
    let (name, pid) = (nodes.name(VICTIM), nodes.pid(VICTIM));
    let before = acknowledged();
    work.ledger.outage.store(true, Ordering::Relaxed);
    let killed = entropy::instant();
    nodes.cluster.signal(VICTIM, Signal::Kill)?;
    work.progress
        .suspend(|| stage.act("kill", &format!("kill -9 {pid} ({name}) after {} writes", count(before))).end());
    until_gone(nodes).await?;

    writing.until(RESTART_AT_PERCENT).await;
    let meanwhile = acknowledged() - before;
    let slowest = Duration::from_micros(work.ledger.slowest_us.load(Ordering::Relaxed));
    work.progress.suspend(|| {
        stage.act("outage", &format!("{name} is down")).done(&format!(
            "{} more writes acknowledged meanwhile, {} errors; the slowest took {}",
            count(meanwhile),
            count(work.ledger.errors.load(Ordering::Relaxed)),
            render::duration(slowest)
        ));
    });
    nodes.cluster.start(VICTIM, READY_TIMEOUT).await?;
    let back = entropy::instant();
    work.ledger.outage.store(false, Ordering::Relaxed);
    let pid = nodes.pid(VICTIM);
    work.progress.suspend(|| {
        stage
            .act("restart", &format!("{name} again, on its old data"))
            .done(&format!("pid {pid}, {} after it was killed", render::duration(back - killed)));
    });
    Ok(Outage { killed, back, acknowledged_meanwhile: acknowledged() - before })
}

async fn until_gone(nodes: &mut Nodes) -> Result<(), CliError> {
    for _ in 0..200 {
        let gone = |event: &LocalEvent| matches!(event, LocalEvent::Ended { number: VICTIM, .. });
        if nodes.cluster.poll().iter().any(gone) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Err(CliError::failed("the killed node is still running after ten seconds"))
}

/// Waits for the cluster to converge and returns the time from `back` (the node's restart) until it did. Returns `None`
/// on timeout.
async fn converge(stage: &Stage, client: &Client, back: Instant) -> Option<Duration> {
    let act = stage.act("converge", "waiting for hinted handoff and anti-entropy to bring all replicas in sync");
    let began = entropy::instant();
    let mut in_sync_since: Option<Instant> = None;
    let mut most_open = 0;
    loop {
        let status = ClusterStatus::poll(client, Duration::from_secs(2)).await;
        let now = entropy::instant();
        let open = status.behind();
        most_open = most_open.max(open.unwrap_or(0));
        if status.is_in_sync() {
            let since = *in_sync_since.get_or_insert(now);
            if now - since >= STABLE_FOR {
                let took = since.saturating_duration_since(back);
                act.done(&format!("in sync {} after the restart", render::duration(took)));
                return Some(took);
            }
        } else {
            in_sync_since = None;
            let open =
                open.map_or("waiting for every node to report".to_owned(), |open| format!("{} to go", count(open)));
            act.tick(&open, now - began);
            if now - began > CONVERGENCE_TIMEOUT {
                act.failed(&format!("not in sync after {}: {open}", render::duration(CONVERGENCE_TIMEOUT)));
                stage.block(&status.text());
                return None;
            }
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// Prints the final report. Returns true if no write was lost, no request failed and the cluster converged.
fn report(stage: &Stage, work: &Work, audit: &Audit, times: &Outage, converged: Option<Duration>) -> bool {
    let ledger = &work.ledger;
    let number = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let errors = number(&ledger.errors);
    let outage = times.back - times.killed;
    stage.line("");
    stage.fact("written", &format!("{} files, {}", count(work.progress.items()), render::bytes(work.progress.bytes())));
    stage.fact(
        "acknowledged",
        &format!(
            "{} writes, {} of them while a node was down; {} needed a retry",
            count(number(&ledger.acknowledged)),
            count(times.acknowledged_meanwhile),
            count(number(&ledger.retried))
        ),
    );
    stage.fact("errors", &format!("{} seen by the client", count(errors)));
    stage.fact(
        "read back",
        &format!(
            "{} strings byte for byte, {} counters exactly, {} set members; owners disagreed on {}",
            count(audit.strings),
            count(audit.counters),
            count(audit.members),
            count(audit.disagreed)
        ),
    );
    stage.fact("outage", &render::duration(outage));
    stage.fact("convergence", &converged.map_or("timed out".into(), render::duration));
    let fine = audit.lost_count == 0 && audit.unread_count == 0 && errors == 0 && converged.is_some();
    stage.verdict("lost", &count(audit.lost_count), audit.lost_count == 0);
    for (what, lines, all) in [
        ("lost", &audit.lost, audit.lost_count),
        ("could not be read", &audit.unread, audit.unread_count),
        ("error", &*ledger.messages.lock().expect("nothing that can panic happens under the lock"), errors),
    ] {
        for line in lines {
            stage.line(&format!("  {what}: {line}"));
        }
        if all > lines.len() as u64 {
            stage.line(&format!("  {what}: and {} more", count(all - lines.len() as u64)));
        }
    }
    fine
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cluster_that_the_demo_did_not_make_is_left_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("dev.toml"), "").expect("written");
        let refused = clear(folder.path(), Path::new("/bin/false")).await.expect_err("not ours");
        assert!(refused.to_string().contains("did not make"), "{refused}");
        assert!(folder.path().join("dev.toml").exists());
        clear(&folder.path().join("new"), Path::new("/bin/false")).await.expect("nothing there");
    }

    #[tokio::test]
    async fn folder_taken_over_by_dev_is_not_deleted() {
        let folder = tempfile::tempdir().expect("a folder");
        demo_marker::create(folder.path()).expect("written");
        std::fs::write(folder.path().join("dev.toml"), "").expect("written");
        for _ in 0..2 {
            demo_marker::remove(folder.path()).expect("the marker is removed");
        }
        let refused = clear(folder.path(), Path::new("/bin/false")).await.expect_err("not ours any more");
        assert!(refused.to_string().contains("taken over"), "{refused}");
        assert!(folder.path().join("dev.toml").exists());
    }
}
