//! Keeps an owner from answering for a key while it has accepted a serial write to that key, but has not applied it.
//!
//! The leader may have acknowledged that write. Every majority includes an owner that has accepted it, so a plain quorum
//! read or write finds it as long as that owner waits for the decision. This file holds back the messages of other
//! coordinators, and key scans. `coordinator::waiting::serial_decision` holds back the requests that this node coordinates.

use super::Shard;
use super::scans::OwnRead;
use crate::data::clock::Now;
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Key, Request, RequestError, ScanRequest};
use crate::node::effects::Effects;
use crate::node::io::RequestTicket;
use crate::node::replica::Overlay;
use crate::storage::StoreError;
use crate::wire::message::{Body, PeerMessage, Role};

/// The most inputs and bytes that one shard holds, and the longest wait. A message beyond a limit gets no reply.
const HELD_MAX: usize = 1_024;
const HELD_BYTES_MAX: usize = 64 << 20;
const HELD_US_MAX: u64 = 3_000_000;

/// The inputs that wait for a decision.
#[derive(Default)]
pub(super) struct HeldInputs {
    inputs: Vec<Held>,
    bytes: usize,
}

struct Held {
    input: HeldInput,
    partition: Partition,
    /// The serial position that the replica must reach.
    position: u64,
    since_us: u64,
    until_us: u64,
    bytes: usize,
}

enum HeldInput {
    Message { from: NodeId, epoch: u64, bodies: Vec<Body> },
    Scan { ticket: RequestTicket, scan: ScanRequest },
}

impl HeldInputs {
    /// Returns the time at which the first wait ends without a decision.
    pub fn due_us(&self) -> u64 {
        self.inputs.iter().map(|held| held.until_us).min().unwrap_or(u64::MAX)
    }

    /// Drops all messages, and fails the scans.
    pub fn fail_all(&mut self, out: &mut Effects, error: &RequestError) {
        for held in std::mem::take(self).inputs {
            if let HeldInput::Scan { ticket, .. } = held.input {
                out.pages.push((ticket, Err(error.clone())));
            }
        }
    }

    fn push(&mut self, held: Held) {
        self.bytes += held.bytes;
        self.inputs.push(held);
    }
}

/// Returns the key whose state the reply to `body` vouches for, `Some(None)` if the reply vouches for the whole partition,
/// and `None` if it vouches for nothing. An acknowledgement counts, because it reports the entries that a write replaces.
fn subject(body: &Body) -> Option<Option<&Key>> {
    match body {
        Body::Read { key, .. } | Body::Repair { ticket: Some(_), key, .. } => Some(Some(key)),
        Body::Replicate { delta, role: Role::Owner, .. } => Some(Some(&delta.key)),
        Body::Scan { .. } => Some(None),
        _ => None,
    }
}

fn payload_bytes(body: &Body) -> usize {
    match body {
        Body::Replicate { delta, .. } => delta.bytes(),
        Body::Repair { .. } => crate::wire::codec::encode(body).len(),
        _ => 0,
    }
}

impl Shard {
    /// Returns the position of the last undecided serial write to `key`, or to any key of the partition, and asks for an
    /// early decision.
    fn await_position(&mut self, now: Now, partition: Partition, key: Option<&Key>) -> Option<u64> {
        let position = self.serial.undecided_position(partition, key)?;
        self.serial.is_undecided(&self.replica, partition, key, position).then(|| {
            self.serial.hurry_decision(partition, now.mono_us);
            position
        })
    }

    /// Returns the serial position that a plain request for `key` must wait for, if there is one.
    #[inline]
    pub(super) fn undecided_for(&mut self, now: Now, key: &Key) -> Option<u64> {
        if self.serial.is_idle() {
            return None;
        }
        self.await_position(now, self.view.partition_of(&key.bytes), Some(key))
    }

    /// Like [`Self::undecided_for`], for a request. A bundle may use any key of its partition.
    #[inline]
    pub(super) fn undecided_for_request(&mut self, now: Now, request: &Request) -> Option<u64> {
        if self.serial.is_idle() || request.action.is_none() {
            return self.undecided_for(now, &request.key);
        }
        let key = request.bundle().is_none().then_some(&request.key);
        self.await_position(now, self.view.partition_of(&request.key.bytes), key)
    }

