//! Builds the clients for an S3-compatible server from the settings and the AWS environment variables.

use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};

use super::settings::is_plain_name;
use super::target::describe;
use super::{BackupError, S3Settings};
use crate::net::secret::from_variable;

/// The time limit of one request, which moves at most one chunk of a file.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the patient client repeats a failed request. Its repeats share one signature, and temporary credentials are
/// not certain to last any longer.
pub(super) const PATIENCE: Duration = Duration::from_secs(300);

/// Two clients for one bucket. Both repeat a request after a broken connection, a timeout, or a status of 408, 429 or
/// 5xx.
pub(super) struct Clients {
    /// Gives up after five repeats, which take about a second if the server fails at once.
    pub quick: AmazonS3,
    /// Gives up after [`PATIENCE`].
    pub patient: AmazonS3,
    /// The credentials, which must be removed from the clients' errors.
    pub secrets: Vec<String>,
}

/// The source of the credentials. The type has no `Debug`, so that it cannot end up in a log.
#[derive(PartialEq, Eq)]
pub(super) enum Credentials {
    Static {
        key_id: String,
        secret: String,
        token: Option<String>,
    },
    /// The library asks the metadata service of the machine or container.
    Instance,
}

impl Credentials {
    /// Takes the credentials from the settings, or else from the environment. Without any, the library would silently
    /// contact the instance metadata address, so that needs a setting of its own.
    pub(super) fn find(settings: &S3Settings, variable: impl Fn(&str) -> Option<String>) -> Result<Self, BackupError> {
        let variable = |name: &str| {
            let value = variable(name).map(|text| from_variable(&text)).transpose();
            value
                .map(|value| value.map(|value| value.expose().clone()))
                .map_err(|why| BackupError(format!("{name} {why}")))
        };
        let configured = [&settings.access_key_id, &settings.secret_access_key];
        let ([key_id, secret], token) = match configured.map(|value| value.as_ref().map(|value| value.expose().clone()))
        {
            [None, None] => {
                ([variable("AWS_ACCESS_KEY_ID")?, variable("AWS_SECRET_ACCESS_KEY")?], variable("AWS_SESSION_TOKEN")?)
            }
            configured => (configured, None),
        };
        let is_printable = |text: &String| text.bytes().all(|byte| byte.is_ascii_graphic());
        match (key_id, secret) {
            (Some(key_id), Some(secret)) if [&key_id, &secret].into_iter().chain(&token).all(is_printable) => {
                Ok(Self::Static { key_id, secret, token })
            }
            (Some(_), Some(_)) => Err(BackupError::new("the S3 credentials contain a space or a special character")),
            (None, None) if settings.instance_credentials => Ok(Self::Instance),
            (None, None) => Err(BackupError::new(
                "there are no S3 credentials; set backup.s3.access_key_id and backup.s3.secret_access_key, or the \
                 variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or set backup.s3.instance_credentials = true \
                 to use the machine's role",
            )),
            _ => Err(BackupError::new("the S3 credentials need both an access key ID and a secret access key")),
        }
    }
}

/// Returns the clients for `bucket`. This sends no request.
pub(super) fn clients(bucket: &str, settings: &S3Settings) -> Result<Clients, BackupError> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let (builder, secrets) = match Credentials::find(settings, variable)? {
        Credentials::Instance => (AmazonS3Builder::from_env(), Vec::new()),
        Credentials::Static { key_id, secret, token } => {
            let mut builder = AmazonS3Builder::new().with_access_key_id(&key_id).with_secret_access_key(&secret);
            if let Some(token) = &token {
                builder = builder.with_token(token);
            }
            (builder, token.into_iter().chain([secret, key_id]).collect())
        }
    };
    // Some servers lack bulk deletion, and files are deleted one at a time anyway.
    let builder = with_location(builder, settings, variable)?.with_bucket_name(bucket).with_disable_bulk_delete(true);
    let is_http =
        builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint).is_some_and(|url| url.starts_with("http://"));
    let options = ClientOptions::new()
        .with_timeout(REQUEST_TIMEOUT)
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_allow_http(is_http);
    // The HTTP client uses the process's default provider. An error means that one is already installed.
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let build = |retry: RetryConfig| {
        let builder = builder.clone().with_retry(retry);
        let mut built = builder.clone().with_client_options(options.clone()).build();
        // Plain HTTP must work on a machine without certificate authorities. They are used if they exist, because a
        // proxy or the service that issues the credentials may still need HTTPS.
        if is_http && built.is_err() {
            built = builder.with_client_options(options.clone().with_no_system_certificates(true)).build();
        }
        built.map_err(|error| setup_failed(&describe(&error)))
    };
    let quick =
        build(RetryConfig { max_retries: 5, retry_timeout: Duration::from_secs(15), ..RetryConfig::default() })?;
    // The pauses are random, and with a base of 2 they would hardly grow.
    let backoff = BackoffConfig { base: 3.0, max_backoff: Duration::from_secs(5), ..BackoffConfig::default() };
    let patient = build(RetryConfig { backoff, max_retries: 10_000, retry_timeout: PATIENCE })?;
    Ok(Clients { quick, patient, secrets })
}

/// Sets the region and the endpoint. A setting takes precedence over a variable, and over what `builder` already has.
fn with_location(
    mut builder: AmazonS3Builder,
    settings: &S3Settings,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<AmazonS3Builder, BackupError> {
    let or_variable =
        |value: &Option<String>, names: [&str; 2]| value.clone().or(names.into_iter().find_map(&variable));
    if let Some(region) = or_variable(&settings.region, ["AWS_REGION", "AWS_DEFAULT_REGION"]) {
        if !is_plain_name(&region) {
            return Err(BackupError::new("the S3 region may contain only letters, digits, '.', '_' and '-'"));
        }
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = or_variable(&settings.endpoint, ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]) {
        if !S3Settings::is_endpoint(&endpoint) {
            return Err(BackupError::new("the S3 endpoint must be an http:// or https:// URL without credentials"));
        }
        // The library has two keys for the endpoint, and prefers this one.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    Ok(builder)
}

fn setup_failed(cause: &str) -> BackupError {
    let remedy = match cause.contains("CA certificates") {
        true => "; install the package ca-certificates, or set SSL_CERT_FILE to the authority of the S3 server",
        false => "",
    };
    BackupError(format!("cannot set up the S3 client: {cause}{remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This test builds no client, so it cannot contact a server.
    #[test]
    fn the_configured_endpoint_takes_precedence_over_the_environment() {
        let (configured, other) = ("http://127.0.0.1:1", "http://127.0.0.1:2");
        let from_env = AmazonS3Builder::new().with_config(AmazonS3ConfigKey::S3Endpoint, other);
        let settings = S3Settings { endpoint: Some(configured.into()), ..S3Settings::default() };
        let builder = with_location(from_env, &settings, |name| name.contains("ENDPOINT").then(|| other.to_owned()));
        assert_eq!(builder.unwrap().get_config_value(&AmazonS3ConfigKey::S3Endpoint).as_deref(), Some(configured));
    }
}
