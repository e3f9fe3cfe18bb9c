//! Applies the flags for serial, bounded-staleness and session requests, and collects the proofs of the replies.

use std::ops::Deref;

use super::CliError;
use super::args::terms::TermsArgs;
use crate::client::{Answer, Client, ClientError, Proof, WithProof};
use crate::data::choices::Choices;

/// An answer with its proof.
pub(super) struct Proven<T> {
    answer: Answer<T>,
    pub proof: Proof,
}

impl<T> Deref for Proven<T> {
    type Target = Answer<T>;

    fn deref(&self) -> &Answer<T> {
        &self.answer
    }
}

/// Runs a call of the client.
pub(super) async fn prove<T>(
    call: impl Future<Output = Result<Answer<T>, ClientError>>,
) -> Result<Proven<T>, CliError> {
    let (answer, proof) = call.with_proof().await.map_err(ClientError::from)?;
    Ok(Proven { answer, proof })
}

impl TermsArgs {
    /// Fails if a write has a flag that only a read can obey.
    pub(super) fn check(&self, is_write: bool) -> Result<(), CliError> {
        match self.serial {
            _ if is_write && self.max_age.is_some() => Err(CliError::usage("--max-age applies only to reads")),
            Some(false) if is_write => Err(CliError::usage("--no-serial applies only to reads")),
            _ => Ok(()),
        }
    }

    /// Returns `client` with these options.
    pub(super) fn apply(self, client: Client) -> Client {
        let mut client = client.choosing(Choices { fallback: self.fallback, ..Choices::default() });
        if let Some(is_serial) = self.serial {
            client = if is_serial { client.serial() } else { client.non_serial() };
        }
        if let Some(age) = self.max_age {
            client = client.max_age(age);
        }
        if let Some(token) = self.session {
            client = client.in_session(token);
        }
        client.if_equal(self.if_equal)
    }
}
