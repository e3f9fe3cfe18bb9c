//! Encodes messages and stored values as one version byte followed by bincode (varints, little-endian). This is the
//! only module that uses bincode.
//!
//! ```text
//!   | version u8 | bincode of the value ... |
//! ```
//!
//! Decoding is safe on untrusted input. It never panics or reads past the slice, rejects an oversized slice before
//! parsing it, and allocates memory in proportion to the input (see [`decode`]). Trailing bytes are an error, because
//! they mean that the two sides disagree about the type.
//!
//! Framing is in [`frame`](super::frame), and QUIC provides integrity. Read repair and scrubs hash encoded rows, so a
//! row must have only one encoding.

use std::cell::Cell;

use bincode::de::{BorrowDecode, BorrowDecoder};
use bincode::serde::BorrowCompat;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

/// The first byte of a stored value. Row digests, log fingerprints and feed cursors hash it, so it never changes.
const STORED: u8 = 5;
/// The first byte of the stored values whose type has had another layout, or may have held a context that listed its dots.
const REVISED: u8 = 7;
/// The first byte of every message on a link.
const MESSAGE: u8 = 11;

/// The hard limit on a message's size, whatever limit a caller passes.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

// bincode's limit counts decoded size, and a one-byte varint can decode to a 16-byte i128. The budget is therefore 16
// times the input, rounded up to one of three sizes.
const SMALL: usize = 4 << 10;
const MEDIUM: usize = 256 << 10;
const MEMORY_PER_BYTE: usize = 16;
const BUDGET_MAX: usize = 256 << 20;

/// The reason why bytes could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum DecodeError {
    #[error("the message is empty")]
    Empty,
    #[error("the message has encoding {theirs}, this node has {ours}: run the same version on both sides")]
    WrongVersion { theirs: u8, ours: u8 },
    #[error("the message has {size} bytes; at most {limit} are allowed")]
    TooLarge { size: usize, limit: usize },
    #[error("the message is truncated")]
    Truncated,
    #[error("the message declares a length that exceeds the memory budget for its size")]
    Oversized,
    #[error("{left} bytes are left over after the message")]
    Trailing { left: usize },
    #[error("the message is malformed: {detail}")]
    Malformed { detail: String },
}

/// An encoded message longer than this is not copied out of the reusable buffer; the buffer itself is returned.
const SCRATCH_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// A reusable buffer for encoding a message whose length is not yet known. It is empty between messages.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Encodes a stored value.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    encode_with(value, Bytes::copy_from_slice)
}

/// Returns the size of the encoding of `value`, without building it.
pub(crate) fn encoded_len<T: Serialize>(value: &T) -> usize {
    let mut size = bincode::enc::write::SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, bincode::config::standard())
        .expect("counting cannot fail and every sequence has a known length");
    1 + size.bytes_written
}

/// Like [`encode`], but `keep` provides the memory for a short encoding.
pub(crate) fn encode_with<T: Serialize>(value: &T, mut keep: impl FnMut(&[u8]) -> Bytes) -> Bytes {
    encode_as(STORED, value, &mut keep)
}

/// Encodes a stored value with the first byte 7, which tells it from an earlier layout of its type.
pub(crate) fn encode_revised<T: Serialize>(value: &T) -> Bytes {
    encode_after(REVISED, value)
}

/// Returns true if `bytes` come from [`encode_revised`].
pub(crate) fn is_revised(bytes: &[u8]) -> bool {
    bytes.first() == Some(&REVISED)
}

/// Encodes a stored value whose type has a first byte of its own.
pub(crate) fn encode_after<T: Serialize>(first: u8, value: &T) -> Bytes {
    encode_as(first, value, &mut Bytes::copy_from_slice)
}

/// Encodes a message for a link.
pub(crate) fn encode_message<T: Serialize>(value: &T) -> Bytes {
    encode_message_with(value, Bytes::copy_from_slice)
}

/// Like [`encode_message`], but `keep` provides the memory for a short encoding.
pub(crate) fn encode_message_with<T: Serialize>(value: &T, mut keep: impl FnMut(&[u8]) -> Bytes) -> Bytes {
    encode_as(MESSAGE, value, &mut keep)
}

/// Decodes the output of [`encode_message`], with the limits of [`decode`].
pub(crate) fn decode_message<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, DecodeError> {
    decode_as(MESSAGE, bytes, limit)
}

