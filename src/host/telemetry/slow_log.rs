//! The slow log: the latest slow commands in memory for `SLOWLOG`, and a log line for each.
//!
//! In an outage every command is slow, so entries and lines are limited per second. All slow commands are counted.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::commands::known_error;
use super::describe::{key_text, receipt_text};
use super::{CommandName, Completed, Details, Phases, lock};
use crate::host::clock;
use crate::ring::view::View;

const ENTRIES_PER_SECOND_MAX: u32 = 1_000;
const LINES_PER_SECOND_MAX: u32 = 5;
/// The limits on the arguments of an entry. They are those of Redis.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;
/// Client names are shortened to this many characters.
const NAME_CHARS_MAX: usize = 128;

/// One slow command.
#[derive(Clone, Debug)]
pub(crate) struct SlowEntry {
    /// The entry's sequence number since the node started.
    pub id: u64,
    /// The Unix time in milliseconds at which the command was answered.
    pub wall_ms: u64,
    pub took_us: u64,
    pub command: &'static CommandName,
    pub arguments: Vec<Bytes>,
    pub client: String,
    pub client_name: String,
    pub level: Option<String>,
    /// `OK` or the error code.
    pub result: &'static str,
    pub phases: Phases,
    pub receipt: Option<String>,
    pub trace_id: Option<String>,
}

impl SlowEntry {
    pub(super) fn new(completed: &Completed<'_>, details: &Details, view: &View) -> Self {
        Self {
            id: 0,
            wall_ms: clock::wall_ms(),
            took_us: completed.ended_us.saturating_sub(completed.began_us),
            command: completed.command,
            arguments: details.arguments.clone(),
            client: details.client.clone(),
            client_name: details.client_name.chars().take(NAME_CHARS_MAX).collect(),
            level: completed.access.map(|access| access.label()),
            result: completed.error.map_or("OK", known_error),
            phases: completed.phases,
            receipt: completed.receipt.map(|receipt| receipt_text(receipt, view)),
            trace_id: completed.span.as_ref().map(|span| span.trace_id()),
        }
    }

    /// Returns the command's duration minus that of its slowest request. This is the time that it spent waiting for
    /// earlier commands or running its other requests.
    pub(crate) fn frontend_us(&self) -> u64 {
        self.took_us.saturating_sub(self.phases.total_us())
    }

    /// Writes the entry to the log. `omitted` is the number of slow commands not logged since the previous line.
    fn log(&self, key: Option<&Bytes>, omitted: u64) {
        tracing::info!(
            target: "tidewater::slow",
            frontend = self.command.frontend().name(),
            command = self.command.name(),
            key = key.map(|key| key_text(key)),
            consistency = self.level,
            result = self.result,
            took_us = self.took_us,
            frontend_us = self.frontend_us(),
            queue_us = self.phases.queue_us,
            execute_us = self.phases.execute_us,
            commit_us = self.phases.commit_us,
            replicas_us = self.phases.replicas_us,
            receipt = self.receipt,
            client = self.client,
            trace_id = self.trace_id,
            omitted = (omitted > 0).then_some(omitted),
            "slow command"
        );
    }
}

