//! Splits a byte stream into length-prefixed frames. This module does no I/O.
//!
//! ```text
//!  0        4                    4 + n
//!  +--------+--------------------+--------+----
//!  | n, u32 |  payload, n bytes  | n, u32 | ...
//!  +--------+--------------------+--------+----
//!   little-endian, 1 <= n <= frame_bytes_max
//! ```
//!
//! Frames have no checksum, because QUIC authenticates every packet, and no version, because ALPN negotiates it once
//! per connection. An empty frame is an error: no message is empty, and a stream of zeros would otherwise parse as
//! valid.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The size of the length prefix.
pub const FRAME_HEADER_BYTES: usize = 4;

/// The default limit on one payload. It fits the largest value (8 MiB) with its metadata.
pub const FRAME_BYTES_MAX_DEFAULT: usize = 16 << 20;

/// Payloads below this size are copied into a shared buffer, because a copy costs less than passing one more chunk to
/// the transport. Larger payloads are passed on without copying.
const COPY_BELOW_BYTES: usize = 8 << 10;
/// The shared buffer grows by at least this much, to avoid reallocating for every payload.
const OPEN_BYTES: usize = 4 << 10;

/// The initial and the maximum spare capacity that a reader offers for one read.
const READ_BYTES_MIN: usize = 8 << 10;
const READ_BYTES_MAX: usize = 256 << 10;

/// The traffic class of a message. Each class has its own stream and bounded queue, so that none blocks another.
/// Earlier variants have higher priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Class {
    /// Requests and replies that a client is waiting for.
    Foreground,
    /// Traffic that no client is waiting for: hinted handoff, read repair and anti-entropy.
    Background,
    /// Large replies to reads, which would otherwise delay small messages.
    Transfer,
}

impl Class {
    pub const COUNT: usize = 3;
    /// Every class, highest priority first.
    pub const ALL: [Class; Self::COUNT] = [Class::Foreground, Class::Background, Class::Transfer];

    /// Returns the class's index in [`Class::ALL`].
    pub fn index(self) -> usize {
        self as usize
    }
}

/// An invalid frame length. A stream cannot be resynchronized after this error and must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds the size limit. Clients parse the limit out of this message, so its wording must not change.
    #[error("a frame of {len} bytes, but the bound is {max} (setting quic.frame_size_max)")]
    TooLarge { len: usize, max: usize },
    #[error("an empty frame")]
    Empty,
}

/// Packs many frames into a few chunks of memory.
#[derive(Debug)]
pub struct FrameWriter {
    frame_bytes_max: usize,
    /// The headers and small payloads written since the last finished chunk.
    open: BytesMut,
    pieces: Vec<Bytes>,
    bytes: usize,
    frames: usize,
}

/// The output of a [`FrameWriter`]. Concatenated, `pieces` hold `frames` frames in `bytes` bytes, including headers.
#[derive(Debug, Default)]
pub struct Gathered {
    pub pieces: Vec<Bytes>,
    pub bytes: usize,
    pub frames: usize,
}

impl FrameWriter {
    pub fn new(frame_bytes_max: usize) -> Self {
        Self { frame_bytes_max, open: BytesMut::new(), pieces: Vec::new(), bytes: 0, frames: 0 }
    }

    /// Appends one frame. On error the writer is unchanged.
    pub fn push(&mut self, payload: &Bytes) -> Result<(), FrameError> {
        let header = header(payload.len(), self.frame_bytes_max)?;
        let copied = FRAME_HEADER_BYTES + if payload.len() < COPY_BELOW_BYTES { payload.len() } else { 0 };
        if self.open.capacity() - self.open.len() < copied {
            self.open.reserve(copied.max(OPEN_BYTES));
        }
        self.open.put_u32_le(header);
        if payload.len() < COPY_BELOW_BYTES {
            self.open.put_slice(payload);
        } else {
            self.pieces.push(self.open.split().freeze());
            self.pieces.push(payload.clone());
        }
        self.bytes += FRAME_HEADER_BYTES + payload.len();
        self.frames += 1;
        Ok(())
    }

