//! Sends a pipeline's consecutive writes to one key as one bundle, so that they share their round trips.
//!
//! After a failure, each write is repeated by itself, like a command of a transaction on several keys. One that
//! cannot run twice, such as `PFADD`, then has an unknown outcome.

use std::sync::Arc;

use super::bundle::{BundleTerms, COMMANDS_BYTES_MAX, fits_bundle};
use super::runner::Runner;
use crate::api::backend::Backend;
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::client_state::Client;
use crate::api::resp::context::Server;
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::plan::RequestOptions;
use crate::data::bundle::{Command, Turn, Verdict, Work};
use crate::data::choices::Choices;
use crate::data::op::{Key, Op, Response};
use crate::host::clock::mono_us;

/// A bundle takes up to three round trips, which a few single writes do not exceed by much.
const WRITES_MIN: usize = 8;
/// After a failover, the writes are repeated one by one, and all must fit into the time for retries.
const WRITES_MAX: usize = 64;

/// Writes to one key, in order.
pub(in crate::api::resp) struct PipelinedWrites {
    key: Key,
    ops: Vec<Op>,
    terms: RequestOptions,
}

impl PipelinedWrites {
    /// Takes as many of `ops` as may share a bundle. Returns `None` if they are too few, or if their level gives them another route.
    pub fn of<'a>(
        backend: &DynBackend,
        key: &Key,
        ops: impl Iterator<Item = &'a Op>,
        terms: RequestOptions,
    ) -> Option<Self> {
        let mut bytes = 0;
        let ops = Vec::from_iter(ops.take(WRITES_MAX).take_while(|op| {
            bytes += key.bytes.len() + op.payload_bytes();
            !op.is_read() && bytes <= COMMANDS_BYTES_MAX && fits_bundle(backend, key, op, &terms)
        }));
        let owners = backend.member().filter(|_| ops.len() >= WRITES_MIN)?.view().owner_count() as u8;
        let is_ordered = terms.consistency.write.is_majority_of(owners);
        is_ordered.then(|| Self { key: key.clone(), ops: ops.into_iter().cloned().collect(), terms })
    }

    /// Returns the response to each write, or `None` if none of them has run.
    pub async fn run(
        self,
        backend: DynBackend,
        server: Arc<Server>,
        client: Arc<Client>,
        budget: Budget,
    ) -> Option<Vec<Response>> {
        let mut runner = Runner::new(backend, server, client, budget, true, Choices::exactly(self.terms.consistency));
        let Self { key, ops, terms: options } = self;
        let turn = if runner.is_remote(&key) { runner.probe(&key, options).await? } else { Turn::Free { probe: None } };
        runner.check_client().ok()?;
        let command = |op| Command { releases: true, ..runner.command(key.clone(), op, &options) };
        let (commands, terms) = (Vec::from_iter(ops.into_iter().map(command)), BundleTerms { options, fallback: None });
        let sent_us = mono_us();
        let sent = runner.send_bundle(turn, Work::Commands(commands.clone()), terms).await;
        if matches!(sent.0, Ok(Verdict::Declined(_))) {
            return None;
        }
        runner.allow_repeats(&[key], options, &sent);
        let responses = runner.settle(commands.into_iter().zip(0..).collect(), terms, sent, sent_us).await;
        Some(responses.into_iter().map(|(response, _)| response).collect())
    }
}
