//! The operator's commands: planning, applying, aborting, finalizing, and waiting for a change to end.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{AskError, ChangeError, ChangeProgress, LayoutPlan, MemberEdit, Nodes, PlanHash, RecoveryPlan, Survey};
use crate::net::entropy;
use crate::ring::layout::{Layout, Member};
use crate::ring::record::{Command, CommandError, LATEST_VERSION, Record, Transition};
use crate::wire::admin::{AdminReply, AdminRequest, ControlStatus};

/// A node reports the outcome of a command within this time, even if it cannot reach a majority.
const COMMAND_TIME: Duration = Duration::from_secs(10);
/// How long a command is retried while the members refuse it for a reason that may be temporary: for example, they are
/// busy, or have not yet noticed that a member stopped or returned.
const RETRY_TIME: Duration = Duration::from_secs(12);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The first and the longest pause between two polls of a running layout change. Each poll opens new connections.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_millis(500);
/// Waiting for a layout change to end fails if no node answers for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Carries out an operator's commands on one cluster.
pub(crate) struct Operator {
    pub(super) nodes: Nodes,
}

impl Operator {
    pub(crate) fn new(nodes: Nodes) -> Self {
        Self { nodes }
    }

    pub(crate) async fn close(&self) {
        self.nodes.close().await;
    }

    pub(crate) async fn survey(&mut self) -> Result<Survey, ChangeError> {
        self.nodes.survey().await
    }

    /// Fetches the [`Member`] entries of the joining nodes at `addresses`, and returns them with `edit` applied.
    pub(crate) async fn joiners(
        &self,
        survey: &Survey,
        addresses: &[String],
        edit: &MemberEdit,
    ) -> Result<Vec<Member>, ChangeError> {
        let mut members = Vec::new();
        for address in addresses {
            members.push(edit.applied_to(self.joiner(&survey.record, address).await?.member));
        }
        Ok(members)
    }

    /// Returns the status of the node at `address` if that node may join the cluster of `record`.
    pub(super) async fn joiner(&self, record: &Record, address: &str) -> Result<ControlStatus, ChangeError> {
        let reason = match self.nodes.status(address).await {
            Ok(status) if status.record.origin != record.origin => {
                "it belongs to a cluster with another first layout; start it with `join` and an empty data \
                 directory"
                    .to_owned()
            }
            Ok(status) if !status.record.is_of_same_cluster(record) => {
                "it belongs to another cluster with the same first layout; export any writes that you need from it, and \
                 start it with `join` and an empty data directory"
                    .to_owned()
            }
            Ok(status) if status.is_retired => {
                "it holds data from an earlier membership; empty its data directory and restart it".to_owned()
            }
            Ok(status) => return Ok(status),
            Err(error) => return Err(ChangeError::JoinerSilent { address: address.to_owned(), cause: error.to_string() }),
        };
        Err(ChangeError::CannotJoin { address: address.to_owned(), reason })
    }

    /// Fetches the planned layout that the members store under `hash`.
    async fn fetch_plan(&self, survey: &Survey, hash: PlanHash) -> Option<Layout> {
        let replies = self.nodes.ask_members(survey, AdminRequest::Staged { hash: hash.0 }).await;
        replies.into_iter().find_map(|reply| match reply {
            AdminReply::Staged(layout) => layout.filter(|layout| PlanHash::of(survey.record.origin, layout) == hash),
            _ => None,
        })
    }

    /// Returns the layout of the plan `hash` if the cluster has it, or is changing to it.
    pub(crate) async fn applied(&self, survey: &Survey, hash: PlanHash) -> Option<Layout> {
        let (record, target) = (&survey.record, survey.record.target());
        if let Some(found) = [target, &record.layout].into_iter().find(|it| PlanHash::of(record.origin, it) == hash) {
            return Some(found.clone());
        }
        // New addresses have raised the version of the running plan, which changes the plan's hash.
        record.change.as_ref()?;
        let is_running = |plan: &Layout| plan.parent != plan.hash() && plan.hash() == target.hash();
        self.fetch_plan(survey, hash).await.filter(|plan| is_running(plan) && plan.version < target.version)
    }

