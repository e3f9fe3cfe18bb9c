//! Changes a policy, and waits until the change is in force on every member.

use std::time::Duration;

use super::{ChangeError, Operator, Survey, awaited_members};
use crate::admin::sync_barrier::SyncBarrier;
use crate::client::Client;
use crate::data::choices::Rule;
use crate::net::entropy;
use crate::ring::layout::Member;
use crate::ring::record::{Command, Record};
use crate::wire::admin::{AdminReply, AdminRequest};

const POLL: Duration = Duration::from_millis(100);

impl Operator {
    /// Carries out a policy command unless the record reflects it, and then waits for at most `longest`. `watch` receives
    /// the reasons for the wait.
    ///
    /// A write that is not serial could overwrite a serial one. If keys become serial, the wait therefore lasts until all
    /// members have finished their older requests, then until each has delivered the hints of those requests, and then
    /// until all owners have those writes. `client` asks the owners.
    pub(crate) async fn change_policy(
        &mut self,
        client: &Client,
        survey: &Survey,
        command: &Command,
        longest: Duration,
        mut watch: impl FnMut(&str),
    ) -> Result<(), ChangeError> {
        if !survey.record.reflects(command) {
            survey.check_started()?;
            survey.record.after(command, |_| true)?;
            self.run(survey, command.clone()).await?;
        }
        let (began, mut delivered) = (entropy::instant(), Vec::new());
        let mut barrier = SyncBarrier::new(client.layout().0);
        loop {
            let latest = self.survey().await;
            let mut obstacles = match &latest {
                Ok(latest) => self.obstacles(latest, command, &mut delivered).await,
                Err(_) => vec!["no member answers".to_owned()],
            };
            if let Ok(latest) = latest
                && obstacles.is_empty()
                && makes_serial(&survey.record, command)
                && !barrier.have_owners_caught_up(client, &latest.record.layout).await
            {
                obstacles.push("earlier writes have not reached all their owners; see `tidewater status`".to_owned());
            }
            match obstacles.join("; ") {
                _ if obstacles.is_empty() => return Ok(()),
                reasons if began.elapsed() >= longest => return Err(ChangeError::PolicyPending(reasons)),
                reasons => watch(&reasons),
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Describes the members that the change waits for. `delivered` lists those that have been seen without hints.
    async fn obstacles(&self, survey: &Survey, command: &Command, delivered: &mut Vec<String>) -> Vec<String> {
        let is_addition = makes_serial(&survey.record, command);
        let describe = |member: &Member| {
            let reason = match survey.status(member)? {
                status if status.record.epoch < survey.record.epoch || !status.record.reflects(command) => {
                    "does not have the change"
                }
                status if is_addition && !status.is_done => "has not finished its earlier work",
                _ => return None,
            };
            Some(format!("{} {reason}", member.name))
        };
        let silent = survey.record.active().filter(|member| survey.status(member).is_none());
        let silent: Vec<String> = silent.map(|member| member.name.clone()).collect();
        let mut obstacles: Vec<String> = survey.record.active().filter_map(describe).collect();
        // Until a layout change has ended, an earlier write can be on nodes that the barrier does not ask.
        obstacles
            .extend((is_addition && !survey.record.is_stable()).then(|| "a layout change is in progress".to_owned()));
        obstacles.extend((!silent.is_empty()).then(|| awaited_members(&silent)));
        if !obstacles.is_empty() || !is_addition {
            return obstacles;
        }
        for (address, status) in survey.record.active().filter_map(|member| survey.reached(member)) {
            let name = &status.member.name;
            if delivered.contains(name) {
                continue;
            }
            match self.nodes.ask(address, AdminRequest::Hints, Duration::ZERO).await {
                Ok(AdminReply::HintsFor(owners)) if owners.is_empty() => delivered.push(name.clone()),
                Ok(AdminReply::HintsFor(owners)) => {
                    obstacles.push(format!("{name} has hints for {}", owners.join(", ")))
                }
                _ => obstacles.push(format!("{name} does not report its hints")),
            }
        }
        obstacles
    }
}

/// Returns true if the keys of the command's prefix are serial after it. A removal can uncover a shorter serial prefix.
fn makes_serial(record: &Record, command: &Command) -> bool {
    match command {
        Command::RemovePolicy(policy) => record.wider_policy(policy).is_some_and(|wider| wider.rule == Rule::Serial),
        command => matches!(command, Command::AddPolicy(_)),
    }
}
