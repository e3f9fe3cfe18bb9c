//! The leader of one partition: runs the waiting commands, and has one round at a time decided.
//!
//! ```text
//! Waiting ─> Electing ─> Deciding <─> Idle <─> Unit
//!    ^──────────┴───────────┴─ outbid, or a new epoch
//! ```
//!
//! A round that began after a command's arrival *confirms* the command: it shows that no other leader had been elected
//! by then. A confirmed command that writes nothing is answered at once.

use std::collections::VecDeque;
use std::sync::Arc;

use super::SerialContext;
use super::command::{Command, is_refusal};
use super::context::missed;
use super::draft::{Draft, SoloView};
use super::peers::Peers;
use super::poll::{Poll, ack, has_majority_writes};
use super::time::serial_time_ms;
use super::unit::{Unit, unit_lost};
use super::voter::{LOYALTY_US, Voter};
use crate::data::consistency::Ack;
use crate::data::context::{Context, Interval};
use crate::data::id::{Incarnation, NodeId, Partition, mix64};
use crate::data::mutation::Delta;
use crate::data::notification::Notice;
use crate::data::op::{Key, RequestError};
use crate::node::coordinator::plan::needs_pre_read;
use crate::node::health::PATIENCE_MIN_US;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::Replica;
use crate::storage::StoreError;
use crate::wire::serial::{Answer, Ballot, Consent, Objection, Proposal, Question, Round, SerialBody, Task};

/// A proposal takes no further command once it has this many, or this many bytes.
const COMMANDS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;
/// The maximum number of commands that wait for one partition.
const QUEUE_MAX: usize = 4_096;
/// A leader whose round takes longer than this offers its waiting commands to the other owners.
const STUCK_US: u64 = 600_000;
/// A round that takes this long ends the leadership, because the answers collected so far may be outdated.
const ROUND_US_MAX: u64 = 5_000_000;
/// A slow leader continues without the vote of a failed candidate for this long. A slow node yields sooner.
const POSTPONED_US_MAX: u64 = 5_000_000;

/// The parts of the shard's serial state that a leader uses.
pub(super) struct LeaderContext<'a> {
    pub voter: &'a mut Voter,
    pub peers: &'a Peers,
    pub solo: &'a SoloView,
    pub nonce: &'a mut u64,
}

/// The end of a leadership, with the node that should get the partition's commands if one is known.
pub(super) struct Successor(pub Option<NodeId>);

pub(super) enum Stage {
    /// The node stands for election at this time.
    Waiting(u64),
    Electing(Poll),
    Deciding(Poll),
    Idle,
    Unit(Box<Unit>),
}

/// The commands whose answers wait for the current round.
#[derive(Default)]
pub(super) struct Flight {
    pub commands: Vec<(Command, Answer)>,
    /// The keyspace events of their writes.
    notices: Vec<Notice>,
    /// The replica's causal context when the commands ran.
    seen: Context,
    /// The latest round in which their writes were proposed.
    pub proposed_in: Option<Round>,
}

pub(super) struct Leader {
    pub partition: Partition,
    pub ballot: Option<Ballot>,
    pub highest_rival: Option<Ballot>,
    objection: Option<(NodeId, Objection)>,
    /// The ballot of a candidate without whose vote this leader continues, and the time of its first objection.
    postponed: Option<(Ballot, u64)>,
    stage: Stage,
    pub queue: VecDeque<Command>,
    pub flight: Flight,
    /// The number of rounds begun, and the number of the last one that was decided.
    rounds: u64,
    decided: u64,
    decided_us: u64,
    /// The duration of the last decided round.
    round_us: u64,
    /// The voters of the last decided round.
    pub acks: Vec<Ack>,
    /// The last position and the time of the last chosen proposal.
    pub position: u64,
    pub time_ms: u64,
    /// True if some voter holds a proposal that the next round must replace, even if there is nothing to write.
    must_propose: bool,
}

impl Leader {
    pub fn new(partition: Partition) -> Self {
        Self {
            partition,
            ballot: None,
            highest_rival: None,
            objection: None,
            postponed: None,
            stage: Stage::Waiting(0),
            queue: VecDeque::new(),
            flight: Flight::default(),
            rounds: 0,
            decided: 0,
            decided_us: 0,
            round_us: 0,
            acks: Vec::new(),
            position: 0,
            time_ms: 0,
            must_propose: false,
        }
    }

