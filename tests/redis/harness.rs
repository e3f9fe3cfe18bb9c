//! Test clusters, runners for Redis tools, and tables of commands with their expected replies.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tempfile::TempDir;
use tidewater::devcluster::process::Signal;
use tidewater::devcluster::{ClusterSpec, LocalCluster, Resizer};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::runtime::{Builder, Runtime};

/// Timeout for operations that take well under a second on an idle machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);
const NODES: u16 = 3;
/// The first command of a table. The reply to `INCR`, `SADD` or `HSET` depends on the coordinator's local copy, which
/// is complete only if earlier writes waited for all owners.
const WRITE_ALL: &str = "TW.CONSISTENCY WRITE all\n";

/// A three-node cluster with a temporary directory and free ports. Dropping it kills the nodes.
pub struct Cluster {
    local: LocalCluster,
    folder: TempDir,
    runtime: Runtime,
}

impl Cluster {
    /// Returns the cluster shared by tests that use their own key prefixes. It runs while any test holds it.
    pub fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Cluster>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        shared.upgrade().unwrap_or_else(|| {
            let cluster = Arc::new(Self::start(""));
            cluster.until_all_answer();
            *shared = Arc::downgrade(&cluster);
            cluster
        })
    }

    /// Starts a cluster with extra lines in the `[resp]` section of each node's configuration.
    pub fn start(resp_settings: &str) -> Self {
        Self::create(NODES, resp_settings, false).started()
    }

    /// Like [`start`](Self::start), with nodes that accept injected faults.
    pub fn start_with_faults(resp_settings: &str) -> Self {
        Self::create(NODES, resp_settings, true).started()
    }

    /// Starts four nodes that accept injected faults, so that each key has a node that does not own it.
    pub fn start_with_non_owner() -> Self {
        Self::create(NODES + 1, "", true).started()
    }

    /// Starts a cluster at version 5, as if an earlier release had created n1's data directory.
    pub fn start_unfinalized() -> Self {
        let cluster = Self::create(NODES, "", false);
        drop(tidewater::storage::DataFolder::open(&cluster.local.nodes()[0].store, "n1", "dev", "").expect("created"));
        cluster.started()
    }

    fn create(nodes: u16, resp_settings: &str, allow_faults: bool) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let folder = tempfile::tempdir().expect("a folder");
        let first = free_ports(2 * nodes);
        let wish = ClusterSpec {
            nodes: Some(nodes),
            resp_port: Some(first),
            quic_port: Some(first),
            http_port: Some(first + nodes),
            allow_faults,
            ..ClusterSpec::default()
        };
        let program = PathBuf::from(env!("CARGO_BIN_EXE_tidewater"));
        let local = LocalCluster::open(&folder.path().join("data"), &wish, program).expect("made");
        for node in local.nodes() {
            let text = std::fs::read_to_string(&node.config).expect("made with the cluster");
            let text = text.replace("[resp]\n", &format!("[resp]\n{resp_settings}\n"));
            std::fs::write(&node.config, text).expect("ours");
        }
        Self { local, folder, runtime }
    }

    fn started(mut self) -> Self {
        self.runtime.block_on(self.local.start_all(TIMEOUT)).expect("all start");
        self
    }

    /// Starts a node that has been created since the cluster started.
    pub fn start_node(&mut self, number: u16) {
        self.runtime.block_on(self.local.start(number, TIMEOUT)).expect("it starts");
    }

    pub fn signal(&mut self, number: u16, signal: Signal) {
        let _inside = self.runtime.enter();
        self.local.poll();
        self.local.signal(number, signal).expect("the node runs");
    }

    /// Returns a path in the working directory of the tools. The cluster's files are in `data`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Waits until every node reaches every other and has the latest cluster version.
    pub fn until_all_answer(&self) {
        let nodes = self.local.nodes().len() as u16;
        for number in 1..=nodes {
            let mut resp = self.resp(number);
            until("all owners acknowledge", || resp.line("TW.WITH WRITE all -- SET started 1") == "+OK");
        }
        self.runtime.block_on(async { Resizer::open(&self.path("data"))?.finalize().await }).expect("finalized");
        for number in 1..=nodes {
            let mut resp = self.resp(number);
            until("the node has the new version", || resp.ask(&["EVAL", "return 1", "1", "started"]) == ":1");
        }
    }

    /// Returns the `host:port` of a node's RESP listener.
    pub fn address(&self, number: u16) -> &str {
        &self.local.nodes()[usize::from(number) - 1].resp
    }

    pub fn port(&self, number: u16) -> &str {
        self.address(number).rsplit_once(':').expect("host:port").1
    }

    pub fn quic_addresses(&self) -> Vec<String> {
        self.local.addresses()
    }

    pub fn tls_dir(&self) -> PathBuf {
        self.local.tls_dir()
    }

    pub fn resp(&self, number: u16) -> Resp {
        Resp::connect(self.address(number))
    }

    /// Connects with a timeout that a slow machine cannot exceed.
    pub fn patient(&self, number: u16) -> Resp {
        let mut resp = self.resp(number);
        assert_eq!(resp.line("TW.CONSISTENCY TIMEOUT 10000"), "+OK");
        resp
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

    /// Runs a subcommand of `tidewater` against the cluster.
    pub fn operate(&self, arguments: &[&str]) {
        let (nodes, tls) = (self.quic_addresses().join(","), self.tls_dir().display().to_string());
        let connect = ["--connect", nodes.as_str(), "--tls-dir", tls.as_str()];
        self.run(env!("CARGO_BIN_EXE_tidewater"), arguments.iter().chain(&connect), "");
    }

    /// Runs redis-cli against one node, with `input` on its standard input.
    pub fn redis_cli(&self, number: u16, arguments: &[&str], input: &str) -> String {
        let port = ["-h", "127.0.0.1", "-p", self.port(number)];
        self.run("redis-cli", port.iter().chain(arguments), input)
    }

    /// Runs a Python script from this directory, passing the node addresses and then `arguments`.
    pub fn python(&self, script: &str, arguments: &[&str]) -> String {
        let python = std::env::var_os("TIDEWATER_PYTHON").unwrap_or_else(|| "python3".into());
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/redis").join(script);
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
        command.args(arguments).current_dir(self.folder.path()).kill_on_drop(true);
        command.env_remove("REDISCLI_AUTH").env("PYTHONDONTWRITEBYTECODE", "1");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // Another test may be using the cluster's runtime.
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let ended = runtime.block_on(async {
            let mut child = command.spawn().unwrap_or_else(|error| {
                panic!("{} cannot be run ({error}): run `make setup`", program.display());
            });
            let mut stdin = child.stdin.take().expect("it is piped");
            let feed = async move {
                // If the tool exits early, its output gives the reason.
                let _ = stdin.write_all(input.as_bytes()).await;
            };
            let both = async { tokio::join!(feed, child.wait_with_output()).1 };
            tokio::time::timeout(TIMEOUT, both).await
        });
        let output = ended.unwrap_or_else(|_| panic!("{} not done in time", program.display())).expect("it ends");
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        assert!(!text.contains("No module named 'redis'"), "{} has no redis-py: run `make setup`", program.display());
        assert!(output.status.success(), "{} ended with {}:\n{text}", program.display(), output.status);
        text
    }

    /// Asserts that every node answers and none has panicked.
    #[track_caller]
    pub fn check_alive(&self) {
        for node in self.local.nodes() {
            assert_eq!(Resp::connect(&node.resp).line("PING"), "+PONG", "{}", node.name);
            let log = std::fs::read_to_string(&node.log).expect("the log is there");
            assert!(!log.contains("panicked"), "{log}");
        }
    }

    /// Runs a table of commands through redis-cli on every node and compares the output. `%` in the table is replaced
    /// by a key prefix that is unique to each run.
    #[track_caller]
    pub fn check_table(&self, table: &[(&str, &str)]) {
        static RUN: AtomicU16 = AtomicU16::new(0);
        for number in 1..=NODES {
            let prefix = format!("t{}:", RUN.fetch_add(1, Ordering::Relaxed));
            // redis-cli in cluster mode prints the same, because no node redirects.
            let arguments: &[&str] = if number == 2 { &["--no-raw", "-c"] } else { &["--no-raw"] };
            check(&self.run_table(number, arguments, WRITE_ALL, table, &prefix), table, &prefix);
        }
    }

    /// Like [`check_table`](Self::check_table), but on one node and in RESP3.
    #[track_caller]
    pub fn check_table_3(&self, prefix: &str, table: &[(&str, &str)]) {
        check(&self.run_table(1, &["--no-raw", "-3"], WRITE_ALL, table, prefix), table, prefix);
    }

    /// Like [`check_table`](Self::check_table), but on one node and with the default consistency.
    #[track_caller]
    pub fn check_table_at_default_level(&self, prefix: &str, table: &[(&str, &str)]) {
        check(&self.run_table(1, &["--no-raw"], "", table, prefix), table, prefix);
    }

    /// Runs `commands` on one redis-cli connection to the first node and returns the output of each.
    pub fn run_commands(&self, commands: &[&str]) -> Vec<String> {
        let table: Vec<(&str, &str)> = commands.iter().map(|command| (*command, "")).collect();
        self.run_table(1, &["--no-raw"], "", &table, "%")
    }

    fn run_table(
        &self,
        number: u16,
        arguments: &[&str],
        preamble: &str,
        table: &[(&str, &str)],
        prefix: &str,
    ) -> Vec<String> {
        let mut input = preamble.to_owned();
        for (command, _) in table {
            writeln!(input, "{}\nECHO ----", command.replace('%', prefix)).expect("written");
        }
        let output = self.redis_cli(number, arguments, &input);
        let output = output.strip_prefix("OK\n").filter(|_| !preamble.is_empty()).unwrap_or(&output);
        let mut answers: Vec<String> = output.split("\"----\"\n").map(without_duration).collect();
        assert_eq!(answers.pop().as_deref(), Some(""), "the last answer is an echo:\n{output}");
        assert_eq!(answers.len(), table.len(), "{output}");
        answers
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _inside = self.runtime.enter();
        self.local.poll();
        for node in self.local.nodes() {
            let _ = self.local.signal(node.number, Signal::Kill);
        }
        // The directory is removed next, so the nodes must have stopped writing to it.
        let began = Instant::now();
        while self.local.is_running() && began.elapsed() < TIMEOUT {
            std::thread::sleep(Duration::from_millis(10));
            self.local.poll();
        }
    }
}

