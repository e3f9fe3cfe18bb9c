//! A link: one QUIC connection to one peer, carrying frames on streams of different priorities, plus datagrams.
//!
//! ```text
//!   any thread: send --> [queue: encoded on entry, bounded] --wake--> writer task --> quinn --> UDP
//!   reader task per class <-- quinn <-- UDP:   one read, all frames in it, one call of the sink
//! ```
//!
//! The design minimizes the cost per frame. `send` copies a frame once, under a short lock, to the end of the queue.
//! The writer takes the whole queue and passes it to quinn in one piece. While the writer is busy or blocked, the next
//! batch grows.
//!
//! Invariants:
//! 1. A class never waits for another. The writer offers each stream its own backlog and moves on if the stream is
//!    blocked.
//! 2. Each queue is bounded by bytes and by frames, including the batch being written. One frame may overshoot.
//! 3. A link ends once, with one reason. The sink is notified exactly once, and after that `send` fails.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::FutureExt;
use quinn::{Connection, ConnectionError, ConnectionStats, RecvStream, SendDatagramError, SendStream, VarInt};
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::entropy;
use super::options::NetOptions;
use super::stats::{NetStats, add};
use super::task;
use super::tls::{PeerIdentity, Protocol};
use crate::wire::frame::{Class, FrameError, FrameReader, FrameWriter, Gathered};
use crate::wire::transit::TransitDelay;

/// The first bytes on the acceptor's foreground stream, which confirm that the link was accepted. In TLS 1.3 the
/// dialler's handshake completes before the acceptor has checked the dialler's certificate.
pub(super) const WELCOME: &[u8; 8] = b"welcome\n";

/// The streams of a link in one direction, in the order of their IDs, each with its priority.
const STREAMS: [(Route, i32); 6] = [
    (Route::Class(Class::Foreground), 0),
    (Route::Class(Class::Background), -2),
    (Route::Class(Class::Transfer), -3),
    (Route::Bulk, -4),
    (Route::Probes, 1),
    (Route::LargeWrites, -1),
];
pub(super) const STREAMS_MAX: usize = STREAMS.len();

/// The stream on which a frame is sent.
///
/// Every link has a stream for each [`Class`]. A link between nodes has as many of the others as its peer allows, and the
/// receiver sees their frames as [`Class::Background`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    Class(Class),
    /// Pages of bulk transfers.
    Bulk,
    /// The small messages that show that a node is alive.
    Probes,
    LargeWrites,
}

impl Route {
    /// Returns the priority of the route's stream. No two streams have the same.
    pub(crate) fn priority(self) -> i32 {
        STREAMS[self.index(STREAMS_MAX)].1
    }

    /// Returns the index of the route's stream, or of its substitute on a link with only `count` streams.
    fn index(self, count: usize) -> usize {
        let substitute = match self {
            Self::Class(class) => return class.index(),
            Self::Bulk => Class::Background,
            Self::Probes | Self::LargeWrites => Class::Foreground,
        };
        STREAMS[..count].iter().position(|(route, _)| *route == self).unwrap_or(substitute.index())
    }
}

/// Write rounds before the writer yields to other tasks.
const ROUNDS_MAX: usize = 16;

/// Receives the frames, datagrams and close events of links. Methods run on network tasks and must not block. A panic
/// closes the link.
pub trait Sink: Send + Sync + 'static {
    /// Delivers the frames of one read (at least one), in the order they were sent in this class on this link.
    fn on_frames(&self, link: &Link, class: Class, frames: Vec<Bytes>);
    /// Delivers a datagram. Datagrams may be reordered or lost.
    fn on_datagram(&self, link: &Link, datagram: Bytes);
    /// Reports that the link has ended. No frames follow.
    fn on_closed(&self, link: &Link, end: &LinkEnd);
}

/// The reason for closing a link, sent to the peer as the QUIC application error code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum CloseCode {
    /// The link is no longer needed.
    Done = 0,
    /// The process is shutting down.
    Shutdown = 1,
    /// The peer sent a malformed frame.
    BadFrame = 2,
    /// The peer's certificate or layout does not belong to this cluster.
    NotMember = 3,
    /// A newer link to the same peer replaces this one.
    Replaced = 4,
    /// The node has too many clients.
    Overloaded = 5,
    /// A bug on the closing side.
    Internal = 6,
}

