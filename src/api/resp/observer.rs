//! Reports the commands of one connection to the node's telemetry: metrics, the slow log and traces.
//!
//! A command is timed from its dispatch to its result, so its time includes waiting for earlier commands on the same
//! key. The commands from one socket read share one reading of the clock, as do the results of one task wake-up.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::client_state::Client;
use super::commands::{self, Command, tidewater};
use super::dispatch::Resolved;
use super::mailbox::IDLE_CAPACITY;
use super::protocol::outcome::{Answer, Outcome, error_word};
use crate::data::consistency::{Consistency, Receipt};
use crate::host::clock;
use crate::host::telemetry::{
    Access, CommandName, Completed, Details, Frontend, Phases, Scope, Span, Telemetry, shorten_arguments,
};
use crate::wire::counters::UNKNOWN_COMMAND;

/// The telemetry entry of each command, in the order of the command table.
static NAMES: LazyLock<Vec<&'static CommandName>> =
    LazyLock::new(|| commands::all().iter().map(|command| CommandName::of(Frontend::Resp, command.name)).collect());
/// The entry for input that was rejected before it was recognized as a valid, permitted command.
static REJECTED: LazyLock<&'static CommandName> = LazyLock::new(|| CommandName::of(Frontend::Resp, "rejected"));

/// A command that has no result yet.
struct Running {
    /// The command's position in the command table.
    place: usize,
    /// The arguments, of which the first `offset` belong to `TW.WITH` and `TW.ID`.
    arguments: Vec<Bytes>,
    offset: usize,
    consistency: Consistency,
    began_us: u64,
    span: Option<Box<Span>>,
    scope: Option<Arc<Scope>>,
}

pub(super) struct Observer {
    /// `None` if the backend records nothing.
    telemetry: Option<Arc<Telemetry>>,
    client: Arc<Client>,
    /// The command that is being dispatched.
    current: Option<Running>,
    /// The queued commands by ticket, starting at `first_ticket`. Those that have a result are `None`.
    queued: VecDeque<Option<Running>>,
    first_ticket: u64,
    /// The shared reading of the monotonic clock, or 0 if the clock must be read again.
    now_us: u64,
}

impl Observer {
    pub(super) fn new(telemetry: Option<&Arc<Telemetry>>, client: Arc<Client>) -> Self {
        Self {
            telemetry: telemetry.cloned(),
            client,
            current: None,
            queued: VecDeque::new(),
            first_ticket: 0,
            now_us: 0,
        }
    }

    /// Marks the shared reading of the clock as outdated. The connection calls this whenever it resumes.
    #[inline]
    pub(super) fn tick(&mut self) {
        self.now_us = 0;
    }

    #[inline]
    fn now_us(&mut self) -> u64 {
        if self.now_us == 0 {
            self.now_us = clock::mono_us();
        }
        self.now_us
    }

    /// Starts observing a command. A call to [`Observer::answer`] or [`Observer::enqueue`] must follow.
    #[inline]
    pub(super) fn begin(&mut self, resolved: Resolved) {
        let began_us = self.now_us();
        let Some(telemetry) = &self.telemetry else { return };
        let (place, arguments, offset, consistency) = resolved.into_parts();
        let span = match telemetry.is_tracing() {
            true => telemetry.sample(NAMES[place], || tidewater::traceparent(&arguments[..offset]), began_us),
            false => None,
        };
        self.current = Some(Running { place, arguments, offset, consistency, began_us, span, scope: None });
    }

    /// Records a reply that needed no request. If no command is being dispatched, the reply counts as rejected input.
    pub(super) fn answer(&mut self, answer: &Answer) {
        if let Err(error) = answer
            && let Some(telemetry) = &self.telemetry
            && let Some(name) = unsupported_command(&error.text)
        {
            telemetry.unsupported_commands().count(name);
        }
        if let Some(running) = self.current.take() {
            let ended_us = running.began_us;
            return self.record(running, answer, None, Phases::default(), ended_us);
        }
        let (command, now_us) = (*REJECTED, self.now_us());
        let Some(telemetry) = &self.telemetry else { return };
        let completed = Completed {
            command,
            access: None,
            error: error_word(answer),
            receipt: None,
            began_us: now_us,
            ended_us: now_us,
            phases: Phases::default(),
            span: None,
        };
        // Rejected input may be anything, including a mistyped `AUTH`, so none of it is kept.
        telemetry.record(completed, || self.details(vec![Bytes::from_static(b"(rejected)")], None));
    }

    /// Records that the current command is queued under `ticket`. Returns the telemetry scope in which the command must
    /// run if it is sampled for tracing or `runs_as_future` is true, and otherwise `None`.
    #[inline]
    pub(super) fn enqueue(&mut self, ticket: u64, runs_as_future: bool) -> Option<Arc<Scope>> {
        let mut running = self.current.take()?;
        if runs_as_future || running.span.is_some() {
            running.scope = Some(Scope::new(running.span.as_ref().map(|span| span.context())));
        }
        let scope = running.scope.clone();
        if self.queued.is_empty() {
            self.first_ticket = ticket;
        }
        // Commands that were answered at once have taken the tickets in between.
        while self.first_ticket + (self.queued.len() as u64) < ticket {
            self.queued.push_back(None);
        }
        self.queued.push_back(Some(running));
        scope
    }

    /// Leaves the time before `resumed_us` out of the latency of the only queued command.
    pub(super) fn restart(&mut self, resumed_us: u64) {
        if let Some(Some(running)) = self.queued.front_mut() {
            running.began_us = running.began_us.max(resumed_us);
        }
    }

