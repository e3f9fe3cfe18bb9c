//! The control plane: agrees with the other nodes on the cluster record (the layout, its change in progress and the
//! cluster version), and advances layout changes. The record's revision number is its *epoch*.
//!
//! ```text
//!  operator's command ──┐
//!                       ├─> proposal ─> Paxos among the voters ─> record of the next epoch ─> every node
//!  all members done ────┘
//! ```
//!
//! Each node runs one [`Control`], beside its shards. Requests never wait for it. The caller passes in messages and
//! ticks, and then acts on the [`ControlOutbox`]. Every message carries the sender's epoch, so any contact between two
//! nodes brings the older one up to date. See `docs/design/membership.md`.

mod attendance;
mod commands;
mod empty_store;
mod fencing;
mod founding;
mod paxos;
mod proposer;
mod provisional;
mod sole_member;
mod state;
mod succession;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, mix64};
use crate::node::injected_bugs::InjectedBug;
use crate::ring::layout::Layout;
use crate::ring::record::{CommandError, LATEST_VERSION, Phase, Record};
use crate::wire::control::{ControlBody, ControlMessage, Vote};
use attendance::Roll;
use commands::PendingCommand;
pub(crate) use empty_store::is_store_empty;
use fencing::Countdown;
pub(crate) use founding::FounderMark;
use founding::Founders;
use paxos::{Proposal, Quorum};
use sole_member::Listening;
pub(crate) use sole_member::{LISTEN_US, SupersededMark};
pub(crate) use state::ControlState;
pub(super) use state::KEY as STATE_KEY;
pub(crate) use succession::{ListedAddress, StoreHistory};
use survey::MemberPoll;

/// The caller must call [`Control::tick`] at about this interval.
pub(crate) const TICK_US: u64 = 50_000;
/// The interval at which a node repeats its progress report on a layout change, and its unanswered requests for the
/// other members' votes and versions.
const REPEAT_US: u64 = 500_000;

/// The results of one call to [`Control`]. The caller must handle them in the order of the fields.
#[derive(Default)]
pub(crate) struct ControlOutbox {
    /// True if [`Control::state`] has changed and must be fsynced. The cluster record in it (the agreed layout and
    /// version) must then be passed to the shards.
    pub must_store: bool,
    /// The record of the cluster in whose place this node has served alone. The [`SupersededMark`] must be stored, and
    /// the node must stop serving.
    pub superseded_by: Option<Record>,
    pub sends: Vec<(NodeId, ControlMessage)>,
    /// The outcome of the operator command that was submitted last, or `None` if this call did not end a command.
    pub outcome: Option<Result<(), CommandError>>,
}

/// One node's part of the control plane, which agrees with the other nodes on the layout and advances layout changes.
pub(crate) struct Control {
    me: NodeId,
    state: ControlState,
    /// The source of nonces and retry delays.
    random: u64,
    /// The members that are up, as of the latest tick.
    up: BTreeSet<NodeId>,
    /// The members, this node included, that have finished their work for the current epoch (revision of the agreed
    /// layout state), such as copying partitions.
    done: BTreeSet<NodeId>,
    roll: Roll,
    countdown: Countdown,
    report_at_us: u64,
    /// The number of progress reports sent so far. It selects, round-robin, the peer that gets the next one.
    reports_sent: usize,
    ticks: u64,
    survey: Option<MemberPoll>,
    proposal: Option<Proposal>,
    /// The earliest monotonic time at which this node may start its next Paxos ballot.
    propose_at_us: u64,
    /// The highest round of any Paxos ballot that this node has seen in the vote on the next cluster record.
    highest_round: u64,
    command: Option<PendingCommand>,
    /// The newest cluster version that this node supports.
    newest_version: u16,
    /// Set while this node is a founder of a new cluster.
    founders: Option<Founders>,
    /// The [`Record::salt`] that this node proposes for a new cluster.
    salt: u64,
    /// While this node may have lost the cluster record, the members that are known to have none either.
    without_record: Option<BTreeSet<NodeId>>,
    /// Set while this node, as the only member of its record, waits for former members to dial it.
    listening: Option<Listening>,
    /// True once this node has found that it served alone in place of a larger cluster.
    is_superseded: bool,
    /// The `[layout]` section of this node's configuration, if it has one. It may have newer addresses than the record.
    configured: Option<Layout>,
    bug: InjectedBug,
}

