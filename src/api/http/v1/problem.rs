//! Errors as `application/problem+json` (RFC 9457).

use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;

use super::receipt::Receipt;
use crate::api::http::response;
use crate::data::op::{self, RequestError};
use crate::data::terms::TermsError;
use crate::host::handle::Handle;

pub(super) const MEDIA_TYPE: &str = "application/problem+json";

/// Error texts may quote the client's input, so they are cut at this many characters.
const DETAIL_CHARS_MAX: usize = 600;

/// Whether the failed attempt may have changed data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Outcome {
    NotApplied,
    Unknown,
}

/// The reason why a request failed.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Problem {
    /// The HTTP status code.
    pub status: u16,
    /// The reason phrase of the status code.
    title: &'static str,
    /// A stable word for programs, such as `NOREPLICAS` or `WRONGTYPE`.
    code: &'static str,
    /// A sentence for people.
    detail: String,
    outcome: Outcome,
    /// True if another attempt, possibly at another node, may succeed.
    pub retryable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    receipt: Option<Box<Receipt>>,
    /// True if the node's request metrics already include this request.
    #[serde(skip)]
    is_counted: bool,
}

impl Problem {
    /// Creates the error for a request that changed nothing.
    pub fn new(status: StatusCode, code: &'static str, detail: impl Into<String>) -> Self {
        let mut detail = detail.into();
        if let Some((at, _)) = detail.char_indices().nth(DETAIL_CHARS_MAX) {
            detail.replace_range(at.., "...");
        }
        Self {
            status: status.as_u16(),
            title: status.canonical_reason().unwrap_or_default(),
            code,
            detail,
            outcome: Outcome::NotApplied,
            retryable: false,
            receipt: None,
            is_counted: false,
        }
    }

    /// Creates the error for a request that is malformed.
    pub fn malformed(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "ERR", detail)
    }

    /// Creates the error for a well-formed request that this cluster can never carry out.
    pub fn unprocessable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "ERR", detail)
    }

    pub fn too_large(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "ERR", detail)
    }

    pub fn forbidden(code: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, code, detail)
    }

    /// Attaches the receipt of a request that the node ran, and marks the error as already in the request metrics.
    pub fn with_receipt(self, receipt: Receipt) -> Self {
        Self { receipt: Some(Box::new(receipt)), is_counted: true, ..self }
    }

    /// Names the operation of a batch that caused this error.
    pub fn in_operation(self, number: usize) -> Self {
        Self { detail: format!("operation {number}: {}", self.detail), ..self }
    }

    /// Replaces advice that does not apply to the node's cluster.
    pub fn reworded(self, node: &Handle) -> Self {
        Self { detail: node.reworded(&self.detail).unwrap_or(self.detail), ..self }
    }

    /// Adds this error to the node's request metrics, unless the node ran the request and counted it then.
    pub fn count(&self, node: &Handle) {
        if !self.is_counted {
            node.count_refusal(self.code);
        }
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        if let RequestError::Denied(reason) = error {
            return Self::forbidden("NOPERM", reason);
        }
        let mut problem = Self::new(status_of(&error), error.exact_word(), error.to_string());
        problem.retryable = error.retryable();
        // No replica remembers whether an earlier attempt with an expired operation ID was applied.
        if error.outcome() == op::Outcome::Unknown || matches!(error, RequestError::OpIdExpired { .. }) {
            problem.outcome = Outcome::Unknown;
        }
        problem
    }
}

impl From<TermsError> for Problem {
    fn from(error: TermsError) -> Self {
        RequestError::from(error).into()
    }
}

fn status_of(error: &RequestError) -> StatusCode {
    use RequestError as E;
    match error {
        E::WrongType
        | E::NotInteger
        | E::NotFloat
        | E::HashNotInteger
        | E::HashNotFloat
        | E::Overflow
        | E::TooManySiblings { .. } => StatusCode::CONFLICT,
        E::KeyTooLarge { .. } | E::ValueTooLarge { .. } | E::CollectionTooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        E::BadContext
        | E::BadConsistency(_)
        | E::BadSession(_)
        | E::Conflict(_)
        | E::Invalid(_)
        | E::OpIdExpired { .. }
        | E::FaultRefused(_) => StatusCode::UNPROCESSABLE_ENTITY,
        E::Denied(_) => StatusCode::FORBIDDEN,
        E::Unavailable { .. }
        | E::Behind(_)
        | E::Overloaded(_)
        | E::StoreFailed { .. }
        | E::ClockAhead { .. }
        | E::Disconnected { .. }
        | E::Stopping { .. }
        | E::OutOfService { .. } => StatusCode::SERVICE_UNAVAILABLE,
        E::Timeout { .. } | E::ReplyLost | E::RemovalsLost | E::ChangesLost | E::AttemptUnknown => {
            StatusCode::GATEWAY_TIMEOUT
        }
        E::Protocol(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = response::page(status, MEDIA_TYPE, response::json_line(&self));
        let headers = response.headers_mut();
        if let Some(receipt) = &self.receipt {
            receipt.write_headers(headers);
        }
        if status == StatusCode::SERVICE_UNAVAILABLE || status == StatusCode::TOO_MANY_REQUESTS {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Tidewater\", charset=\"UTF-8\""));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_is_unknown_whenever_a_write_may_have_been_applied() {
        let timeout = |mutation| RequestError::Timeout { needed: 2, got: 1, missing: Vec::new(), mutation };
        assert_eq!(Problem::from(timeout(true)).outcome, Outcome::Unknown);
        assert_eq!(Problem::from(timeout(false)).outcome, Outcome::NotApplied);
        assert_eq!(Problem::from(RequestError::OpIdExpired { window_ms: 1 }).outcome, Outcome::Unknown);
    }

    #[test]
    fn overload_asks_the_client_to_retry_later() {
        let response = Problem::from(RequestError::overloaded("full")).into_response();
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        assert_eq!(response.headers()["content-type"], MEDIA_TYPE);
    }

    #[test]
    fn a_long_detail_is_cut_between_characters() {
        assert_eq!(Problem::malformed("é".repeat(5_000)).detail.chars().count(), DETAIL_CHARS_MAX + 3);
    }
}
