//! Small objects: keys whose rows take at most [`SMALL_BYTES`], and which the object cache therefore holds whole.

use bytes::Bytes;

use super::object_cache::{Held, Mask, SMALL_BYTES, SMALL_ROWS};
use super::packed::{self, Packed, Piece};
use crate::data::path::{Component, Path, split_row_key};
use crate::data::row::Row;
use crate::node::replica::keys::{after_components, component_start};
use crate::node::replica::{Overlay, Replica, corrupt, decode, try_scan};
use crate::storage::{Space, StoreError};
use crate::wire::message::{GLANCE, Scope};

impl Replica {
    /// Reads an uncached key with a single scan and caches the result. Returns the rows in `scope`, or `None` if the
    /// key exceeds both [`SMALL_BYTES`] and [`SMALL_ROWS`]. `touched` is true if the current batch has uncommitted
    /// changes to the key; only its row kinds are then cached.
    pub(in crate::node::replica) fn read_small(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        scope: &Scope,
        touched: bool,
    ) -> Result<Option<Vec<(Path, Row)>>, StoreError> {
        let from = component_start(prefix, Component::Register as u8);
        let (mut mask, mut count, mut bytes, mut is_whole) = (Mask::default(), 0, 0, true);
        let mut found = packed::Builder::default();
        try_scan(overlay, Space::Rows, &from, &after_components(prefix), |at, row| {
            let (_, component, member) = split_row_key(at).ok_or_else(|| corrupt("a row key"))?;
            let piece = Piece { component, member, row };
            mask.add(component);
            count += 1;
            bytes += packed::bytes(member, row);
            is_whole = bytes <= SMALL_BYTES || count <= SMALL_ROWS;
            // Rows outside the scope are kept for the cache while the whole object still fits.
            if bytes <= SMALL_BYTES || is_whole && covers(scope, &piece) {
                found.push(piece);
            }
            Ok(is_whole)
        })?;
        if !is_whole {
            return Ok(None);
        }
        let found = found.finish();
        let mut rows = unpack(&found, scope)?;
        let held = match bytes {
            _ if touched => Held::Nothing,
            0..=SMALL_BYTES => Held::All(found),
            _ => Held::TooMuch,
        };
        self.objects.remember(prefix, mask, held);
        scope.cut(&mut rows);
        Ok(Some(rows))
    }
}

/// Like [`Scope::covers`], but does not copy the member of a row for the scopes of single-entry commands.
pub(in crate::node::replica) fn covers(scope: &Scope, piece: &Piece) -> bool {
    match (scope, piece.component) {
        (Scope::Members(names), Component::Member) | (Scope::Fields(names), Component::Field) => {
            names.iter().any(|name| name == piece.member)
        }
        (Scope::Page { .. }, _) | (_, Component::FieldCounter | Component::FieldRetry) => scope.covers(&path_of(piece)),
        (_, component) => scope.covers(&Path::new(component, Bytes::new())),
    }
}

fn path_of(piece: &Piece) -> Path {
    Path::new(piece.component, Bytes::copy_from_slice(piece.member))
}

/// Decodes the rows that `scope` covers, sorted by path.
pub(in crate::node::replica) fn unpack(packed: &Packed, scope: &Scope) -> Result<Vec<(Path, Row)>, StoreError> {
    let covered = packed.pieces().filter(|piece| covers(scope, piece));
    let rows = covered.map(|piece| Ok((path_of(&piece), decode(piece.row, "a row")?)));
    let mut rows: Vec<(Path, Row)> = rows.collect::<Result<_, StoreError>>()?;
    if *scope == Scope::Glance && rows.len() > GLANCE {
        keep_first(&mut rows);
    }
    Ok(rows)
}

/// Keeps the rows that a bounded probe of the store finds: the first of each component, in on-disk order.
fn keep_first(rows: &mut Vec<(Path, Row)>) {
    rows.sort_by_cached_key(|(path, _)| path.name_hash());
    let mut counts = [0; Component::ALL.len() + 1];
    rows.retain(|(path, _)| {
        counts[path.component as usize] += 1;
        path.component == Component::Deadline || counts[path.component as usize] <= GLANCE
    });
    rows.sort_by(|(one, _), (two, _)| one.cmp(two));
}

