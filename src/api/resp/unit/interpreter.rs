//! Runs the script of a bundle inside a lane. Each `redis.call` gets its reply at once, so the script needs no thread.
//!
//! The lane rolls a declined script back. Nothing here may therefore have an effect outside the lane, and the driver sends
//! the messages of `PUBLISH` afterwards.

use std::sync::{Arc, Mutex, Weak};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::bundle::destroys;
use super::command_list::CommandList;
use super::script::{Invocation, not_allowed};
use super::write_back::WriteBack;
use crate::api::backend::Backend;
use crate::api::resp::client_state::Client;
use crate::api::resp::cluster::node_info;
use crate::api::resp::context::Server;
use crate::api::resp::dispatch::Resolved;
use crate::api::resp::keys::{long_removal, paged_read};
use crate::api::resp::lua::{self, Failure, Job, Pool};
use crate::api::resp::plan::{Many, Part, Plan};
use crate::api::resp::protocol::frame::{Frame, Version};
use crate::api::resp::protocol::parser;
use crate::api::resp::scripts::Venue;
use crate::api::resp::task::Task;
use crate::api::resp::{declined, dispatch, namespace, retry};
use crate::data::bundle::{BYTES_MAX, COMMANDS_MAX, Decline};
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Key, KeyLocation, Op, Reply, Response};
use crate::data::path::key_hash;
use crate::data::stream_group::GroupReply;
use crate::data::unit::ScriptId;
use crate::host::access::Caller;
use crate::host::clock::mono_us;
use crate::host::handle::Handle;
use crate::host::locks::lock_anyway as lock;
use crate::host::submit;
use crate::node::coordinator::unit::bundle::{Destination, Interpreter, Output};
use crate::node::coordinator::unit::trial::Halt;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::layout::Layout;
use crate::wire::codec;
use crate::wire::proxy::{Delegation, ScriptCall};

/// The longest time for which a script occupies a real lane. Nearly all reach their limit of instructions much sooner.
const LANE_US_MAX: u64 = 50_000;
/// The owner stores a transaction's larger reply only if a command has removed or replaced data after another has read some.
const KEPT_BYTES_MAX: usize = 4 << 10;

/// The reply to a script's bundle. It travels between nodes, and is encoded by position.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ScriptResult {
    /// The script's reply or its own error, in RESP3. A list of commands has an array of their replies, in its client's protocol.
    pub reply: Bytes,
    /// The number of requests that have changed no data, and of those that have.
    pub reads: usize,
    pub writes: usize,
    /// The hashes of the computed keys to which the script may have added elements.
    pub filled: Vec<u64>,
    /// The name, channel and payload of each `PUBLISH` that the driver must run.
    pub messages: Vec<[Bytes; 3]>,
}

/// Gives each lane of `node` an interpreter with the commands and the limits of `server`.
pub(in crate::api::resp) fn host_scripts(server: &Arc<Server>, node: &Handle) {
    let limit_us = LANE_US_MAX.min(server.options.script_timeout_ms.saturating_mul(1_000));
    for slot in node.interpreters() {
        let node = node.downgrade();
        slot.fill(lane_interpreter(server, move || node.upgrade(), limit_us));
    }
}

/// Returns the interpreter for one lane. `node` returns the lane's node while it runs, and `limit_us` is real time.
pub(crate) fn lane_interpreter<B: Backend>(
    server: &Arc<Server>,
    node: impl Fn() -> Option<B> + Send + Sync + 'static,
    limit_us: u64,
) -> Arc<dyn Interpreter> {
    Arc::new(LaneInterpreter {
        server: Arc::downgrade(server),
        node: Box::new(node),
        pool: Arc::default(),
        limit_us,
        latest_client: Mutex::default(),
        reply_buffer: Mutex::default(),
    })
}

struct LaneInterpreter<B> {
    server: Weak<Server>,
    node: Box<dyn Fn() -> Option<B> + Send + Sync>,
    pool: Arc<Pool>,
    limit_us: u64,
    latest_client: Mutex<Option<(Delegation, Arc<Client>)>>,
    reply_buffer: Mutex<BytesMut>,
}

