//! Sends a script in a bundle to the first owner of its slot, whose lane runs it in one step (`interpreter`).
//!
//! The node runs the script itself, under locks, only if the owner has declined it, so no script takes effect twice.

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use super::bundle::BundleTerms;
use super::interpreter::ScriptResult;
use super::order::common_slot;
use super::publishing::ignores_receivers;
use super::runner::Runner;
use super::script::{Invocation, Origin};
use crate::api::backend::Backend;
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::plan::RequestOptions;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Answer, Applied, ErrorReply};
use crate::api::resp::recovery::BundledPops;
use crate::api::resp::scripts::Venue;
use crate::api::resp::{lua, pubsub};
use crate::data::bundle::{Decline, Turn, Verdict, Work};
use crate::data::consistency::{Consistency, Level, Receipt};
use crate::data::id::OpId;
use crate::data::op::{Key, Op, Reply, Request, RequestError, Response};
use crate::data::terms::Terms;
use crate::host::clock::mono_us;
use crate::node::script_pops::verdict_key;
use crate::wire::codec;
use crate::wire::proxy::ScriptCall;

/// A script whose source and arguments are larger would occupy a lane for too long.
pub(super) const CALL_BYTES_MAX: usize = 128 << 10;

/// The end of a script's bundle that was not declined.
pub(super) enum Ended {
    Replied(Frame),
    /// The client must get the error. The reply is known if the script has run, although its writes may not have met their level.
    Failed(ErrorReply, Option<Frame>),
}

impl Ended {
    pub fn into_answer(self) -> Answer {
        match self {
            Self::Replied(reply) => Ok(reply),
            Self::Failed(error, _) => Err(error),
        }
    }
}

impl Runner {
    /// Runs a default script or a list of commands at the owner of its keys. Returns `None` if it has left no trace, and must run here.
    pub(super) async fn run_at_owner(
        &mut self,
        invocation: &mut Invocation,
        source: &Bytes,
        guarantees: &Guarantees,
    ) -> Option<Ended> {
        let terms = self.script_bundle_terms(invocation, source, guarantees)?;
        let script = (invocation.id, common_slot(&invocation.declared)?);
        let is_script = invocation.origin == Origin::Eval;
        let mut venue = if is_script { self.server.scripts.venue(script, mono_us()) } else { Venue::Commands };
        let (mut turn, mut locks, mut is_queued) = (Turn::Free { probe: None }, None, false);
        if let Some(held) = &self.locks {
            turn = Turn::Held { lock_id: held.route.lock_id(invocation.declared.first()?)?, stamp: None };
        }
        while venue != Venue::Thread {
            if locks.is_none() && (is_queued || venue == Venue::LaneUnderLocks) {
                let route = &locks.insert(self.declare(invocation.declared.clone(), None, invocation.terms)).route;
                if let Err(error) = Box::pin(route.acquire(&self.backend, &self.budget.hung_up)).await {
                    return Some(Ended::Failed(error.into(), None));
                }
                turn = Turn::Held { lock_id: route.lock_id(invocation.declared.first()?)?, stamp: None };
            }
            match self.send_script(invocation, source, terms, (venue, turn)).await {
                Ok(ended) => return Some(ended),
                // Single calls could stop halfway, and would hold the keys for so long that the next scripts would wait in vain too.
                Err(Decline::Queued | Decline::NotNow | Decline::OwnerUnheard) if matches!(turn, Turn::Free { .. }) => {
                    is_queued = true
                }
                // The next command on other keys of the slot may well be short.
                Err(Decline::Unfit) if is_script => {
                    let scripts = &self.server.scripts;
                    let may_fit = venue == Venue::Lane && ignores_receivers(source, &scripts.brief_meter(u64::MAX));
                    venue = if may_fit { Venue::LaneUnderLocks } else { Venue::Thread };
                    scripts.set_venue(script, venue, mono_us());
                }
                Err(_) => break,
            }
        }
        None
    }

