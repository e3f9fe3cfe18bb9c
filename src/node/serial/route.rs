//! Brings a command to its partition's leader, or makes this node stand for election.
//!
//! Routing affects only speed: the votes keep two leaders from both succeeding. A write that may have reached a leader
//! is sent again only if the next leader can recognize it (`resend`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::command::{Command, Origin};
use super::context::missed;
use super::leader::Leader;
use super::unit::unit_lost;
use super::{Register, Sender, Serial, SerialContext};
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Outcome, RequestError};
use crate::storage::StoreError;
use crate::wire::message::Ticket;
use crate::wire::serial::{Answer, Forwarded, SerialBody, Task};

/// The interval at which forwarded commands are reviewed, and paused ones are routed again.
pub(super) const REVIEW_US: u64 = 20_000;
/// A command that has been passed on this often pauses before each further hop, so that outdated routes can expire.
const QUICK_HOPS_MAX: usize = 4;
/// How long a node relies on a route that has worked, such as the peer through which it reaches a partition's leader.
const ROUTE_US: u64 = 2_000_000;
/// A forwarded command ends up to this much earlier than its sender's wait, so that a refusal arrives in time.
const ANSWER_US: u64 = 150_000;

/// The commands that this node has passed on or will route later.
#[derive(Default)]
pub(super) struct Router {
    forwards: BTreeMap<Ticket, Forward>,
    paused: Vec<Command>,
    /// For some partitions, a peer that is the leader or can reach it, and the time until which that is assumed.
    detours: BTreeMap<Partition, (NodeId, u64)>,
    /// The peers that must answer a ping before they get a paused command.
    pinged: BTreeSet<NodeId>,
    pub due_us: Option<u64>,
}

struct Forward {
    command: Command,
    to: NodeId,
    sent_us: u64,
    /// True if the link has broken since.
    is_lost: bool,
    /// True once the other owners have been told that `to` is late.
    has_alerted: bool,
}

impl Forward {
    /// Returns true if the command should go to another node, or fail if it cannot.
    fn is_hopeless(&self, cx: &SerialContext) -> bool {
        let is_movable = self.command.is_repeatable() || self.command.is_first_attempt();
        match self.command.task {
            Task::Single(_) if is_movable => self.is_lost || !cx.responds(self.to),
            _ => !cx.may_respond(self.to) || self.is_lost && !cx.responds(self.to),
        }
    }

    fn unanswered(mut self) -> Command {
        self.command.is_in_doubt |= self.command.writes();
        self.command.refusers.push(self.to);
        self.command
    }
}

impl Router {
    /// Sends the partition's commands to `node` for a while, if it is set.
    pub fn prefer(&mut self, partition: Partition, node: Option<NodeId>, now_us: u64) {
        self.detours.extend(node.map(|node| (partition, (node, now_us + ROUTE_US))));
    }

    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.forwards.values().map(|forward| &forward.command).chain(&self.paused)
    }

    pub fn commands_mut(&mut self) -> impl Iterator<Item = &mut Command> {
        self.forwards.values_mut().map(|forward| &mut forward.command).chain(&mut self.paused)
    }

    pub fn take_commands(&mut self) -> impl Iterator<Item = Command> {
        let Self { forwards, paused, .. } = std::mem::take(self);
        forwards.into_values().map(Forward::unanswered).chain(paused)
    }

    /// Removes and returns the resent write whose abandoned attempt has been chosen, if this late answer shows that. An attempt
    /// that has changed nothing does not count, because the resent one may still run.
    fn take_completed(&mut self, ticket: Ticket, answer: &Answer) -> Option<Command> {
        if answer.response.result.is_err() || answer.response.receipt.unchanged {
            return None;
        }
        let is_completed = |command: &Command| command.abandoned == Some(ticket) && command.writes();
        if let Some(at) = self.paused.iter().position(is_completed) {
            return Some(self.paused.remove(at));
        }
        let resent = *self.forwards.iter().find(|(_, forward)| is_completed(&forward.command))?.0;
        self.forwards.remove(&resent).map(|forward| forward.command)
    }

    fn review_by(&mut self, cx: &SerialContext, deadline_us: u64) {
        self.due_us = Some(self.due_us.unwrap_or(cx.now.mono_us + REVIEW_US).min(deadline_us));
    }

    pub fn lose_link(&mut self, node: NodeId) {
        self.forwards.values_mut().for_each(|forward| forward.is_lost |= forward.to == node);
        self.due_us = self.due_us.and(Some(0));
    }

    /// Ends the pause of all commands, if one of them has waited for the answer of `node` to a ping.
    pub fn resume(&mut self, cx: &SerialContext, node: NodeId) {
        if self.pinged.remove(&node) {
            self.review_by(cx, cx.now.mono_us);
        }
    }

    fn pause(&mut self, cx: &SerialContext, command: Command) {
        self.review_by(cx, command.deadline_us);
        self.paused.push(command);
    }
}