/// The side that ended a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndedBy {
    Us,
    Peer,
    /// An idle timeout or a protocol error; the peer may be down.
    Network,
}

/// How a link ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkEnd {
    pub by: EndedBy,
    /// The numeric [`CloseCode`], if the closing side gave one.
    pub code: Option<u64>,
    pub text: String,
}

/// The reason a frame or datagram was not queued. No part of it is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SendError {
    #[error("the queue to this peer is full")]
    Full,
    #[error("the link is closed")]
    Closed,
    #[error("cannot be sent: {0}")]
    Unframeable(#[from] FrameError),
    #[error("the datagram has {len} bytes, but this link carries at most {max}")]
    DatagramTooLarge { len: usize, max: usize },
}

/// Traffic counters of one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCounts {
    pub frames_sent: u64,
    pub bytes_sent: u64,
    pub frames_received: u64,
    pub bytes_received: u64,
    /// Reads that yielded at least one frame. Frames per read measures how well batching works.
    pub reads: u64,
}

/// QUIC's statistics for the network path of one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathCounts {
    /// Smoothed round-trip time.
    pub round_trip_us: u64,
    pub packets_sent: u64,
    /// UDP datagrams received; each may hold several QUIC packets.
    pub packets_received: u64,
    pub bytes_received: u64,
    /// Sent packets that were declared lost.
    pub packets_lost: u64,
    /// Congestion events: the number of times the sender slowed down because of loss.
    pub slowdowns: u64,
    /// The current path MTU.
    pub packet_bytes: u16,
}

/// The counters that show whether long frames are under way on a link.
#[derive(Clone, Copy, Default)]
pub(crate) struct Flow {
    /// The bytes of the frames that QUIC has been given, and of the packets that it has sent and received.
    pub queued_bytes: u64,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// True if a frame has arrived in part, on any stream but the foreground one.
    pub is_mid_frame: bool,
}

/// The result of a link's handshake.
pub(super) struct Negotiated {
    pub peer: PeerIdentity,
    pub protocol: Protocol,
    /// True if the peer has an admin certificate.
    pub is_admin: bool,
    /// The user that the peer's certificate names.
    pub user: Option<String>,
}

/// A shared handle to a link. Dropping all handles does not close the link; call [`Link::close`].
#[derive(Clone)]
pub struct Link(Arc<Inner>);

struct Inner {
    id: u64,
    negotiated: Negotiated,
    dialled: bool,
    connection: Connection,
    stream_count: usize,
    queue: Mutex<Queue>,
    queue_bytes_max: usize,
    queue_frames_max: usize,
    frame_bytes_max: usize,
    stats: Arc<NetStats>,
    end: OnceLock<LinkEnd>,
    frames_sent: AtomicU64,
    bytes_sent: AtomicU64,
    frames_received: AtomicU64,
    bytes_received: AtomicU64,
    reads: AtomicU64,
    /// The number of streams, besides the foreground one, on which a frame has arrived in part.
    partial_frames: AtomicU64,
    opened: Instant,
    /// Estimates how long requests were delayed in transit. Used only on links accepted from native clients.
    transit: Mutex<TransitDelay>,
}

struct Queue {
    classes: [Backlog; STREAMS_MAX],
    /// The writer task's waker, set while the writer has no work it can do.
    writer: Option<Waker>,
    closed: bool,
}

struct Backlog {
    frames: FrameWriter,
    /// Size of the batch that the writer has taken but not yet passed to quinn in full.
    writing_bytes: usize,
    writing_frames: usize,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, out: &mut std::fmt::Formatter) -> std::fmt::Result {
        let way = if self.0.dialled { "to" } else { "from" };
        write!(out, "Link({} {way} {})", self.0.id, self.peer())
    }
}

impl PartialEq for Link {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Link {
    /// Returns how long the client request with `ticket`, which has just arrived on this link, was delayed in transit.
    pub(crate) fn transit_delay_us(&self, ticket: u64) -> u64 {
        let arrived_us = (entropy::instant() - self.0.opened).as_micros() as u64;
        self.0.transit.lock().expect("no code panics while holding this lock").observe(ticket, arrived_us)
    }

