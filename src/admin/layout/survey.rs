//! The newest cluster record that any node reports, together with each member's status.

use std::collections::BTreeMap;

use super::{AskError, ChangeError};
use crate::admin::format::counted;
use crate::data::collect::CollectTree;
use crate::data::id::NodeId;
use crate::ring::layout::{Layout, Member};
use crate::ring::record::{CommandError, LATEST_VERSION, Phase, Record};
use crate::wire::admin::ControlStatus;

/// The answers to status requests, by the address that was asked.
pub(super) type Replies = BTreeMap<String, Result<ControlStatus, AskError>>;

/// The result of polling a cluster: its newest record (agreed version, layout and running change) and each reply.
#[derive(Clone, Debug)]
pub(crate) struct Survey {
    pub record: Record,
    pub(super) replies: Replies,
}

/// Returns the message for a procedure that waits for the unreachable members `names`, with the operator's next step.
pub(crate) fn awaited_members(names: &[String]) -> String {
    match names {
        [name] => format!("{name} does not answer (start it or, if it is lost, run `tidewater layout evict {name}`)"),
        _ => format!("{} do not answer (start them, or see `tidewater doctor` if they are lost)", names.join(", ")),
    }
}

impl Survey {
    /// Returns true if a member answers, but lacks the newest cluster record.
    pub(super) fn has_late_members(&self) -> bool {
        let mut statuses = self.record.active().filter_map(|member| self.status(member));
        statuses.any(|status| !status.is_retired && status.record.epoch != self.record.epoch)
    }

    /// Returns the status of a member and the address at which it answered. A member that has moved may have answered
    /// at a seed address instead of the one in the layout.
    pub(super) fn reached(&self, member: &Member) -> Option<(&str, &ControlStatus)> {
        let own = self.replies.get_key_value(&member.quic);
        own.into_iter().chain(&self.replies).find_map(|(address, reply)| {
            let status = reply.as_ref().ok()?;
            (status.member.id == member.id && status.record.is_of_same_cluster(&self.record))
                .then_some((&address[..], status))
        })
    }

    /// Returns the status of a member, if it answered.
    pub(crate) fn status(&self, member: &Member) -> Option<&ControlStatus> {
        self.reached(member).map(|(_, status)| status)
    }

    /// Returns the newest cluster version that a member supports, if that is known.
    pub(crate) fn version_max(&self, member: &Member) -> Option<u16> {
        self.status(member).map(|status| status.version_max)
    }

    /// Returns the names of the members that are not evicted and did not answer.
    pub(crate) fn down(&self) -> Vec<String> {
        let down = self.record.active().filter(|member| self.status(member).is_none());
        down.map(|member| member.name.clone()).collect()
    }

    /// Returns true if a member answered that its disk is so full that it refuses writes, and copies no partition.
    pub(crate) fn is_disk_full(&self, member: &Member) -> bool {
        self.status(member).is_some_and(|status| status.disk_free_bytes == Some(0))
    }

    /// Returns the names of the members that should vote on the cluster record and answered, but cannot vote.
    ///
    /// A status has no field for that. However, a member that has no work left in the current phase reports that it is
    /// done only if it can vote. A member that still has work is never listed.
    pub(super) fn without_vote(&self) -> Vec<String> {
        let record = &self.record;
        let is_idle = |status: &ControlStatus| status.partitions_left == 0 && record.phase() != Some(Phase::Release);
        let lacks_vote = |status: &ControlStatus| {
            // Beside an absent member, a node can also be waiting for that member's writes.
            (record.attendance.absent.is_empty() || record.is_stable() && !record.is_absent(status.member.id))
                && record.epoch > 0
                && status.record.epoch == record.epoch
                && is_idle(status)
                && !status.is_done
        };
        let voters = record.voters().filter_map(|node| record.layout.member(node));
        voters.filter(|member| self.status(member).is_some_and(lacks_vote)).map(|member| member.name.clone()).collect()
    }

    /// Returns true if enough members answer and can vote to change the cluster record, as an eviction does.
    pub(crate) fn has_majority(&self) -> bool {
        let voters = self.record.voters().filter_map(|node| self.record.layout.member(node));
        let answering = voters.filter(|member| self.status(member).is_some_and(|status| !status.is_retired)).count();
        answering.saturating_sub(self.without_vote().len()) * 2 > self.record.voters().count()
    }

