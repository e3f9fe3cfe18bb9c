//! Checks the requests of the frontends' transactions and scripts (*units*), each of which holds its keys at one node.
//!
//! Under any faults, that node coordinates all commands of the unit on a key, and no other command on that key in between.
//!
//! A unit that gets no reply to a `Take`, and has only read, discards what it has read and takes its keys again. Those reads do
//! not count.
//!
//! Not checked: isolation from visits and from commands that other nodes coordinate, which is not promised.

use std::collections::{BTreeMap, BTreeSet};

use crate::data::id::NodeId;
use crate::data::op::{Key, Reply, Request, Response};
use crate::wire::unit::LockId;

#[derive(Debug)]
struct Command {
    lock_id: Option<LockId>,
    is_read: bool,
    begun_us: u64,
    ended_us: u64,
}

#[derive(Default)]
pub(crate) struct Isolation {
    running: BTreeMap<u64, (Key, Command)>,
    /// The holds that were asked for together with their first commands, each with the time at which its grant arrived.
    granted_us: BTreeMap<(u64, Key), Option<u64>>,
    taking: BTreeMap<u64, (u64, Key)>,
    /// The units whose latest attempt to take their keys has ended in an error.
    unanswered: BTreeSet<u64>,
    /// The successful commands of each coordinator on each key, in the order of their replies.
    done: BTreeMap<(Option<NodeId>, Key), Vec<Command>>,
}

impl Isolation {
    pub fn begin(&mut self, ticket: u64, request: &Request, lock_id: Option<LockId>, now_us: u64) {
        let command = Command { lock_id, is_read: request.op.is_read(), begun_us: now_us, ended_us: now_us };
        self.running.insert(ticket, (request.key.clone(), command));
    }

    /// Records that a unit asks for a key. After a `Take` that has failed, the unit thereby starts over.
    pub fn ask(&mut self, unit: u64) {
        if self.unanswered.remove(&unit) {
            let is_discarded =
                |command: &Command| command.is_read && command.lock_id.is_some_and(|lock_id| lock_id.unit == unit);
            self.done.values_mut().for_each(|done| done.retain(|command| !is_discarded(command)));
        }
    }

    /// Records a request for the lock of `key` that the unit's commands follow without waiting for its reply.
    pub fn take(&mut self, ticket: u64, key: Key, lock_id: LockId) {
        self.ask(lock_id.unit);
        self.granted_us.insert((lock_id.unit, key.clone()), None);
        self.taking.insert(ticket, (lock_id.unit, key));
    }

    pub fn end(&mut self, ticket: u64, response: &Response, now_us: u64) -> Result<(), String> {
        match (self.taking.remove(&ticket), &response.result) {
            (Some(name), Ok(Reply::Bool(true))) => drop(self.granted_us.insert(name, Some(now_us))),
            (Some((unit, _)), Err(_)) => drop(self.unanswered.insert(unit)),
            _ => {}
        }
        let Some((key, command)) = self.running.remove(&ticket).filter(|_| response.result.is_ok()) else {
            return Ok(());
        };
        let (command, coordinator) = (Command { ended_us: now_us, ..command }, response.receipt.coordinator);
        if command.lock_id.is_some_and(|lock_id| Some(lock_id.node) != coordinator) {
            return Err(format!("{command:?} on {key:?} ran at {coordinator:?}"));
        }
        let done = self.done.entry((coordinator, key.clone())).or_default();
        if let Some((lock_id, first)) = command.lock_id.zip(done.iter().find(|other| other.lock_id == command.lock_id))
        {
            // A command that follows a `Take` is sent before its unit has the key.
            let granted_us =
                self.granted_us.get(&(lock_id.unit, key.clone())).map_or(0, |at| at.unwrap_or(first.ended_us));
            let held_us = first.begun_us.max(granted_us);
            let is_between = |it: &&Command| it.begun_us > held_us && it.ended_us < command.begun_us;
            if let Some(other) = done.iter().filter(|other| other.lock_id != command.lock_id).find(is_between) {
                return Err(format!("{other:?} on {key:?} ran between {first:?} and {command:?}"));
            }
        }
        done.push(command);
        Ok(())
    }
}
