//! A blocking interface to the common cluster, and runners for Redis tools.

use std::ffi::OsStr;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::process::Command;
use tokio::runtime::Runtime;

use crate::common;
pub use crate::common::encode;
pub use crate::redis::resp::{Resp, assert_starts, op_id};

/// The time after which an operation counts as hung. The longest, an `LTRIM` of 100,000 elements, can take half a minute
/// on a slow and busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(90);
pub const NODES: u16 = 3;
/// The distance to the cluster ports. No test's RESP port is that far above another's.
const CLUSTER_PORT_OFFSET: u16 = 10_000;

/// Runs a future on a runtime that outlives every test, as the shared cluster may.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));
    RUNTIME.block_on(future)
}

pub struct Cluster {
    pub nodes: common::Cluster,
}

impl Cluster {
    /// Returns the cluster shared by tests that use their own key prefixes. It runs until the test program exits.
    pub fn shared() -> Arc<Self> {
        static SHARED: Mutex<Option<Arc<Cluster>>> = Mutex::new(None);
        extern "C" fn stop() {
            SHARED.lock().unwrap_or_else(PoisonError::into_inner).take();
        }
        let start = || {
            // SAFETY: `stop` takes no arguments, and uses only a static.
            assert_eq!(unsafe { libc::atexit(stop) }, 0);
            Arc::new(Self::launch(NODES, common::Cluster::without_test_lock).ready())
        };
        SHARED.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(start).clone()
    }

    /// Starts a cluster with extra lines in the `[resp]` section of each node's configuration.
    pub fn start(resp_settings: &str) -> Self {
        Self::launch(NODES, |nodes| nodes.with("resp", resp_settings)).ready()
    }

    /// Like [`start`](Self::start), with nodes that accept injected faults.
    pub fn start_with_faults(resp_settings: &str) -> Self {
        Self::launch(NODES, |nodes| nodes.with("resp", resp_settings).with_faults()).ready()
    }

    /// Starts nodes that have cluster ports and accept injected faults.
    pub fn start_with_cluster_ports() -> Self {
        Self::start_with_faults(&format!("cluster_port_offset = {CLUSTER_PORT_OFFSET}"))
    }

    /// Like [`start`](Self::start), for settings that refuse or count connections. It opens none.
    pub fn start_restricted(resp_settings: &str) -> Self {
        Self::launch(NODES, |nodes| nodes.with("resp", resp_settings))
    }

    /// Starts four nodes that accept injected faults, so that each key has a node that does not own it.
    pub fn start_with_non_owner() -> Self {
        Self::launch(NODES + 1, common::Cluster::with_faults).ready()
    }

    fn launch(count: u16, configure: impl FnOnce(common::Cluster) -> common::Cluster) -> Self {
        let mut nodes = configure(block_on(common::Cluster::make(count)));
        nodes.wait_max = TIMEOUT;
        Self { nodes: block_on(nodes.started()) }
    }

    /// Waits until every node reaches every other and has its cluster's record.
    pub fn until_all_answer(&self) {
        let nodes = self.nodes.local.nodes().len() as u16;
        for number in 1..=nodes {
            let mut resp = self.resp(number);
            until("all owners acknowledge", || resp.line("TW.WITH WRITE all -- SET started 1") == "+OK");
        }
        block_on(self.nodes.until_founded());
        assert_starts(&self.patient(1).line("TW.WITH WRITE all -- DEL started"), ":");
    }

    fn ready(self) -> Self {
        self.until_all_answer();
        self
    }

    /// Returns the `host:port` of a node's RESP listener.
    pub fn address(&self, number: u16) -> &str {
        &self.nodes.node(number).resp
    }

    pub fn port(&self, number: u16) -> &str {
        self.address(number).rsplit_once(':').expect("host:port").1
    }

    /// Returns the `host:port` of a node's cluster port.
    pub fn cluster_address(&self, number: u16) -> String {
        format!("127.0.0.1:{}", self.port(number).parse::<u16>().expect("a port") + CLUSTER_PORT_OFFSET)
    }

    pub fn resp(&self, number: u16) -> Resp {
        Resp::connect(self.address(number))
    }

    /// Connects with a timeout that a slow machine cannot exceed.
    pub fn patient(&self, number: u16) -> Resp {
        self.resp(number).after("TW.CONSISTENCY TIMEOUT 10000")
    }

    /// Runs `work` on six threads, two per node, and returns all results.
    pub fn through_all_nodes(&self, work: impl Fn(&mut Resp) -> Vec<String> + Sync) -> Vec<String> {
        std::thread::scope(|scope| {
            let work = &work;
            let connections = (0..6).map(|at| self.patient(at % NODES + 1));
            let threads: Vec<_> = connections.map(|mut resp| scope.spawn(move || work(&mut resp))).collect();
            threads.into_iter().flat_map(|thread| thread.join().expect("no client fails")).collect()
        })
    }

    /// Runs a subcommand of `tidewater` against the cluster, and requires success.
    pub fn operate(&self, line: &str) {
        block_on(self.nodes.run(line)).expect(0);
    }

    /// Runs redis-cli against one node, with `input` on its standard input.
    pub fn redis_cli(&self, number: u16, arguments: &[&str], input: &str) -> String {
        let port = ["-h", "127.0.0.1", "-p", self.port(number)];
        self.run("redis-cli", port.iter().chain(arguments), input)
    }

    /// Runs a Python script from this directory, passing the node addresses and then `arguments`.
    pub fn python(&self, script: &str, arguments: &[&str]) -> String {
        let python = std::env::var_os("TIDEWATER_PYTHON").unwrap_or_else(|| "python3".into());
        let script = Path::new(env!("REPOSITORY")).join("tests/redis").join(script);
        let addresses = (1..=NODES).map(|number| OsStr::new(self.address(number)));
        let all = std::iter::once(script.as_os_str()).chain(addresses).chain(arguments.iter().map(OsStr::new));
        self.run(&python, all, "")
    }

    /// Runs a tool and returns its standard output and error. Panics if the tool fails or times out.
    pub fn run<A: AsRef<OsStr>>(
        &self,
        program: impl AsRef<OsStr>,
        arguments: impl IntoIterator<Item = A>,
        input: &str,
    ) -> String {
        let program = program.as_ref();
        let mut command = Command::new(program);
        command.args(arguments).current_dir(self.nodes.path()).kill_on_drop(true);
        command.env_remove("REDISCLI_AUTH").env("PYTHONDONTWRITEBYTECODE", "1");
        let stdin = tempfile::tempfile().expect("a file");
        stdin.write_all_at(input.as_bytes(), 0).expect("written");
        let output = block_on(async { common::within(TIMEOUT, command.stdin(stdin).output()).await });
        let output =
            output.unwrap_or_else(|error| panic!("{} cannot be run ({error}): run `make setup`", program.display()));
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        assert!(!text.contains("No module named 'redis'"), "{} has no redis-py: run `make setup`", program.display());
        assert!(output.status.success(), "{} ended with {}:\n{text}", program.display(), output.status);
        text
    }

    /// Asserts that every node answers and none has panicked.
    #[track_caller]
    pub fn check_alive(&self) {
        for node in self.nodes.local.nodes() {
            assert_eq!(Resp::connect(&node.resp).line("PING"), "+PONG", "{}", node.name);
            let log = self.nodes.log(node.number);
            assert!(!log.contains("panicked"), "{log}");
        }
    }
}

/// Polls until the condition holds, and panics after [`TIMEOUT`].
#[track_caller]
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < TIMEOUT, "condition not met after {TIMEOUT:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
