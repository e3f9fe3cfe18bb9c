//! An HTTP client that posts to one configured URL. The trace exporter uses it.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Client, StatusCode, Url, redirect};

/// The reason why a post failed. Its text contains neither the URL nor a header, which may hold credentials.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub(crate) struct PostError {
    cause: String,
    /// True if the same post may succeed later.
    pub is_transient: bool,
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

    pub(crate) async fn post(&self, body: Bytes) -> Result<(), PostError> {
        let sent = self.client.post(self.url.clone()).body(body).send().await;
        let status = sent.map_err(|error| PostError { cause: describe(error), is_transient: true })?.status();
        if status.is_success() {
            return Ok(());
        }
        let is_transient = status == StatusCode::TOO_MANY_REQUESTS || (502..=504).contains(&status.as_u16());
        Err(PostError { cause: format!("the server answered {status}"), is_transient })
    }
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
