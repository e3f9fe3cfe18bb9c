//! Turns credentials into a [`Caller`].

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::caller::{Caller, Proof};
use super::denials::Reason;
use super::throttle::Source;
use super::{Access, Origin, Protocol, lock};
use crate::data::acl::password::{PasswordHash, Salt, Secret};
use crate::data::acl::{DEFAULT_USER, Denial, NAME_BYTES_MAX, printable, user_name};
use crate::host::clock;
use crate::net::link::Link;

/// The longest wait for the check of a password. It is shorter than the time that a RESP client has to authenticate.
const LOGIN_WAIT: Duration = Duration::from_secs(8);
/// Replaces a name that no user has in the logs. Such a name may be a password, sent in the wrong position.
const UNKNOWN_USER: &str = "(unknown)";
/// Maximum number of remembered password hashes.
const HASHES_MAX: usize = 8_192;

/// Computes password hashes on one blocking thread at a time, and remembers them: an HTTP client sends its password
/// with every request, and a connection pool with every connection.
pub(super) struct Hasher {
    known: Mutex<HashMap<(Salt, Secret), PasswordHash>>,
    thread: Arc<Semaphore>,
}

impl Default for Hasher {
    fn default() -> Self {
        Self { known: Mutex::default(), thread: Arc::new(Semaphore::new(1)) }
    }
}

impl Hasher {
    /// Returns `None` only if the runtime is stopping.
    async fn hash(&self, salt: Salt, secret: Secret) -> Option<PasswordHash> {
        let known = lock(&self.known).get(&(salt, secret)).copied();
        if known.is_some() {
            return known;
        }
        // The thread holds the permit, because it keeps running if the login is cancelled.
        let permit = self.thread.clone().acquire_owned().await.ok()?;
        let (hash, _) = tokio::task::spawn_blocking(move || (salt.hash(&secret), permit)).await.ok()?;
        let mut known = lock(&self.known);
        if known.len() >= HASHES_MAX {
            known.clear();
        }
        known.insert((salt, secret), hash);
        Some(hash)
    }
}

impl Access {
    /// Returns the caller for a client that gives no credentials: `default`, if that user needs no password.
    pub(crate) fn anonymous(&self, origin: Origin) -> Result<Caller, Denial> {
        let users = self.current();

        let user = users
            .by_name
            .get(DEFAULT_USER)
            .filter(|user| user.is_enabled && self.needs_no_password(DEFAULT_USER, user));
        let logouts = user.ok_or(Denial::Unauthenticated)?.logouts;
        let logouts = users.is_complete.then_some(logouts);
        Ok(Caller::new(self, DEFAULT_USER.to_owned(), origin, Proof::Nothing, logouts))
    }

    /// Returns the caller for the certificate of a QUIC client.
    pub(crate) fn link(&self, link: &Link) -> Caller {
        let origin = Origin { protocol: Protocol::Quic, address: Some(link.remote()) };
        let (name, proof) = match link.user() {
            Some(user) => (printable(user.as_bytes(), NAME_BYTES_MAX), Proof::UserCertificate),
            None => (format!("certificate:{}", link.peer().name()), Proof::Certificate { is_admin: link.is_admin() }),
        };
        Caller::new(self, name, origin, proof, None)
    }

    /// Checks a user name and a password. A wrong password is logged, is refused only after a pause, and delays the
    /// next check for that user from that address.
    pub(crate) async fn login(&self, user: &[u8], password: &[u8], origin: Origin) -> Result<Caller, Denial> {
        let users = self.current();
        if !users.is_complete && user != DEFAULT_USER.as_bytes() {
            return Err(Denial::NotReady);
        }
        // All unknown names share one source, so that invented names cannot fill the throttle's table.
        let name = user_name(user).filter(|name| users.by_name.contains_key(*name)).unwrap_or_default();
        let source = self.shared.throttle.source(origin.address, name, clock::mono_us());
        let checked = self.check_in_turn(&source, name, Secret::of(password), origin);
        let checked = tokio::time::timeout(LOGIN_WAIT, checked).await;
        if let Ok(Some(caller)) = checked {
            return Ok(caller);
        }
        let logged = if name.is_empty() { UNKNOWN_USER } else { name };
        self.shared.denials.record(Reason::Login, "AUTH".to_owned(), logged.as_bytes(), origin);
        if checked.is_err() {
            return Err(Denial::Throttled);
        }
        tokio::time::sleep(source.pause()).await;
        Err(Denial::WrongPassword)
    }

    /// Waits until `source` (a client address and user) may guess again, then checks the password. If the wait came
    /// after the check, a client could treat a slow reply as a refusal and at once guess on another connection.
    async fn check_in_turn(&self, source: &Source, name: &str, secret: Secret, origin: Origin) -> Option<Caller> {
        if !source.has_refused(&secret) {
            let _turn = source.turn().await;
            if !source.has_refused(&secret) {
                let wait = source.wait(clock::mono_us());
                if !wait.is_zero() {
                    tokio::time::sleep(wait).await;
                }
                // The guess counts as a failure until it succeeds, so that cancelling it gains nothing.
                let before = source.begin_guess(clock::mono_us());
                let caller = self.check(name, secret, origin).await;
                source.end_guess(before, secret, caller.is_some());
                return caller;
            }
        }
        // Repeating a refused password reveals nothing, so a client with an outdated password delays no other client.
        self.check(name, secret, origin).await
    }

    async fn check(&self, name: &str, secret: Secret, origin: Origin) -> Option<Caller> {
        let mut users = self.current();
        let mut user = users.by_name.get(name)?.clone();
        let proof = if self.needs_no_password(name, &user) {
            Proof::Nothing
        } else if self.has_configured_passwords(name, &user) && secret.is_among(&self.configured) {
            Proof::ConfiguredPassword
        } else if user.passwords.is_empty() {
            return None;
        } else {
            let hash = self.shared.hasher.hash(user.salt, secret).await?;
            // The password may have been revoked in the meantime.
            users = self.current();
            user = users.by_name.get(name)?.clone();
            hash.is_among(&user.passwords).then_some(Proof::Password)?
        };
        let logouts = users.is_complete.then_some(user.logouts);
        user.is_enabled.then(|| Caller::new(self, name.to_owned(), origin, proof, logouts))
    }
}
