//! `tidewater scrub`: asks every node to compare its rows with the other owners' rows, waits, and prints the results.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use super::args::{Output, ScrubArgs};
use super::render::{self, columns};
use super::{CliError, connect, emit, exit_code};
use crate::admin::ClusterStatus;
use crate::admin::progress::Progress;
use crate::data::consistency::Consistency;
use crate::net::entropy;
use crate::wire::counters::PARTITIONS_REPAIRED;
use crate::wire::status::NodeStatus;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub(super) async fn run(args: ScrubArgs) -> Result<ExitCode, CliError> {
    let client = connect::to_seeds(&args.connect, Consistency::default()).await?;
    let (began, until) = (entropy::instant(), entropy::instant() + args.wait);
    let (layout, _) = client.layout();
    let json_wanted = args.connect.output == Output::Json;
    let progress = Progress::new("comparing", "partitions", None, json_wanted);
    // The latest reason why each member's rows cannot be compared. The first is shown at once, because a scrub can take hours.
    let mut obstacles: BTreeMap<String, String> = BTreeMap::new();
    let mut note = |name: &str, status: &Result<NodeStatus, String>| {
        let Some(line) = obstacle(name, status, began.elapsed()) else { return };
        if obstacles.insert(name.to_owned(), line.clone()).is_none() {
            progress.say(&line);
        }
    };
    let started = join_all(layout.members.iter().map(|member| client.scrub(member.id))).await;
    for (member, status) in layout.members.iter().zip(started) {
        note(&member.name, &status.map_err(|error| error.to_string()));
    }
    let cluster = loop {
        let cluster = ClusterStatus::poll(&client, args.connect.timeout).await;
        for (member, status) in cluster.nodes.iter().filter(|(_, status)| status.is_ok()) {
            note(&member.name, status);
        }
        // The scrub of a node whose store has failed never ends.
        let statuses = || cluster.nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
        let scrubs = || statuses().filter(|status| status.fenced.is_none()).map(|status| status.scrub);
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
    cluster.nodes.iter().for_each(|(member, status)| note(&member.name, status));
    drop(progress);
    client.close();
    let mut rows = vec![["NODE", "PARTITIONS", "ROWS", "SKIPPED", "FOUND"].map(str::to_owned).to_vec()];
    let mut is_clean = obstacles.is_empty();
    let mut nodes = Vec::new();
    for (member, status) in &cluster.nodes {
        let Ok(status) = status else {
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
    let notes: String = obstacles.values().map(|line| format!("{line}\n")).collect();
    let object = || json!({ "well": is_clean, "nodes": nodes, "not_compared": obstacles });
    emit(args.connect.output, || columns(&rows) + &notes, object)?;
    Ok(exit_code(is_clean))
}

/// Returns the reason why the rows of the member `name` cannot be compared, if there is one. The scrub began `since` ago.
fn obstacle(name: &str, status: &Result<NodeStatus, String>, since: Duration) -> Option<String> {
    match status {
        Ok(status) if status.fenced.is_none() && u128::from(status.uptime_ms) < since.as_millis() => {
            Some(match status.counters.get(PARTITIONS_REPAIRED).copied().unwrap_or(0) {
                0 => format!("{name} has restarted during the scrub; scrub again"),
                count => {
                    let partitions = render::counted(count, "partition");
                    format!(
                        "{name} has found damaged data, and copies {partitions} from the others; scrub again afterwards"
                    )
                }
            })
        }
        Ok(status) => {
            status.fenced.as_ref().map(|cause| format!("{name} serves no data, so its partitions are skipped: {cause}"))
        }
        Err(why) => Some(format!("{name} does not answer, so its partitions are skipped: {why}")),
    }
}
