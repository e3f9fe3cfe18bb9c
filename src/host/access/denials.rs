//! Records failed logins and refused actions, for `ACL LOG` and the node's log.

use std::collections::VecDeque;
use std::sync::Mutex;

use super::{Origin, lock};
use crate::data::acl::{NAME_BYTES_MAX, printable};
use crate::host::clock;

/// Maximum number of entries. A further one replaces the oldest.
const ENTRIES_MAX: usize = 128;
/// Denials with the same reason, object, user and IP address share an entry if they are at most this far apart.
const GROUP_MS: u64 = 60_000;
/// Maximum number of log lines per second, so that a client cannot flood the log.
const LINES_PER_SECOND: u32 = 10;

/// The kind of a denial.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    Login,
    Command,
    Key,
    Channel,
}

impl Reason {
    /// Returns Redis's name for the reason.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Login => "auth",
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
        }
    }
}

/// A series of equal denials. Its texts are printable ASCII.
#[derive(Clone, Debug)]
pub(crate) struct DenialEntry {
    pub id: u64,
    pub count: u64,
    pub reason: Reason,
    /// The command, key or channel.
    pub object: String,
    pub user: String,
    /// The origin of the latest denial.
    pub origin: Origin,
    pub first_ms: u64,
    pub last_ms: u64,
}

#[derive(Default)]
struct State {
    /// Newest first.
    entries: VecDeque<DenialEntry>,
    next_id: u64,
    failed_logins: u64,
    refused_actions: u64,
    /// The current second of monotonic time, and the lines logged in it.
    second: u64,
    lines: u32,
}

#[derive(Default)]
pub(super) struct DenialLog(Mutex<State>);

impl DenialLog {
    /// Records a denial. `object` must be printable; `user` may be any bytes.
    pub(super) fn record(&self, reason: Reason, object: String, user: &[u8], origin: Origin) {
        let (user, now_ms) = (printable(user, NAME_BYTES_MAX), clock::wall_ms());
        let ip = |origin: Origin| origin.address.map(|address| address.ip());
        let mut state = lock(&self.0);
        if reason == Reason::Login {
            state.failed_logins += 1;
        } else {
            state.refused_actions += 1;
        }
        let equal = state.entries.iter().position(|entry| {
            (entry.reason, &entry.object, &entry.user, ip(entry.origin)) == (reason, &object, &user, ip(origin))
                && now_ms.saturating_sub(entry.last_ms) <= GROUP_MS
        });
        let entry = match equal.and_then(|at| state.entries.remove(at)) {
            Some(entry) => DenialEntry { count: entry.count + 1, origin, last_ms: now_ms, ..entry },
            None => {
                let id = state.next_id;
                state.next_id += 1;
                DenialEntry { id, count: 1, reason, object, user, origin, first_ms: now_ms, last_ms: now_ms }
            }
        };
        if entry.count.is_power_of_two() && state.may_log(clock::mono_us() / 1_000_000) {
            let DenialEntry { user, object, count, .. } = &entry;
            let event = if reason == Reason::Login { "login failed" } else { "access denied" };
            tracing::warn!("{event}: user=\"{user}\" {origin} {}=\"{object}\" count={count}", reason.name());
        }
        state.entries.truncate(ENTRIES_MAX - 1);
        state.entries.push_front(entry);
    }

    pub(super) fn entries(&self) -> Vec<DenialEntry> {
        lock(&self.0).entries.iter().cloned().collect()
    }

    pub(super) fn clear(&self) {
        lock(&self.0).entries.clear();
    }

    /// Returns the numbers of failed logins and of refused actions.
    pub(super) fn counts(&self) -> (u64, u64) {
        let state = lock(&self.0);
        (state.failed_logins, state.refused_actions)
    }
}

impl State {
    fn may_log(&mut self, second: u64) -> bool {
        if second != self.second {
            (self.second, self.lines) = (second, 0);
        }
        self.lines = self.lines.saturating_add(1);
        self.lines <= LINES_PER_SECOND
    }
}
