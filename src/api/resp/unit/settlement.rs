//! Counts the writes of a script that their owner has answered before their replication, and collects their outcome.
//!
//! `node::coordinator::unit::deferral` is the owner's part. A script defers only writes of one slot at one owner. It settles them
//! before a write elsewhere, before a message, and before its reply, so nothing outside that slot can rest on a write that fails.

use std::sync::Mutex;

use crate::api::dyn_backend::DynBackend;
use crate::api::resp::execute::send_action;
use crate::api::resp::plan::RequestOptions;
use crate::data::consistency::Receipt;
use crate::data::op::{Key, RequestError, Response};
use crate::host::locks::lock_anyway as lock;
use crate::wire::unit::{Action, LockId};

#[derive(Default)]
pub(super) struct Settlement(Mutex<State>);

#[derive(Default)]
struct State {
    /// A key of the unsettled writes, their lock, and their number.
    open: Option<(Key, LockId, u32)>,
    failure: Option<RequestError>,
    /// The weakest receipt of the settled writes.
    receipt: Option<Receipt>,
}

impl Settlement {
    /// Returns true if every deferred write so far has met its level.
    pub fn is_settled(&self) -> bool {
        let state = lock(&self.0);
        state.open.is_none() && state.failure.is_none()
    }

    /// Returns true if a write under `lock_id` may be deferred together with the unsettled ones.
    pub fn admits(&self, lock_id: LockId) -> bool {
        let state = lock(&self.0);
        state.failure.is_none() && state.open.as_ref().is_none_or(|(_, open, _)| *open == lock_id)
    }

    /// Records the response to a write that was sent with `Defer`.
    pub fn record(&self, key: Key, lock_id: LockId, response: &Response) {
        if response.result.is_ok() && response.receipt.acks.is_empty() {
            lock(&self.0).open.get_or_insert((key, lock_id, 0)).2 += 1;
        }
    }

    /// Waits for the unsettled writes. Fails if the outcome of any deferred write is unknown.
    pub async fn settle(&self, backend: &DynBackend, terms: RequestOptions) -> Result<(), RequestError> {
        let open = lock(&self.0).open.take();
        if let Some((key, lock_id, writes)) = open {
            let Response { result, receipt } =
                send_action(backend, &key, Action::Settle { lock_id, writes }, terms).await;
            let mut state = lock(&self.0);
            state.failure = state.failure.take().or(result.err().map(RequestError::in_part));
            state.receipt = state.receipt.take().into_iter().chain([receipt]).min_by_key(Receipt::strength);
        }
        lock(&self.0).failure.clone().map_or(Ok(()), Err)
    }

    pub fn take_receipt(&self) -> Option<Receipt> {
        lock(&self.0).receipt.take()
    }
}
