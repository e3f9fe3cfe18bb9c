//! One request for the pages of many partitions.

use serde::{Deserialize, Serialize};

use super::message::{Body, PeerMessage, Ticket};
use crate::data::id::{Namespace, Partition};
use crate::data::op::{ScanMode, ScanRequest};

/// The pages that one round of a key scan needs from one node. The node answers each page as soon as it has read it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ScanRound {
    timeout_us: u64,
    majority: bool,
    pages: Vec<Page>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Page {
    ticket: Ticket,
    partition: Partition,
    after: Option<u64>,
    limit: u32,
    namespace: Option<Namespace>,
    mode: ScanMode,
    owners_min: u8,
}

impl ScanRound {
    /// Starts a round with the options of `scan`, and no page.
    pub fn like(scan: &ScanRequest) -> Self {
        Self { timeout_us: scan.timeout_us, majority: scan.majority, pages: Vec::new() }
    }

    /// Adds a request that has the round's options.
    pub fn push(
        &mut self,
        ticket: Ticket,
        ScanRequest { partition, after, limit, namespace, mode, owners_min, .. }: ScanRequest,
    ) {
        self.pages.push(Page { ticket, partition, after, limit, namespace, mode, owners_min });
    }

    /// Returns the request for each page. The receiver's lanes need not divide the partitions as the sender's do.
    pub fn into_messages(self) -> impl Iterator<Item = PeerMessage> {
        let Self { timeout_us, majority, pages } = self;
        pages.into_iter().map(move |Page { ticket, partition, after, limit, namespace, mode, owners_min }| {
            let scan = ScanRequest { partition, after, limit, namespace, mode, owners_min, timeout_us, majority };
            PeerMessage { partition, body: Body::Scan { ticket, scan } }
        })
    }
}
