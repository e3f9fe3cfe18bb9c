//! Answers serial reads at any owner in one round trip, without a leader.
//!
//! In a *survey*, the owner asks the voters for the highest position that each has accepted. Every acknowledged write
//! was accepted by a majority, so the reads may run once the replica has applied all positions that a majority reports.
//! For example, n2 has applied 7, and n1 reports 8. n2 waits for the decision about 8, and then answers.
//!
//! The reads evaluate expiry by the clock of the latest leader, so that a lease ends at one time for all clients. A
//! read goes to the leader if the decision takes too long, if the owner must catch up, or if the read finds an expiry
//! that must first be made final.

use super::SerialContext;
use super::command::Command;
use super::draft::{Draft, SoloView};
use super::poll::{self, Consents, ack};
use super::route::REVIEW_US;
use super::time::not_before;
use super::voter::Voter;
use crate::data::consistency::Ack;
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::data::op::Op;
use crate::node::injected_bugs::InjectedBug;
use crate::storage::StoreError;
use crate::wire::message::Ticket;
use crate::wire::serial::{Report, SerialBody, Task};

/// The most reads that wait for the surveys of one partition. Further ones go to the leader.
const READS_MAX: usize = 4_096;
/// A survey may last for the shortest remaining time of its reads, divided by this number.
const TIME_PARTS: u64 = 8;
/// The interval at which a survey with a majority checks whether the missing writes have arrived.
const CHECK_US: u64 = 2_000;

/// The reads of one partition that this owner answers itself.
#[derive(Default)]
pub(super) struct Reads {
    /// The reads that have arrived in the current batch. They share the next survey.
    waiting: Vec<Command>,
    surveys: Vec<PositionPoll>,
}

struct PositionPoll {
    ticket: Ticket,
    commands: Vec<Command>,
    awaited: Vec<NodeId>,
    consents: Consents,
    /// The highest position among the reports.
    position: u64,
    /// The result of [`repaired_count`] when the survey began.
    repaired_count: u64,
    /// The node by whose clock the reads evaluate expiry, and its serial time once it has reported.
    timekeeper: NodeId,
    time_ms: Option<u64>,
    /// The time at which a majority had reported.
    reported_us: Option<u64>,
    until_us: u64,
}

enum Progress {
    Waiting,
    /// The reads may run, and the timekeeper has reported this serial time.
    Ready(u64),
    Failed,
}

impl Reads {
    /// Returns true if a survey can answer `command`. The time to live of a key counts from the leader's clock.
    pub fn takes(&self, command: &Command) -> bool {
        let count = self.waiting.len() + self.surveys.iter().map(|survey| survey.commands.len()).sum::<usize>();
        matches!(&command.task, Task::Single(call) if call.request.is_read() && call.request.op != Op::Deadline)
            && count < READS_MAX
    }

    pub fn push(&mut self, command: Command) {
        self.waiting.push(command);
    }

    pub fn take_commands(&mut self) -> Vec<Command> {
        let Self { waiting, surveys } = std::mem::take(self);
        surveys.into_iter().flat_map(|survey| survey.commands).chain(waiting).collect()
    }

    pub fn due_us(&self, now_us: u64) -> u64 {
        let due_us =
            |survey: &PositionPoll| survey.until_us.min(survey.reported_us.map_or(u64::MAX, |_| now_us + CHECK_US));
        self.surveys.iter().map(due_us).min().unwrap_or(u64::MAX)
    }

    pub fn handle_report(
        &mut self,
        cx: &mut SerialContext,
        (from, partition): (NodeId, Partition),
        ticket: Ticket,
        report: Option<Report>,
    ) -> Result<(), StoreError> {
        let Some(survey) = self.surveys.iter_mut().find(|survey| survey.ticket == ticket) else { return Ok(()) };
        if let Some(report) = &report {
            cx.note_context(from, partition, &report.consent.seen)?;
        }
        survey.hear(from, report);
        Ok(())
    }

    /// Starts a survey for the waiting reads, and answers those that are ready. Returns the reads that need the leader.
    pub fn advance(
        &mut self,
        cx: &mut SerialContext,
        (voter, solo): (&Voter, &SoloView),
        next: &mut Ticket,
    ) -> Result<Vec<Command>, StoreError> {
        let (partition, mut unanswered) = (voter.partition, Vec::new());
        if !self.waiting.is_empty() {
            *next += 1;
            let has_expiries = cx.replica.state(cx.overlay, partition)?.ends;
            let leader = voter
                .vote
                .promised
                .map(|ballot| ballot.node)
                .filter(|node| has_expiries && cx.responds(*node) && !cx.steps_aside(partition, *node));
            let mut survey = PositionPoll::start(cx, partition, *next, leader, std::mem::take(&mut self.waiting));
            survey.repaired_count = repaired_count(cx, voter)?;
            survey.hear(cx.options.me, voter.report(cx)?);
            self.surveys.push(survey);
        }
        for mut survey in std::mem::take(&mut self.surveys) {
            // A page of anti-entropy can end inside a proposal that was chosen after the reports.
            match if voter.may_vote() && repaired_count(cx, voter)? == survey.repaired_count {
                survey.progress(cx, voter)?
            } else {
                Progress::Failed
            } {
                Progress::Waiting => self.surveys.push(survey),
                Progress::Ready(reported_ms) => {
                    // The replica may have applied a proposal that the leader made after its report.
                    let time_ms = not_before(cx, reported_ms, voter.decided_ms);
                    unanswered.extend(survey.answer(cx, partition, solo, time_ms)?);
                }
                Progress::Failed => unanswered.extend(survey.commands),
            }
        }
        Ok(unanswered)
    }
}

