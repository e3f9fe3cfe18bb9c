//! One request for the pages of many partitions.

use serde::{Deserialize, Serialize};

use super::message::{Body, PeerMessage, Ticket};
use crate::data::id::Partition;
use crate::data::op::ScanRequest;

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
}

impl ScanRound {
    /// Joins neighbouring requests that have the same options. Returns `None` unless the messages are all scan requests.
    pub fn join(messages: &[Box<PeerMessage>]) -> Option<Vec<Self>> {
        let mut rounds: Vec<Self> = Vec::new();
        for message in messages {
            let Body::Scan { ticket, scan: ScanRequest { partition, after, limit, timeout_us, majority } } =
                message.body
            else {
                return None;
            };
            let page = Page { ticket, partition, after, limit };
            match rounds.last_mut().filter(|round| (round.timeout_us, round.majority) == (timeout_us, majority)) {
                Some(round) => round.pages.push(page),
                None => rounds.push(Self { timeout_us, majority, pages: vec![page] }),
            }
        }
        (!rounds.is_empty()).then_some(rounds)
    }

    /// Returns the request for each page. The receiver's lanes need not divide the partitions as the sender's do.
    pub fn into_messages(self) -> impl Iterator<Item = PeerMessage> {
        let Self { timeout_us, majority, pages } = self;
        pages.into_iter().map(move |Page { ticket, partition, after, limit }| {
            let scan = ScanRequest { partition, after, limit, timeout_us, majority };
            PeerMessage { partition, body: Body::Scan { ticket, scan } }
        })
    }
}