#[cfg(test)]
mod tests {
    use super::super::object_cache::{Objects, RESCAN_MISSES};
    use super::*;
    use crate::data::id::{Dot, Incarnation, OpId, Partition};
    use crate::data::op::Key;
    use crate::data::path::{key_prefix, row_key};
    use crate::data::row::{AddTag, Generation};
    use crate::storage::{MemoryStore, Storage};
    use crate::wire::codec;

    /// Builds the path of a key's row with this number.
    type PathOf = fn(u64) -> Path;

    /// Every kind of row of which a key can have many. Sorted sets and HyperLogLogs are stored as fields.
    const KINDS: [(PathOf, Scope); 8] = [
        (|at| Path::deadline(Generation(at)), Scope::Text),
        (|at| Path::tally(None, Generation(0), Incarnation(at)), Scope::Text),
        (|at| Path::retry(None, Generation(0), OpId::new(at, [0; 10])), Scope::Text),
        (|at| Path::new(Component::Sibling, at.to_string()), Scope::Siblings),
        (|at| Path::new(Component::Field, at.to_string()), Scope::AllFields),
        (|at| Path::tally(Some(b"f"), Generation(0), Incarnation(at)), Scope::AllFields),
        (|at| Path::retry(Some(b"f"), Generation(0), OpId::new(at, [0; 10])), Scope::AllFields),
        (|at| Path::new(Component::Member, at.to_string()), Scope::AllMembers),
    ];

    struct OneKey {
        store: MemoryStore,
        replica: Replica,
        key: Key,
    }

    impl OneKey {
        fn new() -> Self {
            let replica = Replica::new(Incarnation(1), 1, Objects::new(1 << 20, 7));
            Self { store: MemoryStore::new(), replica, key: Key::new("k") }
        }

        fn change(&mut self, paths: impl Iterator<Item = Path>, exists: bool) {
            let (mut overlay, prefix) =
                (Overlay::new(&self.store as &dyn Storage), key_prefix(Partition(0), &self.key));
            let dot = Dot { incarnation: Incarnation(1), counter: 1 };
            let row = codec::encode(&Row::Births(vec![AddTag { dot, life: Generation(0), removes: Vec::new() }]));
            self.replica.state(&overlay, Partition(0)).unwrap();
            for path in paths {
                self.replica.record_component(Partition(0), &prefix, path.component);
                match exists {
                    true => overlay.put(Space::Rows, row_key(&prefix, &path), row.clone()),
                    false => overlay.delete(Space::Rows, row_key(&prefix, &path)),
                }
            }
            self.replica.finish(&mut overlay);
            self.store.commit(&overlay.into_batch(), false).unwrap();
        }

        fn read(&mut self, scope: &Scope) -> Vec<(Path, Row)> {
            self.replica.read(&Overlay::new(&self.store as &dyn Storage), &self.key, scope).unwrap()
        }

        /// Reads over an empty store, so that every row of the result comes from the cache.
        fn read_cached(&mut self, scope: &Scope) -> Vec<(Path, Row)> {
            self.replica.read(&Overlay::new(&MemoryStore::new() as &dyn Storage), &self.key, scope).unwrap()
        }
    }

    #[test]
    fn keys_of_many_small_rows_are_read_from_the_cache() {
        for (path, scope) in KINDS {
            for count in [8, 9, 30, 80] {
                let mut one = OneKey::new();
                one.change((0..count).map(path), true);
                one.replica.mask(&Overlay::new(&one.store as &dyn Storage), &one.key).unwrap();
                let rows = one.read(&scope);
                assert_eq!((rows.len() as u64, one.read_cached(&scope)), (count, rows), "{:?}", path(0));
                one.change([path(count)].into_iter(), true);
                assert_eq!(one.read_cached(&scope).len() as u64, count + 1, "{:?}", path(0));
            }
        }
    }

