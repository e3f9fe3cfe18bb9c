//! One of the two stores: its servers, its client and the check of its replies.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::ops::Range;

use futures_util::stream;

use super::super::client::Client;
use super::super::deployment::Deployment;
use super::workload::{Keys, Request, Requests, Workload};
use crate::cluster::Outcome;
use crate::each;
use crate::load::values::Seen;
use crate::target::{Call, Response, Verb};
use crate::tools::redis_cluster::retry;

/// The most requests in flight.
pub(super) const CONCURRENCY: usize = 64;

pub(super) struct Contender {
    pub(super) name: &'static str,
    pub(super) deployment: Deployment,
    /// The testbed's numbers for this store's servers, in the order of the hosts.
    pub(super) servers: Range<usize>,
    pub(super) pids: Vec<u32>,
    pub(super) client: Client,
    pub(super) requests: RefCell<Requests>,
    /// For each counter, the number of acknowledged increments and of those with an unknown outcome.
    pub(super) increments: RefCell<BTreeMap<u32, (i64, i64)>>,
}

impl Contender {
    /// Returns false if the request failed. A wrong reply is an error, because it would make the figures meaningless.
    pub(super) async fn send(&self, request: &Request) -> Outcome<bool> {
        let wrong = |call: &Call, what| {
            Err(format!("{}: the key {} {what}", self.name, String::from_utf8_lossy(call.key.as_bytes())).into())
        };
        match request {
            Request::Insert { call, is_serial } => match self.client.insert_if_absent(call, *is_serial).await {
                Ok(false) => wrong(call, "existed before its first insert"),
                reply => Ok(reply.is_ok()),
            },
            Request::Plain(call) => {
                let reply = self.client.send(call).await;
                if call.verb == Verb::Increment {
                    let mut increments = self.increments.borrow_mut();
                    let (acknowledged, unknown) = increments.entry(call.number).or_default();
                    *acknowledged += i64::from(reply.is_ok());
                    *unknown += i64::from(reply.as_ref().is_err_and(|refusal| refusal.may_have_happened));
                }
                match reply {
                    Ok(Response::Value(Seen::Nothing | Seen::Foreign)) => wrong(call, "is missing or damaged"),
                    reply => Ok(reply.is_ok()),
                }
            }
        }
    }

    /// Sends `count` requests of a mix of `workloads`, as fast as the store answers.
    pub(super) async fn send_many(&self, workloads: &[Workload], count: u64) -> Outcome<()> {
        let requests = (0..count).map(|_| Ok(self.requests.borrow_mut().next(workloads)));
        let send = async |(): &mut (), request: Request| self.send(&request).await.map(drop);
        each::drive(repeat_n((), CONCURRENCY), stream::iter(requests), send).await?;
        Ok(())
    }

    /// Writes the first `count` of these keys.
    pub(super) async fn fill(&self, keys: Keys, count: u32) -> Outcome<()> {
        count_replies(&self.client, (0..count).map(|key| keys.call(Verb::Set, key)), |_, _| true).await.map(drop)
    }

    /// Returns the number of counters whose sum does not match their increments.
    pub(super) async fn wrong_counters(&self) -> Outcome<u64> {
        let increments = self.increments.borrow().clone();
        let reads = increments.keys().map(|key| Keys::Counters.call(Verb::GetCounter, *key));
        count_replies(&self.client, reads, |call, reply| {
            let (acknowledged, unknown) = increments[&call.number];
            !matches!(reply, Response::Sum(sum) if (acknowledged..=acknowledged + unknown).contains(&sum))
        })
        .await
    }
}

/// Repeats each call until it succeeds, and returns the number of replies that `counts` selects.
pub(super) async fn count_replies(
    client: &Client,
    calls: impl Iterator<Item = Call>,
    counts: impl Fn(&Call, Response) -> bool,
) -> Outcome<u64> {
    let count = Cell::new(0);
    let send = async |client: &mut &Client, call: Call| {
        let attempt = async || Ok(client.send(&call).await.map_err(|refusal| refusal.why)?);
        let reply = retry("a request did not succeed", attempt).await?;
        count.set(count.get() + u64::from(counts(&call, reply)));
        Ok(())
    };
    each::drive(repeat_n(client, CONCURRENCY), stream::iter(calls.map(Ok)), send).await?;
    Ok(count.get())
}
