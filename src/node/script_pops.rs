//! Tells the driver of a script which data the script's bundle has taken, in case the bundle's verdict is lost.
//!
//! The driver knows the pops of a transaction, but a script computes its commands at the owner. That owner therefore stores a list
//! of them under the bundle's operation ID, beside the stored replies, and sends it with the bundle's writes. The owner stores
//! the reply to a transaction's list of commands in the same way.

use serde::{Deserialize, Serialize};

use super::replies::reserved_key;
use crate::data::id::OpId;
use crate::data::op::{Key, Op};
use crate::ring::slot::slot;
use crate::wire::codec;

/// A pop that has taken elements. It is encoded by position, and is part of the store format.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ScriptPop {
    pub key: Key,
    pub op: Op,
    pub op_id: Option<OpId>,
}

impl ScriptPop {
    /// Returns the expiring string that lists the pops of the bundle `op_id`, whose first key is `key`.
    pub fn list_key(key: &Key, op_id: OpId) -> Key {
        reserved_key(slot(&key.bytes), &[b"pops", &op_id.0, b"list"])
    }

    pub fn decode_list(value: &[u8]) -> Option<Vec<Self>> {
        codec::decode(value, codec::MESSAGE_BYTES_MAX).ok()
    }
}

/// Returns the expiring string that holds the reply of the bundle `op_id`, whose first key is `key`.
pub(crate) fn verdict_key(key: &Key, op_id: OpId) -> Key {
    reserved_key(slot(&key.bytes), &[b"pops", &op_id.0, b"said"])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list expires with its operation IDs, so no sample store can pin it.
    #[test]
    fn a_list_keeps_the_encoding_of_format_12() {
        let pops = vec![ScriptPop { key: Key::new("k"), op: Op::Exists, op_id: Some(OpId([7; 16])) }];
        let encoded = [&[5_u8, 1, 0, 1, b'k', 2, 1, 16][..], &[7; 16]].concat();
        assert_eq!(codec::encode(&pops), encoded);
        assert_eq!(ScriptPop::decode_list(&encoded), Some(pops));
    }
}
