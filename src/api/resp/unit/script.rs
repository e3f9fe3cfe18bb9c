//! Runs `EVAL` and its variants. Unless the owner of its keys runs a script (`remote`), the interpreter gets a thread of its
//! own, and the script's commands run on the unit's task.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::order::{self, Leeway, Order, SESSION_OUTSIDE_POLICY, common_slot, cross_slot, has_policy};
use super::runner::{HeldMessage, Isolation, Runner};
use crate::api::backend::has_bug;
use crate::api::resp::client_state::{Client, Session};
use crate::api::resp::cluster::node_info::NodeInfo;
use crate::api::resp::commands::scripting::{NO_SCRIPT, declared_keys};
use crate::api::resp::context::Server;
use crate::api::resp::dispatch::{self, Resolved};
use crate::api::resp::flags::{ADMIN, MOVABLE, NOSCRIPT, WRITE};
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::lua::{self, Failure, Job, Meter};
use crate::api::resp::plan::{Plan, RequestOptions, Scope};
use crate::api::resp::protocol::arguments::is;
use crate::api::resp::protocol::error::Refusal;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{self, Answer, Applied, Code, ErrorReply};
use crate::api::resp::protocol::parser;
use crate::api::resp::scripts::{parse_id, share_script};
use crate::api::resp::task::Task;
use crate::api::resp::{namespace, pubsub};
use crate::data::id::Namespace;
use crate::data::op::Key;
use crate::data::unit::ScriptId;
use crate::host::runtime;
use crate::node::injected_bugs::InjectedBug;
use crate::wire::proxy::ScriptCall;
use crate::wire::relay::Publication;

/// The commands without a key that a script may call.
const KEYLESS: [&str; 6] = ["time", "ping", "echo", "publish", "scan", "keys"];

const OTHER_DATABASE: &str = "ERR a script may use only the keys of its own database";
const UNDECLARED_SERIAL_KEY: &str = "CROSSSLOT a script that is not serial cannot write a serial key: declare the key \
    in KEYS, and give all keys of the script one hash tag";
const GUARANTEED_SCAN: &str = "ERR a key scan cannot be part of a serial script";
const OWN_GUARANTEES: &str = "ERR SERIAL, MAXAGE and SESSION apply to a whole script: put TW.WITH before EVAL";
const TOO_MANY_MESSAGES: &str = "there is no memory to hold the script's messages until it commits";
/// The approximate memory of a held message, without its channel and payload.
const HELD_MESSAGE_BYTES: usize = 512;

/// The request that a call of a script serves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A client's `EVAL` outside a transaction, which may run at the owner of its keys.
    Eval,
    /// A command on several keys (`one_step`).
    Command,
    /// The commands of a transaction in one slot (`one_step`).
    Transaction,
    /// A transaction or a bundle, which has already chosen where the script runs.
    Unit,
}

/// One call of a script.
pub(super) struct Invocation {
    pub id: ScriptId,
    /// The script, unless the client sent only its digest.
    source: Option<Bytes>,
    /// True if this call added the script to this node's cache, so it must also go to the shared cache (see `scripts`).
    pub is_new: bool,
    pub origin: Origin,
    /// The distinct declared keys, sorted.
    pub declared: Vec<Key>,
    /// The namespace of all keys of the script, even if the connection selects another meanwhile.
    pub namespace: Namespace,
    /// The values of `KEYS`, which may repeat a key.
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
    pub is_read_only: bool,
    pub terms: RequestOptions,
    /// True until the script has declared or used a key, or published. Until then, it can still become serial.
    is_undecided: bool,
    /// The session in which the script's commands run. It has the client's user and the call's consistency.
    pub session: Session,
}

