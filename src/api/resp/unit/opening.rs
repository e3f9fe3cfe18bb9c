//! Takes the locks of a transaction in the same round as its first commands, so that a busy key is held only while they run.
//!
//! A first round finds the owner, which begins to confirm the keys. That round changes nothing, so it can move past a failed owner.

use super::locks::LockRoute;
use super::runner::Runner;
use super::together::{GROUP_MAX, Together};
use crate::api::resp::protocol::outcome::ErrorReply;
use crate::data::op::{Reply, Response};
use crate::host::clock::mono_us;
use crate::node::coordinator::is_declined;

impl Runner {
    /// Returns true if the transaction has its locks and has begun. Otherwise it has neither changed nor taken any key.
    pub(super) async fn open_together(
        &mut self,
        locks: &LockRoute,
        together: &mut Together,
    ) -> Result<bool, ErrorReply> {
        // The owner may change during a long wait, so each attempt looks for it again.
        while together.has_group()
            && let Some(owner) = locks.prepare(&self.backend, GROUP_MAX).await?
        {
            self.check_client()?;
            let mut requests = locks.assume(owner, |earlier| together.place(earlier));
            let (takes, group, sent_us) = (requests.len(), self.next_group(together), mono_us());
            requests.extend(group.iter().zip(takes..).map(|(member, at)| member.enveloped(together.place(at))));
            let mut grants = self.submit_in_order(requests).await;
            let responses = grants.split_off(takes);
            let may_have_written = group.first().is_some_and(|first| first.may_have_written(&responses[0]));
            if has_begun(&grants, may_have_written) {
                self.take_responses(together, group.into_iter().zip(responses).collect(), sent_us).await;
                return Ok(true);
            }
            // A longer wait for a later key needs reservations, which let other commands use the earlier keys meanwhile.
            let Ok(Reply::Integer(holder)) = grants[0].result else {
                return Ok(locks.withdraw(None).map(|()| false)?);
            };
            locks.withdraw(Some(holder as u64))?;
        }
        Ok(false)
    }
}

/// Returns true if the transaction has its keys, or may have had them and changed data. `grants` are the responses to its `Take`s.
fn has_begun(grants: &[Response], may_have_written: bool) -> bool {
    let is_granted = |grant: &Response| grant.result == Ok(Reply::Bool(true));
    let is_refused = |grant: &Response| grant.result.as_ref().map_or_else(is_declined, |_| !is_granted(grant));
    grants.iter().all(is_granted) || may_have_written && !grants.iter().any(is_refused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::RequestError;

    #[test]
    fn a_lost_reply_does_not_make_a_refused_transaction_begin() {
        let (granted, held) = (Ok(Reply::Bool(true)), Ok(Reply::Integer(5)));
        let lost = Err(RequestError::Disconnected { node: "n1".into(), mutation: false });
        for (results, may_have_written, expected) in [
            ([&granted, &granted], false, true),
            ([&granted, &lost], true, true),
            ([&granted, &lost], false, false),
            ([&held, &lost], true, false),
        ] {
            let grants = results.map(|result| Response { result: result.clone(), receipt: Default::default() });
            assert_eq!(has_begun(&grants, may_have_written), expected, "{results:?}, {may_have_written}");
        }
    }
}