    /// Describes the copies that every key lacks if the cluster has fewer members than replicas.
    pub(crate) fn missing_copies(&self) -> Option<String> {
        let (members, replicas) = (self.record.voters().count() as u64, self.record.layout.replicas);
        (self.record.copies_missing() > 0).then(|| {
            format!(
                "every key lacks copies, because the cluster has {} for {replicas} replicas",
                counted(members, "member")
            )
        })
    }

    /// Converts the members' refusal of a command to an error. If votes were missing, the error names the members that
    /// cannot vote.
    pub(super) fn explain(&self, refusal: CommandError) -> ChangeError {
        let names = self.without_vote();
        match refusal {
            CommandError::NoMajority | CommandError::NotAVoter if !names.is_empty() => {
                ChangeError::CannotVote { names, down: self.down() }
            }
            refusal => refusal.into(),
        }
    }

    /// Returns the disk space available to each node that reported it.
    pub(super) fn disk_free(&self) -> BTreeMap<NodeId, u64> {
        let free = |member: &Member| Some((member.id, self.status(member)?.disk_free_bytes?));
        self.record.members().filter_map(free).collect_tree()
    }

    /// Fails unless every member answers and supports the latest cluster version.
    pub(crate) fn check_upgraded(&self) -> Result<(), ChangeError> {
        let old = self.record.active().filter(|member| self.version_max(member) < Some(LATEST_VERSION));
        let old: Vec<String> = old.map(|member| member.name.clone()).collect();
        if old.is_empty() { Ok(()) } else { Err(CommandError::NotUpgraded(old).into()) }
    }

    /// Fails if a member is down before the cluster's first vote, which needs all members.
    pub(crate) fn check_started(&self) -> Result<(), ChangeError> {
        let down = self.down();
        if self.record.epoch > 0 || down.is_empty() { Ok(()) } else { Err(ChangeError::AwaitsMembers(down)) }
    }

    /// Fails unless the cluster has a record that an operator can change.
    pub(crate) fn check_founded(&self) -> Result<(), ChangeError> {
        self.check_started()?;
        if self.record.is_founded() { Ok(()) } else { Err(ChangeError::NotFounded) }
    }

    /// Fails unless the cluster can start a layout change.
    pub(crate) fn check_stable(&self) -> Result<(), ChangeError> {
        self.check_founded()?;
        if self.record.is_stable() { Ok(()) } else { Err(CommandError::InProgress.into()) }
    }

    /// Fails unless the cluster can go over to `next`. New addresses need not wait for a running change.
    pub(super) fn check_ready_for(&self, next: &Layout) -> Result<(), ChangeError> {
        if next.hash() == self.record.layout.hash() { self.check_founded() } else { self.check_stable() }
    }
}

#[cfg(test)]
impl Survey {
    /// Returns the survey of a cluster in which every member has `record`, after `adjust` has changed each status.
    pub(crate) fn sample(record: &Record, adjust: impl Fn(&mut ControlStatus)) -> Self {
        let reply = |member: &Member| {
            let mut status = ControlStatus {
                member: member.clone(),
                release: "0.1.0".into(),
                version_max: LATEST_VERSION,
                record: record.clone(),
                is_done: true,
                is_retired: false,
                has_outdated_layout: false,
                partitions: 0,
                partitions_left: 0,
                permille: 1_000,
                copies_left: 0,
                bytes_received: 0,
                bytes_per_second: 0,
                time_left_ms: None,
                disk_free_bytes: None,
            };
            adjust(&mut status);
            (member.quic.clone(), Ok(status))
        };
        Self { record: record.clone(), replies: record.members().map(reply).collect_tree() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::EXIT_FAILED;
    use crate::ring::record::tests::finalized;

    #[test]
    fn a_failed_vote_names_the_member_that_cannot_vote() {
        let record = finalized(3, &["a", "b", "c"]);
        let mut survey = Survey::sample(&record, |status| status.is_done = status.member.name != "b");
        survey.replies.remove("c:1");
        let error = survey.explain(CommandError::NoMajority);
        assert_eq!(error, ChangeError::CannotVote { names: vec!["b".into()], down: vec!["c".into()] });
        assert!(error.to_string().contains("b cannot vote") && error.to_string().contains("Start c,"), "{error}");
        assert_eq!(error.exit_code(), EXIT_FAILED);
        assert_eq!(survey.explain(CommandError::Busy), ChangeError::Refused(CommandError::Busy));

        let copying = Survey::sample(&record, |status| (status.is_done, status.partitions_left) = (false, 1));
        assert_eq!(copying.explain(CommandError::NoMajority), ChangeError::Refused(CommandError::NoMajority));
    }
}
