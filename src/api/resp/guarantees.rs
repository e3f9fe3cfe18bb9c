//! The options `SERIAL`, `MAXAGE`, `SESSION` and `FALLBACK`, and the state that a connection keeps for them.
//!
//! The plain commands of a connection that has never used the options take none of this module's locks.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use super::booking::Losses;
use super::protocol::error::Refusal;
use super::protocol::frame::Frame;
use super::watches::Watches;
use crate::data::choices::{Choice, Choices};
use crate::data::terms::TermsError;
use crate::data::token::SessionToken;
use crate::host::locks::lock_anyway as lock;

const SERIAL_WITH_MAX_AGE: &str =
    "ERR SERIAL yes cannot be combined with MAXAGE, because a serial read is never stale: add SERIAL no or MAXAGE none";
const SERIAL_WITH_SESSION: &str = "ERR SERIAL yes cannot be combined with SESSION, because a serial command follows \
    the serial writes and not a token: add SERIAL auto or SESSION no";

/// A session token that concurrent requests extend.
#[derive(Clone, Default)]
pub(super) struct SharedToken(Arc<Mutex<SessionToken>>);

impl SharedToken {
    pub fn get(&self) -> SessionToken {
        lock(&self.0).clone()
    }

    /// Returns the reply to a command that has brought its own token: `reply` and the next token, unless `reply` is an error.
    pub fn attach(&self, reply: Frame) -> Frame {
        match reply {
            Frame::Error(_) => reply,
            _ => Frame::Array(vec![reply, Frame::text(self.get().to_string())]),
        }
    }

    /// Adds `other`. The token stays unchanged after an error.
    pub fn merge(&self, other: &SessionToken) -> Result<(), TermsError> {
        lock(&self.0).merge(other)
    }

    /// Records that a request with the token `sent` has returned `received`. A node drops the entries that all owners
    /// have, and a merge would keep them, so `received` replaces the token unless another request has changed it.
    pub fn advance(&self, sent: &SessionToken, received: SessionToken) -> Result<(), TermsError> {
        let mut token = lock(&self.0);
        if *token != *sent {
            return token.merge(&received);
        }
        *token = received;
        Ok(())
    }
}

/// The value of the option `SESSION`.
#[derive(Clone)]
pub(super) enum SessionChoice {
    Off,
    /// The token that the connection keeps.
    Connection,
    Token(SessionToken),
}

/// The options that one command gives. A field is `None` if the command inherits that option.
#[derive(Clone, Default)]
pub(super) struct Overrides {
    pub serial: Option<Option<bool>>,
    pub max_age_ms: Option<Option<u64>>,
    pub session: Option<SessionChoice>,
    /// The argument of `SET ... IFEQ`.
    pub if_equal: Option<Bytes>,
}

impl Overrides {
    /// Returns true if the command gives `SERIAL`, `MAXAGE` or `SESSION`.
    pub fn has_options(&self) -> bool {
        self.serial.is_some() || self.max_age_ms.is_some() || self.session.is_some()
    }

    /// Returns true if the command brings its own token, so that its reply must return the next one.
    pub fn has_token(&self) -> bool {
        matches!(self.session, Some(SessionChoice::Token(_)))
    }
}

/// The guarantees that are in force for a connection or command. The fields are those of the requests' `Terms`.
#[derive(Clone, Default)]
pub(super) struct Guarantees {
    pub serial: Option<bool>,
    pub max_age_ms: Option<u64>,
    pub session: Option<SharedToken>,
    pub if_equal: Option<Bytes>,
    /// The options that the connection or the command has named, which override a key's policy.
    pub own: Choices,
    /// True for a part of a transaction or script, whose reads must see the writes of its earlier parts.
    pub is_in_unit: bool,
}

impl Guarantees {
    /// Returns the name of an option that promises something, and the value that turns it off.
    pub fn promise(&self) -> Option<(&'static str, &'static str)> {
        let serial = (self.serial == Some(true)).then_some(("SERIAL", "auto"));
        serial.or(self.session.as_ref().map(|_| ("SESSION", "no"))).or(self.max_age_ms.map(|_| ("MAXAGE", "none")))
    }

    /// Returns true if a key scan must ask a majority of the owners, in place of a session or a maximum age.
    pub fn is_bounded(&self) -> bool {
        self.session.is_some() || self.max_age_ms.is_some()
    }

    /// Ignores the maximum age of a key's policy. A read whose result decides a write must not be stale.
    pub fn without_policy_age(self) -> Self {
        Self { own: Choices { max_age_ms: Choice::Off, ..self.own }, ..self }
    }