    /// Sends a script's bundle until it runs, or until sending it again in the same way would not help.
    async fn send_script(
        &mut self,
        invocation: &mut Invocation,
        source: &Bytes,
        bundle_terms: BundleTerms,
        (venue, mut turn): (Venue, Turn),
    ) -> Result<Ended, Decline> {
        let (is_read_only, origin, terms) = (invocation.is_read_only, invocation.origin, bundle_terms.options);
        let mut call = ScriptCall {
            source: invocation.is_new.then(|| source.clone()),
            keys: Vec::new(),
            arguments: Vec::new(),
            is_read_only,
            login: self.budget.caller().and_then(|caller| caller.delegation()).ok_or(Decline::NotNow)?,
            namespace: invocation.namespace,
            consistency: terms.consistency,
            timeout_us: terms.timeout_us,
        };
        let (began_us, key) = (mono_us(), &invocation.declared[0]);
        let probes = match origin {
            Origin::Eval => false,
            Origin::Transaction => self.transaction_probes(key, terms),
            // A command such as `BLMOVE` must get past an owner that has only just failed.
            Origin::Command | Origin::Unit => self.is_remote(key),
        };
        if probes && turn == (Turn::Free { probe: None }) {
            turn = Box::pin(self.probe(key, terms)).await.ok_or(Decline::NotNow)?;
        }
        loop {
            self.check_client().map_err(|_| Decline::NotNow)?;
            // The invocation gets its inputs back, because the owner may decline the script.
            (call.keys, call.arguments) = (take(&mut invocation.keys), take(&mut invocation.arguments));
            let encoded = codec::encode(&(invocation.id, &call, venue));
            (invocation.keys, invocation.arguments) = (take(&mut call.keys), take(&mut call.arguments));
            let work = Work::Script { declared: invocation.declared.clone(), is_read_only, call: encoded };
            let (op_id, deadline_us) = (self.backend.op_id(), mono_us() + terms.timeout_us);
            let (mut verdict, mut receipt) = self.send_bundle_as(|| op_id, turn, work, bundle_terms).await;
            if let (Err(error), Origin::Transaction, false) = (&verdict, origin, is_read_only)
                && let Some((reply, proof)) = Box::pin(self.find_reply(key, op_id, terms)).await
            {
                let failure = proof.is_none().then(|| error.clone());
                (verdict, receipt) = (Ok(Verdict::Script { reply, failure }), proof.unwrap_or(receipt));
            }
            let recover_pops = |runner: &Self| {
                let (RequestOptions { consistency, timeout_us, .. }, op_id) = (terms, Some(op_id));
                let bundle =
                    Box::new(Request { consistency, timeout_us, op_id, ..Request::new(key.clone(), Op::Exists) });
                if !is_read_only {
                    runner.recover(BundledPops::OfScript { bundle, deadline_us }, bundle_terms);
                }
            };
            let cause = match verdict {
                Ok(Verdict::Declined(Decline::NoSource)) if call.source.is_none() => {
                    call.source = Some(source.clone());
                    continue;
                }
                Ok(Verdict::Declined(reason)) if matches!(turn, Turn::Held { .. }) => return Err(reason),
                Ok(Verdict::Declined(reason)) => {
                    turn = self.next_turn(reason, &invocation.declared[0], terms, began_us).await.ok_or(reason)?;
                    continue;
                }
                Ok(Verdict::Script { reply, failure }) => match codec::decode(&reply, reply.len()).ok() {
                    Some(result) => {
                        let ended = self.finish_script((origin, result), failure, receipt, terms).await;
                        if matches!(ended, Ended::Failed(..)) {
                            recover_pops(self);
                        }
                        return Ok(ended);
                    }
                    None => malformed(),
                },
                Ok(Verdict::Results(_)) => malformed(),
                Err(error) => match ErrorReply::from(error) {
                    cause if is_read_only || cause.applied == Applied::No => cause,
                    cause => origin.interrupted(cause),
                },
            };
            recover_pops(self);
            self.keep_receipt(receipt, 1, cause.applied != Applied::No);
            return Ok(Ended::Failed(cause, None));
        }
    }