impl<B: Backend> LaneInterpreter<B> {
    /// Returns a client with this login, unless this node has other rules for its user. Only an unrestricted one is reused.
    fn client_for(&self, login: &Delegation, server: &Server, node: &B) -> Option<Arc<Client>> {
        let mut latest = lock(&self.latest_client);
        if let Some((known, client)) = &*latest
            && known == login
            && client.caller().is_some_and(|caller| caller.is_unrestricted() && !caller.has_unrecorded_refusal())
        {
            return Some(client.clone());
        }
        let client = Arc::new(Client::new(0, String::new(), String::new(), 0));
        let access = server.access.get_or_init(|| node.access().with_passwords(&server.options.passwords));
        *lock(&client.login.caller) = Some(Caller::delegated(access, login, client.origin())?);
        *latest = login.rules.is_none().then(|| (login.clone(), client.clone()));
        Some(client)
    }

    /// Runs a list of commands. Returns their replies, and true if those must outlast the loss of the verdict.
    fn run_list(&self, run: &mut Run, arguments: &[Bytes], until_us: u64) -> Result<(Frame, bool), Halt> {
        let CommandList { version, commands } = CommandList::decode(arguments).ok_or(Decline::Unfit)?;
        let (mut replies, mut at_first_read) = (Vec::with_capacity(commands.len()), None);
        for arguments in commands {
            let command = parser::Command { arguments, oversize: None };
            let resolved = dispatch::resolve(command, &run.invocation.session, &run.facts).or(Err(Decline::Unfit))?;
            let reply = if matches!(resolved.name(), "eval" | "eval_ro") {
                // A script's calls always get the replies of RESP2.
                run.invocation.session.version = Version::Two;
                let inputs = run.invocation.begin_listed(&resolved, run.server).or(Err(Decline::Unfit))?;
                self.run_lua(run, inputs, until_us)?
            } else {
                (run.invocation.session.version, run.invocation.is_read_only) = (version, false);
                run.command(&resolved).ok_or(Decline::Unfit)?
            };
            replies.push(reply);
            at_first_read = at_first_read.or(resolved.is_read().then_some(run.destructions));
        }
        run.invocation.session.version = version;
        let is_cheap = replies.len() > 1 && replies.iter().map(Frame::weight).sum::<usize>() <= KEPT_BYTES_MAX;
        Ok((Frame::Array(replies), is_cheap || at_first_read.is_some_and(|count| count < run.destructions)))
    }

    /// Runs a script with these values of `KEYS` and `ARGV`, and returns its reply.
    fn run_lua(
        &self,
        run: &mut Run,
        (keys, arguments): (Vec<Bytes>, Vec<Bytes>),
        until_us: u64,
    ) -> Result<Frame, Halt> {
        let (id, scripts) = (run.invocation.id, &run.server.scripts);
        let source = scripts.cache().get(&id).ok_or(Decline::NoSource)?;
        let job = Job {
            id,
            source,
            keys,
            arguments,
            meter: Arc::new(scripts.brief_meter(until_us)),
            pool: self.pool.clone(),
        };
        match lua::run(&job, |arguments| run.call(arguments)) {
            Ok(reply) => Ok(reply),
            Err(failure @ Failure::Raised(_)) => Ok(Frame::Error(scripts.describe(failure, id).text)),
            Err(Failure::Overloaded) => Err(Decline::NotNow.into()),
            Err(Failure::Stopped) if mono_us() >= until_us => Err(Halt::OutOfTime),
            Err(Failure::Syntax(_)) => {
                scripts.cache().remove(&id);
                Err(Decline::Unfit.into())
            }
            Err(_) => Err(Decline::Unfit.into()),
        }
    }
}