    /// Returns an ID that is unique among the links of one endpoint.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    pub fn peer(&self) -> &PeerIdentity {
        &self.0.negotiated.peer
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.0.negotiated.protocol
    }

    /// Returns true if the peer has an admin certificate.
    pub(crate) fn is_admin(&self) -> bool {
        self.0.negotiated.is_admin
    }

    /// Returns the user that the peer's certificate names, if any.
    pub(crate) fn user(&self) -> Option<&str> {
        self.0.negotiated.user.as_deref()
    }

    /// Returns true if this side opened the link.
    pub fn dialled(&self) -> bool {
        self.0.dialled
    }

    /// Returns the peer's current address.
    pub fn remote(&self) -> std::net::SocketAddr {
        self.0.connection.remote_address()
    }

    /// Returns statistics for the network path to the peer.
    pub fn path(&self) -> PathCounts {
        let ConnectionStats { path, udp_rx, .. } = self.0.connection.stats();
        PathCounts {
            round_trip_us: path.rtt.as_micros() as u64,
            packets_sent: path.sent_packets,
            packets_received: udp_rx.datagrams,
            bytes_received: udp_rx.bytes,
            packets_lost: path.lost_packets,
            slowdowns: path.congestion_events,
            packet_bytes: path.current_mtu,
        }
    }

    pub(crate) fn flow(&self) -> Flow {
        let ConnectionStats { udp_tx, udp_rx, .. } = self.0.connection.stats();
        Flow {
            queued_bytes: self.0.bytes_sent.load(Ordering::Relaxed),
            sent_bytes: udp_tx.bytes,
            received_bytes: udp_rx.bytes,
            is_mid_frame: self.0.partial_frames.load(Ordering::Relaxed) > 0,
        }
    }

    /// Queues one frame without blocking. Frames of one class arrive in order, unless the link breaks first.
    pub fn send(&self, class: Class, frame: &Bytes) -> Result<(), SendError> {
        self.send_all(class, std::slice::from_ref(frame)).1
    }

    /// Queues frames in order until one is refused, with a single lock and wake-up. Returns the number queued and the
    /// error that stopped it, if any.
    pub fn send_all(&self, class: Class, frames: &[Bytes]) -> (usize, Result<(), SendError>) {
        self.send_all_on(Route::Class(class), frames)
    }

    /// Like [`Link::send_all`], for any stream.
    pub(crate) fn send_all_on(&self, route: Route, frames: &[Bytes]) -> (usize, Result<(), SendError>) {
        let stream = route.index(self.0.stream_count);
        let mut queue = self.0.lock();
        if queue.closed {
            return (0, Err(SendError::Closed));
        }
        let waiting = &mut queue.classes[stream];
        let mut taken = 0;
        let mut outcome = Ok(());
        for frame in frames {
            if waiting.frames.bytes() + waiting.writing_bytes >= self.0.queue_bytes_max
                || waiting.frames.frames() + waiting.writing_frames >= self.0.queue_frames_max
            {
                outcome = Err(SendError::Full);
                break;
            }
            if let Err(error) = waiting.frames.push(frame) {
                outcome = Err(SendError::Unframeable(error));
                break;
            }
            taken += 1;
        }
        let writer = if taken > 0 { queue.writer.take() } else { None };
        drop(queue);
        if let Some(writer) = writer {
            writer.wake();
        }
        if outcome == Err(SendError::Full) {
            add(&self.0.stats.queue_full, (frames.len() - taken) as u64);
        }
        (taken, outcome)
    }

    /// Returns the bytes and frames queued in `class`, including the batch being written.
    pub fn waiting(&self, class: Class) -> (usize, usize) {
        let queue = self.0.lock();
        let waiting = &queue.classes[class.index()];
        (waiting.frames.bytes() + waiting.writing_bytes, waiting.frames.frames() + waiting.writing_frames)
    }

    /// Sends an unreliable, unordered datagram. If the send buffer is full, the oldest datagram is dropped.
    pub fn send_datagram(&self, datagram: Bytes) -> Result<(), SendError> {
        let len = datagram.len();
        self.0.connection.send_datagram(datagram).map_err(|error| match error {
            SendDatagramError::TooLarge => SendError::DatagramTooLarge { len, max: self.datagram_bytes_max() },
            SendDatagramError::UnsupportedByPeer | SendDatagramError::Disabled => {
                SendError::DatagramTooLarge { len, max: 0 }
            }
            SendDatagramError::ConnectionLost(_) => SendError::Closed,
        })
    }

