//! Migrates the bytes that releases have stored, and every sample store with a failure at each commit.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::data::acl::user::User;
use crate::data::clock::{Hlc, Stamp};
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, Namespace, NodeId, Partition};
use crate::data::op::Key;
use crate::data::path::{Component, Path, key_prefix, row_key};
use crate::data::row::{Generation, Put, Row};
use crate::data::section::Section;
use crate::data::sorted;
use crate::node::control::FounderMark;
use crate::node::replica::inspect;
use crate::node::users::UsersState;
use crate::ring::policy::Policy;
use crate::ring::record::tests::{finalized, layout};
use crate::ring::record::{Change, Phase, Record, Standing};
use crate::storage::MemoryStore;
use crate::wire::control::{Ballot, Vote};

fn store_with(meta: &[(&[u8], &str)]) -> MemoryStore {
    let (store, mut batch) = (MemoryStore::new(), Batch::new());
    batch.put(Space::Meta, STORE_ID_KEY, vec![1; 8]);
    for (key, value) in meta {
        batch.put(Space::Meta, key.to_vec(), hex::decode(value).unwrap());
    }
    store.commit(&batch, true).unwrap();
    store
}

/// Stores one row without its index, and returns the start of the key's index entries.
fn store_row(store: &MemoryStore, name: &'static str, path: &Path) -> Vec<u8> {
    let prefix = key_prefix(Partition(0), &Key { namespace: Namespace(0), bytes: name.into() });
    let (incarnation, mut batch) = (Incarnation(1), Batch::new());
    let put = Put::Field {
        stamp: Stamp { hlc: Hlc(1), incarnation },
        life: Generation(0),
        payload: sorted::encode_score(2.0),
    };
    let row = Row::born(put, Dot { incarnation, counter: 1 }, &[]);
    batch.put(Space::Rows, row_key(&prefix, path), codec::encode(&row));
    store.commit(&batch, true).unwrap();
    [&[INDEX_TAG], &prefix[..]].concat()
}

type Contents = BTreeMap<(Space, Vec<u8>), Vec<u8>>;

fn contents(store: &dyn Storage) -> Contents {
    let mut all = Contents::new();
    for space in Space::ALL {
        let mut visit = |key: &[u8], value: &[u8]| all.insert((space, key.to_vec()), value.to_vec()).is_none();
        store.scan(space, &[], &[u8::MAX; 32], &mut visit).unwrap();
    }
    all
}

#[test]
fn a_record_and_its_accepted_successor_keep_everything_but_their_version() {
    let record = "010908060100010801fdf8201448bfbdc0020161017a0103613a3103613a3203613a33010202fdd10dcd44d5c0b583020801\
                  fd05649bfb1bb2353e0162017a0103623a3103623a3203623a330103010405";
    let store = store_with(&[(b"L", &format!("05{record}010d0c010b0c{record}0100"))]);
    let record = Record {
        origin: 1,
        epoch: 9,
        settled: 8,
        change: Some(Change { phase: Phase::CatchUp, other: layout(2, &["b"]).successor() }),
        evicted: [NodeId(3)].into(),
        joined: [(NodeId(4), 5)].into(),
        ..Record::first(layout(1, &["a"]))
    };
    let ballot = |round| Ballot { round, proposer: NodeId(12) };
    let vote = Vote { promised: Some(ballot(13)), accepted: Some((ballot(11), record.clone())) };
    let expected = Some(ControlState { record, vote, may_vote: true, is_retired: false });
    assert_eq!(control_state(&store).unwrap(), expected);
    run(&store, None).unwrap();
    assert_eq!([ControlState::load(&store).unwrap(), control_state(&store).unwrap()], [expected.clone(), expected]);
}

#[test]
fn records_keep_their_salts_and_policies() {
    let read = |hex| Record::from(decode::<record::EarlierRecord>(&hex::decode(hex).unwrap(), "a record").unwrap());
    let serial = "05fd3df7736aec2446990200070100010801fdf8201448bfbdc0020161017a0103613a3103613a3203613a3302000102056c6f636b3a090000";
    let policies = [Policy::new(Namespace(2), "lock:")].into();
    assert_eq!(read(serial), Record { epoch: 2, salt: 9, policies, ..finalized(1, &["a"]) });
    let with_levels = read(
        "05fd3df7736aec2446990100080100010801fdf8201448bfbdc0020161017a0103613a3103613a3203613a3304000009000102066361636865\
         3a01010101030101020101020502000000",
    );
    let levels = &with_levels.levels[&Policy::new(Namespace(2), "cache:")];
    assert_eq!((with_levels.salt, levels.zones, levels.owners_only), (9, Some(2), Some(true)));
}

