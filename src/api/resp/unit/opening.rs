//! Takes the turns of a transaction in the same round as its first commands, so that a busy key is held only while they run.
//!
//! A first round finds the owner, which begins to confirm the keys. That round changes nothing, so it can move past a failed owner.

use super::lease::LeaseRoute;
use super::runner::Runner;
use super::together::{GROUP_MAX, Together};
use crate::api::backend::Backend;
use crate::api::resp::outcome::ErrorReply;
use crate::data::op::Reply;
use crate::host::clock::mono_us;

impl<B: Backend> Runner<B> {
    /// Returns true if the transaction has its turns and has begun. Otherwise it has neither changed nor taken any key.
    pub(super) async fn open_together(
        &mut self,
        lease: &LeaseRoute,
        together: &mut Together,
    ) -> Result<bool, ErrorReply> {
        if !together.has_group() {
            return Ok(false);
        }
        let Some(owner) = lease.prepare(&self.backend, GROUP_MAX).await? else { return Ok(false) };
        loop {
            self.check_client()?;
            let mut requests = lease.assume(owner, |earlier| together.place(earlier));
            let (takes, group, sent_us) = (requests.len(), self.next_group(together), mono_us());
            requests.extend(group.iter().zip(takes..).map(|(member, at)| member.enveloped(together.place(at))));
            let mut grants = self.submit_in_order(requests).await;
            let responses = grants.split_off(takes);
            // The reply to a request for a turn can be lost although the commands have run.
            if grants.iter().all(|grant| grant.result == Ok(Reply::Bool(true)))
                || group.iter().zip(&responses).any(|(member, response)| member.may_have_written(response))
            {
                self.take_responses(together, group.into_iter().zip(responses).collect(), sent_us).await;
                return Ok(true);
            }
            // A longer wait for a later key needs reservations, which let other commands use the earlier keys meanwhile.
            let Ok(Reply::Integer(holder)) = grants[0].result else {
                lease.withdraw(None)?;
                return Ok(false);
            };
            lease.withdraw(Some(holder as u64))?;
        }
    }
}
