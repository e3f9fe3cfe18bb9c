//! Blocking commands outside transactions and scripts.
//!
//! A waiter checks its keys in order, and sleeps until `host::wakeups` reports a write or a poll is due. No request stays
//! open meanwhile, so the wait does not depend on any owner.
//!
//! The waiter is a task that outlives its connection. Once it has sent a pop, it learns the outcome, and then either the
//! connection confirms that it has written the reply or the waiter puts the elements back (see `recovery`).

mod awaited_keys;
mod streams;
mod waiter;

pub(super) use awaited_keys::AwaitedKeys;
pub(super) use waiter::Waiter;