impl<B: Backend> Interpreter for LaneInterpreter<B> {
    fn run(
        &self,
        call: &Bytes,
        declared: &[Key],
        wall_ms: u64,
        request: &mut dyn FnMut(Key, Op, Destination) -> Option<Response>,
    ) -> Result<Output, Halt> {
        let (server, node) = self.server.upgrade().zip((self.node)()).ok_or(Decline::NotNow)?;
        let (id, mut call, venue): (ScriptId, ScriptCall, Venue) =
            codec::decode(call, call.len()).map_err(|_| Decline::Unfit)?;
        if let Some(source) = &call.source {
            server.scripts.cache().insert(id, source);
        }
        let client = self.client_for(&call.login, &server, &node).ok_or(Decline::NotNow)?;
        let caller = client.caller().ok_or(Decline::NotNow)?;
        client.select(call.namespace);
        let inputs = (std::mem::take(&mut call.keys), std::mem::take(&mut call.arguments));
        let (invocation, facts) = (Invocation::received(id, call, client, &server), FixedTime { node: &node, wall_ms });
        let mut run = Run {
            server: &server,
            facts,
            invocation,
            declared,
            caller,
            requests: WriteBack::new(request, wall_ms),
            venue,
            additions: 0,
            destructions: 0,
            result: ScriptResult::default(),
        };
        let until_us = mono_us().saturating_add(self.limit_us);
        let ended = match venue {
            Venue::Commands => self.run_list(&mut run, &inputs.1, until_us),
            _ => self.run_lua(&mut run, inputs, until_us).map(|reply| (reply, false)),
        };
        let ended = ended.and_then(|ended| run.requests.flush().map(|()| ended).ok_or(Decline::Unfit.into()));
        // No rollback could undo an entry of the `ACL LOG`, so the driver runs the script and records the refusal.
        if run.caller.has_unrecorded_refusal() {
            return Err(Decline::NotNow.into());
        }
        let ((reply, must_be_kept), mut encoded) = (ended?, lock(&self.reply_buffer));
        reply.encode(
            if venue == Venue::Commands { run.invocation.session.version } else { Version::Three },
            &mut encoded,
        );
        Ok(Output {
            reply: codec::encode(&ScriptResult { reply: encoded.split().freeze(), ..run.result }),
            must_be_kept,
        })
    }
}

/// One run of a script. Its methods return `None` if the script cannot go on in the lane.
struct Run<'a> {
    server: &'a Server,
    facts: FixedTime<'a>,
    invocation: Invocation,
    /// The sorted keys of the bundle.
    declared: &'a [Key],
    caller: Caller,
    requests: WriteBack<'a>,
    venue: Venue,
    /// The number of requests that have stored data, and of those that have removed or replaced some.
    additions: usize,
    destructions: usize,
    result: ScriptResult,
}

