//! Reads the settings that hold secrets. The setting `NAME_file` names a file that holds the value of `NAME`.

use std::path::{Path, PathBuf};

use toml::Value;
use toml::de::DeValue;

use super::kinds::{Kind, Raw, passwords, path};
use super::reader::{Reader, Section};
use crate::host::options::Password;
use crate::net::secret::{self, SecretValue, suspicion};

/// Reads `resp.passwords` or its file.
pub(super) fn read_passwords<'a>(reader: &mut Reader<'a>, resp: &Section<'a>, base: &Path) -> Vec<Password> {
    let field = resp.field("passwords");
    let typed = reader.override_mut(&field).cloned();
    let mut accepted = read(reader, resp, "passwords", passwords, base);
    if let Some(typed) = typed {
        if typed.contains(',') {
            let shortest = accepted.iter().map(|password| password.chars().count()).min().unwrap_or(0);
            let warning = format!(
                "is split at each comma, and every part is a valid password{}; resp.passwords_file is not split",
                if shortest < 8 { ", even one of fewer than 8 characters" } else { "" }
            );
            reader.suspect_secret(format!("{field} {warning}"));
        }
        // A client that takes its password from the same source sends the line end too.
        let untrimmed = typed.rsplit(',').next().filter(|last| last.ends_with(['\r', '\n']) && !last.trim().is_empty());
        accepted.extend(untrimmed.map(str::to_owned));
    }
    accepted.into_iter().map(Password).collect()
}

/// Reads the setting `name`, or the file that `{name}_file` names. The file has one line for each item of a list.
pub(super) fn read<'a, T: Default + PartialEq + 'static>(
    reader: &mut Reader<'a>,
    section: &Section<'a>,
    name: &str,
    kind: impl Fn() -> Kind<T>,
    base: &Path,
) -> T {
    let (field, file_setting) = (section.field(name), format!("{name}_file"));
    let cleaned = reader
        .override_mut(&field)
        .map(|text| secret::from_variable(text).inspect(|cleaned| text.clone_from(cleaned.expose())));
    let given = reader.or(section, name, kind(), T::default());
    match cleaned.map(|cleaned| cleaned.map(|text| suspicion(text.expose()))) {
        Some(Ok(Some(why))) => reader.suspect_secret(format!("{field} {why}")),
        Some(Err(why)) => reader.fault(&field, why.to_string()),
        Some(Ok(None)) | None => {}
    }
    let Some(file) = reader.or(section, &file_setting, optional_path(base), None) else { return given };
    let file_field = section.field(&file_setting);
    let warn = |number: usize, why: &str| {
        reader.suspect_secret(format!("{file_field}: line {number} of {} {why}", file.display()));
    };
    let value = match given == T::default() {
        true => parse(&file, &kind(), warn).map_err(|why| format!("{} {why}", file.display())),
        false => Err(format!("cannot be used with {field}: remove one of them")),
    };
    value.unwrap_or_else(|message| {
        reader.fault(&file_field, message);
        given
    })
}

/// Returns the value in `file`, and calls `warn` for each suspect line. An error never quotes the file's contents.
fn parse<T>(file: &Path, kind: &Kind<T>, mut warn: impl FnMut(usize, &str)) -> Result<T, String> {
    let text = secret::read_file(file).map_err(|error| format!("cannot be read: {error}"))?;
    let entries: Vec<(usize, SecretValue)> = text.entries().map_err(|error| error.to_string())?;
    let (mut items, mut value) = (Vec::new(), None);
    for (number, entry) in &entries {
        // Surrounding spaces are ambiguous only if the setting allows them.
        let line = entry.expose().as_str();
        let Some(item) = [line, line.trim()].into_iter().find(|item| value_of(&[*item], kind).is_some()) else {
            return Err(format!("has a value that is not allowed on line {number}: use {}", kind.allowed));
        };
        if entries.len() > 1 && ["#", ";", "//"].iter().any(|sign| item.starts_with(*sign)) {
            warn(*number, "looks like a comment, but counts as a secret: a comment starts with # and a space");
        } else if let Some(why) = suspicion(item) {
            warn(*number, why);
        }
        items.push(item);
        value = Some(value_of(&items, kind).ok_or_else(|| format!("has one value too many on line {number}"))?);
    }
    value.ok_or_else(|| "is empty".to_owned())
}

