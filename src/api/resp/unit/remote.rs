//! Runs a script at the first owner of its slot, so that its calls need no round trip to that owner.
//!
//! The node that has received the script first offers it, and runs it by itself if the owner declines or is slow to answer.
//! After sending `Run`, it does so only if the owner declines, so no script runs twice. Both nodes then exchange heartbeats.
//! The owner stops a script whose sender is silent before the sender reports an unknown outcome to its client.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::locks::{KEYS_AT_ONCE, has_multi_key_units};
use super::order::common_slot;
use super::runner::{Isolation, Runner};
use super::script::Invocation;
use crate::api::backend::Backend;
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::execute::send_action;
use crate::api::resp::guarantees::{Evidence, Guarantees, SharedToken};
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::lua;
use crate::api::resp::protocol::frame::{Frame, Version};
use crate::api::resp::protocol::outcome::{self, Answer, Applied, Code, ErrorReply};
use crate::api::resp::session::{Client, Server};
use crate::data::choices::{Choice, Choices};
use crate::data::consistency::Level;
use crate::data::id::NodeId;
use crate::data::op::RequestError;
use crate::host::access::Caller;
use crate::host::clock::{mono_us, wall_ms};
use crate::host::handle::Handle;
use crate::host::handle::proxy::ScriptChannel;
use crate::host::locks::lock_anyway as lock;
use crate::host::reply::HungUp;
use crate::node::flush::barrier::{Databases, Guard};
use crate::ring::slot;
use crate::wire::proxy::{ScriptCall, ScriptMessage, ScriptOutcome};
use crate::wire::unit::{Action, ScriptId};

/// An owner gets this long, plus two round trips, to accept an offer.
const OFFER_WAIT: Duration = Duration::from_millis(100);
/// With round trips this long, the owner confirms a script's keys during the offer. That saves a round trip, but costs a request.
const PREPARED_FROM: Duration = Duration::from_millis(5);
const HEARTBEAT: Duration = Duration::from_millis(250);
/// An owner waits this long for `Run`. It waits for a heartbeat for this long or for the request timeout, if that is more.
const SILENCE: Duration = Duration::from_secs(1);
/// The largest message. A script whose source and arguments are larger runs where it was received.
const PART_BYTES: usize = 128 << 10;
const CONGESTION_PAUSE: Duration = Duration::from_millis(1);

