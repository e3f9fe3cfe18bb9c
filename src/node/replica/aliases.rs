//! Former names of public items, kept so that programs written against earlier releases still compile.

use bytes::Bytes;

use super::{Overlay, Replica};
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
    pub use crate::node::replica::cache::object_cache::*;
}

#[doc(hidden)]
pub mod recent {
    pub use crate::node::replica::cache::recent_ops::*;
}

#[doc(hidden)]
pub mod straying {
    pub use crate::node::replica::misplaced::*;
}

/// Defines a hidden, deprecated method of [`Replica`] for each `former => current(parameters) -> result;`.
macro_rules! renamed_methods {
    ($($former:ident => $current:ident($($parameter:ident: $type:ty),*) $(-> $result:ty)?;)+) => {
        #[allow(clippy::too_many_arguments)]
        impl Replica {$(
            #[doc(hidden)]
            #[deprecated = concat!("renamed to `", stringify!($current), "`")]
            pub fn $former(&mut self, $($parameter: $type),*) $(-> $result)? {
                self.$current($($parameter),*)
            }
        )+}
    };
}

renamed_methods! {
    draw => build_delta(
        overlay: &mut Overlay, now: Now, key: &Key, op_id: Option<OpId>, remember: bool, above: Hlc,
        plan: impl FnOnce(&mut Mint) -> Vec<Mutation>
    ) -> Result<Delta, StoreError>;
    draw_as_of => build_delta_at(
        overlay: &mut Overlay, now: Now, given: Option<Hlc>, key: &Key, op_id: Option<OpId>, remember: bool, above: Hlc,
        plan: impl FnOnce(&mut Mint) -> Vec<Mutation>
    ) -> Result<Delta, StoreError>;
    is_level => mark_in_sync(partition: Partition, all: bool);
    believes => accepts_timestamp(
        overlay: &Overlay, now: Now, partition: Partition, made: Hlc, bound_ms: u64
    ) -> Result<bool, StoreError>;
    mint => build_and_apply(
        overlay: &mut Overlay, now: Now, key: &Key, op_id: Option<OpId>, remember: bool, above: Hlc,
        plan: impl FnOnce(&mut Mint) -> Vec<Mutation>
    ) -> Result<Delta, StoreError>;
    spend => reserve_dots(overlay: &mut Overlay, now: Now, delta: &Delta) -> Result<(), StoreError>;
    take => apply_delta(overlay: &mut Overlay, now: Now, delta: &Delta, minted: bool) -> Result<Taken, StoreError>;
    is_novice => is_bootstrapping(overlay: &Overlay, partition: Partition) -> Result<bool, StoreError>;
    strays => check_placement(
        overlay: &mut Overlay, now: Now, delta: &Delta
    ) -> Result<Option<Box<PlacementReport>>, StoreError>;
    comes_anew => is_first_arrival(overlay: &Overlay, delta: &Delta) -> Result<bool, StoreError>;
    met => replaced_entries(overlay: &Overlay, now: Now, delta: &Delta, anew: bool) -> Result<Option<Counted>, StoreError>;
    take_log_rows => apply_log_page(
        overlay: &mut Overlay, now: Now, partition: Partition, entries: Vec<LogRow>
    ) -> Result<(), StoreError>;
    take_repair => apply_repair(overlay: &mut Overlay, now: Now, key: &Key, rows: Vec<RepairRow>) -> Result<(), StoreError>;
    take_row_page => apply_row_page(
        overlay: &mut Overlay, now: Now, partition: Partition, theirs: &Context, after: Option<&Bytes>,
        rows: Vec<(Bytes, Row)>, next: Option<Bytes>, bytes_max: usize
    ) -> Result<Option<Bytes>, StoreError>;
}