/// Returns a number that changes whenever the replica gets a position in another way than by applying a whole proposal.
fn repaired_count(cx: &mut SerialContext, voter: &Voter) -> Result<u64, StoreError> {
    Ok(cx.applied(voter.partition)?.wrapping_sub(voter.decided_count))
}

impl PositionPoll {
    fn start(
        cx: &mut SerialContext,
        partition: Partition,
        ticket: Ticket,
        leader: Option<NodeId>,
        commands: Vec<Command>,
    ) -> Self {
        let mut awaited = cx.other_voters(partition);
        awaited.retain(|node| cx.is_up(*node));
        awaited.iter().for_each(|node| cx.send(*node, partition, SerialBody::Survey { ticket }));
        let left_us = commands.iter().map(|command| command.deadline_us.saturating_sub(cx.now.mono_us)).min();
        Self {
            ticket,
            commands,
            timekeeper: leader.filter(|node| awaited.contains(node)).unwrap_or(cx.options.me),
            awaited,
            consents: Consents::new(),
            position: 0,
            repaired_count: 0,
            time_ms: None,
            reported_us: None,
            until_us: cx.now.mono_us + left_us.unwrap_or(0) / TIME_PARTS,
        }
    }

    fn hear(&mut self, from: NodeId, report: Option<Report>) {
        self.awaited.retain(|node| *node != from);
        let Some(Report { place, consent }) = report else { return };
        // On a busy partition, each later report would raise the position to wait for.
        if self.reported_us.is_none() {
            self.position = self.position.max(place.position);
        }
        self.time_ms = self.time_ms.or((from == self.timekeeper).then_some(place.time_ms));
        self.consents.entry(from).or_insert(consent);
    }

    fn progress(&mut self, cx: &mut SerialContext, voter: &Voter) -> Result<Progress, StoreError> {
        let (now_us, partition) = (cx.now.mono_us, voter.partition);
        self.awaited.retain(|node| cx.responds(*node));
        if cx.is_majority(partition, |node| self.consents.contains_key(&node)) {
            let waited_us = now_us - *self.reported_us.get_or_insert(now_us);
            let needed = if cx.has_bug(InjectedBug::AcceptedWritesUnawaited) { 0 } else { self.position };
            let checks =
                self.commands.iter().any(Command::sees_plain_writes) && !cx.has_bug(InjectedBug::PlainWritesMissed);
            let state = cx.replica.state(cx.overlay, partition)?;
            let applied = state.seen.upto(Incarnation::SERIAL);
            let is_current = applied >= needed
                && applied == state.seen.greatest(Incarnation::SERIAL)
                && cx.is_readable(partition)?;
            if let Some(time_ms) = self.time_ms.filter(|_| is_current)
                && (!checks || poll::has_majority_writes(cx, partition, &self.consents)?)
            {
                return Ok(Progress::Ready(time_ms));
            }
            // Only a new leader can decide a position that no replica has applied.
            let is_undecided =
                applied < needed && self.consents.values().all(|it| it.seen.upto(Incarnation::SERIAL) < needed);
            if is_undecided && voter.vote.promised.is_some_and(|ballot| !cx.responds(ballot.node)) {
                return Ok(Progress::Failed);
            }
            // A report may have stopped the leader's clock just before it failed.
            let leader = voter.vote.promised.map(|ballot| ballot.node);
            if let Some(leader) =
                leader.filter(|node| waited_us >= REVIEW_US && *node != cx.options.me && cx.is_up(*node))
            {
                cx.health.expect(leader, partition, now_us - waited_us);
            }
            poll::pull(cx, partition, &self.consents, waited_us)?;
        }
        let is_possible =
            cx.is_majority(partition, |node| self.consents.contains_key(&node) || self.awaited.contains(&node));
        let is_possible = is_possible && (self.time_ms.is_some() || self.awaited.contains(&self.timekeeper));
        Ok(if is_possible && now_us < self.until_us { Progress::Waiting } else { Progress::Failed })
    }

    /// Runs the reads. If a read's result holds only once a write has been chosen, returns that read and all later ones
    /// unanswered.
    fn answer(
        self,
        cx: &mut SerialContext,
        partition: Partition,
        solo: &SoloView,
        time_ms: u64,
    ) -> Result<Vec<Command>, StoreError> {
        let voters = cx.view.owners(partition).filter(|node| self.consents.contains_key(node));
        let acks: Vec<Ack> = voters.map(|node| Ack { fsynced: false, ..ack(cx, node) }).collect();
        let (position, mut unanswered) = (cx.applied(partition)?, Vec::new());
        let mut draft = Draft::new(cx, solo, partition, position, time_ms)?;
        for command in self.commands {
            let Task::Single(call) = &command.task else { unreachable!("a survey takes only single reads") };
            let answer = draft.run(cx, call, command.sender_ms)?;
            if draft.must_be_chosen() {
                unanswered.push(command);
            } else {
                cx.stats.add("serial_owner_reads_total", 1);
                command.conclude(cx, answer, &acks);
            }
        }
        Ok(unanswered)
    }
}
