//! Keeps a client that sends a whole pipeline again from repeating its writes.
//!
//! Some libraries resend a pipeline that begins with an error such as `NOREPLICAS`, because in Redis that error refuses all
//! writes. Here it concerns one key, and commands on different keys run concurrently. For an error that no write of its
//! pipeline precedes, the connection therefore does the following:
//!
//! 1. It refuses the pipeline's writes that have not started, with the same error.
//! 2. It holds the error until the running writes have finished. If one of those took effect, the error gets a first word
//!    on which no library resends.
//! 3. If members are down and the first command may fail for that reason, no write starts before that command has finished.
//!    The second rule then applies only to a failure that the node could not foresee.
//!
//! RESP does not mark the end of a pipeline. Here it ends when all input has been read, and ends between two commands.

use std::time::Duration;

use bytes::Bytes;

use crate::api::resp::protocol::arguments::is;
use crate::api::resp::protocol::outcome::{Answer, Applied, Code, ErrorReply};
use crate::api::resp::protocol::parser;
use crate::data::consistency::Consistency;

/// A pipeline of at least this size may arrive in several packets, so it has not ended until the input pauses for `PAUSE`.
const PACKET_BYTES: usize = 1 << 10;
const PAUSE: Duration = Duration::from_millis(10);
/// A client that multiplexes its requests may never pause, so the connection waits for a pause only for this long.
const PATIENCE_US: u64 = 250_000;

/// What a command means to the commands around it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Other,
    /// The next `EXEC` depends on the command.
    Watch,
    /// Running the command twice may differ from running it once.
    Write,
    /// A `Write` that has started.
    RunningWrite,
}

impl Role {
    /// Returns the role of a command that may never be resolved. A command that was discarded may have been a `WATCH`.
    #[inline]
    pub fn of_unresolved(command: &parser::Command) -> Self {
        let is_watch = match &command.arguments[..] {
            [] => true,
            [name, _, ..] if is(name, "watch") => true,
            [prefix, rest @ ..] => {
                let is_wrapped = |pair: &[Bytes]| pair[0] == "--" && is(&pair[1], "watch");
                (is(prefix, "tw.with") || is(prefix, "tw.id")) && rest.windows(2).any(is_wrapped)
            }
        };
        if is_watch { Self::Watch } else { Self::Other }
    }
}

/// The first command of a pipeline.
#[derive(Clone, Copy)]
pub(super) struct First {
    pub slot: u16,
    pub consistency: Consistency,
    pub is_serial: bool,
}

/// The refusal of a pipeline's remaining writes.
struct Stop {
    error: ErrorReply,
    since_us: u64,
    /// The ticket of the first command after the pipeline, once that has ended.
    end: Option<u64>,
}

/// The state of the pipeline that a connection is serving.
#[derive(Default)]
pub(super) struct Pipeline {
    /// True if input followed the latest command when it was parsed.
    continues: bool,
    commands: usize,
    bytes: usize,
    /// The first command, until a later write has checked it.
    first: Option<First>,
    /// The ticket of the first write.
    first_write: Option<u64>,
    running_writes: usize,
    /// True once a write has taken effect, or may have.
    has_written: bool,
    stop: Option<Box<Stop>>,
}

impl Pipeline {
    /// Records a parsed command of `bytes` bytes. `is_idle` is true if all earlier commands have their replies, and
    /// `continues` if more input has arrived.
    #[inline]
    pub fn record_parsed(&mut self, bytes: usize, is_idle: bool, continues: bool) {
        if is_idle && !self.continues && !self.awaits_end() {
            *self = Self::default();
        }
        (self.continues, self.commands, self.bytes) = (continues, self.commands + 1, self.bytes + bytes);
    }

    /// Records that a command has entered the queue. `work` is set if the command has a key and has yet to run.
    #[inline]
    pub fn record_queued(&mut self, ticket: u64, role: Role, work: Option<First>) {
        if self.commands == 1 {
            self.first = work;
        }
        if role == Role::Write {
            self.first_write.get_or_insert(ticket);
        }
    }

