//! Former names of public items, kept so that programs written against earlier releases still compile.

use bytes::Bytes;

use super::{Replica, Turn};
use crate::data::clock::{Hlc, Now};
use crate::data::context::Context;
use crate::data::id::{OpId, Partition};
use crate::data::mutation::{Delta, Mutation};
use crate::data::op::Key;
use crate::data::row::Row;
use crate::storage::StoreError;
use crate::wire::message::{Counted, LogRow, PlacementReport, RepairRow};

#[doc(hidden)]
pub use super::{ApplyOutcome as Taken, DotAllocator as Mint};

#[doc(hidden)]
pub mod collect {
    pub use crate::node::replica::gc::*;
}

#[doc(hidden)]
pub mod objects {
    pub use crate::node::replica::object_cache::*;
}

#[doc(hidden)]
pub mod recent {
    pub use crate::node::replica::recent_ops::*;
}

#[doc(hidden)]
pub mod straying {
    pub use crate::node::replica::misplaced::*;
}

impl Replica {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `build_delta`")]
    #[allow(clippy::too_many_arguments)]
    pub fn draw(
        &mut self,
        turn: &mut Turn,
        now: Now,
        key: &Key,
        op_id: Option<OpId>,
        remember: bool,
        above: Hlc,
        plan: impl FnOnce(&mut Mint) -> Vec<Mutation>,
    ) -> Result<Delta, StoreError> {
        self.build_delta(turn, now, key, op_id, remember, above, plan)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `build_delta_at`")]
    #[allow(clippy::too_many_arguments)]
    pub fn draw_as_of(
        &mut self,
        turn: &mut Turn,
        now: Now,
        given: Option<Hlc>,
        key: &Key,
        op_id: Option<OpId>,
        remember: bool,
        above: Hlc,
        plan: impl FnOnce(&mut Mint) -> Vec<Mutation>,
    ) -> Result<Delta, StoreError> {
        self.build_delta_at(turn, now, given, key, op_id, remember, above, plan)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `mark_in_sync`")]
    pub fn is_level(&mut self, partition: Partition, all: bool) {
        self.mark_in_sync(partition, all)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `accepts_timestamp`")]
    pub fn believes(
        &mut self,
        turn: &Turn,
        now: Now,
        partition: Partition,
        made: Hlc,
        bound_ms: u64,
    ) -> Result<bool, StoreError> {
        self.accepts_timestamp(turn, now, partition, made, bound_ms)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `build_and_apply`")]
    #[allow(clippy::too_many_arguments)]
    pub fn mint(
        &mut self,
        turn: &mut Turn,
        now: Now,
        key: &Key,
        op_id: Option<OpId>,
        remember: bool,
        above: Hlc,
        plan: impl FnOnce(&mut Mint) -> Vec<Mutation>,
    ) -> Result<Delta, StoreError> {
        self.build_and_apply(turn, now, key, op_id, remember, above, plan)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `reserve_dots`")]
    pub fn spend(&mut self, turn: &mut Turn, now: Now, delta: &Delta) -> Result<(), StoreError> {
        self.reserve_dots(turn, now, delta)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `apply_delta`")]
    pub fn take(&mut self, turn: &mut Turn, now: Now, delta: &Delta, minted: bool) -> Result<Taken, StoreError> {
        self.apply_delta(turn, now, delta, minted)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_bootstrapping`")]
    pub fn is_novice(&mut self, turn: &Turn, partition: Partition) -> Result<bool, StoreError> {
        self.is_bootstrapping(turn, partition)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `check_placement`")]
    pub fn strays(
        &mut self,
        turn: &mut Turn,
        now: Now,
        delta: &Delta,
    ) -> Result<Option<Box<PlacementReport>>, StoreError> {
        self.check_placement(turn, now, delta)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_first_arrival`")]
    pub fn comes_anew(&mut self, turn: &Turn, delta: &Delta) -> Result<bool, StoreError> {
        self.is_first_arrival(turn, delta)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `replaced_entries`")]
    pub fn met(&mut self, turn: &Turn, now: Now, delta: &Delta, anew: bool) -> Result<Option<Counted>, StoreError> {
        self.replaced_entries(turn, now, delta, anew)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `apply_log_page`")]
    pub fn take_log_rows(
        &mut self,
        turn: &mut Turn,
        now: Now,
        partition: Partition,
        entries: Vec<LogRow>,
    ) -> Result<(), StoreError> {
        self.apply_log_page(turn, now, partition, entries)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `apply_repair`")]
    pub fn take_repair(
        &mut self,
        turn: &mut Turn,
        now: Now,
        key: &Key,
        rows: Vec<RepairRow>,
    ) -> Result<(), StoreError> {
        self.apply_repair(turn, now, key, rows)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `apply_row_page`")]
    #[allow(clippy::too_many_arguments)]
    pub fn take_row_page(
        &mut self,
        turn: &mut Turn,
        now: Now,
        partition: Partition,
        theirs: &Context,
        after: Option<&Bytes>,
        rows: Vec<(Bytes, Row)>,
        next: Option<Bytes>,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        self.apply_row_page(turn, now, partition, theirs, after, rows, next, bytes_max)
    }
}
