//! Sends a request with the guarantees of its command, and collects the proofs that come back.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::api::backend::Backend;
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::guarantees::{Evidence, Guarantees};
use crate::data::collect::CollectTree;
use crate::data::consistency::{Consistency, Level};
use crate::data::op::{Key, Request, RequestError, Response};
use crate::data::terms::{Proof, Terms, TermsError};
use crate::host::locks::lock_anyway as lock;
use crate::host::reply::HungUp;

/// The proofs of all requests of a command, transaction or script.
#[derive(Default)]
pub(super) struct Findings {
    pub evidence: Evidence,
    /// True once a request may have settled for its fallback level.
    pub has_settled: bool,
}

#[derive(Clone)]
pub(super) struct Sender {
    pub backend: DynBackend,
    pub guarantees: Guarantees,
    pub findings: Arc<Mutex<Findings>>,
}

impl Sender {
    /// Submits a request that is not part of a serial unit. Also returns the request's position, if it has one.
    pub async fn send(&self, mut request: Request, hung_up: &Arc<HungUp>) -> (Response, Option<u64>) {
        let Guarantees { serial, max_age_ms, ref session, ref if_equal, own, is_in_unit } = self.guarantees;
        // The token is read only now, so that it includes the earlier commands of the pipeline on this key.
        let sent = session.as_ref().map(|token| token.get());
        let mut terms =
            Terms { serial, max_age_ms, session: sent.clone(), if_equal: if_equal.clone(), ..Terms::default() };
        let (mut response, proof) = match self.backend.member() {
            Some(node) => {
                node.complete(&mut request, &mut terms, own);
                // A copy within the age of the command or of its policy may still lack the unit's own writes.
                let is_strict = terms.max_age_ms.take_if(|_| is_in_unit).is_some();
                if is_strict {
                    request.consistency = strict_read(own.read, node.view().layout.replicas);
                }
                let has_fallback = terms.fallback.is_some();
                let (response, proof) = node.submit_terms(request, terms, hung_up).await;
                if has_fallback && response.result.is_ok() && response.receipt.is_degraded() {
                    lock(&self.findings).has_settled = true;
                }
                if is_strict && response.result.is_ok() && !response.receipt.is_degraded() {
                    lock(&self.findings).evidence.age_ms = Some(0);
                }
                (response, proof)
            }
            None if terms == Terms::default() => (self.backend.submit(request, hung_up).await, None),
            None => (refused(TermsError::without_cluster().into()), None),
        };
        let Some(Proof { position, age_ms, session: received, .. }) = proof else {
            return (response, None);
        };
        if let (Some(token), Some(sent), Some(received)) = (session, sent, received)
            && let Err(error) = token.advance(&sent, received)
        {
            response.result = Err(RequestError::from(error).in_part());
        }
        let evidence = &mut lock(&self.findings).evidence;
        (evidence.position, evidence.age_ms) = (evidence.position.max(position), evidence.age_ms.max(age_ms));
        (response, position)
    }
}

/// Returns the consistency of a read of age 0: a strict quorum, or the level that the client has `named` if that is higher.
fn strict_read(named: Option<Level>, replicas: u8) -> Consistency {
    let is_enough = |level: &Level| *level != Level::LocalQuorum && level.needed(replicas) > replicas / 2;
    Consistency { read: named.filter(is_enough).unwrap_or(Level::Quorum), owners_only: true, ..Consistency::default() }
}

/// Returns the response to a request that was not sent.
pub(super) fn refused(error: RequestError) -> Response {
    Response { result: Err(error), receipt: Default::default() }
}

/// Returns the distinct prefixes of the policies that apply to `keys`.
pub(super) fn policies_of(backend: &DynBackend, keys: &[Key]) -> Vec<Bytes> {
    let Some(view) = backend.member().filter(|node| node.has_policies()).map(|node| node.view()) else {
        return Vec::new();
    };
    let prefixes: BTreeSet<&Bytes> = keys.iter().filter_map(|key| Some(&view.policy_of(key)?.prefix)).collect_tree();
    prefixes.into_iter().cloned().collect()
}
