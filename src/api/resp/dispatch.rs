//! Turns a parsed command into a task: looks it up, checks it against the session, and runs its handler.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::api::resp::access;
use crate::api::resp::client_state::Session;
use crate::api::resp::cluster::node_info::NodeInfo;
use crate::api::resp::commands::{self, Command, strings, tidewater, transactions};
use crate::api::resp::context::{Call, Server};
use crate::api::resp::flags::{BLOCKING, MOVABLE, READ, SERIAL_ONLY, WRITE};
use crate::api::resp::guarantees::{Guarantees, Overrides};
use crate::api::resp::namespace;
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::protocol::arguments::is;
use crate::api::resp::protocol::error::{self, Refusal};
use crate::api::resp::protocol::outcome::ErrorReply;
use crate::api::resp::protocol::parser::{self, Oversize};
use crate::api::resp::stream;
use crate::api::resp::task::Task;
use crate::data::choices::Choices;
use crate::data::consistency::Consistency;
use crate::data::op::RequestError;

const IF_EQUAL_NEEDS_SERIAL: &str = "ERR IFEQ needs TW.WITH SERIAL yes or a serial policy for the key, because two \
    nodes could otherwise both find the value equal";
const MSETNX_NEEDS_SERIAL: &str = "ERR MSETNX is not supported: its keys live on different nodes and cannot be changed \
    in one step, unless they share a hash tag and have TW.WITH SERIAL yes or a serial policy";

/// A command that has been looked up and stripped of its `TW.WITH` and `TW.ID` prefixes, but not yet run.
#[derive(Clone)]
pub struct Resolved {
    pub(super) command: &'static Command,
    place: usize,
    arguments: Vec<Bytes>,
    /// The number of leading arguments that belong to `TW.WITH` and `TW.ID` prefixes and not to the wrapped command.
    offset: usize,
    pub(super) terms: RequestOptions,
    /// The options that `TW.WITH` has named.
    pub(super) own: Choices,
    pub(super) overrides: Option<Box<Overrides>>,
    oversize: Option<Oversize>,
}

impl Resolved {
    /// Returns true if the command must run alone: after all earlier commands and before all later ones.
    pub fn is_barrier(&self) -> bool {
        self.command.barrier || self.waits()
    }

    /// Returns true if the command's task is a [`Task::Blocking`].
    #[inline]
    pub(super) fn waits(&self) -> bool {
        self.command.has(BLOCKING) && (!self.command.lists_streams() || stream::read::waits(self.arguments()))
    }

