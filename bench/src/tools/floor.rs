//! `tidewater-bench floor`: measures a lower bound on the CPU cost of a request, using only the underlying libraries.
//!
//! 1. QUIC: a framed 140-byte echo on one long-lived stream, 64 in flight, with one thread per endpoint.
//! 2. Storage: a RocksDB write of one row and one log entry per operation (WAL without sync, in batches of 1, 8 and
//!    32), and a get.
//! 3. RESP: a TCP round trip on 64 connections to a server that replies `+OK` to every request.
//!
//! A `SET` at `quorum` on three nodes costs at least one RESP round trip, two QUIC echoes and three storage writes. A
//! `GET` at `one` costs at least one RESP round trip and one get. Each round takes one second.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};

use crate::cluster::Outcome;
use crate::{Arguments, Cpu, Figure, Machine, block_on, unless};

/// Typical size of a replication message: key, 100-byte value, dot and header.
const MESSAGE_BYTES: usize = 140;
const FRAME_BYTES: usize = 4 + MESSAGE_BYTES;
const IN_FLIGHT: usize = 64;
const CONNECTIONS: usize = 64;
const WARM_UP: Duration = Duration::from_millis(500);
const ROUND: Duration = Duration::from_secs(1);

pub(super) fn main(words: &[String]) -> Outcome<()> {
    let arguments = Arguments::parse(words, "Measures a lower bound on the CPU cost of a request.", 7);
    let machine = Machine::watch();
    let mut figures = Vec::new();
    let mut parts = Parts::default();
    if arguments.wants("quic") {
        parts.quic = Some(quic(arguments.rounds, &mut figures)?);
    }
    if arguments.wants("storage") {
        storage(arguments.rounds, &mut figures, &mut parts)?;
    }
    if arguments.wants("resp") {
        parts.resp = Some(resp(arguments.rounds, &mut figures)?);
    }
    figures.extend(parts.sums());
    let title = "Lower bound on the cost of a request, in microseconds of CPU (user + system)";
    crate::print(title, &figures, &machine, arguments.json);
    Ok(())
}

/// The component figures from which the lower bounds are summed.
#[derive(Default)]
struct Parts {
    /// CPU of both QUIC endpoints together.
    quic: Option<Figure>,
    /// CPU per write, for each batch size.
    batches: Vec<(usize, Figure)>,
    get: Option<Figure>,
    /// CPU of the RESP server only.
    resp: Option<Figure>,
}

impl Parts {
    fn sums(&self) -> Vec<Figure> {
        let figure = |name: &str, note: &str, terms: &[&Figure]| {
            let sum = |of: fn(&&Figure) -> f64| terms.iter().map(of).sum();
            let (least, median) = (sum(|term| term.least), sum(|term| term.median));
            Figure { name: name.to_owned(), unit: "us", least, median, note: note.to_owned() }
        };
        let Some(resp) = &self.resp else { return Vec::new() };
        let sets = self.batches.iter().filter_map(|(size, batch)| {
            let (name, quic) = (format!("SET at quorum, three nodes, batches of {size}"), self.quic.as_ref()?);
            Some(figure(&name, "resp + 2 quic + 3 storage", &[resp, quic, quic, batch, batch, batch]))
        });
        sets.chain(self.get.iter().map(|get| figure("GET at one", "resp + get", &[resp, get]))).collect()
    }
}

/// One side's CPU per operation in each round.
#[derive(Default)]
struct Rounds {
    total_us: Vec<f64>,
    user_us: f64,
    system_us: f64,
}

impl Rounds {
    fn add(&mut self, used: Cpu, operations: u64) {
        let operations = operations.max(1) as f64;
        self.total_us.push(used.total_us() / operations);
        self.user_us += used.user_us;
        self.system_us += used.system_us;
    }

    fn figure(&self, name: &str) -> Figure {
        let percent = 100.0 * self.system_us / (self.user_us + self.system_us).max(1.0);
        Figure::of(name, "us", self.total_us.clone()).noting(format!("{percent:.0} % of it in the kernel"))
    }
}

