//! Runs `EVAL` and its variants: the interpreter on a thread of its own, and the script's commands on the unit's task.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::lease::Lease;
use super::runner::{Runner, cluster_failure};
use crate::api::backend::Backend;
use crate::api::resp::commands::scripting::{NO_SCRIPT, declared_keys};
use crate::api::resp::dispatch::{self, Prepared};
use crate::api::resp::error::{MAY_HAVE_HAPPENED, Refusal};
use crate::api::resp::flags::{ADMIN, MOVABLE, NOSCRIPT, WRITE};
use crate::api::resp::frame::Frame;
use crate::api::resp::lua::{self, Failure, Job, Meter};
use crate::api::resp::parser;
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::pubsub;
use crate::api::resp::scripts::{ask_directory, parse_id};
use crate::api::resp::session::{Server, Session};
use crate::data::id::Namespace;
use crate::data::op::Key;
use crate::wire::unit::{Action, ScriptId};

/// The commands without a key that a script may call.
const KEYLESS: [&str; 4] = ["time", "ping", "echo", "publish"];

const UNDECLARED_KEY: &str =
    "ERR a script may use only the one key that it declares in KEYS, because other keys have other owners";

/// One call of a script.
pub(super) struct Invocation {
    id: ScriptId,
    /// The script, unless the client sent only its digest.
    source: Option<Bytes>,
    /// True if this call added the script to this node's cache, so it must also go to the shared cache (see `scripts`).
    is_new: bool,
    /// The key that the script may use.
    pub key: Option<Key>,
    /// The values of `KEYS`, which may repeat the key.
    keys: Vec<Bytes>,
    arguments: Vec<Bytes>,
    is_read_only: bool,
    terms: RequestOptions,
    /// The session in which the script's commands run. It has the client's user and the call's consistency.
    session: Session,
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
        Ok(Self {
            id,
            source,
            is_new,
            key: keys.first().map(|bytes| Key { namespace: session.client.namespace(), bytes: bytes.clone() }),
            keys: keys.to_vec(),
            arguments: arguments[3 + keys.len()..].to_vec(),
            is_read_only: name.ends_with("_ro"),
            terms,
            session: Session {
                authenticated: session.authenticated,
                consistency: terms.consistency,
                timeout_ms: terms.timeout_us / 1_000,
                ..Session::new(session.client.clone(), &server.options)
            },
        })
    }

    /// Plans one `redis.call`, with the same checks as a command from the client.
    fn prepare<B: Backend>(
        &mut self,
        arguments: Vec<Bytes>,
        server: &Server,
        backend: &B,
    ) -> Result<Prepared, Refusal> {
        let resolved = dispatch::resolve(parser::Command { arguments, oversize: None }, &self.session, backend)?;
        let command = resolved.command;
        let has_key = command.keys.0 > 0 || command.has(MOVABLE);
        if command.has(NOSCRIPT | ADMIN) || !has_key && !KEYLESS.contains(&command.name) {
            return Err(format!("ERR This Redis command is not allowed from script: {}", command.name).into());
        }
        if self.is_read_only && command.has(WRITE) {
            return Err("ERR Write commands are not allowed from read-only scripts.".into());
        }
        let is_declared = |bytes: &Bytes| self.key.as_ref().is_some_and(|key| key.bytes == *bytes);
        let mut named = resolved.arguments().iter().enumerate().filter(|(at, _)| command.is_key(*at));
        // `MOVE` and `COPY` can reach the same name in another namespace.
        if matches!(command.name, "move" | "copy")
            || command.group != "pubsub" && !named.all(|(_, key)| is_declared(key))
        {
            return Err(UNDECLARED_KEY.into());
        }
        let prepared = dispatch::prepare(resolved, &mut self.session, server, backend)?;
        let mut keys = Vec::new();
        add_plan_keys(&prepared.plan, self.session.client.namespace(), &mut keys);
        if keys.iter().all(|key| is_declared(&key.bytes)) { Ok(prepared) } else { Err(UNDECLARED_KEY.into()) }
    }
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
    fn interrupted(&self, cause: &str) -> Frame {
        let Self { commands, writes } = self;
        let outcome = match cause.strip_suffix(MAY_HAVE_HAPPENED) {
            Some(cause) => format!("its next command may have been applied: {}", cause.trim_end()),
            None if *writes == 0 => return Frame::error(cause.to_string()),
            None => format!("nothing further was applied: {cause}"),
        };
        Frame::error(format!("INCOMPLETE the script completed {commands} commands, {writes} of them writes; {outcome}"))
    }
}

impl<B: Backend> Runner<B> {
    /// Runs a script. `lease` is the surrounding transaction's lock; without one, the script locks its own key.
    pub(super) async fn script(&mut self, mut invocation: Invocation, lease: Option<&Lease<B>>) -> Frame {
        let (id, terms, server) = (invocation.id, invocation.terms, self.server.clone());
        let source = match invocation.source.take() {
            Some(source) => Some(source),
            None => server.scripts.find(id, &self.backend, terms).await,
        };
        let Some(source) = source else { return Frame::error(NO_SCRIPT) };
        invocation.is_read_only |= declares_no_writes(&source);
        // The meter keeps the reply charged until this function returns.
        let meter = Arc::new(server.scripts.meter());
        let reply = self.interpret(&mut invocation, source.clone(), &meter, lease).await.unwrap_or_else(|reply| reply);
        if invocation.is_new && server.scripts.cache().get(&id).is_some() {
            ask_directory(Action::StoreScript { id, source }, &self.backend, terms).await;
        }
        reply
    }

