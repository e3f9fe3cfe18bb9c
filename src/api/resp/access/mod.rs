//! Applies the access rules to RESP commands.
//!
//! Rights are checked at three points: the command's category and declared keys before its handler runs, all requests
//! of its plan before any is sent, and, in a plan with several steps, each request of the later steps.

mod classify;

use bytes::Bytes;

use super::client_state::{Client, Deferred, Finish, Session};
use super::context::{Call, Command, Server};
use super::flags::{BLOCKING, NO_AUTH};
use super::plan::Plan;
use super::protocol::arguments::word;
use super::protocol::error::{self, Refusal};
use super::protocol::outcome::ErrorReply;
use crate::data::acl::commands::Scope;
use crate::data::acl::{Action, Category, Denial, catalog};
use crate::host::access::{Access, Caller};
use crate::host::locks::lock_anyway as lock;
use crate::host::submit;

pub(super) use classify::commands_of;
use classify::{Need, need};

/// The error that a handler returns after storing asynchronous work in `Login::deferred`. The client sees it only in a
/// transaction or script, which cannot await that work.
pub(super) const DEFERRED: &str = "ERR this command must be sent on its own, outside a transaction or script";

/// Gives `server` its node's access rules when the first connection starts. Logs every new session in as `default` if
/// that user needs no password.
pub(super) fn start(session: &mut Session, server: &Server, access: impl FnOnce() -> Access) {
    server.access.get_or_init(|| access().with_passwords(&server.options.passwords));
    reset(session, server);
}

/// Resets the session's user to that of a new connection: `default` if it needs no password, otherwise none.
pub(super) fn reset(session: &mut Session, server: &Server) {
    if let Some(access) = server.access.get() {
        let caller = access.anonymous(session.client.origin()).ok();
        set_caller(session, caller);
    }
}

fn set_caller(session: &mut Session, caller: Option<Caller>) {
    session.authenticated = caller.is_some();
    *lock(&session.client.login.caller) = caller.map(|caller| caller.within(Scope::Step));
}

/// Stores `work`, which will produce the command's reply, and returns the [`DEFERRED`] error for the handler to return.
/// The work becomes the command's task through [`take_deferred`].
pub(super) fn defer(call: &Call<'_>, work: impl Future<Output = Finish> + Send + 'static) -> Result<Plan, Refusal> {
    *lock(&call.session.client.login.deferred) = Some(Box::pin(work));
    Err(DEFERRED.into())
}

/// Returns the deferred work of the handler that has just failed, if it left any.
pub(super) fn take_deferred(client: &Client) -> Option<Deferred> {
    lock(&client.login.deferred).take()
}

/// Defers a login (see [`defer`]); on success, `then` builds the reply. A failed login leaves the session unchanged.
pub(super) fn log_in(call: &Call<'_>, user: Bytes, password: Bytes, then: Finish) -> Result<Plan, Refusal> {
    let access =
        call.server.access.get().cloned().unwrap_or_else(|| Access::standalone(&call.server.options.passwords));
    let origin = call.session.client.origin();
    defer(call, async move {
        let caller = access.login(&user, &password, origin).await;
        let finish: Finish = Box::new(move |session: &mut Session| {
            set_caller(session, Some(caller?));
            then(session)
        });
        finish
    })
}

/// Checks the user's rights to a command before its handler runs. `arguments` starts with the command's name. Returns
/// the user if their rights are restricted, so that the requests of the command's plan must be checked too.
pub(super) fn check_command(
    command: &Command,
    arguments: &[Bytes],
    session: &mut Session,
    server: &Server,
) -> Result<Option<Caller>, ErrorReply> {
    let caller = session.client.caller();
    let is_restricted = !caller.as_ref().is_some_and(Caller::is_unrestricted);
    if is_restricted && caller.as_ref().is_some_and(|caller| !caller.allows(Action::Connect)) {
        // The client keeps its caller, which refuses the remaining steps of commands in flight.
        session.authenticated = false;
        if !command.has(NO_AUTH) {
            // Client libraries authenticate only when they connect.
            session.closing = true;
            return Err(Denial::Revoked.into());
        }
    }
    let caller = match caller {
        _ if command.has(NO_AUTH) => return Ok(None),
        Some(caller) => caller,
        // A server without a node has no users, and `resolve` has checked the session.
        None if server.access.get().is_none() => return Ok(None),
        None => {
            session.authenticated = false;
            return Err(error::NO_AUTH.into());
        }
    };
    if !is_restricted {
        return Ok(None);
    }
    let caller = running(&caller, command, arguments);
    authorize(&caller, need(command, arguments), command, arguments)?;
    Ok(Some(caller))
}