    pub fn enqueue(&mut self, cx: &mut SerialContext, peers: &Peers, mut command: Command) {
        let owners = cx.view.owners(self.partition);
        let may_vote = |node: &NodeId| peers.may_vote(cx, self.partition, *node);
        let possible: Vec<Ack> = owners.clone().filter(may_vote).map(|node| ack(cx, node)).collect();
        if let Some(needed) = command.unmet_level(cx, &possible) {
            // A unit whose commit is refused must not block the partition until its lock times out.
            if let Stage::Unit(unit) = &mut self.stage
                && unit.is_continued_by(&command)
            {
                self.queue.extend(unit.steps.drain(..));
                self.stage = Stage::Idle;
            }
            let missing = owners.filter(|node| !may_vote(node)).map(|node| cx.view.name_of(node).into()).collect();
            return command.fail(cx, RequestError::Unavailable { needed, reachable: possible.len() as u8, missing });
        }
        match &mut self.stage {
            Stage::Unit(unit) if unit.is_continued_by(&command) => unit.steps.push_back(command),
            _ if command.continues_unit() => {
                // The driver has given up on its `Begin`, which would block the partition until its lock times out.
                self.fail_queued(cx, |queued| queued.unit() == command.unit(), &unit_lost());
                command.fail(cx, unit_lost());
            }
            _ if self.queue.len() >= QUEUE_MAX => {
                command
                    .fail(cx, RequestError::overloaded(format!("{QUEUE_MAX} serial commands wait for the partition")));
            }
            _ => {
                command.rounds_before = self.rounds;
                self.queue.push_back(command);
            }
        }
    }

    pub fn has_commands(&self) -> bool {
        !self.queue.is_empty() || !self.flight.commands.is_empty()
    }

    /// Returns true if the unit of this step is open here, or waits to begin.
    pub fn has_unit_of(&self, step: &Command) -> bool {
        matches!(&self.stage, Stage::Unit(unit) if unit.is_continued_by(step))
            || self.queue.iter().any(|queued| queued.unit() == step.unit())
    }

