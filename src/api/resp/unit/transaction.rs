//! Queues the commands between `MULTI` and `EXEC`, and turns transactions and single commands into units.
//!
//! A queued command takes each option from its own prefixes, or else from those of `EXEC`, of `MULTI`, or from its connection.

use std::collections::{BTreeMap, BTreeSet};

use super::confinement::may_compute_keys;
use super::exec::Exec;
use super::one_step::Queued;
use super::order::Order;
use super::script::Origin;
use super::step::{ReadyCommand, Work, guarantees_of, may_have_guarantees};
use super::{Body, Unit};
use crate::api::backend::{Backend, has_bug};
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::client_state::Session;
use crate::api::resp::context::Server;
use crate::api::resp::dispatch::{self, Resolved};
use crate::api::resp::execute::{computes_writes, derived};
use crate::api::resp::flags::{ENDS_MULTI, ISOLATED, POPS, SERIAL_ONLY};
use crate::api::resp::guarantees::{Guarantees, Overrides};
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::protocol::error::Refusal;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Code, ErrorReply};
use crate::api::resp::protocol::parser;
use crate::api::resp::watches::Watched;
use crate::node::injected_bugs::InjectedBug;

const EARLIER_ERRORS: &str = "EXECABORT Transaction discarded because of previous errors.";
const EXPIRED: &str = "EXECABORT Transaction discarded: it stayed open too long while other clients needed its memory";
const SEVERAL_KEYS: &str = "EXECABORT Transaction discarded: it names several keys, which would not change atomically \
    (setting resp.multi_key_transactions)";
const LATE_SELECT: &str = "EXECABORT Transaction discarded: it uses the selected database and ends in another, so it \
    could not be retried safely; send SELECT first, or after EXEC";
