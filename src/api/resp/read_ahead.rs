//! Buffers the input of a client that is not reading its replies.
//!
//! Many clients send a whole pipeline before they read the first reply, and would deadlock if the server stopped
//! reading. The input stays here, unparsed, until replies can be sent again.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Sleep;

use crate::api::resp::session::{Client, Server};

/// Maximum bytes buffered for one connection.
const CONNECTION_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes buffered for all connections, not counting the one chunk that each may always have.
const SERVER_BYTES_MAX: usize = 256 << 20;
/// Size of one chunk. Memory is released chunk by chunk as the input is parsed.
pub const PIECE_BYTES: usize = 16 << 10;
/// Interval at which a full buffer checks for free capacity.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks without progress after which the connection is closed.
const RECHECKS_MAX: u32 = 30;

/// The unparsed input that was read ahead on one connection, in arrival order.
pub struct ReadAhead {
    server: Arc<Server>,
    client: Arc<Client>,
    chunks: VecDeque<BytesMut>,
    /// True after end of input. The connection sees the EOF on its own next read, after it has consumed this buffer.
    ended: bool,
    pause: Option<Pin<Box<Sleep>>>,
    rechecks: u32,
}

impl ReadAhead {
    pub fn new(server: Arc<Server>, client: Arc<Client>) -> Self {
        Self { server, client, chunks: VecDeque::new(), ended: false, pause: None, rechecks: 0 }
    }

    /// Reads once if the buffer has capacity. Returns `Ready(Ok)` when the caller should poll again, and an error if
    /// the buffer has been full for too long. The caller must also be waiting to write, which may be its only wake-up.
    pub fn poll_read<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ended {
            return Poll::Pending;
        }
        let begun = self.chunks.back().is_some_and(|chunk| chunk.len() < PIECE_BYTES);
        if !begun && !self.has_capacity() {
            return self.poll_capacity(context);
        }
        let mut fresh = BytesMut::new();
        let chunk = match self.chunks.back_mut() {
            Some(chunk) if begun => chunk,
            _ => {
                fresh.reserve(PIECE_BYTES);
                &mut fresh
            }
        };
        let count = {
            let read = pin!(stream.read_buf(chunk));
            ready!(read.poll(context))?
        };
        if count == 0 {
            self.ended = true;
            return Poll::Pending;
        }
        if !fresh.is_empty() {
            self.server.ahead_bytes.fetch_add(PIECE_BYTES, Ordering::Relaxed);
            self.chunks.push_back(fresh);
        }
        self.moved();
        Poll::Ready(Ok(()))
    }

    /// Records that the client has sent or received bytes, which restarts the timeout.
    pub fn moved(&mut self) {
        self.rechecks = 0;
    }

    /// Moves the oldest chunk to the end of `buffer`. Returns false if no input is buffered.
    pub fn give(&mut self, buffer: &mut BytesMut) -> bool {
        let Some(chunk) = self.chunks.pop_front() else { return false };
        self.server.ahead_bytes.fetch_sub(PIECE_BYTES, Ordering::Relaxed);
        if self.chunks.is_empty() {
            self.chunks = VecDeque::new();
        }
        if buffer.is_empty() {
            *buffer = chunk;
        } else {
            buffer.extend_from_slice(&chunk);
        }
        true
    }

    pub fn clear(&mut self) {
        self.server.ahead_bytes.fetch_sub(self.chunks.len() * PIECE_BYTES, Ordering::Relaxed);
        self.chunks = VecDeque::new();
    }

    /// The first chunk is always allowed, so that a client with no more to send is not mistaken for a blocked one.
    fn has_capacity(&self) -> bool {
        self.chunks.is_empty()
            || (!self.is_full() && self.server.ahead_bytes.load(Ordering::Relaxed) < SERVER_BYTES_MAX)
    }

    fn is_full(&self) -> bool {
        self.chunks.len() * PIECE_BYTES >= CONNECTION_BYTES_MAX
    }

    /// Waits on a timer, because other connections do not wake this task when they release memory.
    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let pause = self.pause.get_or_insert_with(|| Box::pin(tokio::time::sleep(RECHECK_INTERVAL)));
        ready!(pause.as_mut().poll(context));
        self.pause = None;
        // Only this connection's own limit counts toward the timeout.
        self.rechecks += u32::from(self.is_full());
        if self.rechecks < RECHECKS_MAX {
            return Poll::Ready(Ok(()));
        }
        tracing::warn!(
            peer = self.client.peer,
            unread_bytes = self.chunks.len() * PIECE_BYTES,
            "a RESP client was cut off: it sends more than can be kept for it and takes no answers; it must read while it sends, or send \
             shorter pipelines"
        );
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.clear();
    }
}

// Names used by the first release.
#[doc(hidden)]
pub use self::ReadAhead as Ahead;
