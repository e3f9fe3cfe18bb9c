//! Queues the commands between `MULTI` and `EXEC`, and runs them in order.

use bytes::Bytes;

use super::script::Invocation;
use super::{Body, Step, Unit};
use crate::api::resp::arguments::word;
use crate::api::resp::dispatch::{self, Prepared, Resolved};
use crate::api::resp::error::Refusal;
use crate::api::resp::flags::ENDS_MULTI;
use crate::api::resp::frame::Frame;
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::pubsub::publishes;
use crate::api::resp::scripts::{CacheCommand, parse_id};
use crate::api::resp::session::{NodeInfo, Server, Session};
use crate::data::op::Key;

const EARLIER_ERRORS: &str = "EXECABORT Transaction discarded because of previous errors.";
const EXPIRED: &str = "EXECABORT Transaction discarded: it stayed open too long while other clients needed its memory";
const SEVERAL_KEYS: &str = "EXECABORT Transaction discarded: it names several keys, which would run without isolation \
    (setting resp.multi_key_transactions)";
const CONSISTENCY_OF_EXEC: &str =
    "EXECABORT Transaction discarded: put TW.WITH before each queued command, not before EXEC";
const LATE_SELECT: &str = "EXECABORT Transaction discarded: it uses the selected database and ends in another, so it \
    could not be retried safely; send SELECT first, or after EXEC";

/// The result of dispatching a command that concerns transactions or scripts.
pub(in crate::api::resp) enum Dispatched {
    Reply(Frame),
    Unit(Box<Unit>),
}

/// The commands that one connection has queued since `MULTI`.
#[derive(Default)]
pub(in crate::api::resp) struct Transaction {
    queued: Vec<Resolved>,
    bytes: usize,
    /// The error with which `EXEC` must fail, because a command could not be queued or the queue was freed.
    abort_error: Option<&'static str>,
}

impl Transaction {
    /// Returns the memory that the queued commands hold.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records that a command was refused. That aborts the transaction, if one is open.
    pub fn note_refusal(&mut self, session: &Session) {
        *self = Self { abort_error: session.in_transaction.then_some(EARLIER_ERRORS), ..Self::default() };
    }

    /// Frees the queued commands, if there are any, and aborts the transaction.
    pub fn expire(&mut self) {
        if !self.queued.is_empty() {
            *self = Self { abort_error: Some(EXPIRED), ..Self::default() };
        }
    }

    /// Returns true if [`Self::dispatch`] must handle the command.
    pub fn handles(&mut self, resolved: &Resolved, session: &Session) -> bool {
        let command = resolved.command;
        let is_ours =
            matches!(command.name, "multi" | "exec") || moves_a_key(command.name) || command.group == "scripting";
        if command.has(ENDS_MULTI) && !is_ours {
            *self = Self::default();
            return false;
        }
        is_ours || session.in_transaction
    }

    /// Queues a command of `bytes` bytes, or turns `EXEC`, a scripting command or a key move into a runnable [`Unit`].
    pub fn dispatch(
        &mut self,
        resolved: Resolved,
        bytes: usize,
        session: &mut Session,
        server: &Server,
        facts: &dyn NodeInfo,
    ) -> Result<Dispatched, Refusal> {
        match resolved.command.name {
            "exec" => {
                let transaction = std::mem::take(self);
                let terms = dispatch::prepare(resolved, session, server, facts)
                    .inspect_err(|_| self.note_refusal(session))?
                    .terms;
                transaction.into_unit(terms, session, server, facts).map(Dispatched::Unit)
            }
            name if name != "multi" && session.in_transaction => {
                self.queue(resolved, bytes, session, server).inspect_err(|_| self.note_refusal(session))?;
                Ok(Dispatched::Reply(Frame::Simple("QUEUED")))
            }
            _ => {
                let is_barrier = resolved.is_barrier();
                Ok(match prepare(resolved, session, server, facts)? {
                    Step::Plan(Plan::Now(reply), _) => Dispatched::Reply(reply),
                    step => {
                        let mut keys = Vec::new();
                        step.add_keys(session.client.namespace(), &mut keys);
                        Dispatched::Unit(Box::new(Unit { body: Body::Single(step), keys, is_barrier, queued_bytes: 0 }))
                    }
                })
            }
        }
    }