impl Serial {
    pub(super) fn handle_forward(
        &mut self,
        cx: &mut SerialContext,
        Sender { node: from, partition, .. }: Sender,
        Forwarded { ticket, task, timeout_us, expires_ms, path, sender_ms }: Forwarded,
    ) -> Result<(), StoreError> {
        let timeout_us = timeout_us.min(expires_ms.saturating_sub(cx.now.wall_ms).saturating_mul(1_000));
        let mut command = Command::new(cx, Origin::Peer { node: from, ticket }, partition, task, timeout_us);
        (command.path, command.sender_ms) = (path, sender_ms);
        // The sender evidently does not lead, and a route that has brought the command back reaches no leader.
        let has_returned = command.path.contains(&cx.options.me);
        if self.router.detours.get(&command.partition).is_some_and(|(node, _)| *node == from || has_returned) {
            self.router.detours.remove(&command.partition);
        }
        if let Some(register) = self.registers.get_mut(&command.partition) {
            register.voter.forget_leader(from);
        }
        self.survey_or_route(cx, command)
    }

    /// Starts a command that has just arrived. The first owner that gets a read answers it, unless it is leading a round,
    /// which the read can share.
    pub(super) fn survey_or_route(&mut self, cx: &mut SerialContext, command: Command) -> Result<(), StoreError> {
        let (partition, view) = (command.partition, cx.view);
        let is_first_owner =
            view.is_owner(partition, cx.options.me) && command.path.iter().all(|node| !view.is_owner(partition, *node));
        let may_survey = is_first_owner && view.owner_count() > 1;
        let is_free = |register: &&mut Register| {
            register.voter.may_vote() && register.leader.as_ref().is_none_or(|leader| leader.is_idle())
        };
        match self.registers.get_mut(&partition).filter(is_free) {
            Some(Register { reads, .. })
                if may_survey && reads.takes(&command) && cx.is_majority(partition, |node| cx.responds(node)) =>
            {
                reads.push(command);
                self.ready.push(partition);
                Ok(())
            }
            _ => self.route_or_pause(cx, command),
        }
    }

    /// Routes a command that the local leader has given up.
    pub(super) fn route_again(&mut self, cx: &mut SerialContext, mut command: Command) -> Result<(), StoreError> {
        if command.is_in_doubt {
            command.prepare_resend(cx);
        }
        if command.is_in_doubt && !command.is_repeatable() {
            command.fail(cx, missed("the decision of the partition's next leader"));
            return Ok(());
        }
        command.path.push(cx.options.me);
        self.route_or_pause(cx, command)
    }

    fn route_or_pause(&mut self, cx: &mut SerialContext, command: Command) -> Result<(), StoreError> {
        if command.path.len() <= QUICK_HOPS_MAX {
            return self.route(cx, command);
        }
        self.router.pause(cx, command);
        Ok(())
    }

