//! Serial commands: the owners of a partition agree on each group of writes before any replica applies it.
//!
//! ```text
//! request ─> admit ─> route ─> leader ─> draft ─> poll ─> voter (on a majority) ─> replica
//! ```
//!
//! Each partition has one Paxos register, which holds only the next deltas. Once they are chosen, the ordinary
//! machinery stores, repairs and moves them. `docs/design/serial.md` gives the rules and their reasons.
//!
//! | Module | Job |
//! |---|---|
//! | `admit` | decides whether a request is serial, and validates it |
//! | `command` | holds a command from its arrival to its answer |
//! | `route`, `peers` | bring a command to the leader, past nodes that do not answer |
//! | `resend` | lets a write go to a second leader, and run once |
//! | `leader`, `election`, `unit` | turn commands and transactions into proposals |
//! | `survey` | answers reads at any owner |
//! | `draft` | runs commands on a fork of the replica |
//! | `time` | gives the serial time, and counts TTLs from it |
//! | `poll` | asks the voters and counts their answers |
//! | `voter` | promises, accepts and applies |
//! | `recover` | copies votes to an owner that is new, has restarted or has lost its own |

mod admit;
mod command;
mod context;
mod draft;
mod election;
mod leader;
mod peers;
mod poll;
mod recover;
mod resend;
mod route;
mod survey;
mod time;
mod unit;
mod voter;

use std::collections::{BTreeMap, BTreeSet};

use super::replica::{Overlay, Replica};
use crate::data::clock::Hlc;
use crate::data::collect::CollectTree;
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::{Key, RequestError};
use crate::node::effects::Effects;
use crate::node::io::{RequestTicket, ShardOptions};
use crate::ring::lanes::LaneShare;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::message::Ticket;
use crate::wire::serial::SerialBody;
pub(crate) use admit::applies;
pub(crate) use context::SerialContext;
use draft::SoloView;
use leader::{Leader, LeaderContext};
use peers::Peers;
use recover::Inquiry;
use route::Router;
use voter::{Trust, Voter};
pub(crate) use voter::{distrust_votes, inspect_vote};

/// The origin of a peer's message.
#[derive(Clone, Copy)]
pub(crate) struct Sender {
    pub node: NodeId,
    pub epoch: u64,
    pub partition: Partition,
}

/// One shard's part in the serial commands of its partitions.
pub(crate) struct Serial {
    /// An entry for each partition that this node holds.
    registers: BTreeMap<Partition, Register>,
    share: LaneShare,
    wakes: BTreeSet<(u64, Partition)>,
    /// The partitions that have had an input in this batch. They keep their timers, which mostly do not change.
    ready: Vec<Partition>,
    router: Router,
    peers: Peers,
    solo: SoloView,
    /// The source of tickets and of the nonces of ballots. Its start differs in each process.
    next: Ticket,
}

/// This node's roles for one partition.
struct Register {
    voter: Voter,
    leader: Option<Box<Leader>>,
    inquiry: Option<Inquiry>,
    reads: survey::Reads,
    /// The time of this register's entry in `wakes`, or `u64::MAX`.
    due_us: u64,
    /// False until the register first advances in this process.
    has_started: bool,
}

impl Register {
    fn new(voter: Voter) -> Self {
        Self { voter, leader: None, inquiry: None, reads: Default::default(), due_us: u64::MAX, has_started: false }
    }
}

impl Serial {
    /// Loads the votes of the shard's partitions. The caller must commit `overlay`.
    pub fn load(
        options: &ShardOptions,
        share: LaneShare,
        view: &View,
        first: Ticket,
        overlay: &mut Overlay,
    ) -> Result<Self, StoreError> {
        let voters = Voter::load_all(overlay, |partition| share.contains(partition))?;
        let mut serial = Self {
            registers: voters.into_iter().map(|voter| (voter.partition, Register::new(voter))).collect_tree(),
            share,
            wakes: BTreeSet::new(),
            ready: Vec::new(),
            router: Router::default(),
            peers: Peers::default(),
            solo: SoloView::default(),
            next: first,
        };
        let trust = if options.tail_lost { Trust::Unchecked } else { Trust::Full };
        serial.plan_inquiries(options, view, trust, overlay);
        Ok(serial)
    }

