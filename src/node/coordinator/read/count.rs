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

/// Answers a count for which the local replica suffices. Returns the request if it must read the rows instead.
pub(super) fn count_locally(cx: &mut RequestContext, mut running: Box<InFlightRequest>) -> Result<Gate, StoreError> {
    // The fork of a serial leader lasts for one proposal, so it keeps no count.
    let may_keep = cx.replica.incarnation != Incarnation::SERIAL && running.paging.walk.is_none();
    let (OwnRows::Of(own), true) = (running.needs.rows, may_keep) else { return Ok(Continue(running)) };
    let as_of = cx.as_of(running.partition)?;
    Ok(match cx.replica.count(cx.overlay, &running.request.key, own, as_of, cx.options.entries_max)? {
        Counted::Entries(count) => {
            running.note_read(cx, None)?;
            Break(Next::Finish(running, Ok(Reply::Integer(count as i64))))
        }
        Counted::Unfinished if running.remaining_us(cx) > running.request.timeout_us / 2 => Break(pause(cx, running)),
        Counted::Unfinished | Counted::Unknown => Continue(running),
    })
}
