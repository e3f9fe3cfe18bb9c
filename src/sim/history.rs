//! The client history: every operation that the simulated clients issued, and its outcome. The end-to-end checkers
//! compare it with the final state.

use bytes::Bytes;

use crate::data::consistency::Receipt;
use crate::data::id::OpId;
use crate::data::op::{Key, Op, Reply, Request, RequestError};
use crate::data::rerun::Rerun;

/// The outcome of a client operation, over all its attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// The client is still waiting.
    Open,
    Acked,
    /// Every attempt was refused without taking effect.
    NotApplied,
    /// The operation may take effect at most once, possibly after the client stopped waiting.
    Unknown,
}

/// One client operation, including all its attempts.
#[derive(Clone, Debug)]
pub struct Call {
    pub client: usize,
    pub request: Request,
    pub begun_us: u64,
    /// Simulated time at which the operation ended. `u64::MAX` while it is open or its outcome is unknown, because it
    /// may still take effect.
    pub ended_us: u64,
    pub end: End,
    pub tries: u32,
    /// True if the operation has been sent to any node.
    pub was_sent: bool,
    /// True if the client has abandoned its latest attempt and not sent another yet.
    pub given_up: bool,
    /// True if the operation is sent to one node and never retried.
    pub sole: bool,
    /// True if some attempt may have taken effect.
    pub maybe: bool,
    /// The error of the most recent refused attempt.
    pub refused: Option<RequestError>,
    pub reply: Option<Reply>,
    pub receipt: Option<Receipt>,
    /// For a sibling write, the values that the client had read and that the write therefore replaces.
    pub read: Vec<Bytes>,
}

impl Call {
    /// Creates an operation that has started but has not been sent yet.
    pub fn new(client: usize, request: Request, begun_us: u64) -> Self {
        Self {
            client,
            request,
            begun_us,
            ended_us: u64::MAX,
            end: End::Open,
            tries: 0,
            was_sent: false,
            given_up: false,
            sole: false,
            maybe: false,
            refused: None,
            reply: None,
            receipt: None,
            read: Vec::new(),
        }
    }

    /// Returns the operation. A command of a transaction or script counts as an addition of unknown content, because its owner
    /// may move its TTL and a script's commands are not recorded. The checkers then rely on the stored mutations alone.
    pub fn op(&self) -> &Op {
        static UNKNOWN: Op = Op::SiblingsPut { value: Bytes::new(), context: None };
        if self.request.action.is_some() { &UNKNOWN } else { &self.request.op }
    }

    pub fn op_id(&self) -> OpId {
        self.request.op_id.expect("every call of the simulator has an operation id")
    }

    /// Returns true if even the first attempt reports an earlier one with an unknown outcome. The random options choose a few such calls.
    pub fn feigns_unknown_attempt(&self) -> bool {
        self.request.is_unmarked() && self.request.mixes && self.request.rerun() == Rerun::Irreversible
    }

    /// Returns true unless the operation is known to have had no effect.
    pub fn may_have_happened(&self) -> bool {
        self.end != End::NotApplied
    }

    /// Returns the number of owners that acknowledged the operation, not counting fallback nodes.
    pub fn owner_acks(&self) -> usize {
        self.receipt.as_ref().map_or(0, Receipt::owners)
    }
}

#[derive(Default)]
pub struct History {
    pub calls: Vec<Call>,
}

impl History {
    /// Returns the writes to keys whose first byte is `kind`, each with its index in the history.
    pub fn mutations(&self, kind: u8) -> impl Iterator<Item = (usize, &Call)> {
        self.calls
            .iter()
            .enumerate()
            .filter(move |(_, call)| !call.op().is_read() && call.request.key.bytes.first() == Some(&kind))
    }

    /// Returns the `DEL`s of a key that may have happened.
    pub(crate) fn deletions<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a Call> {
        self.calls
            .iter()
            .filter(move |call| *call.op() == Op::Delete && call.request.key == *key && call.may_have_happened())
    }

    /// Returns the successful reads of keys whose first byte is `kind`.
    pub fn reads(&self, kind: u8) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(move |call| {
            call.op().is_read() && call.end == End::Acked && call.request.key.bytes.first() == Some(&kind)
        })
    }
}
