//! Follows an operator's command from its submission to its outcome.

use std::collections::BTreeSet;

use super::{Control, ControlOutbox};
use crate::data::id::NodeId;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::record::{Command, CommandError, Record};

/// An operator's command, such as a layout change, fails if the members have not agreed on it within this time.
pub(crate) const COMMAND_TIMEOUT_US: u64 = 8_000_000;
/// A member that has not reported its version within this time blocks the finalization of an upgrade.
const SURVEY_TIMEOUT_US: u64 = 3_000_000;

/// An operator's command, such as a layout change, whose outcome is not known yet.
pub(super) struct PendingCommand {
    pub command: Command,
    submitted_us: u64,
    /// True once a Paxos voter may have accepted the cluster record that carries out this command. Another proposer can
    /// then complete the command.
    pub may_be_chosen: bool,
    plan: Option<PlannedRecord>,
}

/// The record that carries out a command, with the facts that it was computed from. Computing it can take placement
/// tables, which are too slow to build for each message of a vote.
struct PlannedRecord {
    epoch: u64,
    up: BTreeSet<NodeId>,
    next: Result<Record, CommandError>,
}

impl Control {
    /// Starts an operator's command, or refuses it at once. If it starts, its outcome appears in `out` or in the outbox
    /// of a later call.
    pub(crate) fn submit(
        &mut self,
        now_us: u64,
        command: Command,
        out: &mut ControlOutbox,
    ) -> Result<(), CommandError> {
        if self.command.is_some() || self.is_listening() {
            return Err(CommandError::Busy);
        }
        if self.has_stopped() || !self.state.record.voters().any(|node| node == self.me) {
            return Err(CommandError::NotAVoter);
        }
        if matches!(command, Command::Finalize { .. }) && !self.state.record.reflects(&command) {
            // An earlier answer may come from a node that has been rolled back since.
            self.survey = None;
            self.start_survey(out);
        }
        self.command = Some(PendingCommand { command, submitted_us: now_us, may_be_chosen: false, plan: None });
        if self.wants_recovery() {
            self.propose_at_us = now_us;
        }
        self.drive(now_us, out);
        // A single voter decides at once.
        self.review_command(now_us, out);
        Ok(())
    }

    /// Ends the pending operator command if its outcome is known. Otherwise returns the cluster record to propose for
    /// it. Returns `None` if no command is pending, or the command has ended or must wait.
    pub(super) fn review_command(&mut self, now_us: u64, out: &mut ControlOutbox) -> Option<Record> {
        let mut pending = self.command.take()?;
        let outcome = if self.state.record.reflects(&pending.command) {
            Ok(())
        } else {
            let may_be_chosen = pending.may_be_chosen && self.state.vote.accepted.is_some();
            let waited_us = now_us.saturating_sub(pending.submitted_us);
            let next = self.record_for(&mut pending, waited_us);
            self.command = Some(pending);
            match next {
                Ok(record) => return record,
                Err(_) if may_be_chosen && waited_us < COMMAND_TIMEOUT_US => return None,
                Err(_) if may_be_chosen => Err(CommandError::Undecided),
                Err(error) => Err(error),
            }
        };
        // A ballot that is still in its first round must not go on to propose the failed command.
        self.proposal.take_if(|proposal| outcome.is_err() && !proposal.is_accepting);
        (self.command, out.outcome) = (None, Some(outcome));
        None
    }

    fn record_for(&self, pending: &mut PendingCommand, waited_us: u64) -> Result<Option<Record>, CommandError> {
        if let Command::Finalize { version } = pending.command {
            let old = self.members_below(version);
            if !old.is_empty() {
                return if waited_us < SURVEY_TIMEOUT_US { Ok(None) } else { Err(CommandError::NotUpgraded(old)) };
            }
        }
        // A member that has not appeared yet may hold another record. Only a recovery gives that member up.
        if self.state.record.is_provisional() && !matches!(pending.command, Command::Recover(_)) {
            return if waited_us < SURVEY_TIMEOUT_US { Ok(None) } else { Err(CommandError::AwaitsMembers) };
        }
        if waited_us >= COMMAND_TIMEOUT_US {
            return Err(CommandError::NoMajority);
        }
        let epoch = self.state.record.epoch;
        pending.plan.take_if(|plan| plan.epoch != epoch || plan.up != self.up);
        let plan = || PlannedRecord { epoch, up: self.up.clone(), next: self.record_after(&pending.command) };
        pending.plan.get_or_insert_with(plan).next.clone().map(Some)
    }

    fn record_after(&self, command: &Command) -> Result<Record, CommandError> {
        let mut current = self.state.record.clone();
        // A recovery may derive a new layout from this one, and its addresses count from then on.
        if matches!(command, Command::Recover(_)) {
            current = current.with_current_addresses(self.configured.as_ref());
        }
        let mut next = current.after(command, |node| node == self.me || self.up.contains(&node))?;
        if self.bug == InjectedBug::RecoveryTakesNextEpoch {
            next.epoch = current.epoch + 1;
        }
        Ok(next)
    }
}
