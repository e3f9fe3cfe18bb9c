//! Runs any commands in one slot in one step at their owner: a transaction, or a single command such as `RENAME` or `LMOVE`.
//!
//! The commands travel as the client has sent them, in place of a script (`remote`), and the owner plans them. Like a script, such a
//! bundle is never repeated, so it takes effect whole or not at all.

use bytes::Bytes;

use super::bundle::Remaining;
use super::command_list::CommandList;
use super::order::{Order, common_slot};
use super::remote::{CALL_BYTES_MAX, Ended};
use super::runner::Runner;
use super::script::{Invocation, Origin};
use super::step::{ReadyCommand, Work};
use crate::api::resp::client_state::Session;
use crate::api::resp::context::Server;
use crate::api::resp::dispatch::Resolved;
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::plan::Plan;
use crate::api::resp::protocol::frame::{Frame, Version};
use crate::api::resp::protocol::outcome::{Answer, Applied, ErrorReply};
use crate::api::resp::scripts::share_script;
use crate::data::bundle::COMMANDS_MAX;
use crate::data::op::RequestError;
use crate::data::unit::ScriptId;

/// The commands of a transaction as its client has queued them.
pub(super) struct Queued {
    pub version: Version,
    pub commands: Vec<Resolved>,
}

/// Returns the call that runs `commands`, if they are few and small, and share a slot, a database and their options. A bundle has no
/// retries, so a command with the client's operation ID gets none.
fn call_of(
    commands: &[(&ReadyCommand, &Resolved)],
    version: Version,
    session: &Session,
    server: &Server,
) -> Option<Invocation> {
    let (first, _) = commands.first()?;
    let mut keys = Vec::from_iter(commands.iter().flat_map(|(step, _)| &step.keys).cloned());
    let namespace = keys.first()?.namespace;
    let choices = |step: &ReadyCommand| step.guarantees.clone().without_policy_age().own;
    let fits = |(step, resolved): &(&ReadyCommand, &Resolved)| {
        matches!(step.work, Work::Plan(_) | Work::Timed(..) | Work::Isolated(..) | Work::Script(_))
            && !step.keys.is_empty()
            && step.order == Order::Eventual
            && resolved.error_unless_serial().is_none()
            && step.terms.op_id.is_none()
            && step.guarantees.promise().is_none()
            && step.guarantees.if_equal.is_none()
            && (step.terms.consistency, step.terms.timeout_us) == (first.terms.consistency, first.terms.timeout_us)
            && choices(step) == choices(first)
    };
    let bytes: usize = commands.iter().flat_map(|(_, resolved)| resolved.arguments()).map(Bytes::len).sum();
    let is_possible = commands.len() <= COMMANDS_MAX
        && commands.iter().all(fits)
        && keys.iter().all(|key| key.namespace == namespace)
        && common_slot(&keys).is_some()
        && bytes <= CALL_BYTES_MAX;
    if !is_possible {
        return None;
    }
    let arguments = commands.iter().map(|(step, resolved)| match &step.work {
        Work::Script(script) => script.listed(resolved, server),
        _ => Some(resolved.arguments().to_vec()),
    });
    let list = CommandList { version, commands: arguments.collect::<Option<_>>()? };
    let mut call = Invocation::of(ScriptId::default(), (&[], &list.encode()), first.terms, session, server);
    keys.sort_unstable();
    keys.dedup();
    (call.declared, call.namespace) = (keys, namespace);
    call.is_read_only = commands.iter().all(|(_, resolved)| resolved.is_read());
    Some(call)
}

impl ReadyCommand {
    /// Returns the call that runs this command, if its keys are in one slot.
    pub fn as_call(&self, resolved: &Resolved, session: &Session, server: &Server) -> Option<Box<Invocation>> {
        let mut call = call_of(&[(self, resolved)], session.version, session, server)?;
        call.origin = Origin::Command;
        Some(Box::new(call))
    }

    /// Returns true if the command neither reads nor writes a key.
    pub fn is_keyless(&self) -> bool {
        matches!(self.work, Work::Plan(Plan::Now(_)) | Work::Publish(_))
    }
}

