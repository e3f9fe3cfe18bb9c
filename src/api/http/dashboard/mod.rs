//! Serves the dashboard, whose files are compiled into the program. The page reads everything from `/v1`.

use axum::Router;
use axum::http::header::{CONTENT_SECURITY_POLICY, REFERRER_POLICY};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use axum::routing::get;

use super::response;

const SCRIPT: &str = "text/javascript; charset=utf-8";
/// The page may load only its own files, may call only its own node, and may not be framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The files below `/dashboard/`, each with its media type and content.
const FILES: [(&str, &str, &str); 11] = [
    ("icon.svg", "image/svg+xml", include_str!("icon.svg")),
    ("style.css", "text/css; charset=utf-8", include_str!("style.css")),
    ("api.js", SCRIPT, include_str!("api.js")),
    ("diagnosis.js", SCRIPT, include_str!("diagnosis.js")),
    ("dom.js", SCRIPT, include_str!("dom.js")),
    ("faults.js", SCRIPT, include_str!("faults.js")),
    ("inspector.js", SCRIPT, include_str!("inspector.js")),
    ("main.js", SCRIPT, include_str!("main.js")),
    ("ring.js", SCRIPT, include_str!("ring.js")),
    ("tables.js", SCRIPT, include_str!("tables.js")),
    ("traffic.js", SCRIPT, include_str!("traffic.js")),
];

pub(super) async fn index() -> Response {
    file(response::HTML, include_str!("index.html"))
}

/// Returns the routes of the files that the page loads.
pub(super) fn files() -> Router {
    FILES.into_iter().fold(Router::new(), |router, (name, media_type, content)| {
        router.route(&format!("/dashboard/{name}"), get(move || std::future::ready(file(media_type, content))))
    })
}

fn file(media_type: &'static str, content: &'static str) -> Response {
    let mut response = response::page(StatusCode::OK, media_type, content);
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response.headers_mut().insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    response
}
