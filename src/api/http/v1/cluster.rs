//! `GET /v1/cluster`: the layout, and every member's own status.
//!
//! The node fetches `/status` from the other members' HTTP ports. That does not depend on the links between nodes, so
//! the result shows both sides of a partition as long as those ports can be reached.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::AUTHORIZATION;
use axum::http::{Request, StatusCode};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, Limited};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::call::Call;
use super::problem::Problem;
use super::query::RING;
use super::relay;
use super::state::{MemberReport, StatusReports};
use crate::api::http::admin::status_json;
use crate::data::id::Partition;
use crate::host::clock;
use crate::ring::layout::Member;

/// The time that each member gets to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);
const STATUS_BYTES_MAX: usize = 1 << 20;
/// The most members that are asked at once. Each question takes a file descriptor.
const ASKED_AT_ONCE: usize = 128;
/// How long the members' status reports are cached, so that many clients cause no more traffic between nodes than one.
const REUSE_US: u64 = 300_000;

/// The cluster as this node knows it.
#[derive(Serialize, ToSchema)]
pub(super) struct Cluster {
    /// The node that answered.
    node: String,
    cluster: String,
    /// The layout's version.
    layout: u64,
    replicas: u8,
    partitions: u16,
    /// True if this node serves the routes for data.
    data_api: bool,
    /// The members of the layout, and then those that are joining or leaving.
    members: Vec<MemberReport>,
    /// With `ring=yes`: for each partition, its owners as indices into `members`.
    #[serde(skip_serializing_if = "Option::is_none")]
    ring: Option<Vec<Vec<usize>>>,
}

pub(super) async fn respond(call: &Call) -> Result<Response, Problem> {
    let api = &*call.api;
    let view = api.node.view();
    let layout = &view.layout;
    let mut latest = api.survey.lock().await;
    let is_fresh =
        |survey: &StatusReports| survey.epoch == view.epoch() && clock::mono_us() < survey.finished_us + REUSE_US;
    let members = match latest.as_ref().filter(|survey| is_fresh(survey)) {
        Some(survey) => survey.members.clone(),
        None => {
            let reports: Vec<_> = view.members().map(|member| report(call, member)).collect();
            let members: Vec<MemberReport> = stream::iter(reports).buffered(ASKED_AT_ONCE).collect().await;
            *latest =
                Some(StatusReports { finished_us: clock::mono_us(), epoch: view.epoch(), members: members.clone() });
            members
        }
    };
    drop(latest);
    let owners = |at| view.owners(Partition(at)).filter_map(|owner| layout.index_of(owner)).collect();
    let wants_ring = call.query.text(&RING).is_some_and(|text| text == "yes");
    Ok(call.respond_json(&Cluster {
        node: api.node.name().into(),
        cluster: api.config.cluster.clone(),
        layout: layout.version,
        replicas: layout.replicas,
        partitions: layout.partitions,
        data_api: api.settings.data_api,
        members,
        ring: wants_ring.then(|| (0..layout.partitions).map(owners).collect()),
    }))
}

async fn report(call: &Call, member: &Member) -> MemberReport {
    let status = tokio::time::timeout(STATUS_TIMEOUT, status_of(call, member)).await;
    let status = status.unwrap_or_else(|_| Err(format!("no answer within {} ms", STATUS_TIMEOUT.as_millis())));
    let Member { name, zone, weight, quic, resp, http, .. } = member.clone();
    MemberReport { name, zone, weight, quic, resp, http, error: status.as_ref().err().cloned(), status: status.ok() }
}

async fn status_of(call: &Call, member: &Member) -> Result<Value, String> {
    let api = &call.api;
    if member.id == api.node.me() {
        return Ok(status_json(&api.node.status().await));
    }
    let mut request = Request::get("/status").body(Body::empty()).map_err(|error| error.to_string())?;
    // A `/status` that is not protected needs neither the client's login nor TLS.
    let is_protected = api.settings.protect_status;
    if let Some(login) = call.head.headers.get(AUTHORIZATION).filter(|_| is_protected) {
        request.headers_mut().insert(AUTHORIZATION, login.clone());
    }
    let tls = api.tls_identity().filter(|_| is_protected);
    let (mut sender, _driver) = relay::connect(member, tls).await.map_err(|error| error.to_string())?;
    let response = relay::send(&mut sender, member, request).await.map_err(|error| error.to_string())?;
    if response.status() != StatusCode::OK {
        return Err(format!("its /status responded with {}", response.status()));
    }
    let body = Limited::new(response.into_body(), STATUS_BYTES_MAX).collect().await;
    match serde_json::from_slice::<Value>(&body.map_err(|error| error.to_string())?.to_bytes()) {
        Ok(status) if status["name"] == member.name => Ok(status),
        _ => Err(format!("the server at {} is not {}", member.http, member.name)),
    }
}