impl Control {
    /// Creates the control plane of a process. `seed` must differ between processes.
    pub(crate) fn new(me: NodeId, mut state: ControlState, seed: u64, bug: InjectedBug) -> Self {
        state.may_vote |= bug == InjectedBug::WipedNodesVote;
        let is_founder = state.record.epoch == 0 && state.record.is_active(me);
        Self {
            me,
            state,
            random: seed,
            up: BTreeSet::new(),
            done: BTreeSet::new(),
            roll: Roll::default(),
            countdown: Countdown::default(),
            report_at_us: 0,
            reports_sent: 0,
            ticks: 0,
            survey: None,
            proposal: None,
            propose_at_us: 0,
            highest_round: 0,
            command: None,
            newest_version: LATEST_VERSION,
            founders: is_founder.then(Founders::default),
            salt: 0,
            without_record: None,
            listening: None,
            is_superseded: false,
            configured: None,
            bug,
        }
    }

    /// Sets the `[layout]` section of this node's configuration, which supplies member addresses for proposed records.
    pub(crate) fn with_configured_layout(self, configured: Option<Layout>) -> Self {
        Self { configured, ..self }
    }

    pub(crate) fn state(&self) -> &ControlState {
        &self.state
    }

    pub(crate) fn record(&self) -> &Record {
        &self.state.record
    }

    /// Returns true if this node has finished its work for the current phase of a layout change.
    pub(crate) fn is_done(&self) -> bool {
        self.done.contains(&self.me)
    }

    /// Returns true if every member that is up has reported that its shards work with the current record.
    pub(crate) fn is_done_everywhere(&self) -> bool {
        self.is_done() && self.up.is_subset(&self.done)
    }

    /// Runs the timers. `up` lists the members that are up. `finished` is the epoch (revision of the cluster record)
    /// whose layout-change work all of this node's shards have finished and committed, if there is one.
    pub(crate) fn tick(&mut self, now_us: u64, up: BTreeSet<NodeId>, finished: Option<u64>, out: &mut ControlOutbox) {
        self.listen(now_us, out);
        if self.has_stopped() || self.is_listening() {
            return;
        }
        self.ticks += 1;
        self.up = up;
        self.up.insert(self.me);
        self.call_roll();
        self.count_downtime();
        if !self.state.may_vote && self.is_planned_store() {
            (self.state.may_vote, self.survey, out.must_store) = (true, None, true);
        }
        let record = &self.state.record;
        // A member that cannot vote yet is not done: the next epoch may depend on its vote.
        let is_done = finished == Some(record.epoch) && self.state.may_vote && record.is_active(self.me);
        let has_changed = if is_done { self.done.insert(self.me) } else { self.done.remove(&self.me) };
        if !self.state.may_vote && record.epoch > 0 && record.is_active(self.me) {
            self.start_survey(out);
        }
        self.found_provisionally(out);
        self.announce_founder(now_us >= self.report_at_us, out);
        if has_changed || now_us >= self.report_at_us {
            self.report_at_us = now_us + REPEAT_US;
            self.report(out);
            self.repeat_survey(out);
            self.repeat_survey_indirectly(out);
        }
        self.drive(now_us, out);
    }

    /// Sends this node's epoch (the revision of its cluster record) and progress to a peer that has just connected, or
    /// whose messages show that it has another epoch. The node with the older record then receives the newer one.
    pub(crate) fn greet(&self, peer: NodeId, out: &mut ControlOutbox) {
        if !self.has_stopped() {
            self.send(peer, ControlBody::Report { done: self.is_done() }, out);
        }
    }