    fn queue(&mut self, resolved: Resolved, bytes: usize, session: &Session, server: &Server) -> Result<(), Refusal> {
        resolved.check(session, server)?;
        let (bytes, limit) = (self.bytes + bytes + size_of::<Resolved>(), server.options.command_size_max);
        if bytes > limit {
            return Err(format!("ERR the commands of one transaction may have {limit} bytes together").into());
        }
        if self.abort_error.is_none() {
            self.bytes = bytes;
            self.queued.push(resolved);
        }
        Ok(())
    }

    /// Plans the queued commands. Their effects on the session, such as that of `SELECT`, take place now.
    fn into_unit(
        self,
        terms: RequestOptions,
        session: &mut Session,
        server: &Server,
        facts: &dyn NodeInfo,
    ) -> Result<Box<Unit>, Refusal> {
        if let Some(error) = self.abort_error {
            return Err(error.into());
        }
        // Each queued command already has its own consistency.
        if terms.consistency != session.consistency {
            return Err(CONSISTENCY_OF_EXEC.into());
        }
        let is_barrier = self.queued.iter().any(Resolved::is_barrier);
        let selected = session.client.namespace();
        let (mut steps, mut keys) = (Vec::with_capacity(self.queued.len()), Vec::new());
        let (mut uses_selected, mut has_switched) = (false, false);
        for resolved in self.queued {
            let step = match prepare(resolved, session, server, facts) {
                Ok(step) => step,
                // Some rights can be checked only on a plan, and the user's rights may have changed.
                Err(refusal) if refusal.starts_with("NOPERM") => {
                    session.client.select(selected);
                    return Err(format!("EXECABORT Transaction discarded because of: {refusal}").into());
                }
                Err(refusal) => Step::Plan(Plan::Now(Frame::Error(refusal)), terms),
            };
            step.add_keys(session.client.namespace(), &mut keys);
            steps.push(step);
            uses_selected |= !keys.is_empty() && !has_switched;
            has_switched |= session.client.namespace() != selected;
        }
        // `SELECT` has taken effect even if the transaction fails, so a retry would use another database.
        if uses_selected && session.client.namespace() != selected {
            session.client.select(selected);
            return Err(LATE_SELECT.into());
        }
        keys.sort_unstable();
        keys.dedup();
        if keys.len() > 1 && !server.settings.units.multi_key_transactions {
            session.client.select(selected);
            return Err(SEVERAL_KEYS.into());
        }
        Ok(Box::new(Unit { body: Body::Transaction(steps, terms), keys, is_barrier, queued_bytes: self.bytes }))
    }
}

/// Returns true for a command that copies its source key and then removes it. Such a command locks the source;
/// otherwise a concurrent move could read the partly removed source, and overwrite the complete copy with it.
fn moves_a_key(name: &str) -> bool {
    matches!(name, "rename" | "renamenx" | "move")
}

/// Runs a command's handler and returns its work. The handler of a scripting command only checks the arguments.
fn prepare(resolved: Resolved, session: &mut Session, server: &Server, facts: &dyn NodeInfo) -> Result<Step, Refusal> {
    let command = resolved.command;
    let scripting = (command.group == "scripting").then(|| resolved.arguments().to_vec());
    let source = resolved.arguments().get(1).filter(|_| moves_a_key(command.name)).cloned();
    let Prepared { plan, terms } = dispatch::prepare(resolved, session, server, facts)?;
    if let Some(bytes) = source {
        return Ok(Step::Move(plan, terms, Key { namespace: session.client.namespace(), bytes }));
    }
    Ok(match scripting {
        None if publishes(command.name) => Step::Publish(plan, terms),
        None if matches!(plan, Plan::Walk(_)) => Step::Scan(plan, terms, session.client.scope()),
        None => Step::Plan(plan, terms),
        Some(arguments) if command.name == "script" => match cache_command(&arguments) {
            Some(command) => Step::Cache(command, terms),
            None => Step::Plan(plan, terms),
        },
        Some(arguments) => Step::Script(Box::new(Invocation::new(command.name, &arguments, terms, session, server)?)),
    })
}

/// Returns the work of a valid `SCRIPT` command, or `None` if its handler has already produced the reply.
fn cache_command(arguments: &[Bytes]) -> Option<CacheCommand> {
    match word(&arguments[1]).as_str() {
        "LOAD" => arguments.get(2).cloned().map(CacheCommand::Load),
        "EXISTS" => Some(CacheCommand::Exists(arguments[2..].iter().map(|text| parse_id(text)).collect())),
        "FLUSH" => Some(CacheCommand::Flush),
        _ => None,
    }
}