    /// Returns the command's name in lower case.
    pub(super) fn name(&self) -> &'static str {
        self.command.name
    }

    /// Returns the command's own arguments, starting with its name.
    pub(super) fn arguments(&self) -> &[Bytes] {
        &self.arguments[self.offset..]
    }

    /// Returns the arguments of the command's `TW.WITH` and `TW.ID` prefixes.
    pub(super) fn prefixes(&self) -> &[Bytes] {
        &self.arguments[..self.offset]
    }

    /// Returns the timeout that the command's prefixes name.
    pub(super) fn own_timeout_us(&self) -> Option<u64> {
        self.prefixes().iter().any(|word| is(word, "TIMEOUT")).then_some(self.terms.timeout_us)
    }

    /// Gives a queued command those options of its transaction that it does not name itself.
    pub(super) fn inherit(&mut self, outer: RequestOptions, facts: &dyn NodeInfo) -> Result<(), Refusal> {
        let consistency = self.own.consistency(outer.consistency);
        if consistency != self.terms.consistency {
            consistency.check(facts.layout().0.replicas).map_err(|error| format!("ERR {error}"))?;
        }
        let timeout_us = self.own_timeout_us().unwrap_or(outer.timeout_us);
        self.terms = RequestOptions { consistency, timeout_us, op_id: self.terms.op_id.or(outer.op_id) };
        Ok(())
    }

    /// Returns true if the command gives an option that its requests carry in their terms.
    #[inline]
    pub(super) fn has_terms(&self) -> bool {
        self.overrides.is_some() || self.own.fallback.value().is_some()
    }

    /// Returns true if the command only reads.
    pub(super) fn is_read(&self) -> bool {
        self.command.has(READ) || (self.name() == "tw.flag" && self.arguments().len() == 2)
    }

    /// Returns true if running the command twice may differ from running it once.
    #[inline]
    pub(super) fn may_write(&self) -> bool {
        let is_unflagged_write = || matches!(self.name(), "exec" | "eval" | "evalsha" | "publish" | "spublish");
        !self.is_read() && (self.command.has(WRITE) || is_unflagged_write())
    }

    /// Returns true if the command reads or writes keys that it names.
    pub(super) fn uses_keys(&self) -> bool {
        let command = self.command;
        (command.keys.0 > 0 || command.has(MOVABLE)) && command.group != "pubsub" && command.name != "tw.where"
    }

    /// Returns true for `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY`.
    pub(super) fn lists_keys(&self) -> bool {
        self.command.barrier && self.command.has(READ) && !self.uses_keys() && self.name() != "tw.changes"
    }

    /// Returns the error of a conditional write that exists only as a serial command.
    pub(super) fn error_unless_serial(&self) -> Option<Refusal> {
        match &self.overrides {
            Some(given) if given.if_equal.is_some() => Some(IF_EQUAL_NEEDS_SERIAL.into()),
            _ => (self.name() == "msetnx").then(|| MSETNX_NEEDS_SERIAL.into()),
        }
    }

    /// Refuses the guarantees that the command could only ignore.
    #[cold]
    fn check_guarantees(&self, session: &Session) -> Result<(), Refusal> {
        let (connection, name) = (&session.client.state.guarantees, || self.name().to_ascii_uppercase());
        let is_scan = self.command.barrier && self.command.has(READ | WRITE);
        let mut inherited = if is_scan { connection.chosen() } else { Guarantees::default() };
        // A scan that only reads makes up for these two by asking a majority. `MAXAGE` does not concern a flush.
        (inherited.max_age_ms, inherited.session) = (None, inherited.session.filter(|_| !self.is_read()));
        let guarantees = inherited.with(self.overrides.as_deref(), connection)?;
        let Some((option, off)) = guarantees.promise() else { return Ok(()) };
        let text = if is_scan {
            format!(
                "ERR {option} cannot cover {0}, which scans all partitions: use TW.WITH {option} {off} -- {0}",
                name()
            )
        } else if !self.uses_keys() && self.command.group != "transactions" {
            format!("ERR {option} does not apply to {}, which neither reads nor writes a key", name())
        } else if guarantees.max_age_ms.is_some() && self.command.has(WRITE | SERIAL_ONLY) && !self.is_read() {
            format!("ERR MAXAGE applies only to reads, and not to {}", name())
        } else {
            return Ok(());
        };
        Err(text.into())
    }

    /// Makes the checks that need no plan: the user's rights to the command, its options, and the size of its arguments.
    pub(super) fn check(&self, session: &Session, server: &Server) -> Result<(), ErrorReply> {
        access::check_queued(self.command, self.arguments(), &session.client)?;
        self.oversize.map_or(Ok(()), |oversize| Err(too_large(oversize, self.offset, self.command, server).into()))
    }

    /// Returns the command's position in the table, all its arguments, the number of those that belong to prefixes, and
    /// its consistency.
    pub(super) fn into_parts(self) -> (usize, Vec<Bytes>, usize, Consistency) {
        (self.place, self.arguments, self.offset, self.terms.consistency)
    }
}

/// Looks up a command and checks its arity and authentication. `TW.WITH` and `TW.ID` prefixes become request options.
pub fn resolve(command: parser::Command, session: &Session, facts: &dyn NodeInfo) -> Result<Resolved, Refusal> {
    resolve_with(command, terms_of(session), session, facts)
}

/// Returns the options of a command without prefixes.
#[inline]
pub(super) fn terms_of(session: &Session) -> RequestOptions {
    RequestOptions {
        consistency: session.consistency,
        timeout_us: session.timeout_ms.saturating_mul(1_000),
        op_id: None,
    }
}