    pub fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle) && !self.has_commands()
    }

    pub fn take_commands(&mut self) -> Vec<Command> {
        self.stand_again(0);
        self.requeue_flight();
        self.queue.drain(..).collect()
    }

    pub fn requeue_flight(&mut self) {
        let commands = std::mem::take(&mut self.flight).commands;
        commands.into_iter().rev().for_each(|(command, _)| self.queue.push_front(command));
    }

    pub fn fail_queued(&mut self, cx: &mut SerialContext, fails: impl Fn(&Command) -> bool, error: &RequestError) {
        let (failed, kept): (VecDeque<_>, _) = self.queue.drain(..).partition(fails);
        self.queue = kept;
        failed.into_iter().for_each(|command| command.fail(cx, error.clone()));
    }

    /// Abandons the current round or unit, and schedules a new election.
    pub fn stand_again(&mut self, at_us: u64) {
        self.postponed = None;
        if let Stage::Unit(unit) = std::mem::replace(&mut self.stage, Stage::Waiting(at_us)) {
            self.queue.extend(unit.steps);
        }
    }

    /// Returns the writes of the open unit.
    pub fn drafted(&self) -> &[Delta] {
        if let Stage::Unit(unit) = &self.stage { &unit.draft.deltas } else { &[] }
    }

    fn poll(&self) -> Option<&Poll> {
        if let Stage::Electing(poll) | Stage::Deciding(poll) = &self.stage { Some(poll) } else { None }
    }

    pub fn poll_mut(&mut self) -> Option<&mut Poll> {
        if let Stage::Electing(poll) | Stage::Deciding(poll) = &mut self.stage { Some(poll) } else { None }
    }

    pub fn is_stuck(&self, cx: &SerialContext) -> bool {
        self.poll().is_some_and(|poll| poll.age_us(cx) >= STUCK_US)
    }

    pub fn due_us(&self, cx: &SerialContext) -> u64 {
        let due_us = match &self.stage {
            Stage::Waiting(at_us) => *at_us,
            Stage::Electing(poll) | Stage::Deciding(poll) => poll.due_us(cx),
            Stage::Unit(unit) => unit.ends_us(),
            Stage::Idle => u64::MAX,
        };
        self.commands().map(|command| command.deadline_us).fold(due_us, u64::min)
    }

    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.flight.commands.iter().map(|(command, _)| command).chain(&self.queue)
    }

    pub fn next_round(&mut self) -> Round {
        self.rounds += 1;
        Round { ballot: self.ballot.expect("an election precedes every round"), number: self.rounds }
    }

    pub fn handle_reply(
        &mut self,
        cx: &mut SerialContext,
        from: NodeId,
        round: Round,
        result: Result<Consent, Objection>,
    ) -> Result<(), StoreError> {
        if let Err(Objection::Outbid(rival)) = &result
            && rival.node == from
            && self.ballot == Some(round.ballot)
            && self.may_postpone_election(cx, from)
        {
            self.postponed = Some((*rival, self.postponed.map_or(cx.now.mono_us, |(_, since_us)| since_us)));
            return Ok(());
        }
        match (result, &mut self.stage) {
            (Ok(consent), Stage::Electing(poll) | Stage::Deciding(poll)) if poll.round == round => {
                cx.note_context(from, self.partition, &consent.seen)?;
                poll.consents.entry(from).or_insert(consent);
            }
            (Err(Objection::Recovering), Stage::Electing(poll) | Stage::Deciding(poll)) => {
                poll.recovering.insert(from);
            }
            (Ok(_) | Err(Objection::Recovering), _) => {}
            // The majority has elected this node, so the objector's leader is the former one.
            (Err(Objection::HasLeader), stage) if round.number < self.rounds || matches!(stage, Stage::Idle) => {}
            (Err(objection), _) if self.ballot == Some(round.ballot) => self.objection = Some((from, objection)),
            (Err(_), _) => {}
        }
        Ok(())
    }

    /// Returns true if this leader is slow, and can continue without `candidate`, which has promised its own higher ballot.
    ///
    /// An election would cost the waiting commands much of their time. If the candidate has won, another voter objects too.
    /// The candidate objects to every further question, so the leader evaluates this again.
    fn may_postpone_election(&self, cx: &SerialContext, candidate: NodeId) -> bool {
        let is_recovering = |node: NodeId| self.poll().is_some_and(|poll| poll.recovering.contains(&node));
        !matches!(self.stage, Stage::Waiting(_) | Stage::Electing(_))
            && self.poll().map_or(0, |poll| poll.age_us(cx)).max(self.round_us) >= PATIENCE_MIN_US
            && !self.is_stuck(cx)
            && self
                .postponed
                .is_none_or(|(rival, since_us)| rival.node == candidate && cx.now.mono_us < since_us + POSTPONED_US_MAX)
            && cx.is_majority(self.partition, |node| node != candidate && cx.may_respond(node) && !is_recovering(node))
            && !self.needs_more_than_majority(cx)
    }

    fn needs_more_than_majority(&self, cx: &SerialContext) -> bool {
        self.commands()
            .filter_map(Command::request)
            .any(|request| request.consistency.exceeds_majority(cx.view.layout.replicas))
    }

    /// Does all the work that needs no further input. Returns a successor if this node must stop leading.
    pub fn advance(
        &mut self,
        cx: &mut SerialContext,
        shared: &mut LeaderContext,
    ) -> Result<Option<Successor>, StoreError> {
        self.expire(cx);
        loop {
            if let Some(successor) = self.review_rivals(cx, shared) {
                return Ok(Some(successor));
            }
            let mut stage = std::mem::replace(&mut self.stage, Stage::Idle);
            let has_work = self.has_commands() || self.must_propose;
            let next = match &mut stage {
                Stage::Waiting(at_us) if cx.now.mono_us < *at_us => None,
                Stage::Waiting(_) if has_work => Some(self.campaign(cx, shared)?),
                Stage::Electing(poll) => self.conclude_election(cx, shared, poll)?,
                Stage::Deciding(poll) => self.conclude_round(cx, shared, poll)?,
                Stage::Unit(unit) => self.continue_unit(cx, shared, unit)?,
                Stage::Idle if !has_work => None,
                Stage::Idle if self.is_current(cx)? => Some(self.run_commands(cx, shared)?),
                Stage::Idle | Stage::Waiting(_) => return Ok(Some(Successor(None))),
            };
            if let Some(next) = next {
                self.stage = next;
                continue;
            }
            let mut gives_up = false;
            if let Stage::Electing(poll) | Stage::Deciding(poll) = &mut stage {
                gives_up = poll.age_us(cx) >= if has_work { ROUND_US_MAX } else { 2 * STUCK_US };
                poll.ask(cx, shared.peers);
            }
            self.stage = stage;
            return Ok(gives_up.then_some(Successor(None)));
        }
    }

    fn expire(&mut self, cx: &mut SerialContext) {
        let now_us = cx.now.mono_us;
        let has_expired = |command: &Command| now_us >= command.deadline_us;
        if !self.commands().any(has_expired) {
            return;
        }
        let error = self.poll().map_or_else(|| missed("its turn among the serial commands"), |poll| poll.failure(cx));
        self.fail_queued(cx, has_expired, &error);
        for (command, _) in self.flight.commands.extract_if(.., |(command, _)| has_expired(command)) {
            command.fail(cx, error.clone());
        }
    }

    /// Reacts to a higher ballot at this node's voter or at another.
    fn review_rivals(&mut self, cx: &SerialContext, shared: &LeaderContext) -> Option<Successor> {
        let promised = shared.voter.vote.promised;
        if !shared.voter.may_vote() || self.ballot.is_some() && promised != self.ballot {
            return Some(Successor(promised.map(|ballot| ballot.node)));
        }
        // One objection does not stop work that has, or may still get, a majority without the objector.
        if matches!(self.stage, Stage::Unit(_)) || self.poll().is_some_and(|poll| poll.has_majority(cx)) {
            self.objection.take_if(|(_, objection)| *objection == Objection::HasLeader);
            return None;
        }
        if let Some((rival, _)) = self.postponed
            && self.objection.is_none()
            && matches!(self.stage, Stage::Idle)
            && self.needs_more_than_majority(cx)
        {
            self.objection = Some((rival.node, Objection::Outbid(rival)));
        }
        let (objector, objection) = self.objection.take()?;
        let Objection::Outbid(rival) = objection else { return Some(Successor(Some(objector))) };
        // An idle leader that has been displaced yields, because two that both stand again may both give up.
        let was_confirming = matches!(&self.stage, Stage::Deciding(poll) if poll.proposal().is_none());
        if was_confirming && rival.node != cx.options.me && cx.responds(rival.node) {
            return Some(Successor(Some(rival.node)));
        }
        self.highest_rival = self.highest_rival.max(Some(rival));
        // The objector accepts nothing until it has promised a higher ballot.
        self.must_propose = true;
        // A random pause of up to three round trips lets one of two candidates finish.
        let span_us = self.poll().map_or(0, |poll| (3 * poll.age_us(cx)).min(STUCK_US));
        self.stand_again(cx.now.mono_us + mix64(*shared.nonce) % (span_us + 1));
        None
    }

    /// Returns true if the replica holds exactly the positions that this leader has seen chosen.
    pub fn is_current(&self, cx: &mut SerialContext) -> Result<bool, StoreError> {
        let state = cx.replica.state(cx.overlay, self.partition)?;
        let positions = [state.seen.upto(Incarnation::SERIAL), state.seen.greatest(Incarnation::SERIAL)];
        Ok(positions == [self.position; 2] && cx.is_readable(self.partition)?)
    }

    fn is_confirmed(&self, cx: &SerialContext, command: &Command) -> bool {
        command.rounds_before < self.decided || cx.has_bug(InjectedBug::ReadsUnconfirmed) && !command.writes()
    }

    /// Returns true if the round that proposes a write may also confirm it, which saves a round trip.
    ///
    /// Another leader may choose such a proposal although it has missed a plain write, so neither its effect nor a
    /// stored reply may depend on one. A leader that may be cut off, or may have been replaced while it was, confirms
    /// first, so that it can refuse the write or pass it on instead of leaving it in doubt.
    fn may_run_unconfirmed(&self, cx: &SerialContext, shared: &LeaderContext, command: &Command) -> bool {
        let Task::Single(call) = &command.task else { return false };
        let is_blind = || !call.stores_reply && call.if_equal.is_none() && !needs_pre_read(&call.request.op);
        let is_heard = |node| shared.peers.is_heard_since(cx, node, self.decided_us);
        // Once the voters' loyalty has ended, an owner behind a cut link can be elected without this node's notice.
        let has_no_rival = || {
            cx.now.mono_us < self.decided_us + LOYALTY_US
                || cx.view.owners(self.partition).all(|node| is_heard(node) || !cx.is_up(node))
        };
        command.writes()
            && (!command.sees_plain_writes() || is_blind())
            && cx.is_majority(self.partition, is_heard)
            && has_no_rival()
    }

    /// Runs commands from the front of the queue, or starts the round that confirms them.
    fn run_commands(&mut self, cx: &mut SerialContext, shared: &mut LeaderContext) -> Result<Stage, StoreError> {
        if let Some(filler) = self.skip_removed_positions(cx)? {
            return self.propose(cx, shared, serial_time_ms(cx, self.time_ms), Arc::new(vec![filler]));
        }
        let may_run = |this: &Self, cx: &SerialContext, command: &Command| {
            this.is_confirmed(cx, command) || this.may_run_unconfirmed(cx, shared, command)
        };
        if !self.must_propose && !self.queue.front().is_some_and(|command| may_run(self, cx, command)) {
            return self.confirm(cx, shared);
        }
        let mut draft = Draft::new(cx, shared.solo, self.partition, self.position, serial_time_ms(cx, self.time_ms))?;
        while self.flight.commands.len() < COMMANDS_MAX
            && draft.bytes < BYTES_MAX
            && self.queue.front().is_some_and(|command| may_run(self, cx, command))
            && let Some(command) = self.queue.pop_front()
        {
            let (earlier, earlier_notices) = (draft.deltas.len(), draft.notices.len());
            let answer = match &command.task {
                Task::Single(call) => {
                    let attempt = command.attempt(cx, self.is_confirmed(cx, &command));
                    draft.run_attempt(cx, call, command.sender_ms, attempt)?
                }
                Task::Settle => {
                    self.must_propose = true;
                    draft.verdict(true)
                }
                Task::Step(..) if self.flight.commands.is_empty() && !self.must_propose => {
                    return self.begin_unit(cx, shared, command, draft);
                }
                Task::Step(..) => {
                    self.queue.push_front(command);
                    break;
                }
            };
            // A vote that fits in no message could be neither chosen nor replaced.
            if earlier > 0 && draft.bytes > cx.proposal_bytes_max() {
                draft.deltas.truncate(earlier);
                draft.notices.truncate(earlier_notices);
                self.queue.push_front(command);
                break;
            }
            self.flight.commands.push((command, answer));
        }
        self.submit(cx, shared, &mut draft)
    }

    /// Starts the round that the commands in flight need, or answers them if they need none.
    pub fn submit(
        &mut self,
        cx: &mut SerialContext,
        shared: &mut LeaderContext,
        draft: &mut Draft,
    ) -> Result<Stage, StoreError> {
        self.flight.seen = cx.seen(self.partition)?.clone();
        self.flight.notices = std::mem::take(&mut draft.notices);
        let confirms_state = self.flight.commands.iter().any(|(command, answer)| command.confirms_state(cx, answer));
        if draft.must_be_chosen() || confirms_state || self.must_propose {
            for (command, answer) in &mut self.flight.commands {
                command.is_in_doubt |= command.writes() && !is_refusal(answer);
            }
            return self.propose(cx, shared, draft.time_ms, Arc::new(std::mem::take(&mut draft.deltas)));
        }
        if self.flight.commands.iter().any(|(command, _)| !self.is_confirmed(cx, command)) {
            return self.confirm(cx, shared);
        }
        self.answer_flight(cx);
        Ok(Stage::Idle)
    }

    fn confirm(&mut self, cx: &mut SerialContext, shared: &mut LeaderContext) -> Result<Stage, StoreError> {
        Ok(Stage::Deciding(Poll::start(cx, shared, self.next_round(), Question::Confirm)?))
    }

    pub fn propose(
        &mut self,
        cx: &mut SerialContext,
        shared: &mut LeaderContext,
        time_ms: u64,
        deltas: Arc<Vec<Delta>>,
    ) -> Result<Stage, StoreError> {
        let round = self.next_round();
        (self.flight.proposed_in, self.must_propose) = (Some(round), false);
        debug_assert!(
            deltas
                .iter()
                .flat_map(|delta| &delta.mutations)
                .zip(self.position + 1..)
                .all(|(it, at)| it.dot.counter == at)
                || !cx.has_bug(InjectedBug::None),
            "a proposal fills the positions after its base, without a gap"
        );
        let proposal = Proposal { round, base: self.position, time_ms, deltas };
        let seen = cx.seen(self.partition)?.clone();
        let poll = Poll::start(cx, shared, round, Question::Accept { proposal, seen })?;
        if cx.has_bug(InjectedBug::AppliedBeforeMajority) {
            shared.voter.apply(cx, round)?;
        }
        cx.stats.add("serial_proposals_total", 1);
        Ok(Stage::Deciding(poll))
    }

    /// Ends the round if it has all the answers that its commands need.
    fn conclude_round(
        &mut self,
        cx: &mut SerialContext,
        shared: &mut LeaderContext,
        poll: &Poll,
    ) -> Result<Option<Stage>, StoreError> {
        if !poll.has_majority(cx) {
            return Ok(None);
        }
        let acks = poll.acks(cx);
        let wants_more = || self.flight.commands.iter().any(|entry| unmet_level(cx, entry, &acks).is_some());
        if poll.age_us(cx) < STUCK_US && wants_more() {
            // A lasting silence lets later commands be refused at once, so that a cut link stalls the partition only once.
            let mut absent = cx.other_voters(self.partition);
            absent.retain(|node| !poll.consents.contains_key(node) && shared.peers.may_vote(cx, self.partition, *node));
            absent.iter().for_each(|node| cx.health.expect(*node, self.partition, cx.now.mono_us));
            if !absent.is_empty() {
                return Ok(None);
            }
        }
        let awaited = self.decided..poll.round.number;
        let checks = !cx.has_bug(InjectedBug::PlainWritesMissed);
        let needs_check = |one: &&Command| checks && awaited.contains(&one.rounds_before) && one.sees_plain_writes();
        if self.commands().any(|command| needs_check(&command))
            && !has_majority_writes(cx, self.partition, &poll.consents)?
        {
            poll.pull(cx)?;
            return Ok(None);
        }
        (self.decided, self.decided_us, self.acks) = (poll.round.number, cx.now.mono_us, acks);
        self.round_us = poll.age_us(cx);
        let unchecked = self.flight.commands.iter().map(|(command, _)| command).filter(needs_check);
        let keys: Vec<&Key> = unchecked.filter_map(Command::request).map(|request| &request.key).collect();
        if !keys.is_empty() {
            let news: Vec<Interval> = self.flight.seen.missing(cx.seen(self.partition)?).collect();
            if Replica::may_have_written(cx.overlay, self.partition, &news, |key, _| keys.contains(&key))? {
                // Only this leader can announce this round, so it may still replace the proposal.
                cx.stats.add("serial_redrafts_total", 1);
                self.requeue_flight();
                self.must_propose = true;
                return Ok(Some(Stage::Idle));
            }
        }
        if let Some(proposal) = poll.proposal() {
            (self.position, self.time_ms) = (proposal.last(), proposal.time_ms);
            shared.voter.apply(cx, poll.round)?;
            for node in cx.other_voters(self.partition) {
                if cx.is_up(node) && !proposal.deltas.is_empty() {
                    cx.send(node, self.partition, SerialBody::Chosen(poll.round));
                }
            }
        }
        self.answer_flight(cx);
        Ok(Some(Stage::Idle))
    }

    fn answer_flight(&mut self, cx: &mut SerialContext) {
        cx.out.notices.append(&mut self.flight.notices);
        for entry in std::mem::take(&mut self.flight).commands {
            let (unmet, (command, mut answer)) = (unmet_level(cx, &entry, &self.acks), entry);
            if let Some(needed) = unmet {
                let absent =
                    cx.view.owners(self.partition).filter(|node| self.acks.iter().all(|ack| ack.node != *node));
                let missing = absent.map(|node| cx.view.name_of(node).into()).collect();
                let got = self.acks.len() as u8;
                answer.response.result = Err(RequestError::Timeout { needed, got, missing, mutation: true });
            }
            command.conclude(cx, answer, &self.acks);
        }
    }
}

/// Returns the acknowledgements that a command asks for, if its answer depends on them and `acks` are too few.
fn unmet_level(cx: &SerialContext, (command, answer): &(Command, Answer), acks: &[Ack]) -> Option<u8> {
    if answer.response.receipt.unchanged && !command.confirms_state(cx, answer) {
        None
    } else {
        command.unmet_level(cx, acks)
    }
}
