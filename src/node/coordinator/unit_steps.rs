//! Keeps the order of the commands that a transaction sends together (*steps*).
//!
//! A write on a confirmed copy is never corrected, so the next step can run as soon as the write is stored here, and the
//! steps share one round trip. The owner declines a step that arrives out of order or finds no confirmation, and then all
//! later ones. The driver sends those again one by one. The transaction's last step releases the key, so the next unit need not
//! wait for the replication.

use super::request::InFlightRequest;
use super::{Coordinator, RequestContext};
use crate::data::op::RequestError;
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;

/// The error text of a step that has not run. Nodes match on it: never change it.
const DECLINED: &str = "the command must wait for the one before it";

/// A request's place among the steps of its transaction.
#[derive(Clone, Copy)]
pub(super) enum Step {
    Offered { number: u32, is_first: bool, is_last: bool },
    Running { number: u32, is_last: bool },
}

/// Returns true if the owner has declined a step.
pub(crate) fn is_declined(error: &RequestError) -> bool {
    matches!(error, RequestError::Overloaded(cause) if cause == DECLINED)
}

impl Coordinator {
    /// Returns the request, unless it is a step that must be declined.
    pub(super) fn pass_step(
        &mut self,
        cx: &mut RequestContext,
        mut running: Box<InFlightRequest>,
    ) -> Result<Option<Box<InFlightRequest>>, StoreError> {
        let Some(Step::Offered { number, is_first, is_last }) = running.unit.step else { return Ok(Some(running)) };
        let next = self.units.next_step(&running).and_then(Option::take);
        let is_next = is_first || next == Some(number) || cx.options.planted == InjectedBug::StepsUnordered;
        if is_next && running.confirmed.is_some() {
            running.unit.step = Some(Step::Running { number, is_last });
            return Ok(Some(running));
        }
        self.finish(cx, running, Err(RequestError::Overloaded(DECLINED.into())))?;
        Ok(None)
    }

    /// Lets the step after `running` begin, or releases the key, if `running` is a step.
    #[inline]
    pub(super) fn complete_step(&mut self, running: &mut InFlightRequest, now_us: u64) {
        let Some(Step::Running { number, is_last }) = running.unit.step.take() else { return };
        if let Some(hold) = running.hold().filter(|_| is_last) {
            self.units.release(&running.request.key, hold, now_us);
        } else if let Some(next) = self.units.next_step(running) {
            *next = number.checked_add(1);
        }
    }
}
