//! One attempt of a blocked `XREAD` or `XREADGROUP`. Nothing is put back, because an undelivered entry stays pending.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;

use super::waiter::{Attempt, Waiter};
use crate::api::backend::Backend;
use crate::api::resp::execute::keep_weaker;
use crate::api::resp::keys::paged_read;
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Applied, Code, ErrorReply};
use crate::api::resp::sender::policies_of;
use crate::api::resp::stream::read::{self, BlockingRead, Found, Start};
use crate::api::resp::unit::outside_unit;
use crate::data::op::{Key, Op, Reply, Request, Response};
use crate::data::path::key_hash;
use crate::data::stream::Head;
use crate::host::locks::lock_anyway as lock;
use crate::host::wakeups::{Place, stream_hash};

/// The most concurrent requests of one waiter.
const READS_AT_ONCE: usize = 32;
const KEY_GONE: &str = "UNBLOCKED the stream key no longer exists";
const GROUP_GONE: &str = "NOGROUP the consumer group this client was blocked on no longer exists";

impl Waiter {
    /// Reads the unchecked streams. One whose owners do not answer stays unchecked, and does not hide the others.
    pub(super) async fn try_streams(
        &mut self,
        blocking: &mut BlockingRead,
        keys: &[Key],
        place: &mut Place,
        budget: &Budget,
    ) -> Result<Attempt, ErrorReply> {
        let BlockingRead { read, starts, version, .. } = blocking;
        let (has_group, budget) = (read.group.is_some(), budget.detached().charged_to(self.server.memory.clone()));
        let group = read.group.as_ref().map(|(name, _)| &name[..]);
        let hashes: Vec<u64> = keys.iter().map(|key| stream_hash(key_hash(key), group)).collect();
        let due: Vec<usize> = (0..keys.len()).filter(|at| place.unchecked.contains(&hashes[*at])).collect();
        let (mut listed, mut unchecked) = (Vec::new(), Vec::new());
        let mut failures = Vec::<ErrorReply>::new();
        // No stream may deliver entries if a later one lacks the group.
        let needs_probes = has_group && keys.len() > 1 && !self.has_waited;
        for is_probe in [true, false].into_iter().skip(usize::from(!needs_probes)) {
            if self.has_client_left() {
                return Ok(Attempt::Finished(Ok(Frame::NullArray)));
            }
            let ops = due.iter().map(|at| (*at, if is_probe { read.probe() } else { read.op(starts[*at]) })).collect();
            self.has_written |= has_group && !is_probe;
            let results = self.read_streams(keys, ops, &budget).await;
            // A stream that was not read keeps its wake-up for the next waiter.
            unchecked.extend(due[results.len()..].iter().map(|at| hashes[*at]));
            for (at, result) in results {
                if let (Ok(reply), Start::New, false) = (&result, starts[at], has_group) {
                    let head = if let Reply::StreamHead(Some(head)) = reply { *head } else { Head::default() };
                    starts[at] = Start::After(head.last_id);
                }
                let was_empty = self.empty_streams.contains(&at);
                let failure: ErrorReply = match result.map(|reply| read.found(starts[at], &reply)) {
                    Ok(Found::Nothing) => {
                        self.empty_streams.insert(at);
                        continue;
                    }
                    Ok(Found::Entries(entries)) => {
                        listed.push((Frame::Bulk(keys[at].bytes.clone()), entries));
                        unchecked.push(hashes[at]);
                        continue;
                    }
                    Ok(Found::NoStream) if was_empty => KEY_GONE.into(),
                    Ok(Found::NoGroup) if was_empty => GROUP_GONE.into(),
                    Ok(Found::NoStream | Found::NoGroup) => read.no_group(&keys[at].bytes).into(),
                    Err(error) if error.code == Code::WrongType && was_empty && has_group => KEY_GONE.into(),
                    Err(error) if error.code == Code::WrongType && was_empty => continue,
                    Err(error) => error,
                };
                place.pass_on(hashes[at]);
                failures.extend(Some(failure).filter(|failure| !failure.is_transient()));
                unchecked.push(hashes[at]);
            }
            // A group has passed the listed entries, and a refusal recurs in the next read. An unknown outcome must be
            // reported if it may have left pending entries, and the client then finds the listed ones among those.
            let has_delivered = has_group && !listed.is_empty();
            let may_wait = |failure: &ErrorReply| has_delivered && (read.no_ack || failure.applied == Applied::No);
            if let Some(failure) = failures.drain(..).find(|failure| !may_wait(failure)) {
                return Err(failure);
            }
        }
        // A stream that had entries stays unchecked too, so that the group's next waiter reads it.
        unchecked.sort_unstable();
        place.unchecked.retain(|hash| unchecked.binary_search(hash).is_ok());
        Ok(match (listed.is_empty(), unchecked.is_empty()) {
            (false, _) => Attempt::Finished(Ok(read::reply(listed, *version))),
            (true, true) => Attempt::Empty,
            (true, false) => Attempt::Failed,
        })
    }

    /// Runs one operation. The readers that have slept share their fetches.
    fn read_stream<'a, B: Backend>(
        &self,
        backend: &'a B,
        request: Request,
        budget: &'a Budget,
    ) -> impl Future<Output = Response> + use<'a, B> {
        let (server, node, began, own) =
            (self.server.clone(), self.node.clone(), self.first_turn, self.sender.guarantees.own);
        // A policy's maximum age would be reported only to the reader that has fetched.
        let may_share = self.has_waited
            && request.is_read()
            && !self.needs_proofs()
            && policies_of(&self.sender.backend, std::slice::from_ref(&request.key)).is_empty();
        async move {
            let fetch = || async {
                node.wakeups().polls.fetch_add(1, Ordering::Relaxed);
                (paged_read::submit(backend, request.clone(), budget).await, !budget.is_spent())
            };
            if !may_share {
                return fetch().await.0;
            }
            let (response, is_shared) = server.shared_reads.read((request.clone(), own), began, fetch).await;
            response.result.iter().filter(|_| is_shared).for_each(|reply| budget.take_reply(reply));
            response
        }
    }

    /// Runs operations on the keys with the given indexes, until the budget is spent or the client's time is up.
    async fn read_streams(
        &mut self,
        keys: &[Key],
        ops: Vec<(usize, Op)>,
        budget: &Budget,
    ) -> Vec<(usize, Result<Reply, ErrorReply>)> {
        let (backend, mut results, mut weakest) = (outside_unit(self.sender.clone(), &self.server), Vec::new(), None);
        for chunk in ops.chunks(READS_AT_ONCE) {
            let reads: Vec<_> = chunk
                .iter()
                .map(|(at, op)| self.read_stream(&backend, self.request(&keys[*at], op.clone()), budget))
                .collect();
            let responses = join_all(reads).await;
            let has_failed = responses.iter().any(|response| response.result.is_err());
            let findings = std::mem::take(&mut *lock(&self.sender.findings));
            self.position = findings.evidence.position.filter(|_| keys.len() == 1);
            self.age_ms = self.age_ms.max(findings.evidence.age_ms);
            for ((at, _), Response { result, receipt }) in chunk.iter().zip(responses) {
                keep_weaker(&mut weakest, receipt);
                results.push((*at, result.map_err(ErrorReply::from)));
            }
            if budget.is_spent() || has_failed && self.is_overdue() {
                break;
            }
        }
        self.receipt = weakest.or(self.receipt.take());
        results
    }
}