    #[test]
    fn a_long_string_is_served_without_a_copy_and_a_later_write_spares_the_reply() {
        use crate::data::clock::{Hlc, Now, Stamp};
        use crate::data::row::Register;
        use crate::node::replica::read::text;

        let (mut one, dot) = (OneKey::new(), Dot { incarnation: Incarnation(1), counter: 1 });
        let at = row_key(&key_prefix(Partition(0), &one.key), &Path::new(Component::Register, ""));
        let values = [1, 2].map(|byte| Some(Bytes::from(vec![byte; 32 << 10])));
        let replies = values.clone().map(|payload| {
            let (stamp, life) = (Stamp { hlc: Hlc(1), incarnation: dot.incarnation }, Generation(0));
            let row = Row::Register(Register { dot, stamp, life, deadline_ms: None, payload, removes: vec![dot] });
            let mut overlay = Overlay::new(&one.store as &dyn Storage);
            let as_of = one.replica.as_of(&overlay, Now::default(), Partition(0)).unwrap();
            overlay.put(Space::Rows, at.clone(), codec::encode(&row));
            one.replica.finish(&mut overlay);
            one.store.commit(&overlay.into_batch(), false).unwrap();
            one.read(&Scope::Text);
            let cached = one.replica.plain_text(&Overlay::new(&one.store as &dyn Storage), &one.key).unwrap();
            let [first, second] = [(); 2].map(|()| text(cached, as_of).unwrap().unwrap());
            assert_eq!(first.as_ptr(), second.as_ptr());
            Some(first)
        });
        assert!(replies == values);
    }

    #[test]
    fn a_key_that_has_shrunk_is_cached_again() {
        for (path, scope) in KINDS {
            let mut one = OneKey::new();
            one.change((0..500).map(path), true);
            assert_eq!((one.read(&scope).len(), one.read_cached(&scope).len()), (500, 0));
            one.change((20..500).map(path), false);
            (0..RESCAN_MISSES).for_each(|_| assert_eq!(one.read(&scope).len(), 20));
            assert_eq!(one.read_cached(&scope).len(), 20, "{:?}", path(0));
        }
    }

    #[test]
    fn a_large_key_is_scanned_for_its_size_again_only_after_a_removal() {
        let (mut one, empty) = (OneKey::new(), MemoryStore::new());
        let path = |at: u64| Path::new(Component::Member, at.to_string());
        one.change((0..400).map(path), true);
        one.replica.mask(&Overlay::new(&one.store as &dyn Storage), &one.key).unwrap();
        let has_more = |one: &mut OneKey, is_cached: bool| {
            let overlay = Overlay::new(if is_cached { &empty } else { &one.store } as &dyn Storage);
            one.replica.has_more_entries(&overlay, &one.key, 399, usize::MAX).unwrap()
        };
        one.read(&Scope::AllMembers);
        assert_eq!([true, false, true].map(|is_cached| has_more(&mut one, is_cached)), [false, true, true]);
        one.change([path(400)].into_iter(), true);
        assert!(has_more(&mut one, true));
        one.change([path(0), path(1)].into_iter(), false);
        assert!(!has_more(&mut one, false));
    }

    #[test]
    fn row_limits_apply_to_a_cached_key_as_to_the_store() {
        for (path, _) in KINDS {
            let mut one = OneKey::new();
            one.change((0..80).map(path), true);
            let first = one.read(&Scope::Glance);
            assert_eq!(one.read_cached(&Scope::Glance), first);
            let overlay = Overlay::new(&one.store as &dyn Storage);
            let digest = one.replica.held_digest(&overlay, &one.key, &Scope::Glance);
            assert!(digest.is_none_or(|digest| digest == packed::digest(&first.iter().cloned().collect())));
            let has_more = one.replica.has_more_entries(&overlay, &one.key, 79, usize::MAX).unwrap();
            assert_eq!(has_more, path(0).component >= Component::Field);
            let prefix = key_prefix(Partition(0), &one.key);
            one.replica.objects.remember(&prefix, Mask::of(path(0).component), Held::TooMuch);
            assert_eq!(one.read(&Scope::Glance), first);
        }
    }
}