    /// Returns the first command to a later write, once.
    pub fn take_first(&mut self) -> Option<First> {
        self.first.take()
    }

    /// Returns the error for a write that must not start.
    #[inline]
    pub fn refusal(&self, ticket: u64, role: Role) -> Option<ErrorReply> {
        let stop = self.stop.as_ref().filter(|stop| role == Role::Write && stop.end.is_none_or(|end| ticket < end))?;
        Some(stop.error.clone().with_context("not executed, because an earlier command of its pipeline was refused"))
    }

    #[inline]
    pub fn record_start(&mut self, role: &mut Role) {
        if *role == Role::Write {
            (*role, self.running_writes) = (Role::RunningWrite, self.running_writes + 1);
        }
    }

    /// Records a command's result.
    #[inline]
    pub fn record_result(&mut self, role: Role, answer: &Answer) {
        // A write that never started has no effect, like the null of an `EXEC` after a failed `WATCH`.
        let has_run = role == Role::RunningWrite;
        self.running_writes -= usize::from(has_run);
        if has_run && !answer.as_ref().is_err_and(|error| error.applied == Applied::No) {
            (self.has_written, self.stop) = (true, None);
        }
    }

    /// Stops the remaining writes if no write precedes the command that has failed with `error`, on which libraries resend.
    pub fn record_invitation(&mut self, ticket: u64, error: &ErrorReply, now_us: u64) {
        if self.is_leading(ticket) && !self.has_written && self.stop.is_none() {
            self.stop = Some(Box::new(Stop { error: error.clone(), since_us: now_us, end: None }));
        }
    }

    fn is_leading(&self, ticket: u64) -> bool {
        self.first_write.is_none_or(|first| ticket <= first)
    }

    /// Returns true while no reply may be sent, because a running write decides how an error must read.
    #[inline]
    pub fn holds_replies(&self) -> bool {
        self.stop.is_some() && self.running_writes > 0
    }

    /// Returns true if a resend of the pipeline may repeat a write that has finished.
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// Returns true if a resend after the error of this command would repeat a later write.
    pub fn forbids_resend(&self, ticket: u64) -> bool {
        self.is_leading(ticket) && self.has_written
    }

    /// Returns true if the writes are stopped, and the pipeline may have further commands.
    #[inline]
    pub fn awaits_end(&self) -> bool {
        self.stop.as_ref().is_some_and(|stop| stop.end.is_none())
    }

    /// Returns how long the input must pause before the stopped pipeline counts as ended.
    pub fn pause(&self, now_us: u64) -> Duration {
        let is_patient = self.stop.as_ref().is_some_and(|stop| now_us < stop.since_us + PATIENCE_US);
        if is_patient && self.commands > 1 && self.bytes >= PACKET_BYTES { PAUSE } else { Duration::ZERO }
    }

    /// Records that the commands from `ticket` on belong to another pipeline.
    pub fn record_end(&mut self, ticket: u64) {
        self.continues = false;
        self.stop.iter_mut().for_each(|stop| stop.end = Some(ticket));
    }
}

/// Returns `error` with a first word on which no library resends. The word still tells the client that it may try again.
pub(super) fn without_invitation(error: ErrorReply) -> ErrorReply {
    if error.code == Code::NoReplicas { error.prefixed("TIMEOUT") } else { error }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::resp::protocol::frame::Frame;

    #[test]
    fn an_exec_that_runs_nothing_does_not_let_later_writes_run() {
        let mut pipeline = Pipeline::default();
        pipeline.record_invitation(0, &ErrorReply::new(Code::NoReplicas, "NOREPLICAS"), 0);
        pipeline.record_queued(1, Role::Write, None);
        pipeline.record_result(Role::Write, &Ok(Frame::NullArray));
        assert!(pipeline.refusal(2, Role::Write).is_some());
    }
}
