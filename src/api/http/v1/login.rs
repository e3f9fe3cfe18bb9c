//! Authenticates a request by HTTP Basic, with the same users and passwords as the Redis protocol.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};

use super::problem::Problem;
use super::state::Api;
use crate::api::http::connection::Connection;
use crate::data::acl::{Action, DEFAULT_USER, Denial};
use crate::host::access::{Caller, Origin, Protocol};

/// Returns the user that sent a request.
pub(super) async fn log_in(api: &Api, headers: &HeaderMap, connection: &Connection) -> Result<Caller, Problem> {
    if api.settings.tls && !connection.is_tls {
        return Err(Problem::forbidden("NOTLS", "this node serves this route only over TLS (http.tls): use https"));
    }
    let (access, origin) = (api.node.access(), Origin { protocol: Protocol::Http, address: Some(connection.peer) });
    Ok(match credentials(headers)? {
        Some(Credentials { user, password }) => access.login(&user, &password, origin).await?,
        None => access.anonymous(origin)?,
    })
}

/// Middleware that requires a login for `/status`, `/metrics` and `/where` if `http.protect_status` is set.
pub(in crate::api::http) async fn protect_status(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Response {
    if !api.settings.protect_status {
        return next.run(request).await;
    }
    let (head, body) = request.into_parts();
    let caller = log_in(&api, &head.headers, &Connection::of(&head)).await;
    let what = format!("GET {}", head.uri.path());
    match caller.and_then(|caller| caller.authorize(Action::Monitor, &what).map_err(Problem::from)) {
        Ok(()) => next.run(Request::from_parts(head, body)).await,
        Err(problem) => problem.into_response(),
    }
}

struct Credentials {
    user: Vec<u8>,
    password: Vec<u8>,
}

/// Returns the request's credentials, if it has any. An empty user name stands for `default`.
fn credentials(headers: &HeaderMap) -> Result<Option<Credentials>, Problem> {
    let Some(header) = headers.get(AUTHORIZATION) else { return Ok(None) };
    let decode = || {
        let (_, encoded) = header.to_str().ok()?.split_once(' ').filter(|(of, _)| of.eq_ignore_ascii_case("basic"))?;
        let pair = BASE64_STANDARD.decode(encoded.trim()).ok()?;
        let colon = pair.iter().position(|byte| *byte == b':')?;
        let user = if colon == 0 { DEFAULT_USER.as_bytes() } else { &pair[..colon] };
        Some(Credentials { user: user.to_vec(), password: pair[colon + 1..].to_vec() })
    };
    let detail = "use HTTP Basic authentication, as in `curl -u user:password`";
    decode().map(Some).ok_or_else(|| Problem::new(StatusCode::UNAUTHORIZED, "NOAUTH", detail))
}

impl From<Denial> for Problem {
    fn from(denial: Denial) -> Self {
        let status = match denial {
            Denial::Unauthenticated | Denial::WrongPassword | Denial::Revoked => StatusCode::UNAUTHORIZED,
            Denial::Forbidden(_) => StatusCode::FORBIDDEN,
            Denial::Throttled => StatusCode::TOO_MANY_REQUESTS,
            Denial::NotReady => StatusCode::SERVICE_UNAVAILABLE,
        };
        let mut problem = Self::new(status, denial.word(), denial.to_string());
        problem.retryable = matches!(denial, Denial::Throttled | Denial::NotReady);
        problem
    }
}
