//! Applies a flush to one key, page by page.

use std::sync::Arc;

use crate::data::consistency::Consistency;
use crate::data::flush::{Cutoff, FlushOp, KeyPart};
use crate::data::id::OpId;
use crate::data::op::{Key, Op, Reply, Request, RequestError, Response};
use crate::data::terms::Terms;
use crate::data::unit::Action;
use crate::node::event::ClientRequest;
use crate::node::io::RequestTicket;
use crate::wire::message::STEP_ROWS;

pub(super) const ALL_PARTS: &[KeyPart] = &[KeyPart::Members, KeyPart::Fields, KeyPart::Rest];
/// The most members or fields that one request removes.
const PAGE_ENTRIES: u32 = STEP_ROWS as u32;

/// The options of a removal's requests.
#[derive(Clone, PartialEq, Default)]
pub(super) struct Options {
    pub consistency: Consistency,
    pub terms: Terms,
    pub action: Option<Action>,
}

pub(super) struct Removal {
    key: Key,
    cutoff: Cutoff,
    pub options: Options,
    timeout_us: u64,
    /// The parts that remain, beginning with the current one.
    parts: &'static [KeyPart],
    from: u64,
    limit: u32,
    /// True if a request has reached too few owners, and so may have missed entries.
    pub is_degraded: bool,
}

impl Removal {
    pub fn new(key: Key, parts: &'static [KeyPart], cutoff: Cutoff, options: Options, timeout_us: u64) -> Self {
        Self { key, cutoff, options, timeout_us, parts, from: 0, limit: PAGE_ENTRIES, is_degraded: false }
    }

    /// Returns the request for the next page.
    pub fn request(&self, ticket: RequestTicket, op_id: OpId) -> ClientRequest {
        let Options { consistency, terms, action } = self.options.clone();
        let op =
            Op::from(FlushOp { cutoff: self.cutoff.clone(), part: self.parts[0], from: self.from, limit: self.limit });
        let (timeout_us, op_id, action) = (self.timeout_us, Some(op_id), action.map(Arc::new));
        let request = Request { consistency, timeout_us, op_id, action, ..Request::new(self.key.clone(), op) };
        ClientRequest { ticket, request, terms: terms.unless_default(), sole: true }
    }

    /// Records the response to a page. Returns the result of the removal, or `None` if another page must follow.
    pub fn advance(&mut self, Response { result, receipt }: Response) -> Option<Result<(), RequestError>> {
        self.is_degraded |= result.is_ok() && receipt.is_degraded();
        match result {
            Ok(Reply::MemberPage { next: None, .. }) => (self.parts, self.from) = (&self.parts[1..], 0),
            Ok(Reply::MemberPage { next: Some(next), .. }) => {
                (self.from, self.limit) = (next, PAGE_ENTRIES.min(self.limit * 2))
            }
            Ok(other) => return Some(Err(RequestError::Protocol(format!("expected a page, got {other:?}")))),
            // The page contains very long members.
            Err(RequestError::CollectionTooLarge { .. }) if self.limit > 1 => self.limit = self.limit.div_ceil(4),
            Err(error) => return Some(Err(error)),
        }
        self.parts.is_empty().then_some(Ok(()))
    }
}