    /// Returns the current maximum datagram size: about 1,100 bytes, or more if the path MTU allows.
    pub fn datagram_bytes_max(&self) -> usize {
        self.0.connection.max_datagram_size().unwrap_or(0)
    }

    /// Closes the link with a reason and discards queued frames. Does nothing if the link has already ended.
    pub fn close(&self, code: CloseCode, text: &str) {
        // A second close would overwrite quinn's close reason.
        if self.0.connection.close_reason().is_none() {
            let end = LinkEnd { by: EndedBy::Us, code: Some(u64::from(code as u32)), text: text.to_owned() };
            self.0.end.get_or_init(|| end);
            self.0.connection.close(VarInt::from_u32(code as u32), text.as_bytes());
        }
    }

    /// Waits until the link has ended.
    pub async fn closed(&self) -> LinkEnd {
        let reason = self.0.connection.closed().await;
        self.0.end.get_or_init(|| link_end(reason)).clone()
    }

    /// Returns how the link ended, or `None` while it is open.
    pub fn end(&self) -> Option<&LinkEnd> {
        self.0.end.get()
    }

    pub fn counts(&self) -> LinkCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LinkCounts {
            frames_sent: read(&self.0.frames_sent),
            bytes_sent: read(&self.0.bytes_sent),
            frames_received: read(&self.0.frames_received),
            bytes_received: read(&self.0.bytes_received),
            reads: read(&self.0.reads),
        }
    }

    /// Starts the tasks of a link after its handshake. On the dialling side, `welcomed` is the peer's foreground
    /// stream, from which [`WELCOME`] has been read. On the accepting side it is `None`, and this function sends
    /// [`WELCOME`].
    pub(super) fn start(
        id: u64,
        connection: Connection,
        negotiated: Negotiated,
        welcomed: Option<RecvStream>,
        sink: Arc<dyn Sink>,
        options: &NetOptions,
        stats: Arc<NetStats>,
    ) -> Self {
        let waiting =
            || Backlog { frames: FrameWriter::new(options.frame_bytes_max), writing_bytes: 0, writing_frames: 0 };
        // The handshake has stated how many streams the peer allows. Opening one is free until data is written.
        let protocol = negotiated.protocol;
        let wanted = if protocol.is_peer() { STREAMS_MAX } else { Class::COUNT };
        let streams = Vec::from_iter((0..wanted).map_while(|_| connection.open_uni().now_or_never()?.ok()));
        let link = Self(Arc::new(Inner {
            id,
            negotiated,
            dialled: welcomed.is_some(),
            connection,
            stream_count: streams.len(),
            queue: Mutex::new(Queue { classes: std::array::from_fn(|_| waiting()), writer: None, closed: false }),
            queue_bytes_max: options.queue_bytes_max,
            queue_frames_max: options.queue_frames_max,
            frame_bytes_max: options.frame_bytes_max,
            stats,
            end: OnceLock::new(),
            frames_sent: AtomicU64::new(0),
            bytes_sent: AtomicU64::new(0),
            frames_received: AtomicU64::new(0),
            bytes_received: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            partial_frames: AtomicU64::new(0),
            opened: entropy::instant(),
            transit: Mutex::default(),
        }));
        task::spawn(write(link.clone(), streams));
        task::spawn(read_datagrams(link.clone(), sink.clone()));
        task::spawn(supervise(link.clone(), welcomed, sink));
        link
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no code panics while holding the lock")
    }
}