    /// Returns the reply that the owner of the bundle `op_id` has stored, if it has reached the owners that answer now. Each of those
    /// has the bundle's writes too, so the reply comes with their receipt if they meet the level.
    async fn find_reply(&self, key: &Key, op_id: OpId, terms: RequestOptions) -> Option<(Bytes, Option<Receipt>)> {
        let (consistency, timeout_us) =
            (Consistency { read: Level::Quorum, ..Consistency::default() }, terms.timeout_us / 4);
        let read = Request { consistency, timeout_us, ..Request::new(verdict_key(key, op_id), Op::Get) };
        let Response { result, receipt } = self.backend.submit(read, &Arc::default()).await;
        let Ok(Reply::Value(reply)) = result else { return None };
        let (view, Consistency { write, durable, zones, .. }) = (self.backend.member()?.view(), terms.consistency);
        let majority = view.owner_count() / 2 + 1;
        let asks_only_count = durable.is_none() && zones <= 1 && view.phase().is_none();
        let is_met = match write {
            Level::Any | Level::Quorum => receipt.owners() >= majority,
            Level::Count(count) => receipt.owners() >= count.into(),
            _ => false,
        };
        Some((reply?, (asks_only_count && is_met && receipt.disagreed.is_empty()).then_some(receipt)))
    }

    /// Returns the options of a script's bundle, or `None` if the script needs something that no bundle offers.
    fn script_bundle_terms(
        &self,
        invocation: &Invocation,
        source: &Bytes,
        guarantees: &Guarantees,
    ) -> Option<BundleTerms> {
        let parts = invocation.keys.iter().chain(&invocation.arguments).chain([source]);
        let fits = guarantees.promise().is_none()
            && parts.map(|part| part.len() + size_of::<Bytes>()).sum::<usize>() <= CALL_BYTES_MAX;
        let (node, key) = (self.backend.member().filter(|_| fits)?, invocation.declared.first()?);
        let mut read = Request { consistency: invocation.terms.consistency, ..Request::new(key.clone(), Op::Exists) };
        let mut terms = Terms::default();
        node.complete(&mut read, &mut terms, guarantees.own);
        let (view, consistency) = (node.view(), read.consistency);
        let owner = view.coordinators(view.partition_of(&key.bytes)).find(|owner| view.is_up(*owner))?;
        // A local quorum is one in the zone of the node that has received the script.
        let keeps_zone = consistency.stays_in_zone()
            || ![consistency.read, consistency.write].contains(&Level::LocalQuorum)
            || view.zone_of(owner) == view.zone_of(self.backend.me());
        // The owner would decline the bundle, because it could not confirm its copy.
        let may_confirm = consistency.read != Level::Count(1) || view.owner_count() == 1;
        let options = RequestOptions { consistency, ..invocation.terms };
        (keeps_zone && terms.max_age_ms.is_none() && may_confirm)
            .then_some(BundleTerms { options, fallback: terms.fallback })
    }

    /// Returns the reply of a script that has run to its end. With a `failure`, a write has not met its level.
    async fn finish_script(
        &mut self,
        (origin, result): (Origin, ScriptResult),
        failure: Option<RequestError>,
        receipt: Receipt,
        terms: RequestOptions,
    ) -> Ended {
        let ScriptResult { mut reply, reads, writes, filled, messages } = result;
        if reads + writes > 0 {
            self.keep_receipt(receipt, if writes > 0 { writes } else { reads }, writes > 0);
        }
        if let Some(node) = self.backend.member() {
            node.wakeups().record_writes(&filled, mono_us());
        }
        let reply = parse_reply(&mut reply);
        if let Some(error) = failure {
            return Ended::Failed(origin.interrupted(error.into()), reply);
        }
        if !messages.is_empty()
            && let Err(error) = Box::pin(self.publish_held(messages, terms)).await
        {
            return Ended::Failed(in_doubt(error.cause()), None);
        }
        reply.map_or_else(|| Ended::Failed(malformed(), None), Ended::Replied)
    }

