//! Detects writes to a watched key that is not serial, without any state at the key's owners.
//!
//! `WATCH` records a *baseline*: the dots of the key's partition that every later read includes. `EXEC` asks the owners
//! whether their logs hold another dot for the key. A removal has a dot too, and no row of the key is read.

use bytes::Bytes;

use crate::data::context::Context;
use crate::data::id::{Incarnation, Partition};
use crate::data::op::{Key, Reply};
use crate::node::coordinator::context::RequestContext;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Replica;
use crate::storage::StoreError;
use crate::wire::codec;

/// The size limit for decoding a causal context.
const CONTEXT_BYTES_MAX: usize = 16 << 20;

/// Returns the dots that at least `copies` of the replies to `Action::Context` contain, or that all contain if there are
/// fewer replies. A write that only one owner has so far stays outside, because the client's next read may miss it.
pub(crate) fn baseline(replies: &[Reply], copies: usize) -> Bytes {
    let context = |reply: &Reply| if let Reply::Value(Some(encoded)) = reply { Some(decode(encoded)) } else { None };
    let contexts: Vec<Context> = replies.iter().filter_map(context).collect();
    codec::encode_revised(&Context::common_to(copies.min(replies.len()), contexts.iter()))
}

/// A damaged context counts as empty, which can only abort a transaction.
fn decode(encoded: &[u8]) -> Context {
    codec::decode_revised(encoded, CONTEXT_BYTES_MAX).unwrap_or_default()
}

/// Answers `Action::Context`.
pub(in crate::node::coordinator) fn context(
    cx: &mut RequestContext,
    partition: Partition,
) -> Result<Reply, StoreError> {
    Ok(Reply::Value(Some(codec::encode_revised(&cx.replica.state(cx.overlay, partition)?.seen))))
}

/// Answers `Action::Changed`. The answer is also true if the log cannot tell.
pub(super) fn has_changed(
    cx: &mut RequestContext,
    partition: Partition,
    key: &Key,
    baseline: &[u8],
) -> Result<Reply, StoreError> {
    let newer: Vec<_> = decode(baseline).missing(&cx.replica.state(cx.overlay, partition)?.seen).collect();
    // An empty mutation changes nothing, and marks the rest of its delta as a `DEL` that has found nothing.
    let mut idle = None;
    let has_changed = !Replica::visit_log(cx.overlay, partition, &newer, |entry, dot| {
        let delta = Some((dot.incarnation, entry.made, entry.op_id));
        if !entry.puts && entry.paths.is_empty() && entry.removes.is_empty() && dot.incarnation != Incarnation::SERIAL {
            idle = delta;
        }
        entry.key != *key || idle == delta
    })?;
    Ok(Reply::Bool(has_changed && cx.options.planted != InjectedBug::WatchedWritesMissed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_baseline_holds_the_dots_that_enough_owners_have() {
        let replies = [9, 3, 5].map(|counter| {
            let mut context = Context::default();
            context.insert_upto(Incarnation(7), counter);
            Reply::Value(Some(codec::encode_revised(&context)))
        });
        assert_eq!([1, 2, 3, 4].map(|copies| decode(&baseline(&replies, copies)).upto(Incarnation(7))), [9, 5, 3, 3]);
    }
}