    /// Removes and returns all buffered frames.
    pub fn take(&mut self) -> Gathered {
        let mut pieces = std::mem::take(&mut self.pieces);
        if !self.open.is_empty() {
            pieces.push(self.open.split().freeze());
        }
        Gathered { pieces, bytes: std::mem::take(&mut self.bytes), frames: std::mem::take(&mut self.frames) }
    }

    /// Returns the number of buffered bytes, including headers.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of buffered frames.
    pub fn frames(&self) -> usize {
        self.frames
    }

    pub fn is_empty(&self) -> bool {
        self.frames == 0
    }
}

/// Reassembles frames from a byte stream. If drained after each read, it buffers at most one incomplete frame plus one
/// read.
#[derive(Debug)]
pub struct FrameReader {
    frame_bytes_max: usize,
    buffer: BytesMut,
    read_bytes: usize,
    /// True if a frame larger than [`READ_BYTES_MAX`] was returned since the last read.
    gave_large: bool,
}

impl FrameReader {
    pub fn new(frame_bytes_max: usize) -> Self {
        Self { frame_bytes_max, buffer: BytesMut::new(), read_bytes: READ_BYTES_MIN, gave_large: false }
    }

    /// Appends a copy of `bytes`.
    #[cfg(any(test, fuzzing))]
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the buffer to read into, with spare capacity at its end. The capacity grows if the last read filled it.
    /// The caller must only append.
    pub fn space(&mut self) -> &mut BytesMut {
        if std::mem::take(&mut self.gave_large) {
            // Even a few leftover bytes would keep the large frame's allocation alive while the link is idle.
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.read_bytes = READ_BYTES_MIN;
        }
        if self.buffer.capacity() == self.buffer.len() {
            self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        }
        // Never reserve the length that a header claims, so that memory use follows the bytes actually received.
        if self.buffer.capacity() - self.buffer.len() < self.read_bytes / 4 {
            self.buffer.reserve(self.read_bytes.max(self.buffer.len()));
        }
        &mut self.buffer
    }

    /// Returns the next complete frame without copying it, or `None` if more bytes are needed. After an error, every
    /// call returns that error.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(len) = self.buffer.first_chunk::<FRAME_HEADER_BYTES>() else { return Ok(None) };
        let len = u32::from_le_bytes(*len) as usize;
        header(len, self.frame_bytes_max)?;
        if self.buffer.len() < FRAME_HEADER_BYTES + len {
            return Ok(None);
        }
        self.buffer.advance(FRAME_HEADER_BYTES);
        self.gave_large |= len > READ_BYTES_MAX;
        Ok(Some(self.buffer.split_to(len).freeze()))
    }

    /// Returns the number of buffered bytes that have not been returned as frames yet.
    pub fn bytes_held(&self) -> usize {
        self.buffer.len()
    }
}