/// Like [`resolve`], for a command whose options default to `terms`.
pub(super) fn resolve_with(
    command: parser::Command,
    mut terms: RequestOptions,
    session: &Session,
    facts: &dyn NodeInfo,
) -> Result<Resolved, Refusal> {
    let parser::Command { arguments, oversize } = command;
    let (mut offset, mut own, mut overrides) = (0, Choices::default(), None);
    loop {
        let rest = &arguments[offset..];
        let Some((place, found)) = commands::find(&rest[0]) else { return Err(commands::unknown(rest)) };
        if !found.accepts(rest.len()) {
            return Err(error::wrong_arity(found.name));
        }
        if !session.authenticated && !found.has(commands::NO_AUTH) {
            return Err(error::NO_AUTH.into());
        }
        if tidewater::is_prefix(found.name) {
            offset += tidewater::apply_prefix(found.name, rest, (&mut terms, &mut own), &mut overrides, facts)?;
            continue;
        }
        if rest.len() > 4
            && found.name == "set"
            && let Some(expected) = strings::expected_value(rest)
        {
            overrides.get_or_insert_default().if_equal = Some(expected.clone());
        }
        if offset == 0 && overrides.is_none() && !found.barrier {
            return Ok(Resolved { command: found, place, arguments, offset, terms, own, overrides, oversize });
        }
        let resolved = Resolved { command: found, place, arguments, offset, terms, own, overrides, oversize };
        if resolved.overrides.is_some() || found.barrier {
            resolved.check_guarantees(session)?;
        }
        return Ok(resolved);
    }
}

/// Checks the user's rights, and builds a command's task. The caller applies the command's guarantees.
#[inline]
pub(super) fn task(
    resolved: &Resolved,
    session: &mut Session,
    server: &Server,
    facts: &dyn NodeInfo,
) -> Result<(Task, RequestOptions), ErrorReply> {
    let terms = resolved.terms;
    let plan = match plan(resolved, session, server, facts) {
        Ok(plan) => plan,
        Err(error) => {
            return access::take_deferred(&session.client).map(|work| (Task::Deferred(work), terms)).ok_or(error);
        }
    };
    let Some(build) = commands::builder(resolved.place) else { return Ok((Task::Plan(plan), terms)) };
    let (name, arguments, is_named) = (resolved.name(), resolved.arguments(), terms.op_id.is_some());
    Ok((build(&Call { name, arguments, is_named, session, server, facts }, plan)?, terms))
}

/// Runs a command's handler, and checks its plan against the user's rights and the size limits. Handlers change session
/// state here, so changes happen in command order.
fn plan(resolved: &Resolved, session: &mut Session, server: &Server, facts: &dyn NodeInfo) -> Result<Plan, ErrorReply> {
    let Resolved { command, place, ref arguments, offset, terms, oversize, .. } = *resolved;
    session.client.command.store(place, Ordering::Relaxed);
    let restricted = access::check_command(command, &arguments[offset..], session, server)?;
    if session.in_transaction && !command.has(commands::ENDS_MULTI) {
        return Err(transactions::refused().into());
    }
    if let Some(oversize) = oversize {
        return Err(too_large(oversize, offset, command, server).into());
    }
    let arguments = &arguments[offset..];
    let is_named = terms.op_id.is_some();
    let plan = (command.handler)(&mut Call { name: command.name, arguments, is_named, session, server, facts })?;
    if let Some(caller) = restricted {
        access::check_plan(&caller, command.name, &plan)?;
    }
    access::audit(command, arguments, &session.client);
    plan.check(server.options.key_size_max, server.options.value_size_max)?;
    let namespace = session.client.namespace();
    Ok(namespace::apply(command.name, plan, namespace))
}

/// Runs the handler of a command again, whose first plan has passed all checks. The keys are in the default namespace.
pub(super) fn plan_again(
    resolved: &Resolved,
    session: &mut Session,
    server: &Server,
    facts: &dyn NodeInfo,
) -> Result<Plan, Refusal> {
    let (name, arguments, is_named) = (resolved.name(), resolved.arguments(), resolved.terms.op_id.is_some());
    (resolved.command.handler)(&mut Call { name, arguments, is_named, session, server, facts })
}

fn too_large(oversize: Oversize, offset: usize, command: &Command, server: &Server) -> Refusal {
    match oversize {
        Oversize::Argument { at, size } => {
            let is_key = command.is_key(at.saturating_sub(offset));
            error::of(&if is_key {
                RequestError::KeyTooLarge { size, limit: server.options.key_size_max as u64 }
            } else {
                RequestError::ValueTooLarge { size, limit: server.options.value_size_max as u64 }
            })
        }
        Oversize::Command { limit } => {
            format!("ERR the arguments of one command may have {limit} bytes together: send it in parts").into()
        }
    }
}
