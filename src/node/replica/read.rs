//! Local reads: the rows of one key that fall within a [`Scope`], with as few store accesses as possible.
//!
//! 1. If all the key's rows are cached, the cache answers.
//! 2. If the key is known to be at most a plain string (`type_filter`, `kind_index`), one point lookup answers.
//! 3. If the scope names one member or field, and the key is known to have no expiry or counter rows, one point lookup
//!    answers.
//! 4. If the key is small, one range scan reads all its rows and caches them.
//! 5. Otherwise each component that the scope covers and the key has is scanned separately.
//!
//! [`Replica::read_live`] goes straight to step 5 for a key with much garbage, and leaves that out (`garbage`).
//!
//! Store accesses go through the current batch, so they see its uncommitted writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::cache::lookup::with_changes;
use super::cache::object_cache::{Held, Mask, STRING_BYTES};
use super::cache::packed::{Packed, Piece};
use super::cache::small_object::{covers, unpack};
use super::garbage::{Abridgement, Omit, Skips};
use super::keys::{after_components, component_start, upper_bound};
use super::rules::Rulebook;
use super::{Overlay, Replica, corrupt, decode};
use crate::data::clock::AsOf;
use crate::data::id::{Incarnation, Partition};
use crate::data::object::Object;
use crate::data::op::Key;
use crate::data::path::{Component, Path, field_prefix, key_prefix, lookup_key, place_start, row_key};
use crate::data::row::{Register, Row};
use crate::storage::{Extent, Space, StoreError};
use crate::wire::codec;
use crate::wire::indexed::Description;
use crate::wire::message::{GLANCE, PAGE_BYTES, Scope, row_bytes};

/// The rows of a read, sorted by path, and their description if an index has selected them.
pub(crate) type DescribedRows = (Vec<(Path, Row)>, Option<Box<Description>>);

/// Hashes a reply, so that two replicas can check that they agree on its rows and its description without sending them.
#[inline]
pub(crate) fn reply_digest(rows: &BTreeMap<Path, Row>, description: Option<&Description>) -> u128 {
    super::cache::packed::digest(rows) ^ description.map_or(0, |description| xxh3_128(&codec::encode(description)))
}

impl Replica {
    /// Returns true if a key's hash fields and set members exceed `count` rows or about `bytes_max` bytes. The scan
    /// stops at those limits and is skipped for a cached key that has few rows, or on which an earlier scan has found enough.
    pub fn has_more_entries(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        count: usize,
        bytes_max: usize,
    ) -> Result<bool, StoreError> {
        let prefix = key_prefix(self.partition_of(key), key);
        if let Some(Held::All(rows)) = self.objects.get(&prefix).map(|known| &known.held)
            && count
                .checked_sub(rows.rows())
                .is_some_and(|left| overlay.written_keys(Space::Rows, &prefix).nth(left).is_none())
        {
            return Ok(false);
        }
        if let Some(has_more) = self.has_more_unskipped(overlay, &prefix, (Omit::Removed, None), count, bytes_max)? {
            return Ok(has_more);
        }
        let is_committed = !overlay.touches(Space::Rows, &prefix);
        if is_committed && self.objects.get(&prefix).is_some_and(|known| known.entries_min as usize > count) {
            return Ok(true);
        }
        let (mut rows, mut bytes) = (0, 0);
        let from = component_start(&prefix, Component::Field as u8);
        overlay.scan(Space::Rows, &from, &after_components(&prefix), &mut |at, value| {
            rows += 1;
            bytes += at.len() + value.len();
            rows <= count && bytes <= bytes_max
        })?;
        if is_committed {
            self.objects.remember_entries(&prefix, rows);
        }
        Ok(rows > count || bytes > bytes_max)
    }