    /// Returns a peer's message if it can be handled at once. Otherwise keeps it until the writes that are undecided at
    /// this moment are decided.
    #[inline]
    pub(super) fn pass_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: Box<PeerMessage>,
    ) -> Option<Box<PeerMessage>> {
        if self.serial.is_idle() {
            return Some(message);
        }
        let Some(position) = subject(&message.body).and_then(|key| self.await_position(now, message.partition, key))
        else {
            return Some(message);
        };
        let PeerMessage { partition, body } = *message;
        self.hold_messages(now, (from, partition), position, vec![body]);
        None
    }

    /// Like [`Self::pass_message`], for the writes of a bundle. All of them wait if one must.
    pub(super) fn pass_together(
        &mut self,
        now: Now,
        (from, partition): (NodeId, Partition),
        bodies: Vec<Body>,
    ) -> Option<Vec<Body>> {
        if self.serial.is_idle() || partition.0 >= self.view.layout.partitions {
            return Some(bodies);
        }
        let positions = bodies.iter().filter_map(|body| self.await_position(now, partition, subject(body)?));
        let Some(position) = positions.max() else { return Some(bodies) };
        self.hold_messages(now, (from, partition), position, bodies);
        None
    }

    fn hold_messages(&mut self, now: Now, (from, partition): (NodeId, Partition), position: u64, bodies: Vec<Body>) {
        let (bytes, since_us) = (bodies.iter().map(payload_bytes).sum::<usize>(), now.mono_us);
        self.stats.add("serial_decisions_awaited_total", 1);
        if self.held.inputs.len() < HELD_MAX && self.held.bytes + bytes <= HELD_BYTES_MAX {
            let input = HeldInput::Message { from, epoch: self.view.epoch(), bodies };
            self.held.push(Held { input, partition, position, since_us, until_us: since_us + HELD_US_MAX, bytes });
        }
    }

    /// Returns a client's scan if it can start at once. Otherwise keeps it for at most half of its time.
    pub(super) fn pass_scan(&mut self, now: Now, ticket: RequestTicket, scan: ScanRequest) -> Option<ScanRequest> {
        let (partition, since_us) = (scan.partition, now.mono_us);
        let Some(position) = self.await_position(now, partition, None).filter(|_| self.held.inputs.len() < HELD_MAX)
        else {
            return Some(scan);
        };
        let until_us = since_us + HELD_US_MAX.min(scan.timeout_us / 2);
        self.held.push(Held {
            input: HeldInput::Scan { ticket, scan },
            partition,
            position,
            since_us,
            until_us,
            bytes: 0,
        });
        None
    }

    /// Continues the messages, scans and requests whose serial writes have been applied or replaced.
    pub(super) fn release_decided(
        &mut self,
        now: Now,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let (serial, replica) = (&self.serial, &self.replica);
        self.coordinator.requests().resume_decided(now.mono_us, |partition, key, position| {
            serial.is_undecided(replica, partition, Some(key), position)
        });
        for held in std::mem::take(&mut self.held).inputs {
            let awaits = |key| self.serial.is_undecided(&self.replica, held.partition, key, held.position);
            let is_undecided = match &held.input {
                HeldInput::Message { bodies, .. } => bodies.iter().filter_map(subject).any(awaits),
                HeldInput::Scan { .. } => awaits(None),
            };
            if is_undecided && now.mono_us < held.until_us {
                self.held.push(held);
                continue;
            }
            match held.input {
                // The shard admitted the message under the epoch and the fences of its arrival.
                HeldInput::Message { from, epoch, .. }
                    if is_undecided || epoch != self.view.epoch() || self.fences.refuses(&self.view, from) => {}
                HeldInput::Message { .. } if self.replica.is_replaying(held.partition) => {}
                HeldInput::Message { from, bodies, .. } => bodies
                    .into_iter()
                    .try_for_each(|body| self.dispatch(now, from, held.partition, body, overlay, out))?,
                HeldInput::Scan { ticket, scan } => {
                    let timeout_us = scan.timeout_us.saturating_sub(now.mono_us - held.since_us);
                    let own_read = if is_undecided && scan.majority { OwnRead::Never } else { OwnRead::AtOnce };
                    self.start_scan(now, ticket, ScanRequest { timeout_us, ..scan }, own_read, overlay, out)?;
                }
            }
        }
        Ok(())
    }
}
