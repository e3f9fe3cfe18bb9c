//! Checks that replies between nodes are true when they are sent, and cannot be mistaken for replies to other requests.
//!
//! 1. A member that stores a hint for a partition neither promises a GC watermark for it (a time below which no write
//!    can still appear) nor claims to store no hints.
//! 2. An owner that holds a newer write reports it when acknowledging an older one. A differing expiry is reported
//!    separately and not checked here. A row that only repeats an expiry is meant to lose, and needs no report. The same
//!    holds for a write that a later one of its own coordinator has overtaken.
//! 3. A ticket (the ID that matches a reply to its request) is never reused after the node restarts.
//!
//! A batch handles several inputs, so only state that is on disk both before and after the batch is checked, and rule 2
//! applies only to a write that is alone in its batch. Also unchecked: writes whose removal arrived first, a node's
//! answers to itself, and replies that were never sent.

use std::collections::BTreeMap;

use crate::data::clock::{Hlc, Stamp};
use crate::data::id::{Dot, Incarnation, NodeId, Partition};
use crate::data::path::{Component, key_prefix, row_key};
use crate::data::row::{Register, Row};
use crate::node::effects::Effects;
use crate::node::event::{Event, Received};
use crate::node::replica::inspect;
use crate::storage::{Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::control::HandoverBody;
use crate::wire::levels::LevelBody;
use crate::wire::message::{Answer, Body, Kept, PeerMessage, Question, Role, Ticket};
use crate::wire::shard_message::Message;

/// The lowest possible timestamp.
const FIRST: Stamp = Stamp { hlc: Hlc(0), incarnation: Incarnation(0) };

/// The disk state before a batch, against which the batch's replies are checked.
#[derive(Default)]
pub struct Facts {
    /// The storage keys of the stored hints, by partition. Only partitions for which an input asks this node to promise
    /// a GC watermark, or asks whether it stores hints, are listed.
    hints: BTreeMap<Partition, Vec<Vec<u8>>>,
    newer: Vec<Newer>,
}

/// A stored row whose timestamp is later than that of an incoming write.
struct Newer {
    asker: NodeId,
    ticket: Ticket,
    row: Vec<u8>,
    dots: Vec<Dot>,
}

impl Facts {
    pub(crate) fn before(disk: &dyn Storage, inputs: &[Event]) -> Result<Self, StoreError> {
        let mut facts = Self::default();
        let received = inputs.iter().filter_map(|input| match input {
            Event::Peer(Received { from, message, .. }) => Some((from, message.data(), message.singles())),
            _ => None,
        });
        let mut received = Vec::from_iter(received);
        // One write of a batch may change the rows that the next one meets, so only each partition's first is checked.
        for (.., singles) in &mut received {
            singles.sort_by_key(|single| single.partition);
            singles.dedup_by_key(|single| single.partition);
        }
        let messages =
            received.iter().flat_map(|(from, data, singles)| singles.iter().chain(*data).map(move |it| (*from, it)));
        for (from, message) in messages {
            match &message.body {
                Body::Ask { question: Question::Floor { .. } | Question::Hints { .. }, .. } => {
                    facts.hints.insert(message.partition, hints(disk, message.partition)?);
                }
                Body::Replicate { ticket, delta, role: Role::Owner | Role::OwnerOfHint, .. } => {
                    if inputs.iter().filter(|other| may_change_rows(other, message.partition)).count() > 1 {
                        continue;
                    }
                    let prefix = key_prefix(message.partition, &delta.key);
                    let valued = delta.puts_a_value();
                    for mutation in &delta.mutations {
                        for effect in &mutation.effects {
                            if valued && effect.path.component == Component::Deadline || effect.repeats_expiry() {
                                continue;
                            }
                            let Some(stamp) = effect.put.as_ref().and_then(|put| put.stamp()) else { continue };
                            let row = row_key(&prefix, &effect.path);
                            let dots = dots_above(disk, &row, stamp, Some(mutation.dot))?;
                            if !dots.is_empty() && !inspect(disk, message.partition)?.dead.contains(&mutation.dot) {
                                facts.newer.push(Newer { asker: *from, ticket: *ticket, row, dots });
                            }
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(facts)
    }

    /// Checks the replies in `out` against the disk state that was recorded before the batch. Call it after the commit.
    pub(crate) fn judge_effects(&self, disk: &dyn Storage, out: &Effects) -> Result<(), String> {
        out.sends.iter().try_for_each(|send| {
            let singles = send.message.singles();
            self.judge_sends(disk, singles.iter().chain(send.message.data()).map(|message| (&send.to, message)))
        })
    }

    fn judge_sends<'a>(
        &self,
        disk: &dyn Storage,
        sends: impl Iterator<Item = (&'a NodeId, &'a PeerMessage)>,
    ) -> Result<(), String> {
        let unread = |error: StoreError| format!("cannot read a working disk: {error}");
        for (to, PeerMessage { partition, body }) in sends {
            match body {
                Body::Answered { answer: answer @ (Answer::Floor(Some(_)) | Answer::Hints(false)), .. } => {
                    let kept = hints(disk, *partition).map_err(unread)?;
                    if self.hints.get(partition).is_some_and(|hints| hints.iter().any(|hint| kept.contains(hint))) {
                        return Err(format!("{answer:?} of {partition:?} was sent by a node that stores hints for it"));
                    }
                }
                Body::ReplicateAck { ticket, result: Ok(Kept { newer: None, .. }) } => {
                    for newer in self.newer.iter().filter(|newer| newer.asker == *to && newer.ticket == *ticket) {
                        let above = dots_above(disk, &newer.row, FIRST, None).map_err(unread)?;
                        if let Some(dot) = newer.dots.iter().find(|dot| above.contains(dot)) {
                            return Err(format!(
                                "a write was acknowledged as the newest, but {dot:?} of {partition:?} is newer"
                            ));
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns true if the input may change rows of this partition.
fn may_change_rows(input: &Event, partition: Partition) -> bool {
    match input {
        Event::Peer(Received { message: Message::Data { message, .. }, .. }) if message.partition == partition => {
            matches!(
                message.body,
                Body::Replicate { .. }
                    | Body::Repair { .. }
                    | Body::PullReply { .. }
                    | Body::SyncPage { .. }
                    | Body::ReadReply { .. }
                    | Body::ReplicateAck { .. }
                    | Body::Forward { .. }
            )
        }
        Event::Peer(Received { message: message @ Message::Level(_), .. }) => match message.level() {
            Some(LevelBody::Writes(batch)) => batch.writes.iter().any(|write| write.partition == partition),
            body => !matches!(body, Some(LevelBody::Round { .. })),
        },
        Event::Request(_) => true,
        Event::Peer(Received { message: Message::Handover(message), .. }) => {
            message.partition == partition && matches!(message.body, HandoverBody::DifferingRows(_))
        }
        _ => false,
    }
}

fn hints(disk: &dyn Storage, partition: Partition) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut hints = Vec::new();
    let (from, to) = (partition.0.to_be_bytes(), (partition.0 + 1).to_be_bytes());
    disk.scan(Space::Hints, &from, &to, &mut |key, _| {
        hints.push(key.to_vec());
        true
    })?;
    Ok(hints)
}

/// Returns the dots of a row's entries whose timestamps are later than `stamp`, unless the latest follows the write `own`.
fn dots_above(disk: &dyn Storage, row: &[u8], stamp: Stamp, own: Option<Dot>) -> Result<Vec<Dot>, StoreError> {
    let Some(value) = disk.get(Space::Rows, row)? else { return Ok(Vec::new()) };
    let above = |register: &Register| (register.stamp > stamp).then_some(register.dot);
    Ok(match codec::decode::<Row>(&value, 1 << 20) {
        Ok(row) if own.is_some_and(|own| row.is_written_after(own)) => Vec::new(),
        Ok(Row::Register(register)) => above(&register).into_iter().collect(),
        Ok(Row::Field(entries)) => entries.iter().filter_map(above).collect(),
        Ok(Row::Deadline(deadline)) if deadline.stamp > stamp => vec![deadline.dot],
        _ => Vec::new(),
    })
}

/// Records which process of each node first used each ticket (the ID that matches a reply to its request).
#[derive(Default)]
pub struct Tickets(BTreeMap<(usize, Ticket), u64>);

impl Tickets {
    /// Records an outgoing request. Fails if an earlier process of the node used the same ticket.
    pub fn sent(&mut self, node: usize, process: u64, body: &Body) -> Result<(), String> {
        let ticket = match body {
            Body::Replicate { ticket, .. }
            | Body::Repair { ticket: Some(ticket), .. }
            | Body::Read { ticket, .. }
            | Body::AskTallied { ticket, .. }
            | Body::Probe { ticket }
            | Body::Forward { ticket, .. }
            | Body::Scan { ticket, .. }
            | Body::Ask { number: ticket, .. }
            | Body::Compare { number: ticket, .. } => *ticket,
            _ => return Ok(()),
        };
        self.used(node, process, ticket)
    }

    pub(crate) fn used(&mut self, node: usize, process: u64, ticket: Ticket) -> Result<(), String> {
        match *self.0.entry((node, ticket)).or_insert(process) {
            first if first == process => Ok(()),
            first => Err(format!("ticket {ticket:x} of node {node} was used by process {first} and by {process}")),
        }
    }
}