    /// Fetches the planned layout that the members store under `hash`. Fails unless it was built on the current layout.
    pub(crate) async fn staged(&self, survey: &Survey, hash: PlanHash) -> Result<Layout, ChangeError> {
        let record = &survey.record;
        let layout = self.fetch_plan(survey, hash).await.ok_or(ChangeError::UnknownPlan(hash))?;
        survey.check_ready_for(&layout)?;
        if (layout.version, layout.parent) != (record.layout.version + 1, record.layout.hash()) {
            return Err(CommandError::Stale { current: record.layout.version }.into());
        }
        layout.validate().map_err(|error| CommandError::Invalid(error.to_string()))?;
        Ok(layout)
    }

    /// Plans the change to `next` from the present partition sizes. Fails if a joining node cannot be reached at the
    /// address that `next` gives it, or may not join.
    pub(crate) async fn plan(&self, survey: &Survey, next: Layout) -> Result<LayoutPlan, ChangeError> {
        survey.check_ready_for(&next)?;
        self.plan_from(survey, &survey.record, next).await
    }

    /// Like [`Self::plan`], but from the layout of `record`, which the cluster may only be going to have.
    pub(super) async fn plan_from(
        &self,
        survey: &Survey,
        record: &Record,
        mut next: Layout,
    ) -> Result<LayoutPlan, ChangeError> {
        // Every plan that moves data also drops the members that an aborted removal has left.
        if next.hash() != record.layout.hash() {
            next.members.retain(|member| !record.evicted.contains(&member.id));
        }
        let mut disk_free = survey.disk_free();
        for member in next.members.iter().filter(|member| record.layout.member(member.id).is_none()) {
            let status = self.joiner(record, &member.quic).await?;
            if status.member.id != member.id {
                let reason = format!("it is called {}, not {}", status.member.name, member.name);
                return Err(ChangeError::CannotJoin { address: member.quic.clone(), reason });
            }
            disk_free.extend(status.disk_free_bytes.map(|free| (member.id, free)));
        }
        let mut sizes = BTreeMap::new();
        for reply in self.nodes.ask_members(survey, AdminRequest::Sizes).await {
            let AdminReply::Sizes(reported) = reply else { continue };
            for (partition, bytes) in reported {
                sizes.entry(partition).and_modify(|largest| *largest = bytes.max(*largest)).or_insert(bytes);
            }
        }
        Ok(LayoutPlan::new(record, next, &sizes, &disk_free))
    }

    /// Stores a plan on every reachable member, so that any operator can apply it by its hash.
    pub(crate) async fn stage(&self, survey: &Survey, plan: &LayoutPlan) -> Result<(), ChangeError> {
        let request = AdminRequest::Stage { hash: plan.hash.0, layout: plan.after.clone() };
        let replies = self.nodes.ask_members(survey, request).await;
        if replies.contains(&AdminReply::Done) {
            return Ok(());
        }
        Err(match replies.into_iter().next() {
            Some(AdminReply::Refused(error)) => error.into(),
            Some(AdminReply::NotAdmin) => ChangeError::NotAdmin,
            _ => ChangeError::NoAnswer("  no member stored the plan".into()),
        })
    }

    /// Fails if a member is down without which the change cannot end, or if a node lacks disk space.
    pub(crate) fn check(survey: &Survey, plan: &LayoutPlan) -> Result<(), ChangeError> {
        let (record, down) = (&survey.record, survey.down());
        if plan.after.hash() != plan.before.hash() {
            record.check_up_for(&plan.after, |node| {
                record.active().any(|it| it.id == node && !down.contains(&it.name))
            })?;
        }
        plan.disk_errors().next().map_or(Ok(()), Err)
    }