    /// Applies the options of a command on `connection`, and refuses those that contradict each other.
    pub fn with(mut self, given: Option<&Overrides>, connection: &ConnectionGuarantees) -> Result<Self, Refusal> {
        let Some(given) = given else { return Ok(self) };
        // A serial read satisfies any inherited bound.
        let inherited_age = self.max_age_ms.filter(|_| given.serial != Some(Some(true)));
        self.max_age_ms = given.max_age_ms.unwrap_or(inherited_age);
        self.own.max_age_ms = if given.max_age_ms.is_some() { Choice::Off } else { self.own.max_age_ms };
        self.serial = given.serial.unwrap_or(self.serial);
        self.if_equal = given.if_equal.clone();
        match &given.session {
            None => {}
            Some(SessionChoice::Off) => self.session = None,
            Some(SessionChoice::Connection) => self.session = Some(connection.token()),
            Some(SessionChoice::Token(token)) => self.session = Some(SharedToken(Arc::new(token.clone().into()))),
        }
        match self.serial {
            Some(true) if self.max_age_ms.is_some() => Err(SERIAL_WITH_MAX_AGE.into()),
            Some(true) if self.session.is_some() => Err(SERIAL_WITH_SESSION.into()),
            _ => Ok(self),
        }
    }
}

/// The entries that the guarantees add to a command's receipt.
#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct Evidence {
    pub position: Option<u64>,
    pub age_ms: Option<u64>,
    /// The prefixes of the policies of the command's keys.
    pub policies: Vec<Bytes>,
}

/// The guarantees, session token and watched keys of one connection.
#[derive(Default)]
pub(super) struct ConnectionGuarantees {
    /// True once the connection has chosen a guarantee or watched a key.
    is_used: AtomicBool,
    /// Its `own` options count even if `is_used` is false, because they matter only beside a policy or a fallback level.
    chosen: Mutex<Guarantees>,
    token: Mutex<SharedToken>,
    watches: Mutex<Watches>,
    losses: Mutex<Losses>,
    /// The ticket of the command whose receipt the session holds.
    receipt_ticket: AtomicU64,
    /// The latest command that has evidence, by its ticket. Pipelined commands finish in any order.
    evidence: Mutex<(u64, Evidence)>,
}

impl ConnectionGuarantees {
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Returns the guarantees that the connection's commands inherit.
    pub fn chosen(&self) -> Guarantees {
        lock(&self.chosen).clone()
    }

    /// Records that the connection has named these options.
    pub fn name(&self, named: Choices) {
        let own = &mut lock(&self.chosen).own;
        *own = named.or(*own);
        self.is_used.fetch_or(named.fallback.value().is_some(), Ordering::Relaxed);
    }

    /// Changes the connection's guarantees. Nothing changes after an error.
    pub fn choose(&self, given: &Overrides) -> Result<(), Refusal> {
        let (before, names_age) = (self.chosen(), given.max_age_ms.is_some());
        // The bound must not vanish unnoticed, because it would still be missing after `SERIAL auto`.
        let given = Overrides { max_age_ms: given.max_age_ms.or(Some(before.max_age_ms)), ..given.clone() };
        let mut chosen = before.clone().with(Some(&given), self)?;
        if !names_age {
            chosen.own = before.own;
        }
        if let Some(token) = &chosen.session {
            *lock(&self.token) = token.clone();
        }
        *lock(&self.chosen) = chosen;
        self.is_used.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub fn token(&self) -> SharedToken {
        lock(&self.token).clone()
    }

    pub fn watches(&self) -> MutexGuard<'_, Watches> {
        lock(&self.watches)
    }

    pub fn losses(&self) -> MutexGuard<'_, Losses> {
        lock(&self.losses)
    }

    /// Like [`Self::watches`], for a caller that adds keys.
    pub fn start_watching(&self) -> MutexGuard<'_, Watches> {
        self.is_used.store(true, Ordering::Relaxed);
        self.watches()
    }

    /// Returns true if a client that reconnected by itself would lose a guarantee without noticing.
    pub fn would_be_lost(&self) -> bool {
        let chosen = self.chosen();
        chosen.serial.is_some()
            || chosen.promise().is_some()
            || chosen.own.fallback != Choice::Open
            || self.token().get() != SessionToken::default()
            || self.watches().has_positions()
    }

    /// Restores the state of a new connection.
    pub fn reset(&self) {
        self.is_used.store(false, Ordering::Relaxed);
        *lock(&self.chosen) = Guarantees::default();
        *lock(&self.token) = SharedToken::default();
        *self.losses() = Losses::default();
        self.watches().clear();
    }

    pub fn record_evidence(&self, ticket: u64, evidence: Evidence) {
        let mut latest = lock(&self.evidence);
        if ticket >= latest.0 {
            *latest = (ticket, evidence);
        }
    }

    /// Records that the session holds the receipt of the command with this ticket.
    #[inline]
    pub fn record_receipt(&self, ticket: u64) {
        self.receipt_ticket.store(ticket, Ordering::Relaxed);
    }

    /// Returns the evidence that belongs to the session's receipt. No command may be in flight.
    pub fn evidence(&self) -> Evidence {
        let (ticket, evidence) = &*lock(&self.evidence);
        if *ticket == self.receipt_ticket.load(Ordering::Relaxed) { evidence.clone() } else { Evidence::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_shows_only_the_evidence_of_its_own_command() {
        let connection = ConnectionGuarantees::default();
        let at = |position| Evidence { position: Some(position), ..Evidence::default() };
        connection.record_evidence(2, at(20));
        connection.record_evidence(1, at(10));
        connection.record_receipt(2);
        assert_eq!(connection.evidence(), at(20));
        connection.record_receipt(3);
        assert_eq!(connection.evidence(), Evidence::default());
    }
}
