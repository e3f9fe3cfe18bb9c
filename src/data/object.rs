//! Evaluates the rows of one key to the value that a client sees at a given time.
//!
//! An entry is live (visible) if its TTL generation (a part of the key's history that shares one expiry) has not
//! expired. An expiry row overrides the expiry that its generation started with, because the row was written later.
//! `lifetime` decides which generation an entry belongs to.
//!
//! Methods that take `field` evaluate that hash field, or the key's string if it is `None`. `wall_ms` is the current
//! Unix time in milliseconds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::clock::AsOf;
use super::decimal::Decimal;
use super::id::{Dot, Incarnation, OpId};
use super::mutation::Entry;
use super::path::{Component, Path, field_prefix};
use super::row::{
    Generation, Holds, Register, ResetBaseline, Retried, Row, Sibling, Tally, tally_holds, tally_is_live, tally_value,
};
use crate::data::collect::CollectTree;

/// Some or all of the rows of one key.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Object {
    /// The rows by path.
    pub rows: BTreeMap<Path, Row>,
}

/// A link that stands for some tally which contains the increment. No mutation has this dot, and no stored row has this link.
const RESOLVED_LINK: Dot = Dot { incarnation: Incarnation(0), counter: 0 };

/// The deduplication state of one retried increment.
#[derive(Clone, Copy)]
struct RetryState {
    amount: Decimal,
    /// True if the increment is stored in its own row, under its operation ID, and has not been removed.
    is_live: bool,
    /// The number of nodes whose sum of their own increments also includes this increment.
    tallied: i64,
    /// The number of further such sums that end with an expiry which the retry survives.
    outlived: i64,
}

impl RetryState {
    /// Returns the multiple of `amount` that corrects the counter's running totals. See [`Object::times`].
    fn times(self) -> i64 {
        i64::from(self.is_live) - self.tallied
    }
}

/// The error for incrementing a value that is not a number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotANumber;

impl Object {
    /// Collects rows into an object.
    pub fn new(rows: impl IntoIterator<Item = (Path, Row)>) -> Self {
        Self { rows: rows.into_iter().collect() }
    }

    /// Makes values that have expired by the GC watermark in `as_of` expire by the wall clock too, by lowering their
    /// expiry to the current time. Other replicas may already have garbage-collected them. Callers can then evaluate
    /// expiry with the wall clock alone, but must not store or replicate the modified rows.
    pub fn end_by(&mut self, as_of: AsOf) {
        if as_of.is_behind() {
            self.rows.values_mut().for_each(|row| row.end_by(as_of));
        }
    }

    /// Returns the rows of one kind, such as the set members, ordered by [`Path::member`].
    pub fn of(&self, component: Component) -> impl Iterator<Item = (&Path, &Row)> {
        let from = Path::new(component, Bytes::new());
        self.rows.range(from..).take_while(move |(path, _)| path.component == component)
    }