fn encode_as<T: Serialize>(version: u8, value: &T, keep: &mut dyn FnMut(&[u8]) -> Bytes) -> Bytes {
    struct Append<'a>(&'a mut Vec<u8>);
    impl bincode::enc::write::Writer for Append<'_> {
        fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
            self.0.extend_from_slice(bytes);
            Ok(())
        }
    }
    let mut out = SCRATCH.take();
    out.push(version);
    bincode::serde::encode_into_writer(value, Append(&mut out), bincode::config::standard())
        .expect("writing to memory cannot fail and every sequence has a known length");
    if out.len() > SCRATCH_BYTES_MAX {
        return Bytes::from(out);
    }
    // Copying costs one exactly sized allocation, instead of several as a new buffer grows.
    let bytes = keep(&out);
    out.clear();
    SCRATCH.set(out);
    bytes
}

/// Decodes all of `bytes` as one value. Rejects input longer than `limit` or [`MESSAGE_BYTES_MAX`].
///
/// Lengths inside the message are trusted only up to a memory budget: 64 KiB for input of up to 4 KiB, 4 MiB for up to
/// 256 KiB, and 256 MiB above that. A few malicious bytes therefore cannot cause a huge allocation.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, DecodeError> {
    decode_as(STORED, bytes, limit)
}

/// Decodes the first fields of a stored value, which may borrow from `bytes`.
pub(crate) fn decode_start<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    let (body, config) = (body(STORED, bytes, MESSAGE_BYTES_MAX)?, bincode::config::standard());
    bincode::serde::borrow_decode_from_slice(body, config).map(|(value, _)| value).map_err(convert_error)
}

/// Decodes the first fields of a stored value, and returns them with the bytes that follow them.
pub(crate) fn decode_front<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    let (body, config) = (body(STORED, bytes, MESSAGE_BYTES_MAX)?, bincode::config::standard());
    let (value, read) = bincode::serde::decode_from_slice(body, config).map_err(convert_error)?;
    Ok((value, &body[read..]))
}

/// Decodes the output of [`encode_revised`], with the limits of [`decode`].
pub(crate) fn decode_revised<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, DecodeError> {
    decode_as(REVISED, bytes, limit)
}

/// Decodes the start of a stored value without copying it. `T` must not allocate, because no memory budget applies.
pub(crate) fn peek<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    let body = bytes.strip_prefix(&[STORED])?;
    bincode::serde::borrow_decode_from_slice(body, bincode::config::standard()).ok().map(|(value, _)| value)
}

/// Decodes a value whose first byte must be `expected`, with the limits of [`decode`].
pub(crate) fn decode_as<T: DeserializeOwned>(expected: u8, bytes: &[u8], limit: usize) -> Result<T, DecodeError> {
    let body = body(expected, bytes, limit)?;
    let config = bincode::config::standard().with_limit::<BUDGET_MAX>();
    match bincode::borrow_decode_from_slice_with_context::<usize, Budgeted<T>, _>(body, config, budget(body.len())) {
        Ok((Budgeted(value), read)) if read == body.len() => Ok(value),
        Ok((_, read)) => Err(DecodeError::Trailing { left: body.len() - read }),
        Err(error) => Err(convert_error(error)),
    }
}

/// Checks the size and the version byte, and returns the bytes after the version.
fn body(expected: u8, bytes: &[u8], limit: usize) -> Result<&[u8], DecodeError> {
    let limit = limit.min(MESSAGE_BYTES_MAX);
    if bytes.len() > limit {
        return Err(DecodeError::TooLarge { size: bytes.len(), limit });
    }
    let Some((&version, body)) = bytes.split_first() else {
        return Err(DecodeError::Empty);
    };
    if version != expected {
        return Err(DecodeError::WrongVersion { theirs: version, ours: expected });
    }
    Ok(body)
}

/// Returns the memory budget in bytes for decoding `input_bytes` bytes.
fn budget(input_bytes: usize) -> usize {
    if input_bytes <= SMALL {
        SMALL * MEMORY_PER_BYTE
    } else if input_bytes <= MEDIUM {
        MEDIUM * MEMORY_PER_BYTE
    } else {
        BUDGET_MAX
    }
}

