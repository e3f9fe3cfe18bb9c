//! Builds HTTP responses. All of them forbid caching.

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

pub const JSON: &str = "application/json";
pub const PLAIN: &str = "text/plain; charset=utf-8";
pub const HTML: &str = "text/html; charset=utf-8";

pub fn page(code: StatusCode, content_type: &'static str, body: impl IntoResponse) -> Response {
    let headers: [(HeaderName, &'static str); 3] =
        [(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (code, headers, body).into_response()
}

/// Responds with one line of JSON.
pub fn json(code: StatusCode, value: &impl Serialize) -> Response {
    page(code, JSON, json_line(value))
}

pub fn json_line(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).expect("structs whose map keys are strings are always JSON");
    line.push(b'\n');
    line.shrink_to_fit();
    line
}

/// Responds with an error: `status` is a stable word for programs, and `reason` is a sentence for people.
pub fn error(code: StatusCode, status: &'static str, reason: &str) -> Response {
    #[derive(Serialize)]
    struct ErrorBody<'a> {
        status: &'a str,
        reason: &'a str,
    }
    json(code, &ErrorBody { status, reason })
}
