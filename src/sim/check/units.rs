//! Checks the requests of the frontends' transactions and scripts (*units*), each of which holds its keys at one node.
//!
//! Under any faults, that node coordinates all commands of the unit on a key, and no other command on that key in between.
//!
//! Not checked: isolation from visits and from commands that other nodes coordinate, which is not promised.

use std::collections::BTreeMap;

use crate::data::bundle::{Bundle, Turn, Verdict};
use crate::data::id::NodeId;
use crate::data::op::{Key, Response};
use crate::data::unit::LockId;

#[derive(Clone, Copy, Debug)]
struct Command {
    lock_id: Option<LockId>,
    /// True if the command was sent while its unit may still have been queued for the key.
    is_queued: bool,
    begun_us: u64,
    ended_us: u64,
}

#[derive(Default)]
pub(crate) struct Isolation {
    running: BTreeMap<u64, (Vec<Key>, Command)>,
    /// The successful commands of each coordinator on each key, in the order of their replies.
    done: BTreeMap<(Option<NodeId>, Key), Vec<Command>>,
}

impl Isolation {
    pub fn begin(&mut self, ticket: u64, key: &Key, lock_id: Option<LockId>, now_us: u64) {
        let command = Command { lock_id, is_queued: false, begun_us: now_us, ended_us: now_us };
        self.running.insert(ticket, (vec![key.clone()], command));
    }

    /// A bundle counts as a command on each key that it names.
    pub fn begin_bundle(&mut self, ticket: u64, bundle: &Bundle, now_us: u64) {
        let (lock_id, is_queued) = match bundle.turn {
            Turn::Free { .. } => (None, false),
            Turn::Held { lock_id, stamp } => (Some(lock_id), stamp.is_some()),
        };
        let command = Command { lock_id, is_queued, begun_us: now_us, ended_us: now_us };
        self.running.insert(ticket, (bundle.work.keys().cloned().collect(), command));
    }

    pub fn end(&mut self, ticket: u64, response: &Response, now_us: u64) -> Result<(), String> {
        let has_run =
            response.result.as_ref().is_ok_and(|reply| !matches!(Verdict::of(reply), Some(Verdict::Declined(_))));
        let Some((keys, command)) = self.running.remove(&ticket).filter(|_| has_run) else { return Ok(()) };
        let (command, coordinator) = (Command { ended_us: now_us, ..command }, response.receipt.coordinator);
        if command.lock_id.is_some_and(|lock_id| Some(lock_id.node) != coordinator) {
            return Err(format!("{command:?} on {keys:?} ran at {coordinator:?}"));
        }
        for key in keys {
            let done = self.done.entry((coordinator, key.clone())).or_default();
            if command.lock_id.is_some()
                && let Some(first) = done.iter().find(|other| other.lock_id == command.lock_id)
            {
                let held_us = if first.is_queued { first.ended_us } else { first.begun_us };
                let is_between = |it: &&Command| it.begun_us > held_us && it.ended_us < command.begun_us;
                if let Some(other) = done.iter().filter(|other| other.lock_id != command.lock_id).find(is_between) {
                    return Err(format!("{other:?} on {key:?} ran between {first:?} and {command:?}"));
                }
            }
            done.push(command);
        }
        Ok(())
    }
}
