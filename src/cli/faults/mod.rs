//! `tidewater faults`: sends fault injection commands to the nodes of a running cluster and reports each node's result.
//!
//! A cut is sent to both sides, because either side can enforce it and one may be unreachable. Delay, loss, duplication,
//! reordering and a bandwidth limit can be applied only by the sender. The exit code is 1 if a requested fault was not
//! applied. Faults applied on other nodes are not rolled back; the output lists them.

pub(super) mod format;
mod order;

use std::process::ExitCode;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use super::args::Output;
use super::args::faults::{FaultsArgs, FaultsVerb};
use super::render::{self, columns};
use super::{CliError, EXIT_FAILED, EXIT_UNKNOWN, connect, emit, print};
use crate::admin::ClusterStatus;
use crate::client::{Client, ClientError};
use crate::data::consistency::Consistency;
use crate::data::op::{Outcome, RequestError};
use crate::wire::fault::FaultStatus;

use order::{Part, Plan};

pub(super) async fn run(args: FaultsArgs) -> Result<ExitCode, CliError> {
    let connect = args.verb.connect();
    let client = connect::to_seeds(connect, Consistency::default()).await?;
    let code = match args.verb {
        FaultsVerb::Show(_) => show(&client, connect.timeout, connect.output).await?,
        _ => {
            let (layout, _) = client.layout();
            let plan = order::plan(&args.verb, &layout)?;
            let replies = send_all(&client, &plan).await;
            report(&plan, &replies, connect.output)?
        }
    };
    client.close();
    Ok(code)
}

/// How long a node takes to pause or exit after acknowledging a pause, kill or wipe command, unless its machine is
/// overloaded.
const TAKE_EFFECT_DELAY: Duration = Duration::from_millis(150);

type FaultReply = Result<FaultStatus, ClientError>;

/// Sends all of the plan's commands concurrently and returns the replies in plan order.
async fn send_all(client: &Client, plan: &Plan) -> Vec<FaultReply> {
    let replies = join_all(plan.parts.iter().map(|part| client.fault(part.node.id, part.order.clone()))).await;
    if replies.iter().any(|reply| reply.as_ref().is_ok_and(|status| status.soon.is_some())) {
        // Wait for the pause or exit, so that a script can rely on it once this command returns.
        tokio::time::sleep(TAKE_EFFECT_DELAY).await;
    }
    replies
}

/// The result of one node's fault command.
enum NodeResult {
    Done,
    /// The command to cut the network failed on this node, for the given reason, but the nodes on the other side of the
    /// cut enforce it.
    Elsewhere(String),
    /// The node has fault injection disabled, so it has no faults to heal.
    Disabled,
    Missing(String),
}

fn node_result(part: &Part, reply: &FaultReply, plan: &Plan, all: &[FaultReply]) -> NodeResult {
    let error = match reply {
        Ok(_) => return NodeResult::Done,
        Err(error) => error,
    };
    if part.may_refuse && matches!(error.refusal(), Some(RequestError::FaultRefused(_))) {
        return NodeResult::Disabled;
    }
    let done = |node| plan.parts.iter().zip(all).any(|(other, reply)| other.node.id == node && reply.is_ok());
    let why = why(error);
    match !part.instead.is_empty() && part.instead.iter().all(|node| done(*node)) {
        true => NodeResult::Elsewhere(why),
        false => NodeResult::Missing(why),
    }
}

fn why(error: &ClientError) -> String {
    match error {
        ClientError::NoAnswer { last, outcome: Outcome::Unknown, .. } => format!("{last}; it may have been applied"),
        ClientError::NoAnswer { last, .. } => last.clone(),
        other => other.to_string(),
    }
}

fn report(plan: &Plan, replies: &[FaultReply], output: Output) -> Result<ExitCode, CliError> {
    let results: Vec<NodeResult> =
        plan.parts.iter().zip(replies).map(|(part, reply)| node_result(part, reply, plan, replies)).collect();
    let none_enabled = results.iter().all(|result| matches!(result, NodeResult::Disabled));
    let done = !none_enabled && !results.iter().any(|result| matches!(result, NodeResult::Missing(_)));
    let unknown = replies.iter().any(|reply| reply.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown));
    match output {
        Output::Text => {
            let row = |(part, result): (&Part, &NodeResult)| {
                let what = match result {
                    NodeResult::Done => "done".to_owned(),
                    NodeResult::Elsewhere(why) => format!("not done here, but the other side is enough: {why}"),
                    NodeResult::Disabled => "has fault injection disabled (--allow-faults): nothing to heal".to_owned(),
                    NodeResult::Missing(why) => format!("NOT DONE: {why}"),
                };
                vec![format!("  {}", part.node.name), what]
            };
            let rows: Vec<_> = plan.parts.iter().zip(&results).map(row).collect();
            print(&format!("{}\n{}", plan.title, columns(&rows)))?;
        }
        Output::Json => {
            let node = |((part, result), reply): ((&Part, &NodeResult), &FaultReply)| {
                let why = match result {
                    NodeResult::Elsewhere(why) | NodeResult::Missing(why) => Some(why.as_str()),
                    NodeResult::Done | NodeResult::Disabled => None,
                };
                json!({
                    "name": part.node.name, "done": matches!(result, NodeResult::Done),
                    "missing": matches!(result, NodeResult::Missing(_)), "why": why,
                    "faults": reply.as_ref().ok().map(format::json),
                })
            };
            let nodes: Vec<_> = plan.parts.iter().zip(&results).zip(replies).map(node).collect();
            print(&format!("{}\n", json!({ "order": plan.title, "done": done, "nodes": nodes })))?;
        }
    }
    Ok(match (done, unknown) {
        (true, _) => ExitCode::SUCCESS,
        (false, true) => ExitCode::from(EXIT_UNKNOWN),
        (false, false) => ExitCode::from(EXIT_FAILED),
    })
}

async fn show(client: &Client, timeout: Duration, output: Output) -> Result<ExitCode, CliError> {
    let (layout, _) = client.layout();
    let mut rows = Vec::new();
    let mut nodes = Vec::new();
    for (member, status) in ClusterStatus::poll(client, timeout).await.nodes {
        let lines = match &status {
            Ok(status) => match &status.faults {
                Some(faults) if faults.is_healed() && faults.counts == Default::default() => vec!["no faults".into()],
                Some(faults) => {
                    let mut lines = format::lines(faults);
                    if lines.is_empty() {
                        lines.push("no faults now".into());
                    }
                    lines.extend(format::counts(faults));
                    lines
                }
                None => vec!["has fault injection disabled (--allow-faults)".into()],
            },
            Err(why) => vec![format!("does not answer: {why}")],
        };
        rows.extend(lines.into_iter().map(|line| vec![member.name.clone(), line]));
        nodes.push(match status {
            Ok(status) => json!({
                "name": member.name, "up": true, "allowed": status.faults.is_some(),
                "faults": status.faults.as_ref().map(format::json),
            }),
            Err(why) => json!({ "name": member.name, "up": false, "why": why }),
        });
    }
    emit(output, || columns(&rows), || json!({ "layout": layout.version, "nodes": nodes }))?;
    Ok(ExitCode::SUCCESS)
}
