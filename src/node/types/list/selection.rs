//! Picks the elements that a list operation returns, removes or writes beside, while they pass by in order.

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use crate::data::list::{self, Element, End, ListOp};
use crate::data::object::Object;
use crate::data::op::Access;
use crate::data::row::Row;
use crate::wire::message::{PAGE_BYTES, PAGE_PLACES};

/// Skipping an element from the right costs about this many times as much as from the left, because the store scans faster forward.
const RIGHT_SKIP_COST: u64 = 2;

/// One traversal of a list from one end. In a search by value, `skip` and `take` count only the matching elements.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pass {
    pub from: End,
    pub skip: u64,
    pub take: u64,
}

impl Pass {
    /// Returns the pass that starts at `index`, from the end that the index is counted from.
    fn at(index: i64, take: u64) -> Self {
        Self { from: end_of(index), skip: index.unsigned_abs() - u64::from(index < 0), take }
    }

    /// Returns the pass over all elements on the `side` of `index`. It does not depend on the list's length.
    fn beyond(index: i64, side: End) -> Self {
        let Self { from, skip, .. } = Self::at(index, 0);
        if from == side { Self { from, skip: 0, take: skip } } else { Self { from, skip: skip + 1, take: u64::MAX } }
    }

    /// Returns the cheapest pass over the same elements of a list of this length.
    fn shortest(self, length: u64) -> Self {
        let rest = length.saturating_sub(self.skip);
        let take = self.take.min(rest);
        let turned = Self { from: self.from.opposite(), skip: rest - take, take };
        let cost = |pass: Self| pass.skip.saturating_mul(if pass.from == End::Left { 1 } else { RIGHT_SKIP_COST });
        match take {
            0 => Self { take, ..self },
            _ if cost(turned) < cost(self) => turned,
            _ => self,
        }
    }
}

fn end_of(signed: i64) -> End {
    if signed < 0 { End::Right } else { End::Left }
}

/// Returns the passes that `op` needs, at least one. Only a range with indexes from both ends uses the `length`.
fn passes(op: &ListOp, length: u64) -> SmallVec<[Pass; 2]> {
    let or_all = |count: u64| if count == 0 { u64::MAX } else { count };
    let span = |first: i64, last: i64| u64::try_from(last.saturating_sub(first).saturating_add(1)).unwrap_or(0);
    let absolute = |index: i64| if index < 0 { index.saturating_add_unsigned(length) } else { index };
    let only = match *op {
        ListOp::Push { end, .. } => Pass { from: end, skip: 0, take: 1 },
        ListOp::Pop { end, count } => Pass { from: end, skip: 0, take: count },
        ListOp::Length | ListOp::Insert { before: true, .. } => Pass::at(0, 1),
        ListOp::Insert { before: false, .. } => Pass::at(0, 2),
        ListOp::Index { index } | ListOp::Set { index, .. } => Pass::at(index, 1),
        ListOp::Range { start: start @ ..0, stop: stop @ ..0 } => Pass::at(stop, span(start, stop)),
        ListOp::Range { start, stop: -1 } => Pass::at(start, u64::MAX),
        ListOp::Range { start, stop } => Pass::at(absolute(start).max(0), span(absolute(start).max(0), absolute(stop))),
        ListOp::Remove { count, .. } | ListOp::QuickRemove { count, .. } => {
            Pass { from: end_of(count), skip: 0, take: or_all(count.unsigned_abs()) }
        }
        ListOp::Positions { rank, count, .. } => {
            Pass { from: end_of(rank), skip: rank.unsigned_abs().saturating_sub(1), take: or_all(count) }
        }
        ListOp::Trim { start: 0, stop } => Pass::beyond(stop, End::Right),
        ListOp::Trim { start, stop: -1 } => Pass::beyond(start, End::Left),
        ListOp::Trim { start, stop } => {
            return smallvec![Pass::beyond(start, End::Left), Pass::beyond(stop, End::Right)];
        }
        ListOp::Page { from, skip, limit, .. } => Pass { from, skip, take: limit.clamp(1, PAGE_PLACES).into() },
        // These operations read only the elements that they name.
        ListOp::RemoveId { .. } | ListOp::RemoveIds { .. } | ListOp::RemoveEqual { .. } => Pass::at(0, u64::MAX),
        ListOp::Import { .. } => Pass::at(0, 0),
    };
    smallvec![only]
}

/// The elements that an operation has picked so far.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    pub(super) op: ListOp,
    pub(super) length: u64,
    /// The remainder of the current pass.
    pub(super) pass: Pass,
    pub(super) pass_number: usize,
    /// The number of elements that the current pass has met.
    met: u64,
    /// The picked elements, each with its distance from the end at which its pass began.
    pub(super) picked: Vec<(u64, Element)>,
    /// The total size of the picked elements' values.
    pub(super) bytes: usize,
    /// The rows of the picked elements.
    pub(super) rows: Object,
    /// For `LINSERT`: the element on the left of the pivot.
    pub(super) previous: Option<(Bytes, Row)>,
}