    /// Like [`Replica::has_more_entries`], without the garbage of a cluttered key. Returns `None` for any other key.
    pub(super) fn has_more_unskipped(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        how: (Omit, Option<u64>),
        count: usize,
        bytes_max: usize,
    ) -> Result<Option<bool>, StoreError> {
        self.with_skips(overlay, prefix, how, |_, skips| {
            if !skips.is_active() {
                return Ok(None);
            }
            let (from, mut rows, mut bytes) = (component_start(prefix, Component::Field as u8), 0, 0);
            skips.scan(overlay, &from, &after_components(prefix), |path, row| {
                rows += 1;
                bytes += prefix.len() + row_bytes(&path, &row);
                Ok(rows <= count && bytes <= bytes_max)
            })?;
            Ok(Some(rows > count || bytes > bytes_max))
        })
    }

    /// Returns a key's cached rows if the cache is current and the key has at most a register row (a string value).
    pub fn plain_text(&self, overlay: &Overlay, key: &Key) -> Option<&Packed> {
        let prefix = key_prefix(self.partition_of(key), key);
        let Held::All(rows) = &self.objects.get(&prefix)?.held else { return None };
        (rows.is_plain() && !overlay.touches(Space::Rows, &prefix)).then_some(rows)
    }

    /// Returns the rows of `key` that `scope` covers, sorted by path.
    pub fn read(&mut self, overlay: &Overlay, key: &Key, scope: &Scope) -> Result<Vec<(Path, Row)>, StoreError> {
        if scope.is_indexed() {
            return self.read_described(overlay, key, scope, None).map(|(rows, _)| rows);
        }
        let partition = self.partition_of(key);
        let prefix = key_prefix(partition, key);
        let touched = overlay.touches(Space::Rows, &prefix);
        let mut mask = None;
        if let Some(known) = self.objects.get(&prefix) {
            match &known.held {
                Held::All(rows) => {
                    let changed = if touched { with_changes(rows, overlay, &prefix)? } else { None };
                    if !touched || changed.is_some() {
                        let mut rows = unpack(changed.as_ref().unwrap_or(rows), scope)?;
                        self.objects.count_hit();
                        scope.cut(&mut rows);
                        return Ok(rows);
                    }
                    mask = self.known_mask(overlay, &prefix);
                }
                Held::TooMuch if !self.objects.is_rescan_due() => mask = self.known_mask(overlay, &prefix),
                _ if !touched && !known.mask.is_plain() && !is_one_row(scope, known.mask) => {}
                _ => mask = self.known_mask(overlay, &prefix),
            }
        }
        self.objects.misses += 1;
        if !self.state(overlay, partition)?.mixed.has(&prefix) {
            return self.read_register(overlay, &prefix, scope, touched);
        }
        if mask.is_none() {
            match self.kinds.mask(&prefix) {
                Some(kinds) if is_one_row(scope, kinds) => mask = Some(kinds),
                Some(kinds) if kinds.is_plain() => return self.read_register(overlay, &prefix, scope, touched),
                Some(_) => {}
                None => self.kinds.extend(overlay, &prefix)?,
            }
        }
        let mask = match mask {
            Some(mask) => mask,
            None => match self.read_small(overlay, &prefix, scope, touched)? {
                Some(rows) => return Ok(rows),
                None => self.find_mask(overlay, &prefix, Held::TooMuch)?,
            },
        };
        if mask.is_empty() {
            return Ok(Vec::new());
        }
        if *scope == Scope::Text && mask.is_plain() {
            return self.read_register(overlay, &prefix, scope, touched);
        }
        self.scan_scope(overlay, partition, &prefix, scope, mask, &mut Skips::default())
    }

    /// Like [`Replica::read`], but may leave out the garbage of a cluttered key. The rows give the same value as all rows would.
    /// They must not be merged with another replica's, because a missing row would count as removed.
    #[inline]
    pub(crate) fn read_live(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        scope: &Scope,
        how: Abridgement,
    ) -> Result<Vec<(Path, Row)>, StoreError> {
        self.read_live_described(overlay, key, scope, how).map(|(rows, _)| rows)
    }