    /// Publishes a script's messages in one round trip.
    async fn publish_held(&self, messages: Vec<[Bytes; 3]>, terms: RequestOptions) -> Result<(), ErrorReply> {
        let mut replies = Vec::new();
        for arguments in messages {
            let request = pubsub::request::Request::of("publish", &arguments).ok_or_else(malformed)?;
            replies.push(request.start(&self.server, terms).await?.reply(None, terms));
        }
        join_all(replies).await;
        Ok(())
    }
}

impl Origin {
    /// Returns the client's error for a bundle whose outcome `cause` has left unknown.
    fn interrupted(self, cause: ErrorReply) -> ErrorReply {
        match self {
            // A second `RENAME` could replace the destination with a remainder of the source.
            Self::Command => cause.with_context("read the command's keys before repeating it"),
            Self::Transaction => cause,
            Self::Eval | Self::Unit => in_doubt(cause.cause()),
        }
    }
}

fn in_doubt(cause: &str) -> ErrorReply {
    ErrorReply::incomplete(&format!("any part of the script may have been applied: {cause}"))
}

fn malformed() -> ErrorReply {
    in_doubt("its owner's reply is malformed")
}

/// Removes a reply in either protocol from the start of `rest`.
fn parse_reply(rest: &mut Bytes) -> Option<Frame> {
    let line = rest.split_to(rest.iter().position(|byte| *byte == b'\n')? + 1);
    let (kind, text) = str::from_utf8(&line).ok()?.strip_suffix("\r\n")?.split_at_checked(1)?;
    let count = text.parse::<usize>().ok();
    let mut bulk = || {
        count.filter(|count| *count < rest.len().saturating_sub(1)).map(|count| rest.split_to(count + 2).slice(..count))
    };
    Some(match kind {
        "_" => Frame::Null,
        "$" if text == "-1" => Frame::Null,
        "*" if text == "-1" => Frame::NullArray,
        "#" => Frame::Boolean(text == "t"),
        "+" => lua::status(text.into()),
        "-" => Frame::error(text.to_owned()),
        ":" => Frame::Integer(text.parse().ok()?),
        "," => Frame::Double(text.into()),
        "$" => Frame::Bulk(bulk()?),
        "=" => Frame::Verbatim(String::from_utf8_lossy(bulk()?.strip_prefix(b"txt:")?).into()),
        "*" => Frame::Array((0..count?).map(|_| parse_reply(rest)).collect::<Option<_>>()?),
        "~" => Frame::Set((0..count?).map(|_| parse_reply(rest)).collect::<Option<_>>()?),
        "%" => Frame::Map((0..count?).map(|_| parse_reply(rest).zip(parse_reply(rest))).collect::<Option<_>>()?),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::api::resp::protocol::frame::Version;

    #[test]
    fn every_reply_of_a_script_survives_its_way_back() {
        let reply = Frame::Array(vec![
            Frame::Map(vec![(Frame::Bulk("a\r\n".into()), Frame::Set(vec![Frame::Integer(-1), Frame::Null]))]),
            Frame::OK,
            Frame::Boolean(false),
            Frame::error("ERR é"),
            Frame::Double("inf".into()),
            Frame::Verbatim("text".into()),
        ]);
        let mut encoded = BytesMut::new();
        reply.encode(Version::Three, &mut encoded);
        let mut encoded = encoded.freeze();
        assert!((0..encoded.len()).all(|end| parse_reply(&mut encoded.slice(..end)).is_none()));
        assert_eq!(parse_reply(&mut encoded), Some(reply));
        let nulls = Frame::Array(vec![Frame::Null, Frame::NullArray]);
        assert_eq!(parse_reply(&mut Bytes::from("*2\r\n$-1\r\n*-1\r\n")), Some(nulls));
    }
}
