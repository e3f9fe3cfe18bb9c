//! Plans an eviction: a removal whose members do not hand their data over.

use std::collections::BTreeSet;

use super::edit::member_named;
use super::{ChangeError, ChangeProgress, LayoutPlan, Operator, PlanHash, Survey};
use crate::data::id::NodeId;
use crate::ring::layout::Member;
use crate::ring::record::{Command, CommandError, Record, Transition};

/// The commands that evict some members, and the change that restores their copies.
pub(crate) struct Eviction {
    pub plan: LayoutPlan,
    commands: Vec<Command>,
}

impl Operator {
    /// Plans the eviction of the members `names`, on top of the plan `earlier` if there is one. Fails if the survey gives a
    /// reason to refuse it, or if a node lacks the disk space for the copies.
    pub(crate) async fn plan_eviction(
        &self,
        survey: &Survey,
        names: &[String],
        earlier: Option<PlanHash>,
        accept_data_loss: bool,
    ) -> Result<Eviction, ChangeError> {
        let record = &survey.record;
        let members: Vec<Member> = record.members().cloned().collect();
        let ids = names.iter().map(|name| member_named(&members, name).map(|at| members[at].id));
        let evicted = ids.collect::<Result<BTreeSet<NodeId>, _>>()?;
        // A member that is only cut off from its peers would go on serving its clients.
        let answers = |member: &Member| survey.status(member).is_some_and(|status| !status.is_retired);
        let is_up = |node| members.iter().any(|member| member.id == node && answers(member));
        let mut commands: Vec<Command> =
            evicted.iter().map(|&node| Command::Evict { node, accept_data_loss }).collect();
        commands.retain(|command| !record.reflects(command));
        let after = commands.iter().try_fold(record.clone(), |record, command| record.after(command, is_up))?;
        let (current, mut layout) = match earlier {
            Some(hash) => (record.layout.clone(), self.staged(survey, hash).await?),
            // A running change ends first, and the removal follows it.
            None => (after.target().clone(), after.target().successor()),
        };
        layout.members.retain(|member| !after.evicted.contains(&member.id));
        let mut plan = self.plan_from(survey, &Record { layout: current, ..after }, layout).await?;
        // An eviction is the only way out if a change waits for these members.
        let awaited = ChangeProgress::of(survey).map(|progress| progress.waiting_for).unwrap_or_default();
        let is_last_resort = names.iter().any(|name| awaited.contains(name));
        let mut errors: Vec<ChangeError> = plan.disk_errors().collect();
        if let Some(error) = errors.pop_if(|_| !is_last_resort) {
            return Err(ChangeError::NoSpaceToEvict(Box::new(error)));
        }
        plan.warnings.extend(errors.iter().map(ChangeError::to_string));
        if record.is_stable() {
            let command = Command::Begin(Transition { evicted, accept_data_loss, ..self.transition(&plan).await? });
            record.after(&command, is_up)?;
            commands = vec![command];
        } else if earlier.is_some() {
            return Err(CommandError::InProgress.into());
        }
        Ok(Eviction { plan, commands })
    }

    pub(crate) async fn evict(&self, survey: &Survey, eviction: Eviction) -> Result<(), ChangeError> {
        for command in eviction.commands {
            self.run(survey, command).await?;
        }
        Ok(())
    }
}