    /// Records the result of a queued command. `phases` is the timing of its request, unless it ran in a scope.
    #[inline]
    pub(super) fn finish(&mut self, ticket: u64, outcome: &Outcome, mut phases: Phases) {
        let slot = ticket.checked_sub(self.first_ticket).and_then(|at| self.queued.get_mut(at as usize));
        let Some(running) = slot.and_then(Option::take) else { return };
        while let Some(None) = self.queued.front() {
            self.queued.pop_front();
            self.first_ticket += 1;
        }
        if self.queued.is_empty() && self.queued.capacity() > IDLE_CAPACITY {
            self.queued = VecDeque::new();
        }
        if let Some(scope) = &running.scope {
            // A future can run for long within one wake-up.
            self.tick();
            phases = scope.phases();
        }
        let (ended_us, receipt) =
            (self.now_us(), outcome.receipt.as_ref().map(|(receipt, _)| (receipt, outcome.mutation)));
        self.record(running, &outcome.answer, receipt, phases, ended_us);
    }

    /// Reports a finished command to the telemetry. The `bool` in `receipt` is true if the command was a write.
    #[inline]
    fn record(
        &self,
        running: Running,
        answer: &Answer,
        receipt: Option<(&Receipt, bool)>,
        phases: Phases,
        ended_us: u64,
    ) {
        let Some(telemetry) = &self.telemetry else { return };
        let Running { place, arguments, offset, consistency, began_us, span, scope } = running;
        let consistency = scope.as_ref().and_then(|scope| scope.consistency()).unwrap_or(consistency);
        let began_us = scope.as_ref().map_or(began_us, |scope| scope.busy_since_us(began_us));
        let promise = scope.and_then(|scope| scope.promise());
        let completed = Completed {
            command: NAMES[place],
            access: receipt.map(|(_, is_write)| Access::new(&consistency, is_write, promise)),
            error: error_word(answer),
            receipt: receipt.map(|(receipt, _)| receipt),
            began_us,
            ended_us,
            phases,
            span,
        };
        telemetry.record(completed, || {
            let (shown, key) = disclose(commands::all()[place], &arguments[offset..]);
            self.details(shown, key)
        });
    }

    fn details(&self, arguments: Vec<Bytes>, key: Option<Bytes>) -> Details {
        Details { arguments, key, client: self.client.peer.clone(), client_name: self.client.texts().name }
    }
}

/// Returns the name of the command, such as `geoadd` or `config|set`, if `error` refuses it as unsupported. The error
/// must not come from a script, which can invent any text.
#[cold]
fn unsupported_command(error: &str) -> Option<String> {
    let text = error.strip_prefix("ERR ")?;
    if let Some(rest) = text.strip_prefix("unknown command ") {
        let listed = rest.split('\'').nth(1).filter(|name| commands::refused::reason(name.as_bytes()).is_some());
        return Some(listed.map_or_else(|| UNKNOWN_COMMAND.to_owned(), str::to_ascii_lowercase));
    }
    let (name, _) = text.split_once(" is not supported: ")?;
    // An error that quotes the client's input has other characters before the quotation.
    let is_name = name.bytes().all(|byte| byte.is_ascii_uppercase() || b" _-".contains(&byte));
    is_name.then(|| name.to_ascii_lowercase().replace(' ', "|"))
}

/// Returns the arguments that the slow log may keep, and the first key.
///
/// Only a command that has keys at fixed positions is shown in full. Any other command may carry a password (`AUTH`,
/// `HELLO`, `ACL SETUSER`, `CONFIG SET`), so a command that is added later is redacted by default.
fn disclose(command: &Command, arguments: &[Bytes]) -> (Vec<Bytes>, Option<Bytes>) {
    let first_key = usize::try_from(command.keys.0).ok().filter(|at| *at > 0 && !command.has(commands::ADMIN));
    if let Some(at) = first_key {
        return (shorten_arguments(arguments), arguments.get(at).cloned());
    }
    let redacted = (arguments.len() > 1).then_some(Bytes::from_static(b"(redacted)"));
    (shorten_arguments(&arguments[..1]).into_iter().chain(redacted).collect(), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disclosed(line: &'static str) -> (Vec<Bytes>, Option<Bytes>) {
        let arguments: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        disclose(commands::find(&arguments[0]).unwrap().1, &arguments)
    }

    #[test]
    fn unsupported_commands_are_counted_only_under_names_from_the_program() {
        let name = |command: &'static str| unsupported_command(&commands::unknown(&[Bytes::from(command)]));
        assert_eq!(name("GeoAdd").as_deref(), Some("geoadd"));
        assert_eq!(name("SECRET is not supported: ").as_deref(), Some(UNKNOWN_COMMAND));
        assert_eq!(unsupported_command("ERR CONFIG SET is not supported: why").as_deref(), Some("config|set"));
        assert_eq!(unsupported_command("ERR unknown subcommand 'SECRET is not supported: '"), None);
        assert_eq!(unsupported_command("ERR syntax error"), None);
    }

    #[test]
    fn only_commands_on_keys_keep_their_arguments() {
        assert_eq!(disclosed("SET k v"), (vec!["SET".into(), "k".into(), "v".into()], Some("k".into())));
        assert_eq!(disclosed("PING"), (vec!["PING".into()], None));
        for line in ["AUTH secret", "HELLO 3 AUTH default secret", "CONFIG SET requirepass secret"] {
            let (arguments, key) = disclosed(line);
            assert_eq!((&arguments[1..], key), (&[Bytes::from("(redacted)")][..], None), "{line}");
        }
    }
}