    pub(super) fn route(&mut self, cx: &mut SerialContext, mut command: Command) -> Result<(), StoreError> {
        let (partition, view) = (command.partition, cx.view);
        let full = view.write_owners(partition).find(|node| !self.peers.has_room(*node) && cx.is_up(*node));
        // The answers show who has room again.
        for voter in view.write_owners(partition) {
            if full.is_some() && voter != cx.options.me {
                self.peers.ping(cx, voter, partition);
            }
        }
        if let Some(node) = full.filter(|node| command.asks_for_room() && !self.peers.spares(cx, partition, *node)) {
            if self.peers.is_surely_full(node, cx.now.mono_us) || command.has_expired(cx) {
                command
                    .fail(cx, RequestError::overloaded(format!("the disk of {} is nearly full", view.name_of(node))));
            } else {
                self.router.pause(cx, command);
            }
            return Ok(());
        }
        // A pause helps to find a leader, but does not bring back the owner that `WRITE all` needs.
        let is_too_strict =
            matches!(command.refusal, Some(RequestError::Unavailable { needed, .. }) if needed > cx.majority());
        let may_retry = matches!(command.origin, Origin::Client { .. }) && !is_too_strict && !command.has_expired(cx);
        match self.choose(cx, &command)?.filter(|_| !command.has_expired(cx)) {
            Some(node) if node == cx.options.me => self.lead(cx, command),
            Some(node) => self.forward(cx, command, node),
            None if command.continues_unit() => command.fail(cx, unit_lost()),
            None if may_retry && cx.is_majority(partition, |node| cx.is_up(node)) => {
                command.refusers.clear();
                self.router.pause(cx, command);
            }
            None => {
                let error = command.refusal.take().unwrap_or_else(|| self.no_leader(cx, partition));
                command.fail(cx, error);
            }
        }
        Ok(())
    }

    fn no_leader(&self, cx: &SerialContext, partition: Partition) -> RequestError {
        let is_recovering = self.registers.get(&partition).is_some_and(|register| !register.voter.may_vote());
        cx.no_majority(partition, |node| match node == cx.options.me {
            true => is_recovering.then_some(super::poll::RECOVERING),
            false => (!cx.responds(node)).then_some("unreachable"),
        })
    }

    /// Returns the node that should get the command next: the known leader, or else the first suitable owner.
    fn choose(&self, cx: &mut SerialContext, command: &Command) -> Result<Option<NodeId>, StoreError> {
        let (partition, me, view) = (command.partition, cx.options.me, cx.view);
        let register = self.registers.get(&partition);
        let leader = register.and_then(|register| register.leader.as_ref());
        let is_spared = self.peers.spares(cx, partition, me) && !command.continues_unit();
        let mut may_lead = view.is_owner(partition, me)
            && register.is_some_and(|register| register.voter.may_vote())
            && !is_spared
            && cx.is_majority(partition, |node| cx.is_up(node));
        let followed = register.and_then(|register| register.voter.leader(cx, &self.peers));
        // The other nodes have stopped routing to a dormant leader. If it kept its own commands, it would duel with the
        // first owner. The same holds for a leader that yields.
        let is_successor = |node: NodeId| {
            !view.yields(node)
                && cx.responds(node)
                && !command.path.contains(&node)
                && !command.refusers.contains(&node)
        };
        let hands_over = view.yields(me) && !command.continues_unit() && view.owners(partition).any(is_successor);
        let is_dormant = followed != Some(me) && leader.is_some_and(|leader| leader.is_idle() || hands_over);
        let takes =
            |leader: &Leader| !leader.is_stuck(cx) && (!command.continues_unit() || leader.has_unit_of(command));
        if may_lead && !is_dormant && leader.is_some_and(|leader| takes(leader)) {
            return Ok(Some(me));
        }
        let mut is_fit = false;
        if may_lead {
            may_lead = cx.is_readable(partition)?;
            let state = cx.replica.state(cx.overlay, partition)?;
            let others = view.owners(partition).filter(|node| *node != me);
            is_fit = may_lead && !state.novice && !cx.exchange.is_lagging(partition, &state.seen, others);
        }
        // The steps of an open unit have no other leader to go to.
        let responds = |node: NodeId| if command.continues_unit() { cx.may_respond(node) } else { cx.responds(node) };
        let is_usable = |node: NodeId| node != me && responds(node) && !command.refusers.contains(&node);
        let detour = self.router.detours.get(&partition).filter(|(_, until_us)| cx.now.mono_us < *until_us);
        let detour = detour.filter(|(node, _)| command.continues_unit() || !cx.steps_aside(partition, *node));
        let known = detour.map(|(node, _)| *node).into_iter().chain(followed).find(|node| is_usable(*node));
        if known.is_some() || command.continues_unit() {
            return Ok(known);
        }
        // An active leader has refused the command. An election would leave that leader's other writes in doubt.
        if followed.is_some_and(|leader| leader != me) {
            return Ok(None);
        }
        if is_spared {
            return Ok(view.coordinators(partition).find(|node| is_usable(*node) && self.peers.has_room(*node)));
        }
        // An earlier owner on the path has declined to lead. A later one has only deferred to this node.
        let is_later =
            |node: NodeId| view.coordinators(partition).skip_while(|owner| *owner != me).any(|owner| owner == node);
        let suits = |node: &NodeId| match *node == me {
            true => is_fit && leader.is_none() || may_lead && is_dormant,
            false => {
                is_usable(*node)
                    && !self.peers.spares(cx, partition, *node)
                    && (!command.path.contains(node) || leader.is_none() && command.path == [*node] && is_later(*node))
            }
        };
        Ok(view.coordinators(partition).find(suits).or(may_lead.then_some(me)))
    }