const QUEUED_SESSION: &str = "ERR a transaction has one session: put TW.WITH SESSION before EXEC";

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
    /// The `MULTI`, if it has prefixes.
    multi: Option<Box<Resolved>>,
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
        if self.bytes > 0 {
            *self = Self { abort_error: Some(EXPIRED), ..Self::default() };
        }
    }

    /// Looks up the connection's next command. `EXEC` gets the prefixes of its `MULTI` before its own.
    #[inline]
    pub fn resolve<B: Backend>(
        &self,
        command: parser::Command,
        session: &Session,
        backend: &B,
    ) -> Result<Resolved, Refusal> {
        let Some(multi) = &self.multi else { return dispatch::resolve(command, session, backend) };
        let (terms, oversize) = (RequestOptions { op_id: None, ..multi.terms }, command.oversize);
        let resolved = dispatch::resolve_with(command, terms, session, backend)?;
        if resolved.name() != "exec" {
            return Ok(resolved);
        }
        let arguments = [multi.prefixes(), resolved.prefixes(), resolved.arguments()].concat();
        dispatch::resolve(parser::Command { arguments, oversize }, session, backend)
    }

    /// Returns true if [`Self::dispatch`] must handle the command.
    #[inline]
    pub fn handles<B: Backend>(&mut self, resolved: &Resolved, session: &Session, backend: &B) -> bool {
        let command = resolved.command;
        let is_ours = matches!(command.name, "multi" | "exec")
            || command.group == "scripting"
            || command.has(SERIAL_ONLY | ISOLATED | POPS);
        if command.has(ENDS_MULTI) && !is_ours {
            *self = Self::default();
            return false;
        }
        is_ours || session.in_transaction || may_have_guarantees(resolved, &session.client, backend)
    }

    /// Queues a command of `bytes` bytes, or turns it into a runnable [`Unit`].
    pub fn dispatch(
        &mut self,
        resolved: Resolved,
        bytes: usize,
        session: &mut Session,
        server: &Server,
        backend: &DynBackend,
    ) -> Result<Dispatched, ErrorReply> {
        match resolved.command.name {
            "multi" => {
                dispatch::task(&resolved, session, server, backend)?;
                if !resolved.prefixes().is_empty() && !has_bug(backend, InjectedBug::OptionsOfMultiIgnored) {
                    (self.bytes, self.multi) = (bytes, Some(Box::new(resolved)));
                }
                Ok(Dispatched::Reply(Frame::OK))
            }
            "exec" => {
                let transaction = std::mem::take(self);
                let watches =
                    if session.in_transaction { session.client.state.guarantees.watches().take() } else { Ok(None) };
                dispatch::task(&resolved, session, server, backend).inspect_err(|_| self.note_refusal(session))?;
                let selected = session.client.namespace();
                let unit = match (transaction.abort_error, watches) {
                    (Some(error), _) | (None, Err(error)) => return Err(error.into()),
                    (None, Ok(None)) => return Ok(Dispatched::Reply(Frame::NullArray)),
                    (None, Ok(Some(watches))) => transaction.into_unit(&resolved, watches, session, server, backend),
                };
                unit.map(Dispatched::Unit).inspect_err(|_| session.client.select(selected))
            }
            _ if session.in_transaction => {
                self.queue(resolved, bytes, session, server).inspect_err(|_| self.note_refusal(session))?;
                Ok(Dispatched::Reply(Frame::Simple("QUEUED")))
            }
            _ => single(&resolved, session, server, backend),
        }
    }

    fn queue(
        &mut self,
        resolved: Resolved,
        bytes: usize,
        session: &Session,
        server: &Server,
    ) -> Result<(), ErrorReply> {
        resolved.check(session, server)?;
        if matches!(resolved.name(), "watch" | "tw.session") {
            return Err(format!("ERR {} inside MULTI is not allowed", resolved.name().to_ascii_uppercase()).into());
        }
        if resolved.overrides.as_ref().is_some_and(|given| given.session.is_some()) {
            return Err(QUEUED_SESSION.into());
        }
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

    /// Plans the transaction that `exec` ends, and decides its isolation.
    fn into_unit(
        mut self,
        exec: &Resolved,
        watches: Watched,
        session: &mut Session,
        server: &Server,
        backend: &DynBackend,
    ) -> Result<Box<Unit>, ErrorReply> {
        let mut guarantees = guarantees_of_exec(exec, session).map_err(discarded)?;
        let returned_token =
            guarantees.session.clone().filter(|_| exec.overrides.as_deref().is_some_and(Overrides::has_token));
        let selected = session.client.namespace();
        let steps = self.plan_steps(exec, guarantees.clone(), session, server, backend)?;
        guarantees.session = steps.iter().rev().find_map(|step| step.guarantees.session.clone()).or(guarantees.session);
        let (mut exec, keys, order) = Exec::new(steps, watches, guarantees, exec.terms, backend).map_err(discarded)?;
        if keys.len() > 1 && order != Order::Serial && !server.options.multi_key_transactions {
            return Err(SEVERAL_KEYS.into());
        }
        exec.left_namespace = (selected != session.client.namespace()).then_some(selected);
        let is_barrier = exec.left_namespace.is_some()
            || self.queued.iter().any(|queued| queued.is_barrier() || may_compute_keys(queued, server));
        exec.queued = Some(Queued { version: session.version, commands: self.queued });
        let body = Body::Transaction(Box::new(exec));
        Ok(Box::new(Unit { body, keys, order, returned_token, is_barrier, queued_bytes: self.bytes }))
    }

    /// Plans the queued commands. Their effects on the session, such as that of `SELECT`, take place now.
    fn plan_steps(
        &mut self,
        exec: &Resolved,
        mut inherited: Guarantees,
        session: &mut Session,
        server: &Server,
        backend: &DynBackend,
    ) -> Result<Vec<ReadyCommand>, ErrorReply> {
        let selected = session.client.namespace();
        let mut steps = Vec::with_capacity(self.queued.len());
        let (mut uses_selected, mut has_switched) = (false, false);
        let timeout_us = exec.own_timeout_us();
        for (resolved, number) in self.queued.iter_mut().zip(1..) {
            let outer = RequestOptions {
                consistency: exec.own.consistency(session.consistency),
                timeout_us: timeout_us.unwrap_or(dispatch::terms_of(session).timeout_us),
                op_id: exec.terms.op_id.map(|id| derived(id, number)),
            };
            resolved.inherit(outer, backend).map_err(discarded)?;
            let guarantees = guarantees_of(resolved, inherited.clone(), &session.client).map_err(discarded)?;
            let step = match ReadyCommand::prepare(resolved, guarantees, session, server, backend) {
                Ok(step) => step,
                // Some rights can be checked only on a plan, and the user's rights may have changed. A command with
                // guarantees may be the one that makes the transaction serial, so the others must not run without it.
                Err(error) if error.code == Code::Denied || resolved.overrides.is_some() => {
                    return Err(discarded(error));
                }
                // The command may be one that takes no operation ID.
                Err(error) if outer.op_id.is_some() => return Err(discarded(error)),
                Err(error) => ReadyCommand::refused(error.text, resolved.terms),
            };
            if resolved.name() == "tw.consistency" {
                let chosen = guarantees_of_exec(exec, session).map_err(discarded)?;
                let has_token = exec.overrides.as_deref().is_some_and(Overrides::has_token);
                inherited = if has_token { Guarantees { session: inherited.session, ..chosen } } else { chosen };
            }
            uses_selected |= !step.keys.is_empty() && !has_switched;
            has_switched |= session.client.namespace() != selected;
            steps.push(step);
        }
        // `SELECT` has taken effect even if the transaction fails, so a retry would use another database.
        if uses_selected && session.client.namespace() != selected {
            return Err(LATE_SELECT.into());
        }
        if exec.terms.op_id.is_some() {
            self.check_repeatable(&steps).map_err(discarded)?;
        }
        Ok(steps)
    }

    /// Fails if a retry could compute a write from data that the transaction's other writes have changed. For example,
    /// `SUNIONSTORE a b` fails if `b` is a string, but after the transaction's `DEL b` its retry would delete `a`.
    fn check_repeatable(&self, steps: &[ReadyCommand]) -> Result<(), String> {
        let writes = self.queued.iter().zip(steps).filter(|(resolved, _)| resolved.may_write());
        let mut writers = BTreeMap::<&[u8], usize>::new();
        writes
            .clone()
            .flat_map(|(_, step)| written_names(step))
            .for_each(|name| *writers.entry(name).or_default() += 1);
        let has_other_writer = |step: &ReadyCommand| {
            let own = written_names(step);
            let mut names = step.keys.iter().map(|key| &key.bytes[..]);
            names.any(|name| writers.get(name).is_some_and(|count| *count > usize::from(own.contains(name))))
        };
        match writes.clone().find(|(_, step)| computed_plan(step).is_some() && has_other_writer(step)) {
            Some((resolved, _)) => Err(format!(
                "ERR {} cannot share an operation ID with other writes to its keys: a retry would read them again afterwards",
                resolved.name().to_ascii_uppercase()
            )),
            _ => Ok(()),
        }
    }
}

