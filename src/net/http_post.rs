//! An HTTP client that posts to one configured URL. The trace exporter uses it.

use std::error::Error;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use reqwest::header::{CONTENT_TYPE, DATE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::{Client, StatusCode, Url, redirect};

/// A longer response body is ignored.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The reason why a post failed. Its text contains neither the URL nor a header, which may hold credentials.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub(crate) struct PostError {
    cause: String,
    /// True if the same post may succeed later.
    pub is_transient: bool,
    /// The pause that the server asked for with `Retry-After`.
    pub retry_after: Option<Duration>,
}

/// Posts bodies of one content type to one URL. It uses no proxy and follows no redirect.
pub(crate) struct HttpPoster {
    client: Client,
    url: Url,
}

impl HttpPoster {
    /// Creates a client. An `https` URL is verified against the system's certificate authorities.
    pub(crate) fn new<'a>(
        url: Url,
        content_type: &'static str,
        headers: impl Iterator<Item = &'a str>,
        timeout: Duration,
    ) -> Result<Self, String> {
        // reqwest needs a process-wide provider. The call fails only if one is installed already.
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut all = HeaderMap::new();
        for header in headers {
            let (name, value) = parse_header(header).ok_or("a header is not of the form name=value")?;
            all.append(name, value);
        }
        all.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        let builder =
            Client::builder().default_headers(all).timeout(timeout).no_proxy().redirect(redirect::Policy::none());
        // Plain HTTP must also work on a machine that has no certificate authorities installed.
        let builder = if url.scheme() == "https" { builder } else { builder.tls_certs_only([]) };
        Ok(Self { client: builder.build().map_err(describe)?, url })
    }

    /// Posts `body` and returns the body of the successful response, or no bytes if that is too long or incomplete.
    pub(crate) async fn post(&self, body: Bytes) -> Result<Vec<u8>, PostError> {
        let sent = self.client.post(self.url.clone()).body(body).send().await;
        let mut response =
            sent.map_err(|error| PostError { cause: describe(error), is_transient: true, retry_after: None })?;
        let status = response.status();
        if !status.is_success() {
            let is_transient = status == StatusCode::TOO_MANY_REQUESTS || (502..=504).contains(&status.as_u16());
            let retry_after = retry_after(response.headers());
            return Err(PostError { cause: format!("the server answered {status}"), is_transient, retry_after });
        }
        let mut received = Vec::new();
        loop {
            match response.chunk().await {
                Ok(Some(chunk)) if received.len() + chunk.len() <= RESPONSE_BYTES_MAX => {
                    received.extend_from_slice(&chunk);
                }
                Ok(None) => return Ok(received),
                _ => return Ok(Vec::new()),
            }
        }
    }
}

/// Reads `Retry-After`: a number of seconds, or a date, which is compared with the server's own `Date`.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => parse_date(text)?.duration_since(parse_date(headers.get(DATE)?.to_str().ok()?)?).ok(),
    }
}

/// Parses a date such as `Sun, 06 Nov 1994 08:49:37 GMT`.
fn parse_date(text: &str) -> Option<SystemTime> {
    const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let words: Vec<&str> = text.split(' ').collect();
    let [_, day, month, year, time, "GMT"] = words[..] else { return None };
    let month = MONTHS.iter().position(|name| *name == month)? + 1;
    humantime::parse_rfc3339(&format!("{year}-{month:02}-{day}T{time}Z")).ok()
}

/// Returns true if `text` is an HTTP header in the form `name=value`.
pub(crate) fn is_header(text: &str) -> bool {
    parse_header(text).is_some()
}

fn parse_header(text: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = text.split_once('=')?;
    let mut value = HeaderValue::from_str(value.trim()).ok()?;
    value.set_sensitive(true);
    Some((HeaderName::from_bytes(name.trim().as_bytes()).ok()?, value))
}

/// Joins an error's chain of causes, because the outermost error says only that a request failed.
fn describe(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_date() {
        let seconds = |value| {
            let mut headers = HeaderMap::new();
            headers.insert(DATE, HeaderValue::from_static("Wed, 30 Nov 1994 23:59:58 GMT"));
            headers.insert(RETRY_AFTER, HeaderValue::from_static(value));
            retry_after(&headers).map(|pause| pause.as_secs())
        };
        assert_eq!(["5", "Thu, 01 Dec 1994 00:00:05 GMT"].map(seconds), [Some(5), Some(7)]);
        assert_eq!(["-1", "soon", "Tue, 01 Nov 1994 00:00:05 GMT"].map(seconds), [None; 3]);
    }
}