impl Selection {
    /// Starts a selection whose pass is a guess until [`Selection::begin_pass`] supplies the list's length.
    pub(super) fn new(op: &ListOp) -> Self {
        let (op, pass, rows) = (op.clone(), passes(op, 0)[0], Object::default());
        Self { op, length: 0, pass, pass_number: 0, met: 0, picked: Vec::new(), bytes: 0, rows, previous: None }
    }

    /// Selects from `object`, which holds the whole list, or all rows of the operation's scope.
    pub(super) fn of_whole(op: &ListOp, object: &Object, wall_ms: u64) -> Self {
        let mut selection = Self::new(op);
        loop {
            let (from, cursor) = (selection.pass.from, selection.cursor());
            let mut elements = list::elements(object, from, wall_ms);
            selection.begin_pass(elements.len() as u64);
            elements.retain(|element| cursor.as_ref().is_none_or(|cursor| from.precedes(cursor, &element.id)));
            selection.offer(elements, object);
            if !selection.next_pass() {
                return selection;
            }
        }
    }

    /// Returns the ID beyond which the operation starts.
    pub(super) fn cursor(&self) -> Option<Bytes> {
        if let ListOp::Page { after, .. } = &self.op { after.clone() } else { None }
    }

    pub(super) fn is_search(&self) -> bool {
        matches!(
            self.op,
            ListOp::Insert { .. } | ListOp::Remove { .. } | ListOp::QuickRemove { .. } | ListOp::Positions { .. }
        )
    }

    /// Returns true if a `QuickRemove` has passed more than `most` elements without finding all, or is certain to.
    pub(super) fn is_slower_than(&self, most: u64) -> bool {
        let ListOp::QuickRemove { count, .. } = self.op else { return false };
        !self.is_satisfied() && if count == 0 { self.length } else { self.met } > most
    }

    /// Plans the current pass for a list of this length.
    pub(super) fn begin_pass(&mut self, length: u64) {
        (self.length, self.met, self.pass) = (length, 0, passes(&self.op, length)[self.pass_number]);
    }

    /// Returns the number of elements that the current pass will pick, as far as the list's length alone shows it.
    pub(super) fn certain_picks(&self) -> u64 {
        if self.is_search() { 0 } else { self.pass.take.min(self.length.saturating_sub(self.pass.skip)) }
    }

    /// Starts the current pass at the other end if that is cheaper. The length must be exact.
    pub(super) fn shorten_pass(&mut self) {
        if !self.is_search() && !matches!(self.op, ListOp::Page { .. }) {
            self.pass = self.pass.shortest(self.length);
        }
    }

    /// Moves on to the operation's next pass. Returns false if there is none.
    pub(super) fn next_pass(&mut self) -> bool {
        let Some(&pass) = passes(&self.op, self.length).get(self.pass_number + 1) else { return false };
        (self.pass, self.pass_number) = (pass, self.pass_number + 1);
        true
    }

    /// Returns true if the current pass needs no further element.
    pub(super) fn is_satisfied(&self) -> bool {
        self.pass.take == 0
            || match self.op {
                ListOp::Page { .. } => self.bytes >= PAGE_BYTES,
                ListOp::Positions { max_len, .. } => (1..=self.met).contains(&max_len),
                _ => false,
            }
    }

    /// Skips or picks the next elements of the current pass, whose rows are in `object`.
    pub(super) fn offer(&mut self, elements: Vec<Element>, object: &Object) {
        let mut passed_over = None;
        for element in elements {
            if self.is_satisfied() {
                break;
            }
            let is_match = match &self.op {
                ListOp::Insert { pivot, .. } => element.value == pivot || !self.picked.is_empty(),
                ListOp::Remove { value, .. } | ListOp::Positions { value, .. } => element.value == value,
                ListOp::QuickRemove { value, .. } | ListOp::RemoveEqual { value, .. } => element.value == value,
                _ => true,
            };
            if !is_match {
                passed_over = Some(element.id);
            } else if self.pass.skip > 0 {
                self.pass.skip -= 1;
            } else {
                self.pick(element, object);
            }
            self.met += 1;
        }
        if let Some(id) = passed_over {
            self.previous = object.rows.get(&list::path(&id)).map(|row| (id, row.clone()));
        }
    }

    fn pick(&mut self, mut element: Element, object: &Object) {
        self.pass.take -= 1;
        // One row shows the key's type, and a read needs no other.
        if self.op.access() == Access::Read && !self.is_search() && !self.picked.is_empty() {
            self.bytes += element.value.len();
            return self.picked.push((self.met, element));
        }
        let path = list::path(&element.id);
        let Some(Row::Field(mut entries)) = object.rows.get(&path).cloned() else { return };
        // These operations may pick more than fits in memory. They either only read or certainly write a delta, so the
        // emptied rows are never replicated.
        if matches!(
            self.op,
            ListOp::Remove { .. }
                | ListOp::QuickRemove { .. }
                | ListOp::Trim { .. }
                | ListOp::Positions { .. }
                | ListOp::Insert { .. }
        ) {
            element.value = Bytes::new();
            entries.iter_mut().for_each(|entry| entry.payload = Some(Bytes::new()));
        }
        self.bytes += element.value.len();
        self.rows.rows.insert(path, Row::Field(entries));
        self.picked.push((self.met, element));
    }
}
