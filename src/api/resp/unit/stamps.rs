//! Queues a transaction at all of its keys, so that it holds none of them while a message travels to another slot.
//!
//! `node::coordinator::unit::stamps` is the owners' part.

use std::time::Duration;

use super::bundle::Remaining;
use super::locks::{KEYS_AT_ONCE, Locks};
use super::order::common_slot;
use super::runner::Runner;
use crate::api::resp::plan::RequestOptions;
use crate::api::resp::protocol::outcome::ErrorReply;
use crate::data::op::Key;
use crate::host::clock::mono_us;
use crate::host::runtime;

impl Runner {
    /// Gives a transaction on several slots its stamp, and returns the locks for which it is queued. Returns `None` if it must take
    /// its locks before it begins.
    pub(super) async fn take_stamp(
        &mut self,
        remaining: &mut Remaining,
        keys: &[Key],
        terms: RequestOptions,
    ) -> Result<Option<Locks>, ErrorReply> {
        let is_known = remaining.steps.iter().all(|(_, step)| self.bundled(step).is_some());
        if !is_known || keys.len() > KEYS_AT_ONCE || common_slot(keys).is_some() {
            return Ok(None);
        }
        let first_key = remaining.steps.front().and_then(|(_, step)| self.bundled(step)).map(|(key, _)| key.clone());
        let Some(first_key) = first_key else { return Ok(None) };
        let (until_us, mut busy) = (mono_us().saturating_add(terms.timeout_us / 2), None::<Key>);
        while mono_us() < until_us {
            // Dropping the locks withdraws the proposals. A busy key comes first, so that no other queue waits for it.
            let locks = self.declare(keys.to_vec(), None, terms);
            let (first, others): (Vec<Key>, Vec<Key>) =
                keys.iter().cloned().partition(|key| Some(key) == busy.as_ref());
            let mut stamp = 0;
            busy = locks.route.propose(&self.backend, first, &mut stamp).await?;
            if busy.is_none() {
                busy = locks.route.propose(&self.backend, others, &mut stamp).await?;
            }
            if busy.is_none() {
                // A client that has seen the first write must not get a lower stamp at another key. Only a failing owner is late.
                let announced = locks.route.announce(&self.backend, stamp, &first_key);
                let _ = runtime::timeout(Duration::from_micros(terms.timeout_us / 4), announced).await;
            }
            self.check_client()?;
            if busy.is_none() {
                remaining.stamp = Some(stamp);
                return Ok(Some(locks));
            }
        }
        Ok(None)
    }
}
