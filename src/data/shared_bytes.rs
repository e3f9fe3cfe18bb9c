//! Decodes the values of replicated writes as slices of their frame, instead of as copies.
//!
//! A slice keeps the whole frame in memory. Only the payloads of a `Put` and the keys of batched writes are decoded this
//! way, because a replica drops them as soon as it has stored the write. Other keys and members can outlive their message.

use std::cell::RefCell;

use bytes::Bytes;
use serde::{Deserialize, Deserializer};

thread_local! {
    /// The frame that this thread is decoding.
    static FRAME: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Runs `decode` so that the payloads that it reads from `frame` share the frame's memory.
pub(crate) fn within<T>(frame: &Bytes, decode: impl FnOnce() -> T) -> T {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            FRAME.set(None);
        }
    }
    let _reset = Reset;
    FRAME.set(Some(frame.clone()));
    decode()
}

pub(crate) fn payload<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    FRAME.with_borrow(|frame| match frame {
        Some(frame) => <&[u8]>::deserialize(deserializer).map(|slice| {
            // A nested encoding may have been copied out of the frame.
            let is_inside = frame.as_ptr_range().contains(&slice.as_ptr());
            if is_inside { frame.slice_ref(slice) } else { Bytes::copy_from_slice(slice) }
        }),
        None => Bytes::deserialize(deserializer),
    })
}

pub(super) fn optional_payload<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Bytes>, D::Error> {
    #[derive(Deserialize)]
    struct Payload(#[serde(deserialize_with = "payload")] Bytes);
    Ok(Option::<Payload>::deserialize(deserializer)?.map(|payload| payload.0))
}