impl Run<'_> {
    /// Runs one command of a list. The driver has accepted it, so a refusal here concerns only scripts.
    fn command(&mut self, resolved: &Resolved) -> Option<Frame> {
        match self.invocation.prepare(resolved, self.server, &self.facts).ok()?.0 {
            Task::Plan(plan) | Task::Blocking(_, plan) => self.plan(namespace::moved(plan, self.invocation.namespace)),
            _ => None,
        }
    }

    /// Runs one `redis.call`.
    fn call(&mut self, arguments: Vec<Bytes>) -> Option<Frame> {
        let command = parser::Command { arguments, oversize: None };
        let resolved = match dispatch::resolve(command, &self.invocation.session, &self.facts) {
            // All commands of a bundle have the same options, and none is serial.
            Ok(resolved) if !resolved.prefixes().is_empty() || resolved.error_unless_serial().is_some() => return None,
            Ok(resolved) => resolved,
            Err(refusal) => return Some(Frame::Error(refusal)),
        };
        match self.invocation.prepare(&resolved, self.server, &self.facts) {
            Ok((Task::Plan(plan) | Task::Blocking(_, plan), _)) => {
                self.plan(namespace::moved(plan, self.invocation.namespace))
            }
            Ok((Task::Publish(_), _)) if self.venue == Venue::LaneUnderLocks && resolved.name() == "publish" => {
                self.hold_message(resolved.arguments())
            }
            Ok((Task::Publish(_), _)) => None,
            Ok(_) => Some(Frame::Error(not_allowed(resolved.name()).text)),
            Err(error) if error.is_cluster_failure() => None,
            Err(error) => Some(Frame::Error(error.text)),
        }
    }

    /// Keeps a `PUBLISH` for the driver, which has checked that the script ignores the reply.
    fn hold_message(&mut self, arguments: &[Bytes]) -> Option<Frame> {
        let messages = &mut self.result.messages;
        messages.push(arguments.first_chunk::<3>()?.clone());
        let bytes: usize = messages.iter().flatten().map(Bytes::len).sum();
        (messages.len() <= COMMANDS_MAX && bytes <= BYTES_MAX).then_some(Frame::Integer(0))
    }

    /// Runs a plan as `execute` does, but knows neither retries, pages nor failures of the cluster.
    fn plan(&mut self, mut plan: Plan) -> Option<Frame> {
        let (confirmations, writes_before, mut is_first) = (declined::confirmations(&plan), self.result.writes, true);
        let additions_before = self.additions;
        loop {
            let removals = if self.additions > additions_before { Destination::OtherKey } else { Destination::Reply };
            plan = match plan {
                Plan::One(key, op, shape) => return Some(shape.frame(self.step(key, op, is_first, removals)?)),
                Plan::Many(many) => {
                    let Many { parts, join, .. } = *many;
                    let results =
                        parts.into_iter().map(|(key, op)| self.step(key, op, std::mem::take(&mut is_first), removals));
                    let results: Vec<Part> = results.collect::<Option<_>>()?;
                    // Only `execute` can report a command that was applied in part.
                    if self.result.writes > writes_before && results.iter().any(Result::is_err) {
                        return None;
                    }
                    is_first = false;
                    join(results)
                }
                Plan::Now(frame) => {
                    if self.result.writes == writes_before && !matches!(frame, Frame::Error(_)) {
                        for (key, op) in confirmations.into_values() {
                            self.requests.request(key, op, Destination::Reply)?.result.ok()?;
                        }
                    }
                    return Some(frame);
                }
                Plan::Walk(_) | Plan::Status(_) => return None,
            };
        }
    }

    /// Runs one request of a plan. A first read was checked with its command. The data of a removal goes to `removals`.
    fn step(&mut self, key: Key, op: Op, is_first: bool, removals: Destination) -> Option<Part> {
        if retry::is_placeholder(&op) {
            return Some(Ok(Reply::Integer(0)));
        }
        let is_write = !op.is_read();
        if (is_write || !is_first)
            && let Err(denial) = submit::authorize(&self.caller, &key, &op, None)
        {
            return Some(Err(denial.into()));
        }
        // The driver's lane wakes the waiters on the declared keys.
        let filled =
            (is_write && !op.only_removes() && self.declared.binary_search(&key).is_err()).then(|| key_hash(&key));
        let (is_count, is_whole) =
            (matches!(op, Op::SetLength | Op::HashLength), matches!(op, Op::SetMembers | Op::HashAll));
        let op = match op {
            Op::SetLength => Op::SetQuickLength,
            Op::HashLength => Op::HashQuickLength,
            op => long_removal::failing_early(op),
        };
        let (is_addition, is_destructive) = (!op.only_removes(), destroys(&op));
        let destination = if op.only_removes() { removals } else { Destination::Reply };
        let Response { result, receipt } = self.requests.request(key, op, destination)?;
        if is_write && result.is_ok() && !receipt.unchanged {
            self.result.writes += 1;
            self.additions += usize::from(is_addition);
            self.destructions += usize::from(is_destructive);
            self.result.filled.extend(filled);
        } else {
            self.result.reads += 1;
        }
        match result {
            // The write may record that a message was sent, and the message would be lost with the bundle's reply.
            _ if is_write && !self.result.messages.is_empty() => None,
            // The collection must be counted in pages.
            Ok(Reply::Value(None)) if is_count => None,
            Ok(Reply::Group(reply)) if matches!(*reply, GroupReply::Partial { .. }) => None,
            Ok(reply) if is_whole => Some(Ok(paged_read::sorted(reply))),
            result => Some(result),
        }
    }
}

/// A node whose clock stands still, so that all commands of a script run at one time.
struct FixedTime<'a> {
    node: &'a dyn node_info::NodeInfo,
    wall_ms: u64,
}

impl node_info::NodeInfo for FixedTime<'_> {
    fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    fn random_u64(&self) -> u64 {
        self.node.random_u64()
    }

    fn whereabouts(&self, key: &Key) -> KeyLocation {
        self.node.whereabouts(key)
    }

    fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
        self.node.layout()
    }

    fn owners(&self, partition: Partition) -> Vec<usize> {
        self.node.owners(partition)
    }

    fn me(&self) -> NodeId {
        self.node.me()
    }

    fn injected_bug(&self) -> InjectedBug {
        self.node.injected_bug()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_keeps_the_encoding_of_version_9() {
        let messages = vec![["p", "q", "r"].map(Bytes::from)];
        let result = ScriptResult { reply: "_\r\n".into(), reads: 2, writes: 3, filled: vec![7], messages };
        assert_eq!(&codec::encode(&result)[..], b"\x05\x03_\r\n\x02\x03\x01\x07\x01\x01p\x01q\x01r");
    }
}