impl Runner {
    /// Runs a script at the owner of its keys. Returns `None` if the script has not started and must run on this node.
    pub(super) async fn run_at_owner(
        &mut self,
        invocation: &mut Invocation,
        source: &Bytes,
        is_serial: bool,
        guarantees: &Guarantees,
    ) -> Option<Answer> {
        let node = self.backend.as_handle().filter(|_| has_multi_key_units(&self.backend))?.clone();
        // A call does not say which options it has named, and has no place for a fallback level.
        let (member, own) = (node.as_member(), guarantees.own);
        let has_fallback = member.fallback().is_some() || own.fallback != Choice::Open;
        if has_fallback || own != Choices::default() && member.has_level_policies() {
            return None;
        }
        let (owner, login) = (choose_owner(&node, invocation, source)?, self.budget.caller()?.delegation()?);
        let (mut channel, round_trip) = node.offer_script(owner, invocation.id)?;
        if round_trip >= PREPARED_FROM && !is_serial && self.backend.has_version_8() {
            for key in invocation.declared.iter().take(KEYS_AT_ONCE) {
                let key = key.clone();
                let (node, action, terms) =
                    (node.clone(), Action::Prepare { unit: channel.ticket() }, invocation.terms);
                tokio::spawn(async move { send_action(&node, &key, action, terms).await });
            }
        }
        let answer = channel.receive(OFFER_WAIT + 2 * round_trip).await;
        let (Some(ScriptMessage::Accepted { has_source }), Ok(())) = (answer, self.check_client()) else {
            channel.send(ScriptMessage::Abandon);
            return None;
        };
        let sent_token = guarantees.session.as_ref().map(SharedToken::get);
        let call = ScriptCall {
            source: (!has_source).then(|| source.clone()),
            keys: invocation.keys.clone(),
            arguments: invocation.arguments.clone(),
            is_read_only: invocation.is_read_only,
            is_serial,
            login,
            peer: self.client.peer.clone(),
            namespace: invocation.namespace,
            consistency: invocation.terms.consistency,
            timeout_us: invocation.terms.timeout_us,
            max_age_ms: guarantees.max_age_ms,
            session: sent_token.clone(),
        };
        let silence = silence_limit(&call) + 2 * HEARTBEAT;
        channel.send(ScriptMessage::Run(Box::new(call))).then_some(())?;
        let (outcome, failure) = match await_outcome(&mut channel, silence, &self.budget.hung_up).await {
            Ok(outcome) => outcome,
            Err(NoOutcome::Declined) => return None,
            Err(NoOutcome::Lost) => {
                channel.send(ScriptMessage::Abandon);
                self.mutation = !invocation.is_read_only;
                return Some(Err(lost(node.view().name_of(owner), self.mutation, is_serial)));
            }
        };
        let ScriptOutcome { mut reply, receipt, mutation, position, age_ms, session } = outcome;
        (self.receipt, self.mutation) = (receipt, mutation);
        self.set_evidence(Evidence { position, age_ms, ..Evidence::default() });
        if let (Some(token), Some(sent), Some(received)) = (&guarantees.session, sent_token, session)
            && let Err(error) = token.advance(&sent, received)
        {
            return Some(Err(RequestError::from(error).in_part().into()));
        }
        Some(match failure {
            Some((code, applied)) => {
                Err(ErrorReply { code, applied, text: String::from_utf8_lossy(&reply).into_owned().into() })
            }
            None => parse_reply(&mut reply).ok_or_else(|| lost(node.view().name_of(owner), mutation, is_serial)),
        })
    }
}

/// Returns the other node that should run a script.
fn choose_owner(node: &Handle, invocation: &Invocation, source: &Bytes) -> Option<NodeId> {
    let (view, consistency) = (node.view(), invocation.terms.consistency);
    let partition = slot::partition_of_slot(common_slot(&invocation.declared)?, view.layout.partitions);
    let owner = view.owners(partition).find(|owner| view.is_up(*owner))?;
    // A local quorum is one in the zone of the node that drives the script.
    let keeps_zone = view.zone_of(owner) == view.zone_of(node.me())
        || ![consistency.read, consistency.write].contains(&Level::LocalQuorum);
    let parts = invocation.keys.iter().chain(&invocation.arguments).chain([source]);
    let bytes: usize = parts.map(|part| part.len() + size_of::<Bytes>()).sum();
    (owner != node.me() && keeps_zone && bytes <= PART_BYTES).then_some(owner)
}

fn silence_limit(call: &ScriptCall) -> Duration {
    Duration::from_micros(call.timeout_us).max(SILENCE)
}

/// A script's outcome, with the cause and the effect of its error if it has one.
type Ended = (ScriptOutcome, Option<(Code, Applied)>);

enum NoOutcome {
    Declined,
    Lost,
}

async fn await_outcome(channel: &mut ScriptChannel, limit: Duration, client: &HungUp) -> Result<Ended, NoOutcome> {
    // The silence is counted in heartbeats, so that a stall of this node does not count against the owner.
    let (mut encoded, mut silence) = (Vec::new(), Duration::ZERO);
    while silence < limit {
        let message = channel.receive(HEARTBEAT).await;
        silence = if message.is_some() { Duration::ZERO } else { silence + HEARTBEAT };
        let (outcome, failure) = match message {
            Some(ScriptMessage::Done(outcome)) => (outcome, None),
            Some(ScriptMessage::Failed(outcome, code, applied)) => (outcome, Some((code, applied))),
            Some(ScriptMessage::Declined) => return Err(NoOutcome::Declined),
            Some(ScriptMessage::Abandon) => break,
            Some(ScriptMessage::Part(part)) => {
                encoded.extend_from_slice(&part);
                continue;
            }
            Some(_) => continue,
            None => {
                channel.send(ScriptMessage::Waiting { has_client_left: client.has_given_up() });
                continue;
            }
        };
        encoded.extend_from_slice(&outcome.reply);
        return Ok((ScriptOutcome { reply: encoded.into(), ..*outcome }, failure));
    }
    Err(NoOutcome::Lost)
}

