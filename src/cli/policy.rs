//! `tidewater policy`: lists and changes the rules that make keys serial.

use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::Output;
use super::args::policy::{PolicyAction, RuleArgs};
use super::render::{columns, json_bytes, text};
use super::{CliError, EXIT_ABSENT, EXIT_DONE, connect, emit};
use crate::admin::certificates::{admin_identity, identity};
use crate::admin::layout::{Nodes, Operator};
use crate::data::id::Namespace;
use crate::data::op::Key;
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
    let mut operator = Operator::new(Nodes::new(identity, connect::seeds(args), args.timeout)?);
    let code = match &action {
        PolicyAction::List { .. } => list(&mut operator, args.output).await,
        PolicyAction::Add { rule, .. } => change(&mut operator, rule, Command::AddPolicy).await,
        PolicyAction::Remove { rule } => change(&mut operator, rule, Command::RemovePolicy).await,
    };
    operator.close().await;
    code.map(ExitCode::from)
}

async fn list(operator: &mut Operator, output: Output) -> Result<u8, CliError> {
    let policies = operator.survey().await?.record.policies;
    let mut rows = vec![["DB", "PREFIX", "LEVEL"].map(str::to_owned).to_vec()];
    for policy in &policies {
        let prefix = if policy.prefix.is_empty() { "(all keys)".to_owned() } else { text(&policy.prefix) };
        rows.push(vec![policy.namespace.0.to_string(), prefix, "serial".to_owned()]);
    }
    let table = || if policies.is_empty() { "The cluster has no policies.\n".to_owned() } else { columns(&rows) };
    emit(output, table, || json!({ "policies": policies.iter().map(to_json).collect::<Vec<_>>() }))?;
    Ok(EXIT_DONE)
}

async fn change(operator: &mut Operator, rule: &RuleArgs, command: fn(Policy) -> Command) -> Result<u8, CliError> {
    let policy = Policy::serial(Namespace(rule.db), rule.prefix.clone());
    let (command, survey) = (command(policy.clone()), operator.survey().await?);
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
    let (mut message, code) = match command {
        Command::AddPolicy(_) => (format!("Keys with {policy} are serial on every member.\n"), EXIT_DONE),
        _ if has_changed => (format!("The policy for {policy} is removed.\n"), EXIT_DONE),
        _ => (format!("There is no policy for {policy}.\n"), EXIT_ABSENT),
    };
    let shortest = Key { namespace: policy.namespace, bytes: policy.prefix.clone() };
    if let Some(wider) = survey.record.policies.iter().find(|other| **other != policy && other.covers(&shortest)) {
        message += &format!("The policy for {wider} covers these keys in any case.\n");
    }
    if matches!(command, Command::AddPolicy(_)) && policy.prefix.ends_with(b"*") {
        eprintln!("warning: a prefix is not a pattern, so its * matches only a * in the key");
    }
    emit(rule.connect.output, || message, || json!({ "policy": to_json(&policy), "changed": has_changed }))?;
    Ok(code)
}

fn to_json(policy: &Policy) -> Value {
    json!({ "db": policy.namespace.0, "prefix": json_bytes(&policy.prefix), "serial": true })
}
