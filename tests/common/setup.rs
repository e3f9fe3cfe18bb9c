//! Creates a cluster's directory and settings, on free ports. A `make` function starts no node.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};

use tidewater::internal::devcluster::{ClusterSpec, LocalCluster, LocalNode};
use tokio::sync::{RwLock, RwLockReadGuard};

use super::{Cli, Cluster, PROGRAM, WAIT_MAX, until_some};

/// Light tests share this lock and heavy tests hold it exclusively, because the machine may have only two cores.
static TEST_LOCK: RwLock<()> = RwLock::const_new(());

/// Takes the shared test lock, for a light test that starts its own processes.
pub async fn shared_test_lock() -> RwLockReadGuard<'static, ()> {
    TEST_LOCK.read().await
}

impl Cluster {
    /// Creates a cluster with enough ports for `nodes_max` nodes. The cluster holds `lock` until it is dropped.
    fn create(nodes: u16, nodes_max: u16, zones: u16, lock: impl Send + Sync + 'static) -> Self {
        let (folder, local) = create_files(nodes, nodes_max, zones);
        Self { local, wait_max: WAIT_MAX, folder, _lock: Box::new(lock) }
    }

    /// Creates a cluster as `tidewater dev` does. Other tests may run concurrently.
    pub async fn make(nodes: u16) -> Self {
        Self::create(nodes, nodes, 1, shared_test_lock().await)
    }

    /// Like [`make`](Self::make), with ports for one more node.
    pub async fn make_for_joiner(nodes: u16) -> Self {
        Self::create(nodes, nodes + 1, 1, shared_test_lock().await)
    }

    /// Like [`make`](Self::make), while no other test runs.
    pub async fn make_alone(nodes: u16) -> Self {
        Self::create(nodes, nodes, 1, TEST_LOCK.write().await)
    }

    /// Creates the cluster `name`, with certificates that `program` issues and settings that every release accepts. Its
    /// layout lists the first `members` nodes. Start its nodes with [`spawn`](Self::spawn).
    pub async fn make_portable(name: &str, nodes: u16, members: usize, program: &Path) -> Self {
        let (folder, _) = create_files(nodes, nodes, 1);
        // A reopened cluster does not tell its only node that the cluster is new, which would be wrong for a sample.
        let data = folder.path().join("data");
        // A child of another test holds the directory's lock between its fork and its exec.
        let reopen = async || LocalCluster::open(&data, &ClusterSpec::default(), data.join("tidewater")).ok();
        let local = until_some("the cluster reopens", WAIT_MAX, reopen).await;
        let cluster = Self { local, wait_max: WAIT_MAX, folder, _lock: Box::new(shared_test_lock().await) };
        fs::remove_dir_all(cluster.local.tls_dir()).expect("removed");
        let issuer = Cli { program: program.to_owned(), ..cluster.cli() };
        issuer.run(&format!("tls init --dir data/tls --cluster {name}")).await.expect(0);
        issuer.run("tls issue --dir data/tls --name client --role client").await.expect(0);
        let member = |LocalNode { name, quic, resp, http, .. }: &LocalNode| {
            format!("[[layout.members]]\nname = '{name}'\nquic = '{quic}'\nresp = '{resp}'\nhttp = '{http}'\n")
        };
        let members: String = cluster.local.nodes()[..members].iter().map(member).collect();
        for LocalNode { name: node, config, quic, resp, http, .. } in cluster.local.nodes() {
            issuer.run(&format!("tls issue --dir data/tls --name {node} --role node")).await.expect(0);
            let settings = format!(
                "cluster = '{name}'\nname = '{node}'\ndata = 'store'\nthreads = 1\nexchange_interval = '200ms'\n\
                 quic.listen = '{quic}'\nresp.listen = '{resp}'\nhttp.listen = '{http}'\n\
                 tls.authority = '../tls/ca.crt'\ntls.certificate = '../tls/{node}.crt'\n\
                 tls.key = '../tls/{node}.key'\n[layout]\n{members}"
            );
            fs::write(config, settings).expect("written");
        }
        cluster
    }

    /// Adds `lines` to a section of every node's settings. The section `""` is the top level.
    pub fn with(self, section: &str, lines: &str) -> Self {
        let header = if section.is_empty() { String::new() } else { format!("[{section}]\n") };
        for node in self.local.nodes() {
            let text = fs::read_to_string(&node.config).expect("the node has settings");
            let (before, after) = text.split_once(&header).unwrap_or((&text, ""));
            fs::write(&node.config, format!("{before}{header}{lines}\n{after}")).expect("written");
        }
        self
    }

