//! Runs a blocking [`Decoder`] on its own thread and exposes its output as an asynchronous reader.

use std::fs::File;
use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, BufReader, ReadBuf};
use tokio::sync::{mpsc, oneshot};

use super::decode::{Decoder, Framing};
use super::sources::LINE_BYTES_MAX;

const CHUNK_BYTES_MAX: usize = 64 << 10;
/// How many chunks the decoder may be ahead of the reader.
const CHUNKS_MAX: usize = 64;

/// Decoded text, or `None` at the end of the input. The end is explicit so that a panic of the decoder thread cannot be
/// mistaken for a complete file.
type Chunk = io::Result<Option<Bytes>>;

/// Starts decoding `file` and returns its framing and its records, one per line.
///
/// The thread is detached, because it may be blocked on an idle pipe when the import is interrupted. It exits at its
/// next write after the reader is dropped.
pub(super) async fn open(file: File) -> io::Result<(Framing, BufReader<ChunkReader>)> {
    let (detected, framing) = oneshot::channel();
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    std::thread::Builder::new().name("import-decoder".into()).spawn(move || {
        // A failed send means that the import has stopped reading.
        let decoder = match Decoder::new(file) {
            Ok(decoder) => decoder,
            Err(error) => return drop(detected.send(Err(error))),
        };
        let _ = detected.send(Ok(decoder.framing));
        let mut writer = ChunkWriter(sender);
        let result = decoder.copy_lines(&mut writer, LINE_BYTES_MAX);
        let _ = writer.0.blocking_send(result.map(|()| None));
    })?;
    let framing = framing.await.map_err(|_| decoder_panicked())??;
    Ok((framing, BufReader::with_capacity(CHUNK_BYTES_MAX, ChunkReader { chunks, current: Some(Bytes::new()) })))
}

fn decoder_panicked() -> io::Error {
    io::Error::other("the decoder thread stopped unexpectedly")
}

struct ChunkWriter(mpsc::Sender<Chunk>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK_BYTES_MAX);
        let chunk = Bytes::copy_from_slice(&bytes[..length]);
        self.0.blocking_send(Ok(Some(chunk))).map(|()| length).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The reading end of the decoder thread's channel.
pub(super) struct ChunkReader {
    chunks: mpsc::Receiver<Chunk>,
    /// The unread part of the latest chunk; `None` after the end of the input.
    current: Option<Bytes>,
}

impl AsyncRead for ChunkReader {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        while self.current.as_ref().is_some_and(Bytes::is_empty) {
            let chunk = ready!(self.chunks.poll_recv(context));
            self.current = chunk.unwrap_or_else(|| Err(decoder_panicked()))?;
        }
        if let Some(current) = &mut self.current {
            let length = current.len().min(buffer.remaining());
            buffer.put_slice(&current.split_to(length));
        }
        Poll::Ready(Ok(()))
    }
}