    /// Checks a plan and starts its change.
    pub(crate) async fn apply(&self, survey: &Survey, plan: &LayoutPlan) -> Result<(), ChangeError> {
        Self::check(survey, plan)?;
        let transition = self.transition(plan).await?;
        // A plan without new nodes needs no more than its layout.
        let is_plain = transition.joiners.is_empty();
        self.run(survey, if is_plain { Command::Apply(transition.layout) } else { Command::Begin(transition) }).await
    }

    /// Returns the plan's layout with the store of each node that joins.
    pub(super) async fn transition(&self, plan: &LayoutPlan) -> Result<Transition, ChangeError> {
        let mut joiners = BTreeMap::new();
        let joining = plan.nodes.iter().filter(|node| node.before.is_none());
        for Member { id, quic, .. } in joining.map(|node| &node.member) {
            let cause = match self.nodes.ask(quic, AdminRequest::Store, Duration::ZERO).await {
                Ok(AdminReply::Store(store)) => {
                    joiners.insert(*id, store);
                    continue;
                }
                Ok(_) => "the reply is of another kind".to_owned(),
                Err(error) => error.to_string(),
            };
            return Err(ChangeError::JoinerSilent { address: quic.clone(), cause });
        }
        Ok(Transition { layout: plan.after.clone(), evicted: Default::default(), accept_data_loss: false, joiners })
    }

    /// Returns the command that aborts the surveyed change, if that change can still be aborted.
    pub(crate) fn abort_command(survey: &Survey) -> Result<Command, ChangeError> {
        let change = survey.record.change.as_ref().ok_or(CommandError::NothingToAbort)?;
        let command = Command::Abort { version: change.other.version.max(survey.record.layout.version) };
        if !survey.record.reflects(&command) {
            survey.record.after(&command, |_| true)?;
        }
        Ok(command)
    }

    /// Asks the survivors to agree on the recovered record.
    pub(crate) async fn recover(&self, survey: &Survey, plan: &RecoveryPlan) -> Result<(), ChangeError> {
        self.run(survey, Command::Recover(plan.recovery.clone())).await.map_err(|error| match error {
            ChangeError::Refused(CommandError::StillUp(name)) => ChangeError::NotLost(name),
            ChangeError::Refused(CommandError::Stale { .. }) => ChangeError::StaleRecovery(plan.hash),
            ChangeError::Refused(CommandError::NoMajority | CommandError::NotAVoter)
            | ChangeError::CannotVote { .. } => ChangeError::SurvivorsDisagree,
            error => error,
        })
    }

    /// Raises the cluster version, unless it is the latest already.
    pub(crate) async fn finalize(&self, survey: &Survey) -> Result<(), ChangeError> {
        if survey.record.reflects(&Command::Finalize { version: LATEST_VERSION }) {
            return Ok(());
        }
        survey.check_upgraded()?;
        self.run(survey, Command::Finalize { version: LATEST_VERSION }).await
    }