/// A client or server on its own thread and runtime, so that its CPU time can be measured alone. Stops on drop.
struct Side {
    /// Requests for CPU samples. Closing the channel stops the thread.
    samples: Option<mpsc::Sender<oneshot::Sender<Cpu>>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Side {
    fn start(work: impl AsyncFnOnce() -> Outcome<()> + Send + 'static) -> Self {
        let (samples, mut asked) = mpsc::channel::<oneshot::Sender<Cpu>>(1);
        let answer_samples = async move {
            while let Some(answer) = asked.recv().await {
                // Keep running even if the requester has gone.
                let _ = answer.send(Cpu::of_this_thread());
            }
        };
        let thread = std::thread::spawn(move || {
            let work = async { work().await.inspect_err(|error| eprintln!("a side ended early: {error}")) };
            let _ = block_on(unless(answer_samples, work));
        });
        Self { samples: Some(samples), thread: Some(thread) }
    }

    async fn cpu(&self) -> Outcome<Cpu> {
        let (answer, waits) = oneshot::channel();
        self.samples.as_ref().ok_or("the side has ended")?.send(answer).await?;
        Ok(waits.await?)
    }
}

impl Drop for Side {
    fn drop(&mut self) {
        self.samples = None;
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed.
            let _ = thread.join();
        }
    }
}

/// Starts a server and a client that counts its operations. Returns the client's and the server's CPU in `count` rounds.
fn rounds(
    count: usize,
    server: impl AsyncFnOnce(std::sync::mpsc::Sender<SocketAddr>) -> Outcome<()> + Send + 'static,
    client: impl AsyncFnOnce(SocketAddr, Arc<AtomicU64>) -> Outcome<()> + Send + 'static,
) -> Outcome<[Rounds; 2]> {
    let (address_known, address) = std::sync::mpsc::channel();
    let server = Side::start(move || server(address_known));
    let done = Arc::new(AtomicU64::new(0));
    let (address, counted) = (address.recv()?, done.clone());
    // The client is dropped first, so that it does not report a lost connection.
    let sides = [Side::start(move || client(address, counted)), server];
    block_on(async {
        let mut measured = [Rounds::default(), Rounds::default()];
        tokio::time::sleep(WARM_UP).await;
        for _ in 0..count {
            let before = (sides[0].cpu().await?, sides[1].cpu().await?, done.load(Ordering::Relaxed));
            tokio::time::sleep(ROUND).await;
            let after = (sides[0].cpu().await?, sides[1].cpu().await?, done.load(Ordering::Relaxed));
            let operations = after.2 - before.2;
            if operations == 0 {
                return Err("nothing was answered for a whole round".into());
            }
            measured[0].add(after.0.since(before.0), operations);
            measured[1].add(after.1.since(before.1), operations);
        }
        Ok(measured)
    })
}

fn together(name: &str, sides: &[Rounds; 2]) -> Figure {
    let sums = sides[0].total_us.iter().zip(&sides[1].total_us).map(|(one, other)| one + other).collect();
    Figure::of(name, "us", sums)
}

// ---- QUIC

fn quic(count: usize, figures: &mut Vec<Figure>) -> Outcome<Figure> {
    let authority = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()])?;
    let certificate = authority.cert.der().clone();
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(authority.signing_key.serialize_der());
    let server_config = quinn::ServerConfig::with_single_cert(vec![certificate.clone()], key.into())?;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate)?;
    let client_config = quinn::ClientConfig::with_root_certificates(Arc::new(roots))?;

    let server = move |address| quic_server(server_config, address);
    let sides = rounds(count, server, move |address, done| quic_client(client_config, address, done))?;
    figures.push(sides[0].figure("quic: echo, the asking side"));
    figures.push(sides[1].figure("quic: echo, the answering side"));
    let both = together("quic: echo, both sides", &sides);
    figures.push(both.clone());
    Ok(both)
}

