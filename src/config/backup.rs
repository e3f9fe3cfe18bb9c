//! Reads the `[backup]` section.

use std::path::Path;

use super::kinds::{Kind, Raw, size, switch, time_ms, whole};
use super::reader::{Reader, Section};
use super::{DAY_MS, secrets};
use crate::host::backup::{BackupSettings, Cipher, KEYS_MAX, S3Settings, TargetUrl};
use crate::net::secret::SecretValue;

pub(super) fn read<'a>(reader: &mut Reader<'a>, root: &Section<'a>, base: &Path) -> BackupSettings {
    let (section, default) = (reader.section(root, "backup"), BackupSettings::default());
    let directory = base.to_owned();
    let parse_target = move |text: &str, is_in_file: bool| {
        TargetUrl::parse(text, if is_in_file { directory.as_path() } else { Path::new("") })
    };
    let target = reader.or(&section, "target", optional(parse_target, TargetUrl::to_string, TargetUrl::ALLOWED), None);
    let settings = BackupSettings {
        target,
        interval_ms: reader.or(&section, "interval", time_ms(0, 365 * DAY_MS), default.interval_ms),
        keep: reader.or(&section, "keep", whole(1, 10_000), default.keep),
        keep_for_ms: reader.or(&section, "keep_for", time_ms(0, 3_650 * DAY_MS), default.keep_for_ms),
        bytes_per_second: reader.or(&section, "rate", size(0, 1 << 40), default.bytes_per_second),
        recheck: reader.or(&section, "recheck", switch(), default.recheck),
        cipher: read_cipher(reader, &section, base),
        s3: read_s3(reader, &section, base),
    };
    if settings.interval_ms > 0 && settings.target.is_none() && reader.is_fine() {
        reader.fault("backup.interval", "needs a place for the backups: set backup.target".to_owned());
    }
    settings
}

fn read_cipher<'a>(reader: &mut Reader<'a>, backup: &Section<'a>, base: &Path) -> Option<Cipher> {
    let key_file = reader.or(backup, "key_file", secrets::optional_path(base), None);
    let further = reader.or(backup, "recipients", recipients(), Vec::new());
    if key_file.is_none() && !further.is_empty() {
        reader.fault("backup.recipients", "needs backup.key_file, because a node reads back its uploads".to_owned());
    }
    Cipher::load(&key_file?, &further).map_err(|error| reader.fault("backup.key_file", error.0)).ok()
}

fn recipients() -> Kind<Vec<String>> {
    let read = |raw: Raw| {
        let list: Vec<String> = raw.texts()?.iter().map(|text| text.trim().to_owned()).collect();
        (list.len() <= KEYS_MAX && list.iter().all(|text| Cipher::is_recipient(text))).then_some(list)
    };
    Kind {
        read: Box::new(read),
        show: Box::new(|list: &Vec<String>| format!("({} given)", list.len())),
        allowed: format!("a list of at most {KEYS_MAX} public age keys, which start with age1"),
        // A rejected value may be the private key.
        secret: true,
    }
}

fn read_s3<'a>(reader: &mut Reader<'a>, backup: &Section<'a>, base: &Path) -> S3Settings {
    let section = reader.section(backup, "s3");
    let text = |is_fine: fn(&str) -> bool, allowed: &str| {
        optional(move |text: &str, _| is_fine(text).then(|| text.to_owned()), String::clone, allowed)
    };
    let secret = || {
        let parse =
            |text: &str, _| text.bytes().all(|byte| byte.is_ascii_graphic()).then(|| SecretValue::new(text.to_owned()));
        optional(parse, |_| "(given)".to_owned(), "printable ASCII characters without spaces")
    };
    let is_region = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let endpoint = text(S3Settings::is_endpoint, "an http:// or https:// URL without credentials");
    S3Settings {
        endpoint: reader.or(&section, "endpoint", endpoint, None),
        region: reader.or(&section, "region", text(is_region, "a region such as \"eu-west-1\""), None),
        access_key_id: secrets::read(reader, &section, "access_key_id", secret, base),
        secret_access_key: secrets::read(reader, &section, "secret_access_key", secret, base),
        instance_credentials: reader.or(&section, "instance_credentials", switch(), false),
    }
}