/// Runs the link's readers until the link ends, then notifies the sink. All readers stop first, so no frame follows
/// `on_closed`.
async fn supervise(link: Link, welcomed: Option<RecvStream>, sink: Arc<dyn Sink>) {
    let mut readers = tokio::task::JoinSet::new();
    if let Some(stream) = welcomed {
        readers.spawn(task::boxed(read(link.clone(), Class::Foreground, stream, sink.clone())));
    }
    // quinn yields streams in index order, and the transport settings allow no more than `STREAMS_MAX`.
    while let Ok(stream) = link.0.connection.accept_uni().await {
        let class = Class::ALL.get(stream.id().index() as usize).copied().unwrap_or(Class::Background);
        readers.spawn(task::boxed(read(link.clone(), class, stream, sink.clone())));
    }
    let end = link.closed().await;
    let writer = {
        let mut queue = link.0.lock();
        queue.closed = true;
        queue.writer.take()
    };
    if let Some(writer) = writer {
        writer.wake();
    }
    while readers.join_next().await.is_some() {}
    add(&link.0.stats.links_closed, 1);
    tracing::debug!(link = ?link, by = ?end.by, "link ended: {}", end.text);
    sink.on_closed(&link, &end);
}

/// Closes the link if its task panics. Otherwise the peer would wait for a reader that no longer exists.
struct CloseOnPanic<'a>(&'a Link);

impl Drop for CloseOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.close(CloseCode::Internal, "internal error");
        }
    }
}