/// Copies a command's arguments for the slow log, truncated as in Redis, with notes such as `... (5 more bytes)`.
pub(crate) fn shorten_arguments(arguments: &[Bytes]) -> Vec<Bytes> {
    let kept = if arguments.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { arguments.len() };
    let shorten = |argument: &Bytes| match argument.split_at_checked(ARGUMENT_BYTES_MAX) {
        Some((start, rest @ [_, ..])) => [start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat().into(),
        _ => Bytes::copy_from_slice(argument),
    };
    let rest = (kept < arguments.len()).then(|| format!("... ({} more arguments)", arguments.len() - kept).into());
    arguments[..kept].iter().map(shorten).chain(rest).collect()
}

/// Allows a number of events in each second of monotonic time.
#[derive(Default)]
struct PerSecond {
    second: u64,
    used: u32,
}

impl PerSecond {
    fn allows(&mut self, most: u32, now_us: u64) -> bool {
        let second = now_us / 1_000_000;
        if second > self.second {
            *self = Self { second, used: 0 };
        }
        self.used = self.used.saturating_add(1);
        self.used <= most
    }
}

#[derive(Default)]
struct State {
    /// Newest first.
    entries: VecDeque<SlowEntry>,
    capacity: usize,
    next_id: u64,
    total: u64,
    /// The value of `total` when the latest line was logged.
    total_logged: u64,
    entry_rate: PerSecond,
    line_rate: PerSecond,
}

pub(crate) struct SlowLog {
    /// `u64::MAX` while the slow log is off.
    threshold_us: AtomicU64,
    state: Mutex<State>,
}

impl SlowLog {
    pub(super) fn new(threshold_us: Option<u64>, capacity: usize) -> Self {
        let state = Mutex::new(State { capacity, ..State::default() });
        Self { threshold_us: AtomicU64::new(threshold_us.unwrap_or(u64::MAX)), state }
    }

    /// The duration from which a command is slow, or `u64::MAX` while the slow log is off.
    #[inline]
    pub(crate) fn threshold_us(&self) -> u64 {
        self.threshold_us.load(Ordering::Relaxed)
    }

    /// Sets the duration from which a command is slow. `None` turns the slow log off.
    pub(crate) fn set_threshold_us(&self, threshold_us: Option<u64>) {
        self.threshold_us.store(threshold_us.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn capacity(&self) -> usize {
        lock(&self.state).capacity
    }

    pub(crate) fn set_capacity(&self, capacity: usize) {
        let mut state = lock(&self.state);
        state.capacity = capacity;
        state.entries.truncate(capacity);
    }

    /// Counts a slow command. Returns false if it gets no entry, because too many commands were slow in this second.
    pub(super) fn admit(&self, now_us: u64) -> bool {
        let mut state = lock(&self.state);
        state.total += 1;
        state.entry_rate.allows(ENTRIES_PER_SECOND_MAX, now_us)
    }

    /// Adds an entry that [`SlowLog::admit`] has allowed. Its log line, if the rate limit permits one, includes `key`.
    pub(super) fn add(&self, mut entry: SlowEntry, key: Option<&Bytes>, now_us: u64) {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        entry.id = state.next_id;
        state.next_id += 1;
        if state.line_rate.allows(LINES_PER_SECOND_MAX, now_us) {
            let since_last_line = state.total - std::mem::replace(&mut state.total_logged, state.total);
            entry.log(key, since_last_line.saturating_sub(1));
        }
        state.entries.push_front(entry);
        state.entries.truncate(state.capacity);
    }

    /// The number of slow commands since the node started.
    pub(super) fn total(&self) -> u64 {
        lock(&self.state).total
    }

    /// Returns up to `count` entries, newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<SlowEntry> {
        lock(&self.state).entries.iter().take(count).cloned().collect()
    }

    pub(crate) fn entry_count(&self) -> usize {
        lock(&self.state).entries.len()
    }

    pub(crate) fn clear(&self) {
        lock(&self.state).entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_commands_are_shortened_as_in_redis() {
        let mut arguments = vec![Bytes::from("a"); 40];
        (arguments[1], arguments[2]) = (vec![b'k'; 128].into(), vec![b'v'; 130].into());
        let short = shorten_arguments(&arguments);
        assert_eq!((short.len(), &short[1]), (32, &arguments[1]));
        assert_eq!(short[2], format!("{}... (2 more bytes)", "v".repeat(128)));
        assert_eq!(short[31], "... (9 more arguments)");
        assert_eq!(shorten_arguments(&arguments[8..]), &arguments[8..]);
    }

    #[test]
    fn a_flood_is_counted_but_only_partly_recorded() {
        let log = SlowLog::new(Some(1), 8);
        assert_eq!((0..5_000).filter(|at| log.admit(*at)).count(), ENTRIES_PER_SECOND_MAX as usize);
        assert!(log.admit(1_000_000), "the next second has a new allowance");
        assert_eq!(log.total(), 5_001);
    }
}
