//! A local cluster for one test, plus minimal RESP, HTTP and command-line clients. Dropping the cluster kills its
//! processes.

use std::ffi::OsStr;
use std::future::Future;
use std::io::Write as _;
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tidewater::admin::ClusterStatus;
use tidewater::admin::certificates;
use tidewater::devcluster::process::Signal;
use tidewater::devcluster::{ClusterSpec, LocalCluster, LocalNode, Resizer};
use tidewater::net::tls::Identity;
use tidewater::{Client, ClientOptions};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_tidewater");
/// The timeout for operations that take well under a second on an idle machine.
pub const WAIT_MAX: Duration = Duration::from_secs(20);
/// The cluster version to which this build finalizes.
pub const LATEST_VERSION: u64 = 8;

/// Light tests share this lock and heavy tests hold it exclusively, because the machine may have only two cores.
static TEST_LOCK: RwLock<()> = RwLock::const_new(());

enum TestLock {
    Shared {
        _guard: RwLockReadGuard<'static, ()>,
    },
    Alone {
        _guard: RwLockWriteGuard<'static, ()>,
    },
    /// Another cluster of the same test already holds the lock.
    Same,
}

/// Takes the shared test lock, for a light test that starts its own processes.
pub async fn shared_test_lock() -> RwLockReadGuard<'static, ()> {
    TEST_LOCK.read().await
}

/// Runs `test` and panics if it takes longer than `longest`.
pub async fn within<T>(longest: Duration, test: impl Future<Output = T>) -> T {
    tokio::time::timeout(longest, test).await.unwrap_or_else(|_| panic!("not done after {longest:?}"))
}