    fn lead(&mut self, cx: &mut SerialContext, command: Command) {
        let partition = command.partition;
        let register = self.registers.get_mut(&partition).expect("only a voter is chosen to lead");
        register.leader.get_or_insert_with(|| Box::new(Leader::new(partition))).enqueue(cx, &self.peers, command);
        self.ready.push(partition);
    }

    fn forward(&mut self, cx: &mut SerialContext, command: Command, to: NodeId) {
        let count = self.router.forwards.len() + self.router.paused.len();
        if count >= cx.options.requests_max {
            return command.fail(cx, RequestError::overloaded(format!("{count} serial commands are in flight")));
        }
        // An idle link may have been cut long ago, and a command that cannot be sent again would fail on it.
        let is_at_risk = !command.is_repeatable() && !command.is_first_attempt() && !command.continues_unit();
        if is_at_risk && cx.now.mono_us >= cx.health.answered_us(to) + ROUTE_US {
            self.router.pinged.insert(to);
            self.peers.ping(cx, to, command.partition);
            return self.router.pause(cx, command);
        }
        self.next += 1;
        let left_us = command.deadline_us.saturating_sub(cx.now.mono_us);
        let forwarded = Forwarded {
            ticket: self.next,
            task: command.task.clone(),
            timeout_us: left_us - answer_us(left_us) / (command.path.len() as u64 + 1),
            expires_ms: cx.now.wall_ms + left_us / 1_000,
            path: command.path.iter().copied().chain([cx.options.me]).collect(),
            sender_ms: command.sender_ms,
        };
        cx.send(to, command.partition, SerialBody::Forward(forwarded));
        cx.stats.add("forwards_total", 1);
        self.router.review_by(cx, command.deadline_us);
        self.router
            .forwards
            .insert(self.next, Forward { command, to, sent_us: cx.now.mono_us, is_lost: false, has_alerted: false });
    }

    pub(super) fn handle_answer(
        &mut self,
        cx: &mut SerialContext,
        from: NodeId,
        ticket: Ticket,
        answer: Answer,
    ) -> Result<(), StoreError> {
        let Some(Forward { mut command, .. }) = self.router.forwards.remove(&ticket) else {
            if let Some(command) = self.router.take_completed(ticket, &answer) {
                command.pass_back(cx, answer);
            }
            return Ok(());
        };
        let (Err(error), None) = (&answer.response.result, answer.place) else {
            let is_step = matches!(command.task, Task::Step(..));
            self.router.prefer(command.partition, is_step.then_some(from), cx.now.mono_us);
            command.pass_back(cx, answer);
            return Ok(());
        };
        command.is_in_doubt |= error.outcome() == Outcome::Unknown;
        // After a timeout, the command may still be on its way to the leader.
        let has_not_run = !command.is_in_doubt && !matches!(error, RequestError::Timeout { .. });
        if !has_not_run && matches!(command.origin, Origin::Client { .. }) {
            command.prepare_resend(cx);
        }
        let is_harmless = command.is_repeatable() || has_not_run && !command.continues_unit();
        // Only the first node tries other owners. Otherwise the attempts would multiply along the path.
        if !is_harmless || !matches!(command.origin, Origin::Client { .. }) || is_decisive(cx, &command) {
            command.fail(cx, error.clone());
            return Ok(());
        }
        command.refusers.push(from);
        command.refusal = Some(error.clone());
        self.route(cx, command)
    }