#[test]
fn only_a_store_that_has_served_without_a_record_becomes_provisional() {
    let configured = layout(3, &["a", "b", "c"]);
    for (has_data, is_founder) in [(true, false), (true, true), (false, false), (false, true)] {
        let store = store_with(&[]);
        if has_data {
            store_row(&store, "hash", &Path::new(Component::Field, "f"));
        }
        if is_founder {
            FounderMark::store(&store).unwrap();
        }
        run(&store, Some(&configured)).unwrap();
        let found = ControlState::load(&store).unwrap().map(|state| (state.record.standing(), state.record.salt));
        assert_eq!(found, (has_data && !is_founder).then_some((Standing::Provisional, 0)));
        assert_eq!(UsersState::load(&store).unwrap().is_some_and(|users| users.is_complete), has_data);
    }
}

#[test]
fn a_new_store_is_not_taken_for_an_old_one_once_it_has_data() {
    let (store, configured) = (MemoryStore::new(), layout(3, &["a", "b", "c"]));
    assert!(Migration::resume(&store, Some(&configured)).unwrap().is_none());
    store_row(&store, "hash", &Path::new(Component::Field, "f"));
    let before = contents(&store);
    run(&store, Some(&configured)).unwrap();
    assert_eq!(contents(&store), before);
}

#[test]
fn users_without_command_rules_keep_their_rights() {
    let store =
        store_with(&[(b"U", "050101610108010108010101010000000000000000000000000000000000001f01012a01012a01012a0001")]);
    run(&store, None).unwrap();
    let mut expected = UsersState { is_complete: true, ..UsersState::default() };
    expected.table.write(8, "a", User::initial_default());
    assert_eq!(UsersState::load(&store), Ok(Some(expected)));
}

#[test]
fn a_checkpoint_that_lists_its_dots_keeps_them() {
    let checkpoint = [
        "05",               // encoding version
        "0107030208090a0b", // seen: dots 1 to 3 of incarnation 7, dot 9 of incarnation 8, and dot 11 of incarnation 10
        "01070200",         // log_start: dots 1 to 2 of incarnation 7
        "0b",               // newest
        "05",               // marks: has retries, bootstrapping
        "01",               // ends
        "0102030405060708", // mixed
        "070c",             // the incarnation that has spent 12 dots
        "0d",               // promised
        "0e",               // dropped
        "00",               // unsure
    ];
    let store = store_with(&[(b"s\x00\x02", &checkpoint.concat())]);
    run(&store, None).unwrap();
    let state = inspect(&store, Partition(2)).unwrap();
    let context = |dots: &[(u64, u64)]| {
        Context::from_iter(
            dots.iter().map(|(writer, counter)| Dot { incarnation: Incarnation(*writer), counter: *counter }),
        )
    };
    assert_eq!(state.seen, context(&[(7, 1), (7, 2), (7, 3), (8, 9), (10, 11)]));
    assert_eq!(state.log_start, context(&[(7, 1), (7, 2)]));
    assert_eq!((state.newest, state.promised, state.dropped), (Hlc(11), Hlc(13), Hlc(14)));
    assert!(state.retries && state.counted && state.novice && state.ends && !state.unsure);
}

#[test]
fn each_version_gets_the_indexes_of_the_types_that_it_lacks() {
    let id = Bytes::from_static(&[1; 16]);
    for (earlier_version, lacking) in [(5, 3), (6, 2), (7, 1), (8, 1), (9, 0)] {
        let store = MemoryStore::new();
        let indexes = [
            store_row(&store, "stream", &Section::ENTRIES.path(&id)),
            store_row(&store, "list", &Section::LIST.path(&id)),
            store_row(&store, "scores", &Path::new(Component::Field, sorted::field(b"m"))),
            store_row(&store, "hash", &Path::new(Component::Field, "f")),
        ];
        let begun = Migration { earlier_version, partitions: 8, step: Step::Indexes, next: vec![INDEX_TAG] };
        assert_eq!(begun.to_string(), "converting the indexes, at partition 0 of 8");
        commit(&store, Batch::new(), Some(begun)).unwrap();
        run(&store, None).unwrap();
        for (index, at) in indexes.iter().zip(0..) {
            let is_indexed =
                contents(&store).keys().any(|(space, key)| *space == Space::Meta && key.starts_with(index));
            assert_eq!(is_indexed, at < lacking, "version {earlier_version}");
        }
    }
}

/// The stores of `tests/compat`, which the releases have written.
#[cfg(feature = "rocks")]
mod samples {
    use std::cell::Cell;
    use std::path::Path;