/// Returns the reply of a script whose owner has stopped answering.
fn lost(owner: &str, mutation: bool, is_serial: bool) -> ErrorReply {
    if mutation && !is_serial {
        return ErrorReply::incomplete(&format!(
            "{owner} stopped answering while it ran the script; any part may have run"
        ));
    }
    RequestError::Disconnected { node: owner.into(), mutation }.into()
}

/// Makes `server` run the scripts that other nodes offer to `node`.
pub(in crate::api::resp) fn host_scripts(server: &Arc<Server>, node: &Handle) {
    let (server, runtime) = (Arc::downgrade(server), tokio::runtime::Handle::current());
    node.set_script_host(Box::new(move |node, mut channel, id| {
        let server = server.upgrade();
        runtime.spawn(async move {
            match accept(server, node, &mut channel, id).await {
                Some((runner, call, _guard)) => host(runner, call, &mut channel, id).await,
                None => _ = channel.send(ScriptMessage::Declined),
            }
        });
    }));
}

/// Accepts an offer, and returns the call with a runner that acts for its client. Returns `None` to decline.
async fn accept(
    server: Option<Arc<Server>>,
    node: Handle,
    channel: &mut ScriptChannel,
    id: ScriptId,
) -> Option<(Runner, ScriptCall, Guard)> {
    let server = server.filter(|server| server.scripts.free_thread().is_some())?;
    let (cached, accepted_us) = (server.scripts.cache().get(&id), mono_us());
    channel.send(ScriptMessage::Accepted { has_source: cached.is_some() });
    // After a stall of this node, the message can be ready although the wait is over.
    let is_timely = |_: &ScriptMessage| Duration::from_micros(mono_us() - accepted_us) < SILENCE;
    let ScriptMessage::Run(mut call) = channel.receive(SILENCE).await.filter(is_timely)? else { return None };
    match &call.source {
        Some(source) => _ = server.scripts.cache().insert(id, source),
        None => call.source = Some(cached?),
    }
    // The script must not wait for a flush here, because the flush waits for its sender.
    let guard = node.as_member().flush_barrier().enter(Databases::of([call.namespace]))?;
    let client = Arc::new(Client::new(0, call.peer.clone(), String::new(), wall_ms()));
    let caller = Caller::delegated(node.access(), &call.login, client.origin())?;
    *lock(&client.login.caller) = Some(caller.clone());
    client.select(call.namespace);
    let budget = Budget::new(server.options.value_size_max, Arc::default());
    let budget = budget.for_caller(Some(caller)).charged_to(server.memory.clone());
    let mut runner = Runner::new(DynBackend::new(node), server, client, budget, false);
    runner.prepared_unit = Some(channel.ticket());
    Some((runner, *call, guard))
}

