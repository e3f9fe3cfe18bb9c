//! Runs an `LTRIM` or `LREM` that is too long for one request: reads the list page by page, and removes elements by their IDs.
//!
//! The command covers the elements that the list had when it began, so a later push stays even if the key is not held.

use bytes::Bytes;

use super::hold::Holder;
use super::long_removal::Steps;
use crate::data::list::{self, Element, End, ListOp};
use crate::data::op::{Reply, RequestError};
use crate::data::sorted::{Range, Selection};
use crate::wire::message::STEP_ROWS;

/// An `LREM` holds a list of at most this many elements while it searches.
const HELD_SEARCH_MAX: usize = 4 * STEP_ROWS;
/// The most bytes of matching values that one removal makes its coordinator read.
const VALUE_BYTES_MAX: usize = 8 << 20;

impl<H: Holder> Steps<'_, H> {
    /// Runs an `LTRIM` or `LREM`.
    pub(super) async fn shorten_list(&mut self, op: ListOp) -> Result<Reply, RequestError> {
        match op {
            ListOp::Trim { start, stop } => {
                let length = self.count(ListOp::Length.into()).await?;
                let kept = Selection::new(Range::Rank(start, stop)).ranks(length);
                self.hold_for_trim(length - (kept.end - kept.start)).await?;
                self.trim(start, stop).await.map(|()| Reply::Bool(true))
            }
            ListOp::Remove { count, value } => {
                let length = self.count(ListOp::Length.into()).await? as usize;
                if length <= HELD_SEARCH_MAX {
                    self.holder.hold(length).await?;
                }

                self.search(count, &value).await.map(|()| Reply::Integer(self.removed as i64))
            }
            _ => Err(RequestError::Protocol("expected an LTRIM or LREM".into())),
        }
    }

    /// Returns a page of elements, and the cursor of the next page if one may follow.
    async fn read(
        &mut self,
        from: End,
        after: Option<Bytes>,
        skip: u64,
        limit: usize,
    ) -> Result<(Vec<Element>, Option<Bytes>), RequestError> {
        let page = self.step(ListOp::Page { from, after, skip, limit: limit as u32 }.into()).await?;
        list::page_of(&page).ok_or_else(|| RequestError::Protocol("expected a page of a list".into()))
    }

    /// Returns the ID of the element at `index`, which counts from the right if it is negative.
    async fn id_at(&mut self, index: i64) -> Result<Option<Bytes>, RequestError> {
        self.id_beyond(
            if index < 0 { End::Right } else { End::Left },
            None,
            index.unsigned_abs() - u64::from(index < 0),
        )
        .await
    }

    /// Returns the IDs at both indexes. If they count from the same end, the second is found from the first, so that a
    /// push between the two searches cannot narrow the range.
    async fn borders(&mut self, start: i64, stop: i64) -> Result<(Option<Bytes>, Option<Bytes>), RequestError> {
        if (start < 0) != (stop < 0) {
            return Ok((self.id_at(start).await?, self.id_at(stop).await?));
        }
        let (from, near) = if start < 0 { (End::Right, stop) } else { (End::Left, start) };
        let near = self.id_at(near).await?;
        let far = match start.abs_diff(stop).checked_sub(1).filter(|_| near.is_some()) {
            Some(between) => self.id_beyond(from, near.clone(), between).await?,
            None => near.clone(),
        };
        Ok(if start < 0 { (far, near) } else { (near, far) })
    }

    /// Returns the ID of the element that follows `left` others, from the end `from` or beyond the ID `after`.
    async fn id_beyond(
        &mut self,
        from: End,
        mut after: Option<Bytes>,
        mut left: u64,
    ) -> Result<Option<Bytes>, RequestError> {
        loop {
            let skip = left.min(H::SKIP_MAX);
            after = self.read(from, after, skip, 1).await?.0.pop().map(|element| element.id);
            if after.is_none() || skip == left {
                return Ok(after);
            }
            left -= skip + 1;
        }
    }

    /// Removes elements, `batch` at a time. With a `value`, it spares those that have been given another one.
    async fn remove_ids(
        &mut self,
        mut ids: &[Bytes],
        value: Option<&Bytes>,
        mut batch: usize,
    ) -> Result<(), RequestError> {
        batch = batch.min(VALUE_BYTES_MAX / value.map_or(1, |value| value.len().max(1))).max(1);
        while !ids.is_empty() {
            let (these, rest) = ids.split_at(batch.min(ids.len()));
            let op = match value {
                Some(value) => ListOp::RemoveEqual { ids: these.to_vec(), value: value.clone() },
                None => ListOp::RemoveIds { ids: these.to_vec() },
            };
            match self.remove(op.into()).await {
                Ok(_) => ids = rest,
                Err(RequestError::CollectionTooLarge { .. }) if these.len() > 1 => batch = H::PAGE.min(these.len() / 2),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn trim(&mut self, start: i64, stop: i64) -> Result<(), RequestError> {
        // The ends are read first, so an element that is pushed before the borders are known stays too.
        let (Some(head), Some(tail)) = (self.id_at(0).await?, self.id_at(-1).await?) else { return Ok(()) };
        let (first, last) = self.borders(start, stop).await?;
        let is_reversed = (start < 0) == (stop < 0) && start > stop
            || first.as_ref().zip(last.as_ref()).is_some_and(|(first, last)| first > last);
        if first.is_none() && start >= 0 || last.is_none() && stop < 0 || is_reversed {
            return self.sweep(End::Left, &head, |id| *id <= tail).await;
        }
        if let Some(first) = first.filter(|_| start != 0) {
            self.sweep(End::Left, &head, |id| *id < first).await?;
        }
        match last.filter(|_| stop != -1) {
            Some(last) => self.sweep(End::Right, &tail, |id| *id > last).await,
            None => Ok(()),
        }
    }

    /// Removes the elements from `outermost` inward, as long as `goes` is true.
    async fn sweep(&mut self, from: End, outermost: &Bytes, goes: impl Fn(&Bytes) -> bool) -> Result<(), RequestError> {
        let mut after = None;
        loop {
            let (elements, next) = self.read(from, after, 0, H::PAGE).await?;
            let ids = elements.into_iter().map(|element| element.id).take_while(&goes);
            let ids: Vec<Bytes> = ids.filter(|id| !from.precedes(id, outermost)).collect();
            self.remove_ids(&ids, None, H::PAGE).await?;
            after = next.filter(&goes);
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Removes the matches of an `LREM`. If another client takes a match first, the search goes on for the next.
    async fn search(&mut self, count: i64, value: &Bytes) -> Result<(), RequestError> {
        let (from, wanted) =
            (if count < 0 { End::Right } else { End::Left }, if count == 0 { u64::MAX } else { count.unsigned_abs() });
        let Some(farthest) = self.id_at(if count < 0 { 0 } else { -1 }).await? else { return Ok(()) };
        let (mut after, mut ids) = (None, Vec::new());
        loop {
            let (elements, next) = self.read(from, after, 0, H::PAGE).await?;
            let missing = wanted - self.removed - ids.len() as u64;
            let matches = elements.into_iter().filter(|it| it.value == value && !from.precedes(&farthest, &it.id));
            ids.extend(matches.map(|element| element.id).take(missing.min(H::PAGE as u64) as usize));
            let has_all = self.removed + ids.len() as u64 == wanted;
            after = if has_all { ids.last().cloned() } else { next }.filter(|id| from.precedes(id, &farthest));
            if has_all || after.is_none() || ids.len() > H::ATOMIC_MAX {
                // Without holds, only a single request is atomic.
                let is_atomic = self.removed == 0 && (H::PAGE + 1..=H::ATOMIC_MAX).contains(&ids.len());
                let batch = if is_atomic && !self.holder.hold(ids.len()).await? { H::ATOMIC_MAX } else { H::PAGE };
                self.remove_ids(&std::mem::take(&mut ids), Some(value), batch).await?;
            }
            if after.is_none() || self.removed == wanted {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;
    use crate::data::consistency::Receipt;
    use crate::data::id::OpId;
    use crate::data::op::{Key, Op, Request, Response};
    use crate::host::paged_delete::StepExecutor;

    impl Holder for Busy {
        const PAGE: usize = 3;
        const SKIP_MAX: u64 = 4;
        const ATOMIC_MAX: usize = 5;

        async fn hold(&self, _: usize) -> Result<bool, RequestError> {
            Ok(true)
        }
    }

    impl Holder for Growing {
        const PAGE: usize = 3;
        const SKIP_MAX: u64 = 4;
        const ATOMIC_MAX: usize = 5;

        async fn hold(&self, _: usize) -> Result<bool, RequestError> {
            Ok(false)
        }
    }

    /// A list by ID, to both ends of which another client pushes `a` before each removal.
    struct Busy(Mutex<BTreeMap<u16, Bytes>>);

    const FIRST: u16 = 1_000;

    impl StepExecutor for Busy {
        async fn step(&self, Request { op, .. }: Request) -> Response {
            let list = &mut *self.0.lock().unwrap();
            let Op::List(op) = &op else { panic!("{op:?}") };
            let (ids, value) = match op {
                ListOp::Page { from, after, skip, limit } => {
                    let mut pairs: Vec<(Bytes, Bytes)> =
                        list.iter().map(|(id, it)| (id.to_be_bytes().to_vec().into(), it.clone())).collect();
                    pairs.sort_by(|one, other| if *from == End::Left { one.cmp(other) } else { other.cmp(one) });
                    pairs.retain(|(id, _)| after.as_ref().is_none_or(|after| from.precedes(after, id)));
                    let pairs: Vec<_> = pairs.into_iter().skip(*skip as usize).take(*limit as usize).collect();
                    let next = (pairs.len() == *limit as usize).then_some(0);
                    return Response { result: Ok(Reply::PairPage { pairs, next }), receipt: Receipt::default() };
                }
                ListOp::RemoveIds { ids } => (ids, None),
                ListOp::RemoveEqual { ids, value } => (ids, Some(value)),
                other => panic!("{other:?}"),
            };
            let (left, right) =
                ((0..FIRST).rfind(|id| !list.contains_key(id)), (2 * FIRST..).find(|id| !list.contains_key(id)));
            list.extend([left, right].map(|id| (id.unwrap(), "a".into())));
            let before = list.len();
            list.retain(|id, held| {
                !ids.iter().any(|it| *it == id.to_be_bytes()[..]) || value.is_some_and(|it| it != held)
            });
            assert_eq!(list.range(..FIRST).count(), list.range(2 * FIRST..).count(), "a later push was removed");
            Response { result: Ok(Reply::Integer((before - list.len()) as i64)), receipt: Receipt::default() }
        }

        fn step_id(&self) -> OpId {
            OpId([0; 16])
        }
    }

    /// Returns the indexes of the `values` that remain after `run`, and the number that it has removed.
    fn remaining(values: &[&'static str], run: impl FnOnce(&mut Steps<Busy>)) -> (Vec<usize>, u64) {
        let steps = Busy(Mutex::new((FIRST..).zip(values.iter().map(|value| Bytes::from(*value))).collect()));
        let request = Request::new(Key::new("k"), Op::Get);
        let mut pages = Steps::new(&steps, &request);
        run(&mut pages);
        let left = steps.0.lock().unwrap().range(FIRST..2 * FIRST).map(|(id, _)| usize::from(id - FIRST)).collect();
        (left, pages.removed)
    }

    /// A list that grows at both ends before every step, the first three excepted.
    struct Growing(Busy, AtomicUsize);

    impl StepExecutor for Growing {
        async fn step(&self, request: Request) -> Response {
            if self.1.fetch_add(1, Ordering::Relaxed) >= 3 {
                self.0.step(Request { op: Op::from(ListOp::RemoveIds { ids: Vec::new() }), ..request.clone() }).await;
            }
            self.0.step(request).await
        }

        fn step_id(&self) -> OpId {
            self.0.step_id()
        }
    }

    #[test]
    fn a_push_between_the_searches_for_the_two_borders_does_not_narrow_the_range() {
        for (start, stop, kept) in [(1, 1, 1..2), (2, 8, 2..9), (-4, -2, 6..9)] {
            let steps = Growing(Busy(Mutex::new((FIRST..FIRST + 10).map(|id| (id, "a".into())).collect())), 0.into());
            let request = Request::new(Key::new("k"), Op::Get);
            let mut pages = Steps::new(&steps, &request);
            pages.trim(start, stop).now_or_never().unwrap().unwrap();
            assert!(steps.0.0.lock().unwrap().range(FIRST..2 * FIRST).map(|(id, _)| id - FIRST).eq(kept));
        }
    }

    proptest! {
        #[test]
        fn a_trim_keeps_the_range_and_later_pushes(length in 0..20_i64, start in -22..22_i64, stop in -22..22_i64) {
            let trim = |pages: &mut Steps<Busy>| pages.trim(start, stop).now_or_never().unwrap().unwrap();
            let absolute = |index| if index < 0 { index + length } else { index };
            let kept: Vec<usize> = (absolute(start).max(0)..=absolute(stop).min(length - 1)).map(|at| at as usize).collect();
            let removed = length as u64 - kept.len() as u64;
            prop_assert_eq!(remaining(&vec!["a"; length as usize], trim), (kept, removed));
        }

        #[test]
        fn a_search_removes_the_outermost_matches(values in prop::collection::vec(prop::sample::select(&["a", "b"]), 0..30), count in -9..9_i64) {
            let search = |pages: &mut Steps<Busy>| pages.search(count, &"a".into()).now_or_never().unwrap().unwrap();
            let mut matches: Vec<usize> = (0..values.len()).filter(|at| values[*at] == "a").collect();
            if count < 0 {
                matches.reverse();
            }
            matches.truncate(if count == 0 { usize::MAX } else { count.unsigned_abs() as usize });
            let kept = (0..values.len()).filter(|at| !matches.contains(at)).collect();
            prop_assert_eq!(remaining(&values, search), (kept, matches.len() as u64));
        }
    }
}
