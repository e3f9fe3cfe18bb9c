//! Returns the [`Proof`] of a call, for which `Answer` and `ClientError` have no field.

use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::task::futures::TaskLocalFuture;

use super::ClientError;
use crate::data::op::RequestError;
use crate::data::terms::{Proof, TermsError};

tokio::task_local! {
    /// The combined proof of the requests that the innermost [`Proving`] future has made.
    static PROOF: Mutex<Proof>;
}

pub(super) fn is_wanted() -> bool {
    PROOF.try_with(|_| ()).is_ok()
}

pub(super) fn report(later: Proof) {
    let _ = PROOF.try_with(|proof| {
        let mut proof = proof.lock().unwrap_or_else(PoisonError::into_inner);
        *proof = std::mem::take(&mut *proof).and(later);
    });
}

/// Adds [`with_proof`](WithProof::with_proof) to the calls of a [`Client`](super::Client).
///
/// ```no_run
/// use tidewater::client::{Client, ProofError, WithProof};
/// # async fn example(client: Client) -> Result<(), ProofError> {
/// let (id, proof) = client.serial().increment("orders", 1).with_proof().await?;
/// println!("order {} at position {:?}", id.value, proof.position);
/// # Ok(())
/// # }
/// ```
pub trait WithProof: Future + Sized {
    /// Makes the call return its proof beside its answer, and the exact cause if its terms cannot be met.
    fn with_proof(self) -> Proving<Self> {
        Proving(Box::pin(PROOF.scope(Mutex::default(), self)))
    }
}

impl<T, F: Future<Output = Result<T, ClientError>>> WithProof for F {}

/// The future of [`WithProof::with_proof`].
#[must_use = "a call runs only while it is awaited"]
pub struct Proving<F>(Pin<Box<TaskLocalFuture<Mutex<Proof>, F>>>);

impl<T, F: Future<Output = Result<T, ClientError>>> Future for Proving<F> {
    type Output = Result<(T, Proof), ProofError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(self.0.as_mut().poll(context));
        let proof = self.0.as_mut().take_value().unwrap_or_default();
        let proof = proof.into_inner().unwrap_or_else(PoisonError::into_inner);
        Poll::Ready(match result {
            Ok(answer) => Ok((answer, proof)),
            Err(error) => {
                let terms = error.refusal().and_then(RequestError::terms);
                Err(ProofError { error, terms })
            }
        })
    }
}

/// The error of a call that was made [`with_proof`](WithProof::with_proof).
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
#[non_exhaustive]
pub struct ProofError {
    /// The call's usual error, which says whether a write may have been applied.
    pub error: ClientError,
    /// The exact cause, if the call failed because of its serial, age or session options.
    pub terms: Option<TermsError>,
}

impl From<ProofError> for ClientError {
    fn from(failure: ProofError) -> Self {
        failure.error
    }
}
