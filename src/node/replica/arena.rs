//! Reusable memory for the small keys and values that a batch writes. The store copies them, so each commit frees it.

use bytes::{Bytes, BytesMut};
use serde::Serialize;

use crate::data::path::Path;
use crate::wire::codec;

/// A piece that outlives its batch keeps this much memory in use.
const CHUNK_BYTES: usize = 4 << 10;
/// A larger piece gets an allocation of its own.
const PIECE_BYTES_MAX: usize = 512;

#[derive(Default)]
pub(crate) struct Arena {
    chunk: BytesMut,
    /// The empty list that the last log entry has left for the next one.
    pub paths: Vec<Path>,
}

impl Arena {
    pub fn concat(&mut self, parts: &[&[u8]]) -> Bytes {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if length > PIECE_BYTES_MAX {
            return parts.concat().into();
        }
        if !self.chunk.try_reclaim(length) {
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        parts.iter().for_each(|part| self.chunk.extend_from_slice(part));
        self.chunk.split().freeze()
    }

    pub fn encode<T: Serialize>(&mut self, value: &T) -> Bytes {
        codec::encode_with(value, |bytes| self.concat(&[bytes]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_keeps_its_contents_while_the_memory_of_others_is_reused() {
        let (mut arena, mut kept) = (Arena::default(), Vec::new());
        for length in 0..2 * PIECE_BYTES_MAX {
            let value = vec![length as u8; length];
            let piece = arena.encode(&value);
            if length % 50 == 0 {
                kept.push((piece, value));
            }
        }
        assert!(kept.iter().all(|(piece, value)| *piece == codec::encode(value)));
    }
}
