//! Builds the client for an S3-compatible server from the settings and the AWS environment variables.

use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{ClientOptions, RetryConfig};

use super::settings::is_plain_name;
use super::{BackupError, S3Settings};

/// The time limit of one request, which moves at most one chunk of a file.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A failed request is repeated this many times, unless [`RETRY_TIMEOUT`] has passed.
const RETRIES_MAX: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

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
        let configured = [&settings.access_key_id, &settings.secret_access_key];
        let ([key_id, secret], token) = match configured.map(|value| value.as_ref().map(|value| value.0.clone())) {
            [None, None] => {
                ([variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")], variable("AWS_SESSION_TOKEN"))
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

/// Returns a client for `bucket`, and the secrets that must be removed from its errors. This sends no request.
pub(super) fn client(bucket: &str, settings: &S3Settings) -> Result<(AmazonS3, Vec<String>), BackupError> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let (mut builder, secrets) = match Credentials::find(settings, variable)? {
        Credentials::Instance => (AmazonS3Builder::from_env(), Vec::new()),
        Credentials::Static { key_id, secret, token } => {
            let mut builder = AmazonS3Builder::new().with_access_key_id(&key_id).with_secret_access_key(&secret);
            if let Some(token) = &token {
                builder = builder.with_token(token);
            }
            (builder, token.into_iter().chain([secret, key_id]).collect())
        }
    };
    let or_variable = |value: &Option<String>, names: [&str; 2]| value.clone().or(names.into_iter().find_map(variable));
    if let Some(region) = or_variable(&settings.region, ["AWS_REGION", "AWS_DEFAULT_REGION"]) {
        if !is_plain_name(&region) {
            return Err(BackupError::new("the S3 region may contain only letters, digits, '.', '_' and '-'"));
        }
        builder = builder.with_region(region);
    }
    let mut options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_connect_timeout(CONNECT_TIMEOUT);
    if let Some(endpoint) = or_variable(&settings.endpoint, ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]) {
        if !S3Settings::is_endpoint(&endpoint) {
            return Err(BackupError::new("the S3 endpoint must be an http:// or https:// URL without credentials"));
        }
        options = options.with_allow_http(endpoint.starts_with("http://"));
        builder = builder.with_endpoint(endpoint);
    }
    // The HTTP client uses the process's default provider. An error means that one is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
    match builder.with_bucket_name(bucket).with_client_options(options).with_retry(retry).build() {
        Ok(client) => Ok((client, secrets)),
        Err(error) => Err(BackupError(format!("cannot set up the S3 client: {error}"))),
    }
}
