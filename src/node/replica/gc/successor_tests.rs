//! Tests the collection of the generations to which survivors belong.

use super::Position;
use crate::data::clock::{Hlc, Now, Stamp};
use crate::data::decimal::Decimal;
use crate::data::id::{Incarnation, OpId, Partition};
use crate::data::mutation::{Effect, Mutation};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, Path};
use crate::data::provenance::Provenance;
use crate::data::row::{Generation, Put};
use crate::node::gc_watermark::GcBounds;
use crate::node::replica::cache::object_cache::Objects;
use crate::node::replica::{Overlay, Replica, decode_row, try_scan};
use crate::storage::{MemoryStore, Space, Storage};

const P: Partition = Partition(0);

fn after(ms: u64) -> Now {
    Now { wall_ms: 1_800_000_000_000 + ms, mono_us: 1_000 * ms }
}

struct Owner<'a> {
    replica: Replica,
    overlay: Overlay<'a>,
}

impl<'a> Owner<'a> {
    fn new(store: &'a MemoryStore, incarnation: u64) -> Self {
        let replica = Replica::new(Incarnation(incarnation), 1, Objects::new(0, 0));
        Self { replica, overlay: Overlay::new(store as &dyn Storage) }
    }

    fn put(&mut self, ms: u64, path: &Path, put: impl FnOnce(Stamp) -> Put) {
        let (now, key) = (after(ms), Key::new("k"));
        let delta = self.replica.build_and_apply(&mut self.overlay, now, &key, None, false, Hlc(0), |mint| {
            let effect = Effect { path: path.clone(), removes: Vec::new(), put: Some(put(mint.stamp)) };
            let mut mutations = vec![Mutation { dot: mint.dot(), effects: vec![effect] }];
            Provenance::at(now.wall_ms).record(&mut mutations);
            mutations
        });
        delta.unwrap();
    }

    /// Gives a generation a TTL of 5 ms.
    fn expire(&mut self, ms: u64, generation: Generation) {
        self.put(ms, &Path::deadline(generation), |stamp| Put::Deadline { stamp, at_ms: Some(after(ms + 5).wall_ms) });
    }

    /// Collects as if all owners had this one's writes. `is_first` is true for the owner that removes by dot.
    fn collect(&mut self, ms: u64, is_first: bool) {
        let (now, mut position) = (after(ms), Position::default());
        let floor = Hlc::from_wall_ms(now.wall_ms);
        let cut = GcBounds { floor, began: floor, target: self.replica.loaded(P).unwrap().seen.clone() };
        while !self.replica.collect(&mut self.overlay, now, P, &cut, &mut position, is_first).unwrap().done {}
    }

    fn object(&self) -> Object {
        let mut object = Object::default();
        try_scan(&self.overlay, Space::Rows, &[0, 0], &[0, 1], |at, value| {
            object.rows.extend([decode_row(at, value)?]);
            Ok(true)
        })
        .unwrap();
        object
    }
}

#[test]
fn a_removed_increment_does_not_restart_a_collected_generation() {
    let (first, one) = (Generation(7), Decimal::from_integer(1));
    for field in [None, Some(&b"f"[..])] {
        for (path, increment) in [
            (Path::tally(field, first, Incarnation(1)), Put::Tally { run: 0, total: one, added: None }),
            (Path::retry(field, first, OpId::new(after(0).wall_ms, [0; 10])), Put::Retried { amount: one }),
        ] {
            let store = MemoryStore::default();
            let mut owner = Owner::new(&store, 1);
            owner.expire(0, first);
            owner.put(10, &path, |_| increment);
            // The survivor postpones the collection of `first` by a minute.
            owner.collect(5_000, false);
            let reset = Effect::reset(&path, &owner.object().rows[&path]).unwrap().put.unwrap();
            owner.put(5_010, &path, |_| reset.clone());
            owner.expire(5_020, first.successor());
            owner.collect(10_000, false);
            let rows = owner.object();
            assert!(rows.rows.contains_key(&path) && rows.expiry(first.successor()).is_none(), "{rows:?}");

            owner.put(10_010, &path, |_| reset);
            assert!(owner.object().expiry(first.successor()).is_none(), "a second reset of {path:?}");
            // A change of an expiry that has passed makes the replica scan the key.
            owner.expire(10_020, Generation(9));
            owner.expire(10_030, Generation(11));
            owner.expire(10_040, Generation(9));
            assert!(owner.object().expiry(first.successor()).is_none(), "a scan of {path:?}");
        }
    }
}

