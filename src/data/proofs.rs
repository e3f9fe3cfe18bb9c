//! Combines the proofs of a command that takes several requests, and adds a proof to a session.

use super::terms::{Proof, TermsError};
use super::token::SessionToken;

impl Proof {
    /// Returns the prefix of the policy that covers the request's key, if one does.
    pub fn policy_prefix(&self) -> Option<&[u8]> {
        self.policy.as_ref().map(|policy| &policy.prefix[..])
    }

    /// Updates the token `held` after a request that carried the token `sent`. The reply's token replaces an unchanged
    /// one, because a merge would bring back the entries that the node has dropped.
    pub(crate) fn advance(&self, held: &mut SessionToken, sent: Option<&SessionToken>) -> Result<(), TermsError> {
        match &self.session {
            Some(token) if sent == Some(&*held) => held.clone_from(token),
            Some(token) => held.merge(token)?,
            None => {}
        }
        Ok(())
    }

    /// Returns the proof of a command that made this request and then the `later` one.
    pub(crate) fn and(self, later: Self) -> Self {
        let session = match (self.session, later.session) {
            (Some(mut merged), Some(token)) => Some(if merged.merge(&token).is_ok() { merged } else { token }),
            (earlier, token) => token.or(earlier),
        };
        Self {
            position: later.position.or(self.position),
            age_ms: later.age_ms.max(self.age_ms),
            session,
            time_ms: later.time_ms.or(self.time_ms),
            policy: later.policy.or(self.policy),
        }
    }
}