/// Returns `caller` with its rules for this command or subcommand in force.
fn running(caller: &Caller, command: &Command, arguments: &[Bytes]) -> Caller {
    let entry = catalog::of_call(command.name, arguments.get(1).map_or(&[][..], |first| &first[..]));
    caller.running(entry.map_or(command.name, |entry| entry.name))
}

/// Audits an administrative command that its handler has accepted. Rejected ones are left out, because client libraries
/// try unsupported subcommands on every new connection.
pub(super) fn audit(command: &Command, arguments: &[Bytes], client: &Client) {
    if matches!(need(command, arguments), Need::Admin { is_audited: true } | Need::Flush)
        && let Some(caller) = client.caller()
    {
        // Only the subcommand and the name of a setting are known not to be secret.
        let shown = arguments.iter().skip(1).take(if command.name == "config" { 2 } else { 1 });
        caller.audit(command.name, &shown.map(|argument| word(argument).to_lowercase()).collect::<Vec<_>>().join(" "));
    }
}

/// Checks a command that a transaction queues. `check_command` checks it again, and audits it, when it runs.
pub(super) fn check_queued(command: &Command, arguments: &[Bytes], client: &Client) -> Result<(), Denial> {
    match client.caller().filter(|caller| !caller.is_unrestricted() && !command.has(NO_AUTH)) {
        Some(caller) => authorize(&running(&caller, command, arguments), need(command, arguments), command, arguments),
        None => Ok(()),
    }
}

fn authorize(caller: &Caller, need: Need, command: &Command, arguments: &[Bytes]) -> Result<(), Denial> {
    let check = |action| caller.authorize(action, command.name);
    let mut keys = command.keys_in(arguments).map(|key| &key[..]);
    // The plan of a pop shows only the first key's request, but any of the keys may be read and written.
    let pops_any_key = command.name.ends_with("mpop") || command.has(BLOCKING) && command.keys.1 < 0;
    match need {
        Need::Connect => check(Action::Connect),
        Need::Monitor => check(Action::Monitor),
        Need::Read if catalog::only_inspects(command.name) => {
            check(Action::Use(Category::Read)).and_then(|()| keys.try_for_each(|key| check(Action::Inspect(key))))
        }
        Need::Read => {
            check(Action::Use(Category::Read)).and_then(|()| keys.try_for_each(|key| check(Action::Read(key))))
        }
        Need::Write if pops_any_key => {
            check(Action::Use(Category::Write)).and_then(|()| keys.try_for_each(|key| check(Action::ReadWrite(key))))
        }
        Need::Write => {
            check(Action::Use(Category::Write)).and_then(|()| keys.try_for_each(|key| check(Action::Touch(key))))
        }
        Need::Flush => check(Action::Admin).and_then(|()| check(Action::WriteAll)),
        Need::Script if caller.allows(Action::Use(Category::Write)) => Ok(()),
        Need::Script => check(Action::Use(Category::Read)),
        Need::Channels { count, are_patterns } => {
            check(Action::Use(Category::PubSub))?;
            arguments.iter().skip(1).take(count).try_for_each(|name| {
                check(if are_patterns { Action::ChannelPattern(name) } else { Action::Channel(name) })
            })
        }
        Need::Admin { .. } => check(Action::Admin),
    }
}

/// Checks every request that a plan is known to make, so that a refused command has no effect.
pub(super) fn check_plan(caller: &Caller, name: &str, plan: &Plan) -> Result<(), Denial> {
    match plan {
        Plan::Now(_) => Ok(()),
        // The keys are checked already. `STRLEN`, for example, reads a value but does not return it.
        Plan::One(..) | Plan::Many(_) if catalog::only_inspects(name) => Ok(()),
        Plan::One(key, op, _) => submit::authorize(caller, key, op, Some(name)),
        Plan::Many(many) => {
            many.parts.iter().try_for_each(|(key, op)| submit::authorize(caller, key, op, Some(name)))?;
            many.later.iter().try_for_each(|key| caller.authorize(Action::Write(key), name))
        }
        Plan::Walk(_) => caller.authorize(Action::Scan, name),
        Plan::Status(_) => caller.authorize(Action::Monitor, name),
    }
}