    /// Like [`Replica::read_live`], and also returns the description of an indexed read.
    #[inline]
    pub(crate) fn read_live_described(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        scope: &Scope,
        how: Abridgement,
    ) -> Result<DescribedRows, StoreError> {
        if self.is_cluttered(key) {
            return self.read_described(overlay, key, scope, Some(how));
        }
        let (rows, description) = self.read_described(overlay, key, scope, None)?;
        if self.shows_clutter(rows.iter().map(|(path, row)| (path, row)), how.1) {
            let prefix = key_prefix(self.partition_of(key), key);
            self.clutter.add(&prefix);
        }
        Ok((rows, description))
    }

    /// Like [`Replica::read_live`], for a key that this or another owner has found cluttered.
    pub(crate) fn read_abridged(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        scope: &Scope,
        how: Abridgement,
    ) -> Result<Vec<(Path, Row)>, StoreError> {
        if scope.is_indexed() {
            return self.read_described(overlay, key, scope, Some(how)).map(|(rows, _)| rows);
        }
        let partition = self.partition_of(key);
        let prefix = key_prefix(partition, key);
        let mask = self.mask_at(overlay, partition, &prefix)?;
        self.clutter.add(&prefix);
        let mut rows = self.with_skips(overlay, &prefix, (how.0, Some(how.1)), |replica, skips| {
            replica.scan_scope(overlay, partition, &prefix, scope, mask, skips).map(BTreeMap::from_iter)
        })?;
        self.add_dependencies(overlay, key, &mut rows)?;
        let mut rows = Vec::from_iter(rows);
        scope.cut(&mut rows);
        Ok(rows)
    }

    /// Like [`Replica::read`], or with `how` like [`Replica::read_abridged`]. Also returns the description of an indexed read.
    #[inline]
    pub(crate) fn read_described(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        scope: &Scope,
        how: Option<Abridgement>,
    ) -> Result<DescribedRows, StoreError> {
        match (scope, how) {
            (Scope::Window(window), _) => self.read_window(overlay, key, window, how),
            (Scope::Stretch(stretch), _) => self.read_stretch(overlay, key, stretch, how),
            (Scope::Lookup(lookup), _) => self.read_lookup(overlay, key, (**lookup).clone(), how),
            (Scope::Survey(survey), _) => self.read_holdings(overlay, key, survey, how),
            (_, Some(how)) => Ok((self.read_abridged(overlay, key, scope, how)?, None)),
            (_, None) => Ok((self.read(overlay, key, scope)?, None)),
        }
    }

    /// Adds the garbage on which `rows` depend: the tallies that may contain their retried increments, and their rules.
    pub(crate) fn add_dependencies(
        &self,
        overlay: &Overlay,
        key: &Key,
        rows: &mut BTreeMap<Path, Row>,
    ) -> Result<(), StoreError> {
        let (prefix, mut tallies) = (key_prefix(self.partition_of(key), key), Vec::new());
        let retries = rows.keys().filter(|path| path.op_id().is_some());
        let counters = BTreeSet::from_iter(retries.filter_map(|path| Some((path.field(), path.generation()?))));
        for (field, generation) in counters {
            let at = |writer| row_key(&prefix, &Path::tally(field.as_deref(), generation, Incarnation(writer)));
            collect(overlay, &mut Skips::default(), &at(0), &upper_bound(&at(u64::MAX)), usize::MAX, &mut tallies)?;
        }
        rows.extend(tallies);
        let listed = rows.iter().filter(|(path, _)| path.component == Component::Deadline);
        let mut rules = Rulebook::partial(Object::new(listed.map(|(path, row)| (path.clone(), row.clone()))));
        rules.cover(overlay, &prefix, rows.iter())?;
        rows.extend(rules.known.rows);
        Ok(())
    }

    /// Returns the rules with which a read through an index begins: all of them, unless the read is abridged.
    pub(super) fn listed_rules(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        prefix: &[u8],
        how: Option<Abridgement>,
    ) -> Result<Rulebook, StoreError> {
        if let Some(how) = how {
            let rows = self.read_abridged(overlay, key, &Scope::Members(Vec::new()), how)?;
            return Ok(Rulebook::partial(Object::new(rows)));
        }
        let mut rows = Vec::new();
        deadlines(overlay, &mut Skips::default(), prefix, self.mask(overlay, key)?, &mut rows)?;
        Ok(Rulebook::whole(Object::new(rows)))
    }