async fn read(link: Link, class: Class, mut stream: RecvStream, sink: Arc<dyn Sink>) {
    let _guard = CloseOnPanic(&link);
    let (mut reader, mut was_partial) = (FrameReader::new(link.0.frame_bytes_max), false);
    loop {
        match stream.read_buf(reader.space()).await {
            Ok(0) => {
                return link.close(CloseCode::BadFrame, "a stream was finished while its link was open");
            }
            Ok(_) => {}
            // Either the link has ended, and `supervise` reports why, or the peer reset a stream, which Tidewater never
            // does.
            Err(_) => return link.close(CloseCode::BadFrame, "a stream was reset"),
        }
        let mut frames = Vec::new();
        let mut bytes = 0;
        let malformed = loop {
            match reader.next_frame() {
                Ok(Some(frame)) => {
                    bytes += frame.len() as u64;
                    frames.push(frame);
                }
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };
        let is_partial = class != Class::Foreground && reader.bytes_held() > 0;
        match (std::mem::replace(&mut was_partial, is_partial), is_partial) {
            (false, true) => add(&link.0.partial_frames, 1),
            (true, false) => _ = link.0.partial_frames.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
        if !frames.is_empty() {
            let count = frames.len() as u64;
            add(&link.0.frames_received, count);
            add(&link.0.bytes_received, bytes);
            add(&link.0.reads, 1);
            add(&link.0.stats.frames_received, count);
            add(&link.0.stats.bytes_received, bytes);
            sink.on_frames(&link, class, frames);
        }
        if let Some(error) = malformed {
            add(&link.0.stats.bad_frames, 1);
            tracing::warn!(link = ?link, ?class, "closing: {error}");
            return link.close(CloseCode::BadFrame, &error.to_string());
        }
        tokio::task::coop::consume_budget().await;
    }
}

async fn read_datagrams(link: Link, sink: Arc<dyn Sink>) {
    let _guard = CloseOnPanic(&link);
    while let Ok(datagram) = link.0.connection.read_datagram().await {
        sink.on_datagram(&link, datagram);
        tokio::task::coop::consume_budget().await;
    }
}

async fn write(link: Link, streams: Vec<SendStream>) {
    let _guard = CloseOnPanic(&link);
    let Some(mut outgoing) = Outgoing::new(&link, streams) else {
        return link.close(CloseCode::BadFrame, "the peer allows too few streams");
    };
    poll_fn(|context| outgoing.poll(&link, context)).await;
}

/// The writer's side of the streams.
struct Outgoing(Vec<Stream>);

struct Stream {
    stream: SendStream,
    /// The batch being written; `pieces[at..]` remains.
    batch: Gathered,
    at: usize,
    /// True while quinn accepts no more data on this stream. quinn wakes the writer when it accepts data again.
    blocked: bool,
}

impl Outgoing {
    /// Returns `None` if the link has ended, or if a class has no stream.
    fn new(link: &Link, opened: Vec<SendStream>) -> Option<Self> {
        if opened.len() < Class::COUNT {
            return None;
        }
        let mut streams = Vec::with_capacity(opened.len());
        for (stream, (_, priority)) in opened.into_iter().zip(STREAMS) {
            // Priorities also order the data that quinn has already buffered.
            stream.set_priority(priority).ok()?;
            streams.push(Stream { stream, batch: Gathered::default(), at: 0, blocked: false });
        }
        if !link.0.dialled {
            streams[Class::Foreground.index()].batch.pieces.push(Bytes::from_static(WELCOME));
        }
        Some(Self(streams))
    }

    /// Writes until the queues are empty or all streams are blocked. Returns `Ready` when the link has ended.
    fn poll(&mut self, link: &Link, context: &mut Context<'_>) -> Poll<()> {
        for stream in &mut self.0 {
            stream.blocked = false;
        }
        for _ in 0..ROUNDS_MAX {
            if let Poll::Ready(more) = self.poll_refill(link, context) {
                if !more {
                    return Poll::Ready(());
                }
            } else {
                return Poll::Pending;
            }
            for stream in &mut self.0 {
                if stream.poll_write(context).is_err() {
                    return Poll::Ready(());
                }
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Gives each stream that has finished its batch the next one. Returns `Ready(true)` if there is data to write, and
    /// `Ready(false)` if the link has ended.
    fn poll_refill(&mut self, link: &Link, context: &Context<'_>) -> Poll<bool> {
        let (mut frames, mut bytes, mut work) = (0, 0, false);
        let mut queue = link.0.lock();
        if queue.closed {
            return Poll::Ready(false);
        }
        for (stream, waiting) in self.0.iter_mut().zip(&mut queue.classes) {
            if stream.is_done() {
                waiting.writing_bytes = 0;
                waiting.writing_frames = 0;
                if !waiting.frames.is_empty() {
                    stream.batch = waiting.frames.take();
                    stream.at = 0;
                    waiting.writing_bytes = stream.batch.bytes;
                    waiting.writing_frames = stream.batch.frames;
                    frames += stream.batch.frames as u64;
                    bytes += stream.batch.bytes as u64;
                }
            }
            work |= !stream.is_done() && !stream.blocked;
        }
        if !work {
            queue.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        drop(queue);
        if frames > 0 {
            add(&link.0.frames_sent, frames);
            add(&link.0.bytes_sent, bytes);
            add(&link.0.stats.frames_sent, frames);
            add(&link.0.stats.bytes_sent, bytes);
        }
        Poll::Ready(true)
    }
}

impl Stream {
    fn is_done(&self) -> bool {
        self.at >= self.batch.pieces.len()
    }

    /// Writes as much as quinn accepts. Fails if the link has ended or the peer stopped the stream, which Tidewater
    /// never does.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Result<(), quinn::WriteError> {
        while !self.is_done() && !self.blocked {
            // Cancel-safe: a pending write has written nothing, and its waker stays registered with the stream.
            match pin!(self.stream.write_chunks(&mut self.batch.pieces[self.at..])).poll(context) {
                Poll::Ready(written) => self.at += written?.chunks,
                Poll::Pending => self.blocked = true,
            }
        }
        if self.is_done() {
            self.batch.pieces.clear();
            self.at = 0;
        }
        Ok(())
    }
}

fn link_end(error: ConnectionError) -> LinkEnd {
    match error {
        ConnectionError::ApplicationClosed(close) => LinkEnd {
            by: EndedBy::Peer,
            code: Some(close.error_code.into_inner()),
            text: String::from_utf8_lossy(&close.reason).into_owned(),
        },
        ConnectionError::LocallyClosed => LinkEnd { by: EndedBy::Us, code: None, text: "closed locally".to_owned() },
        ConnectionError::ConnectionClosed(close) => LinkEnd { by: EndedBy::Peer, code: None, text: close.to_string() },
        ConnectionError::Reset => {
            LinkEnd { by: EndedBy::Peer, code: None, text: "the peer reset the link (it was restarted)".to_owned() }
        }
        ConnectionError::TimedOut => {
            LinkEnd { by: EndedBy::Network, code: None, text: "no packet received within the idle timeout".to_owned() }
        }
        other => LinkEnd { by: EndedBy::Network, code: None, text: other.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_of_an_earlier_release_gets_every_frame_on_a_stream_that_it_allows() {
        for (count, indexes) in [(3, [0, 1, 2, 1, 0, 0]), (4, [0, 1, 2, 3, 0, 0]), (6, [0, 1, 2, 3, 4, 5])] {
            assert_eq!(STREAMS.map(|(route, _)| route.index(count)), indexes);
        }
    }
}