/// Returns the output of one command without the line, such as `(0.63s)`, that redis-cli adds if the command was slow.
fn without_duration(output: &str) -> String {
    let is_duration =
        |line: &str| line.strip_prefix('(').and_then(|line| line.strip_suffix("s)")?.parse::<f64>().ok()).is_some();
    output.lines().filter(|line| !is_duration(line)).collect::<Vec<_>>().join("\n").trim_end().to_owned()
}

#[track_caller]
fn check(answers: &[String], table: &[(&str, &str)], prefix: &str) {
    let mut wrong = String::new();
    for ((command, wanted), actual) in table.iter().zip(answers) {
        let wanted = wanted.replace('%', prefix);
        if !fits(&wanted, actual) {
            writeln!(wrong, "{command}\n  wanted {wanted}\n  got    {actual}").expect("written");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

/// Returns true if redis-cli's output matches `wanted`, which is an exact text or one of these patterns:
///
/// - `list: a b`: an array with these elements in order
/// - `any: a b`: an array with these elements in any order
/// - `one of: a b`: one of these strings
/// - `about 9`: an integer of at most 9 and more than three quarters of it
/// - `starts: text`: any output with this prefix
fn fits(wanted: &str, actual: &str) -> bool {
    let quoted = |text: &str| text.split(' ').filter(|word| !word.is_empty()).map(quote).collect::<Vec<_>>();
    if let Some(words) = wanted.strip_prefix("list:") {
        elements(actual) == quoted(words)
    } else if let Some(words) = wanted.strip_prefix("any:") {
        let (mut wanted, mut actual) = (quoted(words), elements(actual));
        wanted.sort();
        actual.sort();
        wanted == actual
    } else if let Some(words) = wanted.strip_prefix("one of:") {
        quoted(words).iter().any(|word| word == actual)
    } else if let Some(number) = wanted.strip_prefix("about ") {
        let number: i64 = number.parse().expect("a number");
        let actual = actual.strip_prefix("(integer) ").and_then(|actual| actual.parse::<i64>().ok());
        actual.is_some_and(|actual| actual <= number && actual > number * 3 / 4)
    } else if let Some(start) = wanted.strip_prefix("starts: ") {
        actual.starts_with(start)
    } else {
        wanted == actual
    }
}

/// Quotes a word as redis-cli prints a string, except for `(nil)` and `(integer)N`.
fn quote(word: &str) -> String {
    match word.strip_prefix("(integer)") {
        Some(number) => format!("(integer) {number}"),
        None if word == "(nil)" => word.to_owned(),
        None => format!("\"{word}\""),
    }
}

/// Returns the elements of an array printed by redis-cli, without their numbers.
fn elements(actual: &str) -> Vec<String> {
    if actual.starts_with("(empty") {
        return Vec::new();
    }
    actual.lines().map(|line| line.split_once(") ").map_or(line, |(_, rest)| rest).trim().to_owned()).collect()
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

/// A minimal RESP client that can send arbitrary bytes.
pub struct Resp {
    reader: BufReader<TcpStream>,
}

impl Resp {
    pub fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("the node accepts connections");
        stream.set_read_timeout(Some(TIMEOUT)).expect("set");
        stream.set_write_timeout(Some(TIMEOUT)).expect("set");
        stream.set_nodelay(true).expect("set");
        Self { reader: BufReader::new(stream) }
    }

    pub fn send(&mut self, bytes: &[u8]) {
        // The server may already have closed the connection.
        let _ = self.reader.get_mut().write_all(bytes);
    }

    /// Returns a second handle to the socket, for a thread that sends while another reads.
    pub fn sender(&self) -> TcpStream {
        self.reader.get_ref().try_clone().expect("a second handle")
    }

    /// Reads one reply and formats it as `+OK`, `-ERR ...`, `:1`, the value, `(nil)` or `[a, b]`. Returns `(end)` if
    /// the connection is closed.
    pub fn reply(&mut self) -> String {
        let mut line = Vec::new();
        match self.reader.read_until(b'\n', &mut line) {
            Ok(0) => return "(end)".into(),
            Ok(_) => {}
            // Sending after the server has closed turns the close into a reset.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return "(end)".into(),
            Err(error) => panic!("no answer: {error}"),
        }
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        let (kind, rest) = line.split_at(1);
        match (kind, rest.parse::<usize>()) {
            ("$", Ok(length)) => {
                let mut value = vec![0; length + 2];
                self.reader.read_exact(&mut value).expect("the value comes");
                value.truncate(length);
                String::from_utf8_lossy(&value).into_owned()
            }
            ("*", Ok(count)) => {
                let elements: Vec<String> = (0..count).map(|_| self.reply()).collect();
                format!("[{}]", elements.join(", "))
            }
            ("$" | "*", Err(_)) => "(nil)".into(),
            _ => line,
        }
    }

    pub fn ask<A: AsRef<[u8]>>(&mut self, words: &[A]) -> String {
        self.send(&encode(words));
        self.reply()
    }

    /// Sends a command whose arguments are separated by single spaces, and returns the reply.
    pub fn line(&mut self, line: &str) -> String {
        self.ask(&line.split(' ').collect::<Vec<_>>())
    }

    /// Sends each command, and compares its reply. For an error or an array, the start of the reply is enough.
    #[track_caller]
    pub fn check(&mut self, table: &[(&str, &str)]) {
        for (command, wanted) in table {
            let reply = self.line(command);
            let fits = if wanted.starts_with(['-', '[']) { reply.starts_with(wanted) } else { reply == *wanted };
            assert!(fits, "{command}\n  wanted {wanted}\n  got    {reply}");
        }
    }

    /// Sends `commands` between `MULTI` and `EXEC`, and returns the reply to `EXEC`.
    pub fn transaction(&mut self, commands: &[&str]) -> String {
        self.send(format!("MULTI\r\n{}\r\nEXEC\r\n", commands.join("\r\n")).as_bytes());
        assert_eq!(self.reply(), "+OK");
        commands.iter().for_each(|_| drop(self.reply()));
        self.reply()
    }

    /// Returns a number from the receipt of the last command.
    pub fn receipt_entry(&mut self, name: &str) -> Option<u64> {
        self.line("TW.RECEIPT").split_once(&format!(" {name}, :"))?.1.split([',', ']']).next()?.parse().ok()
    }
}

#[track_caller]
pub fn assert_starts(reply: &str, start: &str) {
    assert!(reply.starts_with(start), "{reply:?} does not start with {start:?}");
}

/// Returns a new, unique UUIDv7.
pub fn op_id() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let (ms, next) = (since.as_millis() as u64, NEXT.fetch_add(1, Ordering::Relaxed));
    format!("{:08x}-{:04x}-7{:03x}-8000-{:012x}", ms >> 16, ms & 0xffff, next & 0xfff, since.subsec_nanos())
}

pub fn encode<A: AsRef<[u8]>>(words: &[A]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.as_ref().len()).as_bytes());
        bytes.extend_from_slice(word.as_ref());
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Returns the first port of a range for one cluster. The range is currently free for TCP and UDP and not used by
/// another test of this process.
fn free_ports(count: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    for _ in 0..1_000 {
        let at = (std::process::id() % 180) as u16 * 10 + NEXT.fetch_add(1, Ordering::Relaxed) * 10;
        let first = 10_000 + at % 1_900;
        let is_free =
            |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok();
        if (first..first + count).all(is_free) {
            return first;
        }
    }
    panic!("no free ports");
}