    /// Handles a message. The sender need not be a member: a removed node learns of its removal this way.
    pub(crate) fn handle(&mut self, now_us: u64, from: NodeId, message: ControlMessage, out: &mut ControlOutbox) {
        let epoch = self.state.record.epoch;
        if let Some(members) = &mut self.without_record
            && message.epoch == 0
            && self.state.record.is_active(from)
        {
            members.insert(from);
        }
        self.note_epoch(message.epoch);
        if message.epoch == epoch && self.state.record.is_active(from) {
            self.roll.hear(from, self.ticks);
        }
        match message.body {
            _ if self.has_stopped() => return,
            ControlBody::Record(record) if record.is_provisional() => self.take_provisional(&record, out),
            ControlBody::Record(record) => self.take_record(now_us, from, *record, out),
            _ if message.epoch < epoch => self.send_record(from, out),
            _ if message.epoch > epoch => self.greet(from, out),
            _ if !self.state.record.is_active(from) => {}
            ControlBody::Report { done: true } => drop(self.done.insert(from)),
            ControlBody::Report { done: false } => drop(self.done.remove(&from)),
            ControlBody::Observed(observation) => self.roll.take(from, self.ticks, observation),
            ControlBody::Survey { nonce } => {
                self.share_provisional(from, out);
                let vote = Box::new(self.state.vote.clone());
                self.send(from, ControlBody::Surveyed { nonce, version: self.newest_version, vote }, out);
                // A vote may follow the first survey of a cluster.
                if !self.state.may_vote {
                    self.start_survey(out);
                }
            }
            ControlBody::Surveyed { nonce, version, vote } => self.take_survey_answer(from, nonce, version, *vote, out),
            ControlBody::RelayedSurvey(route) => self.take_relayed_survey(from, route, out),
            ControlBody::RelayedAnswer { route, version, vote } if route.asker == self.me => {
                self.take_survey_answer(route.target, route.nonce, version, *vote, out);
            }
            body @ ControlBody::RelayedAnswer { route, .. } => self.send(route.asker, body, out),
            ControlBody::Founder { may_vote } => self.take_founder(from, may_vote),
            // In epoch 0, a node that was wiped after the first survey has no other reason to restore its vote.
            ControlBody::Prepare { .. } if !self.state.may_vote && self.state.record.is_active(self.me) => {
                self.start_survey(out)
            }
            ControlBody::Prepare { ballot } => self.vote(now_us, &Quorum::Majority, ballot, None, out),
            ControlBody::Accept { ballot, record } => self.vote(now_us, &Quorum::Majority, ballot, Some(*record), out),
            ControlBody::Recover { ballot, lost, record } => {
                self.vote(now_us, &Quorum::AllExcept(lost), ballot, record.map(|record| *record), out);
            }
            ControlBody::Voted(vote) if !self.is_recovering() => self.count_vote(now_us, from, *vote, out),
            ControlBody::RecoveryVoted(vote) if self.is_recovering() => self.count_vote(now_us, from, *vote, out),
            ControlBody::Voted(_) | ControlBody::RecoveryVoted(_) => {}
        }
        self.drive(now_us, out);
    }

    fn has_stopped(&self) -> bool {
        self.state.is_retired || self.is_superseded
    }

    /// Adopts a cluster record that Paxos has decided, and resets the voting state for the next one.
    fn install(&mut self, now_us: u64, record: Record, out: &mut ControlOutbox) {
        let (before, me) = (&self.state.record, self.me);
        let was_replaced = before.joined.get(&me) != record.joined.get(&me);
        let has_left = before.is_active(me) && (!record.is_active(me) || was_replaced);
        let has_released_all = before.phase() == Some(Phase::Release) && before.layout.member(me).is_none();
        // A departing member keeps a copy that has no live owner to take it over.
        self.state.is_retired = has_left && !(has_released_all && self.is_done() && !before.has_ownerless_partition());
        debug_assert!(record.epoch > self.state.record.epoch, "the epoch of a node only grows");
        self.state.record = record;
        self.state.vote = Vote::default();
        out.must_store = true;
        self.done.clear();
        self.roll.begin_epoch();
        (self.survey, self.proposal, self.highest_round) = (None, None, 0);
        (self.founders, self.without_record, self.listening) = (None, None, None);
        (self.report_at_us, self.propose_at_us) = (now_us, now_us);
    }

    /// Sends this node's layout-change progress to the member that advances the phases, and to one further peer, chosen
    /// round-robin.
    fn report(&mut self, out: &mut ControlOutbox) {
        let record = &self.state.record;
        let peers: Vec<NodeId> = record.active().map(|member| member.id).filter(|node| *node != self.me).collect();
        let in_turn = self.reports_sent.checked_rem(peers.len()).map(|at| peers[at]);
        let driver = self.driver().filter(|driver| *driver != self.me);
        if let Some(observation) = self.observation() {
            // The other members may take this node for the driver, and must learn that it cannot propose.
            let recipients = if self.state.may_vote { Vec::from_iter(driver) } else { peers.clone() };
            recipients.into_iter().for_each(|to| self.send(to, ControlBody::Observed(observation.clone()), out));
        }
        let driver = driver.filter(|_| !record.is_stable() || record.is_absent(self.me));
        self.reports_sent += 1;
        for peer in driver.into_iter().chain(in_turn).collect_tree::<BTreeSet<_>>() {
            self.greet(peer, out);
        }
    }

    /// Returns the member that collects progress reports and advances a layout change: the first Paxos voter that is
    /// up and has its vote.
    fn driver(&self) -> Option<NodeId> {
        self.state.record.voters().find(|node| self.up.contains(node) && self.may_drive(*node))
    }

    fn send_record(&self, to: NodeId, out: &mut ControlOutbox) {
        self.send(to, ControlBody::Record(Box::new(self.state.record.clone())), out);
    }

    fn send(&self, to: NodeId, body: ControlBody, out: &mut ControlOutbox) {
        out.sends.push((to, ControlMessage { epoch: self.state.record.epoch, body }));
    }

    fn draw(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix64(self.random)
    }
}