/// A text setting for which the empty text means "not set". `parse` receives the text, and true if it came from the
/// configuration file. Errors never quote the value, because even a malformed URL may contain credentials.
fn optional<T: 'static>(
    parse: impl Fn(&str, bool) -> Option<T> + 'static,
    show: fn(&T) -> String,
    allowed: &str,
) -> Kind<Option<T>> {
    let read = move |raw: Raw| {
        let (text, is_in_file) = match raw {
            Raw::Toml(value) => (value.as_str()?, true),
            Raw::Typed(text) => (text, false),
        };
        if text.is_empty() { Some(None) } else { parse(text, is_in_file).map(Some) }
    };
    let show = move |value: &Option<T>| value.as_ref().map_or_else(|| "\"\"".to_owned(), show);
    Kind { read: Box::new(read), show: Box::new(show), allowed: allowed.to_owned(), secret: true }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse_all;

    fn parsed(backup: &str) -> Result<(String, BackupSettings), String> {
        let text = format!(
            "cluster = 'c'\nname = 'n'\ndata = 'd'\ntls = {{ authority = 'a', certificate = 'c', key = 'k' }}\n\
             join = 'h:1'\nquic.listen = '127.0.0.1:1'\nresp.listen = '127.0.0.1:2'\nhttp.listen = '127.0.0.1:3'\n\
             [backup]\n{backup}"
        );
        match parse_all("node.toml", &text, Path::new("/etc"), &[], &[]) {
            Ok((loaded, extra)) => Ok((format!("{loaded:?} {extra:?}"), extra.host.backup)),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn a_target_is_a_directory_or_a_bucket() {
        let target = |text: &str| parsed(&format!("target = '{text}'")).map(|(_, settings)| settings.target);
        assert_eq!(target(""), Ok(None));
        assert_eq!(target("b"), Ok(Some(TargetUrl::Directory("/etc/b".into()))));
        assert_eq!(target("s3://b/x/y/"), Ok(Some(TargetUrl::S3 { bucket: "b".into(), prefix: "x/y".into() })));
        for text in ["s3://", "s3://b/../x", "s3://b//x", "gs://b"] {
            assert!(target(text).unwrap_err().contains("use a directory, or s3://BUCKET/PREFIX"), "{text}");
        }
        assert!(parsed("interval = '1h'").unwrap_err().contains("set backup.target"));
    }

    #[test]
    fn incomplete_encryption_settings_never_mean_plain_backups() {
        let recipient = age::pq::Identity::generate().to_public();
        assert!(parsed(&format!("recipients = ['{recipient}']")).unwrap_err().contains("needs backup.key_file"));
        assert!(parsed("key_file = '/nowhere/key'").unwrap_err().contains("cannot read the backup key /nowhere/key"));
        for text in ["recipients = ['AGE-SECRET-KEY-1hush']", "key_file = 'AGE-SECRET-KEY-1hush'"] {
            assert!(!parsed(text).unwrap_err().contains("hush"), "{text}");
        }
    }

    #[test]
    fn credentials_appear_in_no_listing_and_no_error() {
        let (shown, settings) = parsed("s3 = { access_key_id = 'hush1', secret_access_key = 'hush2' }").unwrap();
        assert!(!shown.contains("hush") && settings.s3.secret_access_key == Some(SecretValue::new("hush2".into())));
        for text in ["target = 's3://a:hush@b'", "s3.endpoint = 'http://a:hush@b'", "s3.secret_access_key = 'hush '"] {
            assert!(!parsed(text).unwrap_err().contains("hush"), "{text}");
        }
    }
}
