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

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::api::resp::client_state::Client;
use crate::api::resp::context::Server;
use crate::api::resp::limits::backpressure::poll_timer;
use crate::api::resp::limits::memory::{Account, Threshold};
use crate::host::runtime::Sleep;

/// The maximum bytes of unparsed input buffered for one client that keeps sending without reading its replies.
const CONNECTION_BYTES_MAX: usize = 64 << 20;
/// The size of one chunk of a connection's buffer of unparsed input. Memory is released chunk by chunk as the input is
/// parsed.
pub const PIECE_BYTES: usize = 16 << 10;
/// The number of timer ticks (seconds, except in tests) for which a connection's buffer of unparsed input may be full,
/// with the client reading no reply, before the rest of its pipeline is rejected.
const RECHECKS_MAX: u32 = 10;

/// The result of one attempt to buffer more input from a client that is not reading its replies.
pub(in crate::api::resp) enum Filled {
    /// This many bytes were buffered; 0 if the buffer was full and should be tried again.
    Read(usize),
    /// The buffer has been full for too long: client and server are waiting for each other.
    Overflow,
}

/// The unparsed input of one connection, in arrival order, that was buffered while the client was not reading its
/// replies.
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

    /// Reads from `stream` once if the buffer has capacity, and charges the bytes to `account`. After EOF it returns
    /// `Pending` without registering a waker, so the caller must also be polling a write.
    pub(in crate::api::resp) fn poll_fill<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
        account: &Account,
    ) -> Poll<io::Result<Filled>> {
        if self.ended {
            return Poll::Pending;
        }
        let begun = self.chunks.back().is_some_and(|chunk| chunk.len() < PIECE_BYTES);
        if !begun && !self.has_capacity(account) {
            return self.poll_capacity(context).map(Ok);
        }
        self.moved();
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
        Poll::Ready(Ok(Filled::Read(count)))
    }

    /// Records that the client has sent or received bytes, which restarts the limit on how long this buffer may stay
    /// full.
    pub fn moved(&mut self) {
        (self.pause, self.rechecks) = (None, 0);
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

    /// Returns the memory used by the buffered input.
    pub(in crate::api::resp) fn bytes(&self) -> usize {
        self.chunks.len() * PIECE_BYTES
    }

    /// Returns true if reading has stopped because the buffer may not grow.
    pub(in crate::api::resp) fn is_paused(&self) -> bool {
        self.pause.is_some() || self.rechecks > 0
    }

    /// Returns true if the read-ahead buffer may grow by one chunk within the connection's limit and the memory budget.
    /// An empty buffer always may, so that a client with no more to send is not mistaken for a blocked one.
    fn has_capacity(&self, account: &Account) -> bool {
        let bytes = self.bytes();
        bytes == 0 || (bytes < CONNECTION_BYTES_MAX && account.allows(bytes + PIECE_BYTES, Threshold::Throttle))
    }

    /// Waits one timer tick for buffer capacity, and reports an overflow after [`RECHECKS_MAX`] such waits. It uses a
    /// timer because other connections do not wake this task when they release memory.
    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Filled> {
        ready!(poll_timer(&mut self.pause, self.server.tick, context));
        self.rechecks += 1;
        if self.rechecks < RECHECKS_MAX {
            return Poll::Ready(Filled::Read(0));
        }
        tracing::warn!(
            peer = self.client.peer,
            unread_bytes = self.bytes(),
            "rejecting the rest of a RESP pipeline that is too large to buffer; the client must read replies while it sends"
        );
        self.moved();
        Poll::Ready(Filled::Overflow)
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.clear();
    }
}
