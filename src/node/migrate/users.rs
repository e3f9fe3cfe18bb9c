//! Converts a table of users that has no rules for single commands.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::acl::password::{PasswordHash, Salt};
use crate::node::replica::decode;
use crate::node::users::{KEY, UsersState};
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::codec;

#[derive(Serialize, Deserialize)]
struct State {
    table: BTreeMap<String, Entry>,
    is_complete: bool,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    context: BTreeMap<u64, u64>,
    siblings: BTreeMap<u64, User>,
}

/// Decodes a user of the earlier form, and encodes it in the latest one.
#[derive(Serialize, Deserialize)]
struct User {
    /// The granted and the denied commands, which the earlier form lacks.
    #[serde(skip_deserializing)]
    commands: [Vec<String>; 2],
    flags: [bool; 4],
    salt: Salt,
    passwords: Vec<PasswordHash>,
    categories: u8,
    patterns: [Vec<Bytes>; 3],
    logouts: u64,
}

pub(super) fn convert(store: &dyn Storage, has_data: bool, batch: &mut Batch) -> Result<(), StoreError> {
    match store.get(Space::Meta, KEY)? {
        Some(bytes) if codec::is_revised(&bytes) => {}
        Some(bytes) => {
            batch.put(Space::Meta, KEY, codec::encode_revised(&decode::<State>(&bytes, "the table of users")?))
        }
        // Only the first release stored data without a table, and it had no users.
        None if has_data => batch.append(&mut UsersState { is_complete: true, ..UsersState::default() }.batch()),
        None => {}
    }
    Ok(())
}