    /// Returns the monotonic time at which [`Serial::handle_timeout`] should next be called.
    pub fn due_us(&self) -> u64 {
        if !self.ready.is_empty() {
            return 0;
        }
        self.wakes.first().map_or(u64::MAX, |(at_us, _)| *at_us).min(self.router.due_us.unwrap_or(u64::MAX))
    }

    /// Records that any message has arrived from a peer.
    pub fn heard(&mut self, node: NodeId, now_us: u64) {
        self.peers.heard(node, now_us);
    }

    pub fn handle_link_down(&mut self, node: NodeId) {
        self.peers.forget(node);
        self.router.lose_link(node);
    }

    /// Moves on the commands, surveys and votes that await a peer which has just become unresponsive.
    pub fn handle_unresponsive(&mut self, node: NodeId, now_us: u64) {
        self.router.due_us = self.router.due_us.and(Some(now_us));
        for (_, partition) in &self.wakes {
            if let Some(register) = self.registers.get_mut(partition) {
                register.voter.stop_awaiting(node, now_us);
                self.ready.push(*partition);
            }
        }
    }

    pub fn handle_peer_up(&mut self) {
        self.hurry_inquiries();
        self.repeat_questions();
    }

    /// Repeats the questions of the open rounds at once, because a voter that has missed them is back.
    pub fn repeat_questions(&mut self) {
        for (_, partition) in &self.wakes {
            let leader = self.registers.get_mut(partition).and_then(|register| register.leader.as_mut());
            if let Some(poll) = leader.and_then(|leader| leader.poll_mut()) {
                poll.hurry();
                self.ready.push(*partition);
            }
        }
    }

    /// Ends the wait of these client requests, because their clients have disconnected.
    pub fn handle_left(&mut self, tickets: &BTreeSet<RequestTicket>) {
        let leaders = self.registers.values_mut().filter_map(|register| register.leader.as_mut());
        let commands = leaders.flat_map(|leader| &mut leader.queue).chain(self.router.commands_mut());
        commands.for_each(|command| command.cancel_if_among(tickets));
    }

    /// Returns the ticket and key of each command that this node leads or has forwarded for a client of its own.
    pub fn client_requests(&self) -> impl Iterator<Item = (RequestTicket, &Key)> {
        let leaders = self.registers.values().filter_map(|register| register.leader.as_ref());
        leaders.flat_map(|leader| leader.commands()).chain(self.router.commands()).filter_map(|it| it.client_request())
    }

    /// Returns true if a write with a timestamp up to `floor` may yet be chosen. Like a hint, it holds back garbage
    /// collection.
    pub fn holds_writes_before(&self, partition: Partition, floor: Hlc) -> bool {
        self.registers.get(&partition).is_some_and(|Register { voter, leader, .. }| {
            let drafted = leader.iter().flat_map(|leader| leader.drafted());
            voter.undecided().iter().chain(drafted).any(|delta| delta.made <= floor)
        })
    }

    /// Returns the writes that this node has accepted and not applied. Their leader may already have acknowledged them.
    pub fn undecided(&self, partition: Partition) -> &[Delta] {
        self.registers.get(&partition).map_or(&[], |register| register.voter.undecided())
    }

