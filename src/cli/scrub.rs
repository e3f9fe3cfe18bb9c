//! `tidewater scrub`: asks every node to compare its rows with the other owners' rows, waits, and prints the results.

use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;

use super::args::{Output, ScrubArgs};
use super::render::{self, columns};
use super::{CliError, connect, emit, exit_code};
use crate::admin::ClusterStatus;
use crate::admin::progress::Progress;
use crate::data::consistency::Consistency;
use crate::net::entropy;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub async fn run(args: ScrubArgs) -> Result<ExitCode, CliError> {
    run_as_given(ScrubArgs { connect: connect::discovered(&args.connect), ..args }).await
}

/// Like [`run`], with the seeds as given.
pub(super) async fn run_as_given(args: ScrubArgs) -> Result<ExitCode, CliError> {
    let client = connect::to_seeds(&args.connect, Consistency::default()).await?;
    let until = entropy::instant() + args.wait;
    let (layout, _) = client.layout();
    let mut unreachable = Vec::new();
    for member in &layout.members {
        if let Err(error) = client.scrub(member.id).await {
            unreachable.push(format!("{} does not answer: {error}", member.name));
        }
    }
    let json_wanted = args.connect.output == Output::Json;
    let progress = Progress::new("comparing", "partitions", None, json_wanted);
    let cluster = loop {
        let cluster = ClusterStatus::poll(&client, args.connect.timeout).await;
        let scrubs = || cluster.nodes.iter().filter_map(|(_, status)| Some(status.as_ref().ok()?.scrub));
        let done: u64 = scrubs().map(|scrub| scrub.partitions_done).sum();
        (progress.items()..done).for_each(|_| progress.advance(0));
        if !scrubs().any(|scrub| scrub.running) {
            break cluster;
        }
        if until.saturating_duration_since(entropy::instant()) < POLL_INTERVAL {
            drop(progress);
            return Err(CliError::failed(
                "the scrub is still running in the background: see `tidewater status` for its progress, or use a \
                 longer --wait",
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    drop(progress);
    client.close();
    let mut rows = vec![["NODE", "PARTITIONS", "ROWS", "SKIPPED", "FOUND"].map(str::to_owned).to_vec()];
    let mut is_clean = unreachable.is_empty();
    let mut nodes = Vec::new();
    for (member, status) in &cluster.nodes {
        let Ok(status) = status else {
            is_clean = false;
            rows.push([&member.name[..], "-", "-", "-", "-"].map(str::to_owned).to_vec());
            continue;
        };
        let scrub = status.scrub;
        is_clean &= scrub.findings == 0 && scrub.skipped == 0;
        let counts = [scrub.partitions_done, scrub.rows, scrub.skipped, scrub.findings].map(render::count);
        rows.push([vec![member.name.clone()], counts.to_vec()].concat());
        nodes.push(json!({
            "name": member.name, "partitions": scrub.partitions_done, "rows": scrub.rows,
            "skipped": scrub.skipped, "findings": scrub.findings,
        }));
    }
    let notes: String = unreachable.iter().map(|line| format!("{line}\n")).collect();
    emit(args.connect.output, || columns(&rows) + &notes, || json!({ "well": is_clean, "nodes": nodes }))?;
    Ok(exit_code(is_clean))
}
