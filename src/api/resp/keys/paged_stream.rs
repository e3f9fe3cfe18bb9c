//! Runs the operations on a stream that may need several requests: a long range, and the operations of a
//! group that return the rest of their work. Other commands on the stream run between the requests.

use crate::api::backend::Backend;
use crate::api::resp::limits::budget::{BYTES_MAX, Budget, ENTRIES_MAX};
use crate::api::resp::retry::derived;
use crate::data::consistency::Receipt;
use crate::data::op::{Op, Reply, Request, RequestError, Response};
use crate::data::operation::Operation;
use crate::data::stream::{Span, StreamOp};
use crate::data::stream_group::{GroupAction, GroupOp, GroupReply};

#[derive(Clone, Copy, PartialEq)]
pub(in crate::api::resp) enum Paged {
    Range(Span),
    Group,
}

impl Paged {
    /// Returns the way in which `op` continues, unless one request is always enough.
    pub fn of(op: &Op) -> Option<Self> {
        use GroupAction::{DeleteConsumer, Destroy, Read, Reread};
        match op.operation() {
            Operation::Stream(&StreamOp::Range(span)) if span.count > 1 => Some(Self::Range(span)),
            // A `Reread` is one request, but one command can make many, so their replies must count against its budget.
            Operation::Group(GroupOp {
                action: Destroy | DeleteConsumer { .. } | Read { .. } | Reread { .. }, ..
            }) => Some(Self::Group),
            _ => None,
        }
    }

    /// Runs `request` to its end. The timeout applies to each page.
    pub async fn submit<B: Backend>(self, backend: &B, request: Request, budget: &Budget) -> Response {
        let Response { result, receipt } = backend.submit(request.clone(), &budget.hung_up).await;
        let mut pages = Pages { backend, budget, request, receipt };
        let result = match (self, result) {
            (Self::Range(span), Err(RequestError::CollectionTooLarge { .. })) => pages.range(span).await,
            (Self::Group, Ok(first)) => pages.finish(first).await,
            (_, result) => result.inspect(|reply| budget.take_reply(reply)),
        };
        Response { result, receipt: pages.receipt }
    }
}

struct Pages<'a, B> {
    backend: &'a B,
    budget: &'a Budget,
    /// The latest request.
    request: Request,
    receipt: Receipt,
}

impl<B: Backend> Pages<'_, B> {
    async fn step(&mut self, op: Op) -> Result<Reply, RequestError> {
        // A client's retry must find the stored reply to each step.
        let next_id = |id| if self.request.remember { derived(id, u64::MAX) } else { self.backend.op_id() };
        let op_id = self.request.op_id.map(next_id);
        (self.request.op, self.request.op_id) = (op, op_id);
        let Response { result, receipt } = self.backend.submit(self.request.clone(), &self.budget.hung_up).await;
        // The receipt of a refused request lists no replica.
        if result.is_ok() {
            let earlier = std::mem::take(&mut self.receipt);
            self.receipt = if earlier.acks.is_empty() { receipt } else { earlier.and(receipt) };
        }
        result
    }

    async fn range(&mut self, span: Span) -> Result<Reply, RequestError> {
        let (mut entries, mut rest) = (Vec::new(), Some(span));
        while let Some(span) = rest {
            let page = self.step(StreamOp::Page(span).into()).await?;
            self.budget.take_reply(&page);
            if self.budget.is_spent() {
                let too_large =
                    RequestError::CollectionTooLarge { entries: ENTRIES_MAX as u64, bytes: BYTES_MAX as u64 };
                return Err(self.budget.memory_error().unwrap_or(too_large));
            }
            rest = span.rest(&page);
            if let Reply::PairPage { pairs, .. } = page {
                entries.extend(pairs);
            }
        }
        Ok(Reply::Pairs(entries))
    }

    /// Sends the rest of a group's operation until none remains.
    async fn finish(&mut self, mut reply: Reply) -> Result<Reply, RequestError> {
        let (mut total, removes) = (0, self.request.only_removes());
        loop {
            match GroupReply::of(&reply) {
                Some(GroupReply::Partial { count, rest }) => {
                    let result = self.step(Op::Group(rest)).await;
                    reply = result.map_err(|error| if removes { error.in_part() } else { error })?;
                    total += count;
                }
                Some(GroupReply::Count(count)) => return Ok(Reply::from(GroupReply::Count(total + count))),
                Some(GroupReply::Delivered { entries, .. }) => {
                    self.budget.take(0, entries.iter().map(|entry| size_of_val(entry) + entry.value.len()).sum());
                    return Ok(reply);
                }
                _ => return Ok(reply),
            }
        }
    }
}