    /// Locks `key`, if there is one, and reserves a thread. The key comes first, so that scripts that wait for a busy
    /// key occupy no thread. If no thread is free then, the key is released and locked again once a thread is free.
    async fn take_key_and_thread(
        &self,
        key: Option<&Key>,
        terms: RequestOptions,
    ) -> Result<(Option<Lease<B>>, OwnedSemaphorePermit), Frame> {
        let Some(key) = key else { return Ok((None, self.server.scripts.thread(terms).await?)) };
        let lease = self.take_key(key, terms).await?;
        if let Some(permit) = self.server.scripts.free_thread() {
            return Ok((Some(lease), permit));
        }
        drop(lease);
        let permit = self.server.scripts.thread(terms).await?;
        Ok((Some(self.take_key(key, terms).await?), permit))
    }

    async fn interpret(
        &mut self,
        invocation: &mut Invocation,
        source: Bytes,
        meter: &Arc<Meter>,
        lease: Option<&Lease<B>>,
    ) -> Result<Frame, Frame> {
        let (server, id) = (self.server.clone(), invocation.id);
        let (client, terms) = (invocation.session.client.clone(), invocation.terms);
        // A transaction holds its key meanwhile, so its wait is limited.
        let limit = if lease.is_some() { Duration::from_micros(terms.timeout_us) } else { Duration::MAX };
        let _turn = client.state.script_turns.take(limit).await?;
        let own_key = invocation.key.clone().filter(|_| lease.is_none());
        let (own_lease, permit) = self.take_key_and_thread(own_key.as_ref(), terms).await?;
        let _stop = StopOnDrop(meter.clone());
        let job = Job {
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
        let mut thread = tokio::task::spawn_blocking(move || (lua::run(&job, call), permit).0);
        let mut time_limit = pin!(tokio::time::sleep(Duration::from_millis(server.settings.units.script_timeout_ms)));
        let mut progress = Progress::default();
        let result = loop {
            let (arguments, answer) = tokio::select! {
                biased;
                ended = &mut thread => break ended.unwrap_or_else(|_| Err(Failure::Raised(INTERPRETER_FAILED.into()))),
                () = &mut time_limit => break Err(Failure::Stopped),
                Some(call) = calls.recv() => call,
            };
            let is_publish = arguments
                .first()
                .is_some_and(|name| name.eq_ignore_ascii_case(b"publish") || name.eq_ignore_ascii_case(b"spublish"));
            if is_publish {
                pubsub::pace(server.node(), terms).await;
            }
            let (reply, has_written) = match invocation.prepare(arguments, &server, &self.backend) {
                Ok(Prepared { plan, terms }) => self.plan(plan, terms, lease.or(own_lease.as_ref())).await,
                Err(refusal) => (Frame::Error(refusal), false),
            };
            // The script must not catch such an error: it may have lost its key, or not know what the key holds.
            if let Some(cause) = cluster_failure(&reply) {
                return Err(progress.interrupted(cause));
            }
            progress.commands += 1;
            // A message counts as a write, because a retry of the script would send it again.
            progress.writes += usize::from((has_written || is_publish) && !matches!(reply, Frame::Error(_)));
            if progress.writes > 0 {
                meter.record_write();
            }
            // The interpreter is waiting for this reply, unless its thread has failed.
            drop(answer.send(reply));
        };
        result.map_err(|failure| {
            let is_limit = matches!(failure, Failure::Stopped | Failure::OutOfMemory | Failure::Overloaded);
            if matches!(failure, Failure::Syntax(_)) {
                server.scripts.cache().remove(&id);
            }
            let text = server.scripts.describe(failure, id);
            if is_limit { progress.interrupted(&text) } else { Frame::error(text) }
        })
    }
}

const INTERPRETER_FAILED: &str = "INCOMPLETE the interpreter failed; the commands that it had called were applied";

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
    use crate::api::resp::failover::retry_prefix;

    #[test]
    fn only_a_script_that_changed_nothing_invites_a_retry() {
        let text = |writes, cause: &str| match (Progress { commands: 2, writes }).interrupted(cause) {
            Frame::Error(text) => text.into_owned(),
            other => panic!("{other:?}"),
        };
        assert_eq!(text(0, "NOREPLICAS few"), "NOREPLICAS few");
        let refused = text(1, "NOREPLICAS few");
        let done = "INCOMPLETE the script completed 2 commands";
        assert_eq!(refused, format!("{done}, 1 of them writes; nothing further was applied: NOREPLICAS few"));
        let unknown = text(0, &format!("TIMEOUT late {MAY_HAVE_HAPPENED}"));
        assert_eq!(unknown, format!("{done}, 0 of them writes; its next command may have been applied: TIMEOUT late"));
        assert_eq!([refused, unknown].map(|text| retry_prefix(&text, || true)), [None, None]);
    }
}