/// Polls `condition` until it returns true. Panics with the description `what` after `longest`.
pub async fn until(what: &str, longest: Duration, mut condition: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !condition().await {
        assert!(began.elapsed() < longest, "condition not met after {longest:?}: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub struct Cluster {
    pub local: LocalCluster,
    folder: TempDir,
    _lock: TestLock,
}

impl Cluster {
    /// Starts a cluster; other tests may run concurrently.
    pub async fn start(nodes: u16) -> Self {
        let mut cluster = Self::make(nodes).await;
        cluster.start_all().await;
        cluster
    }

    /// Starts a cluster at version 5, with 32 partitions, fault injection, and ports for one more node.
    pub async fn start_unfinalized(nodes: u16) -> Self {
        let lock = TestLock::Shared { _guard: TEST_LOCK.read().await };
        let mut cluster = Self::open_with_ports(nodes, nodes + 1, 1, true, lock);
        for number in 1..=nodes {
            cluster.edit_settings(number, "[layout]\n", "[layout]\npartitions = 32\n");
        }
        cluster.start_as_upgraded().await;
        cluster
    }

    /// Starts the nodes of a new cluster as if an earlier release had created n1's data directory.
    pub async fn start_as_upgraded(&mut self) {
        drop(tidewater::storage::DataFolder::open(&self.node(1).store, "n1", "dev", "").expect("created"));
        self.start_all().await;
    }

    /// Starts a cluster whose nodes are assigned to zones round-robin.
    pub async fn start_in_zones(nodes: u16, zones: u16) -> Self {
        let mut cluster = Self::open(nodes, zones, false, TestLock::Shared { _guard: TEST_LOCK.read().await });
        cluster.start_all().await;
        cluster
    }

    /// Starts a second cluster for the same test. It does not take the test lock again, which would deadlock with a
    /// heavy test waiting for exclusive access.
    pub async fn start_another(&self, nodes: u16) -> Self {
        let mut cluster = Self::open(nodes, 1, false, TestLock::Same);
        cluster.start_all().await;
        cluster
    }

    /// Starts a cluster while no other test runs.
    pub async fn start_alone(nodes: u16) -> Self {
        let mut cluster = Self::open(nodes, 1, false, TestLock::Alone { _guard: TEST_LOCK.write().await });
        cluster.start_all().await;
        cluster
    }

    /// Starts a cluster with fault injection enabled.
    pub async fn start_with_faults(nodes: u16) -> Self {
        let mut cluster = Self::make_with_faults(nodes).await;
        cluster.start_all().await;
        cluster
    }

    /// Creates the directory, certificates and configuration without starting any node.
    pub async fn make(nodes: u16) -> Self {
        Self::open(nodes, 1, false, TestLock::Shared { _guard: TEST_LOCK.read().await })
    }

    /// Like [`make`](Self::make), with fault injection enabled.
    pub async fn make_with_faults(nodes: u16) -> Self {
        Self::open(nodes, 1, true, TestLock::Shared { _guard: TEST_LOCK.read().await })
    }

    /// Like [`make`](Self::make), while no other test runs.
    pub async fn make_alone(nodes: u16) -> Self {
        Self::open(nodes, 1, false, TestLock::Alone { _guard: TEST_LOCK.write().await })
    }

    /// Starts a cluster that can grow to ten nodes, with fault injection enabled. It has only 32 partitions, so that its
    /// layout changes are quick. No other test runs meanwhile if `is_alone` is set.
    pub async fn start_resizable(nodes: u16, is_alone: bool) -> Self {
        let lock = match is_alone {
            true => TestLock::Alone { _guard: TEST_LOCK.write().await },
            false => TestLock::Shared { _guard: TEST_LOCK.read().await },
        };
        let mut cluster = Self::open_with_ports(nodes, 10, 1, true, lock);
        for number in 1..=nodes {
            cluster.edit_settings(number, "[layout]\n", "[layout]\npartitions = 32\n");
        }
        cluster.start_all().await;
        cluster
    }

    fn open(nodes: u16, zones: u16, allow_faults: bool, lock: TestLock) -> Self {
        Self::open_with_ports(nodes, nodes, zones, allow_faults, lock)
    }

    /// Creates a cluster of `nodes` nodes, with enough ports for `nodes_max`.
    fn open_with_ports(nodes: u16, nodes_max: u16, zones: u16, allow_faults: bool, lock: TestLock) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let first = free_ports(nodes_max);
        let spec = ClusterSpec {
            nodes: Some(nodes),
            resp_port: Some(first),
            quic_port: Some(first),
            http_port: Some(first + nodes_max),
            zones: Some(zones),
            allow_faults,
            ..ClusterSpec::default()
        };
        let local = LocalCluster::open(&folder.path().join("data"), &spec, PathBuf::from(PROGRAM)).expect("made");
        Self { local, folder, _lock: lock }
    }

    pub async fn start_all(&mut self) {
        self.local.start_all(WAIT_MAX).await.expect("all start");
    }

    /// A temporary directory for the test's files, and the working directory of [`run`](Self::run).
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    pub fn node(&self, number: u16) -> &LocalNode {
        self.local.nodes().iter().find(|node| node.number == number).unwrap_or_else(|| panic!("no n{number}"))
    }

    /// Replaces `old` with `new` throughout a node's `node.toml`.
    pub fn edit_settings(&self, number: u16, old: &str, new: &str) {
        let config = &self.node(number).config;
        let text = std::fs::read_to_string(config).expect("the node has settings");
        assert!(text.contains(old), "no {old:?} in\n{text}");
        std::fs::write(config, text.replace(old, new)).expect("the file is writable");
    }

    /// Creates the files of a node that is to join, without starting it, and returns its number.
    pub fn make_joiner(&mut self) -> u16 {
        let node = Resizer::open(&self.local.data).and_then(|mut resizer| resizer.create_node()).expect("created");
        self.local.poll();
        node.number
    }

    /// Starts a node that waits to be added, and returns its QUIC address.
    pub async fn start_joiner(&mut self) -> String {
        let number = self.make_joiner();
        self.restart(number).await;
        self.node(number).quic.clone()
    }

    pub fn pid(&self, number: u16) -> u32 {
        self.node(number).pid().unwrap_or_else(|| panic!("n{number} runs"))
    }

    pub fn log(&self, number: u16) -> String {
        std::fs::read_to_string(&self.node(number).log).expect("the log is there")
    }

    pub fn identity(&self) -> Identity {
        certificates::identity(&self.local.tls_dir()).expect("made with the cluster")
    }

    pub fn client_options(&self) -> ClientOptions {
        ClientOptions::new(self.local.addresses(), self.identity())
    }

    pub async fn client(&self) -> Client {
        Client::connect(self.client_options()).await.expect("a node answers")
    }

    /// Sends SIGKILL to a node and waits for it to exit.
    pub async fn kill(&mut self, number: u16) {
        self.local.signal(number, Signal::Kill).expect("ours");
        self.until_gone(number).await;
    }

    /// Stops a node gracefully and waits for it to exit.
    pub async fn stop(&mut self, number: u16) {
        self.local.signal(number, Signal::Terminate).expect("ours");
        self.until_gone(number).await;
    }

    pub async fn until_gone(&mut self, number: u16) {
        until("it is gone", WAIT_MAX, async || {
            self.local.poll();
            self.node(number).pid().is_none()
        })
        .await;
    }

    pub async fn restart(&mut self, number: u16) {
        self.local.start(number, WAIT_MAX).await.expect("it starts again");
    }

    /// Suspends a node with SIGSTOP: its sockets stay open but it does not reply. Returns once all its threads have
    /// stopped; on a busy machine they can still serve requests for several milliseconds after the signal.
    pub fn pause(&self, number: u16) {
        self.send_signal(number, libc::SIGSTOP);
        let mut state = std::mem::MaybeUninit::<libc::siginfo_t>::zeroed();
        let events = libc::WSTOPPED | libc::WEXITED | libc::WNOWAIT;
        // SAFETY: `state` has space for one `siginfo_t`, and `WNOWAIT` leaves the child unreaped.
        let result = unsafe { libc::waitid(libc::P_PID, self.pid(number), state.as_mut_ptr(), events) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }

    pub fn resume(&self, number: u16) {
        self.send_signal(number, libc::SIGCONT);
    }

    fn send_signal(&self, number: u16, signal: libc::c_int) {
        let pid = libc::pid_t::try_from(self.pid(number)).expect("a process id");
        // SAFETY: kill takes two integers, and the process is an unreaped child of this one.
        assert_eq!(unsafe { libc::kill(pid, signal) }, 0, "{}", std::io::Error::last_os_error());
    }

    /// Waits until the cluster has converged: no hints are pending and no replica is missing writes.
    pub async fn until_in_sync(&self, client: &Client) {
        let mut last = String::new();
        let began = Instant::now();
        loop {
            let status = ClusterStatus::poll(client, Duration::from_secs(2)).await;
            if status.is_in_sync() {
                return;
            }
            if status.text() != last {
                last = status.text();
            }
            assert!(began.elapsed() < Duration::from_secs(40), "not in sync:\n{last}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until the peers that node `number` considers up and connected are exactly `wanted`.
    pub async fn until_seen_up(&self, number: u16, wanted: &[&str]) {
        let http = self.node(number).http.clone();
        until(&format!("n{number} sees {wanted:?} up"), WAIT_MAX, async || {
            let status: serde_json::Value = match http_get(&http, "/status").await {
                Some((200, body)) => serde_json::from_str(&body).expect("JSON"),
                _ => return false,
            };
            let peers = status["peers"].as_array().expect("a list");
            let up = peers.iter().filter(|peer| peer["up"] == true && peer["connected"] == true);
            let mut up: Vec<&str> = up.filter_map(|peer| peer["name"].as_str()).collect();
            up.sort_unstable();
            up == wanted
        })
        .await;
    }

    /// Waits until every node considers all others up, so that the choice of coordinator does not affect a test.
    pub async fn until_all_see_each_other(&self) {
        let names: Vec<String> = self.local.nodes().iter().map(|node| node.name.clone()).collect();
        for (number, own) in (1..).zip(&names) {
            let others: Vec<&str> = names.iter().filter(|name| *name != own).map(String::as_str).collect();
            self.until_seen_up(number, &others).await;
        }
    }

    /// Reads one value from a node's `/metrics` page.
    pub async fn metric(&self, number: u16, name: &str) -> u64 {
        let (_, page) = http_get(&self.node(number).http, "/metrics").await.expect("it answers");
        let line = page.lines().find_map(|line| line.strip_prefix(&format!("tidewater_{name} ")));
        line.unwrap_or_else(|| panic!("no {name} in\n{page}")).parse().expect("a number")
    }

    pub async fn resp(&self, number: u16) -> Resp {
        Resp::connect(&self.node(number).resp).await
    }

    /// Runs `tidewater` with the given arguments against this cluster.
    pub async fn run<A: AsRef<OsStr>>(&self, words: impl IntoIterator<Item = A>) -> Output {
        output_of(&mut self.command(words)).await
    }

    /// Runs a command line that may wait for a layout change. The line is split at spaces.
    pub async fn operate(&self, line: &str) -> Output {
        output_within(Duration::from_secs(150), self.command(line.split(' ')).env("TIDEWATER_TIMEOUT", "5s")).await
    }

    /// Runs `tidewater layout` with a subcommand that prints a plan, and returns the plan's hash.
    pub async fn plan(&self, line: &str) -> String {
        let plan = self.operate(&format!("layout {line} --output json")).await.expect(0).json();
        plan["hash"].as_str().expect("a hash").to_owned()
    }

    fn command<A: AsRef<OsStr>>(&self, words: impl IntoIterator<Item = A>) -> tokio::process::Command {
        let mut command = command(words);
        command.env("TIDEWATER_CONNECT", self.local.addresses().join(",")).env("TIDEWATER_TLS", self.local.tls_dir());
        command.current_dir(self.path());
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.local.poll();
        for node in self.local.nodes() {
            let _ = self.local.signal(node.number, Signal::Kill);
        }
        // Wait for the nodes to exit before their directory is deleted.
        for _ in 0..100 {
            self.local.poll();
            if !self.local.is_running() {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// The exit code, standard output and standard error of a finished command.
#[derive(Debug)]
pub struct Output {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Output {
    #[track_caller]
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:#?}");
        self
    }

    /// Parses standard output as one JSON value.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }
}

pub fn command<A: AsRef<OsStr>>(words: impl IntoIterator<Item = A>) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(PROGRAM);
    command.args(words);
    for (variable, _) in std::env::vars_os() {
        if variable.to_string_lossy().starts_with("TIDEWATER_") || variable == "RUST_LOG" {
            command.env_remove(variable);
        }
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

pub async fn output_of(command: &mut tokio::process::Command) -> Output {
    output_within(Duration::from_secs(30), command).await
}

async fn output_within(longest: Duration, command: &mut tokio::process::Command) -> Output {
    let output = within(longest, command.output()).await.expect("the program runs");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    Output { code: output.status.code().unwrap_or(-1), out: text(output.stdout), err: text(output.stderr) }
}

/// A minimal Redis client.
pub struct Resp {
    reader: BufReader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
}

impl Resp {
    pub async fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).await.expect("the RESP port is open");
        let (reader, writer) = stream.into_split();
        Self { reader: BufReader::new(reader), writer }
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        // The server may already have closed the connection after a protocol error.
        let _ = self.writer.write_all(bytes).await;
    }

    /// Reads one non-array reply: `+OK`, `-ERR ...`, `:1` or a bulk string's contents. Returns "(end)" if the
    /// connection is closed.
    pub async fn reply(&mut self) -> String {
        within(Duration::from_secs(30), async {
            let mut line = String::new();
            if self.reader.read_line(&mut line).await.unwrap_or(0) == 0 {
                return "(end)".to_owned();
            }
            let line = line.trim_end().to_owned();
            let Some(length) = line.strip_prefix('$') else { return line };
            let Ok(length) = length.parse::<usize>() else { return "(nil)".to_owned() };
            let mut value = vec![0; length + 2];
            self.reader.read_exact(&mut value).await.expect("the value comes");
            value.truncate(length);
            String::from_utf8_lossy(&value).into_owned()
        })
        .await
    }

    pub async fn ask(&mut self, words: &[&[u8]]) -> String {
        let mut bytes = Vec::new();
        write!(bytes, "*{}\r\n", words.len()).expect("written");
        for word in words {
            write!(bytes, "${}\r\n", word.len()).expect("written");
            bytes.extend_from_slice(word);
            bytes.extend_from_slice(b"\r\n");
        }
        self.send(&bytes).await;
        self.reply().await
    }

    pub async fn line(&mut self, line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        self.ask(&words).await
    }
}

/// Sends an HTTP GET and returns the status code and body, or `None` if the server does not reply.
pub async fn http_get(address: &str, path: &str) -> Option<(u16, String)> {
    let ask = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        let question = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
        stream.write_all(question.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        let code = head.split(' ').nth(1)?.parse().ok()?;
        Some((code, body.to_owned()))
    };
    tokio::time::timeout(Duration::from_secs(10), ask).await.ok()?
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