    /// Returns each TTL generation (a part of the key's history that shares one expiry) that has a stored expiry row,
    /// with that expiry in Unix milliseconds. `None` means that the expiry was cleared.
    pub fn deadlines(&self) -> impl Iterator<Item = (Generation, Option<u64>)> + '_ {
        self.of(Component::Deadline).filter_map(|(path, row)| match row {
            Row::Deadline(deadline) => Some((path.generation()?, deadline.at_ms)),
            _ => None,
        })
    }

    /// Returns true if any of the key's expiry rows holds a time later than `wall_ms`.
    pub fn will_end(&self, wall_ms: u64) -> bool {
        self.deadlines().any(|(_, at_ms)| at_ms.is_some_and(|at_ms| at_ms > wall_ms))
    }

    /// Returns the latest TTL generation (a part of the key's history that shares one expiry) that never expires, if
    /// there is one.
    pub fn endless_generation(&self) -> Option<Generation> {
        let persisted = self.deadlines().filter(|(_, at_ms)| at_ms.is_none()).map(|(generation, _)| generation).max();
        persisted.or_else(|| (!self.rows.contains_key(&Path::deadline(Generation(0)))).then_some(Generation(0)))
    }

    /// Returns the Unix millisecond at which the entries of a TTL generation (a part of the key's history) expire,
    /// or `None` if they never do. `born_with` is the expiry that the generation started with, if known; a later change
    /// of the expiry overrides it.
    pub fn deadline_of(&self, generation: Generation, born_with: Option<u64>) -> Option<u64> {
        match self.expiry(generation) {
            Some(deadline) => deadline.at_ms,
            // Generation 0 expires only through an expiry row, so a cleared expiry can be garbage-collected.
            _ if generation == Generation(0) => None,
            // A string's increments expire with its register.
            _ => born_with.or_else(|| match self.rows.get(&Path::new(Component::Register, Bytes::new())) {
                Some(Row::Register(register)) if register.life == generation => register.deadline_ms,
                _ => None,
            }),
        }
    }

    /// Returns true if a TTL generation (a part of the key's history that shares one expiry) has not expired at
    /// `wall_ms`. `born_with` is the expiry that the generation started with, if known.
    pub fn is_alive(&self, generation: Generation, born_with: Option<u64>, wall_ms: u64) -> bool {
        self.deadline_of(generation, born_with).is_none_or(|at_ms| at_ms > wall_ms)
    }

    /// Returns the live last-writer-wins value of the hash field `field`, or of the key's string if `field` is `None`.
    pub fn register(&self, field: Option<&[u8]>, wall_ms: u64) -> Option<&Register> {
        let path = match field {
            None => Path::new(Component::Register, Bytes::new()),
            Some(field) => Path::new(Component::Field, Bytes::copy_from_slice(field)),
        };
        self.register_in(self.rows.get(&path)?, wall_ms)
    }

    /// Returns the live last-writer-wins value in one of the key's rows.
    pub(crate) fn register_in<'a>(&self, row: &'a Row, wall_ms: u64) -> Option<&'a Register> {
        let shows = |register: &&Register| {
            register.payload.is_some() && self.shows(register.written(), register.deadline_ms, wall_ms)
        };
        match row {
            Row::Register(register) => Some(register).filter(shows),
            Row::Field(entries) => entries.iter().filter(shows).max_by_key(|entry| entry.stamp),
            _ => None,
        }
    }

    /// Returns the counter rows and retried increments of a hash field, live or not.
    pub fn counts_of(&self, field: &[u8]) -> impl Iterator<Item = (&Path, &Row)> {
        let prefix = field_prefix(field);
        [Component::FieldCounter, Component::FieldRetry].into_iter().flat_map(move |component| {
            let (from, prefix) = (Path::new(component, prefix.clone()), prefix.clone());
            let is_of = move |path: &Path| path.component == component && path.member.starts_with(&prefix);
            self.rows.range(from..).take_while(move |(path, _)| is_of(path))
        })
    }

    /// Returns the counter rows, live or not, of the hash field `field`, or of the key's string if `field` is `None`.
    fn counters(&self, field: Option<&[u8]>) -> impl Iterator<Item = (&Path, &Row)> {
        let (component, prefix) = match field {
            None => (Component::Counter, Vec::new()),
            Some(field) => (Component::FieldCounter, field_prefix(field)),
        };
        let from = Path::new(component, prefix.clone());
        self.rows
            .range(from..)
            .take_while(move |(path, _)| path.component == component && path.member.starts_with(&prefix))
    }

    /// Returns each node's live sum of its own increments, with the part of that sum that a delete or overwrite has
    /// removed. `field` selects a hash field, or the key's string if it is `None`.
    pub fn tallies(
        &self,
        field: Option<&[u8]>,
        wall_ms: u64,
    ) -> impl Iterator<Item = (&Path, &Option<Tally>, &Option<ResetBaseline>)> {
        self.counters(field).filter_map(move |(path, row)| match row {
            Row::Counter { tally, floor } if tally_is_live(tally, floor) && self.shows_count(path, row, wall_ms) => {
                Some((path, tally, floor))
            }
            _ => None,
        })
    }

    /// Returns the unexpired retried increments of the hash field `field`, or of the key's string if `field` is `None`.
    fn retries(&self, field: Option<&[u8]>, wall_ms: u64) -> impl Iterator<Item = (&Path, &Retried)> {
        let (component, prefix) = match field {
            None => (Component::Retry, Vec::new()),
            Some(field) => (Component::FieldRetry, field_prefix(field)),
        };
        let from = Path::new(component, prefix.clone());
        self.rows
            .range(from..)
            .take_while(move |(path, _)| path.component == component && path.member.starts_with(&prefix))
            .filter_map(move |(path, row)| match row {
                Row::Retried(retried) if self.shows_count(path, row, wall_ms) => Some((path, retried)),
                _ => None,
            })
    }

    /// Returns the multiple of a retried increment to add to the counter's per-node running totals so that it counts
    /// once (or not at all, if removed). For a live increment this is 1 if no total includes it, 0 if one does, and -1
    /// if two do. Only totals in the increment's TTL generation are considered.
    pub fn times(&self, path: &Path, retried: &Retried) -> i64 {
        self.retry_state(self, path, retried).times()
    }

    /// Returns a row that counts like `retried` does among the rows `counter`, wherever it and its tallies are moved. If the
    /// retry outlives a tally, a second row must stay at `path`, and subtracts that tally's copy until both expire.
    pub(super) fn resolved(&self, counter: &Object, path: &Path, retried: &Retried) -> (Row, Option<Row>) {
        let RetryState { amount, is_live, tallied, outlived } = self.retry_state(counter, path, retried);
        let row = |links: i64, removed: bool| {
            let tallies = vec![RESOLVED_LINK; links as usize];
            Row::Retried(Retried { dots: retried.dots.clone(), amount, tallies, removed })
        };
        (row(tallied, !is_live), (outlived > 0).then(|| row(outlived, true)))
    }

    /// Evaluates a retry's links to the tallies in `counter`, under this object's expiry rows.
    fn retry_state(&self, counter: &Object, path: &Path, retried: &Retried) -> RetryState {
        let mut retry_state =
            RetryState { amount: retried.amount, is_live: !retried.is_void(), tallied: 0, outlived: 0 };
        for tally in retried.linked() {
            if tally == RESOLVED_LINK {
                retry_state.tallied += 1;
                continue;
            }
            let Some(generation) = path.generation() else { continue };
            let field = path.field();
            let at = Path::tally(field.as_deref(), generation, tally.incarnation);
            let Some(Row::Counter { tally: held, floor }) = counter.rows.get(&at) else { continue };
            let survives = |path: &Path| {
                counter.rows.get(path).is_some_and(|row| self.generation_among(counter, path, row) != Some(generation))
            };
            // An expired tally must not affect a survivor, because garbage collection resets or drops that tally.
            let is_outlived = survives(path) && !survives(&at);
            match tally_holds(held, floor, tally.counter) {
                Holds::Live if is_outlived => retry_state.outlived += 1,
                Holds::Live => retry_state.tallied += 1,
                // Resetting a total that included the increment also removed the increment, unless that copy was superseded.
                Holds::Removed if !is_outlived && !retried.has_superseded_copies() => retry_state.is_live = false,
                Holds::Removed | Holds::Nothing => {}
            }
        }
        retry_state
    }

    /// Returns the state of each retried increment of the hash field `field` (or of the key's string, if `None`) by
    /// operation ID. Attempts of one increment may be stored in different TTL generations; they are combined here so
    /// that the increment counts once.
    fn repeated(&self, field: Option<&[u8]>, wall_ms: u64) -> BTreeMap<OpId, RetryState> {
        let mut all = BTreeMap::new();
        for (path, retried) in self.retries(field, wall_ms) {
            let Some(op_id) = path.op_id() else { continue };
            let retry_state = self.retry_state(self, path, retried);
            let known = all.entry(op_id).or_insert(RetryState { is_live: false, tallied: 0, ..retry_state });
            known.is_live |= retry_state.is_live;
            known.tallied += retry_state.tallied;
            // A reader whose clock is behind still counts the tallies that the retry outlives.
            if retry_state.outlived > 0 && path.generation().is_some_and(|it| self.is_alive(it, None, wall_ms)) {
                known.tallied += retry_state.outlived;
            }
        }
        all
    }

    /// Returns the operation ID and path of each retried increment that may be counted twice. Such an increment counts
    /// through its own row, but another attempt may have added it to a node's running total without this being
    /// recorded.
    pub fn counted_beside(&self) -> Vec<(OpId, Path)> {
        let rows = [Component::Retry, Component::FieldRetry].into_iter().flat_map(|component| self.of(component));
        let fields: BTreeSet<Option<Bytes>> = rows.map(|(path, _)| path.field()).collect_tree();
        let mut beside = Vec::new();
        for field in fields {
            let field = field.as_deref();
            let repeated = self.repeated(field, 0);
            let live: Vec<Option<Generation>> = self.tallies(field, 0).map(|(path, ..)| path.generation()).collect();
            // A total that was reset may have included the increment too, which would remove it from that generation.
            let are_tallied =
                |generation| !live.is_empty() || self.counters(field).any(|(path, _)| path.generation() == generation);
            for (path, retried) in self.retries(field, 0) {
                let Some(op_id) = path.op_id() else { continue };
                let is_added = repeated.get(&op_id).is_some_and(|repeated| repeated.times() > 0);
                let is_known = || self.has_superseded_copy(field, op_id);
                if is_added && self.times(path, retried) > 0 && are_tallied(path.generation()) && !is_known() {
                    beside.push((op_id, path.clone()));
                }
            }
        }
        beside
    }

    /// Returns true if a retry has superseded the copy of this increment in a tally, which may have been reset since.
    fn has_superseded_copy(&self, field: Option<&[u8]>, op_id: OpId) -> bool {
        let next_from = |generation| {
            let from = Path::retry(field, generation, OpId([0; 16]));
            let (path, _) = self.rows.range(&from..).next()?;
            path.generation().filter(|_| path.component == from.component && path.field().as_deref() == field)
        };
        let next = |last: &Generation| next_from(Generation(last.0.checked_add(1)?));
        std::iter::successors(next_from(Generation(0)), next).any(|generation| {
            let row = self.rows.get(&Path::retry(field, generation, op_id));
            matches!(row, Some(Row::Retried(link)) if link.has_superseded_copies() && link.linked().next().is_some())
        })
    }

    /// Returns the TTL generation (expiry period of the key) in which a node's sum of its own increments includes the
    /// increment with dot `tally`. Returns `None` if no sum does, or if several could. `field` selects a hash field, or
    /// the key's string if it is `None`.
    pub fn generation_of(&self, field: Option<&[u8]>, tally: Dot) -> Option<Generation> {
        let mut holding = self.tallies(field, 0).filter(|(_, held, floor)| {
            held.is_some_and(|held| held.dot.incarnation == tally.incarnation)
                && tally_holds(held, floor, tally.counter) == Holds::Live
        });
        let generation = holding.next()?.0.generation();
        generation.filter(|_| holding.next().is_none())
    }

    /// Records that the retried increment at `path` was also added to a node's sum of its own increments, by the
    /// mutation with dot `tally`, so that it is not counted twice.
    pub fn tallied(&mut self, path: &Path, tally: Dot) {
        let Some(Row::Retried(Retried { amount, .. })) = self.rows.get(path) else { return };
        let (field, amount) = (path.field(), *amount);
        let at = match (self.generation_of(field.as_deref(), tally), path.op_id()) {
            (Some(generation), Some(op_id)) => Path::retry(field.as_deref(), generation, op_id),
            (None, Some(op_id)) if self.has_superseded_copy(field.as_deref(), op_id) => return,
            _ => path.clone(),
        };
        let claim = || Row::Retried(Retried { dots: Vec::new(), amount, tallies: Vec::new(), removed: false });
        if let Row::Retried(retried) = self.rows.entry(at).or_insert_with(claim)
            && let Err(at) = retried.tallies.binary_search(&tally)
        {
            retried.tallies.insert(at, tally);
        }
    }

    /// Returns the sum of the live increments of the hash field `field` (or of the key's string, if `None`). Returns
    /// `None` if there are none.
    pub fn count(&self, field: Option<&[u8]>, wall_ms: u64) -> Option<Decimal> {
        let mut sum = None;
        for (_, tally, floor) in self.tallies(field, wall_ms) {
            sum = Some(sum.unwrap_or(Decimal::ZERO).saturating_add(tally_value(tally, floor)));
        }
        for repeated in self.repeated(field, wall_ms).into_values() {
            let times = repeated.times();
            if times > 0 {
                sum = Some(sum.unwrap_or(Decimal::ZERO).saturating_add(repeated.amount));
            }
            for _ in times..0 {
                sum = sum.map(|sum| sum.saturating_sub(repeated.amount));
            }
        }
        sum
    }

    /// Returns the value of the hash field `field`, or of the key's string if `field` is `None`: the last written text,
    /// or its number plus the live increments. Text that is not a number hides concurrent increments.
    pub fn text(&self, field: Option<&[u8]>, wall_ms: u64) -> Option<Bytes> {
        let register = self.register(field, wall_ms).and_then(|register| register.payload.clone());
        let Some(count) = self.count(field, wall_ms) else { return register };
        match register {
            None => Some(count.to_string().into()),
            Some(text) => match Decimal::parse(&text) {
                Some(base) => Some(base.saturating_add(count).to_string().into()),
                None => Some(text),
            },
        }
    }

    /// Returns the hash field `field` (or the key's string, if `None`) as a number, or 0 if it is absent. If `integer`
    /// is set, the value must be a 64-bit integer.
    pub fn number(&self, field: Option<&[u8]>, integer: bool, wall_ms: u64) -> Result<Decimal, NotANumber> {
        let count = self.count(field, wall_ms);
        let base = match self.register(field, wall_ms).and_then(|register| register.payload.as_ref()) {
            None => Decimal::ZERO,
            Some(text) if integer && count.is_none() => Decimal::parse_integer(text).ok_or(NotANumber)?,
            // Clients see the sum, which may be an integer even though the register is not.
            Some(text) => Decimal::parse(text).ok_or(NotANumber)?,
        };
        let sum = base.saturating_add(count.unwrap_or(Decimal::ZERO));
        if integer && sum.to_integer().is_none() {
            return Err(NotANumber);
        }
        Ok(sum)
    }

    /// Returns the live set members, sorted.
    pub fn members(&self, wall_ms: u64) -> impl Iterator<Item = &Bytes> {
        self.of(Component::Member)
            .filter(move |(_, row)| self.row_is_visible(row, wall_ms))
            .map(|(path, _)| &path.member)
    }

    /// Returns true if `member` is a live set member.
    pub fn has_member(&self, member: &[u8], wall_ms: u64) -> bool {
        let path = Path::new(Component::Member, Bytes::copy_from_slice(member));
        self.rows.get(&path).is_some_and(|row| self.row_is_visible(row, wall_ms))
    }

    /// Returns the live hash fields with their values, sorted by field.
    pub fn fields(&self, wall_ms: u64) -> Vec<(Bytes, Bytes)> {
        let named: BTreeSet<Bytes> = [Component::Field, Component::FieldCounter, Component::FieldRetry]
            .into_iter()
            .flat_map(|component| self.of(component))
            .filter_map(|(path, _)| path.field())
            .collect_tree();
        named.into_iter().filter_map(|field| Some((field.clone(), self.text(Some(&field), wall_ms)?))).collect()
    }

    /// Returns the live siblings, sorted by dot.
    pub fn siblings(&self, wall_ms: u64) -> Vec<(Dot, Bytes)> {
        self.of(Component::Sibling)
            .filter(|(_, row)| self.row_is_visible(row, wall_ms))
            .filter_map(|(path, row)| Sibling::of(path, row).map(|sibling| (sibling.dot, sibling.payload)))
            .collect()
    }

    /// Returns true if the flag is on.
    pub fn flag(&self, wall_ms: u64) -> bool {
        self.of(Component::Flag).any(|(_, row)| self.row_is_visible(row, wall_ms))
    }

    /// Returns true if the row has a live entry. Always false for counter rows, because their expiry can be found only
    /// through their path; use [`Object::path_is_visible`] for those.
    pub fn row_is_visible(&self, row: &Row, wall_ms: u64) -> bool {
        match row {
            Row::Births(births) => births.iter().any(|birth| self.shows(birth.written(), None, wall_ms)),
            Row::Sibling(sibling) => self.is_alive(sibling.life, None, wall_ms),
            Row::Field(entries) => entries.iter().any(|entry| self.shows(entry.written(), entry.deadline_ms, wall_ms)),
            Row::Register(register) => {
                register.payload.is_some() && self.shows(register.written(), register.deadline_ms, wall_ms)
            }
            _ => false,
        }
    }

    /// Returns true if the row at `path` has a live entry. Works for every kind of row, counters included.
    pub fn path_is_visible(&self, path: &Path, row: &Row, wall_ms: u64) -> bool {
        match row {
            Row::Counter { tally, floor } => tally_is_live(tally, floor) && self.shows_count(path, row, wall_ms),
            Row::Retried(retried) => self.times(path, retried) > 0 && self.shows_count(path, row, wall_ms),
            Row::Deadline(_) => false,
            other => self.row_is_visible(other, wall_ms),
        }
    }

    /// Returns the part of a row that is not awaiting garbage collection. Owners with equal causal contexts get the
    /// same result, however much each has garbage-collected. `self` must contain the key's string register, expiry rows
    /// and counter rows.
    pub fn essential(&self, path: &Path, row: &Row, wall_ms: u64) -> Option<Row> {
        let shows = |entry, born_with| self.shows(entry, born_with, wall_ms);
        if path.is_marker() || path.generation().is_some() && !self.shows_count(path, row, wall_ms) {
            return None;
        }
        match row {
            Row::Register(register) => {
                (register.payload.is_some() && shows(register.written(), register.deadline_ms)).then(|| row.clone())
            }
            Row::Deadline(deadline) => deadline.at_ms.is_some().then(|| row.clone()),
            Row::Field(entries) => {
                let kept: Vec<_> =
                    entries.iter().filter(|entry| shows(entry.written(), entry.deadline_ms)).cloned().collect();
                (!kept.is_empty()).then_some(Row::Field(kept))
            }
            Row::Births(births) => {
                let kept: Vec<_> = births.iter().filter(|birth| shows(birth.written(), None)).cloned().collect();
                (!kept.is_empty()).then_some(Row::Births(kept))
            }
            Row::Sibling(sibling) => self.is_alive(sibling.life, None, wall_ms).then(|| row.clone()),
            Row::Counter { tally, floor } => tally_is_live(tally, floor).then(|| Row::Counter {
                tally: *tally,
                floor: floor.filter(|floor| tally.is_some_and(|tally| floor.upto > tally.run)),
            }),
            Row::Retried(retried) => (!retried.is_void() || self.times(path, retried) != 0).then(|| row.clone()),
        }
    }

    /// Returns true if the key has any live entry.
    pub fn is_visible(&self, wall_ms: u64) -> bool {
        self.rows.iter().any(|(path, row)| self.path_is_visible(path, row, wall_ms))
    }

    /// Returns every live entry of the key.
    pub fn visible_entries(&self, wall_ms: u64) -> impl Iterator<Item = Entry> + '_ {
        let visible = self.rows.iter().filter(move |(path, row)| self.path_is_visible(path, row, wall_ms));
        visible.flat_map(move |(path, row)| {
            let entries =
                row.entries(path).filter_map(move |entry| Some((self.generation_of_entry(entry)?, entry.dot)));
            // One row can hold entries of several TTL generations.
            let alive = entries.filter(move |(generation, _)| self.is_alive(*generation, None, wall_ms));
            alive.map(|(generation, dot)| Entry { path: path.clone(), life: generation, dot })
        })
    }

    /// Returns the live entry that expires last, preferring the generations that no `DEL` has closed.
    pub fn last_visible(&self, wall_ms: u64) -> Option<Entry> {
        self.visible_entries(wall_ms).max_by_key(|entry| {
            (!self.is_closed(entry.life), self.deadline_of(entry.life, None).unwrap_or(u64::MAX), entry.life, entry.dot)
        })
    }
}
