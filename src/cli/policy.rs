//! `tidewater policy`: lists and changes the rules that choose the consistency of keys.

use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::Output;
use super::args::policy::{PolicyAction, RuleArgs};
use super::render::{columns, json_bytes, one_line};
use super::{CliError, EXIT_ABSENT, EXIT_DONE, connect, emit};
use crate::admin::certificates::{admin_identity, identity};
use crate::admin::layout::{Nodes, Operator};
use crate::data::choices::{KeyPolicy, Rule};
use crate::data::id::Namespace;
use crate::net::entropy;
use crate::ring::policy::Policy;
use crate::ring::record::Command;

/// The reasons for a shorter wait are not printed.
const QUIET_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn run(action: PolicyAction) -> Result<ExitCode, CliError> {
    let (args, identity) = match &action {
        PolicyAction::List { connect } => {
            (connect, identity(&connect.tls_dir).or_else(|error| admin_identity(&connect.tls_dir).map_err(|_| error))?)
        }
        PolicyAction::Add { rule, .. } | PolicyAction::Remove { rule } => {
            (&rule.connect, admin_identity(&rule.connect.tls_dir)?)
        }
    };
    let mut operator = Operator::new(Nodes::new(identity, args.connect.clone(), args.timeout)?);
    let code = match &action {
        PolicyAction::List { .. } => list(&mut operator, args.output).await,
        PolicyAction::Add { rule, levels } => change(&mut operator, rule, Some(levels.rule())).await,
        PolicyAction::Remove { rule } => change(&mut operator, rule, None).await,
    };
    operator.close().await;
    code.map(ExitCode::from)
}

async fn list(operator: &mut Operator, output: Output) -> Result<u8, CliError> {
    let mut policies = operator.survey().await?.record.key_policies();
    policies.sort_by(|one, other| (one.namespace, &one.prefix).cmp(&(other.namespace, &other.prefix)));
    let mut rows = vec![["DB", "PREFIX", "LEVEL"].map(str::to_owned).to_vec()];
    for policy in &policies {
        let prefix = if policy.prefix.is_empty() { "(all keys)".to_owned() } else { one_line(&policy.prefix) };
        rows.push(vec![policy.namespace.0.to_string(), prefix, policy.rule.to_string()]);
    }
    let table = || if policies.is_empty() { "The cluster has no policies.\n".to_owned() } else { columns(&rows) };
    emit(output, table, || json!({ "policies": policies.iter().map(to_json).collect::<Vec<_>>() }))?;
    Ok(EXIT_DONE)
}

/// Gives the keys that `rule` names the `wanted` rule, or removes their policy.
async fn change(operator: &mut Operator, rule: &RuleArgs, wanted: Option<Rule>) -> Result<u8, CliError> {
    let (policy, survey) = (Policy::new(Namespace(rule.db), rule.prefix.clone()), operator.survey().await?);
    let command = match wanted {
        Some(Rule::Serial) => Command::AddPolicy(policy.clone()),
        Some(Rule::Levels(choices)) => Command::SetLevels(policy.clone(), choices),
        None => Command::RemovePolicy(policy.clone()),
    };
    let (began, mut printed) = (entropy::instant(), String::new());
    let watch = |reasons: &str| {
        if began.elapsed() >= QUIET_WAIT && std::mem::replace(&mut printed, reasons.to_owned()) != reasons {
            eprintln!("waiting: {reasons}");
        }
    };
    let client = connect::connect_as_admin(&rule.connect).await?;
    let result = operator.change_policy(&client, &survey, &command, rule.wait_timeout, watch).await;
    client.close();
    if let Err(error) = result {
        eprintln!("tidewater: {error}");
        return Ok(error.exit_code());
    }
    let has_changed = !survey.record.reflects(&command);
    let (mut message, code) = match wanted {
        Some(Rule::Serial) => (format!("Keys with {policy} are serial on every member.\n"), EXIT_DONE),
        Some(levels) => (format!("Keys with {policy} use {levels} on every member.\n"), EXIT_DONE),
        None if has_changed => (format!("The policy for {policy} is removed.\n"), EXIT_DONE),
        None => (format!("There is no policy for {policy}.\n"), EXIT_ABSENT),
    };
    if let Some(KeyPolicy { namespace, prefix, rule: its }) = survey.record.wider_policy(&policy) {
        let wider = Policy::new(namespace, prefix);
        message += &match wanted {
            Some(wanted) if wanted != its => format!("The policy for {wider} ({its}) does not apply to these keys.\n"),
            _ => format!("The policy for {wider} covers these keys in any case.\n"),
        };
    }
    if wanted.is_some() && policy.prefix.ends_with(b"*") {
        eprintln!("warning: a prefix is not a pattern, so its * matches only a * in the key");
    }
    let removed = survey.record.levels.get(&policy).map_or(Rule::Serial, |choices| Rule::Levels(*choices));
    let json = || json!({ "policy": to_json(&policy.with_rule(wanted.unwrap_or(removed))), "changed": has_changed });
    emit(rule.connect.output, || message, json)?;
    Ok(code)
}

fn to_json(policy: &KeyPolicy) -> Value {
    let is_serial = policy.rule == Rule::Serial;
    let mut object = json!({ "db": policy.namespace.0, "prefix": json_bytes(&policy.prefix), "serial": is_serial });
    if let Rule::Levels(choices) = policy.rule {
        object["levels"] = choices.options().into_iter().collect();
    }
    object
}
