//! Answers `SCARD`, `HLEN` and `ZCARD` from the count that the local replica keeps (`replica::cache::counts`).

use std::ops::ControlFlow::{Break, Continue};

use super::ranges::pause;
use crate::data::id::Incarnation;
use crate::data::op::Reply;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Gate, Next};
use crate::node::coordinator::request::InFlightRequest;
use crate::node::replica::cache::counts::Counted;
use crate::node::types::needs::OwnRows;
use crate::storage::StoreError;

/// A collection with at most this many rows is cheaper to read than to keep a count of.
const READ_ROWS_MAX: usize = 32;

/// Answers a count for which the local replica suffices. Returns the request if it must read the rows instead. A
/// count of 0 needs that too, because the key may hold another data type.
pub(super) fn count_locally(cx: &mut RequestContext, mut running: Box<InFlightRequest>) -> Result<Gate, StoreError> {
    // The fork of a serial leader lasts for one proposal, so it keeps no count.
    let may_keep = cx.replica.incarnation != Incarnation::SERIAL && running.paging.walk.is_none();
    let (OwnRows::Of(own), true) = (running.needs.rows, may_keep) else { return Ok(Continue(running)) };
    let (as_of, small) = (cx.as_of(running.partition)?, READ_ROWS_MAX.min(cx.options.entries_max / 2));
    Ok(match cx.replica.count(cx.overlay, &running.request.key, own, as_of, small)? {
        Counted::Entries(count @ 1..) => {
            running.note_read(cx, None)?;
            Break(Next::Finish(running, Ok(Reply::Integer(count as i64))))
        }
        Counted::Unfinished if running.remaining_us(cx) > running.request.timeout_us / 2 => Break(pause(cx, running)),
        Counted::Entries(_) | Counted::Unfinished | Counted::Unknown => Continue(running),
    })
}
