//! The client's options for serial, bounded-staleness and session calls, and for a fallback level.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use super::calls::Success;
use super::{Answer, CallSettings, Client, ClientError, boolean, proof};
use crate::data::choices::Choices;
use crate::data::consistency::Level;
use crate::data::op::{Condition, Op, Request, SetExpiry};
use crate::data::terms::{Proof, TermsError};
use crate::data::token::SessionToken;
use crate::wire::client::ClientTerms;

impl Client {
    /// Returns a clone whose calls on keys are linearizable, provided that all writes to those keys are serial. A call
    /// fails unless a majority of its key's owners is reachable. Scans are not affected.
    pub fn serial(&self) -> Self {
        Self { settings: CallSettings { serial: Some(true), ..self.settings }, ..self.clone() }
    }

    /// Returns a clone whose reads are not serial, even if their key has a policy. Writes always follow the policy.
    pub fn non_serial(&self) -> Self {
        Self { settings: CallSettings { serial: Some(false), ..self.settings }, ..self.clone() }
    }

    /// Returns a clone whose reads of keys include every write that a majority of the owners held `age` earlier. One
    /// replica answers if it can prove that. Writes and scans are not affected.
    pub fn max_age(&self, age: Duration) -> Self {
        let max_age_ms = Some(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        Self { settings: CallSettings { max_age_ms, ..self.settings }, ..self.clone() }
    }

    /// Returns a clone whose calls settle for `level` if their node reaches too few others. The receipt of such a call is
    /// [degraded](crate::data::consistency::Receipt::is_degraded). `None` turns the fallback of a key's policy off. Serial
    /// calls and scans are not affected.
    pub fn fallback(&self, level: Option<Level>) -> Self {
        self.choosing(Choices { fallback: level.into(), ..Choices::default() })
    }

    /// Returns a clone that begins a new session, which its own clones share. Each call on a key follows everything that
    /// the session has read from that key or written to it. The clone reads at level `one`; call
    /// [`with`](Client::with) afterwards for another level.
    pub fn session(&self) -> Self {
        self.resume_session(SessionToken::default())
    }

    /// Like [`session`](Client::session), but continues the session of `token`, which may come from any interface.
    pub fn resume_session(&self, token: SessionToken) -> Self {
        self.choosing(Choices { read: Some(Level::Count(1)), ..Choices::default() }).in_session(token)
    }

    /// Returns this client with the session of `token`, and with its levels unchanged.
    pub(crate) fn in_session(self, token: SessionToken) -> Self {
        Self { session: Some(Arc::new(Mutex::new(token))), ..self }
    }

    /// Returns the session's current token, or `None` if this client has no session.
    pub fn session_token(&self) -> Option<SessionToken> {
        self.token().map(|token| token.clone())
    }

    /// Makes the session's later calls follow those of `token` too.
    ///
    /// # Errors
    /// Fails if this client has no session, or if the two tokens belong to different clusters.
    pub fn merge_session(&self, token: &SessionToken) -> Result<(), TermsError> {
        let no_session = || TermsError::Conflict("the client has no session; use Client::resume_session".into());
        self.token().ok_or_else(no_session)?.merge(token)
    }

    /// Writes a string if the key holds the string `expected`, and returns whether it did. The call is serial. In a
    /// session, the key needs a policy.
    pub async fn set_if_equal(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl Into<Bytes>,
        value: impl Into<Bytes>,
        expiry: SetExpiry,
    ) -> Result<Answer<bool>, ClientError> {
        let client = if self.session.is_some() { self.clone() } else { self.serial() }.if_equal(Some(expected.into()));
        let op = Op::Set { value: value.into(), expiry, condition: Condition::Always, old: false };
        boolean(client.request(key, op).await?)
    }

    /// Returns this client with the condition that a key holds the string `expected`.
    pub(crate) fn if_equal(self, expected: Option<Bytes>) -> Self {
        Self { expected, ..self }
    }

    fn token(&self) -> Option<MutexGuard<'_, SessionToken>> {
        self.session.as_ref().map(|token| token.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs a request with this client's terms, and passes its proof to the session and to a caller that wants it.
    pub(super) async fn call(&self, request: &mut Request, timeout: Duration) -> Result<Success, ClientError> {
        let is_read = request.is_read();
        let terms = ClientTerms {
            serial: self.settings.serial.filter(|is_serial| *is_serial || is_read),
            max_age_ms: self.settings.max_age_ms.filter(|_| is_read),
            session: self.session_token(),
            if_equal: self.expected.clone(),
        };
        let own = Some(self.settings.own).filter(|own| *own != Choices::implied(request.consistency));
        let terms = (terms != ClientTerms::default() || proof::is_wanted()).then_some(&terms);
        let mut proof = Proof::default();
        let result = self.calls.request(request, terms, own, &mut proof, timeout).await;
        if let Some(mut held) = self.token() {
            // This fails only if another cluster's token was merged meanwhile, and the nodes then refuse every call.
            let _ = proof.advance(&mut held, terms.and_then(|terms| terms.session.as_ref()));
        }
        if terms.is_some() {
            proof::report(proof);
        }
        result
    }
}