/// A value whose decoding is limited to a memory budget in bytes, which is passed as the decoder's context.
///
/// bincode's limit is part of the decoder's type, so each limit would need its own copy of every type's decoding code.
/// The limit is therefore always [`BUDGET_MAX`], and the excess over the budget is marked as used before decoding.
struct Budgeted<T>(T);

impl<'de, T: DeserializeOwned> BorrowDecode<'de, usize> for Budgeted<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = usize>>(
        decoder: &mut D,
    ) -> Result<Self, bincode::error::DecodeError> {
        let budget = *decoder.context();
        decoder.claim_bytes_read(BUDGET_MAX - budget)?;
        let BorrowCompat(value) = <BorrowCompat<T> as BorrowDecode<'de, usize>>::borrow_decode(decoder)?;
        Ok(Self(value))
    }
}

#[cold]
fn convert_error(error: bincode::error::DecodeError) -> DecodeError {
    match error {
        bincode::error::DecodeError::UnexpectedEnd { .. } => DecodeError::Truncated,
        bincode::error::DecodeError::LimitExceeded => DecodeError::Oversized,
        other => DecodeError::Malformed { detail: other.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::data::consistency::{Ack, Consistency, Level, Receipt};
    use crate::data::decimal::Decimal;
    use crate::data::id::{NodeId, OpId};
    use crate::data::op::{Condition, Key, Op, Reply, Request, RequestError, Response, SetExpiry};
    use crate::wire::client::{ClientFrame, ServerFrame};

    const LIMIT: usize = 1 << 20;

    fn bytes() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), 0..64).prop_map(Bytes::from)
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            Just(Op::Get),
            Just(Op::SiblingsGet),
            (bytes(), any::<u64>(), any::<bool>()).prop_map(|(value, at, old)| Op::Set {
                value,
                expiry: SetExpiry::At(at),
                condition: Condition::Absent,
                old
            }),
            (any::<i128>(), any::<bool>()).prop_map(|(by, integer)| Op::Increment { by: Decimal(by), integer }),
            prop::collection::vec(bytes(), 0..8).prop_map(|members| Op::SetAdd { members }),
            prop::collection::vec((bytes(), bytes()), 0..8)
                .prop_map(|fields| Op::HashSet { fields, absent_only: false }),
        ]
    }

    fn request() -> impl Strategy<Value = ClientFrame> {
        (any::<u64>(), bytes(), op(), any::<[u8; 10]>(), any::<u64>()).prop_map(
            |(ticket, key, op, random, timeout_us)| ClientFrame::Request {
                ticket,
                terms: None,
                own: None,
                lease_us: None,
                request: Request {
                    consistency: Consistency { write: Level::Count(2), ..Consistency::default() },
                    timeout_us,
                    op_id: Some(OpId::new(ticket, random)),
                    ..Request::new(Key::new(key), op)
                },
            },
        )
    }

    fn response() -> impl Strategy<Value = ServerFrame> {
        let result = prop_oneof![
            bytes().prop_map(|value| Ok(Reply::Value(Some(value)))),
            prop::collection::vec(bytes(), 0..8).prop_map(|members| Ok(Reply::Members(members))),
            any::<i128>().prop_map(|number| Ok(Reply::Decimal(Decimal(number)))),
            ".*".prop_map(|text| Err(RequestError::Protocol(text))),
        ];
        (any::<u64>(), result, any::<u64>()).prop_map(|(ticket, result, node)| ServerFrame::Response {
            ticket,
            proof: None,
            policy: None,
            response: Response {
                result,
                receipt: Receipt {
                    acks: vec![Ack { node: NodeId(node), zone: 3, stand_in_for: Some(NodeId(ticket)), fsynced: true }],
                    ..Receipt::default()
                },
            },
        })
    }

    proptest! {
        #[test]
        fn messages_round_trip(request in request(), response in response()) {
            prop_assert_eq!(decode::<ClientFrame>(&encode(&request), LIMIT), Ok(request));
            prop_assert_eq!(decode::<ServerFrame>(&encode(&response), LIMIT), Ok(response));
        }

        #[test]
        fn arbitrary_bytes_never_panic(mut noise in prop::collection::vec(any::<u8>(), 0..512)) {
            let _ = decode::<ClientFrame>(&noise, LIMIT);
            if let Some(first) = noise.first_mut() {
                *first = STORED;
            }
            let _ = decode::<ClientFrame>(&noise, LIMIT);
            let _ = decode::<ServerFrame>(&noise, LIMIT);
        }

        #[test]
        fn a_flipped_bit_never_panics(
            request in request(), at in any::<prop::sample::Index>(), bit in 0..8_u8
        ) {
            let mut bytes = encode(&request).to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            let _ = decode::<ClientFrame>(&bytes, LIMIT);
        }

        #[test]
        fn a_truncated_message_is_rejected(request in request(), cut in any::<prop::sample::Index>()) {
            let bytes = encode(&request);
            let cut = cut.index(bytes.len());
            prop_assert!(decode::<ClientFrame>(&bytes[..cut], LIMIT).is_err());
        }

        #[test]
        fn trailing_bytes_are_rejected(request in request(), extra in 1..9_usize) {
            let mut bytes = encode(&request).to_vec();
            bytes.resize(bytes.len() + extra, 0);
            prop_assert_eq!(decode::<ClientFrame>(&bytes, LIMIT), Err(DecodeError::Trailing { left: extra }));
        }
    }

    #[test]
    fn the_scratch_buffer_leaks_nothing_between_messages() {
        let (long, short) = (vec![7_u8; 3 * SCRATCH_BYTES_MAX], vec![9_u8; 300]);
        for message in [&short, &long, &short, &Vec::new(), &long, &short] {
            assert_eq!(decode::<Vec<u8>>(&encode(message), LIMIT).as_ref(), Ok(message));
        }
    }

    #[test]
    fn a_version_mismatch_reports_both_versions() {
        let mut bytes = encode(&5_u64).to_vec();
        bytes[0] = 9;
        let error = decode::<u64>(&bytes, LIMIT).expect_err("another version");
        assert_eq!(error, DecodeError::WrongVersion { theirs: 9, ours: STORED });
        assert!(error.to_string().contains('9'));
        assert_eq!(decode::<u64>(&[], LIMIT), Err(DecodeError::Empty));
    }

    #[test]
    fn a_huge_declared_length_is_rejected() {
        // The varint marker 253 announces a u64, so these ten bytes claim a length of at least 1 GiB.
        for claimed in [1_u64 << 60, 1 << 30, u64::MAX] {
            let mut bytes = vec![STORED, 253];
            bytes.extend_from_slice(&claimed.to_le_bytes());
            assert!(decode::<Bytes>(&bytes, LIMIT).is_err());
            assert!(decode::<String>(&bytes, LIMIT).is_err());
            assert!(decode::<Vec<String>>(&bytes, LIMIT).is_err());
            assert!(decode::<std::collections::BTreeMap<String, u64>>(&bytes, LIMIT).is_err());
        }
    }

    #[test]
    fn the_budget_follows_the_size_of_the_input() {
        for (size, budget) in [(SMALL, 64 << 10), (SMALL + 1, 4 << 20), (MEDIUM, 4 << 20), (MEDIUM + 1, 256 << 20)] {
            // The declared length itself takes eight bytes of the budget.
            for (claimed, error) in [(budget - 8, DecodeError::Truncated), (budget - 7_u64, DecodeError::Oversized)] {
                let mut bytes = encode(&claimed).to_vec();
                bytes.resize(1 + size, 0);
                assert_eq!(decode::<String>(&bytes, usize::MAX), Err(error), "{claimed} bytes declared in {size}");
            }
        }
    }

    #[test]
    fn the_size_limit_is_checked_before_decoding() {
        let bytes = encode(&Bytes::from(vec![7; 100]));
        assert_eq!(decode::<Bytes>(&bytes, 50), Err(DecodeError::TooLarge { size: bytes.len(), limit: 50 }));
    }

    #[test]
    fn big_values_and_dense_integers_fit_the_budget() {
        for size in [SMALL - 8, SMALL + 8, MEDIUM + 8, 8 << 20, 20 << 20] {
            let value = Bytes::from(vec![1; size]);
            assert_eq!(decode::<Bytes>(&encode(&value), usize::MAX), Ok(value));
        }
        // The worst case for the budget: 16 bytes of memory for each encoded byte.
        for size in [SMALL - 8, MEDIUM - 8, 4 << 20] {
            let value = vec![0_i128; size];
            assert_eq!(decode::<Vec<i128>>(&encode(&value), usize::MAX), Ok(value));
        }
    }
}
