//! The [`Target`] trait, through which workers send requests, and its native and RESP implementations.

pub mod native;
pub mod resp;
pub mod slots;
pub(crate) mod transport;
pub mod wire;

use bytes::Bytes;

use crate::check::register::End;
use crate::load::values::{Name, Seen, Value};

/// The operation that a request performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Get,
    Set,
    Delete,
    Increment,
    GetCounter,
    Add,
    Remove,
    Members,
    Contains,
    SetField,
    GetField,
    IncrementField,
    GetFieldCounter,
    Siblings,
    PutSibling,
    Scan,
}

impl Verb {
    pub fn is_read(self) -> bool {
        use Verb::*;
        matches!(self, Get | GetCounter | Members | Contains | GetField | GetFieldCounter | Siblings | Scan)
    }
}

/// One request.
#[derive(Clone, Debug)]
pub struct Call {
    pub verb: Verb,
    pub key: Name,
    pub number: u32,
    /// The member number, the field number, or the number of keys to scan.
    pub part: u32,
    pub value: Value,
    /// For a sibling write, the causal context of the preceding read.
    pub context: Option<Bytes>,
}

/// The content of a successful reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Done,
    Value(Seen),
    /// A counter's sum.
    Sum(i64),
    /// A set's members in any order, and whether any member was not a number.
    Members(Vec<u32>, bool),
    /// Whether the member is present, or was present before its removal.
    There(bool),
    Siblings(Vec<Seen>, Bytes),
    /// The scanned keys that belong to this run.
    Keys(Vec<u32>),
}

/// The cause of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub why: &'static str,
    /// The write may have been applied despite the error.
    pub may_have_happened: bool,
}

/// A summary of a reply's receipt. `stand_ins` counts fallback nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReceiptSummary {
    pub owners: u8,
    pub stand_ins: u8,
    /// Bit set of the nodes that replied, in layout order, for the first 64 members.
    pub nodes: u64,
    /// Bit set of the owners among `nodes`.
    pub owner_nodes: u64,
    /// For reads: the owners' replies differed.
    pub disagreed: bool,
    /// For reads: an owner lacked data and was sent a read repair.
    pub repaired: bool,
    /// Number of increments that the reply may count twice.
    pub doubted: u32,
}

/// A reply with its receipt.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    pub told: Result<Response, Refusal>,
    /// `None` if the protocol provides no receipts.
    pub receipt: Option<ReceiptSummary>,
    /// True if the request needed only one attempt.
    pub sent_once: bool,
}

impl Answer {
    pub fn plain(told: Result<Response, Refusal>) -> Self {
        Self { told, receipt: None, sent_once: true }
    }

    /// Returns the outcome of the write that received this reply at `at_us`. `owners` is the owner bit set to assume
    /// without a receipt.
    pub fn end(&self, at_us: u64, owners: u64) -> End {
        match &self.told {
            Ok(_) => End::Acknowledged {
                at_us,
                stand_ins: self.receipt.is_some_and(|backing| backing.stand_ins > 0),
                nodes: self.receipt.map_or(0, |backing| backing.nodes),
                owners: self.receipt.map_or(owners, |backing| backing.owner_nodes),
            },
            Err(refusal) if refusal.may_have_happened => End::Unknown,
            Err(_) => End::Refused,
        }
    }
}

/// A connection to the system under test. Each worker has its own and uses it from one thread.
#[allow(async_fn_in_trait, reason = "workers are generic over it and stay on their thread")]
pub trait Target {
    /// Sends the calls, possibly concurrently, and appends one answer per call, in order.
    async fn call(&mut self, calls: &[Call], answers: &mut Vec<Answer>);

    /// Like [`Target::call`], but reads at level `all`, for the final check.
    async fn call_all(&mut self, calls: &[Call], answers: &mut Vec<Answer>);

    /// Returns a number that changes whenever the calls may have moved to another session.
    fn session(&self) -> u64 {
        0
    }

    /// Returns this target if it can send any Redis command.
    fn as_resp(&mut self) -> Option<&mut resp::Resp> {
        None
    }
}

/// A successful reply to a Redis command.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Reply {
    Nil,
    Integer(i64),
    Text(Vec<u8>),
    List(Vec<Reply>),
}

/// A connection for any Redis command.
#[allow(async_fn_in_trait, reason = "workers are generic over it and stay on their thread")]
pub trait Commands {
    /// Sends a command to the server of `key` and follows redirections. It never repeats a command that may have run.
    async fn command(&mut self, key: &[u8], words: &[&[u8]]) -> Result<Reply, Refusal>;

    /// Sends `commands` between `MULTI` and `EXEC`, and returns the reply to `EXEC`. A target that can change its connection
    /// between two commands must override this method.
    #[doc(hidden)]
    async fn transaction(&mut self, key: &[u8], commands: &[&[&str]]) -> Result<Reply, Refusal> {
        self.command(key, &["MULTI".as_bytes()]).await?;
        for command in commands {
            let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
            // The server itself discards a transaction with a refused command.
            let _ = self.command(key, &words).await;
        }
        self.command(key, &["EXEC".as_bytes()]).await.map_err(|refusal| Refusal { may_have_happened: true, ..refusal })
    }

    /// Makes all later commands read at level `all`, for the final check.
    fn read_from_all(&mut self);
}
