//! Health probes. Each answers one question, with 200 for yes and 503 for no.
//!
//! | Route | Question | Use |
//! |---|---|---|
//! | `/live` | Is the node as well as a restart could make it? | liveness probe |
//! | `/health` | Does the store work? | alerting |
//! | `/ready` | Does the node accept requests? | load balancer |
//! | `/ready?level=L` | Can it also meet consistency level L now? | load balancer |
//! | `/caught-up` | Is it ready, and has it caught up with all other owners since it started? | rollouts |
//! | `/caught-up?members=up` | The same, apart from a minority that is down | one probe for rollouts and routing |
//!
//! Plain `/ready` ignores the peers. A cut-off node still serves weak levels, and an orchestrator that publishes only
//! ready nodes could otherwise never start a cluster.

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;

use super::{AppState, response, url};
use crate::api::backend::{Backend, nodes_of};
use crate::data::consistency::{Consistency, Level};
use crate::host::control::{REPLACED, RETIRED, SUPERSEDED};
use crate::host::handle::Handle;
use crate::node::availability::coverage;
use crate::node::rollout::Members;
use crate::node::shard::FENCED_OUT;
use crate::storage::survives_restart;

/// Responds with 200 unless the store has fail-stopped for a reason that a restart can cure. Restarting a node with
/// damaged or outdated data would only loop, and remove the process that can report the reason.
pub async fn live<B: Backend>(State(state): State<AppState<B>>) -> Response {
    match state.node.fenced() {
        Some(reason) if restart_helps(&reason) => fenced(&reason),
        _ => response::page(StatusCode::OK, response::PLAIN, "live"),
    }
}

/// Responds with 200 unless the store has fail-stopped.
pub async fn health<B: Backend>(State(state): State<AppState<B>>) -> Response {
    match state.node.fenced() {
        None => response::page(StatusCode::OK, response::PLAIN, "ok"),
        Some(reason) => fenced(&reason),
    }
}

/// Responds with 200 if the store is open, the layout is not in dispute, this node is a member that sees itself as up,
/// and enough nodes are up for the consistency level in the query, if there is one.
pub async fn ready<B: Backend>(State(state): State<AppState<B>>, RawQuery(query): RawQuery) -> Response {
    let node = &state.node;
    let (layout, up) = node.layout();
    let required = match required_consistency(query.as_deref().unwrap_or_default(), layout.replicas) {
        Ok(required) => required,
        Err(reason) => return response::error(StatusCode::BAD_REQUEST, "bad request", &reason),
    };
    if let Some(reason) = node.fenced() {
        return fenced(&reason);
    }
    if let Some(reason) = node.misfit() {
        return unavailable("other layout", reason);
    }
    if node.as_handle().is_some_and(Handle::is_draining) {
        return unavailable("down", "the node is about to stop");
    }
    let me = node.me();
    let Some(index) = layout.members.iter().position(|member| member.id == me) else {
        return unavailable("not a member", &format!("node {me} is not a member of layout {}", layout.version));
    };
    let name = &layout.members[index].name;
    if up.get(index) != Some(&true) {
        return unavailable("down", &format!("node {name} sees itself as down: it is joining or leaving"));
    }
    if let Some(required) = required {
        if node.as_handle().is_some_and(|node| !node.knows_record()) {
            return unavailable("no replicas", &format!("node {name} has an empty store, and waits for other members"));
        }
        let coverage = coverage(&layout, &up, me, |partition| nodes_of(node, partition), &required);
        if !coverage.is_sufficient() {
            let reason = format!(
                "node {name} sees {} of {} members up, and can meet level {} for {} of {} partitions",
                coverage.members_up, coverage.members, required.write, coverage.served, coverage.partitions
            );
            return unavailable("no replicas", &reason);
        }
    }
    response::page(StatusCode::OK, response::PLAIN, "ready")
}

/// Responds with 200 if the node is ready and has caught up with all other owners since it started, so that a rollout may
/// stop the next node. A later outage of its peers does not change the response.
pub async fn caught_up<B: Backend>(State(state): State<AppState<B>>, RawQuery(query): RawQuery) -> Response {
    let members = match awaited_members(query.as_deref().unwrap_or_default()) {
        Ok(members) => members,
        Err(reason) => return response::error(StatusCode::BAD_REQUEST, "bad request", &reason),
    };
    let obstacle = state
        .node
        .as_handle()
        .and_then(|node| Some(format!("node {} {}", node.name(), node.catching_up_with(members)?)));
    let readiness = ready(State(state), RawQuery(None)).await;
    match obstacle {
        _ if readiness.status() != StatusCode::OK => readiness,
        Some(reason) => unavailable("catching up", &reason),
        None => response::page(StatusCode::OK, response::PLAIN, "caught up"),
    }
}

/// Returns the value of the parameter `wanted`. Unknown parameters are ignored, because some probes add their own.
fn parameter<'a>(query: &'a str, wanted: &str) -> Result<Option<&'a str>, String> {
    let mut values = url::parameters(query).filter(|(name, _)| *name == wanted).map(|(_, value)| value);
    match (values.next(), values.next()) {
        (_, Some(_)) => Err(format!("'{wanted}' is given twice")),
        (value, None) => Ok(value),
    }
}

fn awaited_members(query: &str) -> Result<Members, String> {
    match parameter(query, "members")? {
        None | Some("all") => Ok(Members::All),
        Some("up") => Ok(Members::Up),
        Some(_) => Err("'members' must be all or up".to_owned()),
    }
}

/// Parses the parameters `level` and `owners`.
fn required_consistency(query: &str, replicas: u8) -> Result<Option<Consistency>, String> {
    let (level, owners_only) = match (parameter(query, "level")?, parameter(query, "owners")?) {
        (None, None) => return Ok(None),
        (None, Some(_)) => return Err("'owners' needs a level: use /ready?level=quorum&owners=yes".to_owned()),
        (Some(level), None | Some("no")) => (level, false),
        (Some(level), Some("yes")) => (level, true),
        (Some(_), Some(_)) => return Err("'owners' must be yes or no".to_owned()),
    };
    let write: Level = level.parse()?;
    // `any` is a level for writes only; the weakest level for reads is `one`.
    let read = if write == Level::Any { Level::Count(1) } else { write };
    let consistency = Consistency { read, write, owners_only, ..Consistency::default() };
    consistency.check(replicas)?;
    Ok(Some(consistency))
}

/// Returns false for the fail-stop causes that need an operator: damaged data, or exclusion by the other nodes.
fn restart_helps(cause: &str) -> bool {
    !survives_restart(cause) && ![FENCED_OUT, REPLACED, RETIRED, SUPERSEDED].contains(&cause)
}

fn fenced(reason: &str) -> Response {
    #[derive(Serialize)]
    struct Fenced<'a> {
        status: &'a str,
        reason: &'a str,
        restart_helps: bool,
    }
    let body = Fenced { status: "fenced", reason, restart_helps: restart_helps(reason) };
    response::json(StatusCode::SERVICE_UNAVAILABLE, &body)
}

fn unavailable(status: &'static str, reason: &str) -> Response {
    response::error(StatusCode::SERVICE_UNAVAILABLE, status, reason)
}