    /// Scans each component that `scope` covers and `mask` has.
    fn scan_scope(
        &mut self,
        overlay: &Overlay,
        partition: Partition,
        prefix: &[u8],
        scope: &Scope,
        mask: Mask,
        skips: &mut Skips,
    ) -> Result<Vec<(Path, Row)>, StoreError> {
        let mut rows = Vec::new();
        match scope {
            Scope::Text => {
                if mask.has_any(&[Component::Register, Component::Counter, Component::Retry, Component::Deadline]) {
                    range(overlay, skips, prefix, Component::Register, Component::Retry, &mut rows)?;
                }
            }
            Scope::Glance => {
                // The counters come after the retried increments, which may refer to them.
                for component in Component::ALL.into_iter().rev().filter(|component| mask.has_any(&[*component])) {
                    if component == Component::FieldCounter && !skips.is_active() {
                        rows.extend(self.probe_counters(overlay, partition, prefix, &rows)?);
                        continue;
                    }
                    let from = component_start(prefix, component as u8);
                    let to = component_start(prefix, component as u8 + 1);
                    // All expiry rows are needed: a generation whose row was left out would appear never to expire.
                    let most = if component == Component::Deadline { usize::MAX } else { GLANCE };
                    collect(overlay, skips, &from, &to, most, &mut rows)?;
                }
            }
            Scope::Everything => range(overlay, skips, prefix, Component::Register, Component::Member, &mut rows)?,
            Scope::Rest => range(overlay, skips, prefix, Component::Register, Component::Sibling, &mut rows)?,
            Scope::Flag | Scope::Siblings | Scope::AllFields | Scope::AllMembers => {
                let (component, last) = match scope {
                    Scope::Flag => (Component::Flag, Component::Flag),
                    Scope::Siblings => (Component::Sibling, Component::Sibling),
                    Scope::AllFields => (Component::Field, Component::FieldRetry),
                    _ => (Component::Member, Component::Member),
                };
                deadlines(overlay, skips, prefix, mask, &mut rows)?;
                range(overlay, skips, prefix, component, last, &mut rows)?;
            }
            Scope::Members(members) => {
                deadlines(overlay, skips, prefix, mask, &mut rows)?;
                if mask.has_any(&[Component::Member]) {
                    expect_rows(overlay, prefix, Component::Member, members)?;
                    for member in members {
                        self.point(overlay, prefix, Path::new(Component::Member, member.clone()), &mut rows)?;
                    }
                }
            }
            Scope::Fields(fields) => {
                deadlines(overlay, skips, prefix, mask, &mut rows)?;
                if mask.has_any(&[Component::Field]) {
                    expect_rows(overlay, prefix, Component::Field, fields)?;
                }
                for field in fields {
                    if mask.has_any(&[Component::Field]) {
                        self.point(overlay, prefix, Path::new(Component::Field, field.clone()), &mut rows)?;
                    }
                    for component in [Component::FieldCounter, Component::FieldRetry] {
                        if mask.has_any(&[component]) {
                            let from = row_key(prefix, &Path::new(component, field_prefix(field)));
                            let to = upper_bound(&from);
                            collect(overlay, skips, &from, &to, usize::MAX, &mut rows)?;
                        }
                    }
                }
            }
            Scope::Window(_) | Scope::Stretch(_) | Scope::Lookup(_) | Scope::Survey(_) => {
                unreachable!("an index selects these rows")
            }
            Scope::Page { of, from, upto, limit } => {
                deadlines(overlay, skips, prefix, mask, &mut rows)?;
                for component in of.components().iter().filter(|component| mask.has_any(&[**component])) {
                    page(overlay, skips, prefix, *component, (*from, *upto), *limit, &mut rows)?;
                }
                scope.cut(&mut rows);
            }
        }
        rows.sort_by(|(one, _), (two, _)| one.cmp(two));
        rows.dedup_by(|(one, _), (two, _)| one == two);
        Ok(rows)
    }

