//! The HTTP API under `/v1`.
//!
//! ```text
//!  request -> guard (site, host, TLS) -> login -> query, body -> Call --> action, batch, keys -> Call::execute -> node
//!                                                                    |-> cluster, replica, faults
//!                                                                    '-> relay (`?via=`) -> another member
//! ```
//!
//! `routes` is the one table from which both the router and the OpenAPI document are built. Imports run one way: the
//! table imports the handlers, the handlers import `call`, and `call` imports `route`, `state` and the checks.
//!
//! 1. No route reads or changes data unless `http.data_api` is set.
//! 2. Every request is authenticated by `login::log_in`, and every operation on a key runs through `Call::execute`.
//! 3. A request is refused if it has a parameter or a precondition that its route would ignore.
//! 4. Request bodies and replies are charged to one memory budget until they are dropped or sent.

mod action;
mod batch;
mod blob;
mod body;
mod call;
mod changes;
mod cluster;
mod faults;
mod guard;
mod keys;
mod lists;
mod login;
mod memory;
mod openapi;
mod output;
mod parse;
mod problem;
mod query;
mod receipt;
mod relay;
mod replica;
mod route;
mod routes;
mod sorted;
mod state;
mod terms;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, on};
use bytes::Bytes;

use super::connection::Connection;
use super::response;
use crate::data::op::RequestError;
use crate::host::telemetry::HttpObservation;
use call::{Call, TRACEPARENT};
pub(super) use login::protect_status;
use problem::Problem;
pub(crate) use receipt::Receipt as JsonReceipt;
use route::{Handler, Route};
use routes::ROUTES;
use state::CONNECTIONS_MAX;
pub(crate) use state::{Api, ApiSettings};

/// The longest time from a request's headers to its response: receiving the body, the longest timeout, and 10 s for a
/// delayed login.
pub(super) const REQUEST_TIME_MAX: Duration =
    Duration::from_secs(body::RECEIVE_TIME_MAX.as_secs() + query::TIMEOUT_MAX_MS / 1_000 + 10);

impl Api {
    /// Returns the routes under `/v1`, and `/openapi.json`.
    pub(super) fn router(self: Arc<Self>) -> Router {
        let mut router = Router::new();
        for route in ROUTES {
            let api = self.clone();
            let handler = move |request: Request| respond(api.clone(), route, request);
            // A key may contain slashes.
            router = router.route(&route.path.replace("{key}", "{*key}"), on(route.verb.filter(), handler));
        }
        let document = Bytes::from(openapi::document(ROUTES).to_json().expect("the document has only string keys"));
        let document = move || std::future::ready(response::page(StatusCode::OK, response::JSON, document.clone()));
        router.route("/openapi.json", get(document)).method_not_allowed_fallback(wrong_method)
    }
}

/// Returns the response to a path under `/v1` that is not a route.
pub(super) fn unknown_route(path: &str) -> Response {
    let detail = format!("there is no route {path}: /openapi.json lists the routes");
    Problem::new(StatusCode::NOT_FOUND, "NOROUTE", detail).into_response()
}

async fn wrong_method(method: Method) -> Response {
    let detail = format!("this route does not support {method}: the Allow header lists its methods");
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "ERR", detail).into_response()
}

/// Serves a request, and records it in the traces, the slow log and the metrics by command.
async fn respond(api: Arc<Api>, route: &'static Route, request: Request) -> Response {
    // The dashboard polls these routes, which would bury the clients' requests.
    if matches!(route.handler, Handler::Cluster | Handler::Replica) {
        return answer(api, route, request).await;
    }
    let (head, body) = request.into_parts();
    let traceparent = head.headers.get(TRACEPARENT).and_then(|value| value.to_str().ok());
    let client = Connection::of(&head).peer.to_string();
    let observation = HttpObservation::begin(api.node.telemetry(), &route.name(), traceparent, client);
    let mut response = observation.run(Box::pin(answer(api, route, Request::from_parts(head, body)))).await;
    // The member that ran a relayed request has recorded it.
    if response.extensions().get::<relay::Relayed>().is_none() {
        if let Some(id) = observation.trace_id().and_then(|id| HeaderValue::try_from(id).ok()) {
            response.headers_mut().insert("tidewater-trace-id", id);
        }
        observation.finish(response.status().as_u16());
    } else {
        observation.dismiss();
    }
    response
}

async fn answer(api: Arc<Api>, route: &'static Route, request: Request) -> Response {
    let refuse = |problem: Problem| {
        if route.handler.is_data_request() {
            problem.count(&api.node);
        }
        problem.reworded(&api.node).into_response()
    };
    let (head, body) = request.into_parts();
    if !Connection::of(&head).take_api_slot(&api.connections) {
        let cause = format!("{CONNECTIONS_MAX} connections are using the HTTP API of this node");
        let mut response = refuse(Problem::from(RequestError::overloaded(cause)));
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        return response;
    }
    run(api.clone(), route, Request::from_parts(head, body)).await.unwrap_or_else(refuse)
}

async fn run(api: Arc<Api>, route: &'static Route, request: Request) -> Result<Response, Problem> {
    let call = Call::admit(api, route, request).await?;
    if let Some(member) = relay::target(&call)? {
        return relay::forward(&call, &member).await;
    }
    match route.handler {
        Handler::Action(resource) => action::respond(&call, parse::action(&call, resource)?).await,
        Handler::Batch => batch::respond(&call).await,
        Handler::Keys => keys::respond(&call).await,
        Handler::Changes => changes::respond(&call).await,
        Handler::Replica => replica::respond(&call).await,
        Handler::Cluster => cluster::respond(&call).await,
        Handler::Faults => faults::respond(&call).await,
    }
}