impl Invocation {
    /// Prepares the command `name`, whose handler has accepted `arguments`.
    pub fn new(
        name: &str,
        arguments: &[Bytes],
        terms: RequestOptions,
        session: &Session,
        server: &Server,
    ) -> Result<Self, Refusal> {
        let keys = declared_keys(arguments)?;
        let source = (!name.starts_with("evalsha")).then(|| arguments[1].clone());
        let id = source.as_deref().map(lua::digest).or_else(|| parse_id(&arguments[1])).ok_or(NO_SCRIPT)?;
        // The script is cached now, because the next command of the pipeline may call it by its digest.
        let is_new = source.as_ref().is_some_and(|source| server.scripts.cache().insert(id, source));
        let inputs = (keys, &arguments[3 + keys.len()..]);
        Ok(Self { source, is_new, is_read_only: name.ends_with("_ro"), ..Self::of(id, inputs, terms, session, server) })
    }

    /// Prepares a call of a cached script with these values of `KEYS` and `ARGV`.
    pub fn of(
        id: ScriptId,
        (keys, arguments): (&[Bytes], &[Bytes]),
        terms: RequestOptions,
        session: &Session,
        server: &Server,
    ) -> Self {
        Self {
            id,
            source: None,
            is_new: false,
            origin: Origin::Unit,
            is_undecided: keys.is_empty(),
            declared: distinct(keys, session.client.namespace()),
            namespace: session.client.namespace(),
            keys: keys.to_vec(),
            arguments: arguments.to_vec(),
            is_read_only: false,
            terms,
            session: session_for(session.client.clone(), terms, server),
        }
    }

    /// Prepares a call that has arrived in a bundle for `client`.
    pub fn received(id: ScriptId, call: ScriptCall, client: Arc<Client>, server: &Server) -> Self {
        let ScriptCall { source, keys, arguments, is_read_only, namespace, consistency, timeout_us, .. } = call;
        let terms = RequestOptions { consistency, timeout_us, op_id: None };
        Self {
            id,
            source,
            is_new: false,
            origin: Origin::Unit,
            is_undecided: false,
            declared: distinct(&keys, namespace),
            namespace,
            keys,
            arguments,
            is_read_only,
            terms,
            session: session_for(client, terms, server),
        }
    }

    /// Returns the arguments of an `EVAL` or `EVAL_RO` that equals `resolved`, the command of this call, if this node has the source.
    pub fn listed(&self, resolved: &Resolved, server: &Server) -> Option<Vec<Bytes>> {
        let source = self.source.clone().or_else(|| server.scripts.cache().get(&self.id))?;
        let name = Bytes::from_static(if self.is_read_only { b"eval_ro" } else { b"eval" });
        Some([name, source].into_iter().chain(resolved.arguments()[2..].iter().cloned()).collect())
    }

    /// Turns this call of a list of commands to the script of one of them. Returns its values of `KEYS` and `ARGV`.
    pub fn begin_listed(&mut self, resolved: &Resolved, server: &Server) -> Result<(Vec<Bytes>, Vec<Bytes>), Refusal> {
        let script = Self::new(resolved.name(), resolved.arguments(), self.terms, &self.session, server)?;
        let declares_no_writes = script.source.as_deref().is_some_and(declares_no_writes);
        (self.id, self.is_read_only) = (script.id, script.is_read_only || declares_no_writes);
        Ok((script.keys, script.arguments))
    }

    /// Returns the script's source if this call has added it to this node's cache.
    pub fn new_source(&self) -> Option<(ScriptId, Bytes)> {
        self.source.clone().filter(|_| self.is_new).map(|source| (self.id, source))
    }