/// Returns the plan of a command that computes its writes from a separate read.
fn computed_plan(step: &ReadyCommand) -> Option<&Plan> {
    match &step.work {
        Work::Plan(plan) | Work::Isolated(plan, ..) if computes_writes(plan) => Some(plan),
        _ => None,
    }
}

/// Returns the keys that a write may change. `COPY` can write to another database, so only the keys' names count.
fn written_names(step: &ReadyCommand) -> BTreeSet<&[u8]> {
    match computed_plan(step) {
        Some(Plan::Many(many)) if !many.later.is_empty() => many.later.iter().map(|name| &name[..]).collect(),
        _ => step.keys.iter().map(|key| &key.bytes[..]).collect(),
    }
}

/// Returns the guarantees that the commands of a transaction inherit from `exec` and from their connection.
fn guarantees_of_exec(exec: &Resolved, session: &Session) -> Result<Guarantees, Refusal> {
    let connection = &session.client.state.guarantees;
    let mut guarantees = connection.chosen();
    guarantees.serial = guarantees.serial.filter(|is_serial| *is_serial);
    guarantees.own = exec.own.or(guarantees.own);
    guarantees.with(exec.overrides.as_deref(), connection)
}

/// Returns the reply to an `EXEC` that runs nothing because of `cause`.
fn discarded(cause: impl Into<ErrorReply>) -> ErrorReply {
    match cause.into() {
        cause if cause.code == Code::CrossSlot => cause,
        cause => format!("EXECABORT Transaction discarded because of: {}", cause.text).into(),
    }
}

/// Prepares a command outside a transaction.
pub(in crate::api::resp) fn single(
    resolved: &Resolved,
    session: &mut Session,
    server: &Server,
    backend: &DynBackend,
) -> Result<Dispatched, ErrorReply> {
    let guarantees = guarantees_of(resolved, session.client.state.guarantees.chosen(), &session.client)?;
    let given = resolved.overrides.as_deref();
    let returned_token = guarantees.session.clone().filter(|_| given.is_some_and(Overrides::has_token));
    let mut step = ReadyCommand::prepare(resolved, guarantees, session, server, backend)?;
    if given.is_none_or(|given| given.serial != Some(Some(false))) {
        step.follow_watches(&session.client, backend);
    }
    step.decide_order(backend)?;
    let is_movable = step.order == Order::Eventual && matches!(step.work, Work::Isolated(..));
    let call = if is_movable { step.as_call(resolved, session, server) } else { None };
    match step.work {
        Work::Isolated(.., ref mut script) => *script = call,
        Work::Plan(Plan::Now(reply)) if returned_token.is_none() => return Ok(Dispatched::Reply(reply)),
        Work::Script(ref mut invocation) => invocation.origin = Origin::Eval,
        Work::Watch => session.client.state.guarantees.start_watching().add(&step.keys)?,
        _ => {}
    }
    let (keys, order) = (step.keys.clone(), step.order);
    let is_barrier = resolved.is_barrier() || may_compute_keys(resolved, server);
    let body = Body::Single(Box::new(step));
    Ok(Dispatched::Unit(Box::new(Unit { body, keys, order, returned_token, is_barrier, queued_bytes: 0 })))
}
