//! The stored evidence that one machine has replaced another under the same name.
//!
//! An address cannot tell a replaced machine from a member that has moved. A store ID can, because a member that moves
//! keeps its store.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::data::id::{NodeId, StoreId};
use crate::ring::record::Record;
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::codec;

/// The first byte of this module's stored values.
const FIRST_BYTE: u8 = 6;
const HISTORY_KEY: &[u8] = b"Former";
const MARK_KEY: &[u8] = b"Followed";
/// The most stores that are remembered for one member.
const STORES_MAX: usize = 16;

/// The stores with which each other member has run. The current one is the last.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct StoreHistory(BTreeMap<NodeId, Vec<StoreId>>);

impl StoreHistory {
    pub(crate) fn load(store: &dyn Storage) -> Result<Self, StoreError> {
        Ok(read(store, HISTORY_KEY)?.unwrap_or_default())
    }

    pub(crate) fn store(&self, store: &dyn Storage) -> Result<(), StoreError> {
        write(store, HISTORY_KEY, self)
    }

    /// Returns true if `store` is a valid ID other than that of the member's current store.
    pub(crate) fn differs(&self, member: NodeId, store: StoreId) -> bool {
        store != StoreId::default() && self.0.get(&member).and_then(|stores| stores.last()) != Some(&store)
    }

    /// Makes `store` the member's current store, and returns true if it did. Only a store at the layout's address
    /// (`is_listed`) can succeed another.
    pub(crate) fn observe(&mut self, member: NodeId, store: StoreId, is_listed: bool) -> bool {
        let stores = self.0.entry(member).or_default();
        if !is_listed && !stores.is_empty() {
            return false;
        }
        stores.retain(|known| *known != store);
        stores.push(store);
        if stores.len() > STORES_MAX {
            stores.remove(0);
        }
        true
    }

    /// Forgets the nodes that have left the cluster.
    pub(crate) fn prune(&mut self, record: &Record) {
        self.0.retain(|member, _| record.is_active(*member));
    }

    /// Returns true if another store has succeeded `store`.
    pub(crate) fn is_former(&self, member: NodeId, store: StoreId) -> bool {
        self.differs(member, store) && self.0.get(&member).is_some_and(|stores| stores.contains(&store))
    }
}

/// A member's QUIC address in one epoch. A replaced node stores that of its successor as a mark.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ListedAddress {
    pub epoch: u64,
    pub address: String,
}

impl ListedAddress {
    /// Returns the address of `node` in the newest record. The first layout takes its addresses from each node's settings,
    /// so records of one epoch can differ. The most frequent address counts then, and the last record breaks a tie.
    /// `own` only identifies the cluster.
    pub(crate) fn of(node: NodeId, own: &Record, records: &[Record]) -> Option<Self> {
        let records = || records.iter().filter(|record| record.is_of_same_cluster(own));
        let epoch = records().map(|record| record.epoch).max()?;
        let members = records().filter(|record| record.epoch == epoch).flat_map(Record::active);
        let listed: Vec<&String> = members.filter(|member| member.id == node).map(|member| &member.quic).collect();
        let votes = |address: &&String| listed.iter().filter(|other| *other == address).count();
        Some(Self { epoch, address: listed.iter().copied().max_by_key(votes)?.clone() })
    }

    pub(crate) fn load_mark(store: &dyn Storage) -> Result<Option<Self>, StoreError> {
        read(store, MARK_KEY)
    }

    pub(crate) fn store_mark(&self, store: &dyn Storage) -> Result<(), StoreError> {
        write(store, MARK_KEY, self)
    }

    pub(crate) fn delete_mark(store: &dyn Storage) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        batch.delete(Space::Meta, MARK_KEY);
        store.commit(&batch, true)
    }
}

fn read<T: DeserializeOwned>(store: &dyn Storage, key: &[u8]) -> Result<Option<T>, StoreError> {
    let Some(bytes) = store.get(Space::Meta, key)? else { return Ok(None) };
    codec::decode_as(FIRST_BYTE, &bytes, codec::MESSAGE_BYTES_MAX)
        .map(Some)
        .map_err(|error| StoreError::Corrupt { doing: "checking for replaced machines", message: error.to_string() })
}

fn write(store: &dyn Storage, key: &'static [u8], value: &impl Serialize) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    batch.put(Space::Meta, key, codec::encode_after(FIRST_BYTE, value).to_vec());
    store.commit(&batch, true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::tests::finalized;

    #[test]
    fn only_a_store_at_the_listed_address_succeeds_another() {
        let (mut history, member) = (StoreHistory::default(), NodeId(1));
        for (store, is_listed, former) in [
            (1, false, [false, false]),
            (2, false, [false, false]),
            (2, true, [true, false]),
            (1, false, [true, false]),
            (2, false, [true, false]),
            (1, true, [false, true]),
        ] {
            history.observe(member, StoreId(store), is_listed);
            assert_eq!([1, 2].map(|store| history.is_former(member, StoreId(store))), former);
        }
        assert!((3..100).all(|store| history.observe(member, StoreId(store), true)));
        assert_eq!(history.0[&member].len(), STORES_MAX);
    }

    #[test]
    fn the_newest_record_and_then_the_majority_give_the_address() {
        let own = Record { epoch: 5, ..finalized(1, &["a"]) };
        let moved = |epoch| {
            let mut record = Record { epoch, ..own.clone() };
            record.layout.members[0].quic = "moved:1".into();
            record
        };
        for (mut records, expected) in [
            (vec![moved(6), own.clone()], "moved:1"),
            (vec![moved(4), moved(4)], "a:1"),
            (vec![moved(5)], "a:1"),
            (vec![moved(5), moved(5)], "moved:1"),
            (vec![Record { origin: own.origin ^ 1, ..moved(6) }], "a:1"),
        ] {
            records.push(own.clone());
            assert_eq!(ListedAddress::of(NodeId::from_name("a"), &own, &records).unwrap().address, expected);
        }
    }
}