    /// Sends `command` to the members that vote on the cluster record, one at a time, newest record first. Tries the
    /// next, for up to [`RETRY_TIME`], only if the command was not sent or was refused for a possibly temporary reason.
    pub(crate) async fn run(&self, survey: &Survey, command: Command) -> Result<(), ChangeError> {
        let record = &survey.record;
        if !matches!(command, Command::Recover(_)) {
            survey.check_started()?;
        }
        let voters = record.voters().filter_map(|node| survey.reached(record.layout.member(node)?));
        let mut voters: Vec<(&str, &ControlStatus)> = voters.filter(|(_, status)| !status.is_retired).collect();
        // Members that have moved may be unable to reach each other.
        let has_moved = |address: &str| record.members().all(|member| member.quic != address);
        voters.sort_by_key(|(address, status)| (std::cmp::Reverse(status.record.epoch), has_moved(address)));
        let until = entropy::instant() + RETRY_TIME;
        let mut error = CommandError::NoMajority;
        for (address, status) in voters.iter().cycle() {
            match self.nodes.ask(address, AdminRequest::Run(command.clone()), COMMAND_TIME).await {
                Ok(AdminReply::Done) => return Ok(()),
                Ok(AdminReply::NotAdmin) => return Err(ChangeError::NotAdmin),
                Ok(AdminReply::Refused(refusal)) if may_pass(&refusal) => error = refusal,
                Ok(AdminReply::Refused(refusal)) => return Err(refusal.into()),
                Err(AskError::Unreachable(_)) => {}
                reply => {
                    let cause = reply.map_or_else(|error| error.to_string(), |_| "the reply is of another kind".into());
                    return Err(ChangeError::NoReply { name: status.member.name.clone(), cause });
                }
            }
            if entropy::instant() >= until {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(survey.explain(error))
    }

    /// Waits until the cluster is stable, for at most `longest`, and passes each survey of a running change to `watch`.
    pub(crate) async fn until_stable(
        &mut self,
        longest: Option<Duration>,
        mut watch: impl FnMut(&Survey, &ChangeProgress),
    ) -> Result<Survey, ChangeError> {
        let began = entropy::instant();
        let (mut answered, mut pause) = (began, POLL_MIN);
        loop {
            let is_late = || longest.is_some_and(|longest| began.elapsed() >= longest);
            match self.survey().await {
                Ok(survey) => {
                    match ChangeProgress::of(&survey) {
                        Some(progress) if is_late() => return Err(ChangeError::StillChanging(progress.to_string())),
                        Some(progress) => watch(&survey, &progress),
                        // The caller's next command may need the newest cluster version on every member.
                        None if survey.has_late_members() && !is_late() => {}
                        None => return Ok(survey),
                    }
                    answered = entropy::instant();
                }
                Err(error) if is_late() || answered.elapsed() >= SILENCE_MAX => return Err(error),
                Err(_) => {}
            }
            tokio::time::sleep(pause).await;
            pause = POLL_MAX.min(pause * 5 / 4);
        }
    }

    /// Like [`Self::until_stable`], but fails if the change to `layout` was aborted.
    pub(crate) async fn until_applied(
        &mut self,
        layout: &Layout,
        longest: Option<Duration>,
        mut watch: impl FnMut(&Survey, &ChangeProgress),
    ) -> Result<Survey, ChangeError> {
        let mut has_switched = false;
        let watch = |survey: &Survey, progress: &ChangeProgress| {
            has_switched |= builds_on(&survey.record.layout, layout);
            watch(survey, progress);
        };
        let survey = self.until_stable(longest, watch).await?;
        let stable = &survey.record.layout;
        if has_switched || builds_on(stable, layout) { Ok(survey) } else { Err(ChangeError::Aborted(stable.version)) }
    }
}

/// Returns true if `serving` places the data as `planned` does, or directly follows such a layout. A higher version proves
/// nothing, because new addresses and evictions raise it beside an aborted change too.
fn builds_on(serving: &Layout, planned: &Layout) -> bool {
    serving.version >= planned.version && [serving.hash(), serving.parent].contains(&planned.hash())
}

/// Returns true if a refused command changed nothing and may succeed at another member or on a later attempt.
pub(super) fn may_pass(refusal: &CommandError) -> bool {
    use CommandError::{AwaitsMembers, Busy, MembersDown, NoMajority, NotAVoter, NotUpgraded, StillUp};
    matches!(refusal, Busy | NotAVoter | NoMajority | AwaitsMembers | NotUpgraded(_) | MembersDown(_) | StillUp(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::tests::layout;

    #[test]
    fn new_addresses_do_not_hide_an_abort() {
        let old = layout(3, &["a", "b", "c"]);
        let planned = Layout { replicas: 2, ..old.successor() };
        let later = Layout { replicas: 1, ..planned.successor() };
        assert!([&planned, &planned.successor(), &later].iter().all(|serving| builds_on(serving, &planned)));
        let (moved, evicted) = (old.successor(), Layout { replicas: 1, ..old.successor().successor() });
        assert!([&old, &moved, &moved.successor(), &evicted].iter().all(|serving| !builds_on(serving, &planned)));
    }
}