    /// Returns up to `most` live hash fields (without their values) and set members of a key, plus all its rows of
    /// other kinds. Expired fields and members are skipped, however many there are.
    pub fn read_visible(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        wall_ms: u64,
        most: usize,
    ) -> Result<Vec<(Path, Row)>, StoreError> {
        self.read_visible_among(overlay, key, wall_ms, most, usize::MAX)
    }

    /// Like [`Replica::read_visible`], but examines only the first `examined_max` rows of fields and members.
    pub(crate) fn read_visible_among(
        &mut self,
        overlay: &Overlay,
        key: &Key,
        wall_ms: u64,
        most: usize,
        examined_max: usize,
    ) -> Result<Vec<(Path, Row)>, StoreError> {
        let prefix = key_prefix(self.partition_of(key), key);
        let rest = Object::new(self.read_live(overlay, key, &Scope::Rest, (Omit::Removed, wall_ms))?);
        self.with_skips(overlay, &prefix, (Omit::Expired, Some(wall_ms)), |_, skips| {
            let mut rules = if skips.is_active() { Rulebook::partial(rest) } else { Rulebook::whole(rest) };
            let from = component_start(&prefix, Component::Field as u8);
            let (mut visible, mut examined) = (Vec::new(), 0);
            skips.scan(overlay, &from, &after_components(&prefix), |path, mut row| {
                rules.cover(overlay, &prefix, [(&path, &row)])?;
                if rules.known.path_is_visible(&path, &row, wall_ms) {
                    row.empty_fields();
                    visible.push((path, row));
                }
                examined += 1;
                Ok(visible.len() < most && examined < examined_max)
            })?;
            rules.known.rows.extend(visible);
            Ok(rules.known.rows.into_iter().collect())
        })
    }

    /// Reads a key that is known to have at most a register row (a string value), with one point lookup. `touched` is
    /// true if the current batch has uncommitted changes to the key; the result is then not cached.
    fn read_register(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        scope: &Scope,
        touched: bool,
    ) -> Result<Vec<(Path, Row)>, StoreError> {
        let path = Path::new(Component::Register, Bytes::new());
        let bytes = overlay.get(Space::Rows, &lookup_key(prefix, &path))?;
        if !touched {
            let mask = if bytes.is_some() { Mask::of(path.component) } else { Mask::default() };
            let held = match &bytes {
                Some(bytes) if bytes.len() > STRING_BYTES => Held::TooMuch,
                bytes => Held::All(Packed::default().with(path.component, &path.member, bytes.as_deref())),
            };
            self.objects.remember(prefix, mask, held);
        }
        match bytes {
            Some(bytes) if scope.covers(&path) => Ok(vec![(path, decode(&bytes, "a row")?)]),
            _ => Ok(Vec::new()),
        }
    }

    /// Returns the digest of the rows in `scope`, computed from the cache. `None` means that the cache cannot answer.
    pub fn held_digest(&self, overlay: &Overlay, key: &Key, scope: &Scope) -> Option<u128> {
        // The end of a page depends on its rows, so neither a page nor a window can be selected by path alone.
        if matches!(scope, Scope::Page { .. }) || scope.is_indexed() {
            return None;
        }
        let prefix = key_prefix(self.partition_of(key), key);
        let Held::All(packed) = &self.objects.get(&prefix)?.held else { return None };
        if overlay.touches(Space::Rows, &prefix) || *scope == Scope::Glance && packed.rows() > GLANCE {
            return None;
        }
        let covers = |piece: &Piece| covers(scope, piece);
        if packed.pieces().all(|piece| covers(&piece)) {
            return Some(packed.digest());
        }
        Some(Packed::new(packed.pieces().filter(covers)).digest())
    }

    fn point(
        &mut self,
        overlay: &Overlay,
        prefix: &[u8],
        path: Path,
        rows: &mut Vec<(Path, Row)>,
    ) -> Result<(), StoreError> {
        let row = self.fetch_row(overlay, &lookup_key(prefix, &path))?;
        rows.extend(row.map(|row| (path, row)));
        Ok(())
    }
}