    /// Takes the forwarded commands back from unresponsive nodes, and routes the paused commands.
    pub(super) fn review_forwards(&mut self, cx: &mut SerialContext) -> Result<(), StoreError> {
        let now_us = cx.now.mono_us;
        if self.router.due_us.take_if(|due_us| *due_us <= now_us).is_none() {
            return Ok(());
        }
        let mut alerts = BTreeSet::new();
        for (ticket, mut forward) in std::mem::take(&mut self.router.forwards) {
            let (to, partition) = (forward.to, forward.command.partition);
            if forward.command.has_expired(cx) || forward.is_hopeless(cx) {
                let mut command = forward.unanswered();
                let is_movable = command.is_repeatable() || command.is_first_attempt();
                if command.has_expired(cx) || !is_movable || is_circling(&command) {
                    let error = missed(cx.view.name_of(to));
                    command.fail(cx, error);
                } else {
                    command.prepare_resend(cx);
                    command.abandoned = command.abandoned.or(Some(ticket));
                    self.router.paused.push(command);
                }
                continue;
            }
            cx.health.expect(to, partition, forward.sent_us);
            if cx.health.is_late(to) && !std::mem::replace(&mut forward.has_alerted, true) {
                let others = cx.other_voters(partition).into_iter().filter(|node| *node != to && cx.is_up(*node));
                alerts.extend(others.map(|node| (node, partition)));
            }
            self.router.review_by(cx, forward.command.deadline_us);
            self.router.forwards.insert(ticket, forward);
        }
        alerts.into_iter().for_each(|(node, partition)| cx.send(node, partition, SerialBody::Ping));
        std::mem::take(&mut self.router.paused).into_iter().try_for_each(|command| self.route(cx, command))
    }

    /// Offers the waiting commands of a leader that gets no majority to the other owners.
    pub(super) fn relieve_stuck_leader(
        &mut self,
        cx: &mut SerialContext,
        partition: Partition,
    ) -> Result<(), StoreError> {
        let leader = self.registers.get_mut(&partition).and_then(|register| register.leader.as_mut());
        let Some(leader) = leader.filter(|leader| leader.is_stuck(cx)) else { return Ok(()) };
        let mut staying = VecDeque::new();
        for command in std::mem::take(&mut leader.queue) {
            match command.is_in_doubt || self.choose(cx, &command)? == Some(cx.options.me) {
                true => staying.push_back(command),
                false => self.route(cx, command)?,
            }
        }
        let leader = self.registers.get_mut(&partition).and_then(|register| register.leader.as_mut());
        let queue = &mut leader.expect("routing removes no leader").queue;
        // Routing may have brought a command back.
        staying.append(queue);
        *queue = staying;
        Ok(())
    }
}

/// Returns true for a peer's command that has been passed around. It has left a forward at every hop, and it would multiply
/// if each of those were sent again.
fn is_circling(command: &Command) -> bool {
    matches!(command.origin, Origin::Peer { .. }) && command.path.len() >= QUICK_HOPS_MAX
}

/// Returns true if a refusal should go to the client, because another attempt could only end as an unknown outcome.
fn is_decisive(cx: &SerialContext, command: &Command) -> bool {
    command.deadline_us <= cx.now.mono_us + 2 * answer_us(command.timeout_us())
}

/// Returns the time that is kept for a refusal, of `span_us`.
fn answer_us(span_us: u64) -> u64 {
    ANSWER_US.min(span_us / 8)
}
