//! Informational routes: the index page, the node's status, and the location of a key.

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use serde_json::Value;
use thiserror::Error;

use super::{AppState, response, url};
use crate::api::backend::Backend;
use crate::data::op::{Key, KeyLocation};
use crate::wire::status::NodeStatus;

/// Serves an HTML page with the node's name and links to the other routes.
pub async fn index<B: Backend>(State(state): State<AppState<B>>) -> Response {
    let me = state.node.me();
    let (layout, _) = state.node.layout();
    let name = layout.member(me).map_or("?", |member| &member.name);
    let name = name.replace('&', "&amp;").replace('<', "&lt;");
    let links: Vec<_> = ["/live", "/health", "/ready", "/caught-up", "/status", "/metrics", "/where?key=a"]
        .iter()
        .map(|path| format!("<a href=\"{path}\">{path}</a>"))
        .collect();
    let version = env!("CARGO_PKG_VERSION");
    let links = links.join(" ");
    let body = format!(
        "<!doctype html><meta charset=\"utf-8\"><title>Tidewater {name}</title>\n\
         <p>Tidewater {version}, node {name} ({me}). This interface is read-only.\n\
         <p>{links}\n"
    );
    response::page(StatusCode::OK, response::HTML, body)
}

pub async fn status<B: Backend>(State(state): State<AppState<B>>) -> Response {
    response::json(StatusCode::OK, &status_json(&state.node.status().await))
}

/// Converts the status to JSON. IDs become 16 hexadecimal digits, because most JSON readers round integers above 2^53.
pub(super) fn status_json(status: &NodeStatus) -> Value {
    let mut page = serde_json::to_value(status).expect("structs whose map keys are strings are always JSON");
    page["node"] = status.node.to_string().into();
    page["incarnation"] = status.incarnation.to_string().into();
    for (at, peer) in status.peers.iter().enumerate() {
        page["peers"][at]["node"] = peer.node.to_string().into();
    }
    if let Some(faults) = &status.faults {
        page["faults"]["network"] = serde_json::json!(faults.packet_faults().collect::<Vec<_>>());
        for (at, fault) in faults.packet_faults().enumerate() {
            page["faults"]["network"][at]["peer"] = fault.peer.to_string().into();
        }
        page["faults"]["bandwidth"] = serde_json::json!(faults.bandwidths());
    }
    page
}

pub async fn key_location<B: Backend>(State(state): State<AppState<B>>, RawQuery(query): RawQuery) -> Response {
    match key_of(query.as_deref().unwrap_or_default(), state.key_size_max) {
        Ok(key) => {
            let key = Key::new(key);
            let policy = state.node.member().and_then(|node| node.policy_of(&key)).map(|policy| policy.name());
            response::json(StatusCode::OK, &WherePage { policy, ..WherePage::new(state.node.whereabouts(&key)) })
        }
        Err(error) => response::error(StatusCode::BAD_REQUEST, "bad request", &error.to_string()),
    }
}

#[derive(Serialize)]
struct WherePage {
    slot: u16,
    partition: u16,
    layout: u64,
    /// Owners first, then fallback nodes, in order of preference.
    nodes: Vec<WhereNode>,
    /// The prefix of the key's policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<String>,
}

#[derive(Serialize)]
struct WhereNode {
    node: String,
    name: String,
    zone: String,
    owner: bool,
    up: bool,
}

impl WherePage {
    fn new(found: KeyLocation) -> Self {
        let nodes = found.nodes.into_iter().map(|(node, name, zone, owner, up)| WhereNode {
            node: node.to_string(),
            name,
            zone,
            owner,
            up,
        });
        Self {
            slot: found.slot,
            partition: found.partition.0,
            layout: found.layout,
            nodes: nodes.collect(),
            policy: None,
        }
    }
}

/// The reason a `/where` query string does not specify exactly one valid key.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
enum QueryError {
    #[error("no key was given: use /where?key=..., with special bytes as %xx")]
    Missing,
    #[error("'key' is given twice: ask for one key at a time")]
    Twice,
    #[error("unknown parameter '{name}': only 'key' is known")]
    Unknown { name: String },
    #[error("'%' at byte {at} of the key is not followed by two hexadecimal digits: write '%' itself as %25")]
    Escape { at: usize },
    #[error("the key has {size} bytes: at most {max} are allowed")]
    Long { size: usize, max: usize },
}

/// Decodes the `key` parameter into bytes, which need not be UTF-8. As in an HTML form, `+` is a space.
fn key_of(query: &str, size_max: usize) -> Result<Vec<u8>, QueryError> {
    let mut key = None;
    for (name, value) in url::parameters(query) {
        if name != "key" {
            return Err(QueryError::Unknown { name: name.chars().take(64).collect() });
        }
        if key.replace(url::decode(&value.replace('+', " ")).map_err(|at| QueryError::Escape { at })?).is_some() {
            return Err(QueryError::Twice);
        }
    }
    let key = key.ok_or(QueryError::Missing)?;
    if key.len() > size_max {
        return Err(QueryError::Long { size: key.len(), max: size_max });
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_names_one_key_of_any_bytes() {
        let cases: [(&str, Result<&[u8], QueryError>); 11] = [
            ("key=user:1", Ok(b"user:1")),
            ("key=", Ok(b"")),
            ("key", Ok(b"")),
            ("key=a%00%fF%25b+c%2B=d", Ok(b"a\0\xff%b c+=d")),
            ("&key=a&", Ok(b"a")),
            ("", Err(QueryError::Missing)),
            ("key=a&key=b", Err(QueryError::Twice)),
            ("key=a&limit=3", Err(QueryError::Unknown { name: "limit".into() })),
            ("key=a%2", Err(QueryError::Escape { at: 1 })),
            ("key=%+1", Err(QueryError::Escape { at: 0 })),
            ("key=123456789", Err(QueryError::Long { size: 9, max: 8 })),
        ];
        for (query, expected) in cases {
            // The longest valid case has 10 bytes. Only the last case gets the limit of 8.
            let size_max = if query.ends_with('9') { 8 } else { 64 };
            assert_eq!(key_of(query, size_max), expected.map(<[u8]>::to_vec), "{query}");
        }
    }
}