/// Parses `items` as TOML values, because a list in plain text would be split at each comma in a password.
fn value_of<T>(items: &[&str], kind: &Kind<T>) -> Option<T> {
    let read = |value: Value| (kind.read)(Raw::Toml(DeValue::parse(&value.to_string()).ok()?.get_ref()));
    read(Value::from(items.to_vec())).or_else(|| if let [only] = items { read(Value::from(*only)) } else { None })
}

/// A path for which the empty text means "not set".
pub(super) fn optional_path(base: &Path) -> Kind<Option<PathBuf>> {
    let Kind { read, allowed, .. } = path(base);
    let read = move |raw: Raw| if raw.text() == Some("") { Some(None) } else { read(raw).map(Some) };
    let show = |file: &Option<PathBuf>| file.as_ref().map_or("\"\"".to_owned(), |file| file.display().to_string());
    Kind { read: Box::new(read), show: Box::new(show), allowed, secret: false }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::format::message;
    use crate::config::{ExtraSettings, Loaded, parse_all};
    use crate::net::secret::tests::{assert_hidden, pasted_keys, saved_forms};

    const SECRET: &str = "x7Kq92mfLw0pZr";
    type Outcome = Result<(Loaded, ExtraSettings), String>;

    /// Loads settings with one override, and checks that no output contains a part of [`SECRET`].
    fn load(flag: &str) -> Outcome {
        let text = "cluster = 'c'\nname = 'n'\ndata = 'd'\ntls = { authority = 'a', certificate = 'c', key = 'k' }\n\
                    join = 'h:1'\nquic.listen = '127.0.0.1:1'\nresp.listen = '127.0.0.1:2'\nhttp.listen = '127.0.0.1:3'";
        let outcome = parse_all("node.toml", text, Path::new(""), &[], &[flag.to_owned()]);
        assert_hidden(SECRET, &format!("{outcome:?}"));
        outcome.map_err(|error| error.to_string())
    }

    fn load_file(setting: &str, contents: impl AsRef<[u8]>) -> Outcome {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, contents).unwrap();
        load(&format!("{setting}_file={}", file.path().display()))
    }

    #[track_caller]
    fn assert_passwords(outcome: Outcome, expected: &[&str], warning: Option<&str>) {
        let (Loaded { config, warnings, .. }, extra) = outcome.unwrap();
        assert_eq!(config.resp.passwords.iter().map(|password| &password.0[..]).collect::<Vec<_>>(), expected);
        assert_eq!([warnings.len(), extra.host.suspect_secrets], [usize::from(warning.is_some()); 2], "{warnings:?}");
        assert!(warning.is_none_or(|part| warnings[0].contains(part)), "{warnings:?}");
    }

    #[test]
    fn every_secret_setting_reads_every_ordinary_file_and_variable() {
        let value = format!("a={SECRET}");
        let secrets = |outcome: Outcome| {
            let (loaded, extra) = outcome.unwrap();
            (loaded.config.resp.passwords.first().cloned(), loaded.warnings, extra)
        };
        for setting in ["resp.passwords", "trace.headers", "backup.s3.access_key_id", "backup.s3.secret_access_key"] {
            let expected = secrets(load(&format!("{setting}={value}")));
            for (form, bytes) in saved_forms(&format!("{value}\n")) {
                assert_eq!(secrets(load_file(setting, bytes)), expected, "{setting}, {form}");
            }
            assert_eq!(secrets(load(&format!("{setting}=\u{feff}{value}\r\n"))), expected, "{setting}");
        }
    }

    #[test]
    fn comments_and_blank_lines_are_no_passwords() {
        for (_, bytes) in saved_forms(&format!("{SECRET}\nb,c #d\n")) {
            assert_passwords(load_file("resp.passwords", bytes), &[SECRET, "b,c #d"], None);
        }
        assert_passwords(load_file("resp.passwords", "# Generated\n#x7Kq\n"), &["#x7Kq"], None);
    }

    #[test]
    fn a_suspect_password_works_as_written_with_a_warning() {
        for (form, cause) in [
            ("@ ", "space"),
            (" @", "space"),
            ("\"@\"", "quotes"),
            ("@ # old", "comment"),
            ("# @", "comment"),
            ("@\u{200b}", "invisible"),
        ] {
            let text = form.replace('@', SECRET);
            assert_passwords(load_file("resp.passwords", &text), &[&text], Some(cause));
            assert_passwords(load(&format!("resp.passwords={text}")), &[&text], Some(cause));
        }
        assert_passwords(load_file("resp.passwords", "new\r\n\r\n#old"), &["new", "#old"], Some("line 3 of"));
        assert_passwords(load(&format!("resp.passwords={SECRET},4")), &[SECRET, "4"], Some("fewer than 8"));
        assert_passwords(load("resp.passwords=one,\n"), &["one"], Some("comma"));
        assert_passwords(load("resp.passwords=one\n"), &["one", "one\n"], None);
    }

    #[test]
    fn an_unusable_secret_is_refused_with_its_line_and_cause() {
        for (outcome, cause) in [
            (load_file("resp.passwords", " \n"), "is empty"),
            (load_file("resp.passwords", "\n#\n"), "only comments, from line 2"),
            (load_file("resp.passwords", [SECRET.as_bytes(), b"\ncaf\xe9"].concat()), "line 2 is not UTF-8"),
            (load_file("resp.passwords", "a\0b\0"), "line 1 is not UTF-8"),
            (load_file("resp.passwords", format!("{SECRET}\n").repeat(17)), "too many on line 17"),
            (load_file("backup.s3.secret_access_key", format!("id\n{SECRET}")), "too many on line 2"),
            (load_file("trace.headers", format!("a=b\nBearer {SECRET}")), "not allowed on line 2"),
            (load("resp.passwords=\n"), "only white space"),
            (load(&format!("resp.passwords:{SECRET}")), "not an assignment"),
            (load(&format!("resp.passwords {SECRET}==")), "not an assignment"),
            (load(&format!("tls.key=-----BEGIN PRIVATE KEY----- {SECRET}")), "is a private key"),
        ] {
            let error = outcome.expect_err(cause);
            assert!(error.contains(cause), "wanted: {cause}\ngot: {error}");
        }
    }

    #[test]
    fn a_secret_in_the_wrong_place_is_not_quoted() {
        let in_file = |value: &str| {
            let text = format!("backup = {}", Value::from(value));
            parse_all("node.toml", &text, Path::new(""), &[], &[]).unwrap_err().to_string()
        };
        for key in pasted_keys() {
            let errors = ["tls.key=", "backup.key_file=", ""].map(|name| load(&format!("{name}{key}")).unwrap_err());
            for error in errors.into_iter().chain([in_file(&key), message(&format!("cannot read é/{key}: no file"))]) {
                assert_hidden(&key[30..], &error);
            }
        }
        assert_hidden(SECRET, &in_file(&format!("s3://id:{SECRET}@bucket")));
        let contents = format!("[resp]\npasswords = ['{SECRET}']");
        assert_hidden(SECRET, &crate::config::load(Path::new(&contents), &[], &[]).unwrap_err().to_string());
        let harmless = format!("objects/{} is missing\n", "0123456789abcdef".repeat(4));
        assert_eq!(message(&harmless), harmless);
    }
}
