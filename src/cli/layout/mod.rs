//! `tidewater layout` and `tidewater upgrade`: plans, starts and follows changes of the cluster record.

mod confirm;
mod members;
mod plan;
mod recovery;
pub(super) mod show;

use std::process::ExitCode;

use serde_json::{Value, json};

use self::confirm::confirm;
use super::args::layout::{ClusterVerb, FallbackNodes, LayoutVerb, PlanArgs, StepArgs, UpgradeVerb, WaitArgs};
use super::args::{ConnectArgs, Output};
use super::{CliError, connect, emit, print};
use crate::admin::certificates::{admin_identity, identity};
use crate::admin::layout::{
    ChangeError, ChangeProgress, Edit, MemberEdit, Nodes, Operator, PlanHash, RecoveryPlan, Survey,
};
use crate::admin::progress::ShareProgress;
use crate::ring::circle::Fallbacks;
use crate::ring::layout::Layout;
use crate::ring::record::{Command, LATEST_VERSION};

/// A subcommand's error. A [`ChangeError`] is kept as it is, because [`CliError`] cannot express all its exit codes.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Other(#[from] CliError),
}

pub(super) async fn run(verb: ClusterVerb) -> Result<ExitCode, CliError> {
    let args = verb.connect();
    let identity = match verb {
        ClusterVerb::Layout(LayoutVerb::Show { .. }) => {
            identity(&args.tls_dir).or_else(|error| admin_identity(&args.tls_dir).map_err(|_| error))?
        }
        _ => admin_identity(&args.tls_dir)?,
    };
    let operator = Operator::new(Nodes::new(identity, args.connect.clone(), args.timeout)?);
    let mut session = Session { operator, args };
    let result = session.run(verb).await;
    session.operator.close().await;
    match result {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(Failure::Other(error)) => Err(error),
        Err(Failure::Change(error)) => {
            eprintln!("tidewater: {error}");
            Ok(ExitCode::from(error.exit_code()))
        }
    }
}

/// One invocation's connection to the cluster.
struct Session {
    operator: Operator,
    args: ConnectArgs,
}

impl Session {
    async fn run(&mut self, verb: ClusterVerb) -> Result<(), Failure> {
        if let ClusterVerb::Layout(LayoutVerb::Members(args)) = &verb {
            return self.set_members(args).await;
        }
        let survey = self.operator.survey().await?;
        let verb = match verb {
            ClusterVerb::Upgrade(UpgradeVerb::Finalize { yes, .. }) => return self.finalize(&survey, yes).await,
            ClusterVerb::Layout(verb) => verb,
        };
        match verb {
            LayoutVerb::Members(_) => {
                unreachable!("this subcommand waits for the cluster, so it runs before the survey")
            }
            LayoutVerb::Add { addresses, zone, weight, plan } => {
                survey.check_stable()?;
                let edit = MemberEdit { zone, weight, ..MemberEdit::default() };
                let add = self.operator.joiners(&survey, &addresses, &edit).await?;
                self.plan(&survey, Edit { add, ..Edit::default() }, &plan).await
            }
            LayoutVerb::Remove { names, plan } => {
                self.plan(&survey, Edit { remove: names, ..Edit::default() }, &plan).await
            }
            LayoutVerb::Set { name, weight, zone, quic, resp, http, plan } => {
                let set = name.map(|name| (name, MemberEdit { weight, zone, quic, resp, http }));
                self.plan(&survey, Edit { set, ..Edit::default() }, &plan).await
            }
            LayoutVerb::Apply { hash, step } => self.apply(&survey, hash, &step).await,
            LayoutVerb::Show { wait, .. } if wait.wait => self.follow(None, &wait).await,
            LayoutVerb::Show { .. } => self.print(|| show::text(&survey), || show::json(&survey)),
            LayoutVerb::Recover { hash, step } => self.recover(&survey, hash, &step).await,
            LayoutVerb::Fallbacks { nodes, step } => self.set_fallbacks(&survey, nodes, &step).await,
            LayoutVerb::Abort { step } => {
                let command = Operator::abort_command(&survey)?;
                confirm("Aborting discards the data that the new owners have copied so far.", step.yes)?;
                self.operator.run(&survey, command).await?;
                self.note("The change is aborted. The cluster returns to its previous layout.")?;
                self.follow(None, &step.wait).await
            }
            LayoutVerb::Evict { names, plan, accept_data_loss, step } => {
                let eviction = self.operator.plan_eviction(&survey, &names, plan, accept_data_loss).await?;
                let names = names.join(", ");
                let consequence = format!(
                    "Evicting {names} loses any write that no other member holds. An evicted node can return only with an \
                     empty data directory.\n{}",
                    plan::consequences(&eviction.plan)
                );
                confirm(&consequence, step.yes)?;
                eviction.plan.disk_errors().for_each(|error| eprintln!("warning: {error}"));
                self.operator.evict(&survey, eviction).await?;
                self.note(&format!("Evicted {names}. The cluster restores the copies on the other members."))?;
                self.follow(None, &step.wait).await
            }
        }
    }

    async fn plan(&self, survey: &Survey, edit: Edit, args: &PlanArgs) -> Result<(), Failure> {
        let edit = Edit { replicas: args.replicas, ..edit };
        if edit.sets_only_addresses() { survey.check_founded() } else { survey.check_stable() }?;
        let earlier = match args.plan {
            Some(hash) => Some(self.operator.staged(survey, hash).await?),
            None => None,
        };
        let next = edit.next_layout(&survey.record.layout, earlier)?;
        let plan = self.operator.plan(survey, next).await?;
        self.operator.stage(survey, &plan).await?;
        let obstacle = Operator::check(survey, &plan).err().map(|error| error.to_string());
        let apply = format!("tidewater layout apply {}{}", plan.hash, self.connection_flags());
        self.print(|| plan::text(&plan, obstacle.as_deref(), &apply), || plan::json(&plan, obstacle.as_deref()))
    }