    /// Builds the task of one `redis.call`, with the same checks as a command from the client.
    pub fn prepare(
        &mut self,
        resolved: &Resolved,
        server: &Server,
        facts: &dyn NodeInfo,
    ) -> Result<(Task, RequestOptions), ErrorReply> {
        let command = resolved.command;
        let has_key = command.keys.0 > 0 || command.has(MOVABLE);
        if command.has(NOSCRIPT | ADMIN) || !has_key && !KEYLESS.contains(&command.name) {
            return Err(not_allowed(command.name));
        }
        if self.is_read_only && command.has(WRITE) {
            return Err("ERR Write commands are not allowed from read-only scripts.".into());
        }
        if resolved.overrides.as_ref().is_some_and(|given| given.has_options()) {
            return Err(OWN_GUARANTEES.into());
        }
        let arguments = resolved.arguments();
        let leaves_database =
            command.name == "move" || command.name == "copy" && arguments[3..].iter().any(|option| is(option, "DB"));
        if leaves_database {
            return Err(OTHER_DATABASE.into());
        }
        dispatch::task(resolved, &mut self.session, server, facts)
    }
}

fn distinct(keys: &[Bytes], namespace: Namespace) -> Vec<Key> {
    let mut keys: Vec<Key> = keys.iter().map(|bytes| Key { namespace, bytes: bytes.clone() }).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// Returns the session for the commands of a script that an authenticated `client` has called with `terms`.
fn session_for(client: Arc<Client>, terms: RequestOptions, server: &Server) -> Session {
    let (consistency, timeout_ms) = (terms.consistency, terms.timeout_us / 1_000);
    Session { authenticated: true, consistency, timeout_ms, ..Session::new(client, &server.options) }
}

/// Returns true if a script starts with a `#!lua` line that has the flag `no-writes`.
fn declares_no_writes(source: &[u8]) -> bool {
    let line = source.split(|byte| *byte == b'\n').next().unwrap_or_default();
    line.starts_with(b"#!") && line.split(|byte| b" =,\r".contains(byte)).any(|flag| flag == b"no-writes")
}

/// Stops the interpreter when dropped, however the script's task ends.
struct StopOnDrop(Arc<Meter>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// The commands that a script has completed.
#[derive(Default)]
struct Progress {
    commands: usize,
    writes: usize,
}

impl Progress {
    /// Returns the reply of a script that was ended by the error `cause`. If the script may have changed data, the
    /// error code is `INCOMPLETE`, on which no client retries. Otherwise the reply is `cause` itself.
    fn interrupted(&self, cause: ErrorReply) -> ErrorReply {
        let outcome = match cause.applied {
            Applied::No if self.writes == 0 => return cause,
            Applied::No => "nothing further was applied",
            Applied::Unknown | Applied::InPart => "its next command may have been applied",
        };
        let (Self { commands, writes }, cause) = (self, cause.cause());
        ErrorReply::incomplete(&format!(
            "the script completed {commands} commands, {writes} of them writes; {outcome}: {cause}"
        ))
    }
}

impl Runner {
    /// Runs a script. `isolation` is `None` if the script's transaction isolates it.
    pub(super) async fn script(
        &mut self,
        mut invocation: Invocation,
        isolation: Option<Isolation>,
        guarantees: Guarantees,
    ) -> Answer {
        let (id, terms, server) = (invocation.id, invocation.terms, self.server.clone());
        let source = match invocation.source.take() {
            Some(source) => Some(source),
            None => server.scripts.find(id, &self.backend, terms).await,
        };
        // A restart or a network partition can hide a loaded script, so a serial transaction must not commit without it.
        let source = source.ok_or_else(|| self.interrupt(&Progress::default(), NO_SCRIPT.into()))?;
        invocation.is_read_only |= declares_no_writes(&source);
        let may_move = invocation.origin == Origin::Eval && matches!(isolation, Some(Isolation::Locks(_)));
        let moved = if may_move { self.run_at_owner(&mut invocation, &source, &guarantees).await } else { None };
        // An owner declines a script that does not compile, and the run here then drops it from this node's cache.
        let reply = match moved {
            Some(ended) => ended.into_answer().and_then(own_reply),
            None => self.run_here(&mut invocation, &source, isolation, &guarantees).await,
        };
        if invocation.is_new && server.scripts.cache().get(&id).is_some() {
            share_script(id, source, &self.backend, terms).await;
        }
        reply
    }

    /// Runs a script on a thread of this node.
    async fn run_here(
        &mut self,
        invocation: &mut Invocation,
        source: &Bytes,
        isolation: Option<Isolation>,
        guarantees: &Guarantees,
    ) -> Answer {
        let (client, is_in_serial_unit) = (self.client.clone(), self.is_serial());
        // A transaction holds its keys meanwhile, so its wait is limited.
        let holds_keys = is_in_serial_unit || self.locks.is_some();
        let limit = if holds_keys { Duration::from_micros(invocation.terms.timeout_us) } else { Duration::MAX };
        let _permit = client.state.script_permits.take(limit).await?;
        // The meter keeps the reply charged until this function returns.
        let meter = Arc::new(self.server.scripts.meter());
        let run = self.interpret(invocation, source.clone(), &meter, isolation.as_ref(), guarantees);
        let reply = Box::pin(run).await;
        let reply = if is_in_serial_unit { reply } else { self.commit(reply).await };
        self.locks.take_if(|_| !holds_keys);
        reply
    }

    /// Opens `isolation`, if there is one, and reserves a thread. The keys come first, so that scripts that wait for a
    /// busy key occupy no thread. If no thread is free then, the keys are released and taken again once one is free.
    async fn take_keys_and_thread(
        &mut self,
        isolation: Option<&Isolation>,
        terms: RequestOptions,
    ) -> Result<OwnedSemaphorePermit, ErrorReply> {
        let Some(isolation) = isolation else { return self.server.scripts.thread(terms).await };
        self.open(isolation.clone(), terms).await?;
        if let Some(permit) = self.server.scripts.free_thread() {
            return Ok(permit);
        }
        match isolation {
            Isolation::Locks(_) => self.locks = None,
            Isolation::Serial(_) => self.serial = None,
        }
        let permit = self.server.scripts.thread(terms).await?;
        self.open(isolation.clone(), terms).await?;
        Ok(permit)
    }

    /// Applies the serial policies to the keys of one call. A script without declared keys becomes serial if its first
    /// key is serial.
    async fn admit(
        &mut self,
        invocation: &mut Invocation,
        keys: &[Key],
        is_read: bool,
        guarantees: &Guarantees,
    ) -> Result<(), ErrorReply> {
        if let Some(unit) = &self.serial {
            let refusal = if common_slot(keys.iter().chain([unit.route.key()])).is_none() {
                cross_slot()
            } else if guarantees.session.is_some() && !keys.iter().all(|key| has_policy(&self.backend, key)) {
                SESSION_OUTSIDE_POLICY.into()
            } else {
                return Ok(());
            };
            unit.route.fail(&refusal);
            return Err(refusal);
        }
        let leeway = if is_read { Leeway::Read } else { Leeway::None };
        let order = order::decide(keys, |key| has_policy(&self.backend, key), guarantees, leeway)?;
        let is_first = !keys.is_empty() && std::mem::take(&mut invocation.is_undecided);
        match order {
            Order::Serial if is_first => {
                self.open(Isolation::of(keys, true, guarantees), invocation.terms).await.map(drop)
            }
            Order::Serial if !is_read || guarantees.serial == Some(true) => {
                Err(ErrorReply::new(Code::CrossSlot, UNDECLARED_SERIAL_KEY))
            }
            _ => Ok(()),
        }
    }

    /// Runs one `redis.call`. Returns its reply, and true if it wrote or published.
    async fn call(
        &mut self,
        invocation: &mut Invocation,
        arguments: Vec<Bytes>,
        guarantees: &Guarantees,
    ) -> Result<(Answer, bool), ErrorReply> {
        let resolved =
            dispatch::resolve(parser::Command { arguments, oversize: None }, &invocation.session, &self.backend)?;
        let (plan, terms) = match invocation.prepare(&resolved, &self.server, &self.backend)? {
            (Task::Plan(plan) | Task::Blocking(_, plan), terms) => {
                (namespace::moved(plan, invocation.namespace), terms)
            }
            (Task::Publish(request), terms) => return Ok((self.call_publish(invocation, request, terms).await, true)),
            _ => return Err(not_allowed(resolved.name())),
        };
        let mut keys = Vec::new();
        add_plan_keys(&plan, invocation.namespace, &mut keys);
        self.admit(invocation, &keys, resolved.is_read(), guarantees).await?;
        if matches!(plan, Plan::Walk(_)) {
            if self.is_serial() || guarantees.serial == Some(true) {
                return Err(GUARANTEED_SCAN.into());
            }
            self.budget.key_scope = Scope {
                namespace: Some(invocation.namespace),
                has_own_slots_only: false,
                needs_majority: guarantees.is_bounded(),
            };
        }
        if let Some(refusal) = resolved.error_unless_serial().filter(|_| !self.is_serial()) {
            return Err(refusal.into());
        }
        let max_age_ms = guarantees.max_age_ms.filter(|_| resolved.is_read());
        let if_equal = resolved.overrides.and_then(|given| given.if_equal);
        let own = resolved.own.or(guarantees.own);
        Ok(self.plan(plan, terms, Guarantees { max_age_ms, if_equal, own, ..guarantees.clone() }).await)
    }

    /// Publishes a script's message, or holds it until a serial script commits.
    async fn call_publish(
        &mut self,
        invocation: &mut Invocation,
        request: pubsub::request::Request,
        terms: RequestOptions,
    ) -> Answer {
        let Some(Publication { is_sharded, channel, payload }) =
            request.publication().filter(|_| self.is_serial()).cloned()
        else {
            invocation.is_undecided = false;
            return self.publish(request, terms).await;
        };
        if !self.budget.take(1, HELD_MESSAGE_BYTES + channel.len() + payload.len()) {
            return Err(ErrorReply::overloaded(TOO_MANY_MESSAGES));
        }
        self.held_messages.push(HeldMessage { request, terms, reply_at: None });
        Ok(Frame::Integer(pubsub::request::receivers(&self.server, is_sharded, &channel, terms).await as i64))
    }

    /// Returns the reply of a script that was ended by the error `cause`. A serial script is rolled back.
    fn interrupt(&self, progress: &Progress, cause: ErrorReply) -> ErrorReply {
        let Some(unit) = &self.serial else { return progress.interrupted(cause) };
        unit.route.fail(&cause);
        cause
    }

    /// Runs the interpreter.
    async fn interpret(
        &mut self,
        invocation: &mut Invocation,
        source: Bytes,
        meter: &Arc<Meter>,
        isolation: Option<&Isolation>,
        guarantees: &Guarantees,
    ) -> Answer {
        let (server, id) = (self.server.clone(), invocation.id);
        let permit = self.take_keys_and_thread(isolation, invocation.terms).await?;
        let _stop = StopOnDrop(meter.clone());
        let job = Job {
            id,
            pool: server.scripts.pool.clone(),
            source,
            keys: std::mem::take(&mut invocation.keys),
            arguments: std::mem::take(&mut invocation.arguments),
            meter: meter.clone(),
        };
        let (caller, mut calls) = mpsc::channel::<(Vec<Bytes>, oneshot::Sender<Frame>)>(1);
        let call = move |arguments: Vec<Bytes>| {
            let (answer, reply) = oneshot::channel();
            caller.blocking_send((arguments, answer)).ok()?;
            reply.blocking_recv().ok()
        };
        let mut thread = runtime::Thread::spawn(move || (lua::run(&job, call), permit).0);
        let mut time_limit = pin!(runtime::sleep(Duration::from_millis(server.options.script_timeout_ms)));
        let mut progress = Progress::default();
        let result = loop {
            thread.keep_in_step(|| !calls.is_empty());
            let (arguments, answer) = tokio::select! {
                biased;
                ended = &mut thread.output => break ended.map_err(|_| self.interrupt(&progress, INTERPRETER_FAILED.into()))?,
                () = &mut time_limit => break Err(Failure::Stopped),
                Some(call) = calls.recv() => call,
            };
            let called = self.call(invocation, arguments, guarantees).await;
            let (reply, has_written) = called.unwrap_or_else(|refusal| (Err(refusal), false));
            // The script must not catch such an error: it may have lost its key, or not know what the key holds.
            if let Some(cause) = self.fatal_error(&reply) {
                return Err(self.interrupt(&progress, cause.clone()));
            }
            progress.commands += 1;
            // A message counts as a write, because a retry of the script would send it again.
            progress.writes += usize::from(has_written && !outcome::is_error(&reply));
            if progress.writes > 0 {
                meter.record_write();
            }
            // The interpreter is waiting for this reply, unless its thread has failed.
            drop(answer.send(outcome::frame(reply)));
        };
        match result {
            Ok(Frame::Error(text)) if has_bug(&self.backend, InjectedBug::ScriptErrorsAreRefusals) => {
                Err(self.interrupt(&progress, ErrorReply::new(Code::Overloaded, text)))
            }
            Ok(reply) => own_reply(reply),
            Err(failure) => {
                let is_limit = matches!(failure, Failure::Stopped | Failure::OutOfMemory | Failure::Overloaded);
                if matches!(failure, Failure::Syntax(_)) {
                    server.scripts.cache().remove(&id);
                }
                let error = server.scripts.describe(failure, id);
                Err(if is_limit { self.interrupt(&progress, error) } else { error })
            }
        }
    }
}

/// Returns the answer for the value that a script has returned.
pub(super) fn own_reply(reply: Frame) -> Answer {
    if let Frame::Error(text) = reply { Err(ErrorReply::of_script(text)) } else { Ok(reply) }
}

pub(super) fn not_allowed(command: &str) -> ErrorReply {
    format!("ERR This Redis command is not allowed from script: {command}").into()
}

const INTERPRETER_FAILED: &str = "ERR the interpreter failed";

/// Appends the keys that `plan` reads or writes. `namespace` is the one that its connection has selected.
pub(super) fn add_plan_keys(plan: &Plan, namespace: Namespace, keys: &mut Vec<Key>) {
    match plan {
        Plan::One(key, ..) => keys.push(key.clone()),
        Plan::Many(many) => {
            keys.extend(many.parts.iter().map(|(key, _)| key.clone()));
            keys.extend(many.later.iter().map(|bytes| Key { namespace, bytes: bytes.clone() }));
        }
        Plan::Now(_) | Plan::Walk(_) | Plan::Status(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::resp::cluster::failover::retry_prefix;
    use crate::data::op::RequestError;

    #[test]
    fn only_a_script_that_changed_nothing_invites_a_retry() {
        let reply = |writes, cause: RequestError| Progress { commands: 2, writes }.interrupted(cause.into());
        let stopping = || RequestError::Stopping { node: "n1".into() };
        assert_eq!(reply(0, stopping()), stopping().into());
        let (refused, unknown) = (reply(1, stopping()), reply(0, stopping().in_part()));
        let done = "INCOMPLETE the script completed 2 commands";
        assert_eq!(
            refused.text,
            format!("{done}, 1 of them writes; nothing further was applied: STOPPING n1 is stopping")
        );
        let broken = "DISCONNECTED the connection to n1 broke before the reply arrived";
        assert_eq!(unknown.text, format!("{done}, 0 of them writes; its next command may have been applied: {broken}"));
        assert_eq!([refused, unknown].map(|error| retry_prefix(&error, || true)), [None, None]);
    }
}