impl Runner {
    /// Returns the command's own reply, or `None` if the command has left no trace and must take the locks of its keys.
    pub(super) async fn run_in_one_step(&mut self, call: &mut Invocation, guarantees: &Guarantees) -> Option<Answer> {
        let reply = self.run_at_owner(call, &Bytes::new(), guarantees).await?.into_answer().map(replies_in);
        Some(reply.and_then(|mut replies| answer_of(replies.pop())))
    }

    /// Returns the call that runs the commands of a transaction that use keys, and their common guarantees.
    fn transaction_call(&self, remaining: &Remaining, queued: &Queued) -> Option<(Invocation, Guarantees)> {
        let keyed = remaining.steps.iter().filter(|(_, step)| !step.is_keyless());
        let commands = Vec::from_iter(keyed.map(|(at, step)| (step, &queued.commands[*at])));
        let session = Session::new(self.client.clone(), &self.server.options);
        let mut call = call_of(&commands, queued.version, &session, &self.server)?;
        call.origin = Origin::Transaction;
        // The guarantees of a write ignore a policy's maximum age, so they are the stricter ones.
        let (strictest, _) = commands.iter().find(|(_, resolved)| !resolved.is_read()).unwrap_or(&commands[0]);
        Some((call, strictest.guarantees.clone()))
    }

    /// Runs all commands of a transaction that use keys, and leaves the others in `remaining`. Returns false if no command has run,
    /// and fails if the cluster can run none.
    pub(super) async fn run_listed(&mut self, remaining: &mut Remaining, queued: &Queued) -> Result<bool, ErrorReply> {
        let Some((mut call, guarantees)) = self.transaction_call(remaining, queued) else { return Ok(false) };
        let (replies, failure) = match self.run_at_owner(&mut call, &Bytes::new(), &guarantees).await {
            None => return Ok(false),
            Some(Ended::Replied(reply)) => (Some(reply), None),
            Some(Ended::Failed(error, _)) if error.applied == Applied::No => return Err(error),
            Some(Ended::Failed(error, reply)) => (reply, Some(error)),
        };
        let scripts = remaining.steps.iter().filter_map(|(_, step)| match &step.work {
            Work::Script(script) if failure.is_none() => script.new_source(),
            _ => None,
        });
        for (id, source) in Vec::from_iter(scripts) {
            share_script(id, source, &self.backend, call.terms).await;
        }
        let is_known = replies.is_some();
        let mut replies = replies.map(replies_in).unwrap_or_default().into_iter();
        let is_write = |(at, step): &(usize, ReadyCommand)| !step.is_keyless() && !queued.commands[*at].is_read();
        let written = remaining.steps.iter().rposition(is_write).map_or(0, |last| last + 1);
        for (index, entry) in std::mem::take(&mut remaining.steps).into_iter().enumerate() {
            let answer = match (&entry.1.work, &failure) {
                // After a failure, the later commands count as not executed.
                (_, Some(_)) if index >= written => None,
                (Work::Publish(_), _) => None,
                (Work::Plan(Plan::Now(reply)), _) => Some(Ok(reply.clone())),
                (_, None) => Some(answer_of(replies.next())),
                // A read keeps its reply, because a later command may have removed that data.
                (_, Some(error)) => Some(match answer_of(replies.next()) {
                    answer if is_known && (!is_write(&entry) || answer.is_err()) => answer,
                    _ => Err(error.clone()),
                }),
            };
            match answer {
                Some(answer) => remaining.answers.push_back((entry.0, answer)),
                None => remaining.steps.push_back(entry),
            }
        }
        Ok(true)
    }
}

fn replies_in(reply: Frame) -> Vec<Frame> {
    if let Frame::Array(replies) = reply { replies } else { Vec::new() }
}

/// Returns the answer for a command's reply. A blocked `BLMOVE` needs the cause of a wrong type.
fn answer_of(reply: Option<Frame>) -> Answer {
    let wrong_type = ErrorReply::from(RequestError::WrongType);
    match reply {
        Some(Frame::Error(text)) if text == wrong_type.text => Err(wrong_type),
        Some(reply) => Ok(reply),
        None => Err(ErrorReply::incomplete("the command may have been applied: its owner's reply is malformed")),
    }
}
