//! Authenticates a request by HTTP Basic, with the same users and passwords as the Redis protocol.

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine};
use subtle::ConstantTimeEq;

use super::Api;
use super::problem::Problem;

/// The authenticated sender of a request.
pub(super) struct Caller {
    pub name: String,
}

/// Returns the user that sent a request.
pub(super) fn log_in(api: &Api, headers: &HeaderMap) -> Result<Caller, Problem> {
    let passwords = &api.config.resp.passwords;
    let default = Caller { name: "default".into() };
    if passwords.is_empty() {
        return Ok(default);
    }
    let Some((user, password)) = credentials(headers)? else {
        return Err(unauthorized("NOAUTH", "this node needs a password: send it by HTTP Basic authentication"));
    };
    let is_known = passwords.iter().any(|known| bool::from(known.0.as_bytes().ct_eq(&password)));
    if is_known && user == b"default" { Ok(default) } else { Err(unauthorized("WRONGPASS", "wrong user or password")) }
}

/// Returns the user name and the password, if the request has them. An empty name stands for `default`.
fn credentials(headers: &HeaderMap) -> Result<Option<(Vec<u8>, Vec<u8>)>, Problem> {
    let Some(header) = headers.get(AUTHORIZATION) else { return Ok(None) };
    let decode = || {
        let (_, encoded) = header.to_str().ok()?.split_once(' ').filter(|(of, _)| of.eq_ignore_ascii_case("basic"))?;
        let pair = BASE64_STANDARD.decode(encoded.trim()).ok()?;
        let colon = pair.iter().position(|byte| *byte == b':')?;
        let user = if colon == 0 { &b"default"[..] } else { &pair[..colon] };
        Some((user.to_vec(), pair[colon + 1..].to_vec()))
    };
    decode()
        .map(Some)
        .ok_or_else(|| unauthorized("NOAUTH", "use HTTP Basic authentication, as `curl -u user:password`"))
}

fn unauthorized(code: &'static str, detail: &str) -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, code, detail)
}