    async fn apply(&mut self, survey: &Survey, hash: PlanHash, step: &StepArgs) -> Result<(), Failure> {
        if let Some(target) = self.operator.applied(survey, hash).await {
            self.note(&format!("Plan {hash} has been applied already."))?;
            return self.follow(Some(&target), &step.wait).await;
        }
        let plan = self.operator.plan(survey, self.operator.staged(survey, hash).await?).await?;
        Operator::check(survey, &plan)?;
        if plan.is_destructive() {
            confirm(&plan::consequences(&plan), step.yes)?;
        }
        self.operator.apply(survey, &plan).await?;
        self.note(&format!("Plan {hash} is applied."))?;
        self.follow(Some(&plan.after), &step.wait).await
    }

    async fn set_fallbacks(&mut self, survey: &Survey, nodes: FallbackNodes, step: &StepArgs) -> Result<(), Failure> {
        let (wanted, outcome) = match nodes {
            FallbackNodes::All => (Fallbacks::All, "Every member is a fallback node of every partition."),
            FallbackNodes::Circle => (Fallbacks::Circle, "Each partition has only as many fallback nodes as owners."),
        };
        if wanted == Fallbacks::Circle {
            confirm(
                "With circles, a node that reaches none of a key's owners and fallback nodes refuses it, even at level any.",
                step.yes,
            )?;
        }
        self.operator.run(survey, Command::SetFallbacks(wanted)).await?;
        self.note(outcome)?;
        self.follow(None, &step.wait).await
    }

    /// Prints the preview of a recovery or, if `previewed` is the hash of that preview, carries the recovery out.
    async fn recover(&mut self, survey: &Survey, previewed: Option<PlanHash>, step: &StepArgs) -> Result<(), Failure> {
        let plan = RecoveryPlan::of(survey)?;
        let Some(hash) = previewed else {
            let apply = format!("tidewater layout recover {}{}", plan.hash, self.connection_flags());
            return self.print(|| recovery::text(&plan, &apply), || recovery::json(&plan));
        };
        if hash != plan.hash {
            return Err(ChangeError::StaleRecovery(hash).into());
        }
        confirm(&recovery::consequences(&plan), step.yes)?;
        self.operator.recover(survey, &plan).await?;
        self.note("The cluster record is recovered. The cluster removes the lost members from the layout.")?;
        self.follow(None, &step.wait).await
    }

    async fn finalize(&self, survey: &Survey, yes: bool) -> Result<(), Failure> {
        survey.check_started()?;
        let is_needed = !survey.record.reflects(&Command::Finalize { version: LATEST_VERSION });
        if is_needed {
            survey.check_upgraded()?;
            confirm("After finalizing, no node can go back to the previous release.", yes)?;
            self.operator.finalize(survey).await?;
        }
        let version = survey.record.version.max(LATEST_VERSION);
        let when = if is_needed { "now" } else { "already" };
        self.print(
            || format!("The cluster {when} runs at version {version}.\n"),
            || json!({ "cluster_version": version, "changed": is_needed }),
        )
    }

    /// Prints the cluster's state. With `--wait`, first waits until the cluster is stable, and fails if the change to
    /// the layout `applied` was aborted.
    async fn follow(&mut self, applied: Option<&Layout>, args: &WaitArgs) -> Result<(), Failure> {
        let mut bar = args.wait.then(|| ShareProgress::new("layout"));
        let watch = |_: &Survey, progress: &ChangeProgress| {
            bar.iter_mut().for_each(|bar| bar.show(progress.permille, progress.to_string()));
        };
        let survey = match applied {
            _ if !args.wait => self.operator.survey().await?,
            Some(layout) => self.operator.until_applied(layout, args.wait_timeout, watch).await?,
            None => self.operator.until_stable(args.wait_timeout, watch).await?,
        };
        drop(bar);
        self.print(|| show::text(&survey), || show::json(&survey))
    }

    fn print(&self, text: impl FnOnce() -> String, json: impl FnOnce() -> Value) -> Result<(), Failure> {
        Ok(emit(self.args.output, text, json)?)
    }

    /// Prints a sentence, unless the output is JSON.
    fn note(&self, sentence: &str) -> Result<(), CliError> {
        if self.args.output == Output::Text { print(&format!("{sentence}\n")) } else { Ok(()) }
    }

    /// Returns the flags that another command in this shell needs to reach the same cluster.
    fn connection_flags(&self) -> String {
        let seeds = connect::default_seeds(&self.args.tls_dir);
        let flags = [
            ("--connect", self.args.connect.join(","), "TIDEWATER_CONNECT", seeds.as_str()),
            ("--tls-dir", self.args.tls_dir.display().to_string(), "TIDEWATER_TLS", "./tidewater-data/tls"),
        ];
        let needed = flags.into_iter().filter(|(_, value, variable, default)| {
            *value != std::env::var(variable).unwrap_or_else(|_| (*default).to_owned())
        });
        needed.map(|(flag, value, ..)| format!(" {flag} {}", shell_word(&value))).collect()
    }
}

/// Quotes `text` for a POSIX shell, if that is necessary.
fn shell_word(text: &str) -> String {
    match text.chars().all(|letter| letter.is_alphanumeric() || "-_./:,".contains(letter)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', "'\\''")),
    }
}
