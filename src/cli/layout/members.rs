//! `tidewater layout members`: brings the cluster to a list of members, for scripts that may run more than once.

use std::time::Duration;

use super::confirm::confirm;
use super::{Failure, Session, plan, show};
use crate::admin::layout::{ChangeProgress, MemberList, Survey};
use crate::admin::progress::ShareProgress;
use crate::cli::CliError;
use crate::cli::args::layout::MembersArgs;
use crate::net::entropy;

/// The pause before another attempt while a node is starting or another change is running.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

impl Session {
    pub(super) async fn set_members(&mut self, args: &MembersArgs) -> Result<(), Failure> {
        let list = MemberList {
            addresses: args.addresses.clone(),
            replicas: args.replicas,
            adopts_zones: args.adopt_zones,
            waits_for_zones: args.wait_for_zones,
            removes_only: args.remove_only,
        };
        let (began, mut logged) = (entropy::instant(), String::new());
        let time_left = || args.wait_timeout.map(|longest| longest.saturating_sub(began.elapsed()));
        loop {
            match self.try_members(&list, args, time_left()).await {
                Err(Failure::Change(error)) if error.is_temporary() && time_left() != Some(Duration::ZERO) => {
                    if error.to_string() != logged {
                        logged = error.to_string();
                        eprintln!("waiting: {logged}");
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Applies the change that `list` needs, if any, waits for its end for at most `longest`, and prints the layout.
    async fn try_members(
        &mut self,
        list: &MemberList,
        args: &MembersArgs,
        longest: Option<Duration>,
    ) -> Result<(), Failure> {
        let mut survey = self.operator.survey().await?;
        let plan = self.operator.plan_members(&survey, list).await?;
        if let Some(plan) = &plan {
            if plan.breaks_policy && args.keep_policies {
                let advice =
                    "Change or remove the policy first, or run `tidewater layout members` without --keep-policies.";
                return Err(
                    CliError::usage(format!("{}\nNothing was changed. {advice}", plan::consequences(plan))).into()
                );
            }
            if plan.is_destructive() {
                confirm(&plan::consequences(plan), args.yes)?;
            }
            self.operator.apply(&survey, plan).await?;
            self.note(&plan::consequences(plan))?;
            let mut bar = ShareProgress::new("layout");
            let watch = |_: &Survey, progress: &ChangeProgress| bar.show(progress.permille, progress.to_string());
            survey = self.operator.until_applied(&plan.after, longest, watch).await?;
        } else if list.removes_only {
            self.note("The cluster has no other members.")?;
        } else {
            self.note("The cluster has these members already.")?;
        }
        let json = || {
            let mut object = show::json(&survey);
            object["changed"] = plan.is_some().into();
            object
        };
        self.print(|| show::text(&survey), json)
    }
}