    /// Releases the test lock, for a cluster that outlives its test.
    pub fn without_test_lock(mut self) -> Self {
        self._lock = Box::new(());
        self
    }

    /// Keeps no log for the change feed, so that a test can wait until a replica needs a full sync.
    pub fn with_short_log(self) -> Self {
        self.with("feed", "retain = '10s'")
    }

    /// Enables fault injection.
    pub fn with_faults(mut self) -> Self {
        self.local.allow_faults = true;
        self
    }

    pub async fn started(mut self) -> Self {
        self.start_all().await;
        self
    }

    pub async fn start(nodes: u16) -> Self {
        Self::make(nodes).await.started().await
    }

    pub async fn start_alone(nodes: u16) -> Self {
        Self::make_alone(nodes).await.started().await
    }

    pub async fn start_with_faults(nodes: u16) -> Self {
        Self::make(nodes).await.with_faults().started().await
    }

    /// Starts and founds a cluster with 32 partitions, fault injection, and ports for one more node.
    pub async fn start_small(nodes: u16) -> Self {
        let cluster = Self::create(nodes, nodes + 1, 1, shared_test_lock().await);
        let cluster = cluster.with_faults().with("layout", "partitions = 32").started().await;
        cluster.until_founded().await;
        cluster
    }

    /// Creates a cluster whose nodes are assigned to zones round-robin.
    pub async fn make_in_zones(nodes: u16, zones: u16) -> Self {
        Self::create(nodes, nodes, zones, shared_test_lock().await)
    }

    pub async fn start_in_zones(nodes: u16, zones: u16) -> Self {
        Self::make_in_zones(nodes, zones).await.started().await
    }

    /// Starts a second cluster for the same test. It does not take the test lock again, which would deadlock with a
    /// heavy test waiting for exclusive access.
    pub async fn start_another(&self, nodes: u16) -> Self {
        Self::create(nodes, nodes, 1, ()).started().await
    }

    /// Creates a cluster that can grow to ten nodes, with fault injection enabled. It has only 32 partitions, so that
    /// its layout changes are quick. No other test runs meanwhile if `is_alone` is set.
    pub async fn make_resizable(nodes: u16, zones: u16, is_alone: bool) -> Self {
        let cluster = match is_alone {
            true => Self::create(nodes, 10, zones, TEST_LOCK.write().await),
            false => Self::create(nodes, 10, zones, shared_test_lock().await),
        };
        cluster.with_faults().with_short_log().with("layout", "partitions = 32")
    }

    pub async fn start_resizable(nodes: u16, is_alone: bool) -> Self {
        Self::make_resizable(nodes, 1, is_alone).await.started().await
    }

    /// Replaces `old` with `new` throughout a node's `node.toml`.
    pub fn edit_settings(&self, number: u16, old: &str, new: &str) {
        let config = &self.node(number).config;
        let text = fs::read_to_string(config).expect("the node has settings");
        assert!(text.contains(old), "no {old:?} in\n{text}");
        fs::write(config, text.replace(old, new)).expect("the file is writable");
    }

    /// Replaces the `[layout]` at the end of a node's settings with `join`, whose value in TOML is `seeds`.
    pub fn configure_join(&self, number: u16, seeds: &str) {
        let settings = fs::read_to_string(&self.node(number).config).expect("the node has settings");
        let (own, _) = settings.split_once("[layout]").expect("a first member has a layout");
        fs::write(&self.node(number).config, format!("join = {seeds}\n{own}")).expect("written");
    }
}

fn create_files(nodes: u16, nodes_max: u16, zones: u16) -> (tempfile::TempDir, LocalCluster) {
    let folder = tempfile::tempdir().expect("a folder");
    let first = free_ports(nodes_max);
    let spec = ClusterSpec {
        nodes: Some(nodes),
        resp_port: Some(first),
        quic_port: Some(first),
        http_port: Some(first + nodes_max),
        zones: Some(zones),
        ..ClusterSpec::default()
    };
    let local = LocalCluster::open(&folder.path().join("data"), &spec, PROGRAM.into()).expect("made");
    (folder, local)
}

/// Returns the first of `2 * nodes` consecutive ports that are currently free for TCP and UDP and not assigned to
/// another test in this process.
pub fn free_ports(nodes: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let count = nodes * 2;
    for _ in 0..1_000 {
        let at = (std::process::id() as u16 % 600) * 10 + NEXT.fetch_add(count.div_ceil(10), Ordering::Relaxed) * 10;
        let first = 12_000 + at % 8_000;
        let is_free =
            |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok();
        if (first..first + count).all(is_free) {
            return first;
        }
    }
    panic!("no free ports");
}