    use super::*;
    use crate::data::object::Object;
    use crate::data::path::{parse_row_key, row_prefix};
    use crate::node::backup::Inventory;
    use crate::node::replica::ordered::score_index::{LIST_ENTRIES, implied_by};
    use crate::storage::Visitor;

    /// A store that fails once it has taken a number of commits.
    struct Failing<'a> {
        store: &'a MemoryStore,
        commits_left: Cell<usize>,
    }

    impl Storage for Failing<'_> {
        fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.store.get(space, key)
        }

        fn scan(&self, space: Space, from: &[u8], to: &[u8], visit: Visitor) -> Result<(), StoreError> {
            self.store.scan(space, from, to, visit)
        }

        fn commit(&self, batch: &Batch, sync: bool) -> Result<(), StoreError> {
            let failure = || StoreError::Io { doing: "committing", message: "an injected failure".into() };
            self.commits_left.set(self.commits_left.get().checked_sub(1).ok_or_else(failure)?);
            self.store.commit(batch, sync)
        }

        fn sync(&self) -> Result<(), StoreError> {
            self.store.sync()
        }

        fn size_bytes(&self) -> u64 {
            self.store.size_bytes()
        }
    }

    fn store_of(contents: &Contents) -> MemoryStore {
        let (store, mut batch) = (MemoryStore::new(), Batch::new());
        contents.iter().for_each(|((space, key), value)| batch.put(*space, key.clone(), value.clone()));
        store.commit(&batch, true).unwrap();
        store
    }

    /// Requires exactly the index that the rows imply. A list's entry may lack the copy of its row.
    fn check_indexes(all: &Contents, sample: &Path) {
        let mut objects = BTreeMap::<&[u8], Object>::new();
        for ((_, key), value) in all.iter().filter(|((space, _), _)| *space == Space::Rows) {
            let row = decode(value, "a row").unwrap();
            objects.entry(row_prefix(key).unwrap()).or_default().rows.insert(parse_row_key(key).unwrap().3, row);
        }
        let without_copy = |(key, mut value): (Vec<u8>, Vec<u8>)| {
            if key[1 + row_prefix(&key[1..]).unwrap().len()] == LIST_ENTRIES {
                value.truncate(9);
            }
            (key, value)
        };
        let implied = objects.iter().flat_map(|(prefix, object)| implied_by(prefix, object));
        let stored = all.iter().filter(|((space, key), _)| *space == Space::Meta && key[0] == INDEX_TAG);
        let stored = stored.map(|((_, key), value)| (key.clone(), value.clone()));
        let [implied, stored] = [Vec::from_iter(implied), Vec::from_iter(stored)]
            .map(|entries| BTreeMap::from_iter(entries.into_iter().map(without_copy)));
        for key in implied.keys().chain(stored.keys()) {
            assert_eq!(stored.get(key), implied.get(key), "{sample:?} at {}", key.escape_ascii());
        }
    }

    #[test]
    fn every_sample_ends_the_same_after_a_failure_at_any_commit() {
        let (samples, configured) = (crate::storage::tests::read_samples(contents), layout(3, &["n1", "n2", "n3"]));
        assert!(samples.len() > 20, "found only {} samples", samples.len());
        for (sample, before) in samples {
            let whole = store_of(&before);
            run(&whole, Some(&configured)).unwrap();
            let after = contents(&whole);
            let data = |all: &Contents| Vec::from_iter(all.clone().into_iter().filter(|it| it.0.0 != Space::Meta));
            assert!(data(&before) == data(&after), "the rows, log or hints of {sample:?} have changed");
            check_indexes(&after, &sample);
            UsersState::load(&whole).unwrap();
            let partitions = ControlState::load(&whole).unwrap().map_or(8, |state| state.record.layout.partitions);
            Inventory::read(&whole, partitions, 0).unwrap();

            let has_latest_format = before.contains_key(&(Space::Meta, KEY.to_vec()));
            if has_latest_format {
                assert!(before == after, "{sample:?} has changed");
                continue;
            }
            // Each attempt commits one batch, and fails at the next.
            let (interrupted, mut failures) = (store_of(&before), 0);
            assert!(run(&Failing { store: &interrupted, commits_left: 0.into() }, Some(&configured)).is_err());
            while run(&Failing { store: &interrupted, commits_left: 1.into() }, Some(&configured)).is_err() {
                failures += 1;
                assert!(failures < 10_000, "the migration of {sample:?} makes no progress");
            }
            assert!(failures >= 2 && contents(&interrupted) == after, "{sample:?} after {failures} failures");
        }
    }
}