async fn quic_server(config: quinn::ServerConfig, address: std::sync::mpsc::Sender<SocketAddr>) -> Outcome<()> {
    let endpoint = quinn::Endpoint::server(config, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    address.send(endpoint.local_addr()?)?;
    let connection = endpoint.accept().await.ok_or("the endpoint closed")?.await?;
    let (mut send, mut receive) = connection.accept_bi().await?;
    let mut waiting = Vec::new();
    loop {
        let frames = read_frames(&mut receive, &mut waiting).await?;
        // Reply to all frames that arrived together in one write.
        send.write_all(&frames).await?;
    }
}

async fn quic_client(config: quinn::ClientConfig, address: SocketAddr, done: Arc<AtomicU64>) -> Outcome<()> {
    let mut endpoint = quinn::Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    endpoint.set_default_client_config(config);
    let connection = endpoint.connect(address, "localhost")?.await?;
    let (mut send, mut receive) = connection.open_bi().await?;
    let frame: Vec<u8> = (MESSAGE_BYTES as u32).to_be_bytes().into_iter().chain([7; MESSAGE_BYTES]).collect();
    send.write_all(&frame.repeat(IN_FLIGHT)).await?;
    let mut waiting = Vec::new();
    loop {
        let answers = read_frames(&mut receive, &mut waiting).await?.len() / FRAME_BYTES;
        done.fetch_add(answers as u64, Ordering::Relaxed);
        send.write_all(&frame.repeat(answers)).await?;
    }
}

/// Waits for at least one complete frame and returns all complete frames.
async fn read_frames(receive: &mut quinn::RecvStream, waiting: &mut Vec<u8>) -> Outcome<Vec<u8>> {
    loop {
        let mut whole = 0;
        while let Some(length) = waiting[whole..].first_chunk::<4>() {
            let end = whole + 4 + u32::from_be_bytes(*length) as usize;
            if end > waiting.len() {
                break;
            }
            whole = end;
        }
        if whole > 0 {
            let rest = waiting.split_off(whole);
            return Ok(std::mem::replace(waiting, rest));
        }
        let chunk = receive.read_chunk(64 * 1024, true).await?.ok_or("the stream ended")?;
        waiting.extend_from_slice(&chunk.bytes);
    }
}

// ---- RESP

fn resp(count: usize, figures: &mut Vec<Figure>) -> Outcome<Figure> {
    let request = format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:000000012345\r\n$100\r\n{}\r\n", "v".repeat(100)).into_bytes();
    let request_bytes = request.len();
    let server = move |address| resp_server(request_bytes, address);
    let sides = rounds(count, server, move |address, done| resp_clients(request, address, done))?;
    figures.push(sides[0].figure("resp: round trip, the client"));
    let answering = sides[1].figure("resp: round trip, the server");
    figures.push(answering.clone());
    Ok(answering)
}

async fn resp_server(request_bytes: usize, address: std::sync::mpsc::Sender<SocketAddr>) -> Outcome<()> {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    address.send(listener.local_addr()?)?;
    loop {
        let (mut socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        tokio::spawn(async move {
            let mut buffer = vec![0; 16 * 1024];
            let mut held = 0;
            while let Ok(read @ 1..) = socket.read(&mut buffer).await {
                held += read;
                let answers = held / request_bytes;
                held %= request_bytes;
                for _ in 0..answers {
                    if socket.write_all(b"+OK\r\n").await.is_err() {
                        return;
                    }
                }
            }
        });
    }
}

async fn resp_clients(request: Vec<u8>, address: SocketAddr, done: Arc<AtomicU64>) -> Outcome<()> {
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS {
        let (request, done) = (request.clone(), done.clone());
        clients.push(tokio::spawn(async move {
            let mut socket = tokio::net::TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            let mut answer = [0; 5];
            loop {
                socket.write_all(&request).await?;
                socket.read_exact(&mut answer).await?;
                done.fetch_add(1, Ordering::Relaxed);
            }
            #[expect(unreachable_code, reason = "names the error type of a loop without end")]
            Outcome::Ok(())
        }));
    }
    for client in clients {
        client.await??;
    }
    Ok(())
}

// ---- storage

#[cfg(feature = "rocks")]
fn storage(count: usize, figures: &mut Vec<Figure>, parts: &mut Parts) -> Outcome<()> {
    for size in [1, 8, 32] {
        let store = Store::create()?;
        let (working, all) = store.batches(size, count)?;
        figures.push(working.figure(&format!("storage: row and log entry, batches of {size}, the writing thread")));
        let all = all.figure(&format!("storage: row and log entry, batches of {size}, with flush and compaction"));
        figures.push(all.clone());
        parts.batches.push((size, all));
        if size == 32 {
            let get = store.gets(count)?.figure("storage: get a row");
            figures.push(get.clone());
            parts.get = Some(get);
        }
    }
    Ok(())
}

#[cfg(not(feature = "rocks"))]
fn storage(_count: usize, _figures: &mut Vec<Figure>, parts: &mut Parts) -> Outcome<()> {
    eprintln!("built without the feature `rocks`: no storage figures and no sums");
    parts.batches.clear();
    parts.get = None;
    Ok(())
}

#[cfg(feature = "rocks")]
struct Store {
    database: rocksdb::DB,
    /// Deleted on drop.
    _folder: tempfile::TempDir,
}

#[cfg(feature = "rocks")]
impl Store {
    const ROWS: u64 = 100_000;

    fn create() -> Outcome<Self> {
        let folder = tempfile::tempdir()?;
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        options.set_compression_type(rocksdb::DBCompressionType::Lz4);
        // There is only one writer, and concurrent memtable writes cost 10 to 25 % more.
        options.set_allow_concurrent_memtable_write(false);
        let database = rocksdb::DB::open(&options, folder.path())?;
        Ok(Self { database, _folder: folder })
    }

    /// Builds a 30-byte row key (partition, hash, namespace, key, component). The payload adds 70 bytes.
    fn row(number: u64) -> [u8; 30] {
        let mut key = [b'k'; 30];
        key[..2].copy_from_slice(&((number % 1024) as u16).to_be_bytes());
        key[2..10].copy_from_slice(&tidewater::data::id::mix64(number).to_be_bytes());
        key[10..18].copy_from_slice(&number.to_be_bytes());
        key
    }

    /// Builds an 18-byte log key (partition, incarnation, counter). The entry's value adds 22 bytes.
    fn log(number: u64, counter: u64) -> [u8; 18] {
        let mut key = [b'i'; 18];
        key[..2].copy_from_slice(&((number % 1024) as u16).to_be_bytes());
        key[10..].copy_from_slice(&counter.to_be_bytes());
        key
    }

    /// Measures CPU per write in batches of `size`, for the writing thread and for the whole process.
    fn batches(&self, size: usize, count: usize) -> Outcome<(Rounds, Rounds)> {
        let mut working = Rounds::default();
        let mut all = Rounds::default();
        let mut random = 1;
        let mut counter = 0;
        let mut write = |duration: Duration| -> Outcome<u64> {
            let start = std::time::Instant::now();
            let before = counter;
            while start.elapsed() < duration {
                let mut batch = rocksdb::WriteBatch::default();
                for _ in 0..size {
                    random = tidewater::data::id::mix64(random + counter);
                    counter += 1;
                    let number = random % Self::ROWS;
                    batch.put(Self::row(number), [7; 70]);
                    batch.put(Self::log(number, counter), [9; 22]);
                }
                self.database.write(batch)?;
            }
            Ok(counter - before)
        };
        write(WARM_UP)?;
        for _ in 0..count {
            let before = (Cpu::of_this_thread(), Cpu::of_this_process());
            let operations = write(ROUND)?;
            working.add(Cpu::of_this_thread().since(before.0), operations);
            all.add(Cpu::of_this_process().since(before.1), operations);
        }
        Ok((working, all))
    }

    fn gets(&self, count: usize) -> Outcome<Rounds> {
        let mut rounds = Rounds::default();
        let mut random = 1;
        for _ in 0..count {
            let before = Cpu::of_this_thread();
            let start = std::time::Instant::now();
            let mut operations = 0;
            while start.elapsed() < ROUND {
                for _ in 0..64 {
                    random = tidewater::data::id::mix64(random + 1);
                    std::hint::black_box(self.database.get_pinned(Self::row(random % Self::ROWS))?);
                }
                operations += 64;
            }
            rounds.add(Cpu::of_this_thread().since(before), operations);
        }
        Ok(rounds)
    }
}
