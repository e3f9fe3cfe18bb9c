//! Encodes a stream's reply that no variant of `Reply` fits as an extended reply (`data::extended`).

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::data::extended::{self, Tag};
use crate::data::op::Reply;
use crate::wire::codec::{self, MESSAGE_BYTES_MAX};

/// Encodes the reply to an operation on a stream. The operation determines the type of `value`.
pub(crate) fn stream_reply<T: Serialize>(value: &T) -> Reply {
    extended::reply(Tag::STREAM, codec::encode_v7(value))
}

/// The inverse of [`stream_reply`].
pub(crate) fn of_stream_reply<T: DeserializeOwned>(reply: &Reply) -> Option<T> {
    let (Tag::STREAM, payload) = extended::reply_payload(reply)? else { return None };
    codec::decode_v7(payload, MESSAGE_BYTES_MAX).ok()
}
