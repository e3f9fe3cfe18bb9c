//! Password hashes: `PBKDF2-HMAC-SHA256(SHA-256(password), salt)`.
//!
//! The inner SHA-256 is the hash that Redis stores, so a user can be copied from Redis without its password.

use std::fmt;
use std::num::NonZeroU32;

use ring::{digest, pbkdf2};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

/// The PBKDF2 iteration count for new users.
const ROUNDS: u32 = 100_000;

/// The unsalted SHA-256 of a password. It is as secret as the password, and is never stored or sent.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Secret(…)")
    }
}

impl Secret {
    pub(crate) fn of(password: &[u8]) -> Self {
        Self(sha256(password))
    }

    /// Returns true if `secrets` contains this one, in a time that does not depend on their contents.
    pub(crate) fn is_among(&self, secrets: &[Secret]) -> bool {
        is_among(&self.0, secrets.iter().map(|secret| &secret.0))
    }
}

/// The stored form of a password.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct PasswordHash([u8; 32]);

/// The start of a [`PasswordHash`], by which `ACL GETUSER` lists a password and `ACL SETUSER` can remove it.
pub(crate) type Fingerprint = [u8; 8];

impl PasswordHash {
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        std::array::from_fn(|at| self.0[at])
    }

    /// Returns true if `hashes` contains this one, in a time that does not depend on their contents.
    pub(crate) fn is_among<'a>(&self, hashes: impl IntoIterator<Item = &'a PasswordHash>) -> bool {
        is_among(&self.0, hashes.into_iter().map(|hash| &hash.0))
    }
}

/// The salt and the cost of one user's password hashes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Salt {
    bytes: [u8; 16],
    rounds: u32,
}

impl Salt {
    /// Derives a new user's salt from the cluster and the user name. A random salt would not do: tools send the same
    /// `ACL SETUSER` to all nodes at once, and a password survives the merge only if those nodes computed equal hashes.
    pub(crate) fn new(cluster: &str, origin: u64, user: &str) -> Self {
        let hash = sha256(format!("tidewater {cluster} {origin:016x} {user}").as_bytes());
        Self { bytes: std::array::from_fn(|at| hash[at]), rounds: ROUNDS }
    }

    /// Hashes a password. With a salt from [`Salt::new`] this is slow on purpose, so run it on a blocking thread.
    pub(crate) fn hash(&self, secret: &Secret) -> PasswordHash {
        let (rounds, mut hash) = (NonZeroU32::new(self.rounds).unwrap_or(NonZeroU32::MIN), [0; 32]);
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, &self.bytes, &secret.0, &mut hash);
        PasswordHash(hash)
    }
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    let hash = digest::digest(&digest::SHA256, bytes);
    std::array::from_fn(|at| hash.as_ref()[at])
}

fn is_among<'a>(given: &[u8; 32], all: impl Iterator<Item = &'a [u8; 32]>) -> bool {
    all.fold(false, |found, other| found | bool::from(given[..].ct_eq(&other[..])))
}