/// Runs a call for as long as its sender waits, and sends the outcome.
async fn host(runner: Runner, call: ScriptCall, channel: &mut ScriptChannel, id: ScriptId) {
    let (limit, hung_up, heard_us) = (silence_limit(&call), runner.budget.hung_up.clone(), AtomicU64::new(mono_us()));
    let mut running = Box::pin(run(runner, call, id, channel.has_typed_errors()));
    // The clock is read before every step of the script, because a timer fires too late after a stall.
    let is_awaited = || Duration::from_micros(mono_us() - heard_us.load(Ordering::Relaxed)) < limit;
    let guarded = poll_fn(move |cx| if is_awaited() { running.as_mut().poll(cx).map(Some) } else { Poll::Ready(None) });
    let heartbeats = async {
        while let Some(ScriptMessage::Waiting { has_client_left }) = channel.receive(limit).await {
            heard_us.store(mono_us(), Ordering::Relaxed);
            if has_client_left {
                hung_up.give_up();
            }
            channel.send(ScriptMessage::Running);
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = guarded => outcome,
        () = heartbeats => None,
    };
    let Some((mut outcome, failure)) = outcome else {
        channel.send(ScriptMessage::Abandon);
        return;
    };
    while outcome.reply.len() > PART_BYTES {
        if !channel.send(ScriptMessage::Part(outcome.reply.split_to(PART_BYTES))) {
            return;
        }
        while channel.is_congested() {
            tokio::time::sleep(CONGESTION_PAUSE).await;
        }
    }
    channel.send(match failure {
        Some((code, applied)) => ScriptMessage::Failed(Box::new(outcome), code, applied),
        None => ScriptMessage::Done(Box::new(outcome)),
    });
}

async fn run(mut runner: Runner, mut call: ScriptCall, id: ScriptId, has_typed_errors: bool) -> Ended {
    let session = call.session.take().map(|sent| {
        let token = SharedToken::default();
        // Advancing an unchanged token replaces it, which cannot fail.
        let _ = token.advance(&token.get(), sent);
        token
    });
    // The sender has no fallback level, and names no option that could override a policy. Otherwise it keeps the script.
    let has_fallback = runner.backend.member().is_some_and(|node| node.fallback().is_some());
    let fallback = if has_fallback { Choice::Off } else { Choice::Open };
    let own = Choices { fallback, ..Choices::default() };
    let guarantees = Guarantees { max_age_ms: call.max_age_ms, session: session.clone(), own, ..Guarantees::default() };
    let is_serial = call.is_serial;
    let invocation = Invocation::received(id, call, runner.client.clone(), &runner.server);
    let isolation = Isolation::of(&invocation.declared, is_serial, &guarantees);
    let (mut reply, mut failure) = (BytesMut::new(), None);
    match runner.script(invocation, Some(isolation), guarantees).await {
        Err(ErrorReply { code, applied, text }) if has_typed_errors => {
            (reply, failure) = (text.as_bytes().into(), Some((code, applied)));
        }
        answer => outcome::frame(answer).encode(Version::Three, &mut reply),
    }
    let (Evidence { position, age_ms, .. }, session) = (runner.evidence(), session.map(|token| token.get()));
    let (reply, receipt, mutation) = (reply.freeze(), runner.receipt, runner.mutation);
    (ScriptOutcome { reply, receipt, mutation, position, age_ms, session }, failure)
}

/// Removes a script's reply in RESP3 from the start of `rest`.
fn parse_reply(rest: &mut Bytes) -> Option<Frame> {
    let line = rest.split_to(rest.iter().position(|byte| *byte == b'\n')? + 1);
    let (kind, text) = str::from_utf8(&line).ok()?.strip_suffix("\r\n")?.split_at_checked(1)?;
    let count = text.parse::<usize>().ok();
    let mut bulk = || {
        count.filter(|count| *count < rest.len().saturating_sub(1)).map(|count| rest.split_to(count + 2).slice(..count))
    };
    Some(match kind {
        "_" => Frame::Null,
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
    use super::*;

    #[test]
    fn every_reply_of_a_script_survives_its_way_back() {
        let reply = Frame::Array(vec![
            Frame::Map(vec![(Frame::Bulk("a\r\n".into()), Frame::Set(vec![Frame::Integer(-1), Frame::Null]))]),
            Frame::OK,
            Frame::error("ERR é"),
            Frame::Double("inf".into()),
            Frame::Verbatim("text".into()),
        ]);
        let mut encoded = BytesMut::new();
        reply.encode(Version::Three, &mut encoded);
        let mut encoded = encoded.freeze();
        assert!((0..encoded.len()).all(|end| parse_reply(&mut encoded.slice(..end)).is_none()));
        assert_eq!(parse_reply(&mut encoded), Some(reply));
    }
}