    /// Returns true if no partition has an undecided write, or any other serial work. Plain requests check only this.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.wakes.is_empty() && self.ready.is_empty()
    }

    /// Returns the position of the last undecided write to `key`, or to any key if that is `None`.
    pub fn undecided_position(&self, partition: Partition, key: Option<&Key>) -> Option<u64> {
        // An owner that has lost its vote is catching up, so its replies promise nothing. Nor could it get a decision.
        let voter = self.registers.get(&partition).map(|one| &one.voter).filter(|voter| voter.trust != Trust::Lost)?;
        let delta = voter.undecided().iter().rfind(|delta| key.is_none_or(|key| delta.key == *key))?;
        delta.mutations.last().map(|mutation| mutation.dot.counter)
    }

    /// Returns false once the write for which [`Serial::undecided_position`] gave `position` is applied or replaced.
    pub fn is_undecided(&self, replica: &Replica, partition: Partition, key: Option<&Key>, position: u64) -> bool {
        replica.loaded(partition).is_none_or(|state| state.seen.upto(Incarnation::SERIAL) < position)
            && self.undecided_position(partition, key).is_some()
    }

    /// Makes the voter ask early for the decision about its proposal, because a plain request waits for it.
    pub fn hurry_decision(&mut self, partition: Partition, now_us: u64) {
        let Some(register) = self.registers.get_mut(&partition) else { return };
        let due_us = register.voter.hurry(now_us).min(register.due_us);
        self.wake(partition, due_us);
    }

    /// Handles a peer's message. `has_room` is false while the disk is nearly full.
    pub fn handle_message(
        &mut self,
        cx: &mut SerialContext,
        sender: Sender,
        body: SerialBody,
        has_room: bool,
    ) -> Result<(), StoreError> {
        let Sender { node, partition, epoch } = sender;
        self.peers.set_room(cx.options.me, has_room, cx.now.mono_us);
        if !has_room && (matches!(body, SerialBody::Ask { .. }) || body.is_forward()) {
            cx.send(node, partition, SerialBody::NoRoom);
        }
        match body {
            SerialBody::Forward(command) => self.handle_forward(cx, sender, command),
            SerialBody::Answer { ticket, answer } => self.handle_answer(cx, node, ticket, *answer),
            SerialBody::Ping => {
                cx.send(node, partition, if has_room { SerialBody::Pong } else { SerialBody::NoRoom });
                // The sender may be about to leave the leader. This node's own patience must not begin only then.
                for voter in cx.other_voters(partition) {
                    if voter != node && cx.is_up(voter) {
                        cx.health.expect(voter, partition, cx.now.mono_us);
                    }
                }
                Ok(())
            }
            SerialBody::Pong | SerialBody::NoRoom => {
                self.peers.set_room(node, body == SerialBody::Pong, cx.now.mono_us);
                self.router.resume(cx, node);
                Ok(())
            }
            // Majorities intersect only if all voters of a round agree on who votes.
            body if epoch == cx.view.epoch() || matches!(body, SerialBody::Chosen(_)) => {
                self.handle_voting(cx, sender, body)
            }
            _ => Ok(()),
        }
    }

    fn handle_voting(
        &mut self,
        cx: &mut SerialContext,
        Sender { node, partition, .. }: Sender,
        body: SerialBody,
    ) -> Result<(), StoreError> {
        let Some(Register { voter, leader, inquiry, reads, .. }) = self.registers.get_mut(&partition) else {
            return Ok(());
        };
        match (body, leader, inquiry) {
            (SerialBody::Ask { round, question }, ..) => voter.handle(cx, &self.peers, round, question)?,
            (SerialBody::Chosen(round), ..) => voter.apply(cx, round)?,
            (SerialBody::Reply { round, result }, Some(leader), _) => leader.handle_reply(cx, node, round, result)?,
            (SerialBody::Survey { ticket }, ..) => {
                let report = voter.report(cx)?;
                cx.send(node, partition, SerialBody::Report { ticket, report });
                return Ok(());
            }
            (SerialBody::Report { ticket, report }, ..) => {
                reads.handle_report(cx, (node, partition), ticket, report)?
            }
            (SerialBody::Inquire { ticket }, ..) => recover::answer(cx, voter, node, ticket)?,
            (SerialBody::Vote { ticket, vote, applied }, _, Some(inquiry)) if inquiry.ticket == ticket => {
                if voter.has_forgotten(cx.options.me, &vote) {
                    // The disk is an old copy, so the votes of the other partitions are outdated too.
                    cx.stats.add("serial_old_disks_total", 1);
                    self.distrust_all(cx);
                } else {
                    inquiry.take(cx, voter, node, vote, applied)?;
                }
            }
            _ => return Ok(()),
        }
        self.ready.push(partition);
        Ok(())
    }

    /// Advances the partitions that are due. Inputs only make a partition due, so that the commands of one batch share
    /// a proposal.
    pub fn handle_timeout(&mut self, cx: &mut SerialContext) -> Result<(), StoreError> {
        self.review_forwards(cx)?;
        let due = self.wakes.iter().take_while(|(at_us, _)| *at_us <= cx.now.mono_us);
        let mut due: Vec<Partition> = due.map(|(_, partition)| *partition).chain(self.ready.drain(..)).collect();
        due.sort_unstable();
        due.dedup();
        due.into_iter().try_for_each(|partition| self.advance(cx, partition))
    }

    fn advance(&mut self, cx: &mut SerialContext, partition: Partition) -> Result<(), StoreError> {
        let Some(Register { voter, leader, inquiry, reads, has_started, .. }) = self.registers.get_mut(&partition)
        else {
            return Ok(());
        };
        if !std::mem::replace(has_started, true) && cx.seen(partition)?.greatest(Incarnation::SERIAL) > 0 {
            cx.replica.doubt_serial_ids(partition, Some(cx.now.mono_us));
        }
        inquiry.take_if(|inquiry| inquiry.advance(cx, voter));
        // The consents of a restarted owner depend on whether the others respond, which the failure detector cannot tell.
        if voter.vote.promised.is_some() && cx.replica.loaded(partition).is_some_and(|state| state.tail_lost) {
            cx.other_voters(partition).into_iter().for_each(|node| self.peers.ping(cx, node, partition));
        }
        let mut homeless = Vec::new();
        if let Some(active) = leader {
            let mut shared = LeaderContext { voter, peers: &self.peers, solo: &self.solo, nonce: &mut self.next };
            if let Some(successor) = active.advance(cx, &mut shared)? {
                homeless = active.take_commands();
                homeless.iter_mut().for_each(|command| command.refusers.retain(|node| Some(*node) != successor.0));
                *leader = None;
                voter.forget_leader(cx.options.me);
                self.router.prefer(partition, successor.0, cx.now.mono_us);
            }
        }
        homeless.extend(voter.advance(cx, &self.peers)?);
        let unanswered = reads.advance(cx, (voter, &self.solo), &mut self.next)?;
        let due_us = leader.iter().map(|leader| leader.due_us(cx)).chain(inquiry.iter().map(Inquiry::due_us));
        let due_us = due_us.fold(voter.due_us(cx), u64::min).min(reads.due_us(cx.now.mono_us));
        self.wake(partition, due_us);
        self.relieve_stuck_leader(cx, partition)?;
        unanswered.into_iter().try_for_each(|command| self.route(cx, command))?;
        homeless.into_iter().try_for_each(|command| self.route_again(cx, command))
    }

    fn wake(&mut self, partition: Partition, at_us: u64) {
        let Some(register) = self.registers.get_mut(&partition).filter(|one| one.due_us != at_us) else { return };
        self.wakes.remove(&(std::mem::replace(&mut register.due_us, at_us), partition));
        self.wakes.extend((at_us < u64::MAX).then_some((at_us, partition)));
    }

    /// Ends all leaderships, because the voters may have changed. `before` is the previous view.
    pub fn change_epoch(&mut self, cx: &mut SerialContext, before: &View) -> Result<(), StoreError> {
        self.solo = SoloView::default();
        let mut homeless = Vec::new();
        for (partition, Register { voter, leader, reads, .. }) in &mut self.registers {
            homeless.extend(reads.take_commands());
            voter.forget_any_leader();
            let may_lead = cx.view.is_owner(*partition, cx.options.me);
            if let Some(mut former) = leader.take_if(|leader| !may_lead || !leader.has_commands()) {
                homeless.extend(former.take_commands());
            }
            leader.iter_mut().for_each(|leader| leader.stand_again(0));
        }
        // A node that has lost its record may have copied the votes of owners that were not the real ones.
        match cx.view.has_left_epoch(cx.options.me, before.epoch()) {
            true => self.distrust_all(cx),
            false => self.plan_inquiries(cx.options, cx.view, Trust::Full, cx.overlay),
        }
        homeless.into_iter().try_for_each(|command| self.route_again(cx, command))
    }

    /// Fails every command. `error` receives true if the command may have written data.
    pub fn fail_all(&mut self, out: &mut Effects, error: impl Fn(bool) -> RequestError) {
        let reads: Vec<_> = self.registers.values_mut().flat_map(|register| register.reads.take_commands()).collect();
        let leaders = self.registers.values_mut().filter_map(|register| register.leader.take());
        for command in
            leaders.flat_map(|mut leader| leader.take_commands()).chain(reads).chain(self.router.take_commands())
        {
            let error = error(command.is_in_doubt);
            command.abandon(out, error);
        }
    }
}
