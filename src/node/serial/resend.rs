//! Lets a node send a write again although its first attempt stores no reply.
//!
//! | Attempt | Leaves | So that |
//! |---|---|---|
//! | The first | its reply inside its delta, which replicas keep in memory | a later attempt gets that reply |
//! | A later one | a stored reply, even if it changes nothing | a first attempt that is still on its way does not run |
//!
//! Invariant: an operation ID is chosen at most once. A leader that may have missed the ID reports an unknown outcome.

use bytes::Bytes;

use super::SerialContext;
use super::command::Command;
use crate::data::attempt;
use crate::data::context::{Context, Interval};
use crate::data::id::{Incarnation, Partition};
use crate::data::op::Key;
use crate::node::injected_bugs::InjectedBug;
use crate::node::migrate;
use crate::node::replica::Replica;
use crate::node::replies::StoredReply;
use crate::storage::StoreError;
use crate::wire::codec;
use crate::wire::serial::Task;

/// What a leader must do about the other attempts of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// Either there is no other attempt, or all of them store their replies.
    Ordinary,
    /// A node may send the write again. `is_checked` is false if the draft may lack a plain write that the command must see.
    First { is_checked: bool },
    /// The first attempt was sent after this monotonic time.
    Resent { since_us: u64 },
}

impl Command {
    /// Returns true for a single write that has an operation ID and stores no reply. Such a write may be sent again.
    pub fn is_first_attempt(&self) -> bool {
        matches!(&self.task, Task::Single(call) if !call.stores_reply && call.request.op_id.is_some()) && self.writes()
    }

    /// Makes a write that may have reached a leader repeatable, if that is possible.
    pub fn prepare_resend(&mut self, cx: &mut SerialContext) {
        if self.is_first_attempt()
            && let Task::Single(call) = &mut self.task
        {
            cx.stats.add("serial_resends_total", 1);
            call.stores_reply = true;
            call.request.attempt = attempt::Attempt::Resent;
        }
    }

    /// `is_confirmed` is true if a round has confirmed the command.
    pub fn attempt(&self, cx: &SerialContext, is_confirmed: bool) -> Attempt {
        match self.request() {
            _ if self.is_first_attempt() => Attempt::First { is_checked: is_confirmed || !self.sees_plain_writes() },
            Some(request)
                if request.attempt == attempt::Attempt::Resent && !cx.has_bug(InjectedBug::UnknownIdsTakenForNew) =>
            {
                // The deadline has travelled by the wall clocks.
                let age_us = request.timeout_us.min(cx.options.settle_us) + 1_000 * cx.options.clock_ahead_max_ms;
                Attempt::Resent { since_us: self.deadline_us.saturating_sub(age_us) }
            }
            _ => Attempt::Ordinary,
        }
    }
}

/// Encodes the reply that a first attempt carries. `unchecked` is the leader's causal context, if that may lack plain writes.
pub(super) fn encode_reply(reply: &StoredReply, unchecked: Option<&Context>) -> Bytes {
    codec::encode_revised(&(reply, unchecked))
}

/// Decodes a carried reply, unless its leader may have missed a plain write to `key`. That leader would have replaced its
/// proposal, but its successor has had to repeat it.
pub(super) fn decode_reply(
    cx: &mut SerialContext,
    partition: Partition,
    key: &Key,
    value: &[u8],
) -> Result<Option<StoredReply>, StoreError> {
    let decoded =
        if codec::is_revised(value) { StoredReply::decode_with(value) } else { migrate::replies::decode_serial(value) };
    let Some((reply, unchecked)) = decoded else { return Ok(None) };
    let Some(seen) = unchecked else { return Ok(Some(reply)) };
    let news: Vec<Interval> =
        seen.missing(cx.seen(partition)?).filter(|dots| dots.incarnation != Incarnation::SERIAL).collect();
    let may_be_wrong = Replica::may_have_written(cx.overlay, partition, &news, |written, _| written == key)?;
    Ok((!may_be_wrong).then_some(reply))
}
