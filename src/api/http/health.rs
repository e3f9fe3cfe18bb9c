//! Health probes. `/health` reports whether the store works, and `/ready` whether clients should use this node.
//!
//! A node that is cut off from its peers is still healthy and ready, because it can serve weak consistency levels. A
//! node whose layout may be wrong is healthy but not ready: a restart does not help until the configuration is
//! corrected.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;

use super::{AppState, response};
use crate::api::door::Door;

/// Responds with 200 unless the store has fail-stopped.
pub async fn health<D: Door>(State(state): State<AppState<D>>) -> Response {
    match state.node.fenced() {
        None => response::page(StatusCode::OK, response::PLAIN, "ok"),
        Some(reason) => fenced(&reason),
    }
}

/// Responds with 200 if the store is open, the layout is not in dispute, and this node is a member that sees itself as
/// up.
pub async fn ready<D: Door>(State(state): State<AppState<D>>) -> Response {
    if let Some(reason) = state.node.fenced() {
        return fenced(&reason);
    }
    if let Some(reason) = state.node.misfit() {
        return response::error(StatusCode::SERVICE_UNAVAILABLE, "other layout", reason);
    }
    let me = state.node.me();
    let (layout, up) = state.node.layout();
    let version = layout.version;
    match layout.members.iter().position(|member| member.id == me) {
        None => {
            let reason = format!("node {me} is not a member of layout {version}");
            response::error(StatusCode::SERVICE_UNAVAILABLE, "not a member", &reason)
        }
        Some(index) if up.get(index) == Some(&true) => response::page(StatusCode::OK, response::PLAIN, "ready"),
        Some(index) => {
            let name = &layout.members[index].name;
            let reason = format!("node {name} sees itself as down: it is joining or leaving");
            response::error(StatusCode::SERVICE_UNAVAILABLE, "down", &reason)
        }
    }
}

fn fenced(reason: &str) -> Response {
    response::error(StatusCode::SERVICE_UNAVAILABLE, "fenced", reason)
}