/// Announces the lookups of several rows of one kind.
fn expect_rows(overlay: &Overlay, prefix: &[u8], component: Component, names: &[Bytes]) -> Result<(), StoreError> {
    let rows = names.iter().map(|name| Extent::row(row_key(prefix, &Path::new(component, name.clone()))));
    if names.len() > 1 { overlay.expect(rows) } else { Ok(()) }
}

fn deadlines(
    overlay: &Overlay,
    skips: &mut Skips,
    prefix: &[u8],
    mask: Mask,
    rows: &mut Vec<(Path, Row)>,
) -> Result<(), StoreError> {
    if mask.has_any(&[Component::Deadline]) {
        range(overlay, skips, prefix, Component::Deadline, Component::Deadline, rows)?;
    }
    Ok(())
}

/// Returns true if `scope` covers at most one row of a key with the row kinds in `mask`.
fn is_one_row(scope: &Scope, mask: Mask) -> bool {
    matches!(scope, Scope::Members(names) | Scope::Fields(names) if names.len() == 1)
        && !mask.has_any(&[Component::Deadline, Component::FieldCounter, Component::FieldRetry])
}

/// Decodes all rows of a cached object.
pub fn unpack_all(packed: &Packed) -> Result<Vec<(Path, Row)>, StoreError> {
    unpack(packed, &Scope::Everything)
}

/// Returns the unexpired string value of a cached object that has at most a register row. The value shares
/// the memory of the cache.
pub fn text(packed: &Packed, as_of: AsOf) -> Result<Option<Bytes>, StoreError> {
    let Some(piece) = packed.pieces().next() else { return Ok(None) };
    // These are the variant `Row::Register` and all but the last of its fields.
    let Ok((0_u32, dot, stamp, life, deadline_ms, payload)) = codec::decode_start(piece.row) else {
        return Err(corrupt("a register"));
    };
    let payload = Option::map(payload, |value: &[u8]| packed.share(value));
    Ok(Register { dot, stamp, life, deadline_ms, payload, removes: Vec::new() }.into_text(as_of))
}

fn range(
    overlay: &Overlay,
    skips: &mut Skips,
    prefix: &[u8],
    first: Component,
    last: Component,
    rows: &mut Vec<(Path, Row)>,
) -> Result<(), StoreError> {
    collect(
        overlay,
        skips,
        &component_start(prefix, first as u8),
        &component_start(prefix, last as u8 + 1),
        usize::MAX,
        rows,
    )
}

/// Appends one page of a key's rows of the kind `component` to `rows`. The page covers up to `limit` distinct member or
/// field hashes in `from..upto`. If the range has more rows, the next one is appended too, to signal that.
pub(super) fn page(
    overlay: &Overlay,
    skips: &mut Skips,
    prefix: &[u8],
    component: Component,
    (from, upto): (u64, Option<u64>),
    limit: u32,
    rows: &mut Vec<(Path, Row)>,
) -> Result<(), StoreError> {
    let at = |place| Some([&component_start(prefix, component as u8)[..], &place_start(place)?].concat());
    let Some(start) = at(from) else { return Ok(()) };
    let end = upto.and_then(at).unwrap_or_else(|| component_start(prefix, component as u8 + 1));
    let (mut places, mut bytes, mut last) = (0, 0, None);
    collect_while(overlay, skips, &start, &end, rows, |path, row| {
        let place = path.place();
        if last != place {
            if places >= limit || bytes >= PAGE_BYTES {
                return false;
            }
            places += 1;
            last = place;
        }
        bytes += row_bytes(path, row);
        true
    })
}

fn collect(
    overlay: &Overlay,
    skips: &mut Skips,
    from: &[u8],
    to: &[u8],
    limit: usize,
    rows: &mut Vec<(Path, Row)>,
) -> Result<(), StoreError> {
    let mut left = limit;
    collect_while(overlay, skips, from, to, rows, |_, _| {
        left -= 1;
        left > 0
    })
}