fn header(len: usize, max: usize) -> Result<u32, FrameError> {
    match u32::try_from(len) {
        Ok(0) => Err(FrameError::Empty),
        Ok(header) if len <= max => Ok(header),
        _ => Err(FrameError::TooLarge { len, max }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read_all(reader: &mut FrameReader) -> Result<Vec<Bytes>, FrameError> {
        let mut frames = Vec::new();
        while let Some(frame) = reader.next_frame()? {
            frames.push(frame);
        }
        Ok(frames)
    }

    fn payloads() -> impl Strategy<Value = Vec<Bytes>> {
        let size = prop_oneof![9 => 1_usize..300, 1 => COPY_BELOW_BYTES - 2..COPY_BELOW_BYTES + 2];
        prop::collection::vec((size, any::<u8>()).prop_map(|(len, byte)| Bytes::from(vec![byte; len])), 0..40)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn frames_round_trip_across_any_read_boundaries(payloads in payloads(), takes in 1_usize..7, cuts in prop::collection::vec(1_usize..20_000, 1..20)) {
            let mut writer = FrameWriter::new(FRAME_BYTES_MAX_DEFAULT);
            let mut stream = Vec::new();
            let mut frames_taken = 0;
            for (at, payload) in payloads.iter().enumerate() {
                writer.push(payload).unwrap();
                if at % takes == 0 {
                    let gathered = writer.take();
                    prop_assert_eq!(gathered.bytes, gathered.pieces.iter().map(Bytes::len).sum::<usize>());
                    frames_taken += gathered.frames;
                    stream.extend(gathered.pieces.concat());
                }
            }
            let gathered = writer.take();
            stream.extend(gathered.pieces.concat());
            prop_assert_eq!(frames_taken + gathered.frames, payloads.len());
            prop_assert!(writer.is_empty());

            let mut reader = FrameReader::new(FRAME_BYTES_MAX_DEFAULT);
            let mut read = Vec::new();
            let mut rest = &stream[..];
            for cut in cuts.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (now, later) = rest.split_at((*cut).min(rest.len()));
                if cut % 2 == 0 {
                    reader.push(now);
                } else {
                    reader.space().extend_from_slice(now);
                }
                rest = later;
                read.extend(read_all(&mut reader).unwrap());
            }
            prop_assert_eq!(read, payloads);
            prop_assert_eq!(reader.bytes_held(), 0);
        }

        #[test]
        fn hostile_bytes_are_refused_or_wait_but_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..4096), max in 1_usize..100_000) {
            let mut reader = FrameReader::new(max);
            let mut failed = None;
            for chunk in bytes.chunks(7) {
                reader.push(chunk);
                match read_all(&mut reader) {
                    Ok(frames) => {
                        prop_assert!(failed.is_none(), "a frame after an error");
                        prop_assert!(frames.iter().all(|frame| !frame.is_empty() && frame.len() <= max));
                    }
                    Err(error) => {
                        prop_assert!(failed.is_none_or(|earlier| earlier == error));
                        failed = Some(error);
                    }
                }
            }
        }
    }

    #[test]
    fn oversize_and_empty_are_refused_on_both_sides() {
        let mut writer = FrameWriter::new(10);
        assert_eq!(writer.push(&Bytes::from_static(b"elevenbytes")), Err(FrameError::TooLarge { len: 11, max: 10 }));
        assert_eq!(writer.push(&Bytes::new()), Err(FrameError::Empty));
        assert!(writer.is_empty() && writer.take().pieces.is_empty());

        let mut reader = FrameReader::new(10);
        reader.push(&11_u32.to_le_bytes());
        assert_eq!(reader.next_frame(), Err(FrameError::TooLarge { len: 11, max: 10 }));
        let mut reader = FrameReader::new(10);
        reader.push(&[0; 64]);
        assert_eq!(reader.next_frame(), Err(FrameError::Empty));
    }

    #[test]
    fn a_claimed_length_costs_no_memory() {
        let mut reader = FrameReader::new(FRAME_BYTES_MAX_DEFAULT);
        reader.push(&(FRAME_BYTES_MAX_DEFAULT as u32).to_le_bytes());
        assert_eq!(reader.next_frame(), Ok(None));
        assert!(reader.space().capacity() < 64 << 10);
    }

    #[test]
    fn the_reader_releases_a_large_frame_after_returning_it() {
        let mut writer = FrameWriter::new(FRAME_BYTES_MAX_DEFAULT);
        let (large, small) = (Bytes::from(vec![7_u8; READ_BYTES_MAX + 1]), Bytes::from_static(b"small"));
        writer.push(&large).unwrap();
        writer.push(&small).unwrap();
        let stream: Vec<u8> = writer.take().pieces.concat();
        let (now, later) = stream.split_at(stream.len() - 2);

        let mut reader = FrameReader::new(FRAME_BYTES_MAX_DEFAULT);
        let space = reader.space();
        // Give the buffer spare capacity, as it would have after many reads.
        space.reserve(4 * now.len());
        space.extend_from_slice(now);
        let frame = reader.next_frame().unwrap().unwrap();
        assert_eq!(reader.next_frame(), Ok(None));
        assert!(reader.space().capacity() < 64 << 10);
        assert!(frame.is_unique(), "the reader no longer shares the allocation");
        reader.push(later);
        assert_eq!((frame, reader.next_frame()), (large, Ok(Some(small))));
    }
}