/// Generation 0 can get survivors at any time, and their `EXPIRE` replaces the expiry of the earlier ones.
#[test]
fn a_restarted_successor_revives_nothing_on_an_owner_that_has_not_collected() {
    let one = Decimal::from_integer(1);
    let stamp = Stamp { hlc: Hlc::from_wall_ms(after(0).wall_ms), incarnation: Incarnation(1) };
    for life in [Generation(0).successor(), Generation(0).successor().successor()] {
        let value = Put::Register { stamp, life, deadline_ms: None, payload: Some("v".into()) };
        for (path, entry) in [
            (Path::new(Component::Register, ""), value),
            (Path::new(Component::Member, "m"), Put::Birth { life }),
            (Path::new(Component::Field, "f"), Put::Field { stamp, life, payload: "v".into() }),
            (Path::tally(None, life, Incarnation(1)), Put::Tally { run: 0, total: one, added: None }),
            (Path::retry(None, life, OpId::new(after(0).wall_ms, [0; 10])), Put::Retried { amount: one }),
        ] {
            let stores = [MemoryStore::default(), MemoryStore::default()];
            let (mut first, mut lagging) = (Owner::new(&stores[0], 1), Owner::new(&stores[1], 2));
            first.replica.journal = Some(Vec::new());
            first.put(0, &path, |_| entry);
            assert!(first.object().is_visible(after(0).wall_ms));
            first.expire(10, life);
            for round in 1..=6 {
                first.collect(round * 100_000, true);
            }
            assert!(first.object().expiry(life).is_none(), "{:?}", first.object());

            first.expire(700_000, life);
            for delta in first.replica.journal.take().unwrap() {
                lagging.replica.apply_delta(&mut lagging.overlay, after(700_000), &delta, false).unwrap();
            }
            assert!(!lagging.object().is_visible(after(700_000).wall_ms), "{:?}", lagging.object());
        }
    }
}

#[test]
fn collection_does_not_change_whether_a_surviving_retry_counts() {
    let amount = Decimal::from_integer(1);
    for case in 0..16_u8 {
        let [is_field, can_restart, tally_survives, is_reset] = [1, 2, 4, 8].map(|bit: u8| case & bit != 0);
        let (field, life) = (is_field.then_some(&b"f"[..]), Generation(if can_restart { 0 } else { 7 }));
        let first = Path::tally(field, life, Incarnation(1));
        let retry = Path::retry(field, life, OpId::new(after(0).wall_ms, [0; 10]));
        let store = MemoryStore::default();
        let mut owner = Owner::new(&store, 1);
        owner.expire(0, life);
        owner.put(if tally_survives { 8 } else { 2 }, &first, |_| Put::Tally { run: 0, total: amount, added: None });
        let tally = owner.object().rows[&first].dots()[0];
        owner.put(10, &retry, |_| Put::Retried { amount });
        owner.put(11, &retry, |_| Put::RetriedTallied { amount, tally });
        if is_reset {
            owner.put(12, &first, |_| Put::Floor { upto: tally.counter, total: amount });
        }
        let expected = if tally_survives && is_reset { None } else { Some(amount) };
        for ms in (1..=10).map(|round| round * 100_000) {
            assert_eq!(owner.object().count(field, after(ms).wall_ms), expected, "case {case} at {ms} ms");
            owner.collect(ms, true);
        }
    }
}
