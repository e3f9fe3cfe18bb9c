//! Divides one round of a key scan or of the change feed, or a flush, among the lanes.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::Handle;
use crate::data::op::{RequestError, ScanRequest};
use crate::host::clock;
use crate::host::inbox::Arrival;
use crate::host::reply::ScanReplyTo;
use crate::node::feed::Round;
use crate::node::flush::FlushOrder;
use crate::wire::page_reply::PageReply;

impl Handle {
    /// Returns the pages for `scans`, in the same order.
    pub(crate) async fn scan_round(&self, scans: Vec<ScanRequest>) -> Vec<Result<PageReply, RequestError>> {
        if self.has_departed() {
            let proxied: Vec<_> = scans.into_iter().map(|scan| self.scan(scan)).collect();
            return join_all(proxied).await;
        }
        let mut pages = Vec::with_capacity(scans.len());
        let (replies, answers): (Vec<_>, Vec<_>) = scans.iter().map(|_| oneshot::channel()).unzip();
        self.offer_round(scans.into_iter().zip(replies.into_iter().map(ScanReplyTo::Door)).collect());
        for answer in answers {
            pages.push(answer.await.unwrap_or_else(|_| Err(self.stopping())));
        }
        pages
    }

    pub(super) async fn flush_lanes(&self, order: Arc<FlushOrder>) -> Vec<Result<PageReply, RequestError>> {
        if let Some(error) = self.outage() {
            return vec![Err(error)];
        }
        let mut answers = Vec::new();
        for lane in self.lanes() {
            let (reply, answer) = oneshot::channel();
            lane.notify(Arrival::Flush { order: order.clone(), reply: ScanReplyTo::Door(reply) });
            answers.push(answer);
        }
        join_all(answers).await.into_iter().map(|answer| answer.unwrap_or_else(|_| Err(self.stopping()))).collect()
    }

    pub(super) async fn feed_lanes(&self, round: Arc<Round>) -> Vec<Result<PageReply, RequestError>> {
        if let Some(error) = self.lanes().iter().find_map(|lane| self.refusal(lane)) {
            return vec![Err(error)];
        }
        let mut answers = Vec::new();
        for lane in self.lanes() {
            let (reply, answer) = oneshot::channel();
            // A refused input drops its sender.
            drop(lane.offer(Arrival::Feed { round: round.clone(), reply: ScanReplyTo::Door(reply) }));
            answers.push(answer);
        }
        let refusal = || self.outage().unwrap_or_else(|| RequestError::overloaded("the lane's queue is full"));
        join_all(answers).await.into_iter().map(|answer| answer.unwrap_or_else(|_| Err(refusal()))).collect()
    }

    /// Gives each lane its share of `scans` as one input.
    pub(in crate::host) fn offer_round(&self, scans: Vec<(ScanRequest, ScanReplyTo)>) {
        let mut shares: Vec<Vec<(ScanRequest, ScanReplyTo)>> = self.lanes().iter().map(|_| Vec::new()).collect();
        for (scan, reply) in scans {
            shares[self.lane_map().lane_of(scan.partition)].push((scan, reply));
        }
        let arrived_us = clock::mono_us();
        for (lane, scans) in self.lanes().iter().zip(shares).filter(|(_, scans)| !scans.is_empty()) {
            let (refused, error) = if let Some(error) = self.refusal(lane) {
                (scans, error)
            } else if let Err(Arrival::ScanRound { scans, .. }) = lane.offer(Arrival::ScanRound { scans, arrived_us }) {
                (scans, RequestError::overloaded("the lane's queue is full"))
            } else {
                continue;
            };
            refused.into_iter().for_each(|(_, reply)| reply.answer(Err(error.clone())));
        }
    }
}