/// Appends the rows in `from..to` in order, up to and including the first for which `keep_going` returns false.
fn collect_while(
    overlay: &Overlay,
    skips: &mut Skips,
    from: &[u8],
    to: &[u8],
    rows: &mut Vec<(Path, Row)>,
    mut keep_going: impl FnMut(&Path, &Row) -> bool,
) -> Result<(), StoreError> {
    skips.scan(overlay, from, to, |path, row| {
        let more = keep_going(&path, &row);
        rows.push((path, row));
        Ok(more)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::cache::object_cache::Objects;
    use super::super::cache::packed::digest;
    use super::*;
    use crate::data::id::{Dot, OpId};
    use crate::data::path::PLACES;
    use crate::data::row::{AddTag, Generation};
    use crate::storage::{MemoryStore, Storage};
    use crate::wire::codec;
    use crate::wire::message::Collection;

    fn path() -> impl Strategy<Value = Path> {
        let name = || proptest::sample::select(vec!["a", "b", "bb", "c"]);
        let field = || proptest::option::of(name());
        let generation = || (0..2_u64).prop_map(Generation);
        prop_oneof![
            3 => Just(Path::new(Component::Register, "")),
            1 => generation().prop_map(Path::deadline),
            1 => (field(), generation(), 0..2_u64)
                .prop_map(|(field, generation, by)| Path::tally(field.map(str::as_bytes), generation, Incarnation(by))),
            1 => (field(), generation(), 0..2_u64)
                .prop_map(|(field, generation, at)| Path::retry(field.map(str::as_bytes), generation, OpId::new(at, [0; 10]))),
            1 => Just(Path::new(Component::Flag, "")),
            1 => "[ab]".prop_map(|member| Path::new(Component::Sibling, member)),
            1 => name().prop_map(|name| Path::new(Component::Field, name)),
            2 => "[a-e]{1,2}".prop_map(|name| Path::new(Component::Member, name)),
        ]
    }

    /// Row contents do not matter to these tests. Some rows are large, to exceed the cache's size limit.
    fn row() -> impl Strategy<Value = Row> {
        prop_oneof![5 => Just(0), 1 => Just(400)].prop_map(|removes| {
            let dot = |counter| Dot { incarnation: Incarnation(1 << 40), counter };
            let removes = (0..removes).map(|number| dot(1 << 40 | number)).collect();
            Row::Births(vec![AddTag { dot: dot(1), life: Generation(0), removes }])
        })
    }

    fn scopes() -> Vec<Scope> {
        let names = || ["a", "bb", "z"].map(|name| Bytes::from_static(name.as_bytes())).to_vec();
        let place = |component, name: &'static str| Path::new(component, name).place().expect("a place");
        let page = |of, from, upto, limit| Scope::Page { of, from, upto, limit };
        let (b, bb) = (place(Component::Member, "b"), place(Component::Field, "bb"));
        vec![
            page(Collection::Members, 0, None, 10_000),
            page(Collection::Members, 0, None, 1),
            page(Collection::Members, b, None, 3),
            page(Collection::Members, b + 1, Some(PLACES - 1), 2),
            page(Collection::Members, PLACES, None, 2),
            page(Collection::Fields, 0, None, 10_000),
            page(Collection::Fields, 0, Some(bb), 2),
            page(Collection::Fields, bb, None, 1),
            Scope::Text,
            Scope::Flag,
            Scope::Siblings,
            Scope::Fields(names()),
            Scope::Fields(names()[..1].to_vec()),
            Scope::Members(names()[..1].to_vec()),
            Scope::AllFields,
            Scope::Members(names()),
            Scope::AllMembers,
            Scope::Glance,
            Scope::Everything,
            Scope::Rest,
        ]
    }

    #[derive(Clone, Debug)]
    enum ReplicaAction {
        Put(usize, Path, Row),
        Delete(usize, Path),
        /// Discards the first key's whole partition.
        Forget,
        Read,
        /// Commits the current batch.
        Commit,
        /// Commits the current batch and starts a new replica on the same store.
        Restart,
    }

    fn step() -> impl Strategy<Value = ReplicaAction> {
        prop_oneof![
            8 => (0..3_usize, path(), row()).prop_map(|(key, path, row)| ReplicaAction::Put(key, path, row)),
            4 => (0..3_usize, path()).prop_map(|(key, path)| ReplicaAction::Delete(key, path)),
            1 => Just(ReplicaAction::Forget),
            3 => Just(ReplicaAction::Read),
            3 => Just(ReplicaAction::Commit),
            1 => Just(ReplicaAction::Restart),
        ]
    }

    proptest! {
        /// A read returns the same rows whether the object is cached, partly cached or uncached, and whether its last
        /// change is committed or not. If replicas disagreed on which rows a scope covers, a merge would treat the
        /// missing row as removed.
        #[test]
        fn reads_do_not_depend_on_cache_or_commit_state(
            steps in proptest::collection::vec(step(), 1..60),
            scopes in Just(scopes()).prop_shuffle(),
            objects_bytes in proptest::sample::select(vec![0, 128, 2 << 10, 1 << 20]),
        ) {
            let keys = ["one", "two", "three"].map(Key::new);
            let store = MemoryStore::new();
            let mut replica = Replica::new(Incarnation(1), 4, Objects::new(objects_bytes, 7));
            let prefixes = keys.clone().map(|key| key_prefix(replica.partition_of(&key), &key));
            let forgotten = replica.partition_of(&keys[0]);
            let mut models = [BTreeMap::new(), BTreeMap::new(), BTreeMap::new()];
            let mut overlay = Overlay::new(&store as &dyn Storage);
            for step in steps.into_iter().chain([ReplicaAction::Read, ReplicaAction::Commit, ReplicaAction::Read, ReplicaAction::Read]) {
                match step {
                    ReplicaAction::Put(key, path, row) => {
                        let partition = replica.partition_of(&keys[key]);
                        replica.state(&overlay, partition).unwrap();
                        replica.record_component(partition, &prefixes[key], path.component);
                        overlay.put(Space::Rows, row_key(&prefixes[key], &path), codec::encode(&row));
                        models[key].insert(path, row);
                    }
                    ReplicaAction::Delete(key, path) => {
                        overlay.delete(Space::Rows, row_key(&prefixes[key], &path));
                        models[key].remove(&path);
                    }
                    ReplicaAction::Forget => {
                        replica.state(&overlay, forgotten).unwrap();
                        replica.forget_partition(&mut overlay, forgotten).unwrap();
                        for (key, model) in keys.iter().zip(&mut models) {
                            if replica.partition_of(key) == forgotten {
                                model.clear();
                            }
                        }
                    }
                    ReplicaAction::Read => {
                        for (key, model) in keys.iter().zip(&models) {
                            for scope in &scopes {
                                let wanted = model.iter().filter(|(path, _)| scope.covers(path));
                                let mut wanted: Vec<_> =
                                    wanted.map(|(path, row)| (path.clone(), row.clone())).collect();
                                scope.cut(&mut wanted);
                                prop_assert_eq!(&replica.read(&overlay, key, scope).unwrap(), &wanted, "{:?}", scope);
                                if let Some(held) = replica.held_digest(&overlay, key, scope) {
                                    prop_assert_eq!(held, digest(&wanted.into_iter().collect()), "{:?}", scope);
                                }
                                let mask = replica.mask(&overlay, key).unwrap();
                                let prefix = key_prefix(replica.partition_of(key), key);
                                for path in models.iter().flat_map(BTreeMap::keys) {
                                    let row = replica.fetch_row(&overlay, &row_key(&prefix, path)).unwrap();
                                    prop_assert_eq!(row.as_ref(), model.get(path));
                                }
                                prop_assert!(model.keys().all(|path| mask.has_any(&[path.component])));
                            }
                        }
                    }
                    ReplicaAction::Commit | ReplicaAction::Restart => {
                        replica.finish(&mut overlay);
                        store.commit(&overlay.take_batch(), false).unwrap();
                        if matches!(step, ReplicaAction::Restart) {
                            replica = Replica::new(Incarnation(2), 4, Objects::new(objects_bytes, 7));
                        }
                    }
                }
            }
        }
    }
}
