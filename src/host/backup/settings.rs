//! The `[backup]` settings as plain values.

use std::fmt;
use std::path::{Path, PathBuf};

use super::Cipher;
use crate::net::secret::SecretValue;
use crate::wire::backup::Location;

/// The `[backup]` section of a node's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupSettings {
    pub target: Option<TargetUrl>,
    /// The interval between scheduled backups. 0 means that there is no schedule.
    pub interval_ms: u64,
    /// Retention keeps this many of the newest backups, and all backups that are younger than `keep_for_ms`.
    pub keep: u32,
    pub keep_for_ms: u64,
    /// The limit on each node's traffic to and from the target. 0 means unlimited.
    pub bytes_per_second: u64,
    /// True if a backup reads and hashes each object that it reuses. Otherwise it checks only the size.
    pub recheck: bool,
    /// The keys of `backup.key_file` and `backup.recipients`. Without them, backups are not encrypted.
    pub cipher: Option<Cipher>,
    pub s3: S3Settings,
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            target: None,
            interval_ms: 0,
            keep: 7,
            keep_for_ms: 0,
            bytes_per_second: 64 << 20,
            recheck: true,
            cipher: None,
            s3: S3Settings::default(),
        }
    }
}

/// The `[backup.s3]` section. An absent value is taken from the standard AWS environment variable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct S3Settings {
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub access_key_id: Option<SecretValue>,
    pub secret_access_key: Option<SecretValue>,
    /// Allows asking the machine's or container's metadata service for credentials if none are given.
    pub instance_credentials: bool,
}

/// The value of `backup.target`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TargetUrl {
    Directory(PathBuf),
    S3 { bucket: String, prefix: String },
}

impl TargetUrl {
    /// Describes the valid targets. Error messages put it after the word "use".
    pub(crate) const ALLOWED: &str = "a directory, or s3://BUCKET/PREFIX with letters, digits, '.', '_', '-' and '/'";

    /// Parses a directory, which is relative to `base`, or an `s3://` URL.
    pub(crate) fn parse(text: &str, base: &Path) -> Option<Self> {
        let Some(rest) = text.strip_prefix("s3://") else {
            let is_path = !text.is_empty() && !text.contains("://") && !text.contains('\0');
            return is_path.then(|| Self::Directory(base.join(text)));
        };
        let rest = rest.trim_end_matches('/');
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        rest.split('/').all(is_plain_name).then(|| Self::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

impl fmt::Display for TargetUrl {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(out, "{}", path.display()),
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(out, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(out, "s3://{bucket}/{prefix}"),
        }
    }
}

impl BackupSettings {
    pub(super) const NO_TARGET: &str =
        "no backup target is configured; set `target` in the [backup] section of node.toml";

    /// Returns the place of the target, without credentials and with an absolute path.
    pub(super) fn location(&self) -> Option<Location> {
        let target = match self.target.as_ref()? {
            TargetUrl::Directory(path) => std::path::absolute(path).ok()?.display().to_string(),
            url => url.to_string(),
        };
        let [endpoint, region] = [&self.s3.endpoint, &self.s3.region].map(|text| text.clone().unwrap_or_default());
        Some(Location { target, endpoint, region })
    }

    /// Returns the default settings for the target at `location`.
    pub(crate) fn at(location: Location) -> Self {
        let [endpoint, region] = [location.endpoint, location.region].map(|text| (!text.is_empty()).then_some(text));
        let s3 = S3Settings { endpoint, region, ..S3Settings::default() };
        Self { target: TargetUrl::parse(&location.target, Path::new("")), s3, ..Self::default() }
    }
}

impl S3Settings {
    /// Returns true if `text` is an HTTP or HTTPS URL that carries no credentials.
    pub(crate) fn is_endpoint(text: &str) -> bool {
        url::Url::parse(text).is_ok_and(|url| ["http", "https"].contains(&url.scheme()))
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":/.-_[]".contains(&byte))
    }
}

/// Returns true if `name` is one path component that has no special meaning in a file system or a URL.
pub(super) fn is_plain_name(name: &str) -> bool {
    (1..=255).contains(&name.len())
        && ![".", ".."].contains(&name)
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'))
}
